//! Linear Hybster (arXiv 2109.00097, section 4.3): votes go to a collector, which shows all others
//! a quorum of them. Three steps instead of two, 3(N-1) messages instead of N(N-1).
//!
//! ```text
//! primary -- PrePrepare --> all -- Commit --> primary -- Collected --> all
//! ```
//!
//! The primary of a view is its collector: who proposes and shows no votes loses nothing but its
//! view. What it shows is a multisignature: one text, a bitmap of voters, their signatures. All
//! voters sign the same text, because their counters sign shares.
//!
//! A share is verified before it is counted, many at once; if a batch fails, the wrong one is found
//! by bisection, and whoever delivered it is named (`quorate_crypto::verify`). So one bad share
//! costs no other.
//!
//! The replicas after the primary are its deputies. When the k-th says in its status that it lacks
//! a decision, voters send it their votes, k - 1 pauses later than to the first, and it shows them.
//! So a collector that withholds them delays an answer, and costs neither a change of view nor
//! messages from all to all. After half the view's time-out it is the turn of all.
//!
//! Deviation from the paper: signatures by name, not threshold signatures. They need no dealer and
//! tell who signed; a decision grows by 64 bytes a voter.

use super::message::Collected;
use crate::{
    To,
    pbft::{Body, Command, Out, Pbft, message::Header},
};
use quorate_types::{Digest, ReplicaId, Slot, Tally};
use std::time::Duration;

impl<C: Command> Pbft<C> {
    /// 0 for the collector, and k for its k-th deputy.
    fn rank(&self, replica: ReplicaId) -> usize {
        let n = self.config.committee.n();
        let ahead = replica.position().saturating_add(n);
        ahead.saturating_sub(self.primary(self.view).position()).checked_rem(n).unwrap_or(0)
    }

    /// How long a replica waits for votes that it lacks.
    pub(in crate::pbft) fn turn_of(&self, replica: ReplicaId) -> Duration {
        let before = if self.config.linear { self.rank(replica).saturating_sub(1) } else { 0 };
        let wait = self.config.pause().saturating_mul(u32::try_from(before).unwrap_or(u32::MAX));
        let latest = self.config.view_timeout.checked_div(2).unwrap_or_default();
        self.config.loss_after().saturating_add(wait).min(latest)
    }

    /// As the collector or one of its first f deputies, shows a quorum's votes.
    pub(in crate::pbft) fn show_collected(&mut self, slot: Slot, digest: Digest, out: &mut Out<C>) {
        let committee = self.config.committee;
        // With a quorum of two, the proposal and its own vote are enough for each backup.
        let deputises = committee.quorum() > 2 && self.rank(self.config.me) <= committee.f();
        if !self.config.linear || !(self.leads() || deputises) {
            return;
        }
        let header = Header { view: self.view, slot, digest };
        let most = self.config.committee.quorum();
        let ballots = self.slot(slot).commits.of(digest).take(most);
        let votes = ballots.map(|ballot| (ballot.signer, ballot.signature)).collect();
        self.send(To::All, Body::Collected(Collected { header, votes }), out);
    }

    pub(in crate::pbft) fn wants_collected(&self, collected: &Collected) -> bool {
        let Collected { header, votes } = collected;
        let state = self.slots.get(&header.slot);
        self.trusted.is_some()
            && header.slot > self.window.committed()
            && self.window.is_known(header.slot)
            && votes.signers().len() <= self.config.committee.n()
            && collected.ballots().all(|ballot| self.knows_counter(&ballot.vote(*header)))
            && state.is_none_or(|state| state.decided.is_none())
    }

    pub(in crate::pbft) fn on_collected(
        &mut self,
        via: ReplicaId,
        collected: Collected,
        out: &mut Out<C>,
    ) {
        if !self.wants_collected(&collected) {
            return;
        }
        let (header, votes) = (collected.header, collected.ballots().collect::<Vec<_>>());
        let mut tally = Tally::new(self.config.committee);
        if !votes.iter().all(|ballot| tally.add(ballot.signer)) || !tally.is_quorum() {
            return self.malformed(via, out);
        }
        self.slot(header.slot).decided = Some((header, votes));
        if self.is_current(header.view) {
            self.view_timeout.worked();
        }
        self.want_decided_payload(header.slot, out);
        self.advance(out);
    }
}
