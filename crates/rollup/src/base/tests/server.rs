use super::{log::Log, net::salt};
use crate::{
    base::{
        server::{BaseServer, Job, ServerEffect, ServerInput},
        wire::{FromReplica, ToReplica},
    },
    ticker::tick,
};
use quorate_replica::checkpoints::PackedState;
use quorate_service::Cursor;
use quorate_types::{Digest, Index, Request, Slot};

fn linked_server() -> BaseServer {
    let mut server = BaseServer::new(2);
    (0..2).for_each(|sequencer| _ = step(&mut server, 0, ServerInput::Link(sequencer, true)));
    server
}

fn log_with(entries: u64) -> Log {
    let mut log = Log::new("");
    (0..entries).for_each(|number| _ = log.order(tick(salt(number))));
    log
}

fn step(server: &mut BaseServer, now: u64, input: ServerInput) -> Vec<ServerEffect> {
    let mut effects = Vec::new();
    server.handle(now, input, &mut effects);
    effects
}

/// Returns the job for an order, or the status of its refusal.
fn order(server: &mut BaseServer, sequencer: u8, request: Request) -> Result<Job, u16> {
    let message = ServerInput::Message(sequencer, ToReplica::Order { id: 1, request });
    match &step(server, 0, message)[..] {
        [ServerEffect::Work(_, job, _)] => Ok(*job),
        [ServerEffect::Send(_, FromReplica::Ordered { result: Err(it), .. })] => Err(it.status),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_sequencer_that_fills_its_quota_frees_it_by_no_new_link_and_starves_nobody() {
    for (bytes, expected) in [(1, 128), (32 << 20, 4)] {
        let mut server = linked_server();
        let request = Request { body: vec![0; bytes].into(), ..tick(salt(0)) };
        let jobs: Vec<_> = (0..200).flat_map(|_| order(&mut server, 0, request.clone())).collect();
        assert_eq!(jobs.len(), expected);
        assert!(order(&mut server, 1, request.clone()).is_ok());
        step(&mut server, 0, ServerInput::Link(0, false));
        step(&mut server, 0, ServerInput::Link(0, true));
        assert_eq!(order(&mut server, 0, request.clone()), Err(503));
        let late = step(&mut server, 0, ServerInput::Done(0, jobs[0], None));
        assert!(late.is_empty(), "the answer belongs to the earlier link");
        let job = order(&mut server, 0, request).unwrap();
        assert_eq!(step(&mut server, 0, ServerInput::Done(0, job, None)).len(), 1);
    }
}

#[test]
fn reads_and_snapshots_over_the_quota_are_dropped() {
    let mut server = linked_server();
    let mut served = |now, message: ToReplica| {
        let ask = |_| step(&mut server, now, ServerInput::Message(0, message.clone())).len();
        (0..50).map(ask).sum::<usize>()
    };
    assert_eq!(served(0, ToReplica::AskSnapshot), 10);
    assert_eq!(served(0, ToReplica::AskSecret), 0);
    assert_eq!(served(1_000, ToReplica::AskSignature(Index(1))), 8);
}

#[test]
fn a_sequencer_cannot_order_an_operators_request() {
    let request = Request { path: quorate_types::DEPLOY_PATH.to_owned(), ..tick(salt(0)) };
    assert_eq!(order(&mut linked_server(), 0, request), Err(404));
}

#[test]
fn certificates_are_repeated_and_checkpoints_are_sent_when_they_or_the_link_are_new() {
    let (mut server, certificate) = (linked_server(), log_with(1).certificate.unwrap());
    let mut sent = |now, input| step(&mut server, now, input).len();
    assert_eq!(sent(0, ServerInput::Certified(certificate.clone())), 2);
    assert_eq!(sent(249, ServerInput::Certified(certificate)), 0);
    assert_eq!(sent(250, ServerInput::Timer), 2);
    let states = vec![PackedState { next: Index(9), digest: Digest::ZERO, bytes: 1 }];
    assert_eq!(sent(250, ServerInput::Checkpoints(states.clone())), 2);
    assert_eq!(sent(250, ServerInput::Checkpoints(states)), 0);
    assert_eq!(sent(250, ServerInput::Link(1, false)), 0);
    assert_eq!(sent(250, ServerInput::Link(1, true)), 2, "the checkpoints and the certificate");
}

#[test]
fn a_snapshot_is_served_to_the_sequencer_that_asked_until_it_has_long_been_unused() {
    let mut server = linked_server();
    step(&mut server, 0, ServerInput::Message(0, ToReplica::AskSnapshot));
    assert_eq!(step(&mut server, 0, ServerInput::Snapshot(log_with(1).snapshot())).len(), 1);
    for (now, sequencer, slot, pages) in
        [(0, 1, 1, 0), (0, 0, 2, 0), (29_000, 0, 1, 1), (58_000, 0, 1, 1), (88_000, 0, 1, 0)]
    {
        step(&mut server, now, ServerInput::Timer);
        let ask = ToReplica::AskState { slot: Slot(slot), from: Cursor::START };
        assert_eq!(step(&mut server, now, ServerInput::Message(sequencer, ask)).len(), pages);
    }
}

#[test]
fn a_page_is_bounded_whatever_is_asked_for() {
    let mut log = log_with(130);
    for number in 200..203 {
        log.order(Request { body: vec![0; 600 << 10].into(), ..tick(salt(number)) });
    }
    log.pruned = 2;
    let count = |from, until| match log.page(Index(from), until)? {
        FromReplica::Entries { entries, .. } => Some(entries.len()),
        other => panic!("{other:?}"),
    };
    assert_eq!([count(2, u64::MAX), count(131, u64::MAX), count(2, 5)], [128, 2, 3].map(Some));
    assert_eq!([count(5, 2), count(134, 200), count(u64::MAX, u64::MAX)], [None; 3]);
    assert_eq!(log.page(Index(1), 9), Some(FromReplica::Pruned(Index(1))));
}
