//! An in-memory base layer: one slot per request, with real signatures by three of four replicas.

use crate::programs::{Files, Program};
use quorate_crypto::{Role, SecretKey};
use quorate_proof::{
    ChainRules, Coverage, Entry, EntryKind, FieldRules, Frontier, Policy, checkpoint_text,
    cosignature_message, exchange_digest, flat_policy, head_text,
    origin::Origin,
    proof_text,
    receipt::{BatchProof, LayerMember, layer_lines},
    sha256, signature_base, signature_params,
};
use quorate_rollup::{
    Layered,
    derive::{derive, executed_batch, is_disputed, queued_request, resolve_dispute},
    layer::{LayerState, Step},
    layered::ProgramLayer,
    message::{BATCH_BYTES_MAX, BaseAnswer, Batch, PREFIX, SignedStep},
    port::DerivedRecords,
};
use quorate_service::{Context, Kv, Service as _, State, drive};
use quorate_types::{
    Acceptance, Call, ClientSignature, Cosignature, DEPLOY_PATH, Digest, EntryFacts, Epoch,
    Exchange, Head, Index, ReplicaId, Request, Response, Salt, Signature, UnixMillis, Wire as _,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, Mutex},
};

/// NAME/quorate/CHAIN/MODEL of every test.
pub(crate) const ORIGIN: &str = "dev.localhost/quorate/0123456789abcdef/bft";

/// The agreed time at which the chain begins.
const GENESIS: u64 = 1_760_000_000_000;

/// Returns a key that is the same in every run.
pub(crate) fn key(role: Role, number: u8) -> SecretKey {
    static KEYS: Mutex<BTreeMap<[u8; 2], SecretKey>> = Mutex::new(BTreeMap::new());
    let name = [role as u8, number];
    let make = || SecretKey::from_seed(role, &sha256(&name).0);
    KEYS.lock().unwrap().entry(name).or_insert_with(make).clone()
}

/// Signs a request as a client at this time. Clients 0 and 1 are the sequencers.
pub(crate) fn signed(mut request: Request, client: u8, time: UnixMillis) -> Request {
    let key = key(Role::Client, client);
    if request.field("idempotency-key").is_none() {
        request.fields.push(("idempotency-key".to_owned(), format!("\"{:032}\"", time.0)));
    }
    let params = signature_params(time.seconds(), &key.public());
    let mut signature =
        ClientSignature { key: key.public(), params, signature: Signature([0; 64]) };
    let base = signature_base(&request, "dev.localhost", &signature).unwrap();
    signature.signature = key.sign(base.as_bytes());
    Request { signature: Some(signature), ..request }
}

pub(crate) fn sequencers() -> Vec<LayerMember> {
    let sequencer = |number| LayerMember {
        name: format!("s{number}"),
        key: key(Role::Client, number).public(),
    };
    (0..2).map(sequencer).collect()
}

/// The key window of [`TestBase::with_small_window`].
pub(crate) const SMALL_WINDOW: u64 = 24;

/// Returns the policy of four replicas and two sequencers.
pub(crate) fn policy() -> Policy {
    policy_with("")
}

fn policy_with(line: &str) -> Policy {
    let keys: Vec<_> = (0..4)
        .map(|number| {
            let (cosign, log) = (key(Role::Cosign, number), key(Role::Log, number));
            (format!("dev.localhost/r{number}"), cosign.public(), log.public())
        })
        .collect();
    let text = flat_policy(&Origin::parse(ORIGIN).unwrap(), &keys, 3);
    let comments = ChainRules::NEWEST.policy_line().to_owned() + &layer_lines(&sequencers());
    Policy::parse(&(comments + line + &text)).unwrap()
}

pub(crate) struct TestBase {
    service: Layered,
    /// Layer 2 and the instance behind it, if the service is a program.
    pub(crate) hosted: Option<(ProgramLayer, Program)>,
    /// The files of the last switch, with the layer and the first entry after it.
    kept: (Files, Vec<u8>, Index),
    /// Whether the instances agree on no answer to the next batch.
    pub(crate) disputes: bool,
    /// Whether the replicas run a build that cannot decode the step `Upgrade`.
    pub(crate) is_old_build: bool,
    /// The state in the last answer to a message.
    pub(crate) layer: LayerState,
    pub(crate) state: State,
    pub(crate) policy: Arc<Policy>,
    pub(crate) time: UnixMillis,
    later: Option<(Index, Arc<Policy>)>,
    log: Frontier,
    exchanges: BTreeMap<u64, (Exchange, BatchProof)>,
}

impl TestBase {
    pub(crate) fn new(is_program: bool) -> Self {
        static POLICY: LazyLock<Arc<Policy>> = LazyLock::new(|| Arc::new(policy()));
        Self::with_policy(&POLICY, is_program)
    }

    /// Creates a chain that remembers keys for [`SMALL_WINDOW`] positions, and as many signed keys.
    pub(crate) fn with_small_window(is_program: bool) -> Self {
        static POLICY: LazyLock<Arc<Policy>> = LazyLock::new(|| {
            let line = format!("# quorate-replay-table/1 {SMALL_WINDOW} {SMALL_WINDOW}\n");
            Arc::new(policy_with(&line))
        });
        Self::with_policy(&POLICY, is_program)
    }

    /// Creates a chain whose program takes a checkpoint after this many positions.
    pub(crate) fn with_checkpoints(positions: u64) -> Self {
        Self::with_policy(
            &Arc::new(policy_with(&format!("# quorate-layer2-checkpoints/1 {positions}\n"))),
            true,
        )
    }

    /// Creates a chain whose policy has this line too.
    pub(crate) fn with_line(line: &str) -> Self {
        Self::with_policy(&Arc::new(policy_with(line)), false)
    }

    /// Returns the newest state that a sequencer can install, and the first entry after it.
    pub(crate) fn snapshot(&self) -> (State, Index, Files) {
        let (files, saved, next) = self.kept.clone();
        match self.hosted {
            Some(_) => (ProgramLayer::saved_state(&saved).unwrap_or_default(), next, files),
            None => (self.state.clone(), Index(self.size()), files),
        }
    }

    /// Orders the acceptance that decides on a version whose digest repeats this byte.
    pub(crate) fn deploy(&mut self, now: u64, version: u8) {
        let acceptance = Acceptance {
            replica: ReplicaId(0),
            deployment: version.into(),
            version: Digest([version; 32]),
            serial: 0,
            signature: Signature([0; 64]),
        };
        self.order(now, acceptance.into_request(Salt([version; 16])));
    }

    fn with_policy(policy: &Arc<Policy>, is_program: bool) -> Self {
        let mut log = Frontier::new();
        log.push(Digest::ZERO);
        Self {
            service: Layered::new(Box::new(Kv), sequencers(), policy.clone()),
            hosted: is_program.then(|| {
                (
                    ProgramLayer::new(Coverage::default(), sequencers(), policy.clone()),
                    Program::new(2),
                )
            }),
            kept: (Files::default(), Vec::new(), Index(1)),
            disputes: false,
            is_old_build: false,
            layer: LayerState::default(),
            state: State::new(),
            policy: policy.clone(),
            time: UnixMillis(GENESIS),
            later: None,
            log,
            exchanges: BTreeMap::new(),
        }
    }

    /// Orders a request in a slot of its own, `now` milliseconds after genesis.
    pub(crate) fn order(&mut self, now: u64, request: Request) -> (Response, BatchProof) {
        self.time = UnixMillis((GENESIS + now).max(self.time.0 + 1));
        if self.log.size().is_multiple_of(3) {
            // A restarted replica has only the replicated state.
            self.service = Layered::new(Box::new(Kv), sequencers(), self.policy.clone());
        }
        if let Some((first, policy)) = &self.later {
            self.service.on_epoch(*first, policy.text());
            self.hosted.iter_mut().for_each(|it| it.0.on_epoch(*first, policy));
        }
        let index = Index(self.log.size());
        let seed = Digest::ZERO;
        let mut cx = Context::new(self.time, index, seed, "dev.localhost", &mut self.state);
        let mut response = match &mut self.hosted {
            Some((hosted, _)) if request.path == DEPLOY_PATH => {
                hosted.add_deployment(index, &request);
                Response::new(200)
            }
            Some((hosted, program)) => {
                let call = Call { index, time: self.time, seed, request: request.clone().into() };
                let response = program.execute(hosted.begin(&call, false));
                if let Some(switch) = hosted.switch().filter(|switch| switch.slot_time == self.time)
                {
                    self.kept =
                        (program.switch(switch.next, switch.version), hosted.save(), index.next());
                    *program = Program::resume(2, &self.kept.0);
                    assert!(hosted.load(&self.kept.1));
                }
                response
            }
            None => self.service.handle(&mut cx, &request),
        };
        if request.path.ends_with("/batch") && std::mem::take(&mut self.disputes) {
            response = Response::problem(502, "copies-disagree", "");
        }
        let coverage = Coverage::default();
        let fields = FieldRules { chain: ChainRules::NEWEST, coverage: &coverage };
        let response = fields.response(&request, response);
        let exchange = fields.base("dev.localhost", &request, &response).unwrap();
        let digest = exchange_digest(&request.salt, &exchange);
        let state = Digest::ZERO;
        let (epoch, time) = (Epoch(0), self.time);
        let entry = Entry { index, epoch, time, state, kind: EntryKind::Exchange(digest) };
        let path = self.log.append(&[entry.leaf()]).remove(0);
        // Signing takes most of a seed's time, and sequencers verify only the proofs of batches.
        let is_batch = request.path.ends_with("/batch");
        let proof = if is_batch { self.prove(&entry, &path) } else { String::new() };
        let facts = EntryFacts { index, epoch, time, state, salt: request.salt };
        let answer = String::from_utf8_lossy(&response.body).into_owned();
        let proof = BatchProof { facts, exchange, answer, proof };
        let logged = Exchange { request: Arc::new(request), response: response.clone() };
        self.exchanges.insert(index.0, (logged, proof.clone()));
        (response, proof)
    }

    /// Returns the batch that a proof covers.
    pub(crate) fn batch(&self, proof: &BatchProof) -> Batch {
        executed_batch(&self.exchanges[&proof.facts.index.0].0).unwrap()
    }

    /// Begins an epoch whose policy has `new` in the place of `old`.
    pub(crate) fn change_policy(&mut self, old: &str, new: &str) -> Arc<Policy> {
        let policy = Arc::new(Policy::parse(&self.policy.text().replace(old, new)).unwrap());
        self.later = Some((Index(self.size()), policy.clone()));
        policy
    }

    /// The number of entries in the log.
    pub(crate) fn size(&self) -> u64 {
        self.log.size()
    }

    fn prove(&self, entry: &Entry, path: &[Digest]) -> String {
        let head = Head { size: self.log.size(), root: self.log.root() };
        let text = head_text(ORIGIN, &head);
        let message = cosignature_message(&text, entry.time.seconds());
        let cosignatures: Vec<_> = (0..3)
            .map(|number| Cosignature {
                replica: ReplicaId(number.into()),
                signature: key(Role::Cosign, number).sign(&message),
            })
            .collect();
        let log = (ReplicaId(0), key(Role::Log, 0).sign(text.as_bytes()));
        let checkpoint = checkpoint_text(&self.policy, &head, entry.time, Some(log), &cosignatures);
        proof_text(entry.index, path, &checkpoint)
    }

    /// Orders a message of layer 2.
    pub(crate) fn post(&mut self, now: u64, path: &str, body: &[u8]) -> (BaseAnswer, BatchProof) {
        assert!(body.len() <= BATCH_BYTES_MAX, "a gateway refuses {} bytes forever", body.len());
        let is_upgrade = |signed: SignedStep| matches!(signed.step, Step::Upgrade(_));
        let is_unknown =
            self.is_old_build && SignedStep::from_wire(body, 4096).is_ok_and(is_upgrade);
        let body = if is_unknown { &[] } else { body };
        let mut request = drive::request("POST", &format!("{PREFIX}{path}"), body.to_vec());
        request.salt = Salt(std::array::from_fn(|at| sha256(body).0[at]));
        let (response, proof) = self.order(now, request);
        if response.status == 502 {
            return self.post(now, path, body);
        }
        assert_eq!(response.status, 200, "every message has an answer");
        let text = std::str::from_utf8(&response.body).unwrap();
        let answer = BaseAnswer::parse(text).expect("the answer is well-formed");
        self.layer = answer.layer.clone();
        (answer, proof)
    }

    /// Orders a step that one sequencer signed in the current term.
    pub(crate) fn step(&mut self, now: u64, sequencer: u8, step: Step, next: u64) -> BaseAnswer {
        let (term, chain) = (self.layer.term, self.layer.chain);
        let mut signed = SignedStep { step, sequencer, term, next, chain, signatures: Vec::new() };
        let signature = key(Role::Client, sequencer).sign(signed.text(ORIGIN).as_bytes());
        signed.signatures.push((sequencer, signature));
        self.post(now, "step", &signed.to_wire()).0
    }

    /// Returns the exchange in an entry.
    pub(crate) fn exchange(&self, entry: Index) -> Option<Exchange> {
        self.exchanges.get(&entry.0).map(|(exchange, _)| exchange.clone())
    }

    /// Fetches a waiting forced request.
    pub(crate) fn forced(&mut self, now: u64, entry: Index) -> Option<Request> {
        let path = format!("{PREFIX}forced/{entry}");
        let request = signed(drive::request("GET", &path, ""), 0, self.time);
        let (response, _) = self.order(now, request);
        let read = |response: &Response| {
            quorate_types::Wire::from_wire(&response.body, response.body.len()).ok()
        };
        (response.status == 200).then(|| read(&response)).flatten()
    }

    /// Returns the records that were executed in `from` and later.
    pub(crate) fn read(&mut self, from: Index) -> Vec<DerivedRecords> {
        let mut entries: Vec<_> = self
            .exchanges
            .range(from.0..)
            .map(|(index, logged)| (*index, logged.clone()))
            .collect();
        for (index, (exchange, _)) in
            entries.iter_mut().filter(|(_, logged)| is_disputed(&logged.0))
        {
            let (reply, _) =
                self.order(0, drive::request("GET", &format!("{PREFIX}entry/{index}"), ""));
            *exchange = resolve_dispute(exchange, &String::from_utf8_lossy(&reply.body));
        }
        let forced = |entry: Index| {
            let (exchange, _) = self.exchanges.get(&entry.0)?;
            queued_request(exchange)
        };
        let derived = entries.iter().flat_map(|(index, (exchange, proof))| {
            derive(Index(*index), exchange, forced, Some(proof.clone()))
        });
        derived.collect()
    }
}
