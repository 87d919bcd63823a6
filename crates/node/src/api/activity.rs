//! Reports open votes, a rehearsal, and how the members' instances last responded.

use super::backend::Node;
use quorate_gateway::{Activity, CheckpointVotes};
use std::collections::BTreeMap;

impl Node {
    pub(super) fn activity(&self) -> Activity {
        let accepted = self.status.instance().map(|it| it.votes.voters()).unwrap_or_default();
        let needed = self.config.committee().quorum_min();
        Activity {
            reports: self.status.reports.all(),
            checkpoint_votes: (!accepted.is_empty())
                .then_some(CheckpointVotes { accepted, needed }),
            commands: self.open_commands(),
            rehearsal: self.rehearser.as_ref().and_then(|rehearser| rehearser.running()),
        }
    }

    fn open_commands(&self) -> BTreeMap<String, String> {
        let Some(plan) = self.readable_program() else { return BTreeMap::new() };
        let versions = plan.store().versions();
        let accepted = self.deployments().accepted.into_values().map(|vote| vote.version);
        let with_command = |version| {
            let command = versions.rules_of(&version)?.once?;
            Some((version.to_string(), command.words.join(" ")))
        };
        accepted.filter_map(with_command).collect()
    }
}
