//! Tests of the request timers, against busy, slow and censoring proposers.

use super::{batching::admitted, *};
use crate::{
    Ticket,
    pipeline::{
        batch::{Batcher, Source},
        demand::timers::{Excuse, LateRequests, Path, RequestTimers},
    },
};
use quorate_types::{Moment, Time};
use std::time::Duration;

/// A backup with a timeout of 1 s, whose time passes in steps of 250 ms.
struct Backup {
    batcher: Batcher,
    timers: RequestTimers,
    now: Time,
}

fn numbered(number: u8) -> Request {
    put(number, "a", "v")
}

impl Backup {
    /// Each request has a number, and the peer that sent it, if any.
    fn with(requests: impl IntoIterator<Item = (u8, Option<u16>)>) -> Self {
        let limits = Limits::default();
        let now = Time(0);
        let timers = RequestTimers::new(&limits, 4);
        let mut batcher = Batcher::new(limits);
        for (number, peer) in requests {
            let source = peer
                .map_or(Source::Gateway(Ticket(number.into())), |id| Source::Peer(ReplicaId(id)));
            if batcher.add(now, source, admitted(numbered(number)), Index(0)).is_ok() {
                batcher.enqueue(&numbered(number));
            }
        }
        Self { batcher, timers, now }
    }

    /// Commits a slot with this request, if any, and lets one step pass.
    fn step(&mut self, ordered: Option<u8>) -> LateRequests {
        if let Some(number) = ordered {
            self.timers.on_committed(self.now, &mut self.batcher);
            self.batcher.remove(&numbered(number));
        }
        self.now = self.now.plus(Duration::from_millis(250));
        self.timers.check(self.now, &mut self.batcher, Excuse::default(), Path::Link)
    }

    /// Returns the step in which the proposer is suspected.
    fn suspects_at(&mut self, ordered: impl Fn(u8) -> Option<u8>) -> Option<u8> {
        (1..100).find(|step| self.step(ordered(*step)).is_ignored)
    }
}

fn queue_of(peer: Option<u16>) -> impl Iterator<Item = (u8, Option<u16>)> {
    (1..=100).map(move |number| (number, peer))
}

#[test]
fn a_moving_queue_is_not_repeated_and_only_its_gateway_has_a_deadline() {
    let mut gateway = Backup::with(queue_of(None));
    for step in 1..=32 {
        let late = gateway.step(Some(step));
        assert_eq!((late.to_all.len(), late.is_ignored), (0, step == 32));
    }
    assert_eq!(Backup::with(queue_of(Some(2))).suspects_at(Some), None);
}

#[test]
fn a_silent_proposer_and_one_that_leaves_a_request_out_are_suspected_after_one_timeout() {
    assert_eq!(Backup::with(queue_of(None)).suspects_at(|_| None), Some(4));
    assert_eq!(Backup::with(queue_of(None)).suspects_at(|step| Some(step + 1)), Some(4));
}

#[test]
fn a_request_behind_a_peers_queue_is_passed_on_a_whole_turn_before_the_proposer_is_suspected() {
    let turn = u8::try_from(2 * 4 + Limits::default().pipeline).unwrap() + 1;
    for second_sender in [Some(3), None] {
        let mut backup = Backup::with(queue_of(Some(2)).chain([(100, second_sender)]));
        assert_eq!(backup.suspects_at(Some), Some(2 * turn));
    }
}

#[test]
fn a_held_request_is_released_when_a_peer_sends_it_too() {
    let mut batcher = Batcher::new(Limits::default());
    for source in [Source::Window(Ticket(1)), Source::Peer(ReplicaId(2))] {
        batcher.add(Time(0), source, admitted(numbered(1)), Index(0)).unwrap();
    }
    batcher.abandon(Ticket(1));
    assert_eq!(batcher.oldest(9).len(), 1);
}

#[test]
fn senders_take_turns_and_a_relayed_request_gets_its_backups_turn_once() {
    let mut batcher = Backup::with(queue_of(Some(2)).chain([(101, None), (100, Some(3))])).batcher;
    batcher.set_room(1);
    let items = batcher.next(Moment { now: Time(0), clock: GENESIS }, false).unwrap().items;
    let item = |number| Item::Request(Asked { request: numbered(number).into(), since: Index(0) });
    assert_eq!((&items[..4], items.len()), (&[1, 100, 101, 2].map(item)[..], 101));
}

#[test]
fn only_a_peers_oldest_large_request_extends_the_timeout() {
    let mut backup = Backup::with([(1, Some(2))]);
    let large = admitted(Request { body: vec![0; 1 << 20].into(), ..numbered(2) });
    backup.batcher.add(Time(0), Source::Peer(ReplicaId(2)), large, Index(0)).unwrap();
    assert_eq!(
        [None, Some(1)].map(|ordered| backup.step(ordered).timeout.as_millis()),
        [1_000, 1_125]
    );
}

#[test]
fn a_back_off_ages_only_single_requests_and_does_not_multiply_the_deadline() {
    let mut backup = Backup::with(queue_of(None));
    for _ in 0..3 {
        backup.timers.on_new_proposer(Time(0), false, &mut backup.batcher);
    }
    let item = Item::Request(Asked { request: numbered(1).into(), since: Index(0) });
    let batch = |count| Batch { time: UnixMillis(0), items: vec![item.clone(); count] };
    let clocks = [1, 2].map(|count| backup.batcher.clock_for(&batch(count), UnixMillis(9_000)).0);
    assert_eq!((clocks, backup.suspects_at(Some)), ([6_000, 9_000], Some(32)));
    let timeouts = Vec::from_iter((33..=250).map(|number| backup.step(Some(number)).timeout));
    assert_eq!(timeouts.last(), Some(&Duration::from_secs(1)));
}

#[test]
fn distance_raises_the_timeout_but_neither_the_deadline_nor_a_proposals_age() {
    let distant = || {
        let mut backup = Backup::with(queue_of(None));
        backup.timers.set_round_trip(Duration::from_secs(3) / 16);
        backup
    };
    assert_eq!(distant().suspects_at(|_| None), Some(12));
    assert_eq!(distant().suspects_at(|step| Some(step + 1)), Some(12));
    assert_eq!(distant().suspects_at(Some), Some(32));
    let mut backup = distant();
    (0..2).for_each(|_| backup.timers.on_new_proposer(Time(0), false, &mut backup.batcher));
    let batch = Batch { time: UnixMillis(0), items: vec![item(numbered(1))] };
    assert_eq!(backup.batcher.clock_for(&batch, UnixMillis(9_000)), UnixMillis(8_000));
}

#[test]
fn a_request_that_must_open_very_distant_connections_gets_time_for_that() {
    let timeouts = [100, 250_000].map(|bytes| {
        let mut backup = Backup::with([]);
        backup.timers.set_round_trip(Duration::from_millis(400));
        let request = admitted(Request { body: vec![0; bytes].into(), ..numbered(1) });
        backup.batcher.add(Time(0), Source::Gateway(Ticket(1)), request, Index(0)).unwrap();
        backup.step(None).timeout.as_millis()
    });
    assert_eq!(timeouts, [4_000, 5_600]);
}
