//! The soft receipt: the header `Quorate-Soft`, an RFC 8941 dictionary with a fixed member order.
//!
//! | members | meaning |
//! |---|---|
//! | `id` | the receipt's name, which is not signed |
//! | `place`, `time`, `salt`, `path` | the outcome, and its path to the seal's `outcomes` |
//! | `epoch`, `first`, `next`, `chain`, `clock`, `end`, `hold`, `stored` | the seal |
//! | `by`, `promise` | the leader, and its Ed25519 signature |
//! | `with`, `seal` | the standby and its signature, if any |
//!
//! The deadline is `time + end - clock`.

use super::{
    error::ReceiptError,
    members::{LayerMember, is_name, layer_members},
    outcome::outcome_of,
    seal::{Seal, Word},
};
use crate::{
    policy::Policy,
    strict::SignatureCheck,
    text::{base64, base64_array, byte_sequence, number, salt_value},
    tree::root_from_path,
    verify::{ReceivedResponse, SentRequest, required_header},
};
use quorate_types::{Digest, Salt, Signature, UnixMillis};

/// The maximum number of hashes in the path to a seal's root.
const PATH_MAX: usize = 32;

/// A sequencer's signed promise for one response, made before the quorum executes the request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SoftReceipt {
    /// The id with which a client requests the final receipt: 32 lower-case hex digits.
    pub id: String,
    /// The position in the layer 2 order.
    pub place: u64,
    /// The time that the service saw.
    pub time: UnixMillis,
    /// The salt of the exchange.
    pub salt: Salt,
    /// The Merkle path from the outcome to [`Seal::outcomes`].
    pub path: Vec<Digest>,
    /// The signed seal. Its `outcomes` is not sent, because it follows from the exchange and path.
    pub seal: Seal,
    /// The name of the sequencer that responded, and its signature over the seal as a promise.
    pub promise: (String, Signature),
    /// The name of the standby that also has the record, and its signature over the seal. Without a
    /// standby, losing the sequencer's disk loses the response.
    pub second: Option<(String, Signature)>,
}

/// The result of verifying a soft receipt.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SoftVerdict {
    /// The receipt.
    pub receipt: SoftReceipt,
    /// The approximate deadline for the quorum's proof.
    pub final_by: UnixMillis,
    /// Whether the request has an idempotency key, which rules out a replay of an older response.
    pub fresh: bool,
    /// Whether the policy's keys are for development only.
    pub development: bool,
}

impl SoftReceipt {
    /// Returns the value of the `Quorate-Soft` header.
    #[must_use]
    pub fn value(&self) -> String {
        let Self { id, place, time, salt, path, seal, promise, second } = self;
        let bytes = |bytes: &[u8]| format!(":{}:", base64(bytes));
        let path: Vec<_> = path.iter().map(|digest| bytes(&digest.0)).collect();
        let Seal { epoch, first, next, chain, clock, end, hold, synced, .. } = seal;
        let mut value = format!(
            "id=\"{id}\", place={place}, time={time}, salt={}, path=({}), epoch={epoch}, \
             first={first}, next={next}, chain={}, clock={clock}, end={end}, hold={hold}, \
             stored={}, by={}, promise={}",
            salt_value(salt),
            path.join(" "),
            bytes(&chain.0),
            if *synced { "synced" } else { "written" },
            promise.0,
            bytes(&promise.1.0),
        );
        if let Some((name, signature)) = second {
            value.push_str(&format!(", with={name}, seal={}", bytes(&signature.0)));
        }
        value
    }

    /// Parses a `Quorate-Soft` value. The seal's `outcomes` is zero until [`verify_soft`] sets it.
    ///
    /// # Errors
    /// [`ReceiptError::Malformed`], with the name of the invalid dictionary member.
    pub fn parse(value: &str) -> Result<Self, ReceiptError> {
        let mut members = value.split(", ");
        let mut next = |name: &'static str| {
            let member = members.next().and_then(|it| it.strip_prefix(name)?.strip_prefix('='));
            member.ok_or(ReceiptError::Malformed(name))
        };
        let count = |name, text| number(text).ok_or(ReceiptError::Malformed(name));
        let id = next("id")?;
        let id = id.strip_prefix('"').and_then(|id| id.strip_suffix('"')).filter(|id| is_id(id));
        let id = id.ok_or(ReceiptError::Malformed("id"))?.to_owned();
        let place = count("place", next("place")?)?;
        let time = UnixMillis(count("time", next("time")?)?);
        let salt = Salt(parse_array("salt", next("salt")?)?);
        let path = parse_path(next("path")?).ok_or(ReceiptError::Malformed("path"))?;
        let seal = Seal {
            epoch: count("epoch", next("epoch")?)?,
            first: count("first", next("first")?)?,
            next: count("next", next("next")?)?,
            chain: Digest(parse_array("chain", next("chain")?)?),
            outcomes: Digest::ZERO,
            clock: count("clock", next("clock")?)?,
            end: count("end", next("end")?)?,
            hold: count("hold", next("hold")?)?,
            synced: match next("stored")? {
                "synced" => true,
                "written" => false,
                _ => return Err(ReceiptError::Malformed("stored")),
            },
        };
        let by = parse_signer("by", next("by")?)?;
        let promise = (by, Signature(parse_array("promise", next("promise")?)?));
        let second = match next("with") {
            Ok(name) => {
                let name = parse_signer("with", name)?;
                Some((name, Signature(parse_array("seal", next("seal")?)?)))
            }
            Err(_) if value.contains(", with=") => return Err(ReceiptError::Malformed("with")),
            Err(_) => None,
        };
        let receipt = Self { id, place, time, salt, path, seal, promise, second };
        // Accept only the canonical form, so that nothing can be added to a receipt.
        if receipt.value() != value {
            return Err(ReceiptError::Malformed("order of members"));
        }
        Ok(receipt)
    }
}

/// Whether the text is a valid receipt id.
#[must_use]
pub fn is_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
}

fn parse_signer(member: &'static str, name: &str) -> Result<String, ReceiptError> {
    is_name(name).then(|| name.to_owned()).ok_or(ReceiptError::Malformed(member))
}

fn parse_array<const N: usize>(member: &'static str, text: &str) -> Result<[u8; N], ReceiptError> {
    byte_sequence(text).and_then(base64_array).ok_or(ReceiptError::Malformed(member))
}

fn parse_path(text: &str) -> Option<Vec<Digest>> {
    let inner = text.strip_prefix('(')?.strip_suffix(')')?;
    if inner.is_empty() {
        return Some(Vec::new());
    }
    let digests = inner.split(' ').take(PATH_MAX + 1);
    let digests: Vec<_> = digests
        .map(|digest| byte_sequence(digest).and_then(base64_array).map(Digest))
        .collect::<Option<_>>()?;
    (digests.len() <= PATH_MAX).then_some(digests)
}

/// Checks that a sequencer of the policy promised this response to this request.
///
/// # Errors
/// [`ReceiptError`] for the first problem found.
pub fn verify_soft(
    policy: &Policy,
    check: &impl SignatureCheck,
    sent: &SentRequest,
    received: &ReceivedResponse,
) -> Result<SoftVerdict, ReceiptError> {
    let sequencers = layer_members(policy.text())?;
    if sequencers.is_empty() {
        return Err(ReceiptError::NoLayer);
    }
    let mut receipt = SoftReceipt::parse(required_header(&received.fields, "quorate-soft")?)?;
    let at = (receipt.place, receipt.time, receipt.salt);
    let (outcome, fresh) = outcome_of(policy, (sent, received), at)?;
    let Seal { first, next, .. } = receipt.seal;
    let position = receipt.place.checked_sub(first).ok_or(ReceiptError::Other)?;
    let size = next.checked_sub(first).ok_or(ReceiptError::Other)?;
    let root = root_from_path(&outcome.leaf(), position, size, &receipt.path);
    receipt.seal.outcomes = root.ok_or(ReceiptError::Other)?;
    let by = &receipt.promise.0;
    check_signature(policy, check, &sequencers, &receipt.seal, Word::Promise, &receipt.promise)?;
    if let Some(second) = &receipt.second {
        if second.0 == *by {
            return Err(ReceiptError::Stranger(second.0.clone()));
        }
        check_signature(policy, check, &sequencers, &receipt.seal, Word::Seal, second)?;
    }
    let remaining_ms = receipt.seal.end.saturating_sub(receipt.seal.clock);
    Ok(SoftVerdict {
        final_by: UnixMillis(receipt.time.0.saturating_add(remaining_ms)),
        receipt,
        fresh,
        development: policy.is_development(),
    })
}

fn check_signature(
    policy: &Policy,
    check: &impl SignatureCheck,
    sequencers: &[LayerMember],
    seal: &Seal,
    word: Word,
    signed: &(String, Signature),
) -> Result<(), ReceiptError> {
    let (name, signature) = signed;
    let sequencer = sequencers.iter().find(|sequencer| sequencer.name == *name);
    let sequencer = sequencer.ok_or_else(|| ReceiptError::Stranger(name.clone()))?;
    let text = seal.text(word, policy.origin_text());
    match check.check(&sequencer.key, text.as_bytes(), signature) {
        true => Ok(()),
        false => Err(ReceiptError::Signature(name.clone())),
    }
}
