//! Reads one page for an instance that replays the log from its start. No state can replace it.

use super::{
    ClientEffect,
    context::{Backoff, Context, Heard},
    derivation::{Derivation, DerivedPage},
    page::Pruned,
};
use quorate_types::Index;

/// The pause before a pruned page is asked for again grows from the first value to the second.
const PAUSE_MS_FIRST: u64 = 100;
const PAUSE_MS_MAX: u64 = 10_000;

/// How often the warning about a pruned page is repeated.
const WARN_INTERVAL_MS: u64 = 60_000;

#[derive(Debug)]
pub(super) struct History {
    from: Index,
    page: Option<Derivation>,
    backoff: Backoff,
    warn_at: u64,
    /// The number of installs before the question. After another one the instance has its files.
    install_count: u64,
}

impl History {
    pub(super) fn new(cx: &Context, from: Index) -> Self {
        let backoff = Backoff::new(PAUSE_MS_FIRST, PAUSE_MS_MAX);
        Self { from, page: None, backoff, warn_at: 0, install_count: cx.install_count }
    }

    pub(super) fn restart(&mut self) {
        self.page = None;
    }

    pub(super) fn poll(&mut self, cx: &mut Context, heard: Heard<'_>) -> Option<DerivedPage> {
        if !self.backoff.is_over(cx.now) {
            return None;
        }
        let page =
            self.page.get_or_insert_with(|| Derivation::fetch(cx, self.from, u64::MAX, false));
        let Pruned(entry) = match page.poll(cx, heard)? {
            Ok(page) => return Some(page),
            Err(pruned) => pruned,
        };
        if cx.now >= self.warn_at && cx.install_count == self.install_count {
            self.warn_at = cx.now + WARN_INTERVAL_MS;
            cx.emit(ClientEffect::Warn(format!(
                "replicas have pruned entry {entry}, which the program's instance must replay; \
                 it waits until f + 1 of them offer a later checkpoint"
            )));
        }
        // Other replicas may keep more, and the next attempt asks them first.
        self.page = None;
        self.backoff.pause(cx.now);
        None
    }
}
