//! Verifies a saved exchange of any epoch. An epoch that has ended proves nothing beyond its end.

use super::{MembershipLine, PolicyChain, PolicyTree};
use crate::{
    Policy, ReadVerdict, ReceivedResponse, SentRequest, SignatureCheck, TlogProof, Verdict,
    VerifyError,
    read::has_read_proof,
    receipt::{
        FinalVerdict, LayerSeats, ReceiptError, SoftReceipt, SoftVerdict, final_receipt,
        verify_final, verify_soft,
    },
    text::byte_sequence_text,
    verify,
    verify::single_header,
    verify_read, verify_stable,
};
use quorate_types::{EntryFacts, Epoch, Index, StableCertificate, UnixMillis};
use thiserror::Error;

/// The last entry of an epoch.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct EpochEnd {
    /// Its index.
    pub index: Index,
    /// Its agreed time.
    pub time: UnixMillis,
}

impl EpochEnd {
    fn of(end: &StableCertificate) -> Self {
        Self { index: Index(end.head.size.saturating_sub(1)), time: end.record.time }
    }
}

/// What [`verify_saved`] has found.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct SavedVerdict<'a> {
    /// The verdict on the proof or the receipt.
    pub proof: SavedProof,
    /// The policy whose keys signed it.
    pub policy: &'a Policy,
    /// Where that policy's epoch has ended, if it has.
    pub ended: Option<EpochEnd>,
}

/// The kinds of proof that a response can have.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum SavedProof {
    /// The exchange has an entry in the log.
    Exchange(Verdict),
    /// It is a read that was not ordered.
    Read(ReadVerdict),
    /// The replicas have executed its batch.
    Final(FinalVerdict),
    /// Only sequencers have signed it.
    Soft(Box<SoftVerdict>),
}

/// Why a saved exchange does not verify.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum SavedProofError {
    /// Its proof is invalid.
    #[error(transparent)]
    Proof(#[from] VerifyError),
    /// Its receipt is invalid.
    #[error(transparent)]
    Receipt(#[from] ReceiptError),
    /// It claims an index or a time after the end of the epoch whose keys signed it.
    #[error("it is from after entry {}, with which the epoch of its signers ended", .0.index)]
    Ended(EpochEnd),
}

impl SavedProofError {
    /// The stable error code, for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Proof(error) => error.code(),
            Self::Receipt(error) => error.code(),
            Self::Ended(_) => "epoch-ended",
        }
    }
}

/// Verifies an exchange under the policy that signed it, which may have ended since.
///
/// Whoever holds a quorum of an ended epoch's keys can still forge an exchange, and date it back.
/// So **refuse a verdict with [`SavedVerdict::ended`] for a response that has just arrived.**
///
/// ```
/// use quorate_proof::{PolicyTree, Strict, parse_request, parse_response, verify_saved};
/// # let read = |name| std::fs::read(format!("testdata/layer2/{name}"));
///
/// let policies = PolicyTree::parse(str::from_utf8(&read("policy.txt")?)?, &Strict)?;
/// let sent = parse_request(&read("request.http")?)?;
/// let received = parse_response(&read("response.http")?, &sent.method)?;
/// let verdict = verify_saved(&policies, &Strict, &sent, &received)?;
/// assert!(verdict.ended.is_none());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// [`SavedProofError`] with the first problem.
pub fn verify_saved<'a>(
    policies: &'a PolicyTree,
    check: &impl SignatureCheck,
    sent: &SentRequest,
    received: &ReceivedResponse,
) -> Result<SavedVerdict<'a>, SavedProofError> {
    let chain = policies.for_request(sent);
    let policy = chain.for_response(received);
    let ended = chain.end_of_policy(policy);
    let proof = if let Some(receipt) = final_receipt(received)? {
        // The sequencer's time is not the quorum's, so only the batch's counts.
        let verdict = verify_final(policy, check, (sent, received), &receipt)?;
        chain.check_end(policy, &verdict.verdict.facts)?;
        SavedProof::Final(verdict)
    } else if single_header(&received.fields, "quorate-soft") != Ok(None) {
        SavedProof::Soft(verify_soft(policy, check, sent, received)?.into())
    } else if has_read_proof(received) {
        // A read has its gateway's time, which may be long after a recovery's last entry.
        let verdict = verify_read(policy, check, sent, received)?;
        chain.check_end(policy, &EntryFacts { time: UnixMillis(0), ..verdict.facts })?;
        SavedProof::Read(verdict)
    } else {
        let verdict = verify(policy, check, sent, received)?;
        chain.check_end(policy, &verdict.facts)?;
        SavedProof::Exchange(verdict)
    };
    Ok(SavedVerdict { proof, policy, ended })
}

/// The epoch that a response names. Its proof covers this.
#[must_use]
pub fn named_epoch(response: &ReceivedResponse) -> Epoch {
    Epoch(header(response, "quorate-epoch").and_then(|text| text.parse().ok()).unwrap_or(0))
}

impl PolicyChain {
    /// The policy under which a saved response must verify: that of its head, or of its read's
    /// epoch. If that has ended, [`Self::check_end`] must follow. [`verify_saved`] does both.
    #[must_use]
    pub fn for_response(&self, response: &ReceivedResponse) -> &Policy {
        if let Ok(Some(receipt)) = final_receipt(response) {
            return receipt.batch.policy_in(self);
        }
        if let Some(Ok(soft)) = header(response, "quorate-soft").map(SoftReceipt::parse) {
            return self.for_promise(&soft);
        }
        let size = if has_read_proof(response) { None } else { head_size(response) };
        self.for_proof(named_epoch(response), size)
    }

    /// Checks that an entry that a policy has signed is not from after that policy's end. Returns
    /// the end, if there is one.
    ///
    /// # Errors
    /// [`SavedProofError::Ended`].
    pub fn check_end(
        &self,
        policy: &Policy,
        entry: &EntryFacts,
    ) -> Result<Option<EpochEnd>, SavedProofError> {
        match self.end_of_policy(policy) {
            Some(end) if entry.index >= end.index || entry.time > end.time => {
                Err(SavedProofError::Ended(end))
            }
            end => Ok(end),
        }
    }

    /// Verifies a stored certificate under the policy of its own epoch, which may have ended since.
    /// Returns that end, if there is one.
    ///
    /// # Errors
    /// If the certificate is invalid, is dated after that end, or contradicts its head.
    pub fn verify_stored(
        &self,
        check: &impl SignatureCheck,
        certificate: &StableCertificate,
    ) -> Result<Option<EpochEnd>, SavedProofError> {
        let head = certificate.head;
        let policy = self.certifying(certificate.head.size);
        verify_stable(policy, check, certificate)?;
        let mut ends = self.proofs().map(|proof| &proof.certificate);
        if let Some(end) = ends.find(|end| end.head.size == head.size && end.head != head) {
            return Err(SavedProofError::Ended(EpochEnd::of(end)));
        }
        match self.end_of_policy(policy) {
            Some(end) if certificate.record.time > end.time => Err(SavedProofError::Ended(end)),
            end => Ok(end),
        }
    }

    fn end_of_policy(&self, policy: &Policy) -> Option<EpochEnd> {
        Some(EpochEnd::of(&self.end_of(MembershipLine::epoch_of(policy).ok()?)?.certificate))
    }

    /// The newest policy that has removed none of a soft receipt's signers.
    fn for_promise(&self, soft: &SoftReceipt) -> &Policy {
        let lists_signers = |policy: &&Policy| {
            let seats = LayerSeats::parse(policy.text()).unwrap_or_default();
            !soft.second.iter().chain([&soft.promise]).any(|(name, _)| seats.is_removed(name))
        };
        self.policies().rfind(lists_signers).unwrap_or(self.first())
    }
}

fn head_size(response: &ReceivedResponse) -> Option<u64> {
    let text = byte_sequence_text(header(response, "quorate-proof")?)?;
    Some(TlogProof::parse(&text).ok()?.checkpoint.head.size)
}

fn header<'a>(response: &'a ReceivedResponse, name: &str) -> Option<&'a str> {
    single_header(&response.fields, name).ok()?
}
