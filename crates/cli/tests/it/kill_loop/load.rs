//! The load: eight clients and a probe, with a record of their requests and responses.

use super::{
    cart::{Orders, shop},
    history::OPERATIONS_MAX,
    keys::{Keys, LastCounter, PendingOperation},
    random::Random,
};
use bytes::Bytes;
use quorate_client::{Answer, Call, Client, Endpoint, Options, ReadAnswer, SendError};
use quorate_proof::{Policy, ReadKind, SentRequest};
use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{task::JoinHandle, time::MissedTickBehavior};

/// How many clients run at a time. The checker would take too long for more.
const CLIENTS: u64 = 8;

/// How often the probe writes.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum number of open probe writes. More would keep a slow machine from catching up.
const PROBES_MAX: usize = 40;

/// The pause between two requests of a client or the probe, under light load.
const LIGHT_LOAD_PAUSE: Duration = Duration::from_millis(400);

/// How long a client retries before it counts a request as unanswered.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

/// A response that a client has verified and may rely on permanently.
#[derive(Clone, Debug)]
pub(crate) struct Acknowledged {
    pub(crate) sent: SentRequest,
    pub(crate) index: u64,
    pub(crate) salt: [u8; 16],
    pub(crate) status: u16,
    /// All headers except the proof.
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Bytes,
}

impl From<Answer> for Acknowledged {
    fn from(response: Answer) -> Self {
        let mut headers = response.response.fields;
        headers.retain(|(name, _)| name != "quorate-proof");
        Self {
            sent: response.sent,
            index: response.verdict.facts.index.0,
            salt: response.verdict.facts.salt.0,
            status: response.response.status,
            headers,
            body: response.response.body,
        }
    }
}

/// A successful write of the probe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Probe {
    pub(crate) sent: Instant,
    pub(crate) done: Instant,
}

/// The kind of requests that clients send.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Workload {
    /// Keys and values.
    Keys,
    /// Shopping carts.
    Carts,
}

/// The state that all clients share.
pub(crate) struct LoadState {
    pub(crate) work: Workload,
    pub(crate) orders: Orders,
    /// The number of no-agreement errors.
    pub(crate) no_agreement_errors: AtomicU64,
    pub(crate) policy: Arc<Policy>,
    pub(crate) gateways: Vec<Endpoint>,
    pub(crate) keys: Keys,
    pub(crate) acknowledged: Mutex<Vec<Acknowledged>>,
    pub(crate) probes: Mutex<Vec<Probe>>,
    /// Responses that must never occur: those without a valid proof, and permanent refusals.
    pub(crate) violations: Mutex<Vec<String>>,
    light_load_from: Mutex<Option<Instant>>,
    stop: AtomicBool,
}

impl LoadState {
    pub(crate) fn new(work: Workload, policy: Arc<Policy>, gateways: Vec<Endpoint>) -> Self {
        Self {
            work,
            orders: Orders::default(),
            no_agreement_errors: AtomicU64::new(0),
            policy,
            gateways,
            keys: Keys::new("", OPERATIONS_MAX),
            acknowledged: Mutex::default(),
            probes: Mutex::default(),
            violations: Mutex::default(),
            light_load_from: Mutex::default(),
            stop: AtomicBool::new(false),
        }
    }

    /// Keeps the full load for this long, and then switches to light load.
    pub(crate) fn keep_full_load(&self, time: Duration) {
        *self.light_load_from.lock().unwrap() = Some(Instant::now() + time);
    }

    /// Waits a moment if the load is light.
    async fn throttle(&self) {
        let from = *self.light_load_from.lock().unwrap();
        if from.is_some_and(|from| from < Instant::now()) {
            tokio::time::sleep(LIGHT_LOAD_PAUSE).await;
        }
    }

    /// Returns a client that tries the gateways in turn, starting with number `first`.
    pub(crate) fn client(&self, first: usize) -> Client {
        let mut gateways = self.gateways.clone();
        gateways.rotate_left(first % self.gateways.len());
        let options = Options {
            attempt: Duration::from_secs(5),
            deadline: Duration::from_secs(20),
            ..Options::default()
        };
        Client::new(self.policy.clone(), gateways, options)
    }

    /// Retries a request with the same key until it gets a verified response.
    pub(crate) async fn send_with_retries(
        &self,
        client: &Client,
        sent: &SentRequest,
    ) -> Option<Acknowledged> {
        let start = Instant::now();
        while start.elapsed() < RETRY_TIMEOUT {
            match client.send_prepared(sent.clone()).await {
                Ok(response) => {
                    let acknowledged = Acknowledged::from(response);
                    push(&self.acknowledged, acknowledged.clone());
                    return Some(acknowledged);
                }
                Err(SendError::NotVerified(failed)) => {
                    push(&self.violations, failed.reason.to_string())
                }
                Err(SendError::Refused(refused))
                    if !matches!(refused.status, 409 | 429 | 503 | 504) =>
                {
                    push(&self.violations, format!("{} {}", refused.status, refused.detail));
                }
                Err(_) => {}
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        None
    }

    /// Returns how many responses the clients got, without probes and no-agreement errors.
    pub(crate) fn answered(&self) -> usize {
        let all = self.acknowledged.lock().unwrap().iter().filter(|it| it.status != 502).count();
        all.saturating_sub(self.probes.lock().unwrap().len())
    }
}

/// The running clients.
pub(crate) struct Load {
    shared: Arc<LoadState>,
    tasks: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts eight clients and the probe on the current runtime.
    pub(crate) fn start(shared: &Arc<LoadState>, seed: u64) -> Self {
        let client = |n| tokio::spawn(run_client(shared.clone(), n, Random::new(seed, n + 1)));
        let mut tasks: Vec<_> = (0..CLIENTS).map(client).collect();
        tasks.push(tokio::spawn(probe(shared.clone())));
        Self { shared: shared.clone(), tasks }
    }

    /// Stops the clients, and waits for their open requests.
    pub(crate) async fn stop(self) {
        self.shared.stop.store(true, Relaxed);
        for task in self.tasks {
            task.await.expect("a client that does not panic");
        }
    }
}

/// Runs one client, which sends one operation at a time.
async fn run_client(shared: Arc<LoadState>, n: u64, mut random: Random) {
    let client = shared.client(usize::try_from(n).unwrap());
    while shared.work == Workload::Carts && !shared.stop.load(Relaxed) {
        shop(&shared, &client, &mut random).await;
    }
    let mut last = LastCounter::default();
    while !shared.stop.load(Relaxed) {
        let pending = shared.keys.draw(&mut random, &mut last);
        if pending.call().method == "GET" && random.below(2) == 0 {
            read_current(&shared, &client, pending, n).await;
            continue;
        }
        let sent = client.prepare(pending.call()).expect("a request that can be sent");
        match shared.send_with_retries(&client, &sent).await {
            Some(response) if response.status == 502 => {
                shared.no_agreement_errors.fetch_add(1, Relaxed);
                shared.keys.record_no_agreement(pending, &response.body);
            }
            Some(response) => {
                shared.keys.record_response(pending, response.status, &response.body, &mut last);
            }
            None => {}
        }
        tokio::time::sleep(Duration::from_millis(20 + random.below(80))).await;
        shared.throttle().await;
    }
}

/// Reads a key without ordering. The history judges the answer like any other.
async fn read_current(shared: &LoadState, client: &Client, pending: PendingOperation, n: u64) {
    let mut gateways = shared.gateways.clone();
    gateways.rotate_left(usize::try_from(n).unwrap() % shared.gateways.len());
    let response = match client.read(&gateways, pending.call(), ReadKind::Current).await {
        Ok(ReadAnswer::Read(read)) => read.response,
        Ok(ReadAnswer::Ordered(answer)) if answer.response.status < 500 => answer.response,
        _ => return shared.keys.withdraw(pending),
    };
    shared.keys.record_response(
        pending,
        response.status,
        &response.body,
        &mut LastCounter::default(),
    );
}

/// Sends a write every 20 ms to each gateway in turn, without waiting for the previous one.
async fn probe(shared: Arc<LoadState>) {
    let clients: Vec<_> = (0..shared.gateways.len()).map(|first| shared.client(first)).collect();
    let mut interval = tokio::time::interval(PROBE_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut writes: Vec<JoinHandle<()>> = Vec::new();
    for n in 0.. {
        interval.tick().await;
        shared.throttle().await;
        if shared.stop.load(Relaxed) {
            break;
        }
        if writes.iter().filter(|write| !write.is_finished()).count() >= PROBES_MAX {
            continue;
        }
        let (shared, client) = (shared.clone(), clients[n % clients.len()].clone());
        writes.push(tokio::spawn(async move {
            let sent = Instant::now();
            let call = match shared.work {
                Workload::Keys => {
                    Call { method: "PUT".into(), ..Call::get(format!("/kv/p{}", n % 8), "?") }
                }
                Workload::Carts => Call::get("/cart/items".to_owned(), "?"),
            };
            match client.send(call).await {
                Ok(response) if response.response.status == 502 => {
                    shared.no_agreement_errors.fetch_add(1, Relaxed);
                }
                Ok(response) => {
                    push(&shared.probes, Probe { sent, done: Instant::now() });
                    push(&shared.acknowledged, response.into());
                }
                Err(SendError::NotVerified(failed)) => {
                    push(&shared.violations, failed.reason.to_string())
                }
                Err(_) => {}
            }
        }));
    }
    for write in writes {
        write.await.expect("a probe that does not panic");
    }
}

/// Appends to a shared list.
pub(crate) fn push<T>(list: &Mutex<Vec<T>>, item: T) {
    list.lock().unwrap_or_else(PoisonError::into_inner).push(item);
}
