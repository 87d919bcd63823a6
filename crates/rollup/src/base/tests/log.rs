//! A log with one entry per slot, which three of four replicas sign.

use crate::{
    Layered,
    base::{server::read_entries, wire::FromReplica},
};
use quorate_crypto::{Role, SecretKey};
use quorate_proof::{
    ChainRules, Coverage, Entry, EntryKind, FieldRules, Frontier, Origin, Policy, checkpoint_text,
    cosignature_message, engine_digest, exchange_digest, flat_policy, head_text, proof_text,
    sha256, state_digest,
};
use quorate_replica::{Signatures, Snapshot};
use quorate_service::{Context, Kv, Service as _, State};
use quorate_types::{
    Cosignature, Digest, EntryFacts, Epoch, Exchange, Head, Index, LogItem, Proven, ReplicaId,
    Request, Slot, StableCertificate, StateRecord, UnixMillis,
};
use std::sync::Arc;

const NAME: &str = "dev.localhost";
pub(super) const GENESIS_MS: u64 = 1_760_000_000_000;

pub(super) fn key(role: Role, number: u8) -> SecretKey {
    SecretKey::from_seed(role, &sha256(&[role as u8, number]).0)
}

pub(super) struct Log {
    pub(super) policy: Arc<Policy>,
    /// The exchanges before this entry are gone.
    pub(super) pruned: u64,
    pub(super) state: State,
    pub(super) certificate: Option<Arc<StableCertificate>>,
    service: Layered,
    frontier: Frontier,
    /// The entries from 1 on.
    entries: Vec<(LogItem, Proven)>,
}

impl Log {
    /// Creates a log whose policy has these further lines.
    pub(super) fn new(lines: &str) -> Self {
        let member = |number| {
            let (cosign, log) = (key(Role::Cosign, number), key(Role::Log, number));
            (format!("{NAME}/r{number}"), cosign.public(), log.public())
        };
        let origin = Origin::parse(&format!("{NAME}/quorate/0123456789abcdef/bft")).unwrap();
        let text = flat_policy(&origin, &(0..4).map(member).collect::<Vec<_>>(), 3);
        let text = [ChainRules::NEWEST.policy_line(), lines, &text].concat();
        let policy = Arc::new(Policy::parse(&text).unwrap());
        let service = Layered::new(Box::new(Kv), Vec::new(), policy.clone());
        let mut frontier = Frontier::new();
        frontier.push(Digest::ZERO);
        let (state, entries) = (State::new(), Vec::new());
        Self { policy, pruned: 0, state, certificate: None, service, frontier, entries }
    }

    pub(super) fn size(&self) -> u64 {
        self.frontier.size()
    }

    /// Executes a request once per salt. Each slot takes a quarter of a second.
    pub(super) fn order(&mut self, request: Request) -> Proven {
        if let Some((_, proven)) = self.entries.iter().find(|it| it.1.facts.salt == request.salt) {
            return proven.clone();
        }
        let (index, epoch, salt) = (Index(self.size()), Epoch(0), request.salt);
        let time = UnixMillis(GENESIS_MS + 250 * index.0);
        let mut cx = Context::new(time, index, Digest::ZERO, NAME, &mut self.state);
        let rules = FieldRules { chain: ChainRules::NEWEST, coverage: &Coverage::default() };
        let response = rules.response(&request, self.service.handle(&mut cx, &request));
        let digest = exchange_digest(&salt, &rules.base(NAME, &request, &response).unwrap());
        let record = StateRecord {
            slot: Slot(index.0),
            next_index: index.next(),
            epoch,
            time,
            service: self.state.root(),
            replay: Digest::ZERO,
            engine: engine_digest(&self.policy.digest(), ""),
        };
        let state = state_digest(&record);
        let entry = Entry { index, epoch, time, state, kind: EntryKind::Exchange(digest) };
        let proof = self.certify(&entry, record);
        let exchange = Some(Exchange { request: Arc::new(request), response: response.clone() });
        let proven =
            Proven { response, facts: EntryFacts { index, epoch, time, state, salt }, proof };
        self.entries
            .push((LogItem { entry: entry.text(), exchange, opening: None }, proven.clone()));
        proven
    }

    fn certify(&mut self, entry: &Entry, record: StateRecord) -> String {
        let path = self.frontier.append(&[entry.leaf()]).remove(0);
        let head = Head { size: self.frontier.size(), root: self.frontier.root() };
        let text = head_text(self.policy.origin_text(), &head);
        let message = cosignature_message(&text, entry.time.seconds());
        let cosign = |number: u8| Cosignature {
            replica: ReplicaId(number.into()),
            signature: key(Role::Cosign, number).sign(&message),
        };
        let cosignatures: Vec<_> = (0..3).map(cosign).collect();
        let log = Some((ReplicaId(0), key(Role::Log, 0).sign(text.as_bytes())));
        let checkpoint = checkpoint_text(&self.policy, &head, entry.time, log, &cosignatures);
        let (proof, last_entry) = (proof_text(entry.index, &path, &checkpoint), entry.text());
        let certificate = StableCertificate { head, cosignatures, last_entry, path, record };
        self.certificate = Some(Arc::new(certificate));
        proof
    }

    fn get(&self, index: Index) -> Option<&(LogItem, Proven)> {
        self.entries.get(usize::try_from(index.0.checked_sub(1)?).ok()?)
    }

    pub(super) fn item(&self, index: Index) -> Option<LogItem> {
        let item = self.get(index)?.0.clone();
        Some(LogItem { exchange: item.exchange.filter(|_| index.0 >= self.pruned), ..item })
    }

    pub(super) fn page(&self, from: Index, until: u64) -> Option<FromReplica> {
        let proof = |index| Some(self.get(index)?.1.proof.clone());
        read_entries(from, until, |index| self.item(index), proof)
    }

    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::new(Snapshot {
            certificate: self.certificate.clone().unwrap(),
            frontier: self.frontier.clone(),
            service: self.state.clone(),
            replay: State::new(),
            signatures: Signatures::NONE,
        })
    }
}
