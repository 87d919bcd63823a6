//! Tracks how old a sequencer's view of the base layer may be (rule `date-by-request`).
//!
//! An answer shows a state from some moment between the request and the answer. The layer clock
//! needs an upper bound, so it is dated by the request. The agreed time must not be overestimated,
//! so it is dated by the answer.

use super::{Role, Sequencer};
use crate::{
    layer::{LayerState, NOTICE_MS, Pair, SLOT_MS_MAX},
    message::BaseAnswer,
    port::Effect,
    units::{LayerTime, LocalTime},
};
use quorate_types::{Index, UnixMillis};

/// How often an idle leader checks whether the base layer's log has grown.
const LEADER_POLL_MS: u64 = 3_000;

/// How often a standby checks. It must see the end of its pair early in the notice period.
const STANDBY_POLL_MS: u64 = 1_000;

/// How many entries a standby may leave unread. Without this allowance, each sequencer would answer
/// the other's tick with a tick, forever.
const UNREAD_MAX: u64 = 2;

/// A slower answer says too little about the agreed time, so the sequencer asks again.
const SLOW_MS: u64 = NOTICE_MS;

/// The age of [`Sequencer::layer`].
#[derive(Debug, Default)]
pub(super) struct Freshness {
    /// A lower bound for the size of the base layer's log in that state.
    pub(super) log_size: u64,
    /// When the last answered request was sent, and when its answer arrived.
    pub(super) asked_at: LocalTime,
    pub(super) answered_at: LocalTime,
    /// Whether a newer answer is needed.
    pub(super) is_stale: bool,
    /// An upper bound for the layer clock, and when it was valid.
    ceiling: (LayerTime, LocalTime),
    /// A lower bound for the agreed time, and when it was valid.
    agreed: (UnixMillis, LocalTime),
    /// When the log's size was last requested.
    polled_at: LocalTime,
    is_polling: bool,
}

impl Sequencer {
    /// An upper bound for the layer clock, which never runs faster than real time.
    pub(super) fn clock(&self) -> LayerTime {
        self.freshness.ceiling.0.saturating_add(self.staleness_ms()).max(self.layer.clock)
    }

    /// How long the base layer may have advanced unnoticed.
    pub(super) fn staleness_ms(&self) -> u64 {
        self.cx.now.since(self.freshness.ceiling.1)
    }

    /// An estimate of the agreed time.
    pub(super) fn agreed_time(&self) -> UnixMillis {
        let (time, at) = self.freshness.agreed;
        UnixMillis(time.0.saturating_add(self.cx.now.since(at)))
    }

    /// Adopts the state in an answer of the base layer, unless it is older than the known one.
    /// `asked_at` is `None` for an answer that the peer forwarded.
    pub(super) fn adopt_state(
        &mut self,
        answer: &BaseAnswer,
        asked_at: Option<LocalTime>,
        entry: Option<Index>,
    ) {
        self.update_freshness(&answer.layer, asked_at);
        self.freshness.log_size =
            self.freshness.log_size.max(entry.map_or(0, |entry| entry.next().0));
        self.adopt_version(&answer.layer);
        let age = |layer: &LayerState| (layer.agreed_time, layer.term, layer.next);
        if age(&answer.layer) < age(&self.layer) {
            return;
        }
        // An answer does not name the pair that ended, so assume these two. If a seal is from an
        // earlier pair, the base layer skips it, and the sequencer then drops it.
        let ended_pair =
            Some(Pair { sequencers: [self.cx.settings.me, self.cx.settings.peer()], since: 0 });
        let layer = LayerState { ended_pair, ..answer.layer.clone() };
        let term = std::mem::replace(&mut self.layer, layer).term;
        let (waiting, log_size) = (&self.layer.waiting, self.freshness.log_size);
        self.fetched
            .retain(|entry, _| entry.0 >= log_size || waiting.iter().any(|it| it.entry == *entry));
        if self.role == Role::Leading && self.layer.leader != Some(self.cx.settings.me) {
            self.cx.log("another sequencer leads now");
            self.step_down();
            self.read_base();
        } else if self.role == Role::Leading && self.layer.term != term {
            // The standby seals only in the newest term.
            self.reseal();
        }
    }

    fn update_freshness(&mut self, layer: &LayerState, asked_at: Option<LocalTime>) {
        let is_prompt = asked_at.is_some_and(|asked_at| self.cx.now - asked_at < SLOW_MS);
        if is_prompt && layer.agreed_time >= self.layer.agreed_time
            || layer.agreed_time > self.agreed_time()
        {
            self.freshness.agreed = (layer.agreed_time, self.cx.now);
        }
        let Some(asked_at) = asked_at else { return };
        let freshness = &mut self.freshness;
        (freshness.asked_at, freshness.answered_at) =
            (freshness.asked_at.max(asked_at), self.cx.now);
        freshness.is_stale = !is_prompt;
        if asked_at >= freshness.ceiling.1 {
            freshness.ceiling = (layer.clock, asked_at);
        }
    }

    /// Requests the size of the base layer's log if a poll is due.
    pub(super) fn poll_log_size(&mut self) {
        let interval = if self.role == Role::Following { STANDBY_POLL_MS } else { LEADER_POLL_MS };
        let freshness = &mut self.freshness;
        let known_at = freshness.ceiling.1.max(freshness.polled_at);
        if !freshness.is_polling && self.cx.now - known_at >= interval {
            (freshness.polled_at, freshness.is_polling) = (self.cx.now, true);
            self.cx.effects.push(Effect::ReadLogSize);
        }
    }

    /// Handles the log's size. If the log has grown, there may be forced requests or another
    /// leader. Otherwise nothing has changed, not even the layer clock.
    pub(super) fn on_log_size(&mut self, log_size: Option<u64>) {
        let allowed = if self.role == Role::Following && self.is_paired() { UNREAD_MAX } else { 0 };
        let freshness = &mut self.freshness;
        freshness.is_polling = false;
        let unread = log_size.map(|log_size| log_size.saturating_sub(freshness.log_size));
        match unread.filter(|unread| *unread <= allowed) {
            _ if freshness.polled_at < freshness.ceiling.1 => {}
            Some(unread) => {
                freshness.ceiling = (self.layer.clock + unread * SLOT_MS_MAX, freshness.polled_at)
            }
            None => freshness.is_stale = true,
        }
    }
}
