//! The parts that a fetcher has asked one source for.

use super::PART_BYTES;
use std::collections::VecDeque;

/// A slower answer shrinks the window, because votes share the link.
const SLOW_MS: u64 = 500;

#[derive(Debug)]
pub(super) struct Window {
    size: usize,
    size_max: usize,
    /// The offset of each open request, and when it was sent.
    open: VecDeque<(u64, u64)>,
}

impl Window {
    pub(super) fn new(size_max: usize) -> Self {
        Self { size: 1, size_max, open: VecDeque::new() }
    }

    pub(super) fn on_part(&mut self, now: u64) {
        let Some((_, sent)) = self.open.pop_front() else { return };
        let size = if now.saturating_sub(sent) > SLOW_MS { self.size - 1 } else { self.size + 1 };
        self.size = size.clamp(1, self.size_max);
    }

    /// Returns the next offset to ask for, if the window has room for one before `end`.
    pub(super) fn next(&mut self, now: u64, received: u64, end: u64) -> Option<u64> {
        // After a short part, the later ones no longer fit.
        if self.open.front().is_some_and(|(from, _)| *from != received) {
            *self = Self::new(self.size_max);
        }
        let from = self.open.back().map_or(received, |(from, _)| from.saturating_add(PART_BYTES));
        if self.open.len() >= self.size || from >= end {
            return None;
        }
        self.open.push_back((from, now));
        Some(from)
    }
}
