//! One test for each rule.

use super::{super::order::Decided, *};
use crate::wire::Record;

#[test]
fn every_replica_proposes_and_all_get_one_log() {
    let mut network = Network::new(Cluster::new(4), 1, Conditions::RELIABLE);
    for round in 0..10 {
        network.submit(round * 8..round * 8 + 8);
        network.run_for(Duration::from_millis(40));
    }
    let done = network.run_until(Duration::from_secs(5), |it| it.is_served() && it.is_caught_up());
    assert!(done, "{:?}", network.nodes.iter().map(|it| &it.engine).collect::<Vec<_>>());
    let lanes = network.nodes[0].engine.as_ref().unwrap().engine().state.positions.clone();
    assert!(lanes.iter().all(|position| position.0 > 0), "{lanes:?}");
}

#[test]
fn a_byzantine_replica_stops_nobody() {
    let behaviours = [
        Behaviour::Equivocate,
        Behaviour::Mute,
        Behaviour::Delay(Duration::from_millis(700)),
        Behaviour::Corrupt(3),
        Behaviour::Withhold([ReplicaId(1), ReplicaId(2)].into()),
    ];
    for seed in 0..6 {
        for behaviour in &behaviours {
            // r0 leads the order and its lane. r3 leads only its lane.
            for replica in [0, 3] {
                let behaviours = [(replica, behaviour.clone())];
                conformance::tolerates_byzantine(Cluster::new(4), seed, &behaviours);
            }
        }
    }
}

/// Checks rule `primary-serves-references`.
#[test]
fn a_leader_that_sends_only_to_the_orders_primary_deposes_only_itself() {
    for seed in 0..6 {
        let mut network = Network::new(Cluster::new(4), seed, Conditions::RELIABLE);
        network.byzantine.insert(ReplicaId(3));
        let withheld = Behaviour::Withhold([ReplicaId(1), ReplicaId(2)].into());
        network.node_mut(3).engine.as_mut().unwrap().set(Some(withheld));
        for round in 0..20 {
            network.submit(round * 4..round * 4 + 4);
            network.run_for(Duration::from_millis(300));
        }
        let limit = Duration::from_secs(60);
        assert!(network.run_until(limit, |it| it.is_served() && it.is_caught_up()), "seed {seed}");
        for replica in 0..3 {
            let node = network.node(replica);
            assert_eq!(node.entered, Some(View(0)), "seed {seed}: r{replica} left r0's view");
            let lanes = &node.engine.as_ref().unwrap().engine().lanes;
            assert!(lanes[..3].iter().all(|lane| lane.view == View(0)), "seed {seed}");
        }
    }
}

/// With five or more replicas, neither half is a quorum, so the lane decides neither proposal.
#[test]
fn an_equivocating_lane_leader_does_not_depose_the_orders_primary() {
    for (n, byzantine) in [5, 6, 7].into_iter().flat_map(|n| (1..n).map(move |it| (n, it))) {
        let mut network = Network::new(Cluster::new(n), 1, Conditions::RELIABLE);
        network.byzantine.insert(ReplicaId(byzantine));
        network.node_mut(byzantine).engine.as_mut().unwrap().set(Some(Behaviour::Equivocate));
        network.run_for(Duration::from_millis(100));
        network.feed(ReplicaId(byzantine), Input::Propose(network.subject.command(99)));
        network.run_for(Duration::from_secs(3));
        network.submit([1]);
        assert!(
            network.run_until(Duration::from_secs(60), |it| it.is_served() && it.is_caught_up())
        );
        assert_eq!(network.node(0).entered, Some(View(0)), "r{byzantine} of {n}");
    }
}

#[test]
fn a_lane_goes_back_to_its_owner_after_a_while() {
    let mut network = Network::new(Cluster::new(4), 5, Conditions::RELIABLE);
    // Its first proposals are lost, and leave a hole that only another leader can fill.
    for (cut_off, commands) in [(true, 0..8), (false, 8..16)] {
        network.node_mut(2).cut_off = cut_off;
        network.submit(commands);
        network.run_for(Duration::from_millis(20));
    }
    network.crash(ReplicaId(2));
    network.submit(40..60);
    network.run_for(Duration::from_secs(8));
    let primary = |network: &Network<Cluster>| {
        network.node(0).engine.as_ref().unwrap().engine().lanes[2].primary
    };
    assert_ne!(primary(&network), Some(ReplicaId(2)), "open positions are decided without it");
    network.start(ReplicaId(2));
    let limit = Duration::from_secs(30);
    assert!(network.run_until(limit, |it| primary(it) == Some(ReplicaId(2))));
    assert!(network.run_until(limit, |it| it.is_served() && it.is_caught_up()));
}

/// Checks rule `lane-decides`.
#[test]
fn only_the_lanes_decision_determines_what_a_reference_executes() {
    let (mut engine, reference) = engine_with_proposal();
    approve(&mut engine, reference);
    let named = pending_verdict(reference).batch;
    assert!(engine.assemble(Some(&named)).is_none(), "a proposal is not yet a decision");
    let batch = Some(Arc::new(Cluster::new(4).command(1)));
    engine.lanes[2].decided.insert(Slot(1), (reference.digest, batch.clone()));
    assert_eq!(engine.assemble(Some(&named)).unwrap().command, batch);
    // The lane decides another batch, or a no-op.
    for decided in [batch, None] {
        engine.lanes[2].decided.insert(Slot(1), (Digest([3; 32]), decided));
        let joined = engine.assemble(Some(&named)).unwrap();
        assert_eq!((joined.command, joined.lanes.positions[2]), (None, Slot(1)));
    }
}

/// Checks rule `next-position-only`.
#[test]
fn a_repeated_reference_or_one_after_a_gap_executes_nothing() {
    let (mut engine, reference) = engine_with_proposal();
    let decided = (reference.digest, Some(Arc::new(Cluster::new(4).command(1))));
    engine.lanes[2].decided.extend([1, 3].map(|number| (Slot(number), decided.clone())));
    engine.state = engine.assemble(Some(&pending_verdict(reference).batch)).unwrap().lanes;
    for number in [Slot(1), Slot(3)] {
        let joined = engine
            .assemble(Some(&pending_verdict(Reference { number, ..reference }).batch))
            .unwrap();
        assert_eq!((joined.command, joined.lanes.positions[2]), (None, Slot(1)));
    }
}

/// Checks rule `references-continue`.
#[test]
fn a_fresh_slot_with_an_out_of_order_reference_is_refused() {
    let (mut engine, reference) = engine_with_proposal();
    approve(&mut engine, reference);
    let first = pending_verdict(reference);
    let second = pending_verdict(Reference { number: Slot(2), ..reference });
    assert_eq!(engine.verdict(Slot(1), &first), Some(Verdict::Accepted));
    assert_eq!(engine.verdict(Slot(1), &second), Some(Verdict::Refused));
    assert_eq!(engine.verdict(Slot(2), &first), None, "the slot below is not known");
    engine.proposed.insert(Slot(1), Some(first.batch.clone()));
    assert_eq!(engine.verdict(Slot(2), &first), Some(Verdict::Refused));
}

/// Checks rule `implied-references`.
#[test]
fn backups_vote_for_any_slot_that_the_orders_new_view_implies() {
    for fresh in [true, false] {
        let (mut engine, reference) = engine_with_proposal();
        let PendingVerdict { view, digest, batch, .. } =
            pending_verdict(Reference { number: Slot(5), ..reference });
        let instance = 0;
        let slot = Slot(3);
        let proposal = Some(batch);
        let judge = Effect::Judge { instance, slot, view, digest, proposal, fresh };
        let late = Time(0).plus(Duration::from_secs(60));
        let mut inputs = VecDeque::new();
        engine.on_order_effect(late.into(), judge, &mut inputs, &mut Outbox::new());
        let accepted =
            matches!(inputs.front(), Some((0, Input::Verdict { verdict: Verdict::Accepted, .. })));
        assert_eq!(accepted, !fresh);
    }
}

#[test]
fn vetting_refuses_a_repeated_lane_and_a_future_time_or_view() {
    let (engine, reference) = engine_with_proposal();
    let at = Moment { now: Time(0), clock: UnixMillis(60_000) };
    let vet = |ms, items| engine.vet(at, Slot(1), &Batch { time: UnixMillis(ms), items });
    let named = Item::Reference(reference);
    assert_eq!(vet(0, vec![named.clone()]), Verdict::Accepted);
    assert_eq!(vet(63_000, vec![named.clone()]), Verdict::Untimely);
    assert_eq!(vet(0, vec![named.clone(), named]), Verdict::Refused);
    assert_eq!(vet(0, vec![request(1)]), Verdict::Refused);
    assert_eq!(vet(0, vec![Item::Strike(reference, View(4))]), Verdict::Accepted);
    assert_eq!(vet(0, vec![Item::Strike(reference, View(u64::MAX))]), Verdict::Untimely);
}

#[test]
fn with_counters_a_slot_has_no_more_calls_than_instances_can_report_on() {
    let (mut engine, reference) = engine_with_proposal();
    engine.config = engine.config.with_batches(1, 1 << 20, true);
    engine.config.committee = Committee::new(4, FaultModel::Hybrid).unwrap();
    let batch = Some(Arc::new(Cluster::new(4).command(1)));
    let items = [2, 3].map(ReplicaId).map(|owner| {
        engine.lanes[owner.position()].decided.insert(Slot(1), (reference.digest, batch.clone()));
        Item::Reference(Reference { instance: engine.state.instance(owner), ..reference })
    });
    let joined =
        engine.assemble(Some(&Batch { time: UnixMillis(0), items: items.into() })).unwrap();
    assert_eq!((joined.command, joined.lanes.positions[3]), (batch, Slot(1)));
}

#[test]
fn the_replica_says_whether_a_noop_leaves_room_for_outcomes() {
    let (mut engine, Reference { digest, .. }) = engine_with_proposal();
    engine.config.external_service = true;
    let slot = Slot(8);
    let view = View(0);
    let mut out = Outbox::new();
    let judge = Effect::Judge { instance: 0, slot, view, digest, proposal: None, fresh: true };
    engine.on_order_effect(Time(0).into(), judge, &mut VecDeque::new(), &mut out);
    assert!(out.drain().any(|effect| matches!(effect, Effect::Judge { .. })));
}

/// Checks rule `lane-probation`.
#[test]
fn probation_follows_from_the_log_and_restricts_votes() {
    let (mut engine, reference) = engine_with_proposal();
    approve(&mut engine, reference);
    let striking = |view| {
        let items = vec![Item::Strike(reference, View(view))];
        PendingVerdict {
            batch: Arc::new(Batch { time: UnixMillis(0), items }),
            ..pending_verdict(reference)
        }
    };
    let hiding = |ms| PendingVerdict {
        arrived: Time(0).plus(Duration::from_millis(ms)),
        ..pending_verdict(reference)
    };
    let primary = ReplicaId(2);
    let view = View(4);
    let instance = reference.instance;
    let entered = Effect::Enter { view, primary, proposer: primary };
    engine.on_lane_effect(Time(0), instance, entered, &mut VecDeque::new(), &mut Outbox::new());
    let asked = [hiding(400), hiding(600), striking(4), striking(5)];
    let votes = |engine: &DqPbft| {
        asked.each_ref().map(|it| engine.verdict(Slot(1), it) == Some(Verdict::Accepted))
    };
    assert_eq!(votes(&engine), [true, false, false, false]);
    engine.lanes[2].decided.insert(Slot(1), (reference.digest, None));
    assert_eq!(votes(&engine), [true, true, true, false]);
    let after = engine.assemble(Some(&striking(4).batch)).unwrap().lanes;
    assert_eq!(after.to_string(), "lanes 0 0 0 1 0 p2=4,1,64");
}

fn approve(engine: &mut DqPbft, reference: Reference) {
    let Reference { instance, number: slot, digest } = reference;
    let view = View(0);
    let verdict = Verdict::Accepted;
    let input = Input::Verdict { instance, slot, view, digest, verdict };
    engine.handle(Time(0).into(), input, &mut Outbox::new());
}

/// An engine that has just started, and a lane's first proposal as its leader sent it.
fn engine_with_proposal() -> (DqPbft, Reference) {
    let cluster = Cluster::new(4);
    let mut engine = cluster.dqbft(ReplicaId(1));
    let start = Input::Start { records: Vec::new(), stable: Stable::genesis() };
    engine.handle(Time(0).into(), start, &mut Outbox::new());
    let owner = ReplicaId(2);
    let command = Arc::new(cluster.command(1));
    let instance = Lanes::new(cluster.committee).instance(owner);
    let digest = digest_of(Some(&*command));
    let header = Header { view: View(0), slot: Slot(1), digest };
    let key = cluster.key(owner);
    let vote = Vote::sign(header, Phase::PrePrepare, owner, &key, &cluster.domain, instance);
    let body = Body::PrePrepare(PrePrepare { vote, command: Some(command) });
    let delivery = cluster.verify(owner, Message { instance, body }).unwrap();
    let Delivery { signer, via, message } = delivery;
    engine.handle(Time(0).into(), Input::Message { signer, via, message }, &mut Outbox::new());
    (engine, Reference { instance, number: Slot(1), digest })
}

fn pending_verdict(reference: Reference) -> PendingVerdict {
    let batch = Arc::new(Batch { time: UnixMillis(0), items: vec![Item::Reference(reference)] });
    PendingVerdict { view: View(0), digest: Digest([1; 32]), batch, timely: true, arrived: Time(0) }
}

/// Checks rule `reference-needs-proposal` and rule `accepted-proposals-only`.
#[test]
fn an_accepted_proposal_is_ordered_whatever_its_lane_decides() {
    let (mut engine, reference) = engine_with_proposal();
    assert_eq!(engine.verdict(Slot(1), &pending_verdict(reference)), None);
    approve(&mut engine, reference);
    let other = Reference { digest: Digest([3; 32]), ..reference };
    assert_eq!(
        engine.verdict(Slot(1), &pending_verdict(other)),
        None,
        "the lane never saw this proposal"
    );
    assert_eq!(engine.verdict(Slot(1), &pending_verdict(reference)), Some(Verdict::Accepted));
    // The lane changed its view and decided a no-op. The vote stays, and nothing is executed.
    engine.lanes[2].decided.insert(reference.number, (Digest([9; 32]), None));
    assert_eq!(engine.verdict(Slot(1), &pending_verdict(reference)), Some(Verdict::Accepted));
    let joined = engine.assemble(Some(&pending_verdict(reference).batch)).unwrap();
    assert_eq!((joined.command, joined.lanes.positions[2]), (None, Slot(1)));
}

/// Checks rule `leader-fills-references`.
#[test]
fn a_lanes_leader_fills_the_positions_that_decided_slots_refer_to() {
    let (mut engine, reference) = engine_with_proposal();
    let own = Reference { instance: engine.state.instance(ReplicaId(1)), ..reference };
    let command = Some(pending_verdict(own).batch);
    let decided = Decided { digest: own.digest, command };
    engine.decided.insert(Slot(1), decided);
    let mut out = Outbox::new();
    engine.fill_referenced(Time(0).into(), &mut out);
    let fills = |effect: &Effect<_>| match effect {
        Effect::Send { message: Message { instance, body: Body::PrePrepare(it) }, .. } => {
            *instance == own.instance && it.vote.header.slot == Slot(1) && it.command.is_none()
        }
        _ => false,
    };
    assert!(out.effects().iter().any(fills), "{:?}", out.effects());
}

#[test]
fn retired_lanes_answer_until_the_rejoin_is_certified() {
    let (mut engine, reference) = engine_with_proposal();
    let before = engine.state.clone();
    engine.committed = Slot(3);
    engine.state.begin_anew(ReplicaId(3), &Digest([5; 32]));
    engine.retire(&before);
    engine.start_lanes(Time(0).into(), &Stable::genesis(), &mut Outbox::new());
    assert!(engine.engine(reference.instance).is_some());
    let certificate = |slot| Stable::certified(Arc::new(certificate_with(Slot(slot), "")));
    engine.on_stable(Time(0).into(), &certificate(2), false, &mut Outbox::new());
    assert!(engine.engine(reference.instance).is_some());
    engine.on_stable(Time(0).into(), &certificate(3), false, &mut Outbox::new());
    assert!(
        engine.engine(reference.instance).is_none(),
        "a retired lane is dropped once a later state is certified"
    );
}

#[test]
fn a_lane_keeps_its_view_over_a_restart_after_the_order_forgot_its_records() {
    let mut network = Network::new(Cluster::new(4), 1, Conditions::RELIABLE);
    // Its first proposal is lost, which leaves a hole.
    for cut_off in [true, false] {
        network.node_mut(2).cut_off = cut_off;
        network.feed(ReplicaId(2), Input::Propose(network.subject.command(999)));
        network.run_for(Duration::from_millis(20));
    }
    network.crash(ReplicaId(2));
    network.run_for(Duration::from_secs(8));
    let lane = |network: &Network<Cluster>| {
        let LaneStatus { view, leader, .. } =
            network.node(1).engine.as_ref().unwrap().engine().lanes()[2];
        (view, leader)
    };
    let before = lane(&network);
    assert_eq!(before.1, Some(ReplicaId(3)));
    for round in 0..12 {
        for command in round * 12..round * 12 + 12 {
            network.submit([command]);
            assert!(network.run_until(Duration::from_secs(9), |it| it.is_served()));
        }
        network.crash(ReplicaId(1));
        network.start(ReplicaId(1));
        assert_eq!(lane(&network), before, "round {round}");
    }
    let is_early = |it: &Tagged<Record<Batch>>| match &it.record {
        Record::Prepared(prepared) => it.instance == 0 && prepared.header.slot < Slot(9),
        _ => false,
    };
    assert!(!network.node(1).records().iter().any(is_early), "nothing was forgotten");
}

#[test]
fn a_new_leader_is_not_blamed_for_the_time_before_its_view() {
    let (mut engine, reference) = engine_with_proposal();
    let view = View(1);
    let primary = ReplicaId(3);
    let owner = ReplicaId(2);
    engine.lanes[2].unreferenced_since = Some((Slot(1), Time(0), Slot(0)));
    engine.blocked = Some((owner, Slot(1), Time(0)));
    let inputs = &mut VecDeque::new();
    let out = &mut Outbox::new();
    let entered = || Effect::Enter { view, primary, proposer: primary };
    engine.on_order_effect(Time(0).into(), entered(), inputs, out);
    assert_eq!((engine.lanes[2].unreferenced_since, engine.blocked.is_some()), (None, true));
    engine.on_lane_effect(Time(0), reference.instance, entered(), inputs, out);
    assert_eq!(engine.blocked, None);
}

#[test]
fn no_lane_goes_back_to_its_owner_while_a_slot_waits_for_it() {
    let (mut engine, _) = engine_with_proposal();
    let owner = ReplicaId(2);
    let now = Time(0).plus(Duration::from_secs(60));
    engine.last_heard[2] = (now, Time(0));
    engine.lanes[2].view = View(1);
    engine.lanes[2].primary = Some(ReplicaId(3));
    for blocked in [Some((owner, Slot(1), now)), None] {
        let mut out = Outbox::new();
        engine.blocked = blocked;
        engine.try_reinstate(now.into(), owner, &mut out);
        assert_eq!(out.effects().is_empty(), blocked.is_some());
    }
}

#[test]
fn a_replica_sends_one_status_for_all_its_instances() {
    let mut network = Network::new(Cluster::new(7), 1, Conditions::RELIABLE);
    network.run_for(Duration::from_millis(2_500));
    network.sent_by_kind.clear();
    network.run_for(Duration::from_secs(10));
    assert_eq!(network.sent_by_kind, [("status", 10 * 7 * 6)].into());
}

/// The last of seven replicas, which has just started.
fn last_of_seven() -> (Cluster, DqPbft) {
    let cluster = Cluster::new(7);
    let mut engine = cluster.dqbft(ReplicaId(6));
    let start = Input::Start { records: Vec::new(), stable: Stable::genesis() };
    engine.handle(Time(0).into(), start, &mut Outbox::new());
    (cluster, engine)
}

/// A vote to give r5 its lane back.
fn vote_of(cluster: &Cluster, signer: u16) -> ReinstateVote {
    let signer = ReplicaId(signer);
    let lane = Lanes::new(cluster.committee).instance(ReplicaId(5));
    ReinstateVote::sign((lane, View(7)), signer, &cluster.key(signer), &cluster.domain)
}

/// Delivers votes from r0, and returns those that the engine sent last.
fn show(cluster: &Cluster, engine: &mut DqPbft, votes: Vec<ReinstateVote>) -> Vec<ReinstateVote> {
    let Delivery { signer, via, message } =
        cluster.verify(ReplicaId(0), reinstate::bundle(votes)).unwrap();
    let mut out = Outbox::new();
    engine.handle(Time(0).into(), Input::Message { signer, via, message }, &mut out);
    let mut sent = out.drain().filter_map(|effect| match effect {
        Effect::Send { message: Message { body: Body::ReinstateVotes(all), .. }, .. } => {
            Some(all.to_vec())
        }
        _ => None,
    });
    sent.next_back().unwrap_or_default()
}

#[test]
fn a_lane_returns_to_its_owner_only_when_a_quorum_votes_for_it() {
    let (cluster, mut engine) = last_of_seven();
    for (from, output, view) in [(0, 0, 0), (1, 0, 0), (1, 0, 0), (2, 1, 0), (3, 5, 7)] {
        let sent = show(&cluster, &mut engine, vec![vote_of(&cluster, from)]);
        assert_eq!((sent.len(), engine.lanes[5].view), (output, View(view)));
    }
}

#[test]
fn a_replica_shares_its_quorum_of_reinstate_votes() {
    let (cluster, mut first) = last_of_seven();
    let (_, mut other) = last_of_seven();
    let shown = show(&cluster, &mut first, (0..4).map(|it| vote_of(&cluster, it)).collect());
    show(&cluster, &mut other, shown);
    assert_eq!(other.lanes[5].view, View(7));
    let forged = ReinstateVote { signer: ReplicaId(1), ..vote_of(&cluster, 0) };
    assert!(cluster.verify(ReplicaId(0), reinstate::bundle(vec![forged])).is_none());
}
