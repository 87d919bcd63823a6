//! A leader whose program is down or wrong yields to its standby (rule `yield-without-tail`).
//!
//! Both sign [`Step::Yield`], which swaps their roles and keeps the pair. So all their earlier
//! seals stay valid, and no record may be open that only one of them knows to be sealed:
//!
//! - Each signs only while its whole tail is final.
//! - The leader signs last, and orders nothing more in that term unless the step is skipped.
//!
//! The standby then sees that the leader has stepped down, and begins to lead as after a restart.
//!
//! # Rule `yield-without-tail`
//!
//! A leader whose program is down, or whose responses the replicas do not confirm, swaps roles with
//! its standby. Each signs that step only while all its records are final, because their earlier
//! seals stay valid. The leader signs last, and then orders nothing in that term unless the base
//! layer skips the step.

use super::{
    context::Context, instance::Instance, poster::Poster, reader::Reader,
    signing::is_signed_by_peer, tail::Tail,
};
use crate::{
    layer::Step,
    message::SignedStep,
    port::PeerMessage,
    units::{LocalTime, Position},
};
use quorate_types::Signature;

/// The shortest time between two yields. One request can kill both instances.
const YIELD_INTERVAL_MS: u64 = 10_000;
/// How often the leader asks its standby.
const ASK_INTERVAL_MS: u64 = 100;

/// The progress of a yield.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The standby's signature, which is not verified yet.
    consent: Option<Signature>,
    /// The term in which this sequencer has signed a step that may still be accepted.
    signed_in: Option<u64>,
    asked_at: LocalTime,
    /// The earliest time at which the roles may be swapped again.
    allowed_at: LocalTime,
}

impl Handover {
    pub(super) fn is_signed_in(&self, term: u64) -> bool {
        self.signed_in == Some(term)
    }

    fn may_swap_roles(
        &self,
        instance: &Instance,
        tail: &Tail,
        base: &Reader,
        cx: &Context,
    ) -> bool {
        let is_idle = tail.next() == tail.settled() && !instance.is_ahead();
        is_idle && base.is_paired() && base.layer().version() > 1 && cx.now >= self.allowed_at
    }

    /// Asks the standby to lead, or posts the step once it has agreed.
    pub(super) fn yield_if_down(
        &mut self,
        poster: &mut Poster,
        instance: &Instance,
        tail: &Tail,
        base: &Reader,
        cx: &mut Context,
    ) {
        let consent = self.consent.take();
        let is_down = instance.should_yield(cx);
        if !is_down || !self.may_swap_roles(instance, tail, base, cx) || !poster.is_idle() {
            return;
        }
        let standby = cx.settings.peer();
        let text = yield_text(cx.settings.me, standby, tail, base, cx);
        if let Some(signature) = consent.filter(|it| is_signed_by_peer(&text, it, tail, cx)) {
            cx.log("the instance is down: yielding to the standby");
            self.signed_in = Some(base.layer().term);
            poster.post_step(Step::Yield(standby), vec![(standby, signature)], tail, base, cx);
        } else if cx.now.since(self.asked_at) >= ASK_INTERVAL_MS {
            self.asked_at = cx.now;
            cx.send(PeerMessage::Yield { term: base.layer().term, next: tail.settled() });
        }
    }

    pub(super) fn consent_to_lead(
        &self,
        term: u64,
        next: Position,
        instance: &Instance,
        tail: &Tail,
        base: &Reader,
        cx: &mut Context,
    ) {
        let is_current = (term, next) == (base.layer().term, tail.settled());
        if is_current
            && instance.is_established(tail, cx)
            && self.may_swap_roles(instance, tail, base, cx)
        {
            let text = yield_text(cx.settings.peer(), cx.settings.me, tail, base, cx);
            cx.send(PeerMessage::YieldConsent(cx.settings.key.sign(text.as_bytes())));
        }
    }

    pub(super) fn on_consent(&mut self, signature: Signature) {
        self.consent = Some(signature);
    }

    /// Handles the base layer's answer. A step that was skipped can never be accepted.
    pub(super) fn on_answer(&mut self, is_accepted: bool, cx: &Context) {
        self.signed_in = None;
        if is_accepted {
            self.allowed_at = cx.now + YIELD_INTERVAL_MS;
        }
    }
}

fn yield_text(sequencer: u8, standby: u8, tail: &Tail, base: &Reader, cx: &Context) -> String {
    let (tip, step, term) = (tail.chain().tip(), Step::Yield(standby), base.layer().term);
    let (next, chain, signatures) = (tip.next.0, tip.chain, Vec::new());
    SignedStep { step, sequencer, term, next, chain, signatures }.text(cx.origin())
}
