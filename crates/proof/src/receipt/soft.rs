//! The soft receipt: `Quorate-Soft`, a dictionary of RFC 8941 in one fixed order.

use super::{
    error::ReceiptError,
    members::{LayerMember, is_name, layer_members},
    outcome::outcome_of,
    seal::{Seal, Word},
};
use crate::{
    policy::Policy,
    strict::SignatureCheck,
    text::{base64_array, byte_sequence, number, push_byte_sequence, salt_value},
    tree::root_from_path,
    verify::{ReceivedResponse, SentRequest, required_header},
};
use quorate_types::{Digest, Salt, Signature, UnixMillis};

/// The most hashes that lead to the root of a seal.
const PATH_MAX: usize = 32;

/// A sequencer's word for one answer, before the quorum has executed it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SoftReceipt {
    /// By what the final receipt is asked for: 32 lower-case hex digits.
    pub id: String,
    /// The place in the order of layer 2.
    pub place: u64,
    /// The time that the service saw.
    pub time: UnixMillis,
    /// The salt of the exchange.
    pub salt: Salt,
    /// From the outcome to [`Seal::outcomes`].
    pub path: Vec<Digest>,
    /// What was signed. Its `outcomes` is not sent: it follows from the exchange and the path.
    pub seal: Seal,
    /// Who answered, and its signature over the seal as a promise.
    pub promise: (String, Signature),
    /// Who else has the record, and its signature over the seal. Without it the answer is lost with
    /// the sequencer's disk.
    pub second: Option<(String, Signature)>,
}

/// What a verified soft receipt says.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SoftVerdict {
    /// The receipt.
    pub receipt: SoftReceipt,
    /// About when the quorum's proof is there at the latest.
    pub final_by: UnixMillis,
    /// Whether the request held a key, so that the answer is to this request and to no older one.
    pub fresh: bool,
    /// Whether the policy's keys are for development only.
    pub development: bool,
}

impl SoftReceipt {
    /// The value of the field.
    #[must_use]
    pub fn value(&self) -> String {
        let Self { id, place, time, salt, path, seal, promise, second } = self;
        let bytes = |bytes: &[u8]| {
            let mut out = String::with_capacity(92);
            push_byte_sequence(&mut out, bytes);
            out
        };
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

    /// Reads a value; its seal's `outcomes` is still to be computed.
    ///
    /// # Errors
    /// [`ReceiptError::Malformed`], naming the member.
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
        // One spelling, so that nothing that was added passes.
        if receipt.value() != value {
            return Err(ReceiptError::Malformed("order of members"));
        }
        Ok(receipt)
    }
}

/// Whether a text can name a receipt.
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
/// [`ReceiptError`], the first thing found wrong.
pub fn verify_soft(
    policy: &Policy,
    check: &impl SignatureCheck,
    sent: &SentRequest,
    received: &ReceivedResponse,
) -> Result<SoftVerdict, ReceiptError> {
    let members = layer_members(policy.text())?;
    if members.is_empty() {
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
    check_signature(policy, check, &members, &receipt.seal, Word::Promise, &receipt.promise)?;
    if let Some(second) = &receipt.second {
        if second.0 == *by {
            return Err(ReceiptError::Stranger(second.0.clone()));
        }
        check_signature(policy, check, &members, &receipt.seal, Word::Seal, second)?;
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
    members: &[LayerMember],
    seal: &Seal,
    word: Word,
    signed: &(String, Signature),
) -> Result<(), ReceiptError> {
    let (name, signature) = signed;
    let member = members.iter().find(|member| member.name == *name);
    let member = member.ok_or_else(|| ReceiptError::Stranger(name.clone()))?;
    let text = seal.text(word, policy.origin_text());
    match check.check(&member.key, text.as_bytes(), signature) {
        true => Ok(()),
        false => Err(ReceiptError::Signature(name.clone())),
    }
}
