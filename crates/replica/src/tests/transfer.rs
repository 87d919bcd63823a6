use super::*;
use crate::{
    Effect, Input, Message, Replica, Timer,
    message::{Manifest, Progress, StateMap, Sync},
    pipeline::signatures::{Opened, Signatures, open},
    recovery::{
        snapshot::Snapshot,
        sync::{PageFault, Step, Stored, Syncer, by_slot, check_page, read_page},
    },
};
use quorate_crypto::{Inbound, verify_batch};
use quorate_proof::{cosignature_message, head_text};
use quorate_protocol::{To, pbft::Pbft};
use quorate_types::{Cosignature, Head, Index, Response, Slot, StableCertificate, Time};

/// Inclusion paths computed the slow way, over a whole log.
pub(super) fn path(log: &[LogItem], index: u64, size: u64) -> Vec<Digest> {
    let leaves: Vec<_> = log[..usize::try_from(size).unwrap()]
        .iter()
        .map(|item| leaf_hash(item.entry.as_bytes()))
        .collect();
    Frontier::new().append(&leaves)[usize::try_from(index).unwrap()].clone()
}

fn head(log: &[LogItem]) -> Head {
    let frontier = frontier(log);
    Head { size: frontier.size(), root: frontier.root() }
}

pub(super) fn frontier(log: &[LogItem]) -> Frontier {
    let mut frontier = Frontier::new();
    log.iter().for_each(|item| frontier.push(leaf_hash(item.entry.as_bytes())));
    frontier
}

/// A page without its inclusion path.
fn page(
    from: Index,
    size: u64,
    item: impl Fn(Index) -> Option<LogItem>,
) -> Option<crate::message::Page> {
    read_page(
        from,
        size,
        size,
        crate::sync::PageLimit {
            items: crate::sync::PAGE_ITEMS_MAX,
            bytes: crate::sync::PAGE_BYTES_MAX,
        },
        item,
        |_| true,
        |_, _| Some(Vec::new()),
    )
}

fn page_of(log: &[LogItem], from: u64, to: u64) -> crate::message::Page {
    let item = |index: Index| log.get(usize::try_from(index.0).unwrap()).cloned();
    let mut page = page(Index(from), log.len() as u64, item).unwrap();
    page.items.truncate(usize::try_from(to - from).unwrap());
    page.path = path(log, to - 1, log.len() as u64);
    page
}

#[test]
fn a_replica_can_verify_any_page_that_continues_its_log() {
    let (log, _, _) = written(8);
    for from in 1..log.len() as u64 {
        for to in from + 1..=log.len() as u64 {
            let own = frontier(&log[..usize::try_from(from).unwrap()]);
            let page = page_of(&log, from, to);
            assert_eq!(check_page(&own, &page, &head(&log)), Ok(()), "{from} to {to}");
        }
    }
}

#[test]
fn a_page_with_anything_changed_missing_or_moved_is_refused() {
    let (log, _, _) = written(6);
    let own = frontier(&log[..3]);
    let good = page_of(&log, 3, 9);
    let refuse = |page: &crate::message::Page, reason: &str| {
        assert_eq!(check_page(&own, page, &head(&log)), Err(PageFault::NotInLog), "{reason}");
    };
    for position in 0..good.items.len() {
        let mut page = good.clone();
        page.items[position].entry.push(' ');
        refuse(&page, "a changed item");
        let mut page = good.clone();
        page.items.remove(position);
        refuse(&page, "a missing item");
    }
    let mut page = good.clone();
    page.items.swap(0, 1);
    refuse(&page, "swapped items");
    for position in 0..good.path.len() {
        let mut page = good.clone();
        page.path[position] = digest(1);
        refuse(&page, "a changed hash");
    }
    refuse(&crate::message::Page { items: Vec::new(), ..good.clone() }, "no items");
    refuse(&crate::message::Page { from: Index(2), ..good.clone() }, "another position");
    refuse(&crate::message::Page { size: 4, ..good }, "another size");
}

#[test]
fn a_receiver_whose_own_log_is_wrong_learns_so_from_a_page_of_one() {
    let (log, _, _) = written(6);
    let mut wrong = log[..4].to_vec();
    wrong[2].entry.push(' ');
    let page = page_of(&log, 4, 5);
    assert_eq!(check_page(&frontier(&wrong), &page, &head(&log)), Err(PageFault::OwnLogMismatch));
}

#[test]
fn a_page_is_bounded_and_ends_with_the_log() {
    let (log, _, _) = written(3);
    let item = |index: Index| log.get(usize::try_from(index.0).unwrap()).cloned();
    let all = page(Index(1), log.len() as u64, item).unwrap();
    assert_eq!(all.items.len(), log.len() - 1);
    assert!(page(Index(1), 1_000, item).is_none());
    assert!(page(Index(7), 7, item).is_none());
    let long = |index: Index| item(Index(index.0 % 7));
    let bounded = page(Index(0), 1_000_000, long).unwrap();
    assert_eq!(bounded.items.len(), crate::recovery::sync::PAGE_ITEMS_MAX);
}

#[test]
fn entries_are_grouped_by_slot() {
    let (log, _, _) = written(3);
    let sizes: Vec<_> = by_slot(log).iter().map(Vec::len).collect();
    assert_eq!(sizes, [1, 2, 2, 2]);
}

/// The certificate of a recorded slot, by three of four replicas.
pub(super) fn certified(recorded: &Recorded) -> Arc<StableCertificate> {
    let text = head_text(policy().origin_text(), &recorded.head);
    let message = cosignature_message(&text, recorded.record.time.seconds());
    let sign = |replica| {
        let signature = cosigner(replica).cosign(&message);
        Cosignature { replica: ReplicaId(replica), signature }
    };
    Arc::new(recorded.certificate((1..4).map(sign).collect()).unwrap())
}

/// The engine may commit until a snapshot is offered. The stored items must continue the log as it
/// is then, not as it was when the transfer began.
#[test]
fn stored_items_continue_the_log_as_it_is_when_the_snapshot_is_offered() {
    let (log, last, _) = written(8);
    let certificate = certified(&last);
    let mut syncer = Syncer::new(ReplicaId(0), committee(), 4);
    assert!(syncer.begin(certificate.clone(), &frontier(&log[..3])));
    assert!(
        !syncer.begin(certificate.clone(), &frontier(&log[..3])),
        "a transfer is already running"
    );
    let (peer, question) = syncer.next_request().unwrap();
    assert_eq!(question, Sync::AskManifest);
    let grown = frontier(&log[..7]);
    let step = syncer.manifest(peer, Manifest { certificate }, &verifier(), &grown);
    assert!(matches!(step, Step::Ask));
    let size = log.len() as u64;
    assert_eq!(syncer.next_request(), Some((peer, Sync::AskPage { from: Index(7), size })));
    assert!(syncer.replaces_state(), "from now on nothing is committed");
}

/// The peer that sends the end of a slot is responsible for all of it.
#[test]
fn the_next_peer_in_a_transfer_begins_with_a_whole_slot() {
    let (log, last, _) = written(8);
    let mut syncer = Syncer::new(ReplicaId(0), committee(), 100);
    assert!(syncer.begin(certified(&last), &frontier(&log[..3])));
    let (first, _) = syncer.next_request().unwrap();
    let Step::Replay(slots) = syncer.page(first, page_of(&log, 3, 6)) else { panic!() };
    assert_eq!(slots.concat(), log[3..5], "only one slot is complete");
    let size = log.len() as u64;
    assert_eq!(syncer.next_request(), Some((first, Sync::AskPage { from: Index(6), size })));
    syncer.retry();
    let (second, question) = syncer.next_request().unwrap();
    assert_ne!(first, second);
    assert_eq!(question, Sync::AskPage { from: Index(5), size });
    let Step::Replay(slots) = syncer.page(second, page_of(&log, 5, size)) else { panic!() };
    assert_eq!(slots.concat(), log[5..]);
    assert!(syncer.fetched_target().is_some());
}

/// The last stored slot's opening proves the pieces of the replay table.
#[test]
fn a_state_is_assembled_from_stored_slots_and_from_pieces() {
    let (log, last, written) = written(8);
    let certificate = certified(&last);
    let mut syncer = Syncer::new(ReplicaId(0), committee(), 4);
    assert!(syncer.begin(certificate.clone(), &frontier(&log[..1])));
    let (peer, _) = syncer.next_request().unwrap();
    syncer.manifest(peer, Manifest { certificate }, &verifier(), &frontier(&log[..1]));
    let all = page_of(&log, 1, log.len() as u64);
    let Step::Store(slots) = syncer.page(peer, all) else { panic!() };
    let mut known = None;
    for slot in &slots {
        let before = known.map_or(Signatures::NONE, |known: Opened| known.signatures);
        known = open(slot, before);
    }
    syncer.stored(Stored::Opened(known.unwrap()));
    let installed = loop {
        let Some((_, Sync::AskState { slot, map, from })) = syncer.next_request() else { panic!() };
        let state = if map == StateMap::Service { written.state() } else { written.replay().map() };
        let page = state.page(from, 1 << 20).unwrap();
        match syncer.state(peer, slot, map, from, page) {
            Step::Ask => {}
            Step::Install(snapshot) => break snapshot,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(installed.signatures, written.signatures());
    let Snapshot { certificate, service, replay, signatures, .. } = *installed;
    let rules = ExecutionRules::from(&config());
    let record = certificate.record;
    let restored = Execution::restore(Box::new(Kv), rules, record, service, replay, signatures);
    assert_eq!(restored.unwrap().record(), written.record());
}

/// Correct peers store only proven slots, and one of f + 1 peers is correct.
#[test]
fn a_replica_that_cannot_execute_what_f_plus_one_peers_send_is_itself_at_fault() {
    let (log, last, _) = written(8);
    let own = frontier(&log[..3]);
    let mut syncer = Syncer::new(ReplicaId(0), committee(), 100);
    assert!(syncer.begin(certified(&last), &own));
    assert!(!syncer.blame(ReplicaId(1)), "one may be a Byzantine replica");
    syncer.rewind(&own);
    assert!(!syncer.blame(ReplicaId(1)), "the same peer counts once");
    assert!(syncer.blame(ReplicaId(2)));
}

/// The engine may reach a transfer's target by itself. A Byzantine replica's page or an old
/// snapshot must then not leave a session that requests what no peer has.
#[test]
fn a_transfer_whose_target_was_reached_without_it_ends() {
    let (log, last, _) = written(8);
    let certificate = certified(&last);
    let grown = frontier(&log);
    let mut repeating = Syncer::new(ReplicaId(0), committee(), 100);
    repeating.begin(certificate.clone(), &frontier(&log[..3]));
    assert!(matches!(repeating.next_request(), Some((_, Sync::AskPage { .. }))));
    repeating.rewind(&grown);
    assert!(!repeating.is_running(), "{:?}", repeating.next_request());
    let mut waiting = Syncer::new(ReplicaId(0), committee(), 4);
    waiting.begin(certificate.clone(), &frontier(&log[..3]));
    let (peer, question) = waiting.next_request().unwrap();
    assert_eq!(question, Sync::AskManifest);
    waiting.manifest(peer, Manifest { certificate }, &verifier(), &grown);
    assert!(!waiting.is_running(), "{:?}", waiting.next_request());
}

/// A peer that was stopped for a while answers what this replica asked before its last restart.
#[test]
fn the_answer_to_an_earlier_request_causes_no_accusation() {
    let (log, last, _) = written(8);
    let mut syncer = Syncer::new(ReplicaId(0), committee(), 100);
    assert!(syncer.begin(certified(&last), &frontier(&log[..3])));
    let (peer, question) = syncer.next_request().unwrap();
    assert!(matches!(syncer.page(peer, page_of(&log[..13], 3, 13)), Step::Idle));
    assert_eq!(
        syncer.next_request(),
        Some((peer, question)),
        "the replica still waits for the same peer"
    );
    let page = page_of(&log, 3, log.len() as u64);
    assert!(matches!(syncer.page(peer, page), Step::Replay(..)));
}

#[test]
fn a_peer_without_a_snapshot_is_skipped_at_once() {
    let (log, last, _) = written(8);
    let mut syncer = Syncer::new(ReplicaId(0), committee(), 4);
    assert!(syncer.begin(certified(&last), &frontier(&log[..3])));
    for _ in 0..4 {
        let (peer, question) = syncer.next_request().unwrap();
        assert_eq!(question, Sync::AskManifest);
        let other = (1..4).map(ReplicaId).find(|it| *it != peer).unwrap();
        assert!(matches!(syncer.no_snapshot(other), Step::Idle), "this peer was not asked");
        assert!(matches!(syncer.no_snapshot(peer), Step::Ask));
    }
    let (_, question) = syncer.next_request().unwrap();
    assert!(matches!(question, Sync::AskPage { .. }), "the log leads to the same state");
}

/// Returns a transfer that has stored the log up to a snapshot, and the peer that offered it.
fn fetching_state(me: ReplicaId) -> (Syncer, ReplicaId) {
    let (log, last, _) = written(8);
    let certificate = certified(&last);
    let own = frontier(&log[..1]);
    let mut syncer = Syncer::new(me, committee(), 4);
    assert!(syncer.begin(certificate.clone(), &own));
    let (peer, _) = syncer.next_request().unwrap();
    syncer.manifest(peer, Manifest { certificate }, &verifier(), &own);
    let Step::Store(slots) = syncer.page(peer, page_of(&log, 1, log.len() as u64)) else {
        panic!()
    };
    let known = slots.iter().fold(None, |known: Option<Opened>, slot| {
        open(slot, known.map_or(Signatures::NONE, |known| known.signatures))
    });
    syncer.stored(Stored::Opened(known.unwrap()));
    (syncer, peer)
}

#[test]
fn a_learner_asks_another_peer_after_an_offer_that_nobody_served() {
    let (mut syncer, offered_by) = fetching_state(ReplicaId(4));
    (0..4).for_each(|_| syncer.retry());
    let (peer, question) = syncer.next_request().unwrap();
    assert_eq!(question, Sync::AskManifest);
    assert_ne!(peer, offered_by);
}

#[test]
fn a_dropped_snapshot_costs_each_peer_its_turn_and_the_round_one_tick() {
    let (mut syncer, _) = fetching_state(ReplicaId(0));
    for is_last in [false, false, false, true] {
        let (peer, question) = syncer.next_request().unwrap();
        assert!(matches!(question, Sync::AskState { .. }), "{question:?}");
        let other = (1..4).map(ReplicaId).find(|other| *other != peer).unwrap();
        assert!(matches!(syncer.no_snapshot(other), Step::Idle), "this peer was not asked");
        assert_eq!(matches!(syncer.no_snapshot(peer), Step::Idle), is_last);
    }
    let (peer, question) = syncer.next_request().unwrap();
    assert_eq!(question, Sync::AskManifest);
    assert!(matches!(syncer.no_snapshot(peer), Step::Idle), "nobody was asked yet");
    assert!(syncer.tick());
    assert!(!syncer.tick());
}

/// All replicas may have lost the target in a power failure.
#[test]
fn a_target_that_nobody_holds_is_given_up_after_one_round() {
    let (log, last, _) = written(8);
    let mut syncer = Syncer::new(ReplicaId(0), committee(), 100);
    assert!(syncer.begin(certified(&last), &frontier(&log[..3])));
    for _ in 0..4 {
        assert!(!syncer.is_hopeless());
        syncer.retry();
    }
    assert!(syncer.is_hopeless());
}

/// The peer that offered a snapshot may have lost it, and all others may offer older ones.
#[test]
fn a_transfer_that_no_peer_can_continue_is_aborted() {
    let (log, last, _) = written(8);
    let (_, older, _) = written(4);
    let newer = certified(&last);
    let older = certified(&older);
    let mut syncer = Syncer::new(ReplicaId(0), committee(), 4);
    let own = frontier(&log[..1]);
    assert!(syncer.begin(newer.clone(), &own));
    let (peer, _) = syncer.next_request().unwrap();
    syncer.manifest(peer, Manifest { certificate: newer }, &verifier(), &own);
    let Step::Store(slots) = syncer.page(peer, page_of(&log, 1, 13)) else { panic!() };
    let known = slots.iter().fold(None, |known: Option<Opened>, slot| {
        open(slot, known.map_or(Signatures::NONE, |known| known.signatures))
    });
    syncer.stored(Stored::Opened(known.unwrap()));
    // No peer sends the rest. The session looks for another snapshot, and none is new enough.
    (0..4).for_each(|_| syncer.retry());
    for _ in 0..4 {
        assert!(!syncer.is_hopeless());
        let (peer, question) = syncer.next_request().unwrap();
        assert_eq!(question, Sync::AskManifest);
        syncer.manifest(peer, Manifest { certificate: older.clone() }, &verifier(), &own);
    }
    assert!(syncer.is_hopeless());
}

#[test]
fn an_exchange_with_anything_that_its_entry_does_not_cover_is_refused() {
    let rules = ExecutionRules::from(&config());
    let (log, _, _) = written(2);
    let good = log.last().unwrap();
    assert!(rules.is_valid_exchange(good));
    let refuse = |change: fn(&mut Request, &mut Response), reason: &str| {
        let mut item = good.clone();
        let exchange = item.exchange.as_mut().unwrap();
        change(Arc::make_mut(&mut exchange.request), &mut exchange.response);
        assert!(!rules.is_valid_exchange(&item), "{reason}");
    };
    fn header() -> (String, String) {
        ("x-uncovered".to_owned(), "1".to_owned())
    }
    assert_eq!(good.exchange.as_ref().unwrap().response.status, 204);
    refuse(|_, response| response.body = Bytes::from_static(b"x"), "the body of a 204");
    refuse(|_, response| response.fields.push(header()), "a response header");
    refuse(|request, _| request.fields.push(header()), "a request header");
    refuse(|request, _| request.salt = Salt([9; 16]), "another salt");
}

/// The replica executes the slots of an interrupted transfer, but does not cosign all of them.
#[test]
fn a_restart_on_stored_slots_executes_them_and_keeps_no_more_than_it_may() {
    let (log, _, _) = written(100);
    let replica = demanding::started_on(&log);
    assert_eq!(replica.status().executed, Slot(99), "the last one might be torn");
    assert!(
        replica.queue_usage().iter().all(|held| !held.is_over()),
        "{:?}",
        replica.queue_usage()
    );
}

type Engine = Pbft<Batch>;

/// The requests of state transfer that a replica sends after an input.
fn asked(replica: &mut Replica<Engine>, input: Input<Engine>) -> Vec<(To, Sync)> {
    let mut effects = Vec::new();
    replica.handle(Time(1 << 40), GENESIS, input, &mut effects);
    let asked = effects.into_iter().filter_map(|effect| match effect {
        Effect::Send { to, message: Message::Sync(question) } => Some((to, question)),
        _ => None,
    });
    asked.collect()
}

fn from_peer(
    peer: u16,
    message: Message<<Engine as quorate_protocol::Protocol>::Message>,
) -> Input<Engine> {
    let inbound = vec![Inbound { via: ReplicaId(peer), message }];
    let delivery = verify_batch(&verifier(), &config().domain, inbound).pop().unwrap();
    Input::Deliver(delivery.unwrap())
}

/// After a power failure, no replica may hold a transfer's target. The engine continues from an
/// earlier slot once it knows that this slot is certified.
#[test]
fn a_replica_requests_certificates_for_executed_slots_during_a_transfer() {
    let (log, last, _) = written(8);
    let mut replica = demanding::started_on(&log[..9]);
    assert_eq!(replica.status().executed, Slot(3));
    let tick = || Input::Timer(Timer::Progress);
    let progress = |stable| Message::Progress(Progress { executed: stable, stable });
    asked(&mut replica, tick());
    asked(&mut replica, tick());
    let far = Message::Sync(Sync::Certificate(certified(&last)));
    assert_ne!(asked(&mut replica, from_peer(2, far)), [], "a transfer begins");
    asked(&mut replica, from_peer(2, progress(Slot(8))));
    assert_eq!(asked(&mut replica, tick()), [], "a transfer is running");
    asked(&mut replica, from_peer(3, progress(Slot(3))));
    let wanted = (To::One(ReplicaId(3)), Sync::AskCertificate);
    assert_eq!(asked(&mut replica, tick()), [wanted]);
}
