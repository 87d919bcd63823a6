//! Compares this member's `log.erase_after_days` with those that its peers state.
//!
//! A new member, or one that has restored an old folder, may have missed that setting. The peers'
//! values only cause a warning, because they are unproven and would delete data.

use quorate_gateway::Problem;
use quorate_system::locked;
use quorate_types::{Committee, ReplicaId};
use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};

/// How often a member with a deadline states it.
pub(crate) const PERIOD: Duration = Duration::from_secs(5);

/// A peer that has not repeated its deadline for this long has none.
const LIFETIME: Duration = Duration::from_secs(60);

const PREFIX: &[u8] = b"quorate-erasure/1 ";

/// Returns the frame that states a deadline.
pub(crate) fn frame(days: u64) -> Vec<u8> {
    [PREFIX, &days.to_be_bytes()].concat()
}

/// Each peer's days, and when it has stated them.
#[derive(Debug, Default)]
pub(crate) struct PeerDeadlines(Mutex<BTreeMap<ReplicaId, (u64, Instant)>>);

impl PeerDeadlines {
    /// Notes a deadline. Returns `false` for any other frame.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        let Some(Ok(days)) = frame.strip_prefix(PREFIX).map(<[u8; 8]>::try_from) else {
            return false;
        };
        locked(&self.0).insert(from, (u64::from_be_bytes(days), Instant::now()));
        true
    }

    /// Returns a problem if a correct member erases sooner than this one.
    pub(crate) fn problem(
        &self,
        own: Option<u64>,
        committee: Committee,
        now: Instant,
    ) -> Option<Problem> {
        let mut stated = Vec::new();
        for (peer, (days, time)) in locked(&self.0).iter() {
            if committee.contains(*peer) && now < *time + LIFETIME {
                stated.push(*days);
            }
        }
        stated.sort_unstable();
        let days = *stated.get(committee.one_correct() - 1)?;
        if own.is_some_and(|own| own <= days) {
            return None;
        }
        let here = own.map_or("forever".to_owned(), |own| format!("for {own}"));
        let reason = format!(
            "other members erase requests after {days} days, but this one keeps them {here}; if \
             you have agreed on that, set `erase_after_days = {days}` under [log]"
        );
        Some(Problem { code: "erase-deadline-differs".to_owned(), reason, fails_check: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::FaultModel;

    #[test]
    fn only_a_shorter_deadline_of_f_plus_1_members_is_a_problem() {
        let committee = Committee::new(4, FaultModel::Bft).unwrap();
        let peers = PeerDeadlines::default();
        let problem = |own| peers.problem(own, committee, Instant::now());
        assert!(!peers.receive(ReplicaId(1), &frame(1)[..PREFIX.len() + 7]));
        for (peer, days) in [(1, 1), (1, 2), (4, 1)] {
            assert!(peers.receive(ReplicaId(peer), &frame(days)));
        }
        assert_eq!(problem(None), None, "r4 is a learner");
        peers.receive(ReplicaId(2), &frame(30));
        assert_eq!(problem(Some(30)), None);
        for own in [None, Some(31)] {
            assert!(problem(own).unwrap().reason.contains("`erase_after_days = 30`"));
        }
        assert_eq!(peers.problem(None, committee, Instant::now() + LIFETIME), None);
    }
}
