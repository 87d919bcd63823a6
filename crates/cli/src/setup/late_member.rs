//! The options with which a new member of an existing chain describes its own machine.

use super::{ProgramArguments, compose::OF_SERVICES, warn_of_ignored};
use crate::{Console, Failure};
use quorate_config::{ConfigFile, ShareVersions, init::ProgramSetup, joint::late::LateMember};
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub(crate) struct LateMemberArguments {
    /// The URL of an instance of the service that you run yourself
    #[arg(long, value_name = "URL")]
    service: Option<String>,
    /// The identity key of your trusted counter, if the members have such keys
    #[arg(long, value_name = "FILE")]
    counter_identity: Option<PathBuf>,
    /// The file of `quorate pack` with which the cluster was created, in place of the program's
    /// options
    #[arg(long, value_name = "FILE", group = "program", conflicts_with_all = OF_SERVICES)]
    #[arg(conflicts_with = "service")]
    first_version: Option<PathBuf>,
    /// Go on although the options are not those of the cluster's first version. A replay may then
    /// store other data
    #[arg(long)]
    pub(crate) other_first_version: bool,
    #[command(flatten)]
    program: ProgramArguments,
}

impl LateMemberArguments {
    /// Whether the operator runs the instance, which then cannot start from a packed state.
    pub(crate) fn has_own_instance(&self) -> bool {
        self.service.is_some()
    }

    pub(crate) fn names_program(&self) -> bool {
        self.program.is_given()
    }

    /// Names the files with credentials that the operator has yet to write.
    pub(crate) fn note_credentials(config: &quorate_config::Config, console: &Console) {
        for name in config.destinations().into_iter().flatten().map(|(name, _)| name) {
            match config.file().outbox.headers.get(name).map(|file| config.folder().join(file)) {
                Some(path) if path.exists() => {}
                Some(path) => console.note(format_args!(
                    "note: your calls to {name} wait until {} has your credentials; if your \
                     proxy adds them, replace that line of [outbox.headers] with [outbox.via]",
                    path.display()
                )),
                None => console.note(format_args!(
                    "note: if {name} needs credentials, add [outbox.headers] before the start"
                )),
            }
        }
    }

    pub(crate) fn member(&mut self, dir: &Path, console: &Console) -> Result<LateMember, Failure> {
        // These would override the chain, which only the operator may do.
        let own = (self.program.call_timeout, self.program.read_route.clone());
        self.program.read_files(self.first_version.as_slice(), console)?;
        (self.program.call_timeout, self.program.read_route) = own;
        self.program.warn_of_doubts(console);
        Ok(LateMember {
            dir: dir.to_owned(),
            program: self.program.spec(None)?,
            share_versions: Some(ShareVersions::Both),
            service: self.service.clone(),
            counter_identity: self.counter_identity.clone(),
            credentials: Vec::new(),
        })
    }

    /// Returns what a member has of its program if it fetches every version.
    pub(crate) fn unnamed_program(&self) -> Option<ProgramSetup> {
        if self.names_program() || self.has_own_instance() {
            return None;
        }
        Some(ProgramSetup {
            start_timeout_ms: self.program.start_time.map(|seconds| seconds * 1_000),
            call_timeout_ms: self.program.call_timeout,
            ..ProgramSetup::default()
        })
    }

    /// Refuses timeouts that no program would get.
    pub(crate) fn check_timeouts(&self) -> Result<(), Failure> {
        self.program.check_timeouts()
    }

    /// Names the options that the member's configuration does not follow.
    pub(crate) fn warn_of_differences(
        &self,
        file: &ConfigFile,
        is_new: bool,
        console: &Console,
    ) -> Result<(), Failure> {
        let mut options = vec![
            (
                "--counter-identity",
                self.counter_identity.is_some() && file.counter_identity.is_none(),
            ),
            ("--service", !is_new && self.service.as_ref().is_some_and(|url| *url != file.service)),
        ];
        if self.program.is_given() {
            options.extend(self.program.compare(&file.instance)?);
        }
        if self.first_version.is_some() && !is_new && options.contains(&("Compose file", true)) {
            let message = "this folder has joined with another first version";
            return Err(Failure::usage(crate::first_version::CODE, message).hint(
        "stop its replica, move quorate.toml, services.bundle and data away, and join again",
    ));
        }
        let reason = if is_new {
            "the cluster fixes another value"
        } else {
            "the existing quorate.toml has another value"
        };
        warn_of_ignored(options, reason, console);
        Ok(())
    }
}
