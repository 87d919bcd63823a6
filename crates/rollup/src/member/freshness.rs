//! What a sequencer knows of the base layer, and how old that knowledge may be.
//!
//! An answer shows a state from some moment between the question and the answer. The layer's clock
//! needs an upper bound, so it is dated by the question. The agreed time must not be overestimated,
//! so it is dated by the answer.

use super::{Role, Sequencer};
use crate::{
    layer::{LayerState, NOTICE_MS, Pair, SLOT_MS_MAX},
    message::BaseAnswer,
    port::Effect,
};
use quorate_types::{Index, UnixMillis};

/// How often an idle leader looks whether the base layer's log has grown.
const LEADER_POLL_MS: u64 = 3_000;

/// How often a standby does: it must see the end of its pair early in the notice period.
const STANDBY_POLL_MS: u64 = 1_000;

/// How many entries a standby may leave unread. Without this allowance each sequencer would answer
/// the other's tick with a tick, for ever.
const UNREAD_MAX: u64 = 2;

/// An answer that took longer says too little about the agreed time, so another one is asked for.
const SLOW_MS: u64 = NOTICE_MS;

/// The dates of [`Sequencer::layer`], by the sequencer's own clock.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    /// How many entries the base layer's log had in that state, at least.
    pub(super) log_size: u64,
    /// When it last asked the base layer and got an answer, and when that answer came.
    pub(super) asked_at: u64,
    pub(super) answered_at: u64,
    /// Whether it needs a newer answer.
    pub(super) is_stale: bool,
    /// A value that the layer's clock had not passed, and when.
    ceiling: (u64, u64),
    /// An agreed time that had been reached, and when.
    agreed: (UnixMillis, u64),
    /// When it last asked for the size of the log, and whether the answer is still to come.
    polled_at: u64,
    is_polling: bool,
}

impl Sequencer {
    /// The layer's clock at most: it never goes faster than time.
    pub(super) fn clock(&self) -> u64 {
        self.freshness.ceiling.0.saturating_add(self.staleness_ms()).max(self.layer.clock)
    }

    /// For how long the base layer may have gone on unnoticed.
    pub(super) fn staleness_ms(&self) -> u64 {
        self.now.saturating_sub(self.freshness.ceiling.1)
    }

    /// The agreed time, as far as this sequencer can tell.
    pub(super) fn agreed_time(&self) -> UnixMillis {
        let (time, at) = self.freshness.agreed;
        UnixMillis(time.0.saturating_add(self.now.saturating_sub(at)))
    }

    /// Takes over the state in an answer of the base layer. `asked` is when this sequencer asked;
    /// what the other one passes on has no date.
    pub(super) fn adopt_state(
        &mut self,
        answer: &BaseAnswer,
        asked_at: Option<u64>,
        entry: Option<Index>,
        out: &mut Vec<Effect>,
    ) {
        self.update_freshness(&answer.layer, asked_at);
        self.freshness.log_size =
            self.freshness.log_size.max(entry.map_or(0, |entry| entry.next().0));
        self.adopt_version(&answer.layer, out);
        let age = |layer: &LayerState| (layer.agreed_time, layer.term, layer.next);
        if age(&answer.layer) < age(&self.layer) {
            return;
        }
        // An answer does not name the pair that ended. A seal of an earlier pair is skipped, and
        // then dropped.
        let ended_pair = Some(Pair { sequencers: [self.settings.me, self.other()], since: 0 });
        let layer = LayerState { ended_pair, ..answer.layer.clone() };
        let term = std::mem::replace(&mut self.layer, layer).term;
        if self.role == Role::Leading && self.layer.leader != Some(self.settings.me) {
            out.push(Effect::Log("another member leads now".to_owned()));
            self.step_down(out);
            self.read_base(out);
        } else if self.role == Role::Leading && self.layer.term != term {
            // The standby seals in the newest epoch alone.
            self.reseal(out);
        }
    }

    fn update_freshness(&mut self, layer: &LayerState, asked_at: Option<u64>) {
        let is_prompt = asked_at.is_some_and(|asked_at| self.now - asked_at < SLOW_MS);
        if is_prompt && layer.agreed_time >= self.layer.agreed_time
            || layer.agreed_time > self.agreed_time()
        {
            self.freshness.agreed = (layer.agreed_time, self.now);
        }
        let Some(asked_at) = asked_at else { return };
        let freshness = &mut self.freshness;
        (freshness.asked_at, freshness.answered_at) = (freshness.asked_at.max(asked_at), self.now);
        freshness.is_stale = !is_prompt;
        if asked_at >= freshness.ceiling.1 {
            freshness.ceiling = (layer.clock, asked_at);
        }
    }

    /// Asks for the size of the base layer's log, if it is time to.
    pub(super) fn poll_log_size(&mut self, out: &mut Vec<Effect>) {
        let interval = if self.role == Role::Leading { LEADER_POLL_MS } else { STANDBY_POLL_MS };
        let freshness = &mut self.freshness;
        if !freshness.is_polling
            && self.now - freshness.ceiling.1.max(freshness.polled_at) >= interval
        {
            (freshness.polled_at, freshness.is_polling) = (self.now, true);
            out.push(Effect::ReadLogSize);
        }
    }

    /// The base layer's log is so long. Where it has grown, there may be forced requests, or
    /// another leader; else everything is as it was, its clock included.
    pub(super) fn on_log_size(&mut self, log_size: Option<u64>) {
        let allowed = if self.role == Role::Following && self.is_paired() { UNREAD_MAX } else { 0 };
        let freshness = &mut self.freshness;
        freshness.is_polling = false;
        match log_size
            .map(|log_size| log_size.saturating_sub(freshness.log_size))
            .filter(|unread| *unread <= allowed)
        {
            _ if freshness.polled_at < freshness.ceiling.1 => {}
            Some(unread) => {
                freshness.ceiling = (self.layer.clock + unread * SLOT_MS_MAX, freshness.polled_at)
            }
            None => freshness.is_stale = true,
        }
    }
}
