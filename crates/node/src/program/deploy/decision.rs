//! Decides what a replica does with the version that its operator has deployed. It does no I/O.
//!
//! A replica that lacks a decided version must not vote for another one by accident. Its operator
//! probably repeats an old command to supply that version. If the command lacks an option that the
//! version has inherited, it gives another hash, perhaps with replaced secrets.

use super::own_acceptance::OwnAcceptance;
use quorate_host::DEPLOY_MISSING;
use quorate_replica::{Deployments, deploy};
use quorate_types::{Committee, Digest, Refusal, ReplicaId, Tally};

/// What a replica knows once it has stored the operator's version.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) version: Digest,
    pub(super) deployments: &'a Deployments,
    pub(super) voter: (ReplicaId, Committee),
    /// The version that was decided last, or else the first.
    pub(super) running: Option<Digest>,
    /// The version that the instance waited for.
    pub(super) awaited: Option<Digest>,
    /// One of those two that the store still lacks.
    pub(super) lacked: Option<Digest>,
    pub(super) own: Option<OwnAcceptance>,
    pub(super) is_learner: bool,
    /// Whether the operator passed `--unchecked`, or the version copies the running one.
    pub(super) may_lack_version: bool,
}

#[derive(Debug, Eq, PartialEq)]
pub(super) enum Action {
    /// The log has decided on the version, so it only had to be stored.
    Store,
    /// To deploy the running version is to take an acceptance of another one back.
    Withdraw,
    /// The log has this replica's acceptance of it.
    Nothing,
    /// The replica accepts it, if the switch proves to keep the program's data.
    Vote,
    Refuse(Refusal),
}

pub(super) fn decide(facts: Facts<'_>) -> Action {
    let Facts { version, voter: (me, _committee), own, lacked, .. } = facts;
    let is_running = facts.running == Some(version);
    let has_acceptance = own.is_some_and(|own| !own.is_logged_for(deploy::withdrawal(me)));
    if is_running && has_acceptance {
        return Action::Withdraw;
    }
    if is_running || facts.awaited == Some(version) {
        return Action::Store;
    }
    if own.is_some_and(|own| own.is_logged_for(version)) {
        return Action::Nothing;
    }
    // A learner has no vote. A recorded acceptance would have to be withdrawn later.
    if facts.is_learner {
        let detail = format!("a new member {}", takes_only_missing(version, lacked));
        return Action::Refuse(Refusal::new(503, "not-ready", detail));
    }
    // A member that never got a broken version must still be able to replace it.
    let is_following = follows_correct_member(version, facts.deployments, facts.voter);
    if lacked.is_none() || facts.may_lack_version || is_following {
        return Action::Vote;
    }
    let detail = format!(
        "this replica lacks a deployed version, so it {}; no vote was cast. To vote for a new \
         version instead, repeat this once more than f others have accepted that very hash, or \
         pass --unchecked",
        takes_only_missing(version, lacked)
    );
    Action::Refuse(Refusal::new(409, DEPLOY_MISSING, detail))
}

/// Returns a version that f + 1 other members have accepted, if there is one.
pub(super) fn accepted_by_correct_member(
    deployments: &Deployments,
    voter: (ReplicaId, Committee),
) -> Option<Digest> {
    let mut versions = deployments.accepted.values().map(|vote| vote.version);
    versions.find(|version| follows_correct_member(*version, deployments, voter))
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
    use super::{Action::*, *};
    use quorate_replica::deploy::Accepted;
    use quorate_types::FaultModel;

    const GIVEN: Digest = Digest([1; 32]);
    const OTHER: Digest = Digest([2; 32]);
    const ME: ReplicaId = ReplicaId(0);

    /// Each word is a fact. Without any, a member of four has a new version, and no vote.
    fn decide_with(words: &str) -> Action {
        let has = |word: &str| words.split(' ').any(|other| other == word);
        let votes = [("one-other", 1, GIVEN), ("second", 2, GIVEN), ("dissenter", 3, OTHER)];
        let votes = votes.into_iter().filter(|(word, ..)| has(word));
        let accepted =
            votes.map(|(_, voter, version)| (ReplicaId(voter), Accepted { version, serial: 0 }));
        let own = [
            ("accepted", Some(GIVEN)),
            ("accepted-other", Some(OTHER)),
            ("withdrawn", Some(deploy::withdrawal(ME))),
            ("signed", None),
        ];
        let own = own.into_iter().find(|(word, _)| has(word));
        decide(Facts {
            version: GIVEN,
            deployments: &Deployments { accepted: accepted.collect(), ..Deployments::default() },
            voter: (ME, Committee::new(4, FaultModel::Bft).unwrap()),
            running: Some(if has("running") { GIVEN } else { OTHER }),
            awaited: has("awaited").then_some(GIVEN),
            lacked: has("lacking").then_some(OTHER),
            own: own.map(|(_, logged)| OwnAcceptance { serial: 0, logged }),
            is_learner: has("learner"),
            may_lack_version: has("unchecked"),
        })
    }

    #[test]
    fn each_combination_of_facts_has_one_action() {
        for (facts, action) in [
            ("", Vote),
            ("accepted", Nothing),
            ("accepted lacking", Nothing),
            ("accepted-other", Vote),
            ("withdrawn", Vote),
            ("signed", Vote),
            ("running", Store),
            ("running withdrawn", Store),
            ("running accepted-other", Withdraw),
            ("running signed", Withdraw),
            ("running learner lacking", Store),
            ("awaited accepted-other", Store),
            ("awaited learner lacking", Store),
            ("lacking unchecked", Vote),
            ("lacking one-other second", Vote),
        ] {
            assert_eq!(decide_with(facts), action, "{facts}");
        }
    }

    #[test]
    fn a_refusal_names_both_the_given_version_and_the_missing_one() {
        for (facts, code) in [
            ("lacking", DEPLOY_MISSING),
            ("lacking one-other dissenter", DEPLOY_MISSING),
            ("lacking learner", "not-ready"),
            ("lacking learner unchecked one-other second", "not-ready"),
        ] {
            let Refuse(refusal) = decide_with(facts) else { panic!("{facts}") };
            assert_eq!(refusal.code, code);
            assert!(refusal.detail.contains(&format!("not {GIVEN}; for {OTHER}")), "{refusal:?}");
        }
    }

    #[test]
    fn a_replica_does_not_follow_itself() {
        let vote = |voter| (ReplicaId(voter), Accepted { version: GIVEN, serial: 0 });
        let deployments =
            Deployments { accepted: [0, 1].map(vote).into(), ..Deployments::default() };
        let committee = Committee::new(4, FaultModel::Bft).unwrap();
        let follows = |me| accepted_by_correct_member(&deployments, (ReplicaId(me), committee));
        assert_eq!([0, 2].map(follows), [None, Some(GIVEN)]);
    }
}
