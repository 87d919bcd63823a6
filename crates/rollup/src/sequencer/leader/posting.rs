//! Chooses the leader's next post: a batch, a step that begins or ends the pair, or a tick.

use super::{Leader, clients::SEAL_TIMEOUT_MS};
use crate::{
    layer::{FINALITY_MS, LEASE_MS, NOTICE_MS, SLOT_MS_MAX, Step},
    sequencer::{context::Context, parts::Parts, reader::Reader, tail::Tail},
};

/// The longest time without a post, during which the leader's clock drifts from the agreed time.
const IDLE_MS_MAX: u64 = 3_600_000;

impl Leader {
    fn post_tail_or_pairing(&self, parts: &mut Parts<'_>) {
        let term = parts.base.layer().term;
        if parts.base.is_paired() && parts.peer.is_silent(parts.cx) {
            parts.cx.log("the standby is silent: continuing alone");
            return parts.poster.post_step(
                Step::Drop,
                Vec::new(),
                parts.tail,
                parts.base,
                parts.cx,
            );
        }
        if parts.base.is_paired() && self.clients.is_seal_overdue(parts.cx) {
            parts.cx.log("the standby does not seal: continuing alone");
            parts.peer.postpone_pairing(parts.cx);
            return parts.poster.post_step(
                Step::Drop,
                Vec::new(),
                parts.tail,
                parts.base,
                parts.cx,
            );
        }
        if parts.base.is_paired() {
            parts.poster.post_batch(parts.tail, parts.base, parts.cx);
            parts.handover.yield_if_down(
                parts.poster,
                parts.instance,
                parts.tail,
                parts.base,
                parts.cx,
            );
        }
        let may_pair = parts.peer.may_pair(parts.cx);
        if parts.poster.is_idle()
            && may_pair
            && (parts.base.is_paired() || is_tail_fresh(parts.tail, parts.base, parts.cx))
        {
            if let Some(signature) = parts.peer.take_consent(term) {
                let other = parts.cx.settings.peer();
                return parts.poster.post_step(
                    Step::Pair(other),
                    vec![(other, signature)],
                    parts.tail,
                    parts.base,
                    parts.cx,
                );
            }
            if !parts.base.is_paired() {
                parts.peer.ask_to_pair(term, parts.cx);
            }
        }
        if !parts.base.is_paired() {
            parts.poster.post_batch(parts.tail, parts.base, parts.cx);
        }
    }

    pub(crate) fn post(&self, parts: &mut Parts<'_>) {
        if parts.tail.is_void(parts.base) {
            // Reading the base layer drops the void tail, so that it does not block posts forever.
            return parts.base.read(parts.cx);
        }
        let has_tail = parts.tail.next() > parts.tail.settled();
        if has_tail || !self.is_upgrading(parts.tail, parts.base) {
            self.post_tail_or_pairing(parts);
        } else if let Some(step) = self.upgrade_step(parts.tail, parts.base)
// A call in flight will be promised under the old version.
&& !parts.instance.is_ahead()
        {
            parts.poster.post_step(step, Vec::new(), parts.tail, parts.base, parts.cx);
        }
        if !parts.poster.is_idle() {
            return;
        }
        // Each slot advances the layer clock only a little, so a waiting leader posts ticks.
        let waits = has_tail
            || self.is_upgrading(parts.tail, parts.base)
            || !parts.base.layer().waiting.is_empty();
        let pause = if waits { SLOT_MS_MAX } else { IDLE_MS_MAX };
        if parts.base.is_stale() || parts.cx.now.since(parts.base.answered_at()) >= pause {
            parts.poster.post_step(Step::Tick, Vec::new(), parts.tail, parts.base, parts.cx);
        } else {
            parts.base.poll_log_size(false, parts.cx);
        }
    }

    /// Posts a second batch, unless a step may be due, which must wait for all answers.
    pub(crate) fn post_more(&self, parts: &mut Parts<'_>) {
        let needs_step = match parts.base.is_paired() {
            true => {
                parts.peer.is_silent(parts.cx)
                    || self.clients.is_seal_overdue(parts.cx)
                    || parts.peer.consent().is_some()
            }
            false => parts.peer.is_following(),
        };
        if !needs_step {
            parts.poster.post_second_batch(parts.tail, parts.base, parts.cx);
        }
    }
}

/// Whether a new standby would seal the tail, with time left to drop one that does not. The
/// leader posts an older tail alone before it pairs.
fn is_tail_fresh(tail: &Tail, base: &Reader, cx: &Context) -> bool {
    tail.chain().record(tail.settled()).is_none_or(|first| {
        first.deadline >= base.clock(cx) + SEAL_TIMEOUT_MS + NOTICE_MS + LEASE_MS
            && first.after.time.0.saturating_add(FINALITY_MS / 2) >= base.agreed_time(cx).0
    })
}
