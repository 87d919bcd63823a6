//! PBFT's tests, and its adapter for the conformance suite.

use super::{voting::PHASES, *};
use crate::{
    Effect, Input, Outbox, Protocol, To,
    conformance::{self, Behaviour, Byzantine, Conditions, Network, Random, Subject, certificate},
    ordering::{
        SlotState, Timer,
        three_phase::{PhaseVotes, choose},
    },
    wire::*,
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{
    Claim, Claims, Delivery, Domain, Inbound, MacKeyring, Verifier, verify_batch,
};
use quorate_proof::Origin;
use quorate_types::{
    Committee, Digest, FaultModel, ReplicaId, Signature, Slot, StableCertificate, Time, View, Wire,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

mod behaviours;
mod change;
mod lag;
mod linear;
mod model;
mod normal;
mod rig;
mod seeds;
pub(crate) mod stories;
mod stuck;
mod wire;

#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub(crate) struct TestCommand(pub(crate) u64);

impl Claims for TestCommand {
    fn signer(&self) -> Option<ReplicaId> {
        None
    }

    fn claims(&self, _: &Domain, _: &mut Vec<Claim>) {}
}

/// A message whose claims the tests check themselves, because test certificates have no signatures.
struct Checked(Message<TestCommand>);

impl Claims for Checked {
    fn signer(&self) -> Option<ReplicaId> {
        None
    }

    fn claims(&self, _: &Domain, _: &mut Vec<Claim>) {}
}

/// A committee of PBFT replicas that sign by MACs.
#[derive(Clone)]
pub(crate) struct MacCluster {
    pub(crate) committee: Committee,
    pub(super) instance: u32,
    pub(super) window: u64,
    route: VoteRoute,
    pub(super) domain: Domain,
    keyring: MacKeyring,
    verifier: Arc<Verifier>,
}

impl MacCluster {
    pub(crate) fn new(n: u16) -> Self {
        let origin = Origin::parse("dev.localhost/quorate/0123456789abcdef/bft").unwrap();
        let committee = Committee::new(n, FaultModel::Bft).unwrap();
        let keyring = MacKeyring::new(7);
        let policy = keyring.policy(&origin, committee).unwrap();
        let verifier = Arc::new(Verifier::mac(committee, keyring, policy));
        let domain = Domain::new(&origin.to_string());
        Self { committee, instance: 0, window: 8, route: VoteRoute::All, domain, keyring, verifier }
    }

    fn linear(self) -> Self {
        Self { route: VoteRoute::Collector, ..self }
    }

    pub(crate) fn key(&self, replica: ReplicaId) -> VoteSigner {
        VoteSigner::Mac { keyring: self.keyring, replica }
    }

    pub(crate) fn vote(&self, by: u16, phase: Phase, view: u64, slot: u64, digest: Digest) -> Vote {
        let header = Header { view: View(view), slot: Slot(slot), digest };
        let me = ReplicaId(by);
        Vote::sign(header, phase, me, &self.key(me), &self.domain, self.instance)
    }

    pub(crate) fn message(&self, body: Body<TestCommand>) -> Message<TestCommand> {
        Message { instance: self.instance, body }
    }

    pub(crate) fn config(&self, me: ReplicaId) -> OrderingConfig {
        OrderingConfig {
            instance: self.instance,
            window: self.window,
            ..OrderingConfig::new(me, self.committee, self.domain.clone())
        }
    }

    pub(super) fn pbft(&self, me: ReplicaId) -> Pbft<TestCommand> {
        Pbft::with_route(self.config(me), self.key(me), self.route)
    }

    pub(super) fn holds(&self, claims: &[Claim]) -> bool {
        claims.iter().all(|claim| match claim {
            Claim::Vote { signer, bytes, signature } => {
                self.committee.contains(*signer) && self.keyring.mac(*signer, bytes) == *signature
            }
            Claim::Stable(held) => **held == certificate(held.slot()),
            Claim::Client { .. }
            | Claim::Counter { .. }
            | Claim::Ordered(_)
            | Claim::Malformed(_) => false,
        })
    }

    pub(super) fn verified(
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
}

impl Subject for MacCluster {
    type Engine = Byzantine<Pbft<TestCommand>>;

    fn committee(&self) -> Committee {
        self.committee
    }

    fn engine(&self, me: ReplicaId) -> Self::Engine {
        Byzantine::new(self.pbft(me), me, self.committee)
    }

    fn command(&self, number: u64) -> TestCommand {
        TestCommand(number)
    }

    fn verify(
        &self,
        via: ReplicaId,
        message: Message<TestCommand>,
    ) -> Option<Delivery<Message<TestCommand>>> {
        self.verified(via, message)
    }

    fn kind_name(&self, message: &Message<TestCommand>) -> &'static str {
        match &message.body {
            Body::PrePrepare(_) => "PrePrepare",
            Body::Prepare(_) => "Prepare",
            Body::Commit(_) => "Commit",
            Body::Decided(_) => "Decided",
            Body::ViewChange(_) => "ViewChange",
            Body::NewView(_) => "NewView",
            Body::Status(_) => "Status",
            Body::Fetch(_) => "Fetch",
            Body::Payload(_) => "Payload",
            Body::Stable(_) => "Stable",
            Body::Prepares(_) => "Prepares",
            Body::Collected(_) => "Collected",
            _ => "with a counter",
        }
    }

    fn vote(&self, from: ReplicaId, message: &Message<TestCommand>) -> Option<(Vec<u8>, Digest)> {
        let (phase, vote) = match &message.body {
            Body::PrePrepare(proposal) => (Phase::PrePrepare, &proposal.vote),
            Body::Prepare(vote) => (Phase::Prepare, vote),
            Body::Commit(vote) => (Phase::Commit, vote),
            // A replica sends one view-change message per view.
            Body::ViewChange(view_change) if view_change.signer == from => {
                return Some((
                    (9u8, view_change.view).to_wire(),
                    Digest(hash(&view_change.to_wire())),
                ));
            }
            Body::NewView(new_view) if new_view.signer == from => {
                return Some(((8u8, new_view.view).to_wire(), Digest(hash(&new_view.to_wire()))));
            }
            _ => return None,
        };
        let position = (phase, vote.header.view, vote.header.slot).to_wire();
        (vote.signer == from).then_some((position, vote.header.digest))
    }

    fn garbage(&self, from: ReplicaId, random: &mut Random) -> Message<TestCommand> {
        garbage(self, from, random)
    }
}

fn hash(bytes: &[u8]) -> [u8; 32] {
    use sha2::Digest as _;
    sha2::Sha256::digest(bytes).into()
}

/// A message with valid signatures and arbitrary numbers.
fn garbage(cluster: &MacCluster, from: ReplicaId, random: &mut Random) -> Message<TestCommand> {
    fn number(random: &mut Random) -> u64 {
        match random.below(4) {
            0 => random.draw(),
            1 => u64::MAX - random.below(3),
            _ => random.below(40),
        }
    }
    let command = TestCommand(random.below(3));
    let digest = if random.below(2) == 0 {
        digest_of::<TestCommand>(None)
    } else {
        digest_of(Some(&command))
    };
    let payload = (digest == digest_of(Some(&command))).then(|| Arc::new(command.clone()));
    let view = number(random);
    let slot = number(random);
    let vote = |phase| cluster.vote(from.0, phase, view, slot, digest);
    let signature = Signature([0; 64]);
    let ballots = vec![Ballot { signer: from, signature: vote(Phase::Commit).signature }; 3];
    let header = Header { view: View(view), slot: Slot(slot), digest };
    let body = match random.below(10) {
        0 => Body::PrePrepare(PrePrepare { vote: vote(Phase::PrePrepare), command: payload }),
        1 => Body::Prepare(vote(Phase::Prepare)),
        2 => Body::Commit(vote(Phase::Commit)),
        3 => Body::Decided(Decided { header, command: payload, commits: ballots }),
        4 | 5 => {
            let stable = Slot(0);
            let view = View(view);
            let signer = from;
            let mut view_change = ViewChange {
                view,
                stable,
                certificate: None,
                prepared: Vec::new(),
                signer,
                signature,
            };
            let bytes = view_change.statement(&cluster.domain, 0);
            view_change.signature = cluster.key(from).sign(&bytes);
            if random.below(2) == 0 {
                Body::ViewChange(view_change)
            } else {
                let view_changes = vec![view_change; 3];
                let mut new_view = NewView { view, view_changes, signer, signature };
                let bytes = new_view.statement(&cluster.domain, 0);
                new_view.signature = cluster.key(from).sign(&bytes);
                Body::NewView(new_view)
            }
        }
        6 => Body::Status(Status {
            view: View(view),
            active: random.below(2) == 0,
            suspects: random.below(2) == 0,
            pull: random.below(2) == 0,
            round: u32::MAX,
            stable: Slot(number(random)),
            committed: Slot(slot),
            stages: vec![Stage::Nothing; usize::try_from(random.below(30)).unwrap()],
        }),
        7 => Body::Fetch(Fetch { slot: Slot(slot), digest }),
        8 => Body::Payload(Payload {
            slot: Slot(slot),
            digest: digest_of(Some(&command)),
            command: Arc::new(command),
        }),
        _ => Body::Stable(Arc::new(StableCertificate::clone(&certificate(Slot(0))))),
    };
    cluster.message(body)
}
