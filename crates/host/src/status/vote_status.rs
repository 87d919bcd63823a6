//! Says why a checkpoint that should come does not.

use crate::DiskMargin;
use quorate_gateway::{Audience, Problem, ProgramWarning};
use quorate_system::{locked, metrics::Exposition};
use std::sync::Mutex;
use tracing::{info, warn};

/// The code under which a replica withholds its vote for a checkpoint.
pub const CHECKPOINT_HELD: &str = "checkpoint-held";

/// The code that warns of an erasure's deadline.
pub const ERASURE_NEEDS_CHECKPOINT: &str = "erase-needs-checkpoint";

/// Paths and the program's output are not public.
const HELD_IN_PUBLIC: &str = "no rehearsal of the next checkpoint has passed, as the log explains";

/// What the task that votes for checkpoints publishes.
#[derive(Debug, Default)]
pub struct VoteStatus {
    hold: Mutex<Option<String>>,
    erasure: Mutex<Option<String>>,
    voters: Mutex<Vec<u16>>,
}

fn publish(published: &Mutex<Option<String>>, code: &str, reason: Option<String>) {
    let mut published = locked(published);
    match &reason {
        _ if *published == reason => {}
        Some(reason) => warn!(code, "{reason}"),
        None => info!(problem = code, "the problem has ended"),
    }
    *published = reason;
}

impl VoteStatus {
    /// Publishes why this replica withholds its vote, and logs a change.
    pub fn publish_hold(&self, reason: Option<String>) {
        publish(&self.hold, CHECKPOINT_HELD, reason);
    }

    /// Publishes that an erasure lacks a checkpoint, and logs a change.
    pub fn publish_erasure(&self, reason: Option<String>) {
        publish(&self.erasure, ERASURE_NEEDS_CHECKPOINT, reason);
    }

    /// Publishes the ids of the members who have voted for the next checkpoint.
    pub fn publish_voters(&self, voters: Vec<u16>) {
        *locked(&self.voters) = voters;
    }

    /// Returns them.
    pub fn voters(&self) -> Vec<u16> {
        locked(&self.voters).clone()
    }

    /// Returns the problem of a replica that withholds its vote. The warning has the way out.
    pub fn problem(&self, audience: Audience) -> Option<Problem> {
        let hold = locked(&self.hold);
        let finding = hold.as_ref()?.lines().next()?.split(". ").next()?;
        let finding = finding.trim_end_matches("; its last output:");
        let finding = if audience == Audience::Operators { finding } else { HELD_IN_PUBLIC };
        let reason = format!("a checkpoint is held back: {finding}");
        Some(Problem { code: CHECKPOINT_HELD.to_owned(), reason, fails_check: false })
    }

    /// Returns the warnings that an audience gets.
    pub fn warnings(&self, audience: Audience, disk: &DiskMargin) -> Vec<ProgramWarning> {
        let hold = locked(&self.hold).clone().map(|reason| {
            if audience != Audience::Operators {
                return HELD_IN_PUBLIC.to_owned();
            }
            let free = disk.free_bytes() >> 20;
            format!("the log grows, and {free} MiB are free; no checkpoint, because {reason}")
        });
        let reasons =
            [(CHECKPOINT_HELD, hold), (ERASURE_NEEDS_CHECKPOINT, locked(&self.erasure).clone())];
        let warning = |(code, reason): (&str, Option<String>)| {
            Some(ProgramWarning { code: code.to_owned(), reason: reason? })
        };
        reasons.into_iter().filter_map(warning).collect()
    }

    pub(crate) fn write_metrics(&self, metrics: &mut Exposition) {
        let help = "1 if a fault or a doubt keeps this replica from voting for a checkpoint";
        metrics.gauge("checkpoint_held", help, u8::from(locked(&self.hold).is_some()));
        let help = "1 if the deadline of an erasure nears, and the program has no later checkpoint";
        metrics.gauge("erase_needs_checkpoint", help, u8::from(locked(&self.erasure).is_some()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_operators_learn_which_request_holds_a_checkpoint() {
        let status = VoteStatus::default();
        status.publish_hold(Some("GET /patients/7 is empty".to_owned()));
        for (audience, is_told) in [(Audience::Operators, true), (Audience::Public, false)] {
            let [warning] = &status.warnings(audience, &DiskMargin::default())[..] else {
                panic!()
            };
            assert_eq!(warning.code, CHECKPOINT_HELD);
            assert_eq!(warning.reason.contains("/patients"), is_told);
            let problem = status.problem(audience).unwrap();
            assert!(problem.reason.contains("/patients") == is_told && !problem.fails_check);
        }
    }
}
