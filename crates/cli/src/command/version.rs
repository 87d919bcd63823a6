//! `quorate version`: prints the version and build information.

use crate::{Console, Exit, Failure, Program};
use quorate_protocol::EngineKind;
use serde::Serialize;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate version\n  quorate version --verbose --output json")]
pub(crate) struct Version {
    /// Also print the commit, target, profile, engines, services and formats
    #[arg(long, short)]
    verbose: bool,
}

#[derive(Serialize)]
struct BuildInfo<'a> {
    version: &'static str,
    /// The commit, and where that information comes from (see `build.rs`).
    commit: &'static str,
    target: String,
    profile: &'static str,
    engines: Vec<&'static str>,
    services: Vec<&'a str>,
    formats: &'static [&'static str],
}

impl Version {
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let build = BuildInfo {
            version: env!("CARGO_PKG_VERSION"),
            commit: env!("QUORATE_COMMIT"),
            target: format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS),
            profile: if crate::optimisation::is_missing() { "debug" } else { "release" },
            engines: EngineKind::ALL.map(EngineKind::name).to_vec(),
            services: program.services().names().collect(),
            formats: &[
                "quorate-exchange/1",
                "c2sp.org/tlog-proof@v1",
                "c2sp.org/tlog-checkpoint",
                "c2sp.org/tlog-tiles",
                "c2sp.org/tlog-policy",
            ],
        };
        match (console.is_json(), self.verbose) {
            (true, true) => console.json(&build),
            (true, false) => console.json(&serde_json::json!({ "version": build.version })),
            (false, false) => console.line(format_args!("quorate {}", build.version)),
            (false, true) => console.line(format_args!(
                "quorate {}\ncommit:   {}\ntarget:   {} ({})\nengines:  {}\nservices: {}\n\
                 formats:  {}",
                build.version,
                build.commit,
                build.target,
                build.profile,
                build.engines.join(", "),
                build.services.join(", "),
                build.formats.join(", ")
            )),
        }
        Ok(Exit::Done)
    }
}
