//! The final receipt: the replicas' proof of a batch, with the Merkle path from one exchange to it.
//!
//! ```text
//! quorate-final/1
//! place 17
//! time 1760000000123
//! salt BASE64
//! path BASE64 BASE64
//! entry INDEX EPOCH TIME STATE SALT
//! exchange 14
//! (that many lines: the exchange that posted the batch)
//! answer 12
//! (that many lines: the body of the replicas' response)
//! (the proof of that exchange, to the end)
//! ```
//!
//! `Quorate-Final` carries this text as an RFC 8941 byte sequence. A verifier checks that:
//!
//! 1. The proof covers the embedded exchange.
//! 2. That exchange is a `POST` to `/.well-known/quorate-layer2/batch` with status 200, and its
//!    last `content-digest` matches the embedded answer.
//! 3. The answer begins with `quorate-batch/1`, `result executed`, `first N`, `count N` and
//!    `outcomes BASE64`.
//! 4. The path leads from leaf `place - first` of `count` to `outcomes`.
//!
//! An outcome that the answer lists as `unconfirmed` has 32 zero bytes as its exchange, so no
//! response matches it.

use super::{error::ReceiptError, members::layer_members, outcome::outcome_of};
use crate::{
    PolicyChain, TlogProof,
    entry::{Entry, EntryKind},
    exchange::{content_digest, exchange_digest},
    policy::Policy,
    read::ReadKind,
    strict::SignatureCheck,
    text::{base64, base64_array, byte_sequence_text, number},
    tree::root_from_path,
    verify::{
        CoveredExchange, ReceivedResponse, SentRequest, Verdict, VerifyError, Witnessed,
        parse_facts, proof_header, single_header, verify_proof_text,
    },
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, EntryFacts, Epoch, Index, Salt, UnixMillis};

/// The path to which sequencers post batches.
pub const BATCH_PATH: &str = "/.well-known/quorate-layer2/batch";

/// The maximum number of hashes in the path to a batch's root.
const PATH_MAX: usize = 32;

/// The proof that the replicas executed a batch. All final receipts of the batch share it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct BatchProof {
    /// The values of the batch's log entry.
    pub facts: EntryFacts,
    /// The exchange that posted the batch, as a signature base. It has only digests of the bodies.
    pub exchange: String,
    /// The body of the replicas' response.
    pub answer: String,
    /// The C2SP proof text for the entry.
    pub proof: String,
}

/// The replicas' response to a batch that they executed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct BatchAnswer {
    /// The batch's first position.
    pub first: u64,
    /// The number of positions in the batch.
    pub count: u64,
    /// The Merkle root of the batch's outcomes.
    pub outcomes: Digest,
}

/// A receipt that proves that a quorum executed one layer 2 exchange.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FinalReceipt {
    /// The position in the layer 2 order.
    pub place: u64,
    /// The time that the service saw.
    pub time: UnixMillis,
    /// The salt of the exchange.
    pub salt: Salt,
    /// The Merkle path from the outcome to the batch's root.
    pub path: Vec<Digest>,
    /// The proof of the batch.
    pub batch: BatchProof,
}

/// The result of verifying a final receipt.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FinalVerdict {
    /// The batch's signers and log entry. `fresh` refers to the client's request, not to the batch.
    pub verdict: Verdict,
    /// The position in the layer 2 order.
    pub place: u64,
    /// The time that the service saw.
    pub time: UnixMillis,
}

impl BatchAnswer {
    /// Parses the replicas' response body. Returns `None` unless it reports an executed batch.
    #[must_use]
    pub fn parse(answer: &str) -> Option<Self> {
        let mut lines = answer.lines();
        let mut next = |name: &str| lines.next()?.strip_prefix(name);
        let _ = next("quorate-batch/1")?;
        let _ = next("result executed").filter(|rest| rest.is_empty())?;
        let first = number(next("first ")?)?;
        let count = number(next("count ")?)?;
        let outcomes = Digest(base64_array(next("outcomes ")?)?);
        Some(Self { first, count, outcomes })
    }
}

impl BatchProof {
    /// Extracts the proof from the verified exchange that posted a batch.
    ///
    /// # Errors
    /// [`VerifyError`] if the exchange lacks a part that every verified exchange has.
    pub fn of(
        policy: &Policy,
        sent: &SentRequest,
        received: &ReceivedResponse,
    ) -> Result<Self, VerifyError> {
        let exchange = CoveredExchange::new(sent, received)?.base(policy)?;
        let proof = proof_header(received)?;
        let answer = String::from_utf8(received.body.to_vec());
        let answer = answer.map_err(|_| VerifyError::Malformed("answer to a batch"))?;
        Ok(Self { facts: parse_facts(&received.fields)?, exchange, answer, proof })
    }

    /// The policy whose members must have signed this proof.
    #[must_use]
    pub fn policy_in<'a>(&self, chain: &'a PolicyChain) -> &'a Policy {
        let size = TlogProof::parse(&self.proof).ok().map(|it| it.checkpoint.head.size);
        chain.for_proof(self.facts.epoch, size)
    }

    /// Checks that a quorum executed the batch.
    ///
    /// # Errors
    /// [`ReceiptError`] if the chain has no layer 2, the proof is invalid, or the proven exchange
    /// is not an executed batch.
    pub fn verify(
        &self,
        policy: &Policy,
        check: &impl SignatureCheck,
    ) -> Result<(BatchAnswer, Witnessed), ReceiptError> {
        if layer_members(policy.text())?.is_empty() {
            return Err(ReceiptError::NoLayer);
        }
        let EntryFacts { index, epoch, time, state, salt } = self.facts;
        let kind = EntryKind::Exchange(exchange_digest(&salt, &self.exchange));
        let entry = Entry { index, epoch, time, state, kind };
        let witnessed = verify_proof_text(policy, check, &entry, &self.proof)?;
        let request_lines = format!(
            "\"@method\";req: POST\n\"@authority\";req: {}\n\"@path\";req: {BATCH_PATH}\n",
            policy.origin().name
        );
        let digest_line = format!("\"content-digest\": {}", content_digest(self.answer.as_bytes()));
        let has = |line: &str| self.exchange.lines().any(|it| it == line);
        if !self.exchange.starts_with(&request_lines)
            || !has("\"@status\": 200")
            || !has(&digest_line)
        {
            return Err(ReceiptError::NotExecuted);
        }
        let answer = BatchAnswer::parse(&self.answer).ok_or(ReceiptError::NotExecuted)?;
        Ok((answer, witnessed))
    }
}

impl FinalReceipt {
    /// Returns the receipt's text, which `Quorate-Final` carries as a byte sequence.
    #[must_use]
    pub fn text(&self) -> String {
        let Self { place, time, salt, path, batch } = self;
        let salt = base64(salt);
        let mut text = format!("quorate-final/1\nplace {place}\ntime {time}\nsalt {salt}\npath");
        text.extend(path.iter().map(|digest| format!(" {}", base64(digest))));
        let EntryFacts { index, epoch, time, state, salt } = batch.facts;
        let state = base64(state);
        let salt = base64(salt);
        text.push_str(&format!("\nentry {index} {epoch} {time} {state} {salt}"));
        for (name, part) in [("exchange", &batch.exchange), ("answer", &batch.answer)] {
            text.push_str(&format!("\n{name} {}\n", part.split('\n').count()));
            text.push_str(part);
        }
        text.push('\n');
        text.push_str(&batch.proof);
        text
    }

    /// Parses a receipt's text. It does not verify the receipt.
    ///
    /// # Errors
    /// [`ReceiptError::Malformed`], with the name of the invalid line.
    pub fn parse(text: &str) -> Result<Self, ReceiptError> {
        let mut rest = text;
        let mut line = |name: &'static str| {
            let (line, after) = rest.split_once('\n').ok_or(ReceiptError::Malformed(name))?;
            rest = after;
            line.strip_prefix(name).ok_or(ReceiptError::Malformed(name))
        };
        let count = |name, text| number(text).ok_or(ReceiptError::Malformed(name));
        if !line("quorate-final/1")?.is_empty() {
            return Err(ReceiptError::Malformed("quorate-final/1"));
        }
        let place = count("place", line("place ")?)?;
        let time = UnixMillis(count("time", line("time ")?)?);
        let salt = Salt(base64_array(line("salt ")?).ok_or(ReceiptError::Malformed("salt"))?);
        let path = parse_path(line("path")?).ok_or(ReceiptError::Malformed("path"))?;
        let facts = parse_entry(line("entry ")?).ok_or(ReceiptError::Malformed("entry"))?;
        let lines = count("exchange", line("exchange ")?)?;
        let exchange = take_lines(&mut rest, lines).ok_or(ReceiptError::Malformed("exchange"))?;
        let (header, after) = rest.split_once('\n').ok_or(ReceiptError::Malformed("answer"))?;
        rest = after;
        let lines = header.strip_prefix("answer ").and_then(number);
        let lines = lines.ok_or(ReceiptError::Malformed("answer"))?;
        let answer = take_lines(&mut rest, lines).ok_or(ReceiptError::Malformed("answer"))?;
        let batch = BatchProof { facts, exchange, answer, proof: rest.to_owned() };
        let receipt = Self { place, time, salt, path, batch };
        // Accept only the canonical form, so that nothing can be added to a receipt.
        (receipt.text() == text).then_some(receipt).ok_or(ReceiptError::Malformed("not canonical"))
    }
}

/// Removes `count` lines from `rest`, and returns them without the last newline.
fn take_lines(rest: &mut &str, count: u64) -> Option<String> {
    let count = usize::try_from(count).ok().filter(|count| *count > 0)?;
    let (end, _) = rest.match_indices('\n').nth(count - 1)?;
    let taken = rest.get(..end)?.to_owned();
    *rest = rest.get(end + 1..)?;
    Some(taken)
}

fn parse_path(text: &str) -> Option<Vec<Digest>> {
    let digests = text.split(' ').skip(1).take(PATH_MAX + 1);
    let digests: Vec<_> =
        digests.map(|digest| base64_array(digest).map(Digest)).collect::<Option<_>>()?;
    (digests.len() <= PATH_MAX).then_some(digests)
}

fn parse_entry(text: &str) -> Option<EntryFacts> {
    let mut parts = text.split(' ');
    Some(EntryFacts {
        index: Index(number(parts.next()?)?),
        epoch: Epoch(number(parts.next()?)?),
        time: UnixMillis(number(parts.next()?)?),
        state: Digest(base64_array(parts.next()?)?),
        salt: Salt(base64_array(parts.next()?)?),
    })
}

/// Checks that a quorum of the policy executed this request in a batch and produced this response.
///
/// # Errors
/// [`ReceiptError`] for the first problem found.
pub fn verify_final(
    policy: &Policy,
    check: &impl SignatureCheck,
    (sent, received): (&SentRequest, &ReceivedResponse),
    receipt: &FinalReceipt,
) -> Result<FinalVerdict, ReceiptError> {
    let (answer, witnessed) = receipt.batch.verify(policy, check)?;
    let at = (receipt.place, receipt.time, receipt.salt);
    let (outcome, fresh) = outcome_of(policy, (sent, received), at)?;
    let position = receipt.place.checked_sub(answer.first).ok_or(ReceiptError::NotExecuted)?;
    let root = root_from_path(&outcome.leaf(), position, answer.count, &receipt.path);
    if root != Some(answer.outcomes) {
        return Err(ReceiptError::Other);
    }
    let Witnessed { head, signers, replicas, names } = witnessed;
    let development = policy.is_development();
    let facts = receipt.batch.facts;
    if let Ok(Some(kind)) = ReadKind::of_headers(&sent.fields) {
        kind.check_floor(&sent.method, received, facts.index)?;
    }
    let verdict = Verdict { signers, replicas, names, facts, head, fresh, development };
    Ok(FinalVerdict { verdict, place: receipt.place, time: receipt.time })
}

/// Parses the receipt in a response's `Quorate-Final` header, if there is one.
///
/// # Errors
/// [`ReceiptError`] if the header is repeated or malformed.
pub fn final_receipt(received: &ReceivedResponse) -> Result<Option<FinalReceipt>, ReceiptError> {
    let Some(value) = single_header(&received.fields, "quorate-final")? else {
        return Ok(None);
    };
    let text = byte_sequence_text(value).ok_or(ReceiptError::Malformed("quorate-final"))?;
    FinalReceipt::parse(&text).map(Some)
}
