//! Counts the votes of one phase.

use super::{Counted, OrderingState, Voting};
use crate::wire::{Ballot, Body, Command, Header, Phase, Vote};
use quorate_types::{
    Committee, Digest, ReplicaId, Signature, Slot, Tally, View,
    bug::{Bug, seeded},
};

/// The first vote of each replica, in one phase of one slot and view.
#[derive(Clone, Debug)]
pub(crate) struct Ballots {
    committee: Committee,
    /// Indexed by replica. Empty until the first vote.
    first: Vec<Option<(Digest, Signature)>>,
    /// Sorted by digest. There is only one unless a replica is Byzantine.
    tallies: Vec<(Digest, Tally)>,
}

impl Ballots {
    pub(crate) fn new(committee: Committee) -> Self {
        Self { committee, first: Vec::new(), tallies: Vec::new() }
    }

    pub(crate) fn count(&mut self, vote: &Vote) -> Counted {
        let digest = vote.header.digest;
        if let Some((known, signature)) = self.first(vote.signer) {
            if known != digest {
                let header = Header { digest: known, ..vote.header };
                return Counted::Conflict(Vote { header, signature, ..*vote });
            }
            if !seeded(Bug::DuplicateSignerCounted) {
                return Counted::Repeated;
            }
        }
        if self.first.is_empty() {
            self.first.resize(self.committee.n(), None);
        }
        // Only members vote. The verify stage has already refused all others.
        let Some(first) = self.first.get_mut(vote.signer.position()) else {
            return Counted::Repeated;
        };
        *first = Some((digest, vote.signature));
        let at = self.tallies.binary_search_by_key(&digest, |(digest, _)| *digest);
        let at = at.unwrap_or_else(|at| {
            self.tallies.insert(at, (digest, Tally::new(self.committee)));
            at
        });
        if let Some((_, tally)) = self.tallies.get_mut(at) {
            tally.add(vote.signer);
        }
        if seeded(Bug::VotesOfAnyDigest) {
            self.tallies.iter_mut().for_each(|(_, tally)| tally.extend([vote.signer]));
        }
        Counted::New
    }

    fn first(&self, signer: ReplicaId) -> Option<(Digest, Signature)> {
        self.first.get(signer.position()).copied().flatten()
    }

    /// All votes, sorted by replica.
    fn all(&self) -> impl Iterator<Item = (ReplicaId, Digest, Signature)> + '_ {
        let all = self.committee.replicas().zip(&self.first);
        all.filter_map(|(signer, first)| first.map(|(digest, it)| (signer, digest, it)))
    }

    /// Whether this is the signer's first vote, or conflicts with its first.
    pub(crate) fn is_new(&self, vote: &Vote) -> bool {
        let known =
            if seeded(Bug::DuplicateSignerCounted) { None } else { self.first(vote.signer) };
        known.is_none_or(|(known, _)| known != vote.header.digest)
    }

    /// Whether a vote is worth verifying. Once the phase is complete, only evidence is.
    pub(crate) fn wants(&self, vote: &Vote, is_complete: bool) -> bool {
        match is_complete {
            true => self.digest_of(vote.signer).is_some_and(|known| known != vote.header.digest),
            false => self.is_new(vote),
        }
    }

    /// The digest that a replica voted for.
    pub(crate) fn digest_of(&self, signer: ReplicaId) -> Option<Digest> {
        self.first(signer).map(|(digest, _)| digest)
    }

    /// A replica's vote. The caller names the view and the slot of these ballots.
    pub(crate) fn vote_of(&self, signer: ReplicaId, view: View, slot: Slot) -> Option<Vote> {
        let (digest, signature) = self.first(signer)?;
        Some(Vote { header: Header { view, slot, digest }, signer, signature })
    }

    /// Whether the voters for this digest pass the test.
    pub(crate) fn passes(&self, digest: &Digest, test: impl Fn(&Tally) -> bool) -> bool {
        self.tallies.iter().any(|(voted, tally)| voted == digest && test(tally))
    }

    /// The first digest whose voters pass the test.
    pub(crate) fn find(&self, test: impl Fn(&Tally) -> bool) -> Option<Digest> {
        self.tallies.iter().find(|(_, tally)| test(tally)).map(|(digest, _)| *digest)
    }

    /// The votes for other digests than this header's.
    pub(crate) fn against(&self, header: Header) -> Vec<Vote> {
        let others = self.all().filter(|(_, voted, _)| *voted != header.digest);
        others.filter_map(|(signer, ..)| self.vote_of(signer, header.view, header.slot)).collect()
    }

    /// The votes for this digest, sorted by replica.
    pub(crate) fn of(&self, digest: Digest) -> impl Iterator<Item = Ballot> + '_ {
        let same = self.all().filter(move |(_, voted, _)| *voted == digest);
        same.map(|(signer, _, signature)| Ballot { signer, signature })
    }

    /// How many replicas voted.
    pub(crate) fn vote_count(&self) -> usize {
        self.first.iter().flatten().count()
    }
}

/// The signers of a certificate; `None` if one signs twice or is not a member.
pub(crate) fn distinct_signers<'a>(
    committee: Committee,
    ballots: impl IntoIterator<Item = &'a Ballot>,
) -> Option<Tally> {
    let mut tally = Tally::new(committee);
    ballots.into_iter().all(|ballot| tally.add(ballot.signer)).then_some(tally)
}

/// The tally of these replicas.
pub(crate) fn tally(committee: Committee, replicas: impl IntoIterator<Item = ReplicaId>) -> Tally {
    Tally::of(committee, replicas)
}

/// Counts a peer's `Prepare` or `Commit` in the ballots that `select` returns, and accuses a peer
/// that votes twice. Returns whether the vote is new.
pub(crate) fn count_vote<C: Command, V: Voting>(
    state: &mut OrderingState<C, V>,
    phase: Phase,
    vote: Vote,
    select: impl FnOnce(&mut V::Votes) -> &mut Ballots,
) -> bool {
    let body = if phase == Phase::Prepare { Body::Prepare } else { Body::Commit };
    if !state.admit_vote(&vote, || body(vote)) {
        return false;
    }
    let counted = select(&mut state.slot(vote.header.slot).votes).count(&vote);
    if let Counted::Conflict(first) = counted {
        state.accuse_double_vote(phase, first, vote);
    }
    counted == Counted::New
}
