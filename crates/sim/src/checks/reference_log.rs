//! The log that all correct replicas must match. Everything that they append, sign or store is
//! checked against it at once, so that a failure is reported at the time it happens.
//!
//! Every item that a correct replica appends was decided, or is covered by a certified head. No
//! correct replica may ever hold a different item at that index, even after it loses power and
//! executes the slot again. So the first replica to append an item defines it, and the model checks
//! it. All others must append the same item.

use crate::{
    checks::{
        check::{ClientRequests, check_response},
        model::{Expected, Model, ReplayKey, Tolerance},
        violation::{Check, Violation},
    },
    world::{client::Operation, cluster::Tuning},
};
use quorate_proof::{Frontier, Policy, Shard, leaf_hash};
use quorate_types::{
    Digest, Epoch, Head, Index, Lanes, LogItem, Request, Slot, StableCertificate, StateRecord,
};
use std::collections::{BTreeMap, BTreeSet};

/// The entries that correct replicas hold, and the certificates over them.
#[derive(Debug)]
pub struct ReferenceLog {
    items: Vec<LogItem>,
    frontier: Frontier,
    /// The log's root at each size at which a correct replica ended an append.
    roots: BTreeMap<u64, Digest>,
    /// The certified state records, by log size.
    records: BTreeMap<u64, StateRecord>,
    /// The lanes' positions after each certified slot.
    lanes: BTreeMap<(Epoch, Slot), Lanes>,
    requests: ClientRequests,
    /// `None` if the model does not know the service.
    model: Option<Model>,
    /// The replay keys of executed requests.
    effects: BTreeSet<ReplayKey>,
    window: u64,
    /// Whether replicas prune their logs.
    prunes: bool,
    /// Since the last split: the first index, and what the group owns.
    shard: Option<(Index, Shard)>,
}

impl ReferenceLog {
    /// Creates an empty log.
    #[must_use]
    pub fn new(tuning: Tuning) -> Self {
        Self {
            items: Vec::new(),
            frontier: Frontier::new(),
            roots: BTreeMap::new(),
            records: BTreeMap::new(),
            lanes: BTreeMap::new(),
            requests: ClientRequests::default(),
            model: Some(Model::new(tuning)),
            effects: BTreeSet::new(),
            window: tuning.replay_window,
            prunes: tuning.kept.is_some(),
            shard: None,
        }
    }

    /// Sets which answers are tolerated from now on.
    pub fn set_tolerance(&mut self, tolerance: Tolerance) {
        self.model.iter_mut().for_each(|model| model.set_tolerance(tolerance));
    }

    /// Stops checking requests and responses, because the caller does that.
    pub(crate) fn drop_model(&mut self) {
        self.model = None;
    }

    /// From this index on, no request of the other half may be executed.
    pub(crate) fn narrow(&mut self, first: Index, policy: &Policy) {
        self.shard = policy.shard().map(|it| (first, it.clone()));
    }

    /// Whether the entry before `next` ends an epoch.
    pub(crate) fn ends_epoch(&self, next: Index) -> bool {
        let last =
            usize::try_from(next.0).ok().filter(|it| *it > 1).and_then(|it| self.items.get(it - 1));
        last.is_some_and(|it| it.entry.starts_with("quorate-policy/"))
    }

    pub(crate) fn items(&self) -> &[LogItem] {
        &self.items
    }

    /// Returns the number of items.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.items.len() as u64
    }

    /// Fills in the exchanges that a replica's log has pruned.
    #[must_use]
    pub fn with_pruned_exchanges(&self, mut log: Vec<LogItem>) -> Vec<LogItem> {
        for (item, known) in log.iter_mut().zip(&self.items) {
            if self.lacks_exchange(item, known) {
                item.clone_from(known);
            }
        }
        log
    }

    /// Returns whether `item` equals `full`, except for an exchange that a replica pruned.
    fn lacks_exchange(&self, item: &LogItem, full: &LogItem) -> bool {
        let LogItem { entry, exchange, opening } = item;
        let opening_matches = opening.is_none_or(|opening| Some(opening) == full.opening);
        self.prunes && *entry == full.entry && exchange.is_none() && opening_matches
    }

    /// Records a client's request.
    pub fn add_request(&mut self, operation: &Operation) {
        self.requests.add(operation);
    }

    /// Checks the items that a correct replica appends, and adds the new ones. `invented` has the
    /// requests that Byzantine replicas invented.
    ///
    /// # Errors
    /// An item contradicts another correct replica, the clients' requests, or the model.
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
                    let reason = format!("entry {position} follows a gap in the log");
                    return Err(Check::Agreement.broken(reason));
                }
            }
        }
        if from.0 + items.len() as u64 == self.items.len() as u64 {
            self.roots.insert(self.frontier.size(), self.frontier.root());
        }
        Ok(())
    }

    /// Checks a head that a correct replica signs.
    ///
    /// # Errors
    /// The head does not belong to this log.
    pub fn check_head(&mut self, head: &Head) -> Result<(), Violation> {
        match self.root(head.size) {
            Some(root) if root == head.root => Ok(()),
            Some(_) => Err(Check::Signatures
                .broken(format!("a head of size {} has another root than the log", head.size))),
            None => Err(Check::Signatures
                .broken(format!("a head of size {} is beyond every correct log", head.size))),
        }
    }

    /// Checks a certificate that a correct replica stores.
    ///
    /// # Errors
    /// Its head does not belong to this log, or another certificate has a different state for it.
    pub fn check_certificate(&mut self, certificate: &StableCertificate) -> Result<(), Violation> {
        let StableCertificate { head, record, .. } = certificate;
        self.check_head(head)?;
        match *self.records.entry(head.size).or_insert(*record) == *record {
            true => self.check_lane_positions(certificate),
            false => Err(Check::State
                .broken(format!("two certificates of size {} have different states", head.size))),
        }
    }

    /// Checks that a slot advances each lane by at most one, so no batch is skipped or repeated.
    fn check_lane_positions(&mut self, certificate: &StableCertificate) -> Result<(), Violation> {
        let (epoch, slot) = (certificate.record.epoch, certificate.slot());
        let is_new = !self.lanes.contains_key(&(epoch, slot));
        let Some(after) = is_new.then(|| certificate.lanes()).flatten() else { return Ok(()) };
        if let Some(((_, earlier), before)) =
            self.lanes.range((epoch, Slot(0))..(epoch, slot)).next_back()
        {
            let fits =
                |(was, is): (&Slot, &Slot)| (was.0..=was.0 + slot.0 - earlier.0).contains(&is.0);
            if before.generation == after.generation
                && !before.positions.iter().zip(&after.positions).all(fits)
            {
                return Err(Check::State
                    .broken(format!("slot {slot} moves lanes from {before} to {after}")));
            }
        }
        self.lanes.insert((epoch, slot), after);
        Ok(())
    }

    fn extend<'a>(
        &mut self,
        item: &LogItem,
        invented: impl Iterator<Item = &'a Request>,
    ) -> Result<(), Violation> {
        self.check_with_model(item, invented)?;
        self.frontier.push(leaf_hash(item.entry.as_bytes()));
        self.items.push(item.clone());
        Ok(())
    }

    fn check_with_model<'a>(
        &mut self,
        item: &LogItem,
        invented: impl Iterator<Item = &'a Request>,
    ) -> Result<(), Violation> {
        let (position, Some(model)) = (self.items.len(), &mut self.model) else { return Ok(()) };
        if let Some(exchange) = &item.exchange {
            self.requests.covers(&exchange.request, invented)?;
            if let Some((_, Shard { group, rule })) =
                self.shard.as_ref().filter(|it| it.0.0 <= position as u64)
                && rule.tenant(&exchange.request.path, &[]).is_some_and(|it| !group.owns(&it))
            {
                return Err(Check::Execution
                    .broken(format!("entry {position} has a tenant that {group} does not own")));
            }
        }
        let locate = |it: Violation| it.check.broken(format!("entry {position}: {}", it.reason));
        let expected = model.next(item).map_err(locate)?;
        check_response(position, item, expected.as_ref())?;
        if let (Some(exchange), Some(Expected { executed: true, .. })) = (&item.exchange, &expected)
            && let Some(key) = exchange.request.field("idempotency-key")
            && !self.effects.insert(ReplayKey::of(&exchange.request))
            && position as u64 <= self.window
        {
            let reason = format!("entry {position}: {key} took effect twice");
            return Err(Check::AtMostOnce.broken(reason));
        }
        Ok(())
    }

    fn root(&mut self, size: u64) -> Option<Digest> {
        if let Some(root) = self.roots.get(&size) {
            return Some(*root);
        }
        // The first replica to append these entries stored them in pages, without executing them.
        let below = self.items.get(..usize::try_from(size).ok()?)?;
        let mut frontier = Frontier::new();
        below.iter().for_each(|item| frontier.push(leaf_hash(item.entry.as_bytes())));
        let root = frontier.root();
        self.roots.insert(size, root);
        Some(root)
    }
}
