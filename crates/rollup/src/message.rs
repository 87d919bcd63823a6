//! The sequencers' messages to the base layer, and its answers. Each message is an ordinary ordered
//! request below [`PREFIX`], so its answer has an ordinary proof.

use crate::{
    layer::{ForcedRequest, LayerState, Pair, SkipReason, Step, Upgrade, UpgradeState},
    record::{RECORD_BYTES_MAX, fold_digest},
    units::LayerTime,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::{
    SignatureCheck as _, Strict,
    receipt::{LayerMember, Seal, Word},
};
use quorate_types::{Digest, Index, Signature, UnixMillis, Wire as _};

/// The path prefix of all messages. Gateways forward it, unlike the paths of their own pages.
pub const PREFIX: &str = "/.well-known/quorate-layer2/";

/// The largest batch, which is the largest request of the base layer.
pub const BATCH_BYTES_MAX: usize = 8 << 20;

/// The most records in a batch.
pub const BATCH_RECORDS_MAX: usize = 16_384;

/// Sealed records for the base layer to execute, in order.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Batch {
    /// The first position.
    pub first: u64,
    /// The digest over all records before it.
    pub before: Digest,
    /// A seal that ends where the batch does.
    pub seal: Seal,
    /// The seal's signers and their signatures.
    pub signatures: Vec<(u8, Signature)>,
    /// The records' bytes.
    pub records: Vec<Bytes>,
}

impl Batch {
    /// Drops the records before `next`, unless that would leave none.
    pub(crate) fn skip_to(&mut self, next: u64) {
        let count = usize::try_from(next.saturating_sub(self.first)).unwrap_or(usize::MAX);
        if count < self.records.len() {
            self.before = fold_digest(self.before, self.records.drain(..count).as_slice());
            self.first = self.first.max(next);
        }
    }
}

/// A step with its signatures.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct SignedStep {
    /// The requested step.
    pub step: Step,
    /// The sequencer that requests it.
    pub sequencer: u8,
    /// The term in which it is valid.
    pub term: u64,
    /// The next position, as the sequencer knows it. In a tick: the newest entry that it has seen.
    pub next: u64,
    /// The digest over all records before it.
    pub chain: Digest,
    /// The signatures of the sequencer and of the standby that the step names, if any.
    pub signatures: Vec<(u8, Signature)>,
}

impl SignedStep {
    /// Returns an unsigned tick. It advances the clock, but renews no lease.
    pub fn anonymous_tick() -> Self {
        let (step, sequencer, chain) = (Step::Tick, u8::MAX, Digest::ZERO);
        Self { step, sequencer, term: 0, next: 0, chain, signatures: Vec::new() }
    }

    /// Returns the text that is signed.
    pub fn text(&self, origin: &str) -> String {
        let Self { step, sequencer, term, next, chain, .. } = self;
        let step = match step {
            Step::Lead => "lead".to_owned(),
            Step::Drop => "drop".to_owned(),
            Step::Pair(standby) => format!("pair {standby}"),
            Step::Tick => "tick".to_owned(),
            Step::Upgrade(version) => format!("upgrade {version}"),
            Step::Yield(standby) => format!("yield {standby}"),
        };
        let chain = STANDARD.encode(chain.0);
        format!(
            "quorate-step/1\n{origin}\n{step}\nmember {sequencer}\nepoch {term}\nnext {next}\n\
             chain {chain}\n"
        )
    }

    /// Whether the step has all required signatures.
    #[must_use]
    pub fn is_valid(&self, sequencers: &[LayerMember], origin: &str) -> bool {
        let signed = signers(sequencers, &self.text(origin), &self.signatures);
        let standby = match self.step {
            Step::Pair(standby) | Step::Yield(standby) => standby,
            Step::Lead | Step::Drop | Step::Tick | Step::Upgrade(_) => self.sequencer,
        };
        signed.contains(&self.sequencer) && signed.contains(&standby)
    }
}

/// Whether a sequencer signed a text. An unknown sequencer has signed nothing.
#[must_use]
pub(crate) fn has_signed(
    sequencers: &[LayerMember],
    signer: u8,
    text: impl AsRef<[u8]>,
    signature: &Signature,
) -> bool {
    let signer = sequencers.get(usize::from(signer));
    signer.is_some_and(|signer| Strict.check(&signer.key, text.as_ref(), signature))
}

/// Returns the sequencers that signed a text. Ignores wrong signatures and unknown signers.
pub(crate) fn signers(sequencers: &[LayerMember], text: &str, all: &[(u8, Signature)]) -> Vec<u8> {
    let considered = all.iter().take(sequencers.len());
    let valid = considered.filter(|(id, signature)| has_signed(sequencers, *id, text, signature));
    valid.map(|(id, _)| *id).collect()
}

/// Returns the JSON that `quorate verify --evidence` reads.
pub(crate) fn evidence_json(sequencer: u8, charge: &str, messages: [Vec<u8>; 2]) -> String {
    let messages = messages.map(|message| STANDARD.encode(message));
    let evidence = serde_json::json!({ "charge": charge, "messages": messages });
    serde_json::json!({ "id": sequencer, "evidence": evidence }).to_string() + "\n"
}

/// Two conflicting seals by one sequencer.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Evidence {
    /// The sequencer that signed both.
    pub sequencer: u8,
    /// The seals, each with its kind of signature.
    pub seals: [(Seal, Word, Signature); 2],
}

/// The charge of [`Evidence`], for `quorate verify --evidence`.
pub const TWO_ORDERS: &str = "two-orders";

impl Evidence {
    /// Returns the JSON that `quorate verify --evidence` reads.
    pub fn to_json(&self) -> String {
        evidence_json(self.sequencer, TWO_ORDERS, self.seals.map(|seal| seal.to_wire()))
    }

    /// Decodes evidence from the two messages in its JSON. Returns `None` if they are malformed.
    pub fn from_messages(sequencer: u16, messages: &[Vec<u8>; 2]) -> Option<Self> {
        let seal = |bytes: &[u8]| <(Seal, Word, Signature)>::from_wire(bytes, 1024).ok();
        let seals = [seal(&messages[0])?, seal(&messages[1])?];
        Some(Self { sequencer: u8::try_from(sequencer).ok()?, seals })
    }

    /// Whether the sequencer signed two orders for one position in one term.
    #[must_use]
    pub fn is_valid(&self, sequencers: &[LayerMember], origin: &str) -> bool {
        let [(a, ..), (b, ..)] = &self.seals;
        let is_signed = self.seals.iter().all(|(seal, kind, signature)| {
            has_signed(sequencers, self.sequencer, seal.text(*kind, origin), signature)
        });
        is_signed && a.epoch == b.epoch && a.next == b.next && a.chain != b.chain
    }
}

/// The forced requests that the base layer executed itself, because no sequencer did in time.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Overdue {
    /// The time that the service saw.
    pub time: UnixMillis,
    /// The layer clock.
    pub clock: LayerTime,
    /// The requests' log entries, in order of execution.
    pub entries: Vec<Index>,
}

/// The response header that reports [`Overdue`] requests on any answer of the base layer.
pub const OVERDUE_HEADER: &str = "layer2-overdue";

impl Overdue {
    /// Returns the header's value: the first position, the time, the clock and the entries. Returns
    /// `None` if nothing was overdue.
    pub fn to_header(&self, first: u64) -> Option<String> {
        (!self.entries.is_empty()).then(|| format!("{first} {}", self.text()))
    }

    /// Parses the header's value into the first position and the requests.
    pub fn from_header(value: &str) -> Option<(u64, Self)> {
        let (first, rest) = value.split_once(' ')?;
        Some((first.parse().ok()?, Self::parse(rest)?))
    }

    fn text(&self) -> String {
        format!("{} {}{}", self.time, self.clock, spaced(&self.entries))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(' ');
        let time = UnixMillis(parts.next()?.parse().ok()?);
        let clock = LayerTime(parts.next()?.parse().ok()?);
        let entries = parts.map(|entry| entry.parse().map(Index)).collect::<Result<_, _>>().ok()?;
        Some(Self { time, clock, entries })
    }
}

/// The base layer's answer to a batch, a step or evidence.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BaseAnswer {
    /// The reason why the message had no effect.
    pub skipped: Option<SkipReason>,
    /// The first position that the batch filled.
    pub first: u64,
    /// The number of positions that it filled.
    pub count: u64,
    /// The Merkle root over their outcomes.
    pub outcomes: Digest,
    /// The overdue requests that were executed before the message.
    pub overdue: Overdue,
    /// The state after the message. Parsing restores only the fields that the text holds.
    pub layer: LayerState,
    /// For a program: the batch's positions at which the instances did not give the claimed answer.
    /// They were executed, but their outcomes have no exchange.
    pub unconfirmed: Option<Vec<u64>>,
}

impl Default for BaseAnswer {
    fn default() -> Self {
        let (outcomes, overdue, layer) = (Digest::ZERO, Overdue::default(), LayerState::default());
        Self { skipped: None, first: 0, count: 0, outcomes, overdue, layer, unconfirmed: None }
    }
}

impl BaseAnswer {
    /// Returns the text. [`quorate_proof::receipt::BatchAnswer`] parses its first lines.
    pub fn text(&self) -> String {
        let Self { skipped, first, count, outcomes, overdue, layer, unconfirmed } = self;
        let unconfirmed = unconfirmed.as_ref().map(|list| format!("unconfirmed{}\n", spaced(list)));
        let unconfirmed = unconfirmed.unwrap_or_default();
        // This line comes last, because readers of version 1 find the others by their order.
        let version = layer.upgraded.map_or(String::new(), |state| {
            format!("version {} {}\n", state.upgrade.version, state.upgrade.since)
        });
        let digest = |digest: &Digest| STANDARD.encode(digest.0);
        let result = skipped.map_or("executed".to_owned(), |skip| format!("skipped {skip}"));
        let pair = layer.pair.map_or("-".to_owned(), |pair| {
            format!("{} {} {}", pair.sequencers[0], pair.sequencers[1], pair.since)
        });
        let leader = layer.leader.map_or("-".to_owned(), |leader| leader.to_string());
        let waiting = layer.waiting.iter().map(|forced| format!("{}:{}", forced.entry, forced.due));
        let waiting = spaced(waiting);
        format!(
            "quorate-batch/1\nresult {result}\nfirst {first}\ncount {count}\noutcomes {}\n\
             epoch {}\nleader {leader}\npair {pair}\nclock {}\nlease {}\nnotice {}\nnext {}\n\
             chain {}\nseen {}\nwaiting{waiting}\noverdue {}\n{unconfirmed}{version}",
            digest(outcomes),
            layer.term,
            layer.clock,
            layer.lease_end,
            layer.notice_end,
            layer.next,
            digest(&layer.chain),
            layer.agreed_time,
            overdue.text(),
        )
    }

    /// Parses the body of a response. Returns `None` if it is no answer.
    pub(crate) fn from_body(body: &[u8]) -> Option<Self> {
        Self::parse(std::str::from_utf8(body).ok()?)
    }

    /// Parses the text. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut next = |name: &str| lines.next()?.strip_prefix(name);
        let digest = |text: &str| Some(Digest(STANDARD.decode(text).ok()?.try_into().ok()?));
        let _ = next("quorate-batch/1")?;
        let skipped = match next("result ")? {
            "executed" => None,
            other => Some(SkipReason::parse(other.strip_prefix("skipped ")?)?),
        };
        let (first, count) = (next("first ")?.parse().ok()?, next("count ")?.parse().ok()?);
        let outcomes = digest(next("outcomes ")?)?;
        let term = next("epoch ")?.parse().ok()?;
        let leader = Some(next("leader ")?).filter(|value| *value != "-");
        let pair = Some(next("pair ")?).filter(|value| *value != "-");
        let mut layer = LayerState {
            term,
            leader: leader.map(str::parse).transpose().ok()?,
            pair: pair.map(|text| parse_pair(text).ok_or(())).transpose().ok()?,
            clock: LayerTime(next("clock ")?.parse().ok()?),
            lease_end: LayerTime(next("lease ")?.parse().ok()?),
            notice_end: LayerTime(next("notice ")?.parse().ok()?),
            next: next("next ")?.parse().ok()?,
            chain: digest(next("chain ")?)?,
            agreed_time: UnixMillis(next("seen ")?.parse().ok()?),
            ..LayerState::default()
        };
        for waiting in next("waiting")?.split_whitespace() {
            let (entry, due) = waiting.split_once(':')?;
            let (entry, due) = (Index(entry.parse().ok()?), LayerTime(due.parse().ok()?));
            layer.waiting.push(ForcedRequest { entry, due, client: 0, bytes: 0 });
        }
        let overdue = Overdue::parse(next("overdue ")?)?;
        let positions =
            |line: &str| line.split_whitespace().map(str::parse).collect::<Result<_, _>>();
        let unconfirmed = next("unconfirmed").map(positions).transpose().ok()?;
        if let Some(line) = text.lines().next_back()?.strip_prefix("version ") {
            let (version, since) = line.split_once(' ')?;
            let upgrade = Upgrade { version: version.parse().ok()?, since: since.parse().ok()? };
            layer.upgraded = Some(UpgradeState { upgrade, tick_entry: 0, signed_from: 0 });
        }
        Some(Self { skipped, first, count, outcomes, overdue, layer, unconfirmed })
    }
}

/// Joins items, with a space before each.
fn spaced(items: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    items.into_iter().map(|item| format!(" {item}")).collect()
}

fn parse_pair(text: &str) -> Option<Pair> {
    let mut parts = text.split(' ');
    let sequencers = [parts.next()?.parse().ok()?, parts.next()?.parse().ok()?];
    Some(Pair { sequencers, since: parts.next()?.parse().ok()? })
}

const _: () = assert!(RECORD_BYTES_MAX > BATCH_BYTES_MAX);
