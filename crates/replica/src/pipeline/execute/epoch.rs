//! Crosses the end of an epoch. Only execution does, because replays and audits must.
//!
//! # Rule `halves-continue`
//!
//! Both halves of a split start from the certified state at the end slot, with the whole log and
//! replay table. Otherwise a write is lost, or a retry executes twice.

use super::{Executed, Execution, ExecutionRules, Fresh, RequestResult};
use crate::{
    epochs::{EpochState, approval, forced},
    outcomes::deploy,
};
use quorate_proof::{EntryKind, EpochProof, GroupId, state_digest};
use quorate_types::{
    Digest, Index, Request, Slot, StateRecord, UnixMillis,
    bug::{Bug, seeded},
};
use std::sync::Arc;

impl ExecutionRules {
    /// The newest recovery up to a slot.
    pub(crate) fn last_recovery(&self, slot: Slot) -> Option<&EpochProof> {
        self.epochs
            .as_ref()?
            .policies
            .proofs()
            .rfind(|it| it.is_recovery() && it.certificate.slot() <= slot)
    }

    /// The index and time at which the replay table last forgot. It does not at a recovery.
    pub(super) fn last_eviction(&self, record: &StateRecord) -> (Index, UnixMillis) {
        let slots = (0..=record.slot.0).rev().map(Slot);
        let forced = slots
            .take_while(|slot| {
                self.last_recovery(*slot).is_some_and(|it| it.certificate.slot() == *slot)
            })
            .count() as u64;
        (
            Index(record.next_index.0.saturating_sub(forced)),
            UnixMillis(record.time.0.saturating_sub(forced)),
        )
    }
}

impl Execution {
    pub(crate) fn epoch(&self) -> &EpochState {
        &self.epoch
    }

    /// Executes the next slot if the chain names it as the end slot of a recovery.
    pub(super) fn force_end(&mut self) -> Option<Executed> {
        let slot = self.record.slot.next();
        let next = &self.rules.last_recovery(slot).filter(|it| it.certificate.slot() == slot)?.next;
        self.record.epoch = self.epoch.enter(&self.rules).unwrap_or(self.record.epoch);
        self.record = forced::record_after(&self.record, next);
        self.epoch.force_end(next);
        Some(Executed {
            results: Vec::new(),
            expired: Vec::new(),
            fresh: vec![Fresh { kind: EntryKind::Policy(next.digest()), exchange: None }],
            record: self.record,
            table: self.replay.root(),
            state: state_digest(&self.record),
            engine: Some(Arc::from("")),
        })
    }

    pub(super) fn enter_epoch(&mut self) {
        if let Some(epoch) = self.epoch.enter(&self.rules) {
            self.record.epoch = epoch;
            if self.rules.has_instances {
                // A recovery's end slot has left them.
                deploy::drop_acceptances(&mut self.state);
            }
            if let Some(split) = self.epoch.last().filter(|it| it.is_split()) {
                self.keep_half(split.policy(self.rules.epochs.as_deref()).group_or_root());
            }
        }
    }

    /// Deletes the other half's keys. The replay table stays whole (rule `halves-continue`).
    fn keep_half(&mut self, group: GroupId) {
        let is_foreign = |key: &&[u8]| {
            self.service
                .tenant_of(key)
                .is_some_and(|it| !group.owns(&it) || seeded(Bug::HalfStartsEarlier))
        };
        let foreign: Vec<_> =
            self.state.iter().map(|it| it.0).filter(is_foreign).map(<[u8]>::to_vec).collect();
        for key in foreign {
            self.state.delete(key);
        }
        if seeded(Bug::HalfForgetsRequests) {
            self.replay.evict(Index(u64::MAX), UnixMillis(u64::MAX));
        }
    }

    pub(super) fn record_decision(
        &mut self,
        request: &Arc<Request>,
        body: &Digest,
        fresh: &mut Vec<Fresh>,
    ) -> RequestResult {
        let index = self.record.next_index;
        let (exchange, digest) = self.exchange(request, body, approval::decided());
        self.replay.set_decision(&request.body);
        fresh.push(Fresh { kind: EntryKind::Exchange(digest), exchange: Some(exchange) });
        self.record.next_index = index.next();
        RequestResult { request: request.clone(), index, fresh: true }
    }
}
