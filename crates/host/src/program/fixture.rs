//! A replica's data folder and a program, for tests that start no process.

use super::ProgramPlan;
use quorate_store::states::KeptStates;
use quorate_version::{Profile, Version};
use std::{fs, path::Path, time::Duration};

/// Returns the plan of a program whose files and data are in this folder.
fn plan_in(folder: &Path) -> ProgramPlan {
    let mut version = Version::new(Profile::default(), "run");
    version.files = Some(folder.join("shop"));
    ProgramPlan {
        version,
        home: folder.join("data/program"),
        start_timeout: Duration::from_secs(1),
        ..ProgramPlan::default()
    }
}

pub(crate) struct Fixture {
    folder: tempfile::TempDir,
    pub(crate) plan: ProgramPlan,
    pub(crate) states: KeptStates,
}

impl Fixture {
    pub(crate) fn new(files: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let plan = plan_in(folder.path());
        fs::create_dir(folder.path().join("shop")).unwrap();
        let fixture = Self { folder, states: plan.store().states(), plan };
        fixture.write(files);
        fixture
    }

    pub(crate) fn write(&self, files: &[(&str, &str)]) {
        for (name, text) in files {
            fs::write(self.folder.path().join("shop").join(name), text).unwrap();
        }
    }
}
