//! Checks the sequencers' receipts and seals against the order that the replicas executed.
//!
//! A pair's promise must be kept as long as one correct sequencer can post it at every moment.
//! Other promises may become void. If the promised order is executed, so are its outcomes.
//!
//! Deadlines are on the layer clock, which stands still on an idle chain. So a promise whose
//! records are lost may never expire. It *lapses* instead: its client sends the request again.

use super::{order::Change, run::Run};
use crate::checks::violation::Check;
use quorate_proof::{Coverage, Frontier, receipt::Seal};
use quorate_rollup::{
    execute::{Executor, Placement},
    layer::FINALITY_MS,
    port::SoftAnswer,
};
use quorate_types::Digest;
use std::collections::BTreeMap;

/// A seal whose records are neither final nor void.
#[derive(Debug)]
pub(super) struct Promise {
    pub(super) seal: Seal,
    /// Whether it must be kept.
    pub(super) is_binding: bool,
    /// Whether a correct sequencer signed it.
    pub(super) has_correct_signer: bool,
    /// The operation whose receipt it is, and the answer. A Byzantine leader can turn any seal of
    /// its standby into a receipt, so those count as promises too.
    pub(super) receipt: Option<(usize, Box<SoftAnswer>)>,
    /// When it was made, or `None` once it has lapsed. Its outcomes are checked even then.
    pub(super) awaited_since: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Promises {
    pub(super) open: Vec<Promise>,
    /// The order that each correct sequencer signed, by sequencer, term and next position.
    signed: BTreeMap<(u8, u64, u64), Digest>,
}

impl Run {
    /// Executes the entries that the replicas have appended, and checks the promises after each.
    pub(super) fn read_log(&mut self) {
        while let Some(item) = self.base.reference_log.items().get(self.order.log.len()) {
            let changes = match self.order.push(item) {
                Ok(changes) => changes,
                Err(violation) => return self.base.fail(violation),
            };
            self.trace_entry();
            for change in changes {
                match change {
                    Change::Counted(name) => self.count(name),
                    Change::Banned(id) if self.plan.is_correct(id) => {
                        self.fail(Check::Evidence, format!("the correct s{id} is banned"));
                    }
                    Change::Banned(_) => self.count("bans"),
                }
            }
            self.check_promises();
        }
    }

    /// Checks that a correct sequencer signs one order per term and position.
    pub(super) fn note_seal(&mut self, id: u8, seal: &Seal) {
        let (term, next) = (seal.epoch, seal.next);
        if *self.promises.signed.entry((id, term, next)).or_insert(seal.chain) != seal.chain {
            let reason = format!("s{id} signs two orders before position {next} in term {term}");
            self.fail(Check::Signatures, reason);
        }
    }

    pub(super) fn add_promise(&mut self, promise: Promise) {
        self.promises.open.push(promise);
        self.release_promises();
        self.check_promises();
    }

    /// Releases the promises that no correct sequencer can keep now.
    pub(super) fn release_promises(&mut self) {
        let mut open = std::mem::take(&mut self.promises.open);
        for promise in &mut open {
            promise.is_binding &= (0..2).any(|id| self.can_keep(id, promise.seal.epoch));
        }
        self.promises.open = open;
    }

    /// Stops waiting for the promises that need not be kept, are overdue in real time, and have a
    /// position that no sequencer has filled. A real client then gets 404 for its final receipt.
    pub(super) fn lapse_promises(&mut self) {
        let statuses = self.sequencers.iter().filter_map(|machine| machine.status());
        let filled = statuses.map(|status| status.soft).max().unwrap_or(0);
        let (now, mut open) = (self.now_ms(), std::mem::take(&mut self.promises.open));
        for promise in open.iter_mut().filter(|it| !it.is_binding && it.seal.next > filled) {
            if promise.awaited_since.take_if(|since| *since + FINALITY_MS < now).is_some() {
                self.trace(|| format!("lapsed: {:?}", promise.seal));
                if let Some((operation, _)) = promise.receipt {
                    self.count("lapsed_receipts");
                    self.retry_soon(operation);
                }
            }
        }
        self.promises.open = open;
    }

    fn check_promises(&mut self) {
        for promise in std::mem::take(&mut self.promises.open) {
            let Seal { next, chain, end, .. } = promise.seal;
            match self.order.chain_before(next) {
                Some(executed) if executed == chain => self.on_kept(promise),
                None if self.order.layer.clock.0 <= end => self.promises.open.push(promise),
                _ => self.on_void(promise),
            }
        }
    }

    fn on_void(&mut self, Promise { seal, is_binding, receipt, .. }: Promise) {
        self.trace(|| format!("void: {seal:?}"));
        if is_binding {
            let Seal { epoch, first, next, end, .. } = seal;
            let reason = format!(
                "the pair's promise for positions {first}..{next} in term {epoch}, until {end}, is \
                 void at {}",
                self.order.layer.clock
            );
            return self.fail(Check::Receipts, reason);
        }
        if let Some((operation, _)) = receipt {
            self.count("void_receipts");
            self.retry_soon(operation);
        }
    }

    fn on_kept(&mut self, promise: Promise) {
        let Promise { seal, is_binding, has_correct_signer, receipt, .. } = promise;
        if is_binding {
            self.count("binding_promises");
        }
        if has_correct_signer && self.outcomes(&seal).is_some_and(|root| root != seal.outcomes) {
            let reason = format!("the replicas have other outcomes than {seal:?}");
            self.fail(Check::Execution, reason);
        }
        let Some((operation, answer)) = receipt else { return };
        let position = answer.receipt.place;
        let is_equal = match self.order.executed.get(&position) {
            Some((_, response)) => {
                (response.status, &response.body) == (answer.response.status, &answer.response.body)
            }
            // A refusal fills its position without reaching the service.
            None => answer.response.status >= 400,
        };
        if has_correct_signer && !is_equal {
            let reason = format!("the replicas have another response at position {position}");
            self.fail(Check::Execution, reason);
        }
        self.on_final(operation, answer);
    }

    /// Returns the root of the replicas' outcomes, if all the seal's records reached the service.
    fn outcomes(&self, seal: &Seal) -> Option<Digest> {
        let executor = Executor::for_program(Coverage::default(), &self.policy.origin().name);
        let mut outcomes = Frontier::new();
        for position in seal.first..seal.next {
            let (call, response) = self.order.executed.get(&position)?;
            let (_, exchange) = executor.finish_call(&call.request, response.clone());
            outcomes.push(Placement { position, time: call.time }.outcome(exchange).leaf());
        }
        Some(outcomes.root())
    }
}
