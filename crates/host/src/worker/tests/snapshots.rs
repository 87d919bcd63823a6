//! Instances whose state is saved and loaded.

use super::*;

/// An instance with snapshots, and a disk that outlives the host.
struct SnapshotSetup {
    disk: MemoryDisk,
    fake: FakeInstance,
    entries: u64,
    bytes_max: usize,
}

impl SnapshotSetup {
    async fn new() -> Self {
        Self::of(saving_counter(204).await)
    }

    fn of(fake: FakeInstance) -> Self {
        Self { disk: MemoryDisk::new(), fake, entries: 2, bytes_max: 100 }
    }

    fn snapshots(&self) -> Option<InstanceSnapshots<MemoryDisk>> {
        let at = |path: &str| Url::parse(&format!("http://{}{path}", self.fake.address)).unwrap();
        let plan = InstanceSnapshotPlan {
            save: at("/save"),
            load: at("/load"),
            entries: self.entries,
            bytes_max: self.bytes_max,
        };
        let owner = Owner { chain: chain(), replica: ReplicaId(2) };
        Some(InstanceSnapshots::new(plan, self.disk.clone(), owner, 4))
    }

    fn start_host(&self, reset: bool, fresh: bool, history: &[(&str, Response)]) -> Fixture {
        let reset = if reset { reset_of(&self.fake) } else { None };
        Fixture::with_snapshots(&self.fake.address, reset, self.snapshots(), fresh, history)
    }

    /// Runs three calls, and drops the host. The snapshot holds the state before the third.
    async fn fill(&self) {
        let mut fixture = self.start_host(true, true, &[]);
        for (slot, path) in (1..).zip(["/a", "/b", "/c"]) {
            let body = slot.to_string();
            assert_eq!(fixture.call(slot, &[(slot, path)]).await, some(&[&body]));
            fixture.record(path, text_response(&body));
            fixture.host.on_agreed(Slot(slot), true);
        }
        drop(fixture);
        let saved = ["GET /save", "POST /a", "POST /b", "GET /save", "POST /c"];
        self.expect_requests(0, &saved).await;
    }

    /// Waits for exactly these request lines, after skipping the first `from` requests.
    async fn expect_requests(&self, from: usize, lines: &[&str]) {
        let deadline = Instant::now() + TIMEOUT;
        while self.fake.request_lines().len() < from + lines.len() {
            assert!(Instant::now() < deadline, "{:?}", self.fake.request_lines());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let received = self.fake.request_lines();
        let expected: Vec<_> = lines.iter().map(|line| format!("{line} HTTP/1.1")).collect();
        // Later requests may have arrived already.
        assert_eq!(received[from..from + lines.len()], expected);
    }
}

/// Starts a counter that can save and load its count. It answers a load with `load_status`.
async fn saving_counter(load_status: u16) -> FakeInstance {
    saving_counter_with_failing_reads(load_status, Vec::new()).await
}

/// Like [`saving_counter`], and its first reads fail in these ways.
async fn saving_counter_with_failing_reads(
    load_status: u16,
    failures: Vec<Behaviour>,
) -> FakeInstance {
    let count = AtomicU32::new(0);
    let failures = Mutex::new(failures.into_iter());
    FakeInstance::start(move |request, _| {
        if request.starts_with("GET /read ") {
            let failure = failures.lock().unwrap().next();
            return failure
                .unwrap_or_else(|| Behaviour::Reply(ok(&count.load(SeqCst).to_string())));
        }
        let body = request.rsplit("\r\n\r\n").next().unwrap_or_default();
        Behaviour::Reply(if request.starts_with("GET /save ") {
            ok(&count.load(SeqCst).to_string())
        } else if request.starts_with("PUT /load ") {
            assert!(request.contains("\r\ncontent-type: text/plain\r\n"), "{request}");
            if load_status < 300 {
                count.store(body.parse().unwrap(), SeqCst);
            }
            format!("HTTP/1.1 {load_status} x\r\nContent-Length: 0\r\n\r\n").into_bytes()
        } else if request.starts_with("POST /reset ") {
            count.store(0, SeqCst);
            ok("")
        } else {
            ok(&(count.fetch_add(1, SeqCst) + 1).to_string())
        })
    })
    .await
}

fn history() -> [(&'static str, Response); 3] {
    [("/a", text_response("1")), ("/b", text_response("2")), ("/c", text_response("3"))]
}

#[tokio::test]
async fn a_restart_with_a_snapshot_executes_only_what_came_after_it() {
    let setup = SnapshotSetup::new().await;
    setup.fill().await;
    let mut fixture = setup.start_host(true, false, &history());
    assert_eq!(fixture.call(9, &[(4, "/d")]).await, some(&["4"]));
    setup.expect_requests(5, &["PUT /load", "POST /c", "POST /d"]).await;
    assert_eq!(fixture.state(), InstanceState::InStep { next: Index(5) });
    // The snapshot also works without a reset.
    drop(fixture);
    let mut fixture =
        setup.start_host(false, false, &[&history()[..], &[("/d", text_response("4"))]].concat());
    assert_eq!(fixture.call(11, &[(5, "/e")]).await, some(&["5"]));
    fixture.record("/e", text_response("another"));
    fixture.host.on_agreed(Slot(11), false);
    fixture.wait_for(InstanceState::Stopped).await;
}

#[tokio::test]
async fn a_damaged_snapshot_is_never_loaded() {
    for reset in [true, false] {
        let setup = SnapshotSetup::new().await;
        setup.fill().await;
        setup.disk.flip("snapshot", 90, 3);
        let fixture = setup.start_host(reset, false, &history());
        if reset {
            setup.expect_requests(5, &["POST /reset", "POST /a", "POST /b", "POST /c"]).await;
            fixture.wait_for(InstanceState::InStep { next: Index(4) }).await;
        } else {
            fixture.wait_for(InstanceState::Fenced).await;
            assert_eq!(setup.fake.request_lines().len(), 5);
        }
    }
}

#[tokio::test]
async fn a_snapshot_that_the_instance_refuses_is_discarded() {
    let setup = SnapshotSetup::of(saving_counter(400).await);
    setup.fill().await;
    let fixture = setup.start_host(true, false, &history());
    fixture.wait_for(InstanceState::InStep { next: Index(4) }).await;
    let again = ["PUT /load", "POST /reset", "POST /a", "POST /b", "POST /c", "GET /save"];
    setup.expect_requests(5, &again).await;
}

#[tokio::test]
async fn loading_is_retried_while_the_instance_is_unavailable() {
    let setup = SnapshotSetup::of(saving_counter(503).await);
    setup.fill().await;
    let fixture = setup.start_host(true, false, &history());
    setup.expect_requests(5, &["PUT /load", "PUT /load"]).await;
    assert_eq!(fixture.state(), InstanceState::Restoring { next: Index(1) });
    assert_eq!(setup.disk.list().unwrap().len(), 1, "it is kept");
}

#[tokio::test]
async fn a_snapshot_that_leads_to_different_answers_is_discarded() {
    let setup = SnapshotSetup::new().await;
    setup.fill().await;
    // In this log the instance was not called for entry 2, which the snapshot has counted.
    let detail = "another request was made under this Idempotency-Key";
    let refused = ("/b", Response::problem(422, "idempotency-key-reused", detail));
    let fixture = setup.start_host(
        true,
        false,
        &[("/a", text_response("1")), refused, ("/c", text_response("2"))],
    );
    fixture.wait_for(InstanceState::InStep { next: Index(4) }).await;
    let again = ["PUT /load", "POST /c", "POST /reset", "POST /a", "POST /c", "GET /save"];
    setup.expect_requests(5, &again).await;
}

#[tokio::test]
async fn without_a_reset_a_snapshot_is_kept_until_its_difference_is_accepted() {
    let setup = SnapshotSetup::new().await;
    setup.fill().await;
    let [a, b, _] = history();
    let mut fixture = setup.start_host(false, false, &[a, b, ("/c", text_response("another"))]);
    fixture.wait_for(InstanceState::Stopped).await;
    setup.expect_requests(5, &["PUT /load", "POST /c"].repeat(2)).await;
    assert_eq!(setup.fake.request_lines().len(), 9, "the state that differs is not saved");
    fixture.accept(0..3, 3, "body", &[]);
    fixture.wait_for(InstanceState::InStep { next: Index(7) }).await;
}

/// Restarts without a reset, on a log with a read after the snapshot.
async fn restart_before_a_read(failures: Vec<Behaviour>) -> (SnapshotSetup, Fixture) {
    let setup = SnapshotSetup::of(saving_counter_with_failing_reads(204, failures).await);
    setup.fill().await;
    let fixture = setup.start_host(
        false,
        false,
        &[&history()[..], &[("/read", text_response("3"))]].concat(),
    );
    (setup, fixture)
}

#[tokio::test]
async fn a_snapshot_is_kept_when_the_instance_dies_once_in_a_read() {
    let (setup, fixture) = restart_before_a_read(vec![Behaviour::ReplyAndClose(Vec::new())]).await;
    fixture.wait_for(InstanceState::InStep { next: Index(5) }).await;
    setup.expect_requests(5, &["PUT /load", "POST /c", "GET /read"].repeat(2)).await;
}

#[tokio::test]
async fn a_snapshot_is_kept_when_a_read_times_out() {
    expect_timeouts();
    let (setup, fixture) = restart_before_a_read(vec![Behaviour::Hang]).await;
    fixture.wait_for(InstanceState::InStep { next: Index(5) }).await;
    setup.expect_requests(5, &["PUT /load", "POST /c", "GET /read"].repeat(2)).await;
}

#[tokio::test]
async fn a_snapshot_with_which_a_read_always_crashes_the_instance_is_discarded() {
    let (setup, fixture) =
        restart_before_a_read(vec![Behaviour::ReplyAndClose(Vec::new()); 9]).await;
    fixture.wait_for(InstanceState::Fenced).await;
    setup.expect_requests(5, &["PUT /load", "POST /c", "GET /read"].repeat(3)).await;
    assert_eq!(setup.disk.list().unwrap(), []);
}

#[tokio::test]
async fn a_snapshot_beyond_the_logs_end_waits_for_the_log() {
    let setup = SnapshotSetup::new().await;
    setup.fill().await;
    let mut fixture = setup.start_host(true, false, &history()[..1]);
    assert_eq!(fixture.call(8, &[(2, "/b")]).await, [None]);
    fixture.record("/b", text_response("2"));
    fixture.wait_for(InstanceState::InStep { next: Index(3) }).await;
    setup.expect_requests(5, &["PUT /load"]).await;
    // The snapshot includes the effect of that call.
    assert_eq!(fixture.call(9, &[(3, "/c")]).await, some(&["3"]));
}

#[tokio::test]
async fn nothing_is_saved_before_it_is_known_that_the_instance_kept_up() {
    let setup = SnapshotSetup::new().await;
    let mut fixture = setup.start_host(true, true, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a"), (2, "/b"), (3, "/c")]).await, some(&["1", "2", "3"]));
    tokio::time::sleep(Duration::from_millis(50)).await;
    setup.expect_requests(0, &["GET /save", "POST /a", "POST /b", "POST /c"]).await;
    assert_eq!(setup.fake.request_lines().len(), 4);
    history().into_iter().for_each(|(path, response)| fixture.record(path, response));
    fixture.host.on_agreed(Slot(1), true);
    setup.expect_requests(4, &["GET /save"]).await;
    // The log has another answer for the next slot, so that state is not saved.
    assert_eq!(fixture.call(2, &[(4, "/d"), (5, "/e")]).await, some(&["4", "5"]));
    fixture.record("/d", text_response("4"));
    fixture.record("/e", text_response("another"));
    fixture.host.on_agreed(Slot(2), false);
    setup.expect_requests(7, &["PUT /load", "POST /d", "POST /e", "POST /reset"]).await;
}

#[tokio::test]
async fn a_state_that_is_too_long_is_not_kept() {
    let mut setup = SnapshotSetup::new().await;
    setup.bytes_max = 0;
    let mut fixture = setup.start_host(false, true, &[]);
    assert_eq!(fixture.call(1, &[(1, "/a")]).await, some(&["1"]));
    assert_eq!(setup.disk.list().unwrap(), []);
    setup.expect_requests(0, &["GET /save", "POST /a"]).await;
    // Without a snapshot, the instance cannot be restored.
    fixture.record("/a", text_response("another"));
    fixture.host.on_agreed(Slot(1), false);
    fixture.wait_for(InstanceState::Fenced).await;
}
