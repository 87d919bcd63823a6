//! Keeps a replica that lacks a decided version from voting for another one by accident.
//!
//! Its operator probably repeats an old command to supply that version. If the command lacks an
//! option that the version has inherited, it gives another hash, perhaps with replaced secrets.

use crate::api::backend::Node;
use quorate_gateway::NewVersion;
use quorate_host::DEPLOY_MISSING;
use quorate_replica::Deployments;
use quorate_types::{Committee, Digest, Refusal, ReplicaId, Tally};

impl Node {
    /// Returns a version that f + 1 other members have accepted, if there is one.
    pub(super) fn accepted_by_correct_member(&self, deployments: &Deployments) -> Option<Digest> {
        let voter = (self.config.me(), self.config.committee());
        let mut versions = deployments.accepted.values().map(|vote| vote.version);
        versions.find(|version| follows_correct_member(*version, deployments, voter))
    }

    /// Checks that this replica may vote for a version, while it lacks the version `missing`.
    pub(super) fn check_may_vote(
        &self,
        version: Digest,
        missing: Option<Digest>,
        request: &NewVersion,
        deployments: &Deployments,
    ) -> Result<(), Refusal> {
        // A learner has no vote. A recorded acceptance would have to be withdrawn later.
        if self.config.joining().is_some() {
            return Err(learner_refusal(version, missing));
        }
        // A copy of the running version inherits everything.
        if request.unchecked || request.again.is_some() {
            return Ok(());
        }
        let voter = (self.config.me(), self.config.committee());
        missing.map_or(Ok(()), |missing| check_member(version, missing, deployments, voter))
    }
}

/// A member that never got a broken version must still be able to replace it. So it may follow a
/// correct member's vote.
fn check_member(
    version: Digest,
    missing: Digest,
    deployments: &Deployments,
    voter: (ReplicaId, Committee),
) -> Result<(), Refusal> {
    if follows_correct_member(version, deployments, voter) {
        return Ok(());
    }
    let detail = format!(
        "this replica lacks a deployed version, so it {}; no vote was cast. To vote for a new \
         version instead, repeat this once more than f others have accepted that very hash, or \
         pass --unchecked",
        takes_only_missing(version, Some(missing))
    );
    Err(Refusal::new(409, DEPLOY_MISSING, detail))
}

/// Whether f + 1 other members have accepted a version.
pub(super) fn follows_correct_member(
    version: Digest,
    deployments: &Deployments,
    (me, committee): (ReplicaId, Committee),
) -> bool {
    let accepts = |other: &ReplicaId| {
        *other != me && deployments.accepted.get(other).is_some_and(|vote| vote.version == version)
    };
    Tally::of(committee, committee.replicas().filter(accepts)).has_one_correct()
}

fn learner_refusal(given: Digest, missing: Option<Digest>) -> Refusal {
    Refusal::new(503, "not-ready", format!("a new member {}", takes_only_missing(given, missing)))
}

fn takes_only_missing(given: Digest, missing: Option<Digest>) -> String {
    let advice = missing.map_or("none is missing now".to_owned(), |missing| {
        format!(
            "for {missing}, repeat its command, and also pass the options that it inherited, such \
             as --env-file or --checkpoint-entries"
        )
    });
    format!("takes only missing versions, not {given}; {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::deploy::Accepted;
    use quorate_types::FaultModel;

    const GIVEN: Digest = Digest([1; 32]);
    const MISSING: Digest = Digest([2; 32]);

    #[test]
    fn a_learner_is_told_both_the_given_version_and_the_missing_one() {
        let detail = learner_refusal(GIVEN, Some(MISSING)).detail;
        assert!(detail.contains(&format!("not {GIVEN}; for {MISSING}")), "{detail}");
    }

    #[test]
    fn a_member_that_lacks_a_version_votes_only_after_a_correct_one() {
        let check = |votes: &[(u16, Digest)]| {
            let vote = |(voter, version): &(u16, Digest)| {
                (ReplicaId(*voter), Accepted { version: *version, serial: 0 })
            };
            let accepted = votes.iter().map(vote).collect();
            let voter = (ReplicaId(3), Committee::new(4, FaultModel::Bft).unwrap());
            check_member(GIVEN, MISSING, &Deployments { accepted, ..Deployments::default() }, voter)
        };
        assert_eq!(check(&[(0, GIVEN), (2, GIVEN)]), Ok(()));
        for votes in [&[][..], &[(0, GIVEN), (3, GIVEN)], &[(0, GIVEN), (1, Digest::ZERO)]] {
            let refusal = check(votes).unwrap_err();
            assert_eq!(refusal.code, DEPLOY_MISSING);
            assert!(refusal.detail.ends_with("--unchecked"), "{refusal:?}");
        }
    }
}
