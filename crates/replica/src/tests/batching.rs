use super::*;
use crate::{
    pipeline::{
        admit::Proposal,
        batch::{Backlog, Batcher, NotAdded, Source},
    },
    port::Ticket,
};
use quorate_types::{Index, Moment, Outcome, Slot, Time};
use std::time::Duration;

/// The size of the certified log when the request came.
const AT: Index = Index(5);

/// When batches are proposed here, and how long they take to be decided.
const START: Moment = Moment { now: Time(1_000_000_000), clock: UnixMillis(1) };
const TOOK: Duration = Duration::from_millis(9);
const DECIDED: Time = Time(1_009_000_000);

fn limits() -> Limits {
    Limits {
        batch_items_max: 3,
        batch_bytes_max: 2_000,
        pipeline: 1,
        waiting_max: 8,
        waiting_per_peer_max: 2,
        ..Limits::default()
    }
}

fn batcher() -> Batcher {
    batcher_of(limits())
}

fn batcher_of(limits: Limits) -> Batcher {
    let mut batcher = Batcher::new(limits);
    batcher.set_room(10);
    batcher
}

pub(super) fn admitted(request: Request) -> crate::pipeline::admit::Admitted {
    admission().admit(Proposal::part_of_verified(Arc::new(request))).unwrap()
}

fn enqueue(batcher: &mut Batcher, number: u8) {
    let request = put(number, "a", "v");
    let ticket = Source::Gateway(Ticket(number.into()));
    batcher.add(Time(number.into()), ticket, admitted(request.clone()), AT).unwrap();
    batcher.enqueue(&request);
}

fn next(batcher: &mut Batcher) -> Option<usize> {
    batcher.next(START, false).map(|batch| batch.items.len())
}

#[test]
fn a_lone_request_is_proposed_at_once_and_the_next_ones_wait_for_its_commit() {
    let mut batcher = batcher();
    enqueue(&mut batcher, 1);
    assert_eq!(next(&mut batcher), Some(1));
    enqueue(&mut batcher, 2);
    enqueue(&mut batcher, 3);
    assert_eq!(next(&mut batcher), None);
    batcher.on_decided(DECIDED);
    assert_eq!(next(&mut batcher), Some(2));
}

/// A batcher whose last batch had three requests, and in which one request waits for others.
fn gathering() -> Batcher {
    let mut batcher = batcher();
    (1..=3).for_each(|n| enqueue(&mut batcher, n));
    assert_eq!(next(&mut batcher), Some(3));
    assert_eq!(batcher.pause_timer(), None, "the queue is empty");
    batcher.on_decided(DECIDED);
    enqueue(&mut batcher, 4);
    assert_eq!(next(&mut batcher), None, "the last batch had three");
    assert_eq!(batcher.pause_timer(), Some(Some(2 * TOOK)));
    batcher
}

#[test]
fn the_next_batch_waits_briefly_for_the_clients_that_were_just_answered() {
    let mut batcher = gathering();
    assert_eq!(batcher.pause_timer(), None, "the timer is already running");
    enqueue(&mut batcher, 5);
    batcher.end_pause();
    assert_eq!(next(&mut batcher), Some(2));
    batcher.on_decided(DECIDED);
    (6..=7).for_each(|n| enqueue(&mut batcher, n));
    assert_eq!(next(&mut batcher), Some(2), "as many as the last batch had need no timer");
}

/// Slow votes must not make the next batch wait for a second.
#[test]
fn a_batch_that_took_long_is_gathered_for_longer_but_not_without_bound() {
    let gather_max = Limits::default().gather_max;
    for (took, gathered) in [(TOOK, 2 * TOOK), (Duration::from_millis(300), gather_max)] {
        let mut batcher = batcher();
        (1..=2).for_each(|n| enqueue(&mut batcher, n));
        assert_eq!(next(&mut batcher), Some(2));
        batcher.on_decided(START.now.plus(took));
        enqueue(&mut batcher, 3);
        assert_eq!(next(&mut batcher), None, "the last batch had two");
        assert_eq!(batcher.pause_timer(), Some(Some(gathered)));
    }
}

/// The time of a batch behind other undecided batches mostly measures those.
#[test]
fn only_the_last_undecided_batch_measures_the_decision_time() {
    let mut batcher = batcher_of(Limits { pipeline: 2, ..limits() });
    enqueue(&mut batcher, 1);
    assert_eq!(next(&mut batcher), Some(1));
    enqueue(&mut batcher, 2);
    enqueue(&mut batcher, 3);
    assert_eq!((next(&mut batcher), batcher.pause_timer().is_some()), (None, true));
    batcher.end_pause();
    let later = Moment { now: DECIDED, ..START };
    assert_eq!(batcher.next(later, false).map(|batch| batch.items.len()), Some(2));
    batcher.on_decided(DECIDED);
    batcher.on_decided(DECIDED.plus(TOOK));
    enqueue(&mut batcher, 4);
    assert_eq!((next(&mut batcher), batcher.pause_timer()), (None, Some(Some(2 * TOOK))));
}

#[test]
fn requests_behind_an_undecided_batch_are_proposed_after_lingering() {
    let limits = Limits { pipeline: 2, ..limits() };
    let linger = limits.linger;
    let mut batcher = batcher_of(limits);
    enqueue(&mut batcher, 1);
    assert_eq!(next(&mut batcher), Some(1));
    enqueue(&mut batcher, 2);
    assert_eq!(next(&mut batcher), None);
    assert_eq!(batcher.pause_timer(), Some(Some(linger)));
    batcher.end_pause();
    assert_eq!(next(&mut batcher), Some(1));
    enqueue(&mut batcher, 3);
    assert_eq!((next(&mut batcher), batcher.pause_timer()), (None, None), "the pipeline is full");
}

/// Instances execute one slot at a time, so an early batch gains little. Each batch costs votes,
/// reports and syncs.
#[test]
fn requests_that_arrive_while_instances_execute_form_one_batch() {
    let limits = Limits { pipeline: 2, ..limits() };
    let linger = limits.linger;
    let mut batcher = batcher_of(limits);
    enqueue(&mut batcher, 1);
    assert_eq!(next(&mut batcher), Some(1));
    batcher.on_decided(DECIDED);
    batcher.set_backlog(START.now, backlog(1, 1));
    enqueue(&mut batcher, 2);
    assert_eq!(next(&mut batcher), None);
    assert_eq!(batcher.pause_timer(), Some(Some(linger)), "some requests take long");
    enqueue(&mut batcher, 3);
    batcher.set_backlog(START.now, None);
    assert_eq!(next(&mut batcher), Some(2));
}

fn backlog(first: u64, last: u64) -> Option<Backlog> {
    Some(Backlog { first: Slot(first), last: Slot(last), slots: (first..=last).count() })
}

/// The size of the batch that is proposed with this backlog, after any pause.
fn behind(batcher: &mut Batcher, first: u64, last: u64) -> Option<usize> {
    batcher.set_backlog(START.now, backlog(first, last));
    batcher.pause_timer();
    batcher.end_pause();
    next(batcher)
}

#[test]
fn requests_gather_until_the_instances_begin_the_last_slot_that_was_decided_before_them() {
    let mut batcher = batcher_of(Limits { pipeline: 8, ..limits() });
    enqueue(&mut batcher, 1);
    assert_eq!(behind(&mut batcher, 1, 3), None);
    enqueue(&mut batcher, 2);
    assert_eq!(behind(&mut batcher, 2, 5), None);
    assert_eq!(behind(&mut batcher, 3, 9), Some(2), "later slots do not delay its turn");
    enqueue(&mut batcher, 3);
    assert_eq!(
        behind(&mut batcher, 9, 9),
        None,
        "the request waits for this replica's undecided batch"
    );
    batcher.on_decided(DECIDED);
    assert_eq!(behind(&mut batcher, 9, 10), None);
    assert_eq!(behind(&mut batcher, 10, 10), Some(1));
}

#[test]
fn a_full_batch_and_what_did_not_fit_into_it_wait_for_no_turn() {
    let mut batcher = batcher_of(Limits { pipeline: 8, ..limits() });
    (1..=4).for_each(|number| enqueue(&mut batcher, number));
    assert_eq!(behind(&mut batcher, 1, 3), Some(3));
    assert_eq!(behind(&mut batcher, 1, 3), Some(1));
}

#[test]
fn a_late_request_is_excused_by_one_backlog_only() {
    let mut batcher = batcher();
    enqueue(&mut batcher, 1);
    let waiting = batcher.waiting_mut().next().unwrap();
    assert!(!waiting.is_excused(backlog(1, 2), false));
    assert!(!waiting.is_excused(None, true));
    assert!(waiting.is_excused(backlog(3, 5), true));
    assert!(waiting.is_excused(backlog(5, 8), false));
    assert!(!waiting.is_excused(backlog(6, 9), true));
}

#[test]
fn an_ended_pause_does_not_restart_while_there_is_no_room() {
    let mut batcher = gathering();
    batcher.end_pause();
    assert_eq!(batcher.next(START, true), None, "the window is crowded");
    assert_eq!(batcher.pause_timer(), None);
    assert_eq!(next(&mut batcher), Some(1));
    enqueue(&mut batcher, 5);
    batcher.set_room(0);
    assert_eq!(batcher.pause_timer(), None, "the engine takes nothing");
}

#[test]
fn a_pause_ends_when_the_replica_stops_leading() {
    let mut batcher = gathering();
    batcher.stop_leading();
    assert_eq!(batcher.pause_timer(), Some(None), "the timer is disarmed");
}

/// A primary may learn from a state transfer that its proposals were decided.
#[test]
fn a_proposal_that_state_transfer_brought_does_not_delay_the_next() {
    let mut batcher = batcher();
    enqueue(&mut batcher, 1);
    assert_eq!(next(&mut batcher), Some(1));
    enqueue(&mut batcher, 2);
    assert_eq!(next(&mut batcher), None);
    batcher.forget_proposed();
    assert_eq!(next(&mut batcher), Some(1));
}

#[test]
fn a_full_batch_does_not_wait() {
    let mut batcher = batcher();
    (1..=5).for_each(|n| enqueue(&mut batcher, n));
    assert_eq!(next(&mut batcher), Some(3));
    assert_eq!(next(&mut batcher), None, "two more requests do not fill a batch");
    enqueue(&mut batcher, 6);
    assert_eq!(next(&mut batcher), Some(3));
}

#[test]
fn nothing_is_proposed_without_room() {
    let mut batcher = batcher();
    batcher.set_room(0);
    enqueue(&mut batcher, 1);
    assert_eq!(next(&mut batcher), None);
    batcher.set_room(1);
    assert_eq!(next(&mut batcher), Some(1));
}

#[test]
fn a_returned_batch_goes_back_to_the_front_in_its_order() {
    let mut batcher = batcher();
    enqueue(&mut batcher, 1);
    enqueue(&mut batcher, 2);
    let batch = batcher.next(START, false).unwrap();
    enqueue(&mut batcher, 3);
    batcher.take_back(batch.clone());
    let again = batcher.next(START, false).unwrap();
    assert_eq!(again.items[..2], batch.items[..]);
}

#[test]
fn an_executed_request_is_not_proposed_again() {
    let mut batcher = batcher();
    enqueue(&mut batcher, 1);
    batcher.remove(&put(1, "a", "v")).unwrap();
    assert_eq!(next(&mut batcher), None);
}

#[test]
fn waiting_requests_are_bounded_in_total_and_per_peer() {
    let mut batcher = batcher();
    for n in 1..=2 {
        let source = Source::Peer(ReplicaId(2));
        batcher.add(Time(1), source, admitted(put(n, "a", "v")), AT).unwrap();
    }
    let third = batcher.add(Time(1), Source::Peer(ReplicaId(2)), admitted(put(3, "a", "v")), AT);
    assert_eq!(third, Err(NotAdded::Full));
    (4..=9).for_each(|n| enqueue(&mut batcher, n));
    let ticket = Source::Gateway(Ticket(99));
    let last = batcher.add(Time(1), ticket, admitted(put(10, "a", "v")), AT);
    assert_eq!(last, Err(NotAdded::Full));
    // Room comes back as requests are executed.
    batcher.remove(&put(1, "a", "v")).unwrap();
    batcher.add(Time(1), Source::Peer(ReplicaId(2)), admitted(put(3, "a", "v")), AT).unwrap();
}

#[test]
fn waiting_bytes_are_bounded_and_no_peer_takes_more_than_half() {
    let weight = admitted(put(1, "a", "v")).weight();
    let limits = Limits { waiting_bytes_max: 4 * weight, ..Limits::default() };
    let mut batcher = Batcher::new(limits);
    let mut position = |source, n| batcher.add(Time(1), source, admitted(put(n, "a", "v")), AT);
    let peer = Source::Peer(ReplicaId(2));
    assert_eq!([position(peer, 1), position(peer, 2)], [Ok(()), Ok(())]);
    assert_eq!(position(peer, 3), Err(NotAdded::Full));
    let ticket = |n| Source::Gateway(Ticket(n));
    assert_eq!([position(ticket(1), 4), position(ticket(2), 5)], [Ok(()), Ok(())]);
    assert_eq!(position(ticket(3), 6), Err(NotAdded::Full));
    batcher.remove(&put(1, "a", "v")).unwrap();
    assert_eq!(batcher.add(Time(1), peer, admitted(put(3, "a", "v")), AT), Ok(()));
}

#[test]
fn an_abandoned_request_is_still_ordered_but_gets_no_reply() {
    let mut batcher = batcher();
    let position = |batcher: &mut Batcher, ticket, n| {
        let source = Source::Gateway(Ticket(ticket));
        batcher.add(Time(1), source, admitted(put(n, "a", "v")), AT).unwrap();
        batcher.enqueue(&put(n, "a", "v"));
    };
    position(&mut batcher, 1, 1);
    position(&mut batcher, 2, 2);
    batcher.abandon(Ticket(1));
    batcher.abandon(Ticket(9));
    assert_eq!(batcher.next(START, false).unwrap().items.len(), 2);
    let tickets = [1, 2].map(|n| batcher.remove(&put(n, "a", "v")).unwrap().ticket);
    assert_eq!(tickets, [None, Some(Ticket(2))]);
}

#[test]
fn one_key_runs_once_at_a_gateway() {
    let mut batcher = batcher();
    enqueue(&mut batcher, 1);
    let retry = Request { salt: Salt([7; 16]), ..put(1, "a", "v") };
    let again = batcher.add(Time(1), Source::Gateway(Ticket(7)), admitted(retry), AT);
    assert_eq!(again, Err(NotAdded::KeyRunning));
}

#[test]
fn the_queue_stays_bounded_when_other_replicas_order_its_requests() {
    let mut batcher = batcher();
    batcher.set_room(0);
    for number in 0..200 {
        enqueue(&mut batcher, number);
        if number < 195 {
            assert!(batcher.remove(&put(number, "a", "v")).is_some());
        }
        assert!(
            batcher.queue_usage(4).iter().all(|held| !held.is_over()),
            "{:?}",
            batcher.queue_usage(4)
        );
    }
    batcher.set_room(10);
    assert_eq!(next(&mut batcher), Some(3), "the waiting requests are still proposed");
}

/// Otherwise a Byzantine replica that is faster than a gateway could keep expiring its requests.
#[test]
fn the_newer_of_two_claims_about_the_age_of_a_request_counts() {
    let mut batcher = batcher();
    let request = || admitted(put(1, "a", "v"));
    let byzantine = Source::Peer(ReplicaId(3));
    let peer = Source::Peer(ReplicaId(2));
    batcher.add(Time(1), byzantine, request(), Index(0)).unwrap();
    assert_eq!(batcher.add(Time(2), peer, request(), AT), Ok(()));
    assert_eq!(batcher.add(Time(3), byzantine, request(), Index(0)), Err(NotAdded::Known));
    let other = admitted(Request { body: Bytes::from_static(b"w"), ..put(1, "a", "v") });
    // Another request with this salt waits beside it, and says nothing about its age.
    assert_eq!(batcher.add(Time(3), byzantine, other, Index(9)), Ok(()));
    let asked = |since| Asked { request: Arc::new(put(1, "a", "v")), since };
    let backdated = Batch { time: GENESIS, items: vec![Item::Request(asked(Index(0)))] };
    batcher.on_ordered(&backdated);
    assert!(
        batcher.expire(&asked(Index(0))).is_none(),
        "the waiting request is newer than the expired one"
    );
    batcher.on_ordered(&backdated);
    assert!(batcher.waiting().all(|it| !it.ordered), "the primary still owes it");
    batcher.enqueue(&put(1, "a", "v"));
    let batch = batcher.next(START, false).unwrap();
    assert_eq!(batch.items, [Item::Request(asked(AT))]);
    assert!(batcher.expire(&asked(AT)).is_some());
}

/// Slots that wait for the instances of a service leave room for the outcome that they need.
#[test]
fn in_a_crowded_window_an_outcome_is_proposed_alone_and_at_once() {
    let mut batcher = batcher();
    enqueue(&mut batcher, 1);
    assert!(batcher.next(START, true).is_none());
    assert_eq!(next(&mut batcher), Some(1));
    enqueue(&mut batcher, 2);
    let outcome = || Outcome { slot: Slot(3), reports: Vec::new() };
    batcher.enqueue_outcome(outcome());
    let proposed = batcher.next(START, true).unwrap();
    assert_eq!(proposed.items, [Item::Outcome(outcome())]);
    batcher.take_back(proposed);
    batcher.on_decided(DECIDED);
    let together = batcher.next(START, false).unwrap();
    assert_eq!(together.items.len(), 2, "{:?}", together.items);
    assert_eq!(together.items[0], Item::Outcome(outcome()));
}

#[test]
fn a_large_body_may_age_on_its_way_and_gets_more_time_after_views_that_failed() {
    let limits = Limits { body_max: 8 << 20, ..Limits::default() };
    let admission =
        crate::pipeline::admit::Admission::new(&Config { limits: limits.clone(), ..config() });
    let large = Request { body: Bytes::from(vec![0; 8 << 20]), ..put(1, "a", "") };
    let mut batcher = batcher_of(limits);
    let admitted = admission.admit(Proposal::part_of_verified(Arc::new(large.clone()))).unwrap();
    batcher.add(Time(0), Source::Gateway(Ticket(1)), admitted, AT).unwrap();
    let compared = |batcher: &Batcher, request: &Request, time| {
        let batch = Batch { time: UnixMillis(time), items: vec![item(request.clone())] };
        batcher.clock_for(&batch, UnixMillis(100_000)).0
    };
    for (views, allowed_ms) in [(0, 1_000), (1, 2_000), (3, 8_000), (u32::MAX, 8_000)] {
        batcher.waiting_mut().for_each(|waiting| waiting.views = views);
        assert_eq!(
            crate::pipeline::demand::timers::extra_timeout(batcher.waiting()),
            Duration::from_millis(allowed_ms)
        );
        assert_eq!(compared(&batcher, &large, 1), 100_000 - allowed_ms);
        // Neither a time in the future nor a small request gains anything.
        assert_eq!(compared(&batcher, &large, 200_000), 100_000);
        assert_eq!(compared(&batcher, &put(2, "a", "v"), 1), 100_000);
    }
}

#[test]
fn a_request_waits_beside_a_decoy_with_its_salt() {
    let decoy = put(1, "a", "decoy");
    let real = put(1, "a", "real");
    let mut batcher = Batcher::new(Limits::default());
    let add = |batcher: &mut Batcher, request: &Request| {
        batcher.add(Time(1), Source::Peer(ReplicaId(1)), admitted(request.clone()), AT)
    };
    assert_eq!([&decoy, &real].map(|it| add(&mut batcher, it)), [Ok(()); 2]);
    batcher.on_ordered(&Batch { time: GENESIS, items: vec![item(decoy.clone())] });
    assert!(batcher.remove(&decoy).unwrap().ordered);
    assert_eq!(add(&mut batcher, &real), Err(NotAdded::Known));
    assert!(batcher.remove(&decoy).is_none());
    assert!(!batcher.remove(&real).unwrap().ordered);
}

#[test]
fn a_full_window_holds_requests_refuses_late_ones_and_drops_only_unsent_ones() {
    let mut batcher = batcher_of(Limits::default());
    let late = Time(0).plus(Limits::default().held_max);
    let large = |number| put(number, "a", &"v".repeat(15_000));
    let add = |batcher: &mut Batcher, now, number: u8| {
        batcher.add(now, Source::Window(Ticket(number.into())), admitted(large(number)), AT)
    };
    (1..=3).for_each(|number| add(&mut batcher, Time(0), number).unwrap());
    assert_eq!([(); 2].map(|()| batcher.release(Time(0)).len()), [1, 0]);
    assert_eq!(add(&mut batcher, late, 4), Err(NotAdded::Late));
    batcher.on_new_proposer(0);
    [1, 2].into_iter().for_each(|ticket| batcher.abandon(Ticket(ticket)));
    for number in [1, 3] {
        let released = batcher.release(late).into_iter().map(|(asked, _)| asked.request);
        assert_eq!(Vec::from_iter(released), [Arc::new(large(number))]);
        batcher.remove(&large(number));
    }
    assert_eq!(add(&mut batcher, late, 4), Ok(()));
}

#[test]
fn a_gateway_that_knows_its_rate_refuses_what_it_cannot_release_in_time() {
    let mut batcher = batcher_of(Limits::default());
    let at = |second| Time(0).plus(Duration::from_secs(second));
    let add = |batcher: &mut Batcher, now, number: u8| {
        let request = admitted(put(number, "a", &"v".repeat(15_000)));
        batcher.add(now, Source::Window(Ticket(number.into())), request, AT)
    };
    (0..10).for_each(|number| add(&mut batcher, at(0), number).unwrap());
    let mut in_flight = batcher.release(at(0));
    let refused = [2, 4].map(|second| {
        batcher.on_committed(at(second));
        for (asked, _) in &in_flight {
            batcher.remove(&asked.request);
        }
        in_flight = batcher.release(at(second));
        batcher.take_late(at(second))
    });
    assert_eq!(refused, [vec![], (4..10).map(Ticket).collect()]);
    let added = [10, 11, 12].map(|number| add(&mut batcher, at(4), number));
    assert_eq!(added, [Ok(()), Ok(()), Err(NotAdded::Late)]);
}

#[test]
fn a_sender_of_small_requests_gets_as_many_bytes_per_round_but_only_within_one_batch() {
    let mut batcher = batcher_of(Limits { batch_items_max: 6, ..Limits::default() });
    for number in 0..22 {
        let (peer, bytes) = if number < 2 { (1, 20_000) } else { (2, 100) };
        let request = put(number, "a", &"v".repeat(bytes));
        batcher.add(Time(0), Source::Peer(ReplicaId(peer)), admitted(request.clone()), AT).unwrap();
        batcher.enqueue(&request);
    }
    let are_large = [(); 2].map(|()| {
        let items = batcher.next(START, false).unwrap().items;
        Vec::from_iter(items.iter().map(|item| item.bytes() > 20_000))
    });
    assert_eq!(are_large, [[true, false, false, false, false, false]; 2]);
}

#[test]
fn a_backup_passes_on_only_a_part_of_a_peers_flood() {
    use crate::pipeline::demand::timers::{Excuse, Path, RequestTimers};
    let mut batcher = batcher_of(Limits::default());
    let mut timers = RequestTimers::new(&Limits::default(), 4);
    for number in 0..100 {
        let request = admitted(put(number, "a", &"v".repeat(100_000)));
        batcher.add(Time(0), Source::Peer(ReplicaId(3)), request, AT).unwrap();
    }
    let now = Time(0).plus(Limits::default().request_timeout / 2);
    let mut relayed =
        || timers.check(now, &mut batcher, Excuse::default(), Path::Link).to_proposer.len();
    assert_eq!([relayed(), relayed()], [3, 0]);
}

#[test]
fn a_busy_program_does_not_hide_an_overload_but_a_pause_is_none() {
    let after = |seconds| Time(0).plus(std::time::Duration::from_secs(seconds));
    for (commits, is_refused) in [(&[2, 4, 6][..], true), (&[1], false), (&[1, 6], false)] {
        let mut batcher = batcher_of(Limits::default());
        let add = |batcher: &mut Batcher, now, number: u8| {
            batcher.add(
                now,
                Source::Window(Ticket(number.into())),
                admitted(put(number, "a", &"v".repeat(15_000))),
                AT,
            )
        };
        (1..=2).for_each(|number| add(&mut batcher, Time(0), number).unwrap());
        batcher.release(Time(0));
        batcher.set_backlog(Time(0), backlog(1, 1));
        commits.iter().for_each(|seconds| batcher.on_committed(after(*seconds)));
        assert_eq!(add(&mut batcher, after(6), 3).is_err(), is_refused, "{commits:?}");
    }
}

#[test]
fn distant_instances_get_a_batch_per_round_of_reports_while_their_pipeline_has_room() {
    let mut batcher = batcher_of(Limits::default());
    let at = |ms| START.now.plus(Duration::from_millis(ms));
    batcher.set_round_trip(Duration::from_millis(100));
    enqueue(&mut batcher, 1);
    assert_eq!(next(&mut batcher), Some(1));
    batcher.on_decided(at(150));
    batcher.set_backlog(at(150), backlog(1, 1));
    batcher.on_answered(at(160), Slot(1));
    enqueue(&mut batcher, 2);
    batcher.set_backlog(at(360), backlog(2, 4));
    assert_eq!(batcher.pause_timer(), None, "three slots are enough");
    batcher.set_backlog(at(400), backlog(3, 4));
    assert!(batcher.next(Moment { now: at(400), ..START }, false).is_some());
    enqueue(&mut batcher, 3);
    batcher.set_backlog(at(430), backlog(4, 4));
    assert_eq!(batcher.pause_timer(), Some(Some(Duration::from_millis(200))));
}
