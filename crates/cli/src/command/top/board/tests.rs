use super::*;
use crate::command::top::frame::{Line, Style, render};
use quorate_gateway::{DivergentReplica, PeerStatus};
use serde_json::json;

const NOW: u64 = 1_800_000_003_400;

/// Returns the status of replica `id` of four. All except r3 have an operations listener.
fn status(id: u16) -> Status {
    let operations = |id: u16| (id < 3).then(|| format!("http://10.0.0.{id}:7500"));
    let peer = |id| PeerStatus {
        id,
        name: None,
        round_trip_ms: None,
        connected: id != 3,
        operations: operations(id),
    };
    Status {
        is_public: false,
        name: None,
        replica: id,
        replicas: 4,
        epoch: 0,
        proposals: Vec::new(),
        origin: "shop.example/quorate/5f2c9a17d0e84b63/bft".to_owned(),
        engine: "pbft".to_owned(),
        service: "kv".to_owned(),
        fault_model: "bft".to_owned(),
        development: false,
        ready: true,
        reason: None,
        reason_code: None,
        view: 2,
        primary: 2,
        height: 40,
        lag: 0,
        peers: (0..4).filter(|other| *other != id).map(peer).collect(),
        last_head: Some(head(41, "Kx8fQd2mroot")),
        divergent: Vec::new(),
        acknowledged: Vec::new(),
        agreed_time_ahead_ms: None,
        sites: Vec::new(),
        group: None,
        groups: Vec::new(),
        group_since: None,
        outbox: None,
        mail: None,
        lanes: Vec::new(),
        layer2: None,
        log: None,
        instance: None,
        problems: Vec::new(),
        deployment: None,
        activity: Default::default(),
        answers: None,
        version: "0.1.0".to_owned(),
        operations: None,
    }
}

fn head(size: u64, root: &str) -> LastHead {
    LastHead { size, root: root.to_owned(), time: NOW - 3_400 }
}

/// A board that starts with one known listener, and the start time of the test.
struct Fixture {
    board: Board,
    start: Instant,
}

impl Fixture {
    fn new() -> Self {
        let first = endpoint("http://127.0.0.1:7400").unwrap();
        let board = Board::new(vec![first], Duration::from_secs(1));
        Self { board, start: Instant::now() }
    }

    fn record(
        &mut self,
        index: usize,
        after_ms: u64,
        result: Result<Status, Failure>,
    ) -> Vec<String> {
        let at = self.start + Duration::from_millis(after_ms);
        let new = self.board.record(Poll { index, at, result: result.map(Box::new) });
        new.into_iter().map(|(index, endpoint)| format!("{index} {endpoint}")).collect()
    }

    fn snapshot(&self, after_ms: u64) -> ClusterSnapshot {
        self.board.snapshot(self.start + Duration::from_millis(after_ms), NOW)
    }
}

fn refused() -> Failure {
    Failure::failed("no-answer", "http://10.0.0.2:7500: connection refused")
}

fn text(lines: &[Line]) -> String {
    lines.iter().map(|line| format!("{}\n", line.text.trim_end())).collect()
}

#[test]
fn a_frame_shows_every_replica_whether_it_answers_or_not() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.record(0, 0, Ok(status(0))),
        ["1 http://10.0.0.1:7500", "2 http://10.0.0.2:7500"]
    );
    let reason = "the replica is catching up";
    let behind = Status {
        ready: false,
        reason: Some(reason.to_owned()),
        height: 17,
        lag: 23,
        last_head: Some(head(18, "AAAAAAAAAA")),
        ..status(1)
    };
    assert!(
        fixture.record(1, 10, Ok(behind.clone())).is_empty(),
        "all listeners are already known"
    );
    fixture.record(2, 10, Ok(status(2)));
    let accusing = Status {
        last_head: Some(head(61, "bigger")),
        height: 60,
        divergent: vec![DivergentReplica {
            id: 3,
            evidence: json!({ "charge": "equivocation", "messages": [1, 2] }),
        }],
        ..status(0)
    };
    fixture.record(0, 2000, Ok(accusing));
    fixture.record(1, 2010, Ok(behind));
    fixture.record(2, 2010, Err(refused()));
    let snapshot = fixture.snapshot(2050);
    let expected = "\
shop.example/quorate/5f2c9a17d0e84b63/bft   pbft (bft), kv
1 of 4 ready, quorum needs 3   view 2 (primary r2)   height 60   10.0 requests/s

REPLICA READY   VIEW  PRIMARY     HEIGHT     LAG     REQ/S  LINKS  LAST HEAD
r0      yes        2       r2         60       0      10.0    2/3  61 entries, bigger.., 3.4 s ago
r1      no         2       r2         17      23       0.0    2/3  18 entries, AAAAAAAA.., \
3.4 s ago; the replica is catching up
r2      -       http://10.0.0.2:7500 (last answer 2.0 s ago): connection refused; 2 of 2 others \
have a link to it
r3      -       URL unknown (pass it as an argument); 0 of 2 others have a link to it

DIVERGENT: r3: equivocation, proven by 2 messages (see --output json) (reported by r0)
press q to quit
";
    let lines = render(&snapshot, 200, 50);
    assert_eq!(text(&lines), expected);
    let alarms: Vec<bool> = lines.iter().map(|line| line.style == Style::Alarm).collect();
    let expected = [false, true, false, false, false, true, true, true, false, true, false];
    assert_eq!(alarms, expected);

    let small = render(&snapshot, 20, 3);
    assert_eq!(text(&small), "shop.example/quorat>\n1 of 4 ready, quoru>\n\n");
}

#[test]
fn the_status_of_a_hanging_replica_expires_and_the_others_stay() {
    let mut fixture = Fixture::new();
    fixture.record(0, 0, Ok(status(0)));
    fixture.record(1, 0, Ok(status(1)));
    fixture.record(0, 1900, Ok(status(0)));
    assert_eq!(fixture.snapshot(1950).answering, 2);
    let snapshot = fixture.snapshot(2100);
    assert_eq!(snapshot.answering, 1);
    let silent = &snapshot.replicas[1];
    assert!(!silent.answers && silent.details.is_none());
    assert_eq!(silent.error.as_deref(), Some("no answer in time"));
    assert_eq!(silent.age_ms, Some(2100));
    fixture.record(1, 2200, Ok(status(1)));
    assert_eq!(fixture.snapshot(2300).answering, 2);
}

#[test]
fn two_roots_of_one_size_are_a_fork() {
    let mut fixture = Fixture::new();
    fixture.record(0, 0, Ok(status(0)));
    fixture.record(1, 0, Ok(status(1)));
    assert!(fixture.snapshot(1).forks.is_empty());
    fixture.record(1, 5, Ok(Status { last_head: Some(head(41, "other")), ..status(1) }));
    let snapshot = fixture.snapshot(6);
    assert_eq!((snapshot.forks[0].size, &snapshot.forks[0].replicas[..]), (41, &[0, 1][..]));
    let lines = render(&snapshot, 100, 50);
    let fork = "FORK: r0, r1 report different certified roots at log size 41";
    assert!(lines.contains(&Line { style: Style::Alarm, text: fork.to_owned() }), "{lines:?}");
}

#[test]
fn a_replica_of_another_cluster_is_not_mixed_in() {
    let mut fixture = Fixture::new();
    fixture.record(0, 0, Ok(status(0)));
    let foreign = Status { origin: "other.example".to_owned(), replica: 2, ..status(1) };
    fixture.record(1, 0, Ok(foreign));
    let snapshot = fixture.snapshot(1);
    assert_eq!(snapshot.answering, 1);
    let error = snapshot.replicas[1].error.as_deref();
    assert_eq!(error, Some("it belongs to another cluster, other.example"));
}

#[test]
fn a_replica_cannot_add_more_listeners_than_a_committee_has() {
    let mut fixture = Fixture::new();
    for round in 0..2000_u16 {
        let peers = vec![PeerStatus {
            round_trip_ms: None,
            name: None,
            id: round + 1,
            connected: true,
            operations: Some(format!("http://10.1.{}.{}:1", round / 250, round % 250)),
        }];
        fixture.record(0, 0, Ok(Status { peers, ..status(0) }));
    }
    assert_eq!(fixture.board.listeners.len(), LISTENERS_MAX);
}

#[test]
fn the_first_failure_is_returned_if_no_listener_answers() {
    let mut fixture = Fixture::new();
    assert!(fixture.board.failure_if_all_failed().is_none() && !fixture.board.is_complete());
    fixture.record(0, 0, Err(refused()));
    assert!(fixture.board.is_complete() && !fixture.board.has_status());
    assert_eq!(fixture.board.failure_if_all_failed(), Some(refused()));
}

#[test]
fn a_listener_that_never_answered_is_not_counted_as_another_replica() {
    let urls = (0..4).map(|id| endpoint(&format!("http://10.0.0.{id}:7400")).unwrap());
    let board = Board::new(urls.collect(), Duration::from_secs(1));
    let mut fixture = Fixture { board, start: Instant::now() };
    // No replica reports the URLs of its peers.
    let without_urls = |id: u16| {
        let peers =
            status(id).peers.into_iter().map(|peer| PeerStatus { operations: None, ..peer });
        Status { peers: peers.collect(), ..status(id) }
    };
    [0, 1, 2].into_iter().for_each(|id| drop(fixture.record(id.into(), 0, Ok(without_urls(id)))));
    fixture.record(3, 0, Err(refused()));
    let snapshot = fixture.snapshot(10);
    assert_eq!((snapshot.ready, snapshot.members, snapshot.replicas.len()), (3, 4, 4));
    assert_eq!(snapshot.replicas[3].url.as_deref(), Some("http://10.0.0.3:7400"));
    assert!(render(&snapshot, 200, 50)[1].text.starts_with("3 of 4 ready   view"));
}

#[test]
fn linked_replicas_without_a_url_are_not_shown_as_missing() {
    let mut fixture = Fixture::new();
    let peers = status(0).peers.into_iter().map(|peer| PeerStatus { operations: None, ..peer });
    let alone = Status { peers: peers.collect(), ..status(0) };
    fixture.record(0, 0, Ok(alone));
    let line = render(&fixture.snapshot(10), 200, 50)[1].clone();
    let expected = "1 of 4 ready, 2 more connected (pass their URLs to poll them)   view 2";
    assert!(line.text.starts_with(expected), "{line:?}");
    assert_eq!(line.style, Style::Plain, "there are enough replicas for a quorum");
}

#[test]
fn a_dead_program_comes_before_the_table() {
    let copy = json!({
        "url": "", "standing": "restoring", "code": "program-ended", "reason": "a:\nb\nc",
    });
    let dead =
        |id| Status { instance: serde_json::from_value(copy.clone()).unwrap(), ..status(id) };
    let problems = Vec::from_iter(dead(0).instance.as_ref().and_then(Problem::of_instance));
    let mut fixture = Fixture::new();
    fixture.record(0, 0, Ok(Status { problems: problems.clone(), ..dead(0) }));
    fixture.record(1, 0, Ok(Status { problems, ..dead(1) }));
    fixture.record(2, 0, Ok(status(2)));
    let lines = render(&fixture.snapshot(10), 120, 3);
    assert!(lines[1].text.starts_with("3 of 4 ready, 2 with a problem"), "{lines:?}");
    let text = "PROBLEM: r0, r1: program-ended: the service's instance is not serving: a: c";
    assert_eq!(lines[2], Line { style: Style::Alarm, text: text.to_owned() });
}
