//! What a sequencer knows of the base layer, and how old that knowledge may be.
//!
//! An answer shows a state from some moment between the question and the answer. The layer's clock
//! needs an upper bound, so it is dated by the question. The agreed time must not be overestimated,
//! so it is dated by the answer.

use super::{Member, Role};
use crate::{
    layer::{Layer, NOTICE_MS, Pair, SLOT_MS_MAX},
    message::Answer,
    port::Effect,
};
use quorate_types::{Index, UnixMillis};

/// How often an idle leader looks whether the base layer's log has grown.
const LOOK_EVERY_MS: u64 = 3_000;

/// How often a standby does: it must see the end of its pair early in the notice period.
const STANDBY_LOOK_EVERY_MS: u64 = 1_000;

/// How many entries a standby may leave unread. Without this allowance each sequencer would answer
/// the other's tick with a tick, for ever.
const UNREAD_MAX: u64 = 2;

/// An answer that took longer says too little about the agreed time, so another one is asked for.
const SLOW_MS: u64 = NOTICE_MS;

/// The dates of [`Member::layer`], by the sequencer's own clock.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// How many entries the base layer's log had in that state, at least.
    pub(super) size: u64,
    /// When it last asked the base layer and got an answer, and when that answer came.
    pub(super) asked: u64,
    pub(super) answered: u64,
    /// Whether it needs a newer answer.
    pub(super) is_stale: bool,
    /// A value that the layer's clock had not passed, and when.
    ceiling: (u64, u64),
    /// An agreed time that had been reached, and when.
    agreed: (UnixMillis, u64),
    /// When it last asked for the size of the log, and whether the answer is still to come.
    looked: u64,
    is_looking: bool,
}

impl Member {
    /// The layer's clock at most: it never goes faster than time.
    pub(super) fn clock(&self) -> u64 {
        self.known.ceiling.0.saturating_add(self.unheard_ms()).max(self.layer.clock)
    }

    /// For how long the base layer may have gone on unnoticed.
    pub(super) fn unheard_ms(&self) -> u64 {
        self.now.saturating_sub(self.known.ceiling.1)
    }

    /// The agreed time, as far as this sequencer can tell.
    pub(super) fn agreed_time(&self) -> UnixMillis {
        let (time, at) = self.known.agreed;
        UnixMillis(time.0.saturating_add(self.now.saturating_sub(at)))
    }

    /// Takes over the state in an answer of the base layer. `asked` is when this sequencer asked;
    /// what the other one passes on has no date.
    pub(super) fn learn(
        &mut self,
        answer: &Answer,
        (asked, entry): (Option<u64>, Option<Index>),
        out: &mut Vec<Effect>,
    ) {
        self.date(&answer.layer, asked);
        self.known.size = self.known.size.max(entry.map_or(0, |entry| entry.next().0));
        self.take_version(&answer.layer, out);
        let age = |layer: &Layer| (layer.seen, layer.epoch, layer.next);
        if age(&answer.layer) < age(&self.layer) {
            return;
        }
        // An answer does not name the pair that ended. A seal of an earlier pair is skipped, and
        // then dropped.
        let ended = Some(Pair { members: [self.settings.me, self.other()], since: 0 });
        let layer = Layer { ended, ..answer.layer.clone() };
        let epoch = std::mem::replace(&mut self.layer, layer).epoch;
        if self.role == Role::Leading && self.layer.leader != Some(self.settings.me) {
            out.push(Effect::Note("another member leads now".to_owned()));
            self.step_down(out);
            self.read_base(out);
        } else if self.role == Role::Leading && self.layer.epoch != epoch {
            // The standby seals in the newest epoch alone.
            self.seal_again(out);
        }
    }

    fn date(&mut self, layer: &Layer, asked: Option<u64>) {
        let is_prompt = asked.is_some_and(|asked| self.now - asked < SLOW_MS);
        if is_prompt && layer.seen >= self.layer.seen || layer.seen > self.agreed_time() {
            self.known.agreed = (layer.seen, self.now);
        }
        let Some(asked) = asked else { return };
        let known = &mut self.known;
        (known.asked, known.answered) = (known.asked.max(asked), self.now);
        known.is_stale = !is_prompt;
        if asked >= known.ceiling.1 {
            known.ceiling = (layer.clock, asked);
        }
    }

    /// Asks for the size of the base layer's log, if it is time to.
    pub(super) fn look(&mut self, out: &mut Vec<Effect>) {
        let every = if self.role == Role::Leading { LOOK_EVERY_MS } else { STANDBY_LOOK_EVERY_MS };
        let known = &mut self.known;
        if !known.is_looking && self.now - known.ceiling.1.max(known.looked) >= every {
            (known.looked, known.is_looking) = (self.now, true);
            out.push(Effect::Look);
        }
    }

    /// The base layer's log is so long. Where it has grown, there may be forced requests, or
    /// another leader; else everything is as it was, its clock included.
    pub(super) fn looked(&mut self, size: Option<u64>) {
        let allowed = if self.role == Role::Following && self.is_paired() { UNREAD_MAX } else { 0 };
        let known = &mut self.known;
        known.is_looking = false;
        match size.map(|size| size.saturating_sub(known.size)).filter(|it| *it <= allowed) {
            _ if known.looked < known.ceiling.1 => {}
            Some(unread) => known.ceiling = (self.layer.clock + unread * SLOT_MS_MAX, known.looked),
            None => known.is_stale = true,
        }
    }
}
