//! `Ordered -> Executed`: the replicated state, and the only code that changes it.
//!
//! Every replica executes the same slots and reaches the same [`StateRecord`]. The same code
//! replays a log after a restart, in state transfer and in an audit. A repeated request changes
//! nothing, so the log alone leads from one state root to the next (rule `log-determines-state`).

mod epoch;
mod read;

use crate::{
    bodies::LARGE_BYTES,
    config::Config,
    epochs::{EpochRules, EpochState, approval},
    outcomes::{
        answers::{self, equals_error},
        deploy,
    },
    pipeline::{
        order::Ordered,
        replay::{ReplayKey, ReplayTable, SIGNED_WINDOW, SeenRequest},
        signatures::Signatures,
    },
};
use quorate_proof::{
    BodyDigests, ChainRules, Entry, EntryKind, FieldRules, Hardening, RequestRules,
    client_signature::expires_s,
    created_s, engine_digest, exchange_digest,
    passing::{CREDENTIALS, FIRST_ANSWER},
    response_content, sha256, state_digest,
};
use quorate_service::{Context, Service, State};
use quorate_types::{
    Asked, Call, Chain, Digest, Epoch, Exchange, Index, Item, LogItem, Request, Response, Slot,
    StateRecord, UnixMillis,
    bug::{Bug, seeded},
};
use std::{fmt, sync::Arc};

/// The replicated state. It is equal at all correct replicas after the same slot.
pub struct Execution {
    service: Box<dyn Service>,
    state: State,
    replay: ReplayTable,
    signatures: Signatures,
    record: StateRecord,
    epoch: EpochState,
    rules: ExecutionRules,
}

/// The settings that execution depends on. They are equal at all replicas.
#[derive(Clone, Debug)]
pub struct ExecutionRules {
    /// The cluster's name, which the service sees as the authority.
    pub authority: String,
    /// The chain's id, which is an input to every request's seed.
    pub chain: Chain,
    /// The rules that the chain follows.
    pub version: ChainRules,
    /// The chain's rules for signed requests.
    pub requests: RequestRules,
    /// The chain's stricter rules.
    pub hardening: Hardening,
    /// The additional headers that proofs cover for this service.
    pub coverage: quorate_proof::Coverage,
    /// SHA-256 of the first policy's text.
    pub policy: Digest,
    /// The chain of policies. Without it, no request ends an epoch.
    pub epochs: Option<Arc<EpochRules>>,
    /// The first agreed time.
    pub genesis: UnixMillis,
    /// The largest body of a response, in bytes.
    pub body_max: usize,
    /// For how many entries the replay table remembers a request.
    pub replay_window: u64,
    /// The most signed requests in the replay table.
    pub replay_signed_max: usize,
    /// Whether the service runs outside the replica, so that execution uses agreed answers.
    pub has_instances: bool,
    /// The operators, of whom a quorum must accept a new version of such a service.
    pub committee: Option<quorate_types::Committee>,
}

impl From<&Config> for ExecutionRules {
    fn from(config: &Config) -> Self {
        Self {
            authority: config.domain.authority().to_owned(),
            chain: config.chain,
            version: config.rules,
            requests: config.requests,
            hardening: config.hardening,
            coverage: config.coverage.clone(),
            policy: config.policy,
            epochs: config.epochs.clone(),
            genesis: config.genesis,
            body_max: config.limits.body_max,
            replay_window: config.limits.replay_window,
            replay_signed_max: config.limits.replay_signed_max,
            has_instances: config.has_instances,
            committee: Some(config.committee),
        }
    }
}

impl ExecutionRules {
    /// The rules for the headers of requests and responses.
    pub(crate) fn headers(&self) -> FieldRules<'_> {
        FieldRules { chain: self.version, coverage: &self.coverage }
    }

    /// Whether a log item's exchange is the one that its entry was made from. The exchange must
    /// hold nothing that the entry does not cover, such as another header or the body of a 204.
    #[must_use]
    pub fn is_valid_exchange(&self, item: &LogItem) -> bool {
        let Ok(entry) = Entry::parse(&item.entry) else { return false };
        match (entry.kind, &item.exchange) {
            (EntryKind::Exchange(digest), Some(exchange)) => self.proves(&digest, exchange),
            (EntryKind::Exchange(_), None) | (_, Some(_)) => false,
            (_, None) => true,
        }
    }

    /// Like [`Self::is_valid_exchange`], for the digest in an entry.
    #[must_use]
    pub fn proves(&self, digest: &Digest, Exchange { request, response }: &Exchange) -> bool {
        let base = self.headers().base(&self.authority, request, response);
        self.covers_all(request, response)
            && base.is_ok_and(|base| exchange_digest(&request.salt, &base) == *digest)
    }

    /// Whether a proof covers all of a request and its response.
    fn covers_all(&self, request: &Request, response: &Response) -> bool {
        let covered = response_content(&request.method, response).len() == response.body.len();
        // Rules V1 log the body of a response to `HEAD` if the replicas themselves gave it.
        let is_own = || {
            answers::is_reserved(request, response)
                || equals_error(request, response, &uncoverable())
        };
        self.requests.check(self.headers(), request).is_ok()
            && self.headers().response(request, response.clone()) == *response
            && (covered || self.version == ChainRules::V1 && request.method == "HEAD" && is_own())
    }
}

/// A slot's results before they are recorded. Only [`Execution`] creates one.
#[derive(Debug)]
pub struct Executed {
    pub(crate) results: Vec<RequestResult>,
    /// Requests that were ordered too late to be executed.
    pub(crate) expired: Vec<Asked>,
    pub(crate) fresh: Vec<Fresh>,
    pub(crate) record: StateRecord,
    /// The root of the replay table.
    pub(crate) table: Digest,
    pub(crate) state: Digest,
    /// The engine's state, if it is known. The log holds only its hash.
    pub(crate) engine: Option<Arc<str>>,
}

/// The results of a slot's items, before the slot has ended.
struct Applied {
    time: UnixMillis,
    results: Vec<RequestResult>,
    expired: Vec<Asked>,
    fresh: Vec<Fresh>,
}

/// A state to roll back to.
pub(crate) struct Savepoint {
    state: State,
    replay: ReplayTable,
    signatures: Signatures,
    record: StateRecord,
    epoch: EpochState,
}

/// The entry that answers one request of a batch.
#[derive(Clone, Debug)]
pub(crate) struct RequestResult {
    pub(crate) request: Arc<Request>,
    pub(crate) index: Index,
    /// Whether this slot created the entry.
    pub(crate) fresh: bool,
}

/// A new entry for the log.
#[derive(Debug)]
pub(crate) struct Fresh {
    pub(crate) kind: EntryKind,
    pub(crate) exchange: Option<Exchange>,
}

/// Where a request's answer comes from.
enum Answers<'a> {
    /// The service runs in this process.
    Service,
    /// The service instances gave these answers, in the order of the calls.
    Given(std::vec::IntoIter<Response>),
    /// There are no answers yet; execution only lists the calls.
    Listed(&'a mut Vec<Call>),
}

/// Why a log does not follow from its own requests.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Diverged {
    /// The first entry that differs.
    pub index: Index,
    /// What differs, in a sentence.
    pub reason: String,
}

impl fmt::Display for Diverged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {}: {}", self.index, self.reason)
    }
}

impl std::error::Error for Diverged {}

impl Execution {
    /// The state before the first slot.
    #[must_use]
    pub fn genesis(mut service: Box<dyn Service>, rules: ExecutionRules) -> Self {
        for (first, policy) in rules.epochs.iter().flat_map(|it| it.policies.later()) {
            service.on_epoch(first, policy.text());
        }
        let mut state = State::new();
        let mut replay =
            ReplayTable::new(rules.version, rules.replay_window, rules.replay_signed_max);
        let signatures = Signatures::NONE;
        let record = StateRecord {
            slot: Slot(0),
            next_index: Index(1),
            epoch: Epoch(0),
            time: rules.genesis,
            service: state.root(),
            replay: signatures.seal(&replay.root()),
            engine: engine_digest(&rules.policy, ""),
        };
        Self { service, state, replay, signatures, record, epoch: EpochState::first(&rules), rules }
    }

    /// Restores the state from a snapshot, whose maps must have the roots that the record names.
    pub fn restore(
        service: Box<dyn Service>,
        rules: ExecutionRules,
        record: StateRecord,
        mut state: State,
        replay: State,
        signatures: Signatures,
    ) -> Result<Self, &'static str> {
        let window = rules.replay_window;
        let signed_max = rules.replay_signed_max;
        let (next_index, time) = rules.last_eviction(&record);
        let mut replay =
            ReplayTable::restore(rules.version, replay, next_index, time, window, signed_max)?;
        let sealed = signatures.seal(&replay.root());
        if state.root() != record.service || sealed != record.replay {
            return Err("a snapshot's maps do not have the roots that its certificate names");
        }
        let epoch = EpochState::restore(&rules, &record, replay.decision())?;
        Ok(Self { service, state, replay, signatures, record, epoch, rules })
    }

    /// The first entry of every log, which names the policy. Call this before executing any slot.
    #[must_use]
    pub fn genesis_entry(&self) -> Entry {
        self.entry(Index(0), EntryKind::Policy(self.rules.policy))
    }

    /// The record of the current state.
    #[must_use]
    pub fn record(&self) -> &StateRecord {
        &self.record
    }

    /// The service's state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The replay table.
    #[must_use]
    pub fn replay(&self) -> &ReplayTable {
        &self.replay
    }

    /// The running hash over the clients' signatures.
    #[must_use]
    pub fn signatures(&self) -> Signatures {
        self.signatures
    }

    /// Saves the current state for [`Self::roll_back`].
    pub(crate) fn savepoint(&self) -> Savepoint {
        Savepoint {
            state: self.state.clone(),
            replay: self.replay.clone(),
            signatures: self.signatures,
            record: self.record,
            epoch: self.epoch.clone(),
        }
    }

    /// Undoes everything since a savepoint.
    pub(crate) fn roll_back(&mut self, to: Savepoint) {
        self.state = to.state;
        self.replay = to.replay;
        self.signatures = to.signatures;
        self.record = to.record;
        self.epoch = to.epoch;
    }

    /// Returns the service, so that another state can use it.
    #[must_use]
    pub fn into_service(self) -> Box<dyn Service> {
        self.service
    }

    /// The calls that the next slot makes to the service instances.
    pub(crate) fn calls(&mut self, ordered: &Ordered) -> Vec<Call> {
        let before = self.savepoint();
        let (calls, _results) = self.list(ordered);
        self.roll_back(before);
        calls
    }

    /// Runs a slot without answers, which never affect which requests are executed. It hashes no
    /// exchange and no root, so only further listing may follow, and then a rollback.
    fn list(&mut self, ordered: &Ordered) -> (Vec<Call>, Vec<RequestResult>) {
        self.replay.expect_rollback();
        let mut calls = Vec::new();
        let mut applied = self.apply_items(ordered, &mut Answers::Listed(&mut calls));
        self.end_slot(applied.time, &mut applied.fresh);
        (calls, applied.results)
    }

    /// Of these slots, which begin with the next one: the first later slot that makes calls, with
    /// them. There is none after a deployment or an epoch's end, where a program may restart.
    pub(crate) fn calls_ahead<'a>(
        &mut self,
        slots: impl Iterator<Item = &'a Ordered>,
    ) -> Option<(Slot, Vec<Call>)> {
        let before = self.savepoint();
        let mut found = None;
        for ordered in slots {
            let (calls, results) = self.list(ordered);
            let mut requests = results.iter().map(|result| &result.request);
            if self.epoch.ending().is_some()
                || requests.any(|request| deploy::is_deployment(self.rules.version, request))
            {
                break;
            }
            if ordered.slot() > before.record.slot.next() && !calls.is_empty() {
                found = Some((ordered.slot(), calls));
                break;
            }
        }
        self.roll_back(before);
        found
    }

    /// Executes the next slot. `answers` are the agreed answers to its calls, if it makes any.
    pub(crate) fn execute_answered(
        &mut self,
        ordered: &Ordered,
        answers: Vec<Response>,
    ) -> Executed {
        match self.rules.has_instances {
            true => self.run(ordered, &mut Answers::Given(answers.into_iter())),
            false => self.run(ordered, &mut Answers::Service),
        }
    }

    fn run(&mut self, ordered: &Ordered, answers: &mut Answers<'_>) -> Executed {
        let Applied { time, results, expired, fresh } = self.apply_items(ordered, answers);
        // The next engine is new, so an end slot leaves it no state.
        let engine =
            if self.epoch.ending().is_some() { Arc::from("") } else { ordered.state().clone() };
        self.record.engine = engine_digest(&self.epoch.policy, &engine);
        Executed { expired, engine: Some(engine), ..self.finish(time, results, fresh) }
    }

    fn apply_items(&mut self, ordered: &Ordered, answers: &mut Answers<'_>) -> Applied {
        self.enter_epoch();
        let proposed = ordered.batch().map_or(UnixMillis(0), |batch| batch.time);
        let mut time = UnixMillis(proposed.0.max(self.record.time.0.saturating_add(1)));
        if seeded(Bug::TimeStandsStill) {
            time = proposed.max(self.record.time);
        }
        let mut results = Vec::new();
        let mut expired = Vec::new();
        let mut fresh = Vec::new();
        for (item, body) in ordered.hashed_items() {
            match item {
                Item::Request(asked) if self.is_expired(asked) => expired.push(asked.clone()),
                Item::Request(asked) => {
                    results.push(self.apply(&asked.request, body, time, answers, &mut fresh));
                }
                // These items do not change the state.
                Item::Outcome(_) | Item::Reference(_) | Item::Strike(..) => {}
                Item::Rejoin(rejoin) => {
                    self.add_entry(EntryKind::Rejoin(rejoin.replica), &mut fresh)
                }
            }
        }
        Applied { time, results, expired, fresh }
    }

    /// Whether the replay table may have forgotten a request since its gateway took it. Execution
    /// skips such a request, and the log does not hold it. A signed request never expires, because
    /// the table remembers it for longer than its signature is valid.
    #[must_use]
    pub fn is_expired(&self, asked: &Asked) -> bool {
        let Asked { request, since } = asked;
        let reached = since.0.saturating_add(self.rules.replay_window);
        request.signature.is_none()
            && self.record.next_index.0 > reached
            && self.find_answer(request).is_none()
    }

    /// The entry that answered the same request before, found by its key or by its salt.
    #[must_use]
    pub fn find_answer(&self, request: &Request) -> Option<Index> {
        self.answers_to(request).next().map(|seen| seen.index)
    }

    /// The entry under the request's key, if it answered the same request.
    pub(crate) fn first_of_key(&self, request: &Request) -> Option<Index> {
        let seen = self.replay.lookup(&ReplayKey::under(self.rules.version, request))?;
        self.is_same(&seen, request).then_some(seen.index)
    }

    /// Whether this request, or a decoy with its salt, was answered.
    pub(crate) fn is_salt_used(&self, request: &Request) -> bool {
        let salted = request.field("idempotency-key").map(|_| ReplayKey::salted(&request.salt));
        let keys = std::iter::once(ReplayKey::under(self.rules.version, request)).chain(salted);
        keys.filter_map(|key| self.replay.lookup(&key)).any(|seen| seen.salt == request.salt)
    }

    /// Whether this attempt was answered. Only a request whose salt is known pays for the hashes.
    pub(crate) fn is_executed(&self, request: &Request) -> bool {
        self.is_salt_used(request) && self.answers_to(request).any(|it| it.salt == request.salt)
    }

    /// The records of the same request, under its key and under its salt.
    fn answers_to(&self, request: &Request) -> impl Iterator<Item = SeenRequest> {
        let [fingerprint, full] =
            self.rules.headers().fingerprints(request, &sha256(&request.body));
        let first = self.replay.lookup(&self.key_of(request, [fingerprint, full]));
        // Fingerprints omit the signer. So the refusal of an unsigned copy must not pass for the
        // answer to a signed request that would be executed.
        let is_due = request.signature.is_some()
            && first.is_none()
            && created_in_window(request, self.record.time);
        let salted =
            if is_due { None } else { self.replay.lookup(&ReplayKey::salted(&request.salt)) };
        first
            .into_iter()
            .chain(salted)
            .filter(move |seen| self.replay.matches(seen, &fingerprint, &full)[1])
    }

    /// The key under which a request with these fingerprints is remembered if it is executed.
    fn key_of(&self, request: &Request, [fingerprint, full]: [Digest; 2]) -> ReplayKey {
        let key = ReplayKey::under(self.rules.version, request);
        if self.rules.hardening < Hardening::V1 || request.field("idempotency-key").is_some() {
            return key;
        }
        let displaced = ReplayKey::displaced(&request.salt, &full);
        let is_decoy = |seen| !self.replay.matches(&seen, &fingerprint, &full)[1];
        // The table forgets the decoy first, so its record alone does not decide.
        let is_displaced = self.replay.lookup(&displaced).is_some()
            || self.replay.lookup(&key).is_some_and(is_decoy);
        if is_displaced { displaced } else { key }
    }

    /// Whether a record is that of the same request. Only a retry pays for the hashes.
    fn is_same(&self, seen: &SeenRequest, request: &Request) -> bool {
        let [fingerprint, full] =
            self.rules.headers().fingerprints(request, &sha256(&request.body));
        self.replay.matches(seen, &fingerprint, &full)[1]
    }

    /// Replays one slot from the log. `items` must be exactly that slot's items.
    ///
    /// # Errors
    /// [`Diverged`] names the first entry that the requests do not lead to. The state is unusable
    /// afterwards.
    pub fn replay_slot(&mut self, items: &[LogItem]) -> Result<Executed, Diverged> {
        let opening = items.last().and_then(|item| item.opening);
        self.replay_items(items, opening.map(|opening| opening.engine), |_| true)
    }

    /// Like [`Self::replay_slot`], with the hash of the engine's state after the slot. The hash is
    /// accepted only if it leads to the state that the entries name. It also refuses a response of
    /// the instances that would keep an audit's instance from executing its request.
    pub fn audit_slot(
        &mut self,
        items: &[LogItem],
        engine: Option<Digest>,
    ) -> Result<Executed, Diverged> {
        let chain = self.rules.version;
        self.replay_items(items, engine, |exchange| !answers::hides_call(chain, exchange))
    }

    /// `may_be_given` judges each response that only the instances can have given.
    fn replay_items(
        &mut self,
        items: &[LogItem],
        engine: Option<Digest>,
        may_be_given: impl Fn(&Exchange) -> bool,
    ) -> Result<Executed, Diverged> {
        let start = self.record.next_index;
        let fail = |at: Index, reason: &str| Diverged { index: at, reason: reason.to_owned() };
        let parse = |(index, item): (u64, &LogItem)| {
            Entry::parse(&item.entry).map_err(|error| fail(Index(index), &error.to_string()))
        };
        let entries = (start.0..).zip(items).map(parse).collect::<Result<Vec<_>, _>>()?;
        if let Some(executed) = self.force_end() {
            return self.agrees(start, &entries, &executed).map(|()| executed);
        }
        self.enter_epoch();
        let time = entries.first().ok_or_else(|| fail(start, "the slot has no entry"))?.time;
        if time <= self.record.time {
            return Err(fail(start, "its time is not after the previous slot's"));
        }
        let mut results = Vec::new();
        let mut fresh = Vec::new();
        for (entry, item) in entries.iter().zip(items) {
            let at = self.record.next_index;
            match (&entry.kind, &item.exchange) {
                // Replay alone would miss a part of a request that affects neither answer nor
                // state.
                (EntryKind::Exchange(_), Some(Exchange { request, response }))
                    if !self.rules.covers_all(request, response) =>
                {
                    return Err(fail(at, "its entry does not cover its whole exchange"));
                }
                (EntryKind::Exchange(_), Some(exchange)) => {
                    let mut answers = match self.rules.has_instances {
                        true => Answers::Given(vec![exchange.response.clone()].into_iter()),
                        false => Answers::Service,
                    };
                    let request = &exchange.request;
                    let body = sha256(&request.body);
                    results.push(self.apply(request, &body, time, &mut answers, &mut fresh));
                    let is_given = matches!(&answers, Answers::Given(left) if left.len() == 0);
                    if is_given && !may_be_given(exchange) {
                        return Err(fail(
                            at,
                            "its request is new, but its response says otherwise",
                        ));
                    }
                }
                (EntryKind::Rejoin(_), None) => self.add_entry(entry.kind, &mut fresh),
                // `finish` adds these, and `agrees` checks their positions.
                (EntryKind::Mark, None) if items.len() == 1 => continue,
                (EntryKind::Policy(_), None) if self.epoch.ending().is_some() => continue,
                _ => return Err(fail(at, "its kind does not match the data stored with it")),
            }
            if self.record.next_index != at.next() {
                return Err(fail(at, "its request had already been answered"));
            }
        }
        let stateless = engine_digest(&self.epoch.policy, "");
        self.record.engine = match engine {
            Some(engine) if self.epoch.ending().is_none() => engine,
            _ => stateless,
        };
        let engine = (self.record.engine == stateless).then(|| Arc::from(""));
        let executed = Executed { engine, ..self.finish(time, results, fresh) };
        self.agrees(start, &entries, &executed)?;
        Ok(executed)
    }

    fn agrees(&self, start: Index, entries: &[Entry], executed: &Executed) -> Result<(), Diverged> {
        for (at, (entry, fresh)) in entries.iter().zip(&executed.fresh).enumerate() {
            let index = Index(start.0.saturating_add(at as u64));
            if entry.kind != fresh.kind {
                return Err(Diverged { index, reason: "the replayed response differs".to_owned() });
            }
            if *entry != self.entry(index, fresh.kind) {
                let reason = format!("the state root is {}, not {}", executed.state, entry.state);
                return Err(Diverged { index, reason });
            }
        }
        if entries.len() != executed.fresh.len() {
            let reason = "the slot has another number of entries".to_owned();
            return Err(Diverged { index: start, reason });
        }
        Ok(())
    }

    fn entry(&self, index: Index, kind: EntryKind) -> Entry {
        let state = state_digest(&self.record);
        Entry { index, epoch: self.record.epoch, time: self.record.time, state, kind }
    }

    /// Adds an entry without an exchange to the slot.
    fn add_entry(&mut self, kind: EntryKind, fresh: &mut Vec<Fresh>) {
        fresh.push(Fresh { kind, exchange: None });
        self.record.next_index = self.record.next_index.next();
    }

    fn finish(
        &mut self,
        time: UnixMillis,
        results: Vec<RequestResult>,
        mut fresh: Vec<Fresh>,
    ) -> Executed {
        self.end_slot(time, &mut fresh);
        self.record.service = self.state.root();
        let table = self.replay.root();
        self.record.replay = self.signatures.seal(&table);
        let record = self.record;
        let state = state_digest(&self.record);
        Executed { results, expired: Vec::new(), fresh, record, table, state, engine: None }
    }

    /// Adds a slot's last entry if it needs one, and forgets what is now too old.
    fn end_slot(&mut self, time: UnixMillis, fresh: &mut Vec<Fresh>) {
        if let Some(decision) = self.epoch.ending() {
            self.add_entry(EntryKind::Policy(decision.approvals.next.digest()), fresh);
            if self.rules.has_instances {
                deploy::drop_acceptances(&mut self.state);
            }
        }
        if fresh.is_empty() {
            self.add_entry(EntryKind::Mark, fresh);
        }
        if self.rules.hardening >= Hardening::V2 {
            let first = Index(self.record.next_index.0 - fresh.len() as u64);
            self.replay.expire_answers(first, [self.record.time, time]);
        }
        self.record.slot = self.record.slot.next();
        self.record.time = time;
        self.replay.evict(self.record.next_index, time);
    }

    /// Executes one request, or finds the entry that answered it before. `body` is the digest of
    /// the request's body.
    fn apply(
        &mut self,
        request: &Arc<Request>,
        body: &Digest,
        time: UnixMillis,
        answers: &mut Answers<'_>,
        fresh: &mut Vec<Fresh>,
    ) -> RequestResult {
        // This ignores the replay table, or a primary could spend the salt and veto its removal.
        if self.epoch.decide(&self.rules, request, time) {
            return self.record_decision(request, body, fresh);
        }
        let [fingerprint, full] = self.rules.headers().fingerprints(request, body);
        let mut key = self.key_of(request, [fingerprint, full]);
        let first = self.replay.lookup(&key);
        let [same, same_credentials] =
            first.map_or([true; 2], |first| self.replay.matches(&first, &fingerprint, &full));
        let reused = !same && !seeded(Bug::ReusedKeyExecutes);
        // The first answer's proof covers other credentials, so this retry gets its own entry.
        let retry_of = match first {
            Some(first) if same && !same_credentials => Some(first.index),
            _ => None,
        };
        let late = first.is_none()
            && !created_in_window(request, time)
            && !seeded(Bug::OldSignatureAccepted);
        let is_salted = reused || late || retry_of.is_some();
        let seen = if is_salted {
            // Record this answer under the salt, so that the key still leads to its first request.
            key = ReplayKey::salted(&request.salt);
            self.replay.lookup(&key)
        } else {
            first
        };
        let again = |seen: &SeenRequest| {
            self.replay.matches(seen, &fingerprint, &full)[1] && !seeded(Bug::RetryExecutesAgain)
        };
        if let Some(seen) = seen.filter(again) {
            return RequestResult { request: request.clone(), index: seen.index, fresh: false };
        }
        let index = self.record.next_index;
        let signed = request.signature.is_some();
        let has_no_room = signed && self.replay.is_full(time);
        let response = match (reused, late, has_no_room, retry_of) {
            (true, ..) => key_reused(),
            (_, true, ..) => signature_outside_window(),
            (.., Some(first)) => self.retry_response(first),
            (_, _, true, _) => replay_table_full(),
            _ => self.serve(request, index, time, answers),
        };
        let response = self.within_slot(request, response, fresh);
        let executed = !(is_salted || has_no_room);
        let is_listing = matches!(answers, Answers::Listed(_));
        let (exchange, digest) = match is_listing {
            true => (Exchange { request: request.clone(), response }, Digest::ZERO),
            false => self.exchange(request, body, response),
        };
        if executed && self.rules.has_instances && !is_listing {
            self.chain(index, &digest);
        }
        // The table never replaces a record. A request refused for lack of room may come again.
        if seen.is_none() && (executed || is_salted) {
            let salt = request.salt;
            let full_fingerprint = if self.rules.version == ChainRules::V1 { digest } else { full };
            // An answer under the salt executed nothing, so the table need not keep it for long.
            let signed = signed && executed;
            let seen = SeenRequest { index, time, salt, fingerprint, full_fingerprint, signed };
            self.replay.insert(key, &seen);
            if executed && self.may_be_repeated(request) {
                self.replay.keep_answer(index, &exchange.response);
            }
        }
        if let Some(signature) = &request.signature {
            self.signatures.add(index, signature);
        }
        fresh.push(Fresh { kind: EntryKind::Exchange(digest), exchange: Some(exchange) });
        self.record.next_index = index.next();
        RequestResult { request: request.clone(), index, fresh: true }
    }

    /// Bounds a slot's responses. A short request may read a large body, and a slot is written and
    /// read as a whole.
    fn within_slot(&self, request: &Request, response: Response, before: &[Fresh]) -> Response {
        let is_bounded = self.rules.version >= ChainRules::V2 && request.method == "GET";
        let earlier = before.iter().flat_map(|it| &it.exchange).map(|it| it.response.body.len());
        if is_bounded
            && response.body.len() > LARGE_BYTES
            && earlier.sum::<usize>() >= SLOT_ANSWERS_BYTES_MAX
        {
            let detail =
                "too many large answers were asked for at once; ask again under another key";
            return Response::problem(503, "answers-too-large", detail)
                .with_field("retry-after", "1");
        }
        response
    }

    /// Whether the same request may come again with other credentials.
    fn may_be_repeated(&self, request: &Request) -> bool {
        self.rules.version >= ChainRules::V2
            && request.field("idempotency-key").is_some()
            && CREDENTIALS.iter().any(|name| request.field(name).is_some())
    }

    /// The response to a retry with other credentials: the first answer, or else its index.
    fn retry_response(&self, first: Index) -> Response {
        let detail = "the request took effect once, in the entry that First-Answer names; ask for \
                      its answer with the credentials of then";
        let gone = || Response::problem(409, "answered-before", detail);
        let answer = self.replay.answer(first).unwrap_or_else(gone);
        answer.with_field(FIRST_ANSWER, first.to_string())
    }

    fn serve(
        &mut self,
        request: &Arc<Request>,
        index: Index,
        time: UnixMillis,
        answers: &mut Answers<'_>,
    ) -> Response {
        if self.rules.has_instances && deploy::is_deployment(self.rules.version, request) {
            return deploy::answer(&mut self.state, request, index, self.epoch.committee);
        }
        // Until the first change this path belongs to the service, as in earlier releases.
        if self.epoch.last().is_some() && approval::is_addressed(request) {
            return approval::undecided();
        }
        let seed = seed(&self.rules.chain, index, request);
        match answers {
            Answers::Service => {}
            // There is one answer per call, because the calls were listed from the same state.
            Answers::Given(answers) => return answers.next().unwrap_or_else(|| Response::new(500)),
            Answers::Listed(calls) => {
                calls.push(Call { index, time, seed, request: request.clone() });
                return Response::new(204);
            }
        }
        self.run_service(request, index, time, seed)
    }

    fn run_service(
        &mut self,
        request: &Request,
        index: Index,
        time: UnixMillis,
        seed: Digest,
    ) -> Response {
        let mut context = Context::new(time, index, seed, &self.rules.authority, &mut self.state);
        let mut response = self.service.handle(&mut context, request);
        if self.rules.version >= ChainRules::V2 {
            response.fields.retain(|(name, _)| !name.eq_ignore_ascii_case(FIRST_ANSWER));
        }
        // Later rules keep the body, to report the length that a `GET` would return.
        let silent = request.method == "HEAD" && self.rules.version == ChainRules::V1;
        if silent || matches!(response.status, 204 | 304) {
            response.body.clear();
        }
        response
    }

    /// Adds an exchange to the hash chain that represents the state of an external service.
    fn chain(&mut self, index: Index, exchange: &Digest) {
        let before = self.state.get(CHAIN).cloned().unwrap_or_default();
        let parts = [&b"quorate-outcomes/1"[..], &before, &index.0.to_be_bytes(), &exchange.0];
        self.state.put(CHAIN, sha256(&parts.concat()).0.to_vec());
    }

    /// The response with its default headers, and the salted digest of the exchange.
    ///
    /// A response that no proof can cover (too long, not ASCII, an interim status) becomes the same
    /// 500 at all replicas. It never halts the chain.
    fn exchange(
        &self,
        request: &Arc<Request>,
        body: &Digest,
        response: Response,
    ) -> (Exchange, Digest) {
        let fits = response.body.len() <= self.rules.body_max;
        let headers = self.rules.headers();
        let response = headers.response(request, response);
        let base = |response: &Response| {
            let content = sha256(response_content(&request.method, response));
            let bodies = BodyDigests { request: *body, response: content };
            headers.hashed_base(&self.rules.authority, request, response, bodies)
        };
        let (response, text) = match base(&response) {
            Ok(text) if fits => (response, text),
            _ => {
                let response = headers.response(request, uncoverable());
                // Admission has measured the request's part of the base, so this one fits. Even if
                // it did not, all replicas would hash the same empty text.
                let text = base(&response).unwrap_or_default();
                (response, text)
            }
        };
        let digest = exchange_digest(&request.salt, &text);
        (Exchange { request: request.clone(), response }, digest)
    }
}

impl fmt::Debug for Execution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Execution").field("record", &self.record).finish_non_exhaustive()
    }
}

/// The key of an external service's hash chain in the service's map.
const CHAIN: &[u8] = b"outcomes";

/// Once a slot's responses have this many bytes, it gives no further large response.
const SLOT_ANSWERS_BYTES_MAX: usize = 256 << 20;

/// The seed that a service sees, as `docs/reference/proof.md` defines it.
#[must_use]
pub fn seed(chain: &Chain, index: Index, request: &Request) -> Digest {
    let index = index.0.to_be_bytes();
    sha256(&[b"quorate-seed/1", &chain.as_bytes()[..], &index, &request.salt.0].concat())
}

fn created_in_window(request: &Request, time: UnixMillis) -> bool {
    let Some(signature) = &request.signature else { return true };
    let created = created_s(signature).unwrap_or(0);
    // Only chains with newer rules admit a signature with `expires`.
    let over = expires_s(signature).is_some_and(|expires| expires < time.seconds());
    created.abs_diff(time.seconds()) <= SIGNED_WINDOW.as_secs() && !over
}

fn uncoverable() -> Response {
    let detail = "the service gave a response that no proof can cover";
    Response::problem(500, "response-not-coverable", detail)
}

pub(crate) fn key_reused() -> Response {
    let detail = "another request was made under this Idempotency-Key";
    Response::problem(422, "idempotency-key-reused", detail)
}

pub(crate) fn signature_outside_window() -> Response {
    let detail = "the signature was created more than 300 s from the agreed time";
    Response::problem(401, "signature-outside-window", detail)
        .with_field("www-authenticate", "Signature")
}

pub(crate) fn replay_table_full() -> Response {
    let detail = "too many signed requests within 600 s; nothing was executed, try again later";
    Response::problem(503, "replay-table-full", detail).with_field("retry-after", "10")
}
