//! Scripts what random runs rarely reach: a gateway that names old slots, and forged proofs.

use super::*;
use crate::{
    search::swarm::{Mix, Options},
    world::{
        cluster::{Cluster, CommitteeSize, Tuning},
        keys::Signatures,
        rng::Rng,
    },
};
use quorate_crypto::{Inbound, verify_one};
use quorate_proof::{Policy, ReadQuorum, VerifyError, verify};
use quorate_protocol::{Engine, EngineKind};
use quorate_replica::{
    Effect, Input, Message, Recovered, Replica, Reply, Timer,
    reads::{ReadBatch, ReadInput, ReadMessage, ReadReply},
};
use quorate_types::{Digest, PublicKey, ReplicaId, Slot, Time};
use std::collections::VecDeque;

/// Replicas whose messages arrive at once.
struct Network {
    cluster: Cluster,
    replicas: Vec<Replica<Engine>>,
    now: Time,
    /// How long each input takes.
    step: Duration,
    /// The replicas from this one on get no messages.
    first_cut: u16,
    replies: Vec<Reply>,
    to_cut: Vec<ReadReply>,
}

fn cluster(size: impl Into<CommitteeSize>, engine: EngineKind) -> Cluster {
    Cluster::new(size, engine, Signatures::Macs, 1, Tuning::draw(&mut Rng::new(1), false)).unwrap()
}

impl Network {
    fn start() -> Self {
        let cluster = cluster(4, EngineKind::Pbft);
        let replica = |id| cluster.replica(id, &cluster.own_domain(), PublicKey([0; 32]));
        let replicas = cluster.committee.replicas().map(replica).collect();
        let (now, step, replies, to_cut) = Default::default();
        let mut network = Self { cluster, replicas, now, step, first_cut: 0, replies, to_cut };
        for id in 0..4 {
            let (records, lost, has_voted, log_size, snapshot, items, certificate) =
                Default::default();
            let nonce = Digest([id; 32]);
            network.feed(
                id.into(),
                Input::Start(
                    Recovered {
                        records,
                        lost,
                        has_voted,
                        log_size,
                        snapshot,
                        items,
                        certificate,
                        nonce,
                    }
                    .into(),
                ),
            );
        }
        // The last replica is mute throughout.
        Self { first_cut: 3, ..network }
    }

    fn feed(&mut self, id: u16, input: Input<Engine>) {
        let (mut inputs, domain) =
            (VecDeque::from([(ReplicaId(id), input)]), self.cluster.own_domain());
        while let Some((via, input)) = inputs.pop_front() {
            self.now = self.now.plus(self.step);
            let (mut effects, clock) = (Vec::new(), Cluster::clock(self.now, 0));
            self.replicas[via.position()].handle(self.now, clock, input, &mut effects);
            for effect in effects {
                if let Effect::Reply { ticket: Ticket(0), reply } = &effect {
                    self.replies.push(reply.clone());
                }
                let Effect::Send { to, message } = effect else { continue };
                for to in self.cluster.receivers(via, &to) {
                    let inbound = Inbound { via, message: message.clone() };
                    if to.0 < self.first_cut {
                        inputs.push_back((
                            to,
                            Input::Deliver(
                                verify_one(&self.cluster.verifier(), &domain, inbound).unwrap(),
                            ),
                        ));
                    } else if let Message::Read(ReadMessage::Reply(_, reply)) = &message {
                        self.to_cut.push(reply.clone());
                    }
                }
            }
        }
    }

    fn wait(&mut self, milliseconds: u64) {
        self.now = self.now.plus(Duration::from_millis(milliseconds));
        self.feed(0, Input::Timer(Timer::Batch));
        self.feed(1, Input::Timer(Timer::Read));
    }

    /// Sends replica 1 some copies of a read.
    fn submit(&mut self, kind: ReadKind, copies: usize) -> ReadSubmission {
        let read = ReadSubmission {
            ticket: Ticket(0),
            kind,
            request: request("/kv/a", self.now.0).into(),
        };
        self.feed(1, Input::Read(ReadInput::Submit(vec![read.clone(); copies])));
        read
    }

    /// Sends a read to replica 1, and waits for its reply.
    fn read(&mut self, kind: ReadKind) -> Option<(ReadSubmission, Proven)> {
        let read = self.submit(kind, 1);
        while self.replies.is_empty() {
            self.wait(10);
        }
        if let Reply::Read(proven) = self.replies.pop()? { Some((read, *proven)) } else { None }
    }

    /// Sends replica 0 a `current` batch of the last replica. Returns the reply so far.
    fn ask(&mut self, slot: u64, skew_ms: i64, request: Request) -> Option<ReadReply> {
        let (time, requests) = (Cluster::clock(self.now, skew_ms), vec![request.into()]);
        let batch = ReadBatch { id: 1, is_current: true, slot: Slot(slot), time, requests };
        let inbound =
            Inbound { via: ReplicaId(3), message: Message::Read(ReadMessage::Ask(batch)) };
        self.feed(
            0,
            Input::Deliver(
                verify_one(&self.cluster.verifier(), &self.cluster.own_domain(), inbound).unwrap(),
            ),
        );
        self.to_cut.pop()
    }
}

/// Checks rule `read-at-one-slot`.
/// Checks rule `read-after-start`.
#[test]
fn a_replica_signs_only_after_its_own_request_and_only_at_a_slot_that_it_had_not_passed() {
    let (mut network, get) = (Network::start(), || request("/kv/a", 1));
    assert_eq!(network.ask(0, 0, get()), Some(ReadReply::Starting));
    network.wait(100);
    assert_eq!(network.ask(0, 0, get()), Some(ReadReply::Past));
    assert!(matches!(network.ask(1, 0, get()), Some(ReadReply::Signed(..))));
    assert_eq!(network.ask(1, 3_000, get()), Some(ReadReply::Unavailable));
    assert_eq!(
        network.ask(1, 0, Request { method: "DELETE".into(), ..get() }),
        Some(ReadReply::Unavailable)
    );
    assert_eq!(network.ask(2, 0, get()), None);
    network.read(ReadKind::Current).unwrap();
    assert!(matches!(network.to_cut[..], [ReadReply::Signed(..)]));
}

/// Checks rule `read-time`.
/// Checks rule `read-falls-back`.
#[test]
fn two_idle_replicas_that_are_cut_off_answer_after_with_their_clock_but_not_current() {
    let mut network = Network::start();
    let before = network.read(ReadKind::Current).unwrap().1.facts;
    network.first_cut = 2;
    network.wait(60_000);
    assert!(network.read(ReadKind::Current).is_none());
    assert!(network.read(ReadKind::After(before.index.next())).is_none());
    let later = network.read(ReadKind::After(before.index)).unwrap().1.facts;
    assert!(later.index == before.index && later.time.0 >= before.time.0 + 60_000);
}

#[test]
fn a_batch_waits_briefly_for_as_many_reads_as_the_last_one_had() {
    let mut network = Network::start();
    network.read(ReadKind::Current).unwrap();
    network.step = Duration::from_millis(1);
    let answered = [3, 1, 2, 1].map(|copies| {
        network.submit(ReadKind::Current, copies);
        network.replies.drain(..).count()
    });
    assert_eq!(answered, [3, 0, 3, 0]);
    network.wait(5);
    network.submit(ReadKind::Current, 1);
    assert!(matches!(network.replies[..], [Reply::Read(_), Reply::Read(_)]));
}

#[test]
fn a_proof_fits_no_other_kind_and_no_changed_byte() {
    let mut network = Network::start();
    let (read, proven) = network.read(ReadKind::After(Index(0))).unwrap();
    let (policy, verifier) = (&network.cluster.policy, network.cluster.verifier());
    let check = |kind, proof| {
        let received = answer::write(&read.request, Proven { proof, ..proven.clone() });
        verify_read(policy, &verifier, &sent(&ReadSubmission { kind, ..read.clone() }), &received)
    };
    assert_eq!(check(read.kind, proven.proof.clone()).unwrap().names.len(), 2);
    assert!(matches!(
        check(ReadKind::After(Index(1)), proven.proof.clone()),
        Err(VerifyError::Index { .. })
    ));
    assert!(check(ReadKind::Current, proven.proof.clone()).is_err());
    assert!(check(ReadKind::Current, proven.proof.replace("kind after", "kind current")).is_err());
    for (at, bit) in (0..proven.proof.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut bytes = proven.proof.clone().into_bytes();
        bytes[at] ^= 1 << bit;
        assert!(check(read.kind, String::from_utf8_lossy(&bytes).into()).is_err(), "byte {at}");
    }
    let received = answer::write(&read.request, proven.clone());
    assert!(verify(policy, &verifier, &sent(&read), &received).is_err());
}

/// Checks rule `read-signers`.
#[test]
fn current_needs_a_quorum_of_every_site_and_all_replicas_with_counters() {
    let fewest = |policy: &Policy| {
        let quorum = ReadQuorum::of(policy).unwrap();
        [false, true].map(|kind| (0..=12).find(|count| quorum.is_met(kind, |it| it < *count)))
    };
    let (flat, sites) = (
        cluster(4, EngineKind::Pbft).policy,
        cluster(CommitteeSize::in_sites(12, 3), EngineKind::Steward).policy,
    );
    assert_eq!([fewest(&flat), fewest(&sites)], [[Some(2), Some(3)], [Some(2), Some(11)]]);
    for engine in [EngineKind::Hybster, EngineKind::Ring] {
        assert_eq!(fewest(&cluster(3, engine).policy), [Some(2), Some(3)]);
    }
    let one_site = Policy::parse(&sites.of_site(sites.site_names()[0]).unwrap()).unwrap();
    assert_eq!(fewest(&one_site), [Some(2), None]);
    assert_eq!(
        ReadQuorum::of(&Policy::parse(&flat.text().replace(" 3 r0", " 2 r0")).unwrap()),
        None
    );
}

#[test]
fn reads_of_both_kinds_are_proven_and_right_under_faults() {
    let options = Options { mix: Mix::Reads, real_one_in: 0, ..Options::new(0, 1) };
    let mut outcome = crate::world::run(options.plan(0));
    (1..12).for_each(|seed| outcome.merge(crate::world::run(options.plan(seed))));
    assert_eq!(outcome.failures, []);
    assert!(outcome.checked["reads-current"] > 50 && outcome.checked["reads-after"] > 50);
}
