use super::*;
use crate::{
    CallHistory, CallRules, InstanceSnapshotPlan, InstanceSnapshots, InstanceState, ReviewPlan,
    ServiceInstance,
    fake::{Behaviour, FakeInstance, ok},
};
use quorate_client::{Endpoint, Url};
use quorate_ledger::{Log, MemoryDisk, Owner};
use quorate_proof::{Coverage, Entry, EntryKind, delivery::SILENT_DETAIL, with_defaults};
use quorate_replica::instance::Return;
use quorate_types::{
    Chain, Digest, EntryFacts, Epoch, Exchange, Index, LogItem, Proven, ReplicaId, Request,
    Response, Salt, UnixMillis,
};
use std::{
    cell::Cell,
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

mod ahead;
mod differences;
mod returning;
mod shed;
mod snapshots;

const TIME: UnixMillis = UnixMillis(1_763_658_123_456);

/// Long enough for a machine that is also compiling.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A log, and a host that reads it.
struct Fixture {
    log: Log<MemoryDisk>,
    host: Host,
    answers: UnboundedReceiver<(Slot, Vec<Option<Response>>)>,
    returns: UnboundedReceiver<Return>,
    data: tempfile::TempDir,
}

thread_local! {
    /// The call timeout of the hosts that this test starts.
    static CALL_TIMEOUT: Cell<Duration> = const { Cell::new(Duration::from_secs(30)) };
    static BODY_MAX: Cell<usize> = const { Cell::new(1000) };
}

/// Shortens the call timeout, for a test that waits for it.
fn expect_timeouts() {
    CALL_TIMEOUT.set(Duration::from_millis(300));
}

fn chain() -> Chain {
    Chain::parse("5f2c9a17d0e84b63").unwrap()
}

fn replica_rules() -> quorate_replica::ExecutionRules {
    quorate_replica::ExecutionRules {
        authority: "shop.example".to_owned(),
        chain: chain(),
        version: quorate_proof::ChainRules::NEWEST,
        requests: quorate_proof::RequestRules::None,
        hardening: quorate_proof::Hardening::V1,
        coverage: Coverage::default(),
        policy: Digest([3; 32]),
        genesis: TIME,
        body_max: BODY_MAX.get(),
        replay_window: 100,
        replay_signed_max: 100,
        has_instances: true,
        epochs: None,
        committee: quorate_types::Committee::new(4, quorate_types::FaultModel::Bft).ok(),
    }
}

/// Returns a `POST`, or a `GET` for `/read`.
fn request(path: &str) -> Arc<Request> {
    Arc::new(Request {
        method: if path == "/read" { "GET" } else { "POST" }.to_owned(),
        path: path.to_owned(),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: "".into(),
        salt: Salt([7; 16]),
        signature: None,
    })
}

fn item(index: u64, exchange: Option<(&str, Response)>) -> LogItem {
    let kind = match &exchange {
        Some(_) => EntryKind::Exchange(Digest([1; 32])),
        None => EntryKind::Mark,
    };
    let entry =
        Entry { index: Index(index), epoch: Epoch(0), time: TIME, state: Digest([2; 32]), kind };
    let exchange = exchange.map(|(path, response)| Exchange {
        request: request(path),
        response: with_defaults(response, &Coverage::default()),
    });
    LogItem { entry: entry.text(), exchange, opening: None }
}

fn text_response(body: &str) -> Response {
    Response::new(200).with_body("text/plain", body.to_owned())
}

fn call(index: u64, path: &str) -> Call {
    let request = request(path);
    let seed = quorate_replica::execute::seed(&chain(), Index(index), &request);
    Call { index: Index(index), time: TIME, seed, request }
}

impl Fixture {
    /// Starts a host for the instance at `address`, on a log with genesis and these exchanges.
    fn new(
        address: &str,
        reset: Option<ResetMethod>,
        fresh: bool,
        history: &[(&str, Response)],
    ) -> Self {
        Self::with_snapshots(address, reset, None, fresh, history)
    }

    /// Like [`Self::new`], with snapshots of the instance's state.
    fn with_snapshots(
        address: &str,
        reset: Option<ResetMethod>,
        snapshots: Option<InstanceSnapshots<MemoryDisk>>,
        fresh: bool,
        history: &[(&str, Response)],
    ) -> Self {
        let owner = Owner { chain: chain(), replica: ReplicaId(2) };
        let mut log = Log::open(MemoryDisk::new(), owner).unwrap().log;
        log.append(&[item(0, None)]).unwrap();
        let rules = CallRules {
            authority: "shop.example".to_owned(),
            public_urls: Vec::new(),
            epochs: Default::default(),
            chain: quorate_proof::ChainRules::NEWEST,
            coverage: Coverage::default(),
            volatile: Vec::new(),
            canonical_json: false,
            body_max: BODY_MAX.get(),
            call_timeout: CALL_TIMEOUT.get(),
            reserved_paths: Vec::new(),
            hardening: quorate_proof::Hardening::V1,
        };
        let (sender, answers) = unbounded_channel();
        let (returned, returns) = unbounded_channel();
        for (index, (path, response)) in (1..).zip(history) {
            log.append(&[item(index, Some((path, response.clone())))]).unwrap();
        }
        let history = CallHistory { reader: log.reader(), rules: replica_rules() };
        let data = tempfile::tempdir().unwrap();
        let host = Host::start(
            HostParts {
                layer2: None,
                instance: ServiceInstance::new(Endpoint::parse(address).unwrap(), rules),
                history,
                reset,
                snapshots,
                review: differences::plan(data.path()),
                read_routes: Vec::new(),
                is_at_genesis: fresh,
                on_answers: Arc::new(move |slot, answers| {
                    let _ = sender.send((slot, answers));
                }),
                on_return: Arc::new(move |back| _ = returned.send(back)),
            },
            (),
        );
        Self { log, host: host.unwrap(), answers, returns, data }
    }

    fn record(&mut self, path: &str, response: Response) {
        let index = self.log.size();
        self.log.append(&[item(index, Some((path, response)))]).unwrap();
    }

    /// Sends these calls, and returns the bodies of their answers. The instance finds partners.
    async fn call(&mut self, slot: u64, calls: &[(u64, &str)]) -> Vec<Option<String>> {
        let calls = calls.iter().map(|(index, path)| self::call(*index, path)).collect();
        self.host.call(Slot(slot), Arc::new(calls));
        let (answered, answers) = loop {
            tokio::select! {
                answered = self.answers.recv() => break answered.unwrap(),
                back = self.returns.recv() => self.host.resume(back.unwrap().slot, true),
            }
        };
        assert_eq!(answered, Slot(slot));
        let body = |it: Response| String::from_utf8(it.body.to_vec()).unwrap();
        answers.into_iter().map(|answer| answer.map(body)).collect()
    }

    fn state(&self) -> InstanceState {
        self.host.metrics().state()
    }

    async fn wait_for(&self, state: InstanceState) {
        let deadline = Instant::now() + TIMEOUT;
        while self.state() != state {
            assert!(Instant::now() < deadline, "the state is {:?}", self.state());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Starts a program that counts its requests. `POST /reset` sets the count to zero.
async fn counter() -> FakeInstance {
    let count = AtomicU32::new(0);
    FakeInstance::start(move |request, _| {
        if request.starts_with("POST /reset ") {
            count.store(0, SeqCst);
            return Behaviour::Reply(ok(""));
        }
        let number = count.fetch_add(1, SeqCst) + 1;
        if request.starts_with("POST /die ") {
            return Behaviour::ReplyAndClose(Vec::new());
        }
        Behaviour::Reply(ok(&number.to_string()))
    })
    .await
}

fn reset_of(fake: &FakeInstance) -> Option<ResetMethod> {
    Some(ResetMethod::Url(Url::parse(&format!("http://{}/reset", fake.address)).unwrap()))
}

fn some(bodies: &[&str]) -> Vec<Option<String>> {
    bodies.iter().map(|body| Some((*body).to_owned())).collect()
}

#[tokio::test]
async fn a_slots_calls_are_executed_in_order_and_answered_together() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, None, true, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a"), (2, "/b")]).await, some(&["1", "2"]));
    fixture.record("/a", text_response("1"));
    fixture.record("/b", text_response("2"));
    fixture.host.on_agreed(Slot(1), true);
    // The next entry is not a call: it refuses a reused idempotency key.
    let detail = "another request was made under this Idempotency-Key";
    fixture.record("/c", Response::problem(422, "idempotency-key-reused", detail));
    assert_eq!(fixture.call(2, &[(4, "/d")]).await, some(&["3"]));
    assert_eq!(fixture.state(), InstanceState::InStep { next: Index(5) });
    assert_eq!(fake.request_lines().len(), 3);
    assert_eq!((fixture.host.metrics().calls.get(), fixture.host.metrics().failures.get()), (3, 0));
}

#[tokio::test]
async fn missed_requests_are_executed_from_the_log_first() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, None, true, &[("/a", text_response("1"))]);
    let silent = "too few of the service's instances answered; the request counts as not executed";
    fixture.record("/b", Response::problem(502, "copies-silent", silent));
    assert_eq!(fixture.call(9, &[(3, "/c")]).await, some(&["2"]));
    // The answers to missed requests are compared with the log too.
    fixture.record("/c", text_response("2"));
    fixture.record("/d", text_response("another"));
    assert_eq!(fixture.call(11, &[(5, "/e")]).await, [None]);
    assert_eq!(fixture.state(), InstanceState::Fenced);
    assert_eq!(fake.request_lines()[..2], ["POST /a HTTP/1.1", "POST /c HTTP/1.1"]);
    let seed = call(1, "/a").seed;
    let received = fake.received.lock().unwrap().requests[0].clone();
    assert!(
        received.contains(&format!("quorate-index: 1\r\nquorate-time: {TIME}\r\n")),
        "{received}"
    );
    assert!(received.contains(&format!("quorate-seed: {seed}\r\n")), "{received}");
}

#[tokio::test]
async fn an_instance_that_cannot_be_restored_is_fenced_after_an_unanswered_call() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, None, true, &[]);
    let calls = [(1, "/a"), (2, "/die"), (3, "/b")];
    assert_eq!(fixture.call(1, &calls).await, [Some("1".to_owned()), None, None]);
    assert_eq!(fixture.state(), InstanceState::Fenced);
    assert_eq!(fixture.call(2, &[(4, "/c")]).await, [None]);
    assert_eq!(fake.request_lines().len(), 2, "no call follows the failed one");
    let restarted = Fixture::new(&fake.address, None, false, &[("/a", text_response("1"))]);
    assert_eq!(restarted.state(), InstanceState::Fenced);
}

#[tokio::test]
async fn a_request_that_only_reads_may_time_out() {
    expect_timeouts();
    let slow = |request: &str| request.starts_with("GET /read ");
    let fake = FakeInstance::start(move |request, _| match slow(request) {
        true => Behaviour::Hang,
        false => Behaviour::Reply(ok("x")),
    })
    .await;
    let mut fixture = Fixture::new(&fake.address, None, true, &[]);
    fixture.host.call(Slot(1), Arc::new(vec![call(1, "/read"), call(2, "/a")]));
    let (_, answers) = fixture.answers.recv().await.unwrap();
    assert_eq!(answers.iter().map(Option::is_some).collect::<Vec<_>>(), [false, true]);
    assert_eq!(fixture.state(), InstanceState::InStep { next: Index(3) });
    // The other instances answered in time.
    fixture.record("/read", text_response("y"));
    fixture.record("/a", text_response("x"));
    fixture.host.on_agreed(Slot(1), false);
    assert_eq!(fixture.call(2, &[(3, "/b")]).await, some(&["x"]));
    // A missed read may also time out when it is replayed.
    fixture.record("/b", text_response("x"));
    fixture.record("/read", text_response("y"));
    assert_eq!(fixture.call(4, &[(5, "/c")]).await, some(&["x"]));
}

#[tokio::test]
async fn the_calls_after_a_full_slots_last_answer_are_withheld_without_harm() {
    BODY_MAX.set(32 << 20);
    let long = "x".repeat(25 << 20);
    let reply = ok(&long);
    let fake = FakeInstance::start(move |request, _| match request.starts_with("POST /long ") {
        true => Behaviour::Reply(reply.clone()),
        false => Behaviour::Reply(ok("x")),
    })
    .await;
    let mut fixture = Fixture::new(&fake.address, None, true, &[]);
    let answers = fixture.call(1, &[(1, "/long"), (2, "/long"), (3, "/a"), (4, "/b")]).await;
    let lengths = Vec::from_iter(answers.iter().map(|body| body.as_ref().map(String::len)));
    assert_eq!(lengths, [Some(long.len()), Some(long.len()), None, None]);
    assert_eq!(fake.request_lines().len(), 2);
    assert_eq!(fixture.host.metrics().late_slot(), Some(Slot(1)));

    let silent = Response::problem(502, "copies-silent", SILENT_DETAIL);
    let was_withheld = |index, response: &Response| {
        let (index, state, salt) = (Index(index), Digest::ZERO, Salt([0; 16]));
        let facts = EntryFacts { index, epoch: Epoch(0), time: TIME, state, salt };
        let proven = Proven { response: response.clone(), facts, proof: String::new() };
        fixture.host.metrics().was_withheld(&proven)
    };
    assert_eq!([2, 3, 4, 5].map(|index| was_withheld(index, &silent)), [false, true, true, false]);
    assert!(!was_withheld(3, &text_response("the other instances executed it")));

    ["/long", "/long"].into_iter().for_each(|path| fixture.record(path, text_response(&long)));
    ["/a", "/b"].into_iter().for_each(|path| fixture.record(path, silent.clone()));
    fixture.host.on_agreed(Slot(1), false);
    assert_eq!(fixture.call(2, &[(5, "/a")]).await, some(&["x"]));
    assert_eq!(fake.request_lines().len(), 3);
}

#[test]
fn an_instance_that_keeps_failing_by_itself_is_restored_less_often() {
    let mut backoff = RestoreBackoff::default();
    assert!(backoff.next_pause(true).is_zero(), "the first time");
    backoff.restored = Some(Instant::now());
    let pauses = [(); 3].map(|()| backoff.next_pause(true).as_millis());
    assert_eq!(pauses, [250, 500, 1000]);
    assert!(backoff.next_pause(false).is_zero(), "a request caused the failure");
}

#[tokio::test]
async fn an_instance_that_differs_is_reset_and_replays_the_log() {
    let count = AtomicU32::new(40);
    let fake = FakeInstance::start(move |request, _| {
        let is_reset = request.starts_with("POST /reset ");
        count.store(if is_reset { 0 } else { count.load(SeqCst) + 1 }, SeqCst);
        Behaviour::Reply(ok(&count.load(SeqCst).to_string()))
    })
    .await;
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), true, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a")]).await, some(&["41"]));
    fixture.record("/a", text_response("1"));
    fixture.host.on_agreed(Slot(1), false);
    fixture.wait_for(InstanceState::InStep { next: Index(2) }).await;
    while fake.request_lines().len() < 3 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(fake.request_lines()[1..], ["POST /reset HTTP/1.1", "POST /a HTTP/1.1"]);
    assert_eq!(fixture.call(2, &[(2, "/b")]).await, some(&["2"]));
    fixture.record("/b", text_response("2"));
    // A report about a slot from before the restore is ignored.
    fixture.host.on_agreed(Slot(1), false);
    assert_eq!(fixture.call(3, &[(3, "/c")]).await, some(&["3"]));
}

#[tokio::test]
async fn an_agreed_answer_that_came_too_late_is_no_difference() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, None, true, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a")]).await, some(&["1"]));
    fixture.record("/a", text_response("1"));
    fixture.host.on_agreed(Slot(1), false);
    assert_eq!(fixture.call(2, &[(2, "/b")]).await, some(&["2"]));
    fixture.host.on_agreed(Slot(2), false);
    assert_eq!(fixture.call(3, &[(3, "/c")]).await, [None], "its entry is not in the log");
}

#[tokio::test]
async fn an_unreported_difference_is_found_in_the_log() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, None, true, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a")]).await, some(&["1"]));
    let detail =
        "the service's instances executed the request, and too few of them gave the same answer";
    fixture.record("/a", Response::problem(502, "copies-disagree", detail));
    assert_eq!(
        fixture.call(2, &[(2, "/b")]).await,
        some(&["2"]),
        "it executed the request like the others"
    );
    fixture.host.on_log_grown();
    fixture.record("/b", text_response("another"));
    fixture.host.on_log_grown();
    fixture.wait_for(InstanceState::Fenced).await;
    assert_eq!(fixture.call(3, &[(3, "/c")]).await, [None]);
}

#[tokio::test]
async fn requests_that_reach_the_log_without_a_call_are_executed_at_once() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, None, true, &[]);
    fixture.record("/a", text_response("1"));
    fixture.record("/b", text_response("2"));
    fixture.host.on_log_grown();
    fixture.wait_for(InstanceState::InStep { next: Index(3) }).await;
    fixture.record("/c", text_response("another"));
    fixture.host.on_log_grown();
    fixture.wait_for(InstanceState::Fenced).await;
}

#[tokio::test]
async fn a_difference_in_requests_fetched_after_a_lost_disk_is_a_replay_difference() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &[]);
    fixture.wait_for(InstanceState::InStep { next: Index(1) }).await;
    fixture.record("/a", text_response("another"));
    fixture.host.on_log_grown();
    let code = || fixture.host.metrics().problem().map(|it| it.code);
    while code().is_none_or(|it| it == StateLoss::ReplicaRestarted.code()) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(code(), Some("replay-differs"));
}

#[tokio::test]
async fn a_restarted_replica_restores_its_instance_before_the_next_call() {
    let fake = counter().await;
    let history = [("/a", text_response("1")), ("/b", text_response("2"))];
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &history);
    assert_eq!(fixture.call(5, &[(3, "/c")]).await, some(&["3"]));
    assert_eq!(fixture.state(), InstanceState::InStep { next: Index(4) });
    assert_eq!(fake.request_lines()[0], "POST /reset HTTP/1.1");
    // A call that the instance has already replayed is not executed twice.
    fixture.record("/c", text_response("3"));
    assert_eq!(fixture.call(6, &[(3, "/c")]).await, [None]);
    assert_eq!(fixture.call(7, &[(4, "/d")]).await, some(&["4"]));
}

#[tokio::test]
async fn a_reset_that_fails_is_tried_again_and_nobody_waits_for_it_meanwhile() {
    let is_busy = Arc::new(Mutex::new(true));
    let shared = Arc::clone(&is_busy);
    let fake = FakeInstance::start(move |request, _| {
        let refuses = request.starts_with("POST /reset ") && *shared.lock().unwrap();
        let busy = b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n".to_vec();
        Behaviour::Reply(if refuses { busy } else { ok("x") })
    })
    .await;
    let mut fixture =
        Fixture::new(&fake.address, reset_of(&fake), false, &[("/a", text_response("x"))]);
    assert_eq!(fixture.call(1, &[(2, "/b")]).await, [None]);
    // A call that waited out its whole timeout would have seen six attempts.
    assert!(fake.request_lines().len() < 6, "{:?}", fake.request_lines());
    *is_busy.lock().unwrap() = false;
    fixture.wait_for(InstanceState::InStep { next: Index(2) }).await;
}

#[tokio::test]
async fn a_reset_command_runs_in_the_folder_of_the_configuration() {
    let fake = counter().await;
    let folder = tempfile::tempdir().unwrap();
    let argv = ["sh", "-c", "echo reset > it"].map(str::to_owned).to_vec();
    let reset = ResetMethod::Command { argv, folder: folder.path().to_owned() };
    let mut fixture = Fixture::new(&fake.address, Some(reset), false, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a")]).await, some(&["1"]));
    assert_eq!(std::fs::read_to_string(folder.path().join("it")).unwrap(), "reset\n");
}

#[tokio::test]
async fn an_instance_that_was_sent_nothing_yet_may_start_later() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    drop(listener);
    let mut fixture = Fixture::new(&address, None, true, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a")]).await, [None]);
    assert_eq!(fixture.state(), InstanceState::InStep { next: Index(1) });
    fixture.record("/a", text_response("1"));
    fixture.host.on_agreed(Slot(1), false);
    assert_eq!(fixture.call(2, &[(2, "/b")]).await, [None]);
    fixture.record("/b", text_response("2"));
    assert_ne!(fixture.state(), InstanceState::Fenced);
    let _fake = FakeInstance::start_at(&address, |_, before| {
        Behaviour::Reply(ok(&(before + 1).to_string()))
    })
    .await;
    assert_eq!(fixture.call(3, &[(3, "/c")]).await, some(&["3"]));
}
