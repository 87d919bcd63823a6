//! Keeps batches even, so that distant service instances execute one while the next is ordered.
//!
//! Left alone, clients that wait for their responses settle into a short and a long slot. The short
//! one ends before the long one is ordered, and the instances idle.

use crate::config::Limits;
use quorate_types::{Slot, Time};
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct EvenBatches {
    /// The most requests that waited at once, after each of the last batches.
    waiting: [usize; 8],
    /// The slot that the instances execute, and since when.
    executing: Option<(Slot, Time)>,
    /// How many answers that slot got.
    answers: usize,
    /// Zero for a service without instances.
    time_per_call: Duration,
}

impl EvenBatches {
    pub(super) fn on_proposed(&mut self, waiting: usize) {
        self.waiting.rotate_right(1);
        self.waiting[0] = waiting;
    }

    pub(super) fn on_answers(&mut self, count: usize) {
        self.answers = self.answers.saturating_add(count);
    }

    /// Notes which slot the instances execute now, and how many requests wait.
    pub(super) fn follow(&mut self, now: Time, slot: Option<Slot>, waiting: usize) {
        self.waiting[0] = self.waiting[0].max(waiting);
        if self.executing.map(|it| it.0) == slot {
            return;
        }
        let answers = u32::try_from(std::mem::take(&mut self.answers)).unwrap_or(u32::MAX);
        let measured = self.executing.and_then(|(_, since)| now.since(since).checked_div(answers));
        self.time_per_call = measured.unwrap_or(self.time_per_call);
        self.executing = slot.map(|it| (it, now));
    }

    /// The size of the next batch: one of these parts of the clients, but enough to keep the
    /// instances busy while a batch lingers. There is none unless two such batches can be filled.
    pub(super) fn items_max(&self, parts: usize, limits: &Limits) -> Option<usize> {
        let fitting = limits.linger.as_nanos().checked_div(self.time_per_call.as_nanos())?;
        let fitting = usize::try_from(fitting).ok()?;
        let clients = *self.waiting.iter().max()?;
        let least = limits.even_batch_items_min.max(fitting);
        let part = clients.div_ceil(parts).max(limits.even_batch_items_min / 2).max(fitting);
        (clients.div_ceil(2) >= least).then_some(part)
    }
}
