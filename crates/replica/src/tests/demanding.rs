//! Tests of requests that the primary has not ordered yet.

use super::*;
use crate::{
    Effect, Input, Message, Recovered, Replica, Submission, Ticket,
    outcomes::Outcomes,
    pipeline::{Facts, demand::Demand, log::Log},
};
use quorate_crypto::{Inbound, VoteSigner, verify_batch};
use quorate_protocol::{To, ordering::OrderingConfig, pbft::Pbft};
use quorate_types::{Slot, Time, View};
use std::{collections::BTreeSet, time::Duration};

type Engine = Pbft<Batch>;
type Effects = Vec<Effect<Engine>>;

/// Replica 1 of a cluster whose primary is replica 0, after its start.
fn started() -> Replica<Engine> {
    let replica = started_on(&[]);
    assert_eq!(replica.status().primary, Some(ReplicaId(0)));
    replica
}

/// The same replica, started on a log without a stored certificate.
pub(super) fn started_on(log: &[LogItem]) -> Replica<Engine> {
    let config = Config { me: ReplicaId(1), ..config() };
    let signer = VoteSigner::Mac { keyring: keyring(), replica: config.me };
    let engine = OrderingConfig::new(config.me, config.committee, config.domain.clone());
    let engine = Pbft::new(engine, signer.clone());
    let service = Box::new(Kv);
    let cosigner = cosigner(1);
    let mut replica = Replica::new(config, engine, service, signer, cosigner, verifier());
    let recovered = Recovered {
        records: Vec::new(),
        lost: false,
        has_voted: false,
        log_size: log.len() as u64,
        snapshot: None,
        items: log.iter().skip(1).cloned().collect(),
        certificate: None,
        nonce: digest(1),
    };
    let mut effects = Effects::new();
    replica.handle(Time(1), GENESIS, Input::Start(Box::new(recovered)), &mut effects);
    replica
}

fn submit(replica: &mut Replica<Engine>, number: u8) -> Vec<To> {
    let request = Arc::new(put(number, "a", "v"));
    let inbound = vec![Inbound { via: ReplicaId(1), message: request }];
    let verified = verify_batch(&verifier(), &config().domain, inbound).pop().unwrap().unwrap();
    let ticket = Ticket(number.into());
    let submission = Submission { ticket, request: verified.message };
    let mut effects = Effects::new();
    replica.handle(Time(1 << 40), GENESIS, Input::Submit(vec![submission]), &mut effects);
    forwards(&effects)
}

fn forwards(effects: &Effects) -> Vec<To> {
    let to = |effect: &Effect<Engine>| match effect {
        Effect::Send { to, message: Message::Forward(_) } => Some(to.clone()),
        _ => None,
    };
    effects.iter().filter_map(to).collect()
}

fn link(replica: &mut Replica<Engine>, peer: u16, up: bool) -> Vec<To> {
    let mut effects = Effects::new();
    let input = Input::Link { peer: ReplicaId(peer), up };
    replica.handle(Time(1 << 40), GENESIS, input, &mut effects);
    forwards(&effects)
}

#[test]
fn a_request_goes_to_the_primary_alone_while_it_can_be_reached() {
    let mut replica = started();
    assert_eq!(link(&mut replica, 2, false), []);
    assert_eq!(submit(&mut replica, 1), [To::One(ReplicaId(0))]);
}

#[test]
fn a_request_goes_to_all_at_once_if_the_primary_is_unreachable() {
    let mut replica = started();
    assert_eq!(link(&mut replica, 0, false), []);
    assert_eq!(submit(&mut replica, 1), [To::All]);
    assert_eq!(submit(&mut replica, 2), [To::All], "each request is forwarded only once");
    link(&mut replica, 0, true);
    assert_eq!(submit(&mut replica, 3), [To::One(ReplicaId(0))]);
}

#[test]
fn lost_requests_go_through_a_returned_peer_until_the_primary_returns() {
    let mut replica = started();
    for peer in [0, 2, 3] {
        link(&mut replica, peer, false);
    }
    submit(&mut replica, 1);
    assert_eq!(link(&mut replica, 2, true), [To::One(ReplicaId(2))]);
    assert_eq!(link(&mut replica, 0, true), [To::One(ReplicaId(0))]);
    assert_eq!(link(&mut replica, 3, true), []);
}

#[test]
fn a_primary_that_flaps_its_link_gets_requests_once_per_timeout_and_is_suspected_in_time() {
    let config = Arc::new(Config { me: ReplicaId(1), ..config() });
    let signer = VoteSigner::Mac { keyring: keyring(), replica: config.me };
    let outcomes = Outcomes::new(config.clone(), signer);
    let log = Log::new(config.clone(), Box::new(Kv), cosigner(1), verifier());
    let facts = Facts { log: &log, unreachable: &BTreeSet::new(), votes: true };
    let mut demand = Demand::new(config.clone());
    let primary = ReplicaId(0);
    demand.enter(Time(0), View(0), primary, primary, true, &mut Effects::new());
    demand.submit_own(Time(0), [Arc::new(put(1, "a", "v"))], facts, &mut Effects::new());
    let steps = [(1, true), (2, true), (3, true), (4, false), (5, false), (6, false)];
    let steps = steps.map(|(quarters, flaps)| {
        let now = Time(0).plus(config.limits.request_timeout * quarters / 4);
        let mut out = vec![];
        if flaps {
            demand.on_link_up(now, primary, facts, &mut out);
        }
        let is_suspected = demand.check_timeouts(now, &outcomes, facts, &mut out).proposer;
        (forwards(&out).contains(&To::One(primary)), is_suspected)
    });
    assert_eq!(steps.map(|(resends, _)| resends), [true, false, false, false, true, false]);
    assert_eq!(steps.iter().position(|(_, is_suspected)| *is_suspected), Some(3));
}

#[test]
fn waiting_requests_go_to_all_when_the_link_to_the_primary_breaks() {
    let mut replica = started();
    submit(&mut replica, 1);
    assert_eq!(link(&mut replica, 0, false), [To::All]);
}

#[test]
#[should_panic(expected = "a timer runs while anything waits")]
fn the_invariants_catch_a_request_that_waits_without_a_timer() {
    let config = Arc::new(config());
    let log = Log::new(config.clone(), Box::new(Kv), cosigner(0), verifier());
    let facts = Facts { log: &log, unreachable: &BTreeSet::new(), votes: true };
    let requests = vec![Asked { request: Arc::new(put(1, "a", "v")), since: Index(0) }];
    let mut demand = Demand::new(config);
    demand.check_invariants();
    demand.on_forward(Time(1), ReplicaId(2), requests, facts, &mut Effects::new());
    demand.check_invariants();
}

#[test]
fn a_primary_that_orders_no_no_ops_for_a_rejoining_replica_is_suspected() {
    let config = Arc::new(Config { me: ReplicaId(1), ..config() });
    let signer = VoteSigner::Mac { keyring: keyring(), replica: config.me };
    let outcomes = Outcomes::new(config.clone(), signer);
    let mut log = Log::new(config.clone(), Box::new(Kv), cosigner(1), verifier());
    let mut demand = Demand::new(config.clone());
    demand.enter(Time(1), View(0), ReplicaId(0), ReplicaId(0), true, &mut Effects::new());
    let is_suspected = |demand: &mut Demand, log: &Log, after: Duration| {
        let facts = Facts { log, unreachable: &BTreeSet::new(), votes: true };
        demand.check_timeouts(Time(1).plus(after), &outcomes, facts, &mut Effects::new()).primary
    };
    let timeout = config.limits.request_timeout;
    assert!(!is_suspected(&mut demand, &log, 2 * timeout), "it owes nothing");
    let rejoin = Item::Rejoin(rejoining::rejoin(vec![rejoining::claim(0, 0, 0)]));
    demand.on_rejoins_ordered(Some(&Batch { time: GENESIS, items: vec![rejoin] }));
    assert!(!is_suspected(&mut demand, &log, 3 * timeout), "it has just begun to owe them");
    log.insert_decided(Ordered::new(Slot(1), None));
    assert!(!is_suspected(&mut demand, &log, 4 * timeout), "it makes progress: slot 2 is next");
    assert!(!is_suspected(&mut demand, &log, 5 * timeout - Duration::from_millis(1)));
    assert!(is_suspected(&mut demand, &log, 5 * timeout));
}

#[test]
fn a_proposer_has_a_budget() {
    let config = Arc::new(config());
    let log = Log::new(config.clone(), Box::new(Kv), cosigner(0), verifier());
    let facts = Facts { log: &log, unreachable: &BTreeSet::new(), votes: true };
    let mut demand = Demand::new(config);
    let out = &mut Effects::new();
    demand.enter(Time(1), View(0), ReplicaId(0), ReplicaId(0), true, out);
    let large = |number| Asked {
        request: Arc::new(put(number, "a", &"v".repeat(15_000))),
        since: Index(0),
    };
    demand.on_forward(Time(1), ReplicaId(2), (1..=5).map(large).collect(), facts, out);
    demand.set_room(8);
    let batch = demand.next_batch(quorate_types::Moment { now: Time(1), clock: GENESIS }, false);
    assert_eq!(batch.unwrap().items.len(), 1);
}

#[test]
fn a_rejoining_replica_takes_only_a_few_requests() {
    let submission = |number: u8| {
        let message = Arc::new(put(number, "a", &"v".repeat(40_000)));
        let inbound = vec![Inbound { via: ReplicaId(1), message }];
        let verified = verify_batch(&verifier(), &config().domain, inbound).pop().unwrap().unwrap();
        Submission { ticket: Ticket(number.into()), request: verified.message }
    };
    let mut submissions = (0..5).map(submission).collect();
    let mut refusals = Effects::new();
    Demand::new(Arc::new(config())).refuse_excess(&mut submissions, &mut refusals);
    assert_eq!((submissions.len(), refusals.len()), (2, 3));
}
