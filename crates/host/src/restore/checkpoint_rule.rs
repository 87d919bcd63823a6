//! Decides where a program without a layer 2 has its checkpoints. Replicas and audits share this.
//!
//! Up to edition 3, a checkpoint follows each slot that passes a multiple of the interval. From
//! edition 4 on, the interval only says when a replica rehearses, and a checkpoint needs votes
//! (rule `checkpoints-by-vote`):
//!
//! 1. A vote is an [`Acceptance`] for deployment 0. Its serial is the first entry after the last
//!    switch, and its version is a hash of that entry. Every release verifies its signature, logs
//!    it with a 409, and calls no instance.
//! 2. A vote counts only after the switch that it names, and only in the epoch of its own entry.
//!    So the count needs no storage.
//! 3. The checkpoint follows the slot in which the voters become a quorum of that epoch, unless
//!    that slot decides a deployment.
//! 4. Votes count only under a version that has an interval.
//! 5. A vote for a dump has another hash. A quorum of those makes the checkpoint a dump. They also
//!    count for a plain checkpoint, once a correct member has voted for that.
//! 6. From edition 5 on, a plain checkpoint gives up a dump after which the log has no call.
//!
//! So f replicas can neither force a checkpoint nor hold one back. In every edition, a split or a
//! recovery restarts a program that has an interval.
//!
//! # Rule `checkpoints-by-vote`
//!
//! A correct replica votes if its rehearsal has passed, if earlier passes cover every kind of call,
//! or if no rehearsal applies (`docs/reference/programs.md`). One that is in doubt, or whose
//! instance is broken, follows f + 1 others, unless it has evidence of a fault.
//!
//! # Rule `dumps-by-vote`
//!
//! A checkpoint is a dump if a quorum has voted for a dump. A plain checkpoint needs a quorum of
//! votes of either kind, with f + 1 plain ones. So f replicas can neither force a dump nor turn it
//! into a plain checkpoint. If a dump stays undecided for two minutes, its voters also vote for a
//! plain checkpoint, if one is due. That wait doubles each time, up to 64 minutes, so that a slow
//! member's vote arrives in time at last. A dump resets it.

use crate::{LaterEpochs, program::ProgramPlan};
use quorate_proof::{ChainRules, Policy, sha256};
use quorate_replica::{deploy, epochs::committee_of, instance::FIRST_INDEX};
use quorate_store::states::StartPoint;
use quorate_types::{Acceptance, Committee, Digest, Exchange, Index, ReplicaId, Signature, Tally};

/// What the replicas answer to an acceptance for a deployment that is not open.
const NOT_OPEN: u16 = 409;

/// What a checkpoint keeps.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum CheckpointKind {
    /// The files that the program leaves.
    Plain,
    /// The dump of those.
    Dump,
}

/// A replica's vote for the checkpoint that follows a switch.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct CheckpointVote {
    /// The voter.
    pub replica: ReplicaId,
    /// The first entry after the last switch.
    pub since: Index,
    /// What the voter has rehearsed.
    pub kind: CheckpointKind,
}

impl CheckpointVote {
    /// Returns the acceptance that carries the vote, still without its signature.
    #[must_use]
    pub fn acceptance(self) -> Acceptance {
        let serial = self.since.0;
        let label = match self.kind {
            CheckpointKind::Plain => "quorate-checkpoint/1",
            CheckpointKind::Dump => "quorate-dump/1",
        };
        let version = sha256(&[label.as_bytes(), &serial.to_be_bytes()].concat());
        let signature = Signature([0; 64]);
        Acceptance { replica: self.replica, deployment: 0, version, serial, signature }
    }

    /// Reads the vote in a logged exchange. Its signature was verified before it was ordered.
    #[must_use]
    pub fn in_exchange(
        chain: ChainRules,
        Exchange { request, response }: &Exchange,
    ) -> Option<Self> {
        if !deploy::is_deployment(chain, request) || response.status != NOT_OPEN {
            return None;
        }
        let logged = Acceptance::in_request(request)?;
        let Acceptance { replica, serial, signature, .. } = logged;
        let kinds = [CheckpointKind::Plain, CheckpointKind::Dump];
        let mut votes = kinds.into_iter().map(|kind| Self { replica, since: Index(serial), kind });
        votes.find(|vote| logged == Acceptance { signature, ..vote.acceptance() })
    }
}

/// The members who have voted for one checkpoint. Each may have voted for both kinds.
#[derive(Debug)]
pub struct CheckpointVoters {
    /// Those who have voted at all.
    pub all: Tally,
    /// Those who have voted for a dump.
    pub for_dump: Tally,
    /// Those who have voted for a plain checkpoint.
    pub for_plain: Tally,
}

impl CheckpointVoters {
    /// Returns a count without votes.
    #[must_use]
    pub fn new(committee: Committee) -> Self {
        let none = Tally::new(committee);
        Self { all: none.clone(), for_dump: none.clone(), for_plain: none }
    }

    /// Counts a vote.
    pub fn add(&mut self, replica: ReplicaId, kind: CheckpointKind) {
        self.all.add(replica);
        match kind {
            CheckpointKind::Plain => self.for_plain.add(replica),
            CheckpointKind::Dump => self.for_dump.add(replica),
        };
    }

    /// Returns the checkpoint that they have decided, if any.
    #[must_use]
    pub fn decision(&self) -> Option<CheckpointKind> {
        if self.for_dump.is_quorum() {
            return Some(CheckpointKind::Dump);
        }
        (self.all.is_quorum() && self.for_plain.has_one_correct()).then_some(CheckpointKind::Plain)
    }
}

/// The members of each epoch.
#[derive(Debug, Default)]
pub(crate) struct Electorate {
    pub(crate) first: Option<Policy>,
    pub(crate) later: LaterEpochs,
}

/// The rule of the running version, and the votes since its last switch.
#[derive(Debug)]
pub(crate) struct CheckpointRule {
    since: Index,
    /// It is 0 without checkpoints, and `None` while the version is missing.
    interval: Option<u64>,
    needs_votes: bool,
    /// The voters, and the digest of their epoch's policy.
    voters: Option<(Digest, CheckpointVoters)>,
    decision: Option<CheckpointKind>,
}

impl CheckpointRule {
    /// The rule before a version is known.
    pub(crate) const NONE: Self = Self::of(FIRST_INDEX, None, false);

    pub(crate) const fn of(since: Index, interval: Option<u64>, needs_votes: bool) -> Self {
        Self { since, interval, needs_votes, voters: None, decision: None }
    }

    pub(crate) fn at(start: &StartPoint, plan: &ProgramPlan) -> Self {
        let versions = plan.store().versions();
        let interval = versions.interval_of(&start.version, plan.checkpoint_entries);
        Self::of(start.next, interval, versions.needs_checkpoint_votes(&start.version))
    }

    pub(crate) fn interval(&self) -> Option<u64> {
        self.interval
    }

    /// Whether there is a checkpoint if a slot ends before this entry.
    pub(crate) fn is_due(&self, plan: &ProgramPlan, next: Index) -> bool {
        let Some(interval @ 1..) = self.interval else { return false };
        let is_regular = if self.needs_votes {
            self.decision.is_some()
        } else {
            next.0 / interval > self.since.0 / interval
        };
        is_regular || next > self.since && plan.restarts_at(next)
    }

    /// Counts a vote that was logged under this policy.
    pub(crate) fn count(&mut self, vote: CheckpointVote, policy: &Policy) {
        let Some(committee) = committee_of(policy) else { return };
        if vote.since != self.since {
            return;
        }
        self.voters.take_if(|(epoch, _voters)| *epoch != policy.digest());
        let (_epoch, voters) =
            self.voters.get_or_insert_with(|| (policy.digest(), CheckpointVoters::new(committee)));
        voters.add(vote.replica, vote.kind);
        self.decision = self.decision.max(voters.decision());
    }

    /// Whether the votes have decided for a dump, if they have decided at all.
    pub(crate) fn is_dump(&self) -> Option<bool> {
        self.decision.map(|kind| kind == CheckpointKind::Dump)
    }

    /// Counts the vote in an entry.
    pub(crate) fn count_at(&mut self, entry: Index, vote: CheckpointVote, members: &Electorate) {
        let later = members.later.get();
        let epoch = later.iter().rfind(|epoch| epoch.first <= entry);
        if let Some(policy) = epoch.map(|epoch| &epoch.policy).or(members.first.as_ref()) {
            self.count(vote, policy);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LaterEpoch, program::fixture::Fixture};
    use quorate_proof::{PolicyTree, Strict};
    use quorate_types::{Response, Salt};

    const SINCE: Index = Index(7);

    /// Returns the policies of two epochs, and a quorum of the second.
    fn policies() -> ([Policy; 2], u16) {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../proof/testdata/epochs/split.txt");
        let tree = PolicyTree::parse(&std::fs::read_to_string(path).unwrap(), &Strict).unwrap();
        let chain = &tree.chains()[0];
        let quorum = committee_of(chain.newest()).unwrap().quorum_min();
        ([chain.first().clone(), chain.newest().clone()], quorum as u16)
    }

    fn vote(replica: u16, since: Index) -> CheckpointVote {
        CheckpointVote { replica: ReplicaId(replica), since, kind: CheckpointKind::Plain }
    }

    #[test]
    fn only_distinct_members_who_name_the_last_switch_make_a_quorum() {
        let plan = Fixture::new(&[]).plan;
        let ([_first, policy], quorum) = policies();
        let mut rule = CheckpointRule::of(SINCE, Some(10), true);
        let last = quorum - 1;
        let others = [vote(0, SINCE), vote(999, SINCE), vote(last, Index(6)), vote(last, Index(8))];
        for vote in (0..last).map(|replica| vote(replica, SINCE)).chain(others) {
            rule.count(vote, &policy);
        }
        assert!(!rule.is_due(&plan, Index(1_000)));
        rule.count(vote(last, SINCE), &policy);
        assert!(rule.is_due(&plan, Index(9)));
    }

    #[test]
    fn votes_change_nothing_in_an_older_edition_or_without_an_interval() {
        let plan = Fixture::new(&[]).plan;
        let ([_first, policy], quorum) = policies();
        for (interval, needs_votes) in [(Some(10), false), (Some(0), true), (None, true)] {
            let mut rule = CheckpointRule::of(SINCE, interval, needs_votes);
            for replica in 0..quorum {
                rule.count(vote(replica, SINCE), &policy);
            }
            let due = [9, 10].map(|next| rule.is_due(&plan, Index(next)));
            assert_eq!(due, [false, !needs_votes]);
        }
    }

    #[test]
    fn one_member_neither_forces_a_dump_nor_turns_it_into_a_plain_checkpoint() {
        use CheckpointKind::*;
        for (votes, decision) in [
            ("0d 1d 2d", Some(Dump)),
            ("0d 1d 3p", None),
            ("0d 1d 3p 2d", Some(Dump)),
            ("0d 1d 3p 0p", Some(Plain)),
            ("0p 1p 3d", Some(Plain)),
            ("0d 3d 3p 0p", None),
        ] {
            let committee = Committee::new(4, quorate_types::FaultModel::Bft).unwrap();
            let mut voters = CheckpointVoters::new(committee);
            for vote in votes.split(' ') {
                let kind = if vote.ends_with('d') { Dump } else { Plain };
                voters.add(ReplicaId(vote[..1].parse().unwrap()), kind);
            }
            assert_eq!(voters.decision(), decision, "{votes}");
        }
    }

    #[test]
    fn a_new_epoch_clears_the_count() {
        let plan = Fixture::new(&[]).plan;
        let ([first, policy], quorum) = policies();
        let members = Electorate { first: Some(first), later: LaterEpochs::default() };
        let epoch = LaterEpoch {
            first: Index(20),
            policy,
            quorum: quorum.into(),
            new_urls: Vec::new(),
            secret_dir: "new".into(),
            restarts: false,
        };
        members.later.set([epoch].into());
        let mut rule = CheckpointRule::of(SINCE, Some(10), true);
        rule.count_at(Index(19), vote(0, SINCE), &members);
        for replica in 1..quorum {
            rule.count_at(Index(20), vote(replica, SINCE), &members);
        }
        assert!(!rule.is_due(&plan, Index(30)));
        rule.count_at(Index(30), vote(0, SINCE), &members);
        assert!(rule.is_due(&plan, Index(31)));
    }

    #[test]
    fn no_other_acceptance_is_a_vote() {
        let read = |acceptance: Acceptance, status| {
            let request = acceptance.into_request(Salt([0; 16])).into();
            let exchange = Exchange { request, response: Response::new(status) };
            CheckpointVote::in_exchange(ChainRules::NEWEST, &exchange)
        };
        let cast = vote(2, SINCE).acceptance();
        assert_eq!(read(cast.clone(), NOT_OPEN), Some(vote(2, SINCE)));
        assert_eq!(read(cast.clone(), 400), None);
        let dump = CheckpointVote { kind: CheckpointKind::Dump, ..vote(2, SINCE) };
        assert_eq!(read(dump.acceptance(), NOT_OPEN), Some(dump));
        assert_eq!(read(Acceptance { deployment: 1, ..cast.clone() }, NOT_OPEN), None);
        assert_eq!(read(Acceptance { serial: 8, ..cast }, NOT_OPEN), None);
    }
}
