//! The standby seals the leader's pieces that pass its checks, and consents to pair.

mod check;

use super::{context::Context, parts::Parts};
use crate::{
    answers::SealedRecords, layer::Step, message::SignedStep, port::PeerMessage,
    thresholds::Thresholds, units::LocalTime,
};
use check::{Verdict, seal_defect, verdict};
use quorate_proof::receipt::{Seal, Word};
use quorate_types::{Digest, Signature};
use std::collections::VecDeque;

/// The most seals that wait to be checked or written.
const WAITING_MAX: usize = 8_192;
/// The age of the tail at which the standby posts it too.
pub(super) const POST_TIMEOUT_MS: u64 = 1_500;

/// The state that only a standby has.
#[derive(Debug, Default)]
pub(super) struct Standby {
    /// The leader's seals, each with its arrival time.
    waiting: VecDeque<(SealedRecords, LocalTime)>,
    /// The standby's signatures, each with the number of the write that it waits for.
    signed: VecDeque<(u64, Seal, Signature)>,
}

impl Standby {
    fn has_room(&self) -> bool {
        let leaves: usize = self.waiting.iter().map(|(sealed, _)| sealed.leaves.len()).sum();
        self.waiting.len() + self.signed.len() < WAITING_MAX
            && leaves as u64 <= 2 * Thresholds::MAX.tail_records
    }

    /// Queues the leader's seal for records that the standby has just executed.
    pub(super) fn queue_seal(&mut self, sealed: SealedRecords, parts: &mut Parts<'_>) {
        if let Some(reason) = seal_defect(&sealed.seal, parts.tail, parts.base, parts.cx) {
            log_refusal(&sealed.seal, reason, parts.cx);
        } else if self.has_room() {
            self.waiting.push_back((sealed, parts.cx.now));
        }
    }

    fn seal(&mut self, mut sealed: SealedRecords, parts: &mut Parts<'_>) {
        let (seal, signature) = (sealed.seal, parts.cx.sign(&sealed.seal, Word::Seal));
        sealed.signatures.push((parts.cx.settings.me, signature));
        parts.tail.add_standby_seal(sealed, parts.cx);
        self.signed.push_back((parts.tail.written(), seal, signature));
    }

    /// Signs the queued seals that pass the checks.
    fn seal_checked(&mut self, parts: &mut Parts<'_>) {
        while let Some((sealed, since)) = self.waiting.pop_front() {
            match verdict(&sealed.seal, since, parts) {
                Verdict::Seal => self.seal(sealed, parts),
                Verdict::Unconfirmed => parts.cx.send(PeerMessage::Unconfirmed(sealed.seal)),
                Verdict::Refuse(reason) => log_refusal(&sealed.seal, reason, parts.cx),
                Verdict::Ignore => {}
                Verdict::Wait => return self.waiting.push_front((sealed, since)),
            }
        }
    }

    /// Sends the seals that are on disk.
    fn acknowledge(&mut self, parts: &mut Parts<'_>) {
        while let Some(&(written, seal, signature)) = self.signed.front()
            && written <= parts.tail.persisted()
        {
            self.signed.pop_front();
            if seal.epoch == parts.base.layer().term {
                parts.cx.send(PeerMessage::Ack { seal, signature });
            }
        }
    }

    /// Signs and sends the seals that are ready.
    pub(super) fn advance(&mut self, parts: &mut Parts<'_>) {
        self.seal_checked(parts);
        self.acknowledge(parts);
    }

    /// Signs the step that makes this sequencer the standby.
    pub(super) fn consent_to_pair(
        &self,
        term: u64,
        next: u64,
        chain: Digest,
        parts: &mut Parts<'_>,
    ) {
        if term < parts.base.layer().term || parts.instance.lacks_version() {
            return;
        }
        let (step, sequencer) = (Step::Pair(parts.cx.settings.me), parts.cx.settings.peer());
        let signed = SignedStep { step, sequencer, term, next, chain, signatures: Vec::new() };
        let signature = parts.cx.settings.key.sign(signed.text(parts.cx.origin()).as_bytes());
        parts.cx.send(PeerMessage::Consent { term, signature });
    }

    pub(super) fn post(&self, parts: &mut Parts<'_>) {
        parts.base.poll_log_size(true, parts.cx);
        let is_quiet = parts.cx.now.since(parts.base.answered_at()) > POST_TIMEOUT_MS;
        let is_late = is_quiet && parts.tail.age_ms(parts.cx) > POST_TIMEOUT_MS;
        if is_late || parts.base.is_stale() || parts.peer.term() > parts.base.layer().term {
            parts.poster.pause(parts.cx);
            parts.poster.post_step(Step::Tick, Vec::new(), parts.tail, parts.base, parts.cx);
        }
    }
}

fn log_refusal(seal: &Seal, reason: &str, cx: &mut Context) {
    cx.log(format!("the records before position {} are not sealed: {reason}", seal.next));
}
