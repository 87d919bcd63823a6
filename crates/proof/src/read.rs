//! The proof of a read that replicas answered without ordering it.
//!
//! They answer a batch of reads from the state after one slot, and each signs one
//! [`ReadStatement`]. `Quorate-Read-Proof` holds the path from a read to that statement's root:
//!
//! ```text
//! quorate-read-proof/1
//! kind current
//! position 5
//! reads 37
//! ONE LINE FOR EACH HASH OF THE PATH
//!
//! ONE SIGNATURE LINE FOR EACH SIGNER
//! ```

pub use crate::policy::read_quorum::ReadQuorum;

use crate::{
    checkpoint::{NoteSignature, SIGNATURES_MOST, push_line},
    exchange::exchange_digest,
    passing::FIRST_ANSWER,
    policy::Policy,
    strict::SignatureCheck,
    text::{base64_array, byte_sequence_text, digest_value, number, push_base64},
    tlog_proof::{PATH_MOST, PROOF_BYTES_MOST},
    tree::{leaf_hash, root_from_path},
    verify::{
        CoveredExchange, ReceivedResponse, SentRequest, VerifyError, parse_facts, required_header,
        single_header,
    },
};
use quorate_types::{
    Digest, EntryFacts, Index, Signature,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, fmt, fmt::Write as _, str::FromStr};

/// The request header that asks for a read without ordering.
pub const READ: &str = "quorate-read";

/// The response header that then replaces `Quorate-Proof`.
pub const READ_PROOF: &str = "quorate-read-proof";

const FIRST_LINE: &str = "quorate-read-proof/1\n";

/// How new the answer to a read has to be.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ReadKind {
    /// At least as new as every write and every such read that finished before it was sent.
    Current,
    /// The answer at this entry or a later one.
    After(Index),
}

impl ReadKind {
    /// Whether it is [`Self::Current`].
    #[must_use]
    pub fn is_current(self) -> bool {
        self == Self::Current
    }

    /// Returns the lowest index at which it may be answered.
    #[must_use]
    pub fn floor(self) -> Index {
        match self {
            Self::After(index) if !seeded(Bug::ReadIndexUnchecked) => index,
            _ => Index(0),
        }
    }

    /// Returns the kind that a request's header asks for, if any.
    ///
    /// # Errors
    /// [`VerifyError`] if the header is repeated or malformed.
    pub fn of_headers(headers: &[(String, String)]) -> Result<Option<Self>, VerifyError> {
        let value = single_header(headers, READ)?;
        value.map(|it| it.parse().map_err(|_| VerifyError::Malformed(READ))).transpose()
    }

    /// Returns the kind that allows fewer old answers.
    #[must_use]
    pub fn stronger(self, other: Self) -> Self {
        match (self, other) {
            (Self::After(one), Self::After(other)) => Self::After(one.max(other)),
            _ => Self::Current,
        }
    }

    /// Checks that a read's verified response, at entry `index`, is not below the floor. Ordering
    /// does not ensure that: a used key gets its first response, and the log may be shorter.
    ///
    /// # Errors
    /// [`VerifyError::Index`] for a `GET` or `HEAD` whose response is too old.
    pub fn check_floor(
        self,
        method: &str,
        response: &ReceivedResponse,
        index: Index,
    ) -> Result<(), VerifyError> {
        let header = |name| single_header(&response.fields, name).ok().flatten();
        // With a receipt instead of a proof, `First-Answer` names a position of layer 2.
        let repeated = header("quorate-index").and(header(FIRST_ANSWER)).and_then(number);
        let index = repeated.map_or(index, |first| index.min(Index(first)));
        match matches!(method, "GET" | "HEAD") && index < self.floor() {
            true => Err(VerifyError::Index { proof: index, claimed: self.floor() }),
            false => Ok(()),
        }
    }
}

impl FromStr for ReadKind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let after = text.strip_prefix("after=").and_then(number).map(|it| Self::After(Index(it)));
        after
            .or((text == "current").then_some(Self::Current))
            .ok_or("expected `current` or `after=N`, in lower case")
    }
}

impl fmt::Display for ReadKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Current => f.write_str("current"),
            Self::After(index) => write!(f, "after={index}"),
        }
    }
}

fn kind_name(is_current: bool) -> &'static str {
    if is_current { "current" } else { "after" }
}

/// What a replica signs for a batch of reads, with its cosign key.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReadStatement {
    /// Whether the reads are `current` ones.
    pub is_current: bool,
    /// See [`ReadQuorum::replicas`].
    pub replicas: usize,
    /// The index, epoch and state of the slot's last entry, and the reads' time. The salt differs
    /// for each read, and is not signed here.
    pub facts: EntryFacts,
    /// The number of reads.
    pub reads: u64,
    /// The RFC 6962 root over their exchange digests.
    pub root: Digest,
}

impl ReadStatement {
    /// Returns the signed text. No cosignature begins with its first line.
    #[must_use]
    pub fn text(&self, origin: &str) -> String {
        let Self { replicas, facts: EntryFacts { index, epoch, time, state, .. }, reads, .. } =
            self;
        let kind = kind_name(self.is_current);
        let state = digest_value(state);
        let root = digest_value(&self.root);
        format!(
            "quorate-reads/1\n{origin}\nkind {kind}\nreplicas {replicas}\nindex {index}\n\
             epoch {epoch}\nstate {state}\ntime {time}\nreads {reads}\nroot {root}\n"
        )
    }

    /// Returns the proof of one read. `signatures` are the batch's [`signature_lines`].
    #[must_use]
    pub fn proof(&self, position: usize, path: &[Digest], signatures: &str) -> String {
        let mut out = String::with_capacity(64 + 45 * path.len() + signatures.len());
        let kind = kind_name(self.is_current);
        let reads = self.reads;
        let _ = writeln!(out, "{FIRST_LINE}kind {kind}\nposition {position}\nreads {reads}");
        for hash in path {
            push_base64(&mut out, &hash.0);
            out.push('\n');
        }
        out + "\n" + signatures
    }
}

/// Writes the signatures of the witnesses with these indices.
#[must_use]
pub fn signature_lines(policy: &Policy, signatures: &BTreeMap<usize, Signature>) -> String {
    let mut out = String::new();
    for (index, signature) in signatures {
        if let Some(key) = policy.witnesses().get(*index) {
            push_line(&mut out, &key.name, key.id, &[&signature.0]);
        }
    }
    out
}

/// Whether a proof's text is that of a read, and not of a log entry.
#[must_use]
pub fn is_read_proof(text: &str) -> bool {
    text.starts_with(FIRST_LINE)
}

/// Whether a response is one for [`verify_read`].
#[must_use]
pub fn has_read_proof(response: &ReceivedResponse) -> bool {
    response.fields.iter().any(|it| it.0.eq_ignore_ascii_case(READ_PROOF))
}

struct ReadProof {
    position: u64,
    reads: u64,
    path: Vec<Digest>,
    signatures: Vec<NoteSignature>,
}

impl ReadProof {
    fn parse(text: &str, is_current: bool) -> Option<Self> {
        if text.len() > PROOF_BYTES_MOST {
            return None;
        }
        let text = text.strip_prefix(FIRST_LINE)?;
        let (front, signatures) = text.strip_suffix('\n')?.split_once("\n\n")?;
        let mut lines = front.split('\n');
        let mut value = |name: &str| lines.next()?.strip_prefix(name);
        value("kind ").filter(|it| *it == kind_name(is_current))?;
        let position = number(value("position ")?)?;
        let reads = number(value("reads ")?)?;
        let path: Vec<_> = lines.map(|it| base64_array(it).map(Digest)).collect::<Option<_>>()?;
        let signatures: Vec<_> =
            signatures.split('\n').map(NoteSignature::read).collect::<Option<_>>()?;
        (path.len() <= PATH_MOST && signatures.len() <= SIGNATURES_MOST).then_some(Self {
            position,
            reads,
            path,
            signatures,
        })
    }
}

/// What a verified read proof says.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ReadVerdict {
    /// The kind that the request asked for.
    pub kind: ReadKind,
    /// The names of the signers.
    pub names: Vec<String>,
    /// The number of the chain's replicas.
    pub replicas: usize,
    /// With sites, the one that proves an `after` read.
    pub site: Option<String>,
    /// The entry after which the read was answered, and the read's own time and salt.
    pub facts: EntryFacts,
    /// Whether the request has an `Idempotency-Key`. Only a new one makes a read current.
    pub fresh: bool,
    /// Whether the policy is that of a development cluster.
    pub development: bool,
}

/// Verifies the response to a request with `Quorate-Read` that [has a read proof](has_read_proof).
///
/// # Errors
/// [`VerifyError`]: `Malformed` for a proof of another kind, and `Index` for one that is too old.
pub fn verify_read(
    policy: &Policy,
    check: &impl SignatureCheck,
    request: &SentRequest,
    response: &ReceivedResponse,
) -> Result<ReadVerdict, VerifyError> {
    let policy = policy.for_request(request).ok_or(VerifyError::Origin)?;
    let kind = required_header(&request.fields, READ)?.parse::<ReadKind>().ok();
    if !matches!(request.method.as_str(), "GET" | "HEAD") {
        return Err(VerifyError::Malformed(READ));
    }
    let kind = kind.ok_or(VerifyError::Malformed(READ))?;
    let covered = CoveredExchange::new(request, response)?;
    let facts = parse_facts(&response.fields)?;
    let text = required_header(&response.fields, READ_PROOF)?;
    let is_current = kind.is_current();
    let proof = byte_sequence_text(text).and_then(|it| ReadProof::parse(&it, is_current));
    let ReadProof { position, reads, path, signatures } =
        proof.ok_or(VerifyError::Malformed(READ_PROOF))?;
    if facts.index < kind.floor() {
        return Err(VerifyError::Index { proof: facts.index, claimed: kind.floor() });
    }
    let leaf = leaf_hash(&exchange_digest(&facts.salt, &covered.base(policy)?).0);
    let root =
        root_from_path(&leaf, position, reads, &path).ok_or(VerifyError::Malformed(READ_PROOF))?;
    let no_quorum = VerifyError::Quorum { signers: 0, replicas: policy.witnesses().len() };
    let quorum = ReadQuorum::of(policy).ok_or(no_quorum)?;
    let replicas = quorum.replicas();
    let mut signers = BTreeMap::new();
    let text =
        ReadStatement { is_current, replicas, facts, reads, root }.text(policy.origin_text());
    for line in &signatures {
        for (index, key) in policy.witnesses().iter().enumerate().filter(|it| line.is_by(it.1)) {
            let is_valid = |bytes| check.check(&key.key, text.as_bytes(), &Signature(bytes));
            if !line.bytes[..].try_into().is_ok_and(is_valid) {
                return Err(VerifyError::Signature(line.name.clone()));
            }
            signers.insert(index, key.name.clone());
        }
    }
    let has_signed = |index| signers.contains_key(&index);
    if !quorum.is_met(is_current, has_signed) {
        return Err(VerifyError::Quorum { signers: signers.len(), replicas });
    }
    covered.check_bound_headers(policy, request, &facts.salt)?;
    let site = if is_current { None } else { quorum.proving_site(has_signed) };
    let fresh = covered.is_fresh();
    let development = policy.is_development();
    Ok(ReadVerdict {
        kind,
        names: signers.into_values().collect(),
        replicas,
        site,
        facts,
        fresh,
        development,
    })
}
