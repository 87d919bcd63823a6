//! Plays a replica for its host: it orders requests, and logs the host's answers as agreed.
//!
//! No sequencer runs, so every record is a forced request that the replicas execute themselves.

use crate::{
    TIMEOUT,
    site::{BODY_MAX, GENESIS, NAME, Site, call_rules, request},
};
use quorate_client::Endpoint;
use quorate_crypto::{Role, SecretKey};
use quorate_host::{
    CallHistory, Host, HostParts, InstanceState, ResetMethod, ReviewPlan, ServiceInstance,
    Unbatcher,
};
use quorate_ledger::{Log, MemoryDisk, Owner};
use quorate_proof::{
    ChainRules, Coverage, Entry, EntryKind, Origin, Policy, PolicyChain, flat_policy,
    receipt::{LayerMember, layer_lines},
    with_defaults,
};
use quorate_replica::{ExecutionRules, differing_answer, execute::seed};
use quorate_rollup::{
    layer::SLOT_MS_MAX,
    message::{OVERDUE_HEADER, PREFIX},
    rules::LayerRules,
};
use quorate_store::states::PackedState;
use quorate_types::{
    Acceptance, Call, Chain, Digest, Epoch, Exchange, FaultModel, Index, LogItem, Opening,
    ReplicaId, Request, Response, Salt, Signature, Slot, UnixMillis,
};
use std::{
    sync::{
        Arc,
        mpsc::{Receiver, channel},
    },
    thread::sleep,
    time::{Duration, Instant},
};

/// More slots than a forced request waits.
const SLOTS_MAX: usize = 200;

/// What a host tells its replica.
enum Notice {
    Answered(Vec<Option<Response>>),
    Returned(Slot),
}

pub(crate) struct Replica {
    host: Host,
    pub(crate) site: Site,
    /// The agreed time of the slot that executed position 1.
    pub(crate) switch_time: UnixMillis,
    policy: Policy,
    log: Log<MemoryDisk>,
    /// The logged items, each of which is a slot.
    items: Vec<LogItem>,
    notices: Receiver<Notice>,
    records: u64,
}

fn chain() -> Chain {
    Chain::parse("5f2c9a17d0e84b63").unwrap()
}

fn policy(checkpoint_positions: Option<u64>) -> Policy {
    let key = |role: Role, id: u8| SecretKey::from_seed(role, &[id + 16 * role as u8; 32]).public();
    let origin = Origin { name: NAME.to_owned(), chain: chain(), model: FaultModel::Bft };
    let replicas: Vec<_> =
        (0..4).map(|i| (format!("r{i}"), key(Role::Cosign, i), key(Role::Log, i))).collect();
    let sequencers = [0, 1].map(|i| LayerMember { name: format!("s{i}"), key: key(Role::Vote, i) });
    let rules = LayerRules { version_max: None, checkpoint_positions };
    let text = flat_policy(&origin, &replicas, 3) + &layer_lines(&sequencers) + &rules.lines();
    Policy::parse(&text).unwrap()
}

fn rules() -> ExecutionRules {
    ExecutionRules {
        authority: NAME.to_owned(),
        chain: chain(),
        version: ChainRules::NEWEST,
        requests: quorate_proof::RequestRules::None,
        hardening: quorate_proof::Hardening::V1,
        coverage: Coverage::default(),
        policy: Digest([3; 32]),
        genesis: GENESIS,
        body_max: BODY_MAX,
        replay_window: 100,
        replay_signed_max: 100,
        has_instances: true,
        epochs: None,
        committee: quorate_types::Committee::new(4, quorate_types::FaultModel::Bft).ok(),
    }
}

fn time_of(index: u64) -> UnixMillis {
    UnixMillis(GENESIS.0 + index * SLOT_MS_MAX)
}

fn item(index: u64, exchange: Option<Exchange>) -> LogItem {
    let digest = Digest([1; 32]);
    let slot = Slot(index);
    let time = time_of(index);
    let kind = if exchange.is_some() { EntryKind::Exchange(digest) } else { EntryKind::Mark };
    let entry = Entry { index: Index(index), epoch: Epoch(0), time, state: digest, kind };
    let opening = Opening { slot, service: digest, table: digest, engine: digest };
    LogItem { entry: entry.text(), exchange, opening: (index > 0).then_some(opening) }
}

impl Replica {
    /// Starts the first replica of a new chain.
    pub(crate) fn start(site: Site, checkpoint_positions: Option<u64>) -> Self {
        Self::with_log(site, policy(checkpoint_positions), vec![item(0, None)])
    }

    /// Starts another replica, which has the same log and no state.
    pub(crate) fn replay_at(&self, site: Site) -> Self {
        Self::with_log(site, self.policy.clone(), self.items.clone())
    }

    pub(crate) fn restart(self) -> Self {
        let Self { host, site, policy, items, .. } = self;
        drop(host);
        Self::with_log(site, policy, items)
    }

    fn with_log(site: Site, policy: Policy, items: Vec<LogItem>) -> Self {
        let owner = Owner { chain: chain(), replica: ReplicaId(0) };
        let mut log = Log::open(MemoryDisk::new(), owner).unwrap().log;
        log.append(&items).unwrap();
        let (sender, notices) = channel();
        let returns = sender.clone();
        let wait_max = Duration::from_millis(200);
        let data_dir = site.path("data");
        let host = Host::start(
            HostParts {
                // The program gets its port when it starts.
                instance: ServiceInstance::new(
                    Endpoint::parse("127.0.0.1:0").unwrap(),
                    call_rules(),
                ),
                layer2: Unbatcher::of(&PolicyChain::of(policy.clone()).unwrap(), &call_rules()),
                history: CallHistory { reader: log.reader(), rules: rules() },
                reset: Some(ResetMethod::Program(Box::new(site.plan()))),
                snapshots: None,
                review: ReviewPlan {
                    policy: policy.clone(),
                    epochs: Default::default(),
                    quorum: 3,
                    wait_max,
                    data_dir,
                },
                read_routes: Vec::new(),
                is_at_genesis: items.len() == 1,
                on_answers: Arc::new(move |_, answers| _ = sender.send(Notice::Answered(answers))),
                on_return: Arc::new(move |back| _ = returns.send(Notice::Returned(back.slot))),
            },
            (),
        );
        let host = host.unwrap();
        Self { host, site, switch_time: GENESIS, policy, log, items, notices, records: 0 }
    }

    fn append(&mut self, request: Arc<Request>, response: Response) {
        let item = item(self.log.size(), Some(Exchange { request, response }));
        self.log.append(std::slice::from_ref(&item)).unwrap();
        self.items.push(item);
        self.host.on_log_grown();
    }

    /// Orders a request in a slot of its own, and returns the instance's answer.
    fn order(&mut self, method: &str, path: &str) -> Option<Response> {
        let index = Index(self.log.size());
        let slot = Slot(self.log.size());
        let request = Arc::new(request(method, path, index.0));
        let time = time_of(index.0);
        let seed = seed(&chain(), index, &request);
        self.host.call(slot, Arc::new(vec![Call { index, time, seed, request: request.clone() }]));
        let answer = loop {
            match self.notices.recv_timeout(TIMEOUT).unwrap() {
                Notice::Answered(mut answers) => break answers.remove(0),
                Notice::Returned(slot) => self.host.resume(slot, true),
            }
        };
        let detail = "too few of the service's instances answered; the request counts as not \
                      executed";
        let silent = Response::problem(502, "copies-silent", detail);
        let response = with_defaults(silent, &Coverage::default());
        let unanswered = Exchange { request: request.clone(), response };
        let agreed = answer.clone().and_then(|it| differing_answer(&rules(), it, &unanswered));
        self.append(request, agreed.unwrap_or(unanswered.response));
        self.host.on_agreed(slot, answer.is_some());
        if answer.as_ref().is_some_and(|it| it.field(OVERDUE_HEADER).is_some()) {
            self.records += 1;
            if self.records == 2 {
                self.switch_time = time;
            }
        }
        answer
    }

    /// Orders a request that only moves the layer's clock.
    pub(crate) fn tick(&mut self) -> Option<Response> {
        self.order("GET", &format!("{PREFIX}answer/none"))
    }

    /// Forces a request into layer 2, and returns the body of its answer.
    pub(crate) fn force(&mut self) -> String {
        let queued = self.order("POST", "/").expect("queuing a request needs no program");
        let path = queued.field("location").unwrap();
        let is_final = |it: &Response| it.status != 202;
        let answer = (0..SLOTS_MAX).find_map(|_| self.order("GET", path).filter(is_final));
        String::from_utf8_lossy(&answer.expect("the request is still waiting").body).into()
    }

    /// Logs the decision on a version, and moves the clock until its record is executed.
    pub(crate) fn deploy(&mut self, version: Digest) {
        let replica = ReplicaId(0);
        let signature = Signature([0; 64]);
        let serial = self.log.size();
        let acceptance = Acceptance { replica, deployment: 1, version, serial, signature };
        self.append(Arc::new(acceptance.into_request(Salt([9; 16]))), Response::new(200));
        let is_record = |it: Response| it.field(OVERDUE_HEADER).is_some();
        assert!((0..SLOTS_MAX).any(|_| is_record(self.tick().expect("a tick needs no program"))));
        assert!(self.tick().is_some());
        assert_eq!(self.host.metrics().version(), Some(version));
    }

    /// Waits until the instance has executed the log, and has this problem or is in step.
    pub(crate) fn wait_for(&self, code: Option<&str>) {
        let deadline = Instant::now() + TIMEOUT;
        let metrics = self.host.metrics();
        let next = Index(self.log.size());
        let state = match code {
            Some(_) => InstanceState::Restoring { next },
            None => InstanceState::InStep { next },
        };
        while (metrics.state(), metrics.problem().map(|it| it.code)) != (state, code) {
            assert!(Instant::now() < deadline, "{:?}: {:?}", metrics.state(), metrics.problem());
            sleep(Duration::from_millis(5));
        }
    }

    /// Returns the newest packed state.
    pub(crate) fn packed(&self) -> (PackedState, Vec<u8>) {
        let states = self.site.states();
        states.pack_newest().unwrap();
        let state = *states.offered().last().unwrap();
        (state, states.read_part(&state, 0, state.bytes).unwrap())
    }
}
