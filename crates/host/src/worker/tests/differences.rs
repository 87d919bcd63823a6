//! Instances whose replay differs from the log.

use super::*;
use quorate_crypto::{Role, SecretKey};
use quorate_proof::{Origin, Policy, flat_policy};
use quorate_replica::acceptance::{Scope, SignedScope, recorded};
use quorate_types::FaultModel;
use std::{ops::Range, path::Path};

/// The wait of the second attempt, which is the last one in these tests.
const WAIT_MAX: Duration = Duration::from_millis(200);

fn key(role: Role, replica: u8) -> SecretKey {
    SecretKey::from_seed(role, &[replica + 16 * role as u8; 32])
}

fn policy() -> Policy {
    let origin = Origin { name: "shop.example".to_owned(), chain: chain(), model: FaultModel::Bft };
    let member = |i| (format!("r{i}"), key(Role::Cosign, i).public(), key(Role::Log, i).public());
    Policy::parse(&flat_policy(&origin, &(0..4).map(member).collect::<Vec<_>>(), 3)).unwrap()
}

pub(super) fn plan(data: &Path) -> ReviewPlan {
    ReviewPlan {
        policy: policy(),
        epochs: Default::default(),
        quorum: 3,
        wait_max: WAIT_MAX,
        data_dir: data.to_owned(),
    }
}

fn acceptance(operator: u8, scope: Scope) -> Request {
    let replica = ReplicaId(operator.into());
    let statement = scope.statement(policy().origin_text(), replica);
    let signature = key(Role::Cosign, operator).sign(&statement);
    SignedScope { replica, scope, signature }.into_request(Salt([operator; 16]))
}

fn scope(entry: u64, through: u64, parts: &str, later: &[&str]) -> Scope {
    let entry = Index(entry);
    let through = Index(through);
    let parts = parts.parse().unwrap();
    let methods = later.iter().map(|method| (*method).to_owned()).collect();
    Scope { entry, parts, through, methods, path: "/".to_owned() }
}

impl Fixture {
    /// Appends the acceptances of these operators to the log.
    pub(super) fn accept(&mut self, operators: Range<u8>, entry: u64, parts: &str, later: &[&str]) {
        for operator in operators {
            let index = self.log.size();
            let request = Arc::new(acceptance(operator, scope(entry, index - 1, parts, later)));
            let exchange = Some(Exchange { response: recorded(&request).unwrap(), request });
            self.log
                .append(&[LogItem { exchange, ..item(index, Some(("/", text_response("")))) }])
                .unwrap();
        }
        self.host.on_log_grown();
    }

    /// Waits until the instance has stopped with the whole log read.
    async fn wait_until_stopped(&self) -> quorate_gateway::DifferenceStatus {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // Read the state first, or the difference could be that of an earlier attempt.
            let state = self.state();
            let difference = self.host.metrics().difference();
            match difference.filter(|it| it.checked == self.log.size()) {
                Some(it) if state == InstanceState::Stopped => return it,
                _ => assert!(Instant::now() < deadline, "the state is {state:?}"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Starts a program that counts writes. Each read shows a different number, as a clock does.
async fn counter_with_clock() -> FakeInstance {
    let count = AtomicU32::new(0);
    FakeInstance::start(move |request, before| match request.split(' ').nth(1).unwrap() {
        "/read" => Behaviour::Reply(ok(&format!("time {before}"))),
        "/die" => Behaviour::ReplyAndClose(Vec::new()),
        "/reset" => Behaviour::Reply(ok(&count.swap(0, SeqCst).to_string())),
        _ => Behaviour::Reply(ok(&(count.fetch_add(1, SeqCst) + 1).to_string())),
    })
    .await
}

#[tokio::test]
async fn an_instance_that_was_not_ready_serves_only_after_a_later_replay_matches() {
    let resets = AtomicU32::new(0);
    let count = AtomicU32::new(0);
    let reset_at = Mutex::new(Instant::now());
    let fake = FakeInstance::start(move |request, _| {
        if request.starts_with("POST /reset ") {
            resets.fetch_add(1, SeqCst);
            *reset_at.lock().unwrap() = Instant::now();
            return Behaviour::Reply(ok(""));
        }
        if resets.load(SeqCst) == 1 || reset_at.lock().unwrap().elapsed() < WAIT_MAX {
            return Behaviour::Reply(b"HTTP/1.1 503 Loading\r\nContent-Length: 0\r\n\r\n".to_vec());
        }
        Behaviour::Reply(ok(&(count.fetch_add(1, SeqCst) + 1).to_string()))
    })
    .await;
    let mut fixture =
        Fixture::new(&fake.address, reset_of(&fake), false, &[("/a", text_response("1"))]);
    fixture.wait_for(InstanceState::InStep { next: Index(2) }).await;
    assert_eq!(fixture.call(2, &[(2, "/b")]).await, some(&["2"]));
    assert_eq!(
        (fixture.host.metrics().difference(), fixture.host.metrics().problem()),
        (None, None)
    );
}

#[tokio::test]
async fn a_replay_that_keeps_differing_stops_and_names_the_entry_and_the_fix() {
    let fake = counter_with_clock().await;
    let history = [
        ("/a", text_response("1")),
        ("/read", text_response("time x")),
        ("/b", text_response("9")),
    ];
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &history);
    let difference = fixture.wait_until_stopped().await;
    assert_eq!((difference.entry, difference.later, difference.attempts), (2, 1, 2));
    assert_eq!(
        difference.accept,
        "quorate accept-difference --entry 2 --differs body --later POST"
    );
    let received = fake.request_lines().len();
    assert_eq!(fixture.call(4, &[(4, "/c")]).await, [None]);
    assert_eq!(fake.request_lines().len(), received, "a stopped instance is not called");

    let trouble = fixture.host.metrics().problem().unwrap();
    assert_eq!(trouble.code, "replay-differs");
    assert!(trouble.reason.contains("entry 2 (GET) with a body that differs"), "{trouble:?}");
    assert!(trouble.reason.contains(&difference.accept), "{trouble:?}");
    assert!(!trouble.reason.contains("/read") && !trouble.reason.contains("time x"));
    let details = std::fs::read_to_string(fixture.data.path().join("differences.txt")).unwrap();
    assert!(details.contains(r#"entry 3: POST /b: body "2" instead of "9""#), "{details}");
}

#[tokio::test]
async fn one_acceptance_per_operator_covers_many_clocks_and_takes_effect_with_a_quorum() {
    let fake = counter_with_clock().await;
    let mut history = vec![("/read", text_response("time x")); 300];
    history.push(("/a", text_response("1")));
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &history);
    assert_eq!(fixture.wait_until_stopped().await.later, 299);
    assert!(fixture.host.metrics().readiness_refusal().is_some());
    fixture.accept(0..2, 1, "body", &["GET"]);
    assert_eq!(fixture.wait_until_stopped().await.accepted_by, [0, 1]);
    fixture.accept(3..4, 1, "body", &["GET"]);
    fixture.wait_for(InstanceState::InStep { next: Index(305) }).await;
    assert_eq!(fixture.call(9, &[(305, "/b")]).await, some(&["2"]));
    assert!(
        fake.request_lines().iter().all(|line| !line.contains("accept")),
        "no instance sees an acceptance"
    );
    assert!(!fixture.data.path().join("differences.txt").exists());
}

#[tokio::test]
async fn an_accepted_clock_does_not_hide_a_lost_write() {
    let fake = counter_with_clock().await;
    let history = [("/read", text_response("time x")), ("/a", text_response("2"))];
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &history);
    fixture.accept(0..4, 1, "body", &["GET"]);
    while fixture.wait_until_stopped().await.entry != 2 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(fixture.call(9, &[(7, "/b")]).await, [None]);
}

#[tokio::test]
async fn a_write_that_crashes_the_instance_is_skipped_only_if_operators_accept_that() {
    let fake = counter_with_clock().await;
    let history = [("/die", text_response("done")), ("/a", text_response("1"))];
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &history);
    assert_eq!(
        fixture.wait_until_stopped().await.accept,
        "quorate accept-difference --entry 1 --differs no-answer"
    );
    fixture.accept(0..3, 1, "no-answer", &[]);
    fixture.wait_for(InstanceState::InStep { next: Index(6) }).await;
    assert_eq!(fixture.call(9, &[(6, "/b")]).await, some(&["2"]));
}

#[tokio::test]
async fn a_replica_is_ready_while_others_answer_for_its_stopped_instance() {
    let fake = counter_with_clock().await;
    let mut fixture =
        Fixture::new(&fake.address, reset_of(&fake), false, &[("/a", text_response("7"))]);
    fixture.wait_until_stopped().await;
    assert!(fixture.host.metrics().readiness_refusal().is_some());
    fixture.record("/b", text_response("8"));
    fixture.host.on_log_grown();
    fixture.wait_until_stopped().await;
    assert_eq!(fixture.host.metrics().readiness_refusal(), None);
}

#[tokio::test]
async fn an_instance_never_sees_an_acceptance_among_its_calls() {
    let fake = counter().await;
    let mut fixture = Fixture::new(&fake.address, None, true, &[("/a", text_response("1"))]);
    let request = Arc::new(acceptance(0, scope(1, 1, "body", &[])));
    let calls = vec![Call { request: Arc::clone(&request), ..call(2, "/") }, call(3, "/b")];
    fixture.host.call(Slot(2), Arc::new(calls));
    let (_, answers) = fixture.answers.recv().await.unwrap();
    assert_eq!(answers[0], recorded(&request));
    assert_eq!(fake.request_lines(), ["POST /a HTTP/1.1", "POST /b HTTP/1.1"]);
}

#[tokio::test]
async fn an_instance_that_cannot_get_past_an_entry_asks_for_a_later_checkpoint() {
    let fake = counter().await;
    let stopped =
        Fixture::new(&fake.address, reset_of(&fake), false, &[("/a", text_response("7"))]);
    stopped.wait_until_stopped().await;
    assert_eq!(stopped.host.metrics().blocked_at(), Some(Index(1)));

    // The others had pruned entry 2 when this replica fetched it.
    let mut fixture =
        Fixture::new(&fake.address, reset_of(&fake), false, &[("/a", text_response("1"))]);
    fixture.wait_for(InstanceState::InStep { next: Index(2) }).await;
    assert_eq!(fixture.host.metrics().blocked_at(), None);
    fixture
        .log
        .append(&[LogItem { exchange: None, ..item(2, Some(("/b", text_response("2")))) }])
        .unwrap();
    assert_eq!(fixture.call(3, &[(3, "/c")]).await, [None]);
    assert_eq!(fixture.host.metrics().blocked_at(), Some(Index(2)));
}

#[tokio::test]
async fn an_accepted_write_counts_only_in_an_attempt_with_the_longest_wait() {
    let fake = counter().await;
    let mut fixture =
        Fixture::new(&fake.address, reset_of(&fake), false, &[("/a", text_response("7"))]);
    fixture.wait_until_stopped().await;
    let before = fake.request_lines().len();
    fixture.accept(0..3, 1, "body", &[]);
    fixture.wait_for(InstanceState::InStep { next: Index(5) }).await;
    assert_eq!(
        fake.request_lines()[before..],
        ["POST /reset HTTP/1.1", "POST /a HTTP/1.1"].repeat(2)
    );
}

#[tokio::test]
async fn a_read_that_no_operator_named_counts_only_in_an_attempt_with_the_longest_wait() {
    for (path, attempts) in [("/read", 1), ("/orders", 2)] {
        let fake =
            FakeInstance::start(|_, before| Behaviour::Reply(ok(&format!("time {before}")))).await;
        let mut fixture =
            Fixture::new(&fake.address, reset_of(&fake), false, &[("/read", text_response("x"))]);
        fixture.wait_until_stopped().await;
        let mut read = item(2, Some(("/read", text_response("x"))));
        let exchange = read.exchange.as_mut().unwrap();
        Arc::make_mut(&mut exchange.request).path = path.to_owned();
        fixture.log.append(&[read]).unwrap();
        let before = fake.request_lines().len();
        fixture.accept(0..3, 1, "body", &["GET"]);
        fixture.wait_for(InstanceState::InStep { next: Index(6) }).await;
        let resets =
            fake.request_lines()[before..].iter().filter(|line| line.contains("/reset")).count();
        assert_eq!(resets, attempts, "{path}");
    }
}

#[tokio::test]
async fn a_replayed_read_that_times_out_keeps_the_instance_from_serving_until_it_is_accepted() {
    expect_timeouts();
    let fake = FakeInstance::start(|request, _| match request.starts_with("GET /read ") {
        true => Behaviour::Hang,
        false => Behaviour::Reply(ok("ok")),
    })
    .await;
    let history = [("/a", text_response("ok")), ("/read", text_response("1"))];
    let mut fixture = Fixture::new(&fake.address, reset_of(&fake), false, &history);
    let accept = "quorate accept-difference --entry 2 --differs no-answer";
    assert_eq!(fixture.wait_until_stopped().await.accept, accept);
    assert_eq!(fixture.call(3, &[(3, "/b")]).await, [None]);
    fixture.accept(0..3, 2, "no-answer", &[]);
    fixture.wait_for(InstanceState::InStep { next: Index(6) }).await;
}
