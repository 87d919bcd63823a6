//! Fetches forced requests that still wait. A tick made after the question shows which do.

use super::{
    context::{Context, Heard},
    lookup::Lookup,
    order::{Query, base_answer},
};
use crate::port::Input;
use quorate_types::Index;
use std::collections::VecDeque;

/// The most questions that wait at each step. The sequencer asks fewer.
const QUESTIONS_MAX: usize = 1_024;

/// The most requests that are fetched at a time. Each may be large.
const LOOKUPS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct WaitingFetches {
    /// The questions that came after the tick in flight was made.
    asked: Vec<Index>,
    /// The tick in flight, and the questions that it answers.
    tick: Option<(Query, Vec<Index>)>,
    /// The requests that a tick has shown to wait.
    waiting: VecDeque<Index>,
    lookups: Vec<Lookup>,
}

impl WaitingFetches {
    pub(super) fn push(&mut self, cx: &mut Context, entry: Index) {
        match self.asked.len() < QUESTIONS_MAX {
            true => self.asked.push(entry),
            false => cx.deliver(Input::Fetched(entry, None)),
        }
    }

    pub(super) fn restart(&mut self) {
        self.asked.splice(..0, self.tick.take().into_iter().flat_map(|(_, entries)| entries));
        self.lookups.iter_mut().for_each(|lookup| *lookup = Lookup::new(lookup.entry()));
    }

    pub(super) fn poll(&mut self, cx: &mut Context, heard: Heard<'_>) {
        self.poll_tick(cx, heard);
        if self.tick.is_none() && !self.asked.is_empty() {
            self.tick = Some((Query::tick(cx), std::mem::take(&mut self.asked)));
            self.poll_tick(cx, None);
        }
        self.lookups.retain_mut(|lookup| !finish(lookup, cx, heard));
        while self.lookups.len() < LOOKUPS_MAX
            && let Some(entry) = self.waiting.pop_front()
        {
            let mut lookup = Lookup::new(entry);
            if !finish(&mut lookup, cx, None) {
                self.lookups.push(lookup);
            }
        }
    }

    fn poll_tick(&mut self, cx: &mut Context, heard: Heard<'_>) {
        let Some((query, entries)) = &mut self.tick else { return };
        let Some((answer, _)) = query.poll(cx, heard, base_answer) else { return };
        for entry in entries.drain(..) {
            let waits = answer.layer.waiting.iter().any(|forced| forced.entry == entry);
            match waits && self.waiting.len() < QUESTIONS_MAX {
                true => self.waiting.push_back(entry),
                false => cx.deliver(Input::Fetched(entry, None)),
            }
        }
        self.tick = None;
    }
}

/// Delivers the result of a lookup. Returns `false` if there is none yet.
fn finish(lookup: &mut Lookup, cx: &mut Context, heard: Heard<'_>) -> bool {
    let Some(result) = lookup.poll(cx, heard) else { return false };
    cx.deliver(Input::Fetched(lookup.entry(), result.ok().flatten()));
    true
}
