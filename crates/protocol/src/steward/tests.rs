use super::*;
use crate::{
    Input,
    conformance::{self, Behaviour, Byzantine, Conditions, Network, Random, Subject},
    pbft::tests::{MacCluster, TestCommand},
    wire::{Body, ChangeVotes, Phase, Prepared, SiteAccept, SiteMessage, SiteProposal, digest_of},
};
use quorate_crypto::Delivery;
use quorate_types::Digest;

type TestMessage = Message<TestCommand>;

const VIEW_TIMEOUT: Duration = Duration::from_millis(2_400);

#[derive(Clone)]
struct Sites {
    cluster: MacCluster,
    recorded: ReplicaId,
}

/// Three sites of four replicas.
fn sites() -> Sites {
    let mut cluster = MacCluster::new(12);
    cluster.committee = cluster.committee.with_sites(3).unwrap();
    Sites { cluster, recorded: ReplicaId(1) }
}

impl Subject for Sites {
    type Engine = Byzantine<Steward<TestCommand>>;

    fn committee(&self) -> Committee {
        self.cluster.committee
    }

    fn engine(&self, me: ReplicaId) -> Self::Engine {
        let config = OrderingConfig { view_timeout: VIEW_TIMEOUT, ..self.cluster.config(me) };
        Byzantine::new(Steward::new(config, self.cluster.key(me)), me, self.committee())
    }

    fn command(&self, number: u64) -> TestCommand {
        TestCommand(number)
    }

    fn verify(&self, via: ReplicaId, message: TestMessage) -> Option<Delivery<TestMessage>> {
        self.cluster.verify(via, message)
    }

    fn kind_name(&self, message: &TestMessage) -> &'static str {
        match message.body {
            Body::Steward(_) => "between sites",
            _ => self.cluster.kind_name(message),
        }
    }

    fn vote(&self, from: ReplicaId, message: &TestMessage) -> Option<(Vec<u8>, Digest)> {
        Subject::vote(&self.cluster, from, message)
    }

    fn garbage(&self, from: ReplicaId, random: &mut Random) -> TestMessage {
        let [a, b, c] = [(); 3].map(|()| random.below(9).wrapping_sub(2));
        let vote = |phase| self.cluster.vote(from.0, phase, a, b, digest_of::<TestCommand>(None));
        let header = vote(Phase::Commit).header;
        let votes = |phase| vec![vote(phase).ballot(); 3];
        let proposal = vote(Phase::PrePrepare).ballot();
        let prepares = votes(Phase::Prepare);
        self.cluster.message(Body::Steward(match random.below(6) {
            0 => SiteMessage::Proposal(SiteProposal {
                prepared: Prepared { header, proposal, prepares },
                command: None,
            }),
            1 => SiteMessage::Accept(SiteAccept { header, commits: votes(Phase::Commit) }),
            2 => SiteMessage::ChangeVotes(ChangeVotes {
                view: View(a),
                view_vote: View(b),
                turn_votes: vec![a, b, c],
            }),
            _ => return self.cluster.garbage(from, random),
        }))
    }

    fn recorded(&self) -> ReplicaId {
        self.recorded
    }
}

fn view_of(network: &Network<Sites>, replica: u16) -> u64 {
    network.node(replica).engine.as_ref().unwrap().engine().view().0
}

#[test]
fn the_engine_conforms() {
    for seed in 0..3 {
        conformance::is_deterministic(&sites(), seed);
        conformance::survives_garbage(&sites(), seed);
        conformance::ignores_stale_verdicts(&sites(), seed);
        conformance::survives_storms(&sites(), seed);
    }
}

#[test]
fn a_restart_after_any_record_contradicts_nothing_inside_or_outside_the_leading_site() {
    for recorded in [1, 4].map(ReplicaId) {
        conformance::replays_after_every_prefix_of_effects(&Sites { recorded, ..sites() }, 1);
    }
}

#[test]
fn a_byzantine_representative_in_every_site_stops_nothing_and_frames_nobody() {
    let some = Behaviour::Withhold([1, 5, 6, 9].map(ReplicaId).into());
    for behaviour in [Behaviour::Equivocate, Behaviour::Mute, Behaviour::Corrupt(3), some] {
        let network = conformance::tolerates_byzantine(
            sites(),
            1,
            &[0, 4, 8].map(|it| (it, behaviour.clone())),
        );
        let mut accused = network.nodes.iter().flat_map(|node| &node.accusations);
        assert!(accused.all(|it| it.replica.0 % 4 == 0));
    }
}

#[test]
fn a_returning_site_joins_a_distant_view_without_a_timeout() {
    let mut network = Network::new(sites(), 1, Conditions::RELIABLE);
    (0..4).for_each(|it| network.node_mut(it).cut_off = true);
    (4..12).for_each(|it| network.feed(ReplicaId(it), Input::Change { to: View(1_004) }));
    (8..12).for_each(|it| network.crash(ReplicaId(it)));
    network.run_for(VIEW_TIMEOUT * 10);
    assert_eq!([0, 4].map(|it| view_of(&network, it)), [0, 1_004], "no site runs ahead alone");
    (0..4).for_each(|it| network.node_mut(it).cut_off = false);
    assert!(network.run_until(VIEW_TIMEOUT / 2, |it| (0..4).all(|id| view_of(it, id) == 1_004)));
    network.submit(0..3);
    assert!(network.run_until(VIEW_TIMEOUT * 10, Network::is_served));
}
