//! Lists the files with an instance's output.

use super::ProgramPlan;
use quorate_version::layout;
use std::path::PathBuf;

/// The name of a program that has no host name.
const OWN_NAME: &str = "program";

/// The files of the running version. They need not exist.
#[derive(Clone, Debug)]
pub struct OutputFiles {
    /// Each image's, with its name.
    pub of_images: Vec<(String, PathBuf)>,
    /// That of the last command of `quorate exec`.
    pub of_one_off: PathBuf,
}

impl OutputFiles {
    /// Returns those of a replica with this configured program.
    #[must_use]
    pub fn of(plan: &ProgramPlan) -> Self {
        let subnet = plan.running_rules().subnet();
        let own = (subnet.program.unwrap_or(OWN_NAME.to_owned()), layout::log(&plan.home));
        let with_log = |name: String| (name.clone(), layout::further_log(&plan.home, &name));
        Self {
            of_images: subnet.further.into_iter().map(with_log).chain([own]).collect(),
            of_one_off: layout::one_off_log(&plan.home),
        }
    }
}
