//! Reads the base layer, and tracks how old its known state may be (rule `date-by-request`).
//!
//! An answer shows a state from some moment between the request and the answer. The layer clock
//! needs an upper bound, so it is dated by the request. The agreed time must not be overestimated,
//! so it is dated by the answer.
//!
//! # Rule `date-by-request`
//!
//! A sequencer assumes that a reading of the layer clock is as old as its query. So a slow answer
//! never makes it underestimate that clock.

use super::{context::Context, role::Role};
use crate::{
    answers::SealedRecords,
    layer::{LayerState, NOTICE_MS, SLOT_MS_MAX},
    message::BaseAnswer,
    port::Effect,
    units::{LayerTime, LocalTime, Position},
};
use quorate_types::{Index, UnixMillis};

/// How often an idle leader checks whether the base layer's log has grown.
const LEADER_POLL_MS: u64 = 3_000;

/// How often a standby checks. It must see the end of its pair early in the notice period.
const STANDBY_POLL_MS: u64 = 1_000;

/// How many entries a standby may leave unread. Without this allowance, each sequencer would answer
/// the other's tick with a tick, forever.
const UNREAD_MAX: u64 = 2;
const SPARE_UNREAD_MAX: u64 = 64;

/// A slower answer says too little about the agreed time, so the sequencer asks again.
const SLOW_MS: u64 = NOTICE_MS;

/// The known state of the base layer, its age, and the read in progress.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    /// A lower bound for the size of the base layer's log in the known state.
    log_size: u64,
    /// When the last answered request was sent, and when its answer arrived.
    asked_at: LocalTime,
    answered_at: LocalTime,
    /// Whether a newer answer is needed.
    is_stale: bool,
    /// An upper bound for the layer clock, and when it was valid.
    ceiling: (LayerTime, LocalTime),
    /// A lower bound for the agreed time, and when it was valid.
    agreed: (UnixMillis, LocalTime),
    /// When the log's size was last requested.
    polled_at: LocalTime,
    is_polling: bool,
    /// The newest known state of the base layer.
    layer: LayerState,
    /// The first unread entry of the base layer's log.
    cursor: Index,
    /// When the current read of the base layer's log began.
    reading_since: Option<LocalTime>,
    /// Whether the current read does not continue the chain.
    has_gap: bool,
    /// Whether the last read did not reach the base layer's position.
    has_missed: bool,
    /// How many states of the base layer were installed since the start.
    installs: u64,
}

impl Reader {
    pub(super) fn new(cursor: Index) -> Self {
        Self { cursor, ..Self::default() }
    }

    pub(super) fn answered_at(&self) -> LocalTime {
        self.answered_at
    }

    pub(super) fn asked_at(&self) -> LocalTime {
        self.asked_at
    }

    pub(super) fn cursor(&self) -> Index {
        self.cursor
    }

    pub(super) fn has_gap(&self) -> bool {
        self.has_gap
    }

    pub(super) fn installs(&self) -> u64 {
        self.installs
    }

    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    pub(super) fn layer(&self) -> &LayerState {
        &self.layer
    }

    pub(super) fn log_size(&self) -> u64 {
        self.log_size
    }

    pub(super) fn is_paired(&self) -> bool {
        self.layer.pair.is_some()
    }

    fn is_in_notice(&self) -> bool {
        !self.is_paired() && self.layer.clock < self.layer.notice_end
    }

    /// Whether the base layer would accept a batch with this seal now.
    pub(super) fn is_postable(&self, sealed: &SealedRecords) -> bool {
        let check = |signers: &[u8]| self.layer.check_seal(&sealed.seal, signers).is_ok();
        match sealed.signatures[..] {
            [(one, _)] => check(&[one]),
            // An answer does not name the pair that ended, so assume these two. If they are an
            // earlier pair, the base layer skips the seal, and the sequencer then drops it.
            [(one, _), (other, _)] => {
                check(&[one, other]) || self.is_in_notice() && sealed.seal.epoch <= self.layer.term
            }
            _ => false,
        }
    }

    /// How long the base layer may have advanced unnoticed.
    pub(super) fn staleness_ms(&self, cx: &Context) -> u64 {
        cx.now.since(self.ceiling.1)
    }

    /// An upper bound for the layer clock, which never runs faster than real time.
    pub(super) fn clock(&self, cx: &Context) -> LayerTime {
        self.ceiling.0.saturating_add(self.staleness_ms(cx)).max(self.layer.clock)
    }

    /// An estimate of the agreed time.
    pub(super) fn agreed_time(&self, cx: &Context) -> UnixMillis {
        let (time, at) = self.agreed;
        UnixMillis(time.0.saturating_add(cx.now.since(at)))
    }

    /// Asks for a newer answer.
    pub(super) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    fn update_freshness(&mut self, layer: &LayerState, asked_at: Option<LocalTime>, cx: &Context) {
        let is_prompt = asked_at.is_some_and(|asked_at| cx.now - asked_at < SLOW_MS);
        if is_prompt && layer.agreed_time >= self.layer.agreed_time
            || layer.agreed_time > self.agreed_time(cx)
        {
            self.agreed = (layer.agreed_time, cx.now);
        }
        let Some(asked_at) = asked_at else { return };
        (self.asked_at, self.answered_at) = (self.asked_at.max(asked_at), cx.now);
        self.is_stale = !is_prompt;
        if asked_at >= self.ceiling.1 {
            self.ceiling = (layer.clock, asked_at);
        }
    }

    /// Notes what an answer says about the clocks and the log's size.
    pub(super) fn date_answer(
        &mut self,
        answer: &BaseAnswer,
        asked_at: Option<LocalTime>,
        entry: Option<Index>,
        cx: &Context,
    ) {
        self.update_freshness(&answer.layer, asked_at, cx);
        self.log_size = self.log_size.max(entry.map_or(0, |entry| entry.next().0));
    }

    /// Adopts an answer's state unless it is older, and then returns the previous term.
    pub(super) fn adopt(&mut self, answer: &BaseAnswer) -> Option<u64> {
        let age = |layer: &LayerState| (layer.agreed_time, layer.term, layer.next);
        if age(&answer.layer) < age(&self.layer) {
            return None;
        }
        Some(std::mem::replace(&mut self.layer, answer.layer.clone()).term)
    }

    /// Requests the size of the base layer's log if a poll is due.
    pub(super) fn poll_log_size(&mut self, is_standby: bool, cx: &mut Context) {
        let interval = if is_standby { STANDBY_POLL_MS } else { LEADER_POLL_MS };
        let known_at = self.ceiling.1.max(self.polled_at);
        if !self.is_polling && cx.now - known_at >= interval {
            (self.polled_at, self.is_polling) = (cx.now, true);
            cx.effects.push(Effect::ReadLogSize);
        }
    }

    /// Handles the log's size. If the log has grown, there may be forced requests or another
    /// leader. Otherwise nothing has changed, not even the layer clock.
    pub(super) fn on_log_size(&mut self, log_size: Option<u64>, role: Role) {
        let allowed = match role {
            Role::Following if self.is_paired() => UNREAD_MAX,
            Role::Spare => SPARE_UNREAD_MAX,
            _ => 0,
        };
        self.is_polling = false;
        let unread = log_size.map(|log_size| log_size.saturating_sub(self.log_size));
        match unread.filter(|unread| *unread <= allowed) {
            _ if self.polled_at < self.ceiling.1 => {}
            Some(unread) => {
                self.ceiling = (self.layer.clock + unread * SLOT_MS_MAX, self.polled_at)
            }
            None => self.mark_stale(),
        }
    }

    pub(super) fn is_reading(&self) -> bool {
        self.reading_since.is_some()
    }

    pub(super) fn read(&mut self, cx: &mut Context) {
        if !self.is_reading() {
            self.reading_since = Some(cx.now);
            cx.effects.push(Effect::ReadBase(self.cursor));
        }
    }

    /// Asks for the replicas' state at this position or a later one.
    pub(super) fn read_state(&mut self, position: Position, cx: &mut Context) {
        self.reading_since.get_or_insert(cx.now);
        cx.effects.push(Effect::ReadState(position));
    }

    /// Moves the cursor, but never back.
    pub(super) fn advance(&mut self, unread: Index) {
        self.cursor = self.cursor.max(unread);
    }

    pub(super) fn note_gap(&mut self) {
        self.has_gap = true;
    }

    /// Returns when the read began.
    pub(super) fn end_read(&mut self) -> Option<LocalTime> {
        self.reading_since.take()
    }

    /// Reads the whole log if the last read had a gap, and returns whether it had.
    pub(super) fn restart_after_gap(&mut self, cx: &mut Context) -> bool {
        let has_gap = std::mem::take(&mut self.has_gap);
        if has_gap {
            // The records that the cursor stood for are lost, such as with a damaged checkpoint.
            self.cursor = Index(1);
            self.read(cx);
        }
        has_gap
    }

    /// Repeats a read that ended before the base layer's position.
    pub(super) fn read_again(&mut self, cx: &mut Context) {
        // If a second read ends there too, the missing records are before the cursor.
        if std::mem::replace(&mut self.has_missed, true) {
            self.cursor = Index(1);
        }
        self.read(cx);
    }

    /// Notes that a read has reached the base layer's position.
    pub(super) fn note_reached(&mut self) {
        self.has_missed = false;
    }

    pub(super) fn note_install(&mut self, cursor: Index) {
        (self.installs, self.has_gap) = (self.installs + 1, false);
        self.advance(cursor);
    }

    pub(super) fn check_invariants(&self, cx: &Context) {
        assert!(self.asked_at <= self.answered_at, "a request precedes its answer");
        assert!(self.answered_at.max(self.ceiling.1) <= cx.now, "no answer is from the future");
        assert!(self.reading_since <= Some(cx.now), "a read began in the past");
    }
}
