//! The one log, as it grows: what correct replicas append, sign and keep is held against it at
//! once, so that a failure has the time at which it happened.
//!
//! Every item that a correct replica appends was decided, or stands under a certified head: from
//! then on no correct replica may ever hold another at its place, not even after it lost power and
//! executed the slot again. So whoever comes first says what stands there, and is judged by the
//! model; all others must say the same.

use crate::{
    check::{ClientRequests, check_response},
    client::Operation,
    cluster::Tuning,
    model::{Expected, Model, ReplayKey, Tolerance},
    violation::{Check, Violation},
};
use quorate_proof::{Frontier, leaf_hash};
use quorate_types::{
    Digest, Head, Index, Lanes, LogItem, Request, Slot, StableCertificate, StateRecord,
};
use std::collections::{BTreeMap, BTreeSet};

/// The entries that correct replicas hold, and what was certified of them.
#[derive(Debug)]
pub struct ReferenceLog {
    items: Vec<LogItem>,
    frontier: Frontier,
    /// The root of the log at each size with which a correct replica ended an append.
    roots: BTreeMap<u64, Digest>,
    /// What certificates say of the state, by size.
    records: BTreeMap<u64, StateRecord>,
    /// Where lanes stood after each certified slot.
    lanes: BTreeMap<Slot, Lanes>,
    requests: ClientRequests,
    model: Model,
    /// Keys under which something was executed.
    effects: BTreeSet<ReplayKey>,
    window: u64,
    /// Whether replicas prune their logs.
    prunes: bool,
}

impl ReferenceLog {
    /// Nothing yet.
    #[must_use]
    pub fn new(tuning: Tuning) -> Self {
        Self {
            items: Vec::new(),
            frontier: Frontier::new(),
            roots: BTreeMap::new(),
            records: BTreeMap::new(),
            lanes: BTreeMap::new(),
            requests: ClientRequests::default(),
            model: Model::new(tuning),
            effects: BTreeSet::new(),
            window: tuning.replay_window,
            prunes: tuning.kept.is_some(),
        }
    }

    /// Bears with so much from now on.
    pub fn set_tolerance(&mut self, tolerance: Tolerance) {
        self.model.set_tolerance(tolerance);
    }

    /// How many items correct replicas hold.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.items.len() as u64
    }

    /// A log with the exchanges that it no longer keeps.
    #[must_use]
    pub fn with_pruned_exchanges(&self, mut log: Vec<LogItem>) -> Vec<LogItem> {
        for (item, known) in log.iter_mut().zip(&self.items) {
            if self.lacks_exchange(item, known) {
                item.clone_from(known);
            }
        }
        log
    }

    /// Whether an item is another one whose exchange was pruned, or not sent for that reason.
    fn lacks_exchange(&self, item: &LogItem, full: &LogItem) -> bool {
        let LogItem { entry, exchange, opening } = item;
        let opening_matches = opening.is_none_or(|opening| Some(opening) == full.opening);
        self.prunes && *entry == full.entry && exchange.is_none() && opening_matches
    }

    /// A client asks for something.
    pub fn add_request(&mut self, operation: &Operation) {
        self.requests.add(operation);
    }

    /// A correct replica appends items. `invented` is what Byzantine replicas asked for in nobody's
    /// name.
    ///
    /// # Errors
    /// What they contradict: what stands there at another correct replica, what was asked for, or
    /// the model.
    pub fn check_append<'a>(
        &mut self,
        from: Index,
        items: &[LogItem],
        invented: impl Iterator<Item = &'a Request> + Clone,
    ) -> Result<(), Violation> {
        for (position, item) in (from.0..).zip(items) {
            match usize::try_from(position).ok().and_then(|at| self.items.get(at)) {
                Some(known) if known == item || self.lacks_exchange(item, known) => {}
                Some(known) => {
                    let reason = format!("entry {position} is {item:?}, and elsewhere {known:?}");
                    return Err(Check::Agreement.broken(reason));
                }
                None if position == self.items.len() as u64 => {
                    self.extend(item, invented.clone())?;
                }
                None => {
                    let reason =
                        format!("entry {position} follows on what no correct replica holds");
                    return Err(Check::Agreement.broken(reason));
                }
            }
        }
        if from.0 + items.len() as u64 == self.items.len() as u64 {
            self.roots.insert(self.frontier.size(), self.frontier.root());
        }
        Ok(())
    }

    /// A correct replica signs a head.
    ///
    /// # Errors
    /// It is not one of the log's.
    pub fn check_head(&mut self, head: &Head) -> Result<(), Violation> {
        match self.root(head.size) {
            Some(root) if root == head.root => Ok(()),
            Some(_) => Err(Check::Signatures
                .broken(format!("a head of size {} has another root than the log", head.size))),
            None => Err(Check::Signatures
                .broken(format!("a head of size {} is of a log that nobody has", head.size))),
        }
    }

    /// A correct replica keeps a certificate.
    ///
    /// # Errors
    /// Its head is not one of the log's, or another certificate says something else of its state.
    pub fn check_certificate(&mut self, certificate: &StableCertificate) -> Result<(), Violation> {
        let StableCertificate { head, record, .. } = certificate;
        self.check_head(head)?;
        match *self.records.entry(head.size).or_insert(*record) == *record {
            true => self.check_lane_positions(certificate),
            false => Err(Check::State
                .broken(format!("two certificates of size {} name two states", head.size))),
        }
    }

    /// A slot moves each lane by one place or none: no batch is passed over, or taken twice.
    fn check_lane_positions(&mut self, certificate: &StableCertificate) -> Result<(), Violation> {
        let slot = certificate.slot();
        let is_new = !self.lanes.contains_key(&slot);
        let Some(after) = is_new.then(|| certificate.lanes()).flatten() else { return Ok(()) };
        if let Some((earlier, before)) = self.lanes.range(..slot).next_back() {
            let fits =
                |(was, is): (&Slot, &Slot)| (was.0..=was.0 + slot.0 - earlier.0).contains(&is.0);
            if before.generation == after.generation
                && !before.positions.iter().zip(&after.positions).all(fits)
            {
                return Err(
                    Check::State.broken(format!("slot {slot} leads from {before} to {after}"))
                );
            }
        }
        self.lanes.insert(slot, after);
        Ok(())
    }

    fn extend<'a>(
        &mut self,
        item: &LogItem,
        invented: impl Iterator<Item = &'a Request>,
    ) -> Result<(), Violation> {
        let position = self.items.len();
        if let Some(exchange) = &item.exchange {
            self.requests.covers(&exchange.request, invented)?;
        }
        let locate = |it: Violation| it.check.broken(format!("entry {position}: {}", it.reason));
        let expected = self.model.next(item).map_err(locate)?;
        check_response(position, item, expected.as_ref())?;
        if let (Some(exchange), Some(Expected { executed: true, .. })) = (&item.exchange, &expected)
            && let Some(key) = exchange.request.field("idempotency-key")
            && !self.effects.insert(ReplayKey::of(&exchange.request))
            && position as u64 <= self.window
        {
            let reason = format!("entry {position}: {key} took effect twice");
            return Err(Check::AtMostOnce.broken(reason));
        }
        self.frontier.push(leaf_hash(item.entry.as_bytes()));
        self.items.push(item.clone());
        Ok(())
    }

    fn root(&mut self, size: u64) -> Option<Digest> {
        if let Some(root) = self.roots.get(&size) {
            return Some(*root);
        }
        // It was stored in pages, and nobody who executed it came first.
        let below = self.items.get(..usize::try_from(size).ok()?)?;
        let mut frontier = Frontier::new();
        below.iter().for_each(|item| frontier.push(leaf_hash(item.entry.as_bytes())));
        let root = frontier.root();
        self.roots.insert(size, root);
        Some(root)
    }
}
