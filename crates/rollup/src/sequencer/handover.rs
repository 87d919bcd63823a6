//! A leader whose program is down or wrong yields to its standby (rule `yield-without-tail`).
//!
//! Both sign [`Step::Yield`], which swaps their roles and keeps the pair. So all their earlier
//! seals stay valid, and no record may be open that only one of them knows to be sealed:
//!
//! - Each signs only while its whole tail is final.
//! - The leader signs last, and orders nothing more in that term unless the step is skipped.
//!
//! The standby then sees that the leader has stepped down, and begins to lead as after a restart.

use super::{Role, Sequencer, signing::is_signed_by_peer};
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
    pub(super) consent: Option<Signature>,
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
}

impl Sequencer {
    /// Asks the standby to lead, or posts the step once it has agreed.
    pub(super) fn yield_if_down(&mut self) {
        let consent = self.handover.consent.take();
        let is_down = self.instance.should_yield(&self.cx);
        if !is_down || !self.may_swap_roles() || !self.posts.is_empty() {
            return;
        }
        let standby = self.cx.settings.peer();
        let text = self.yield_text(self.cx.settings.me, standby);
        if let Some(signature) =
            consent.filter(|it| is_signed_by_peer(&text, it, &self.tail, &self.cx))
        {
            self.cx.log("the instance is down: yielding to the standby");
            self.handover.signed_in = Some(self.base.layer().term);
            self.post_step(Step::Yield(standby), vec![(standby, signature)]);
        } else if self.cx.now.since(self.handover.asked_at) >= ASK_INTERVAL_MS {
            self.handover.asked_at = self.cx.now;
            self.cx.send(PeerMessage::Yield {
                term: self.base.layer().term,
                next: self.tail.settled(),
            });
        }
    }

    pub(super) fn consent_to_lead(&mut self, term: u64, next: Position) {
        let is_current = (term, next) == (self.base.layer().term, self.tail.settled());
        if self.role == Role::Following
            && is_current
            && self.instance.is_established(&self.tail, &self.cx)
            && self.may_swap_roles()
        {
            let text = self.yield_text(self.cx.settings.peer(), self.cx.settings.me);
            self.cx.send(PeerMessage::YieldConsent(self.cx.settings.key.sign(text.as_bytes())));
        }
    }

    /// Handles the base layer's answer. A step that was skipped can never be accepted.
    pub(super) fn on_yield_answered(&mut self, is_accepted: bool) {
        self.handover.signed_in = None;
        if is_accepted {
            self.handover.allowed_at = self.cx.now + YIELD_INTERVAL_MS;
            self.send_hello();
        }
    }

    fn may_swap_roles(&self) -> bool {
        let is_idle = self.tail.next() == self.tail.settled() && !self.instance.is_ahead();
        is_idle
            && self.base.is_paired()
            && self.base.layer().version() > 1
            && self.cx.now >= self.handover.allowed_at
    }

    fn yield_text(&self, sequencer: u8, standby: u8) -> String {
        let (tip, step, term) =
            (self.tail.chain().tip(), Step::Yield(standby), self.base.layer().term);
        let (next, chain, signatures) = (tip.next.0, tip.chain, Vec::new());
        SignedStep { step, sequencer, term, next, chain, signatures }.text(self.cx.origin())
    }
}
