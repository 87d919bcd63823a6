//! Checks that whatever a correct replica in a site sends has the grounds that safety needs.
//!
//! A fork takes a dozen well-timed steps, which random plans rarely have. So these checks stop at
//! its first step. They count what correct replicas have really sent, and assume that Byzantine
//! replicas have signed everything.

use crate::{
    checks::violation::{Check, Violation},
    faults::roles::Roles,
    world::process::PeerMessage,
};
use quorate_protocol::wire::{Body, ChangeVotes, Header, SiteMessage, ViewChange};
use quorate_replica::Message;
use quorate_types::{Batch, Committee, ReplicaId, SiteId, Slot, Tally, View};
use std::collections::{BTreeMap, BTreeSet};

type Voters = BTreeMap<Slot, BTreeMap<Header, BTreeSet<ReplicaId>>>;

#[derive(Debug)]
pub(crate) struct SiteWitness {
    committee: Committee,
    roles: Roles,
    /// The replicas that have sent something from a disk that returned wrong data.
    unchecked: BTreeSet<ReplicaId>,
    prepares: Voters,
    commits: Voters,
    /// The highest view and turns that each replica has named.
    views: BTreeMap<ReplicaId, View>,
    turns: BTreeMap<(ReplicaId, SiteId), u64>,
}

fn require(holds: bool, otherwise: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(otherwise) }
}

fn voters(all: &mut Voters, header: Header) -> &mut BTreeSet<ReplicaId> {
    all.entry(header.slot).or_default().entry(header).or_default()
}

impl SiteWitness {
    pub(crate) fn new(committee: Committee, roles: Roles) -> Self {
        let (unchecked, prepares, commits, views, turns) = Default::default();
        Self { committee, roles, unchecked, prepares, commits, views, turns }
    }

    /// The replicas that pass a test, or are Byzantine.
    fn at_most(&self, test: impl Fn(ReplicaId) -> bool) -> Tally {
        let replicas = self
            .committee
            .replicas()
            .filter(|it| self.roles.is_byzantine(*it) || self.unchecked.contains(it) || test(*it));
        Tally::of(self.committee, replicas)
    }

    pub(crate) fn note_unchecked(&mut self, from: ReplicaId) {
        self.unchecked.insert(from);
    }

    pub(crate) fn check_sent(
        &mut self,
        from: ReplicaId,
        message: &PeerMessage,
    ) -> Result<(), Violation> {
        let checked = match message {
            _ if !self.committee.has_sites() => Ok(()),
            Message::Engine(message) => self.check_body(from, &message.body),
            Message::Cosign(cosign) => {
                let mut votes =
                    self.commits.get(&cosign.slot).into_iter().flat_map(BTreeMap::values);
                let is_decided =
                    votes.any(|by| self.at_most(|it| it == from || by.contains(&it)).is_quorum());
                require(is_decided, "executed a slot that no global quorum committed in one view")
            }
            _ => Ok(()),
        };
        checked.map_err(|reason| Check::Sites.broken(format!("{from} {reason}")))
    }

    fn check_body(&mut self, from: ReplicaId, body: &Body<Batch>) -> Result<(), &'static str> {
        match body {
            Body::PrePrepare(it) => {
                _ = voters(&mut self.prepares, it.vote.header).insert(it.vote.signer)
            }
            Body::Prepare(vote) => _ = voters(&mut self.prepares, vote.header).insert(from),
            Body::Commit(vote) => return self.check_commit(from, vote.header),
            // After a restart, a replica's vote may first leave inside a certificate.
            Body::Steward(SiteMessage::Proposal(it)) => {
                _ = voters(&mut self.prepares, it.prepared.header).insert(from)
            }
            Body::Steward(SiteMessage::Accept(it))
                if it.commits.iter().any(|it| it.signer == from) =>
            {
                voters(&mut self.commits, it.header).insert(from);
            }
            Body::Decided(it) if it.commits.iter().any(|it| it.signer == from) => {
                voters(&mut self.commits, it.header).insert(from);
            }
            Body::Steward(SiteMessage::ChangeVotes(it)) => return self.check_votes(from, it),
            Body::ViewChange(it) => return self.check_view_change(it),
            Body::NewView(it) => {
                let signers = Tally::of(self.committee, it.view_changes.iter().map(|it| it.signer));
                return require(signers.is_quorum(), "started a view without a global quorum");
            }
            _ => {}
        }
        Ok(())
    }

    fn check_commit(&mut self, from: ReplicaId, header: Header) -> Result<(), &'static str> {
        voters(&mut self.commits, header).insert(from);
        let prepares = voters(&mut self.prepares, header).clone();
        let leading = self.committee.site_of(self.committee.primary(header.view));
        let is_prepared =
            self.at_most(|it| it == from || prepares.contains(&it)).has_site_quorum(leading);
        require(is_prepared, "voted for a proposal that the leading site did not prepare")?;
        require(self.views.get(&from) <= Some(&header.view), "voted in a view that it had left")
    }

    fn check_view_change(&self, message: &ViewChange) -> Result<(), &'static str> {
        let signers = message
            .certificate
            .as_ref()
            .map(|it| Tally::of(self.committee, it.cosignatures.iter().map(|it| it.replica)));
        require(
            signers.is_none_or(|it| it.is_quorum()),
            "has a stable slot without a global quorum",
        )?;
        let is_named = |voted: &Header| {
            message
                .prepared
                .iter()
                .any(|it| it.header.slot == voted.slot && it.header.view >= voted.view)
        };
        let mut votes = self.commits.range(message.stable.next()..).flat_map(|(_, votes)| votes);
        let is_complete =
            votes.all(|(header, by)| !by.contains(&message.signer) || is_named(header));
        require(
            is_complete || self.roles.faulty.contains(&message.signer),
            "left a view without naming its votes",
        )
    }

    fn check_votes(&mut self, from: ReplicaId, votes: &ChangeVotes) -> Result<(), &'static str> {
        let (committee, own) = (self.committee, self.committee.site_of(from));
        self.views.entry(from).and_modify(|it| *it = votes.view.max(*it)).or_insert(votes.view);
        let lowest = View(votes.view.0.saturating_sub(committee.site().n() as u64));
        let reached = self.at_most(|it| self.views.get(&it).copied().unwrap_or_default() >= lowest);
        // A rejoin skips at least as many views as there are replicas.
        let may_rejoin = votes.view.0 >= committee.n() as u64;
        require(
            reached.is_quorum() || may_rejoin,
            "is more than a site's views ahead of the others",
        )?;
        let there =
            self.at_most(|it| self.views.get(&it).copied().unwrap_or_default() >= votes.view);
        require(
            votes.view_vote == votes.view || there.is_quorum() || may_rejoin,
            "gave up on a view that no global quorum had reached",
        )?;
        for (site, &vote) in committee.sites().zip(&votes.turn_votes).filter(|it| *it.1 > 0) {
            self.turns.entry((from, site)).and_modify(|it| *it = vote.max(*it)).or_insert(vote);
            let was_tried = [(own, site), (site, own)].into_iter().any(|(near, far)| {
                self.at_most(|it| self.turns.get(&(it, far)).copied().unwrap_or(0) >= vote - 1)
                    .has_site_quorum(near)
            });
            require(was_tried, "voted to end a turn that no site had begun")?;
        }
        Ok(())
    }
}
