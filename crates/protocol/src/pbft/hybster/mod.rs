//! Hybster (Behl, Distler and Kapitza, EuroSys 2017): 2f + 1 replicas tolerate f Byzantine ones,
//! because each has a trusted counter ([`quorate_crypto::counter`]) that certifies its votes.
//!
//! Slots, the window, statuses, catching up and accusations are PBFT's, and so is the code
//! ([`super`]). What is different stands here: how a replica votes, and how views change.
//!
//! # Messages
//!
//! | message | from -> to | certified by | when | size |
//! |---|---|---|---|---|
//! | `PrePrepare{view, slot, digest, command}` | primary -> all | its counter, at (view, slot) | persisted; it is the primary's vote | command |
//! | `Commit{view, slot, digest}` | backup -> all | its counter, at (view, slot) | the proposal was judged good and persisted | 150 B |
//! | [`HybsterViewChange`] | each -> all | its counter, for the move; its vote key | it leaves a view; passed on where no opening follows | window x 150 B |
//! | [`HybsterNewView`] | new primary -> all | its vote key | reports prove enough | quorum x that |
//! | [`Ack`] | each -> all | its vote key | it checked an opening and holds its payloads | 100 B |
//! | [`Established`] | anyone -> who lags | its acknowledgements | a status from a lower view | quorum x 100 B |
//!
//! Two steps, N(N-1) messages a batch, two barriers. A **quorum** is floor(n/2)+1: two share a
//! replica, which may be Byzantine, but whose counter certified one vote for each (view, slot).
//!
//! # Rules
//!
//! 1. A replica votes slot by slot, after the proposal is on its disk; then it asks its counter
//!    (`Effect::Attest`). Who dies in between asks again, and gets the same certificate.
//! 2. Who leaves a view moves its counter to the next one. The continuing certificate tells where
//!    it stood, at (view, k), so the report must hold a proposal for every slot through k. Who
//!    leaves several views without having entered them shows every move since the last that it
//!    entered: no vote can be hidden behind a view that nobody else heard of.
//! 3. A view is **established** when a quorum acknowledged its opening; only then does anybody vote
//!    in it. One of them is correct, so the opening was sound, and one correct replica holds every
//!    payload that is proposed again. A report starts from the last established view, and says what
//!    that one implied: what was committed before is always in there.
//! 4. **A counter's key is its epoch.** Keys stand in the established view. A counter that was
//!    started again has a new key, which does not count until *all* replicas have reported and
//!    acknowledged a new view: whatever was committed, one correct replica knows of it. Until then
//!    its replica executes, cosigns and answers, but neither votes nor leads.
//! 5. Who acknowledged new keys and did not hear whether everybody did, shows in its reports what
//!    each replica signed about its key (`doubts`). A replica that named another key than the
//!    newest base has does not count, under either, before all agree again. So a counter that is
//!    kept alive beside its successor is of no use. `tests/model.rs` checks rules 2 to 5.
//!
//! # Why what is committed stays
//!
//! Let a quorum vote for d in (v, s). Any later opening rests on complete reports of a quorum, so
//! on one of a replica that voted for d; or on reports of all, so on one of a correct replica that
//! did. That report starts from an established view u. If u = v, it holds the one proposal of (v,
//! s). If u > v, the established view u implies d at s, by induction. u < v cannot be: the counter
//! stood at (v, s), and the moves from u on would show it. And in each slot the highest view is
//! taken.
//!
//! # Deviations from the paper
//!
//! - Certificates are signatures, not MACs. Votes are shares: they name no earlier value, so that a
//!   decision holds one text and a signature for each voter.
//! - Views need acknowledgements before the first vote. (The paper counts them at the next change
//!   of view.) It costs one step in a change, and makes reports independent of each other.
//! - Certified log heads are the checkpoints, as in PBFT.
//! - At the first start, and after all counters were lost, all replicas must be there.
//!
//! | file | holds |
//! |---|---|
//! | `engines` | the types |
//! | [`message`] | what is said, and what of it is signed |
//! | [`history`] | what reports prove, and what follows from them |
//! | [`epoch`] | whose counter may have been replaced |
//! | `vote` | the normal case |
//! | [`linear`] | the normal case through a collector |
//! | `report` | leaving a view |
//! | `change` | establishing the next |
//! | `vet` | what a report names: fetched, and checked |
//! | `restart` | records in, state out |

mod change;
mod engines;
pub mod epoch;
pub mod history;
pub mod linear;
mod report;
mod restart;
#[cfg(test)]
mod tests;
mod vet;
pub(super) mod vote;

pub use engines::{Hybster, LinearHybster};

use super::message::Record;
use crate::ordering::ViewChanges;
use crate::wire as message;
use message::{Ack, CounterMove, Established, HybsterNewView, HybsterViewChange, KeyAnnouncement};
use quorate_crypto::counter::Value;
use quorate_types::{Committee, Digest, PublicKey, ReplicaId, Slot, View};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// What an engine knows of counters, its own and the others'.
#[derive(Clone, Debug)]
pub(super) struct Trusted {
    /// The key of the own counter.
    pub(super) key: PublicKey,
    /// The value that the own counter was asked for last.
    at: Value,
    /// The last slot of the view for which a vote was asked for, or that needs none.
    voted: Slot,
    /// The last view that this replica entered.
    pub(super) base: Option<Arc<Established>>,
    /// Moves of the own counter since.
    moves: Vec<CounterMove>,
    /// Views that it was asked to move to and has not.
    leaving: Vec<View>,
    pending_keys: Vec<KeyAnnouncement>,
    /// The last own report since, which keeps those moves on the disk.
    pub(super) own: Option<Arc<HybsterViewChange>>,
    /// The newest report of each replica, and whether it is complete.
    pub(super) leaves: ViewChanges<(bool, Arc<HybsterViewChange>)>,
    /// The opening of this view, until it is established.
    opened: Option<(history::OpenedView, Arc<HybsterNewView>)>,
    /// The last opening that this replica acknowledged.
    pub(super) acked: Option<(View, Digest)>,
    acks: BTreeMap<ReplicaId, Ack>,
    /// Payloads without which no view can be opened or acknowledged.
    pub(super) wanted: BTreeSet<(Slot, Digest)>,
    /// Reported proposals that the replica was asked about, and whether it found them good.
    vetted: BTreeMap<(Slot, Digest), bool>,
    /// Whether new keys were offered since the last established view.
    tried_all: bool,
    /// The last view for which the reports of others were passed on.
    passed_on: View,
}

impl Trusted {
    pub(super) fn new(key: PublicKey, committee: Committee) -> Self {
        Self {
            key,
            at: Value::default(),
            voted: Slot(0),
            base: None,
            moves: Vec::new(),
            leaving: Vec::new(),
            pending_keys: Vec::new(),
            own: None,
            leaves: ViewChanges::new(committee),
            opened: None,
            acked: None,
            acks: BTreeMap::new(),
            wanted: BTreeSet::new(),
            vetted: BTreeMap::new(),
            tried_all: false,
            passed_on: View(0),
        }
    }

    /// A view is established, and entered.
    fn begin(&mut self, base: Arc<Established>) {
        let view = base.summary.view;
        self.voted = Slot(0);
        self.moves.clear();
        self.leaving.clear();
        self.pending_keys.retain(|it| it.view > view);
        (self.own, self.opened, self.tried_all) = (None, None, false);
        self.leaves.drop_through(view);
        self.acks.retain(|_, ack| ack.view > view);
        self.wanted.clear();
        self.vetted.clear();
        self.base = Some(base);
    }

    /// So many complete reports for a view that is not opened; none the second time.
    pub(super) fn leaves_to_pass_on(
        &mut self,
        view: View,
        most: usize,
    ) -> Vec<Arc<HybsterViewChange>> {
        if self.opened.is_some() || std::mem::replace(&mut self.passed_on, view) == view {
            return Vec::new();
        }
        let complete = self.leaves.from(view).filter(|(_, (is_complete, _))| *is_complete);
        complete.map(|(_, (_, leave))| Arc::clone(leave)).take(most).collect()
    }

    fn has_reported(&self, view: View) -> bool {
        self.own.as_ref().is_some_and(|own| own.view == view)
    }

    /// What of it a restart needs, after older copies were forgotten.
    pub(super) fn records<C: Clone>(&self) -> Vec<Record<C>> {
        let base = self.base.clone().map(Record::Established);
        let acked = self.acked.map(|(view, it)| Record::Acked(view, it, self.pending_keys.clone()));
        let own = self.own.clone().map(Record::HybsterViewChange);
        let leaving = self.leaving.iter().copied().map(Record::Leaving);
        base.into_iter().chain(acked).chain(own).chain(leaving).collect()
    }

    /// How many reports, acknowledgements and moves are kept.
    pub(super) fn held(&self) -> [usize; 3] {
        [self.leaves.len(), self.acks.len(), self.moves.len()]
    }
}
