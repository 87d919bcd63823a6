//! What members send to the base layer, and what it answers. Each is an ordinary ordered request
//! below [`PREFIX`], so that its answer has an ordinary proof.

use crate::{
    layer::{LayerState, SkipReason, Step, Upgrade, UpgradeState},
    record::{RECORD_BYTES_MAX, chain_digest},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::{
    SignatureCheck as _, Strict,
    receipt::{LayerMember, Seal, Word},
};
use quorate_types::{Digest, Index, Signature, UnixMillis, Wire as _};

/// Below this, the base layer takes messages. Gateways pass it on, unlike their own pages.
pub const PREFIX: &str = "/.well-known/quorate-layer2/";

/// The most bytes of a batch: a request of the base layer has 8 MiB at most.
pub const BATCH_BYTES_MAX: usize = 8 << 20;

/// The most records of a batch.
pub const BATCH_RECORDS_MAX: usize = 16_384;

/// Records to be executed, in order.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Batch {
    /// The first place.
    pub first: u64,
    /// The digest over all records before it.
    pub before: Digest,
    /// A seal that ends where the batch does.
    pub seal: Seal,
    /// Who signed the seal.
    pub signatures: Vec<(u8, Signature)>,
    /// The records' bytes.
    pub records: Vec<Bytes>,
}

impl Batch {
    /// Drops the records before a position within the batch.
    pub(crate) fn skip_to(&mut self, next: u64) {
        let count = usize::try_from(next.saturating_sub(self.first)).unwrap_or(usize::MAX);
        if count < self.records.len() {
            self.before = self
                .records
                .drain(..count)
                .fold(self.before, |digest, record| chain_digest(&digest, &record));
            self.first = self.first.max(next);
        }
    }
}

/// A step that members signed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct SignedStep {
    /// What is asked for.
    pub step: Step,
    /// By whom.
    pub sequencer: u8,
    /// The epoch that it is for.
    pub term: u64,
    /// The next place, as the member knows it. In a tick: the newest entry that it has seen.
    pub next: u64,
    /// The digest before it.
    pub chain: Digest,
    /// The member's signature, and that of a new standby.
    pub signatures: Vec<(u8, Signature)>,
}

impl SignedStep {
    /// A tick that nobody signed. It moves the clock, and renews no lease.
    #[must_use]
    pub fn anonymous_tick() -> Self {
        let (step, sequencer, chain) = (Step::Tick, u8::MAX, Digest::ZERO);
        Self { step, sequencer, term: 0, next: 0, chain, signatures: Vec::new() }
    }

    /// What is signed.
    #[must_use]
    pub fn text(&self, origin: &str) -> String {
        let Self { step, sequencer, term, next, chain, .. } = self;
        let step = match step {
            Step::Lead => "lead".to_owned(),
            Step::Drop => "drop".to_owned(),
            Step::Pair(standby) => format!("pair {standby}"),
            Step::Tick => "tick".to_owned(),
            Step::Upgrade(version) => format!("upgrade {version}"),
        };
        let chain = STANDARD.encode(chain.0);
        format!(
            "quorate-step/1\n{origin}\n{step}\nmember {sequencer}\nepoch {term}\nnext {next}\n\
             chain {chain}\n"
        )
    }

    /// Whether all have signed whose word the step needs.
    #[must_use]
    pub fn is_valid(&self, sequencers: &[LayerMember], origin: &str) -> bool {
        let text = self.text(origin);
        let signed = signers(sequencers, &text, &self.signatures);
        let standby = match self.step {
            Step::Pair(standby) => standby,
            _ => self.sequencer,
        };
        signed.contains(&self.sequencer) && signed.contains(&standby)
    }
}

/// Who signed a text. Wrong signatures and strangers are passed over.
#[must_use]
pub fn signers(sequencers: &[LayerMember], text: &str, signatures: &[(u8, Signature)]) -> Vec<u8> {
    let is_valid = |(sequencer, signature): &&(u8, Signature)| {
        let key = sequencers.get(usize::from(*sequencer)).map(|sequencer| &sequencer.key);
        key.is_some_and(|key| Strict.check(key, text.as_bytes(), signature))
    };
    signatures
        .iter()
        .take(sequencers.len())
        .filter(is_valid)
        .map(|(sequencer, _)| *sequencer)
        .collect()
}

/// Who sealed.
#[must_use]
pub fn sealers(
    sequencers: &[LayerMember],
    origin: &str,
    seal: &Seal,
    signatures: &[(u8, Signature)],
) -> Vec<u8> {
    signers(sequencers, &seal.text(Word::Seal, origin), signatures)
}

/// Two statements by one key that exclude each other.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Evidence {
    /// Who signed both.
    pub member: u8,
    /// The two, each with the word under which it was signed.
    pub seals: [(Seal, Word, Signature); 2],
}

/// The charge of [`Evidence`], for `quorate verify --evidence`.
pub const TWO_ORDERS: &str = "two-orders";

impl Evidence {
    /// The form in which `quorate verify --evidence` takes it.
    #[must_use]
    pub fn json(&self) -> String {
        let messages = self.seals.iter().map(|seal| STANDARD.encode(seal.to_wire()));
        let messages: Vec<_> = messages.collect();
        let evidence = serde_json::json!({ "charge": TWO_ORDERS, "messages": messages });
        serde_json::json!({ "id": self.member, "evidence": evidence }).to_string() + "\n"
    }

    /// The evidence of an accused member and two messages; `None` where they are none.
    #[must_use]
    pub fn of_messages(sequencer: u16, messages: &[Vec<u8>; 2]) -> Option<Self> {
        let seal = |bytes: &[u8]| <(Seal, Word, Signature)>::from_wire(bytes, 1024).ok();
        let seals = [seal(&messages[0])?, seal(&messages[1])?];
        Some(Self { member: u8::try_from(sequencer).ok()?, seals })
    }

    /// Whether it proves that the member lied: two orders for one place in one epoch.
    #[must_use]
    pub fn holds(&self, sequencers: &[LayerMember], origin: &str) -> bool {
        let [(a, ..), (b, ..)] = &self.seals;
        let key = sequencers.get(usize::from(self.member)).map(|sequencer| &sequencer.key);
        let signed = self.seals.iter().all(|(seal, kind, signature)| {
            let text = seal.text(*kind, origin);
            key.is_some_and(|key| Strict.check(key, text.as_bytes(), signature))
        });
        signed && a.epoch == b.epoch && a.next == b.next && a.chain != b.chain
    }
}

/// What the base layer did itself, since nobody had taken forced requests in time.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Overdue {
    /// The time that the service saw.
    pub time: UnixMillis,
    /// The layer's clock.
    pub clock: u64,
    /// The requests, by their entries, in their order.
    pub entries: Vec<Index>,
}

/// The response field in which every answer of the base layer tells of [`Overdue`].
pub const OVERDUE_HEADER: &str = "layer2-overdue";

impl Overdue {
    /// The field's value: the first place, the time, the clock and the entries; none where nothing
    /// was overdue.
    #[must_use]
    pub fn to_header(&self, first: u64) -> Option<String> {
        let entries: String = self.entries.iter().map(|entry| format!(" {entry}")).collect();
        let (time, clock) = (self.time, self.clock);
        (!self.entries.is_empty()).then(|| format!("{first} {time} {clock}{entries}"))
    }

    /// Reads a value: the first place, and what was done.
    #[must_use]
    pub fn from_header(value: &str) -> Option<(u64, Self)> {
        let mut parts = value.split(' ');
        let first = parts.next()?.parse().ok()?;
        let time = UnixMillis(parts.next()?.parse().ok()?);
        let clock = parts.next()?.parse().ok()?;
        let entries = parts.map(|entry| entry.parse().map(Index)).collect::<Result<_, _>>().ok()?;
        Some((first, Self { time, clock, entries }))
    }
}

/// What the base layer answers to a batch or a step.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BaseAnswer {
    /// Why nothing was done.
    pub skipped: Option<SkipReason>,
    /// The first place that was filled.
    pub first: u64,
    /// How many places were.
    pub count: u64,
    /// The Merkle root over their outcomes.
    pub outcomes: Digest,
    /// What it did before.
    pub overdue: Overdue,
    /// How the layer stands now; without what is not in the text.
    pub layer: LayerState,
    /// Where the service runs outside: the places of the batch at which the instances did not give
    /// the claimed answer. They were executed, and their outcome has no exchange.
    pub unconfirmed: Option<Vec<u64>>,
}

impl Default for BaseAnswer {
    fn default() -> Self {
        let overdue = Overdue { time: UnixMillis(0), clock: 0, entries: Vec::new() };
        let (outcomes, layer) = (Digest::ZERO, LayerState::default());
        Self { skipped: None, first: 0, count: 0, outcomes, overdue, layer, unconfirmed: None }
    }
}

impl BaseAnswer {
    /// The text, which begins as [`quorate_proof::receipt::BatchAnswer`] reads it.
    #[must_use]
    pub fn text(&self) -> String {
        let Self { skipped, first, count, outcomes, overdue, layer, unconfirmed } = self;
        let unconfirmed = unconfirmed.as_ref().map_or(String::new(), |positions| {
            let positions: String =
                positions.iter().map(|position| format!(" {position}")).collect();
            format!("unconfirmed{positions}\n")
        });
        // This line comes last, because readers of version 1 find the others by their order.
        let version = layer.upgraded.map_or(String::new(), |state| {
            format!("version {} {}\n", state.upgrade.version, state.upgrade.since)
        });
        let digest = |digest: &Digest| STANDARD.encode(digest.0);
        let result = match skipped {
            None => "executed".to_owned(),
            Some(skip) => format!("skipped {skip}"),
        };
        let pair = layer.pair.map_or("-".to_owned(), |pair| {
            format!("{} {} {}", pair.sequencers[0], pair.sequencers[1], pair.since)
        });
        let leader = layer.leader.map_or("-".to_owned(), |leader| leader.to_string());
        let waiting: String = layer
            .waiting
            .iter()
            .map(|forced| format!(" {}:{}", forced.entry, forced.due))
            .collect();
        let entries: String = overdue.entries.iter().map(|entry| format!(" {entry}")).collect();
        format!(
            "quorate-batch/1\nresult {result}\nfirst {first}\ncount {count}\noutcomes {}\n\
             epoch {}\nleader {leader}\npair {pair}\nclock {}\nlease {}\nnotice {}\nnext {}\n\
             chain {}\nseen {}\nwaiting{waiting}\noverdue {} {}{entries}\n{unconfirmed}\
             {version}",
            digest(outcomes),
            layer.term,
            layer.clock,
            layer.lease_end,
            layer.notice_end,
            layer.next,
            digest(&layer.chain),
            layer.agreed_time,
            overdue.time,
            overdue.clock,
        )
    }

    /// Reads a text; `None` if it is none.
    #[must_use]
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
            clock: next("clock ")?.parse().ok()?,
            lease_end: next("lease ")?.parse().ok()?,
            notice_end: next("notice ")?.parse().ok()?,
            next: next("next ")?.parse().ok()?,
            chain: digest(next("chain ")?)?,
            agreed_time: UnixMillis(next("seen ")?.parse().ok()?),
            ..LayerState::default()
        };
        for waiting in next("waiting")?.split_whitespace() {
            let (entry, due) = waiting.split_once(':')?;
            let (entry, due) = (Index(entry.parse().ok()?), due.parse().ok()?);
            layer.waiting.push(crate::layer::ForcedRequest { entry, due, client: 0, bytes: 0 });
        }
        let mut parts = next("overdue ")?.split(' ');
        let overdue = Overdue {
            time: UnixMillis(parts.next()?.parse().ok()?),
            clock: parts.next()?.parse().ok()?,
            entries: parts.map(|entry| entry.parse().map(Index)).collect::<Result<_, _>>().ok()?,
        };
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

fn parse_pair(text: &str) -> Option<crate::layer::Pair> {
    let mut parts = text.split(' ');
    let sequencers = [parts.next()?.parse().ok()?, parts.next()?.parse().ok()?];
    Some(crate::layer::Pair { sequencers, since: parts.next()?.parse().ok()? })
}

const _: () = assert!(RECORD_BYTES_MAX > BATCH_BYTES_MAX);
