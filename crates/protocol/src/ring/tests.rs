use super::{rules::RingSettings, *};
use crate::{
    conformance::{self, Behaviour, Byzantine, Conditions, Network, Random, Subject},
    orderer::ToOrderer,
    pbft::tests::{MacCluster, TestCommand},
    wire::{Complaint, GroupRecord, Phase, Prepared, RingRequest, UNSIGNED, digest_of},
};
use quorate_crypto::Delivery;
use quorate_types::{
    Committee, Digest, EntryFacts, Epoch, FaultModel, Index, Proven, Request, Salt, UnixMillis,
};
use std::{collections::BTreeSet, time::Duration};

type TestMessage = Message<TestCommand>;

const VIEW_TIMEOUT: Duration = Duration::from_secs(1);

/// A group with its ordering group, whose proofs are a list of what it has said.
#[derive(Clone)]
struct Group {
    cluster: MacCluster,
    settings: RingSettings,
    record: GroupRecord,
    proven: Vec<Arc<ProvenRecord>>,
    /// The members whose requests are lost.
    unheard: Vec<u16>,
    /// The members whose answers are lost.
    unanswered: Vec<u16>,
}

fn group(n: u16, term_blocks: u64) -> Group {
    let mut cluster = MacCluster::new(n.max(4));
    cluster.committee = Committee::new(n, FaultModel::Hybrid).unwrap();
    let OrderingConfig { committee, window, domain, .. } = cluster.config(ReplicaId(0));
    let settings = RingSettings { committee, window, term_blocks };
    let record = settings.first_record(domain.origin(), Slot(0));
    Group { cluster, settings, record, proven: vec![], unheard: vec![], unanswered: vec![] }
}

impl Group {
    fn apply(&mut self, request: &RingRequest) {
        rules::apply(&mut self.record, request, &self.settings, &Digest::ZERO);
    }

    fn poll(&self, term: u64, height: u64, leader: u16, others: &[u16]) -> Prepared {
        let vote =
            |by, phase| self.cluster.vote(by, phase, term, height, digest_of::<TestCommand>(None));
        let prepares = others.iter().map(|it| vote(*it, Phase::Prepare).ballot()).collect();
        let proposal = vote(leader, Phase::PrePrepare);
        Prepared { header: proposal.header, proposal: proposal.ballot(), prepares }
    }

    fn prove(&mut self, record: &GroupRecord) -> FromOrderer<TestCommand> {
        let [method, path, query, proof] = ["GET", "/", "?", ""].map(String::from);
        let salt = Salt([0; 16]);
        let body = "".into();
        let time = UnixMillis(0);
        let request = Request { method, path, query, fields: vec![], body, salt, signature: None };
        let facts =
            EntryFacts { index: Index(1), epoch: Epoch(0), time, state: Digest::ZERO, salt };
        let answer = Proven { response: record.response(), facts, proof };
        let proof = Arc::new(ProvenRecord { request, answer });
        self.proven.push(proof.clone());
        FromOrderer::Record(self.unchecked(ReplicaId(0), proof).message)
    }

    fn unchecked<M>(&self, via: ReplicaId, message: M) -> Delivery<M> {
        let unsigned =
            self.cluster.verify(via, self.cluster.message(Body::Statuses(Arc::default())));
        Delivery { signer: via, via, message: unsigned.unwrap().message.map(|_| message) }
    }
}

impl Subject for Group {
    type Engine = Byzantine<Ring<TestCommand>>;

    fn committee(&self) -> Committee {
        self.cluster.committee
    }

    fn engine(&self, me: ReplicaId) -> Self::Engine {
        Byzantine::new(
            Ring::new(self.cluster.config(me), self.cluster.key(me)),
            me,
            self.committee(),
        )
    }

    fn command(&self, number: u64) -> TestCommand {
        TestCommand(number)
    }

    fn verify(&self, via: ReplicaId, message: TestMessage) -> Option<Delivery<TestMessage>> {
        match &message.body {
            Body::GroupRecord(it) => self.proven.contains(it).then(|| self.unchecked(via, message)),
            _ => self.cluster.verify(via, message),
        }
    }

    fn kind_name(&self, message: &TestMessage) -> &'static str {
        match message.body {
            Body::Poll(_) => "Poll",
            Body::GroupRecord(_) => "GroupRecord",
            _ => self.cluster.kind_name(message),
        }
    }

    fn vote(&self, from: ReplicaId, message: &TestMessage) -> Option<(Vec<u8>, Digest)> {
        let Body::Poll(poll) = &message.body else {
            return Subject::vote(&self.cluster, from, message);
        };
        let own = poll.prepares.iter().find(|it| it.signer == from)?.vote(poll.header);
        self.vote(from, &self.cluster.message(Body::Prepare(own)))
    }

    fn garbage(&self, from: ReplicaId, random: &mut Random) -> TestMessage {
        let [term, height] = [(); 2].map(|()| random.below(9).wrapping_sub(2));
        match random.below(4) {
            0 => self.cluster.message(Body::Poll(self.poll(term, height, from.0, &[from.0]))),
            _ => self.cluster.garbage(from, random),
        }
    }

    fn order(
        &mut self,
        me: ReplicaId,
        request: ToOrderer<TestCommand>,
    ) -> Option<FromOrderer<TestCommand>> {
        let ToOrderer::Ring(request) = request else { panic!("{request:?}") };
        assert!(self.settings.allows(&request));
        if self.unheard.contains(&me.0) {
            return None;
        }
        self.apply(&request);
        let proof = self.prove(&self.record.clone());
        if self.unanswered.contains(&me.0) { None } else { Some(proof) }
    }
}

fn running(n: u16, term_blocks: u64) -> Network<Group> {
    let mut network = Network::new(group(n, term_blocks), 1, Conditions::RELIABLE);
    network.run_for(Duration::from_millis(100));
    network
}

/// Orders three commands within this many quarters of the view timeout, and returns the term.
fn term_after_serving(network: &mut Network<Group>, quarters: u32) -> u64 {
    network.submit(0..3);
    assert!(
        network.run_until(VIEW_TIMEOUT * quarters / 4, |it| it.is_served() && it.is_caught_up())
    );
    network.subject.record.term.0
}

#[test]
fn the_engine_conforms() {
    for (seed, (n, term_blocks)) in (0..).zip([(3, 1), (3, 4), (3, 64), (5, 1), (5, 4), (4, 64)]) {
        let group = group(n, term_blocks);
        conformance::is_deterministic(&group, seed);
        conformance::survives_garbage(&group, seed);
        conformance::ignores_stale_verdicts(&group, seed);
        conformance::survives_storms(&group, seed);
    }
    conformance::replays_after_every_prefix_of_effects(&group(5, 4), 1);
}

#[test]
fn two_byzantine_members_of_five_stop_nothing_and_frame_nobody() {
    let some = Behaviour::Withhold([2, 4].map(ReplicaId).into());
    for behaviour in [Behaviour::Equivocate, Behaviour::Mute, Behaviour::Corrupt(3), some] {
        let behaviours = [0, 1].map(|it| (it, behaviour.clone()));
        let network = conformance::tolerates_byzantine(group(5, 4), 1, &behaviours);
        assert!(network.nodes.iter().flat_map(|it| &it.accusations).all(|it| it.replica.0 < 2));
    }
}

#[test]
fn only_a_majority_for_the_next_block_of_the_current_leader_is_ordered() {
    let mut group = group(5, 64);
    let invalid = vec![
        group.poll(0, 1, 0, &[1]),
        group.poll(0, 1, 0, &[0, 1, 1, 9]),
        group.poll(0, 2, 0, &[1, 2]),
        group.poll(1, 1, 0, &[1, 2]),
        group.poll(0, 1, 3, &[1, 2]),
    ];
    group.apply(&RingRequest::Polls(invalid));
    assert_eq!(group.record.height, Slot(0));
    group.apply(&RingRequest::Polls(vec![group.poll(0, 1, 0, &[1, 2]); 2]));
    assert_eq!(group.record.height, Slot(1));
}

#[test]
fn every_member_leads_once_in_each_cycle() {
    let mut group = group(5, 64);
    for cycle in 0..4 {
        let mut leaders = BTreeSet::new();
        for term in (cycle * 5..).take(5).map(View) {
            leaders.insert(group.record.leader);
            for signer in [0, 0, 1, 2].map(ReplicaId) {
                assert_eq!(group.record.term, term);
                group.apply(&RingRequest::Complaint(Complaint {
                    term,
                    signer,
                    signature: UNSIGNED,
                }));
            }
        }
        assert_eq!(leaders.len(), 5);
    }
}

#[test]
fn a_poll_ends_at_a_majority_and_no_vote_goes_to_the_leader() {
    let mut network = running(7, 64);
    assert_eq!(term_after_serving(&mut network, 1), 0);
    assert_eq!((network.sent_by_kind["Poll"], network.sent_by_kind.get("Prepare")), (3 * 2, None));
}

#[test]
fn anomaly_1_complaints_replace_a_leader_that_makes_no_block() {
    let mut network = running(3, 64);
    network.crash(ReplicaId(0));
    assert_eq!(term_after_serving(&mut network, 12), 1);
}

#[test]
fn anomalies_2_and_3_the_leader_need_not_start_or_publish_a_poll() {
    let mut network = running(5, 64);
    network.subject.unheard = vec![0];
    network.losses.push(Box::new(|to, it| to.0 == 0 && !matches!(it.body, Body::GroupRecord(_))));
    assert_eq!(term_after_serving(&mut network, 1), 0);
}

#[test]
fn anomaly_4_votes_go_to_the_leader_when_a_member_drops_the_poll() {
    let mut network = running(5, 64);
    network.losses.push(Box::new(|_, it| matches!(it.body, Body::Poll(_))));
    assert_eq!(term_after_serving(&mut network, 2), 0);
    network.submit(3..6);
    assert!(network.run_until(VIEW_TIMEOUT / 10, Network::is_served), "and at once from then on");
}

#[test]
fn anomaly_5_the_leader_posts_a_poll_that_the_last_voter_cannot() {
    let mut network = running(5, 64);
    network.subject.unheard = vec![2];
    assert_eq!(term_after_serving(&mut network, 2), 0);

    let mut network = running(5, 64);
    network.subject.unheard = vec![0, 2];
    assert!(term_after_serving(&mut network, 20) > 0, "if it cannot either, it is replaced");
}

#[test]
fn anomaly_6_members_ask_for_an_order_that_nobody_tells_them() {
    let mut network = running(5, 64);
    network.subject.unanswered = vec![0, 2];
    assert_eq!(term_after_serving(&mut network, 4), 0);
}

#[test]
fn with_one_of_three_down_a_refused_block_does_not_stop_the_group() {
    let mut network = running(3, 64);
    network.crash(ReplicaId(2));
    network.node_mut(1).refuses = true;
    network.submit([7]);
    network.run_for(VIEW_TIMEOUT / 10);
    network.node_mut(1).refuses = false;
    assert!(network.run_until(VIEW_TIMEOUT * 3 / 2, |it| it.subject.record.term > View(0)));
    assert!(network.run_until(VIEW_TIMEOUT * 4, Network::is_served));
}

#[test]
fn the_terms_of_a_dead_member_cost_no_timeout() {
    let mut network = running(3, 1);
    network.crash(ReplicaId(1));
    network.run_for(VIEW_TIMEOUT * 3);
    network.submit(10..20);
    assert!(term_after_serving(&mut network, 2) > 13);
}

#[test]
fn a_member_ignores_the_record_of_another_group_and_halts_at_a_contradiction() {
    let mut network = running(3, 64);
    term_after_serving(&mut network, 1);
    let forked = GroupRecord { digests: vec![Digest::ZERO], ..network.subject.record.clone() };
    let foreign = GroupRecord { origin: "other".to_owned(), ..forked.clone() };
    for (record, halts) in [(foreign, false), (forked, true)] {
        let answer = network.subject.prove(&record);
        network.feed(ReplicaId(1), Input::FromOrderer(answer));
        network.run_for(VIEW_TIMEOUT / 10);
        assert_eq!(network.node(1).engine.is_none(), halts);
    }
}
