//! Hybster's tests, and its adapter for the conformance suite.

use super::*;
use crate::{
    adversary::Equivocates,
    conformance::{self, Byzantine, Conditions, Network, Random, Subject, certificate},
    pbft::tests::TestCommand,
    wire::*,
};
use quorate_crypto::{
    Claim, Claims, Counter, CounterKeys, Delivery, Domain, Inbound, MacKeyring, Verifier,
    VoteSigner,
    counter::{
        CertifyRequest, CounterBackend as _, CounterCertificate, CounterError, CounterValue,
    },
    verify_batch,
};
use quorate_proof::Origin;
use quorate_types::{Committee, Digest, FaultModel, PublicKey, Signature, Slot, View, Wire as _};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

mod model;
mod stories;
mod view_changes;

/// A message whose claims the tests check themselves, because test certificates have no signatures.
struct Checked(Message<TestCommand>);

impl Claims for Checked {
    fn signer(&self) -> Option<ReplicaId> {
        None
    }

    fn claims(&self, _: &Domain, _: &mut Vec<Claim>) {}
}

/// A committee of replicas with trusted counters, all of which sign by MACs.
pub(super) struct Counters {
    pub(super) committee: Committee,
    pub(super) domain: Domain,
    keyring: MacKeyring,
    verifier: Arc<Verifier>,
    /// Each replica's counter, and how often it was started.
    pub(super) counters: Arc<Mutex<Vec<(Counter, u8)>>>,
    permissive: bool,
    linear: bool,
}

impl Clone for Counters {
    /// Makes a deep copy, so that two runs do not share counters.
    fn clone(&self) -> Self {
        let mut copy = Self::new(u16::try_from(self.committee.n()).unwrap());
        copy.permissive = self.permissive;
        copy.linear = self.linear;
        copy
    }
}

fn started(origin: &str, keyring: MacKeyring, replica: ReplicaId, times: u8) -> Counter {
    let mut seed = [times; 32];
    seed[..2].copy_from_slice(&replica.0.to_be_bytes());
    Counter::mac(origin, keyring, &seed)
}

impl Counters {
    pub(super) fn new(n: u16) -> Self {
        let origin = Origin::parse("dev.localhost/quorate/0123456789abcdef/hybrid").unwrap();
        let committee = Committee::new(n, FaultModel::Hybrid).unwrap();
        let keyring = MacKeyring::new(7);
        let policy = keyring.policy(&origin, committee).unwrap();
        let verifier = Arc::new(Verifier::mac(committee, keyring, policy));
        let domain = Domain::new(&origin.to_string()).with_counters(CounterKeys::new());
        let counter = |replica| (started(domain.origin(), keyring, replica, 0), 0);
        let counters = Arc::new(Mutex::new(committee.replicas().map(counter).collect()));
        Self { committee, domain, keyring, verifier, counters, permissive: false, linear: false }
    }

    /// The same cluster with a collector of votes.
    fn linear(n: u16) -> Self {
        Self { linear: true, ..Self::new(n) }
    }

    /// Restarts a replica's counter, which gives it a new key.
    pub(super) fn restart_counter(&self, replica: ReplicaId) {
        let mut all = self.counters.lock().unwrap();
        let (counter, times) = &mut all[replica.position()];
        *times += 1;
        *counter = started(self.domain.origin(), self.keyring, replica, *times);
    }

    pub(super) fn key(&self, replica: ReplicaId) -> VoteSigner {
        VoteSigner::Mac { keyring: self.keyring, replica }
    }

    pub(super) fn hybster(&self, me: ReplicaId) -> Hybster<TestCommand> {
        let key = self.counters.lock().unwrap()[me.position()].0.key();
        let config = OrderingConfig {
            window: 8,
            ..OrderingConfig::new(me, self.committee, self.domain.clone())
        };
        let route = if self.linear { VoteRoute::Collector } else { VoteRoute::All };
        Hybster::new(config, self.key(me), TrustedCounter { key, endorsement: None }, route)
    }

    fn holds(&self, claims: &[Claim]) -> bool {
        claims.iter().all(|claim| match claim {
            Claim::Vote { signer, bytes, signature } => {
                self.committee.contains(*signer) && self.keyring.mac(*signer, bytes) == *signature
            }
            Claim::Counter { signer, key, bytes, signature } => {
                self.committee.contains(*signer) && self.keyring.mac_by(key, bytes) == *signature
            }
            Claim::Stable(held) => **held == certificate(held.slot()),
            Claim::Client { .. } | Claim::Ordered(_) | Claim::Malformed(_) => false,
        })
    }
}

impl Equivocates for Hybster<TestCommand> {
    /// Always `None`: the counter certifies no second vote.
    fn contradiction(&self, _: &Message<TestCommand>) -> Option<Message<TestCommand>> {
        None
    }
}

impl Subject for Counters {
    type Engine = Byzantine<Hybster<TestCommand>>;

    fn committee(&self) -> Committee {
        self.committee
    }

    fn engine(&self, me: ReplicaId) -> Self::Engine {
        Byzantine::new(self.hybster(me), me, self.committee)
    }

    fn command(&self, number: u64) -> TestCommand {
        TestCommand(number)
    }

    fn verify(
        &self,
        via: ReplicaId,
        message: Message<TestCommand>,
    ) -> Option<Delivery<Message<TestCommand>>> {
        let mut claims = Vec::new();
        message.claims(&self.domain, &mut claims);
        let signer = message.signer().unwrap_or(via);
        if !self.holds(&claims) {
            return None;
        }
        let inbound = vec![Inbound { via, message: Checked(message) }];
        let delivery = verify_batch(&self.verifier, &self.domain, inbound).pop()?.ok()?;
        Some(Delivery { signer, via, message: delivery.message.map(|checked| checked.0) })
    }

    fn kind_name(&self, message: &Message<TestCommand>) -> &'static str {
        match &message.body {
            Body::PrePrepare(_) => "PrePrepare",
            Body::Prepare(_) => "Prepare",
            Body::Commit(_) => "Commit",
            Body::HybsterViewChange(_) => "ViewChange",
            Body::HybsterNewView(_) => "NewView",
            Body::Ack(_) => "Ack",
            Body::Established(_) => "Established",
            Body::Collected(_) => "Collected",
            _ => "other",
        }
    }

    fn vote(&self, from: ReplicaId, message: &Message<TestCommand>) -> Option<(Vec<u8>, Digest)> {
        let vote = match &message.body {
            Body::PrePrepare(proposal) => &proposal.vote,
            Body::Commit(vote) => vote,
            Body::Ack(ack) if ack.signer == from => {
                return Some(((9_u8, ack.view).to_wire(), ack.digest));
            }
            _ => return None,
        };
        let position = (vote.header.view, vote.header.slot).to_wire();
        (vote.signer == from).then_some((position, vote.header.digest))
    }

    fn garbage(&self, from: ReplicaId, random: &mut Random) -> Message<TestCommand> {
        Message { instance: 0, body: garbage(self, from, random) }
    }

    fn attest(
        &self,
        me: ReplicaId,
        request: &CertifyRequest,
    ) -> Result<CounterCertificate, CounterError> {
        let mut all = self.counters.lock().unwrap();
        let counter = &mut all[me.position()].0;
        if self.permissive {
            let mut fresh = started(self.domain.origin(), self.keyring, me, 0);
            let before =
                CounterValue { slot: Slot(request.new.slot.0.saturating_sub(1)), ..request.new };
            let _ = fresh.certify(&move_request(request.instance, before));
            return fresh.certify(request);
        }
        counter.certify(request)
    }

    fn permissive(&self) -> Self {
        // The keys that the others know stay known.
        let domain = Domain::new(self.domain.origin());
        let known = self.domain.counters().unwrap().deep_clone();
        Self { permissive: true, domain: domain.with_counters(known), ..self.clone() }
    }
}

/// A message with arbitrary numbers. Only the signatures of its vote key are valid.
fn garbage(world: &Counters, from: ReplicaId, random: &mut Random) -> Body<TestCommand> {
    fn number(random: &mut Random) -> u64 {
        match random.below(4) {
            0 => random.draw(),
            1 => u64::MAX - random.below(3),
            _ => random.below(40),
        }
    }
    let view = View(number(random));
    let slot = Slot(number(random));
    let command = TestCommand(random.below(3));
    let digest = digest_of(Some(&command));
    let header = Header { view, slot, digest };
    let signature = Signature([7; 64]);
    let vote = Vote { header, signer: from, signature };
    let command = Arc::new(command);
    match random.below(8) {
        0 => Body::PrePrepare(PrePrepare { vote, command: Some(command) }),
        1 => Body::Commit(vote),
        2 => {
            let commits = vec![Ballot { signer: from, signature }; 2];
            Body::Decided(Decided { header, command: Some(command), commits })
        }
        3 | 4 => {
            let view_change = view_change(world, from, view, random.below(3) == 0);
            if random.below(2) == 0 {
                return Body::HybsterViewChange(view_change);
            }
            let view_changes = vec![view_change; 3];
            let mut new_view = HybsterNewView { view, view_changes, signer: from, signature };
            let bytes = new_view.statement(&world.domain, 0);
            new_view.signature = world.key(from).sign(&bytes);
            Body::HybsterNewView(Arc::new(new_view))
        }
        5 => Body::Ack(Ack::sign(&world.domain, 0, view, digest, from, &world.key(from))),
        6 => Body::Fetch(Fetch { slot, digest }),
        _ => Body::Payload(Payload { slot, digest, command }),
    }
}

/// An empty view-change message. With `chained` it claims a counter move that never happened.
fn view_change(
    world: &Counters,
    from: ReplicaId,
    view: View,
    chained: bool,
) -> Arc<HybsterViewChange> {
    let link =
        CounterMove { from: CounterValue::default(), to: view, signature: Signature([9; 64]) };
    let mut view_change = HybsterViewChange {
        view,
        stable: Slot(0),
        certificate: None,
        entries: Vec::new(),
        key: PublicKey([3; 32]),
        endorsement: None,
        base: None,
        moves: if chained { vec![link] } else { Vec::new() },
        pending_keys: Vec::new(),
        signer: from,
        signature: Signature([0; 64]),
    };
    view_change.signature = world.key(from).sign(&view_change.statement(&world.domain, 0));
    Arc::new(view_change)
}

#[test]
fn it_is_deterministic() {
    (0..4).for_each(|seed| conformance::is_deterministic(&Counters::new(3), seed));
}

#[test]
fn a_restart_after_any_effect_contradicts_nothing() {
    (0..4).for_each(|seed| {
        conformance::replays_after_every_prefix_of_effects(&Counters::new(3), seed);
    });
}

#[test]
fn garbage_changes_nothing() {
    (0..8).for_each(|seed| conformance::survives_garbage(&Counters::new(3), seed));
}

#[test]
fn stale_verdicts_change_nothing() {
    (0..4).for_each(|seed| conformance::ignores_stale_verdicts(&Counters::new(3), seed));
}

#[test]
fn it_survives_storms() {
    for n in [3, 4, 5] {
        (0..60).for_each(|seed| conformance::survives_storms(&Counters::new(n), seed));
    }
}

#[test]
fn it_survives_storms_with_a_collector() {
    for n in [3, 4, 5] {
        (0..60).for_each(|seed| conformance::survives_storms(&Counters::linear(n), seed));
    }
}

/// An idle cluster that then orders one batch, and counts its messages by kind.
fn one_batch(world: Counters) -> Network<Counters> {
    let mut network = Network::new(world, 1, Conditions::RELIABLE);
    let begun = |it: &Network<Counters>| it.nodes.iter().all(|node| node.entered.is_some());
    assert!(network.run_until(Duration::from_secs(5), begun));
    network.run_for(Duration::from_millis(300));
    network.sent_by_kind.clear();
    network.submit([1]);
    assert!(
        network.run_until(Duration::from_millis(150), |it| it.is_served() && it.is_caught_up())
    );
    network.run_for(Duration::from_millis(40));
    network
}

#[test]
fn with_a_collector_a_batch_costs_three_messages_per_backup() {
    for n in [3, 7, 19] {
        let network = one_batch(Counters::linear(n));
        let votes = ["PrePrepare", "Commit", "Collected"].map(|word| network.sent_by_kind[word]);
        assert_eq!(votes, [u64::from(n) - 1; 3]);
    }
}

#[test]
fn a_batch_costs_n_times_n_minus_one_messages_and_two_barriers() {
    for n in [3, 7, 19] {
        let network = one_batch(Counters::new(n));
        let n = u64::from(n);
        let count = |word| network.sent_by_kind.get(word).copied().unwrap_or(0);
        assert_eq!((count("PrePrepare"), count("Commit")), (n - 1, (n - 1) * (n - 1)));
        assert_eq!(count("PrePrepare") + count("Commit"), n * (n - 1));
        let barriers = network.nodes.iter().map(|node| node.barriers[&Slot(1)]);
        assert!(barriers.into_iter().all(|barriers| barriers == 2));
    }
}
