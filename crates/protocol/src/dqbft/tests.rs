//! DQBFT's tests over PBFT, and its adapter for the conformance suite.

use super::*;
use crate::{
    Verdict,
    conformance::{
        self, Behaviour, Byzantine, Conditions, Network, Random, Subject, certificate_with,
    },
    engine::DqPbft,
    ordering::OrderingConfig,
    pbft::Pbft,
    wire::{Body, Header, Message, Phase, PrePrepare, ReinstateVote, Vote, digest_of},
};

use quorate_crypto::{
    Claim, Claims, Delivery, Domain, Inbound, MacKeyring, Verifier, VoteSigner, verify_batch,
};
use quorate_proof::Origin;
use quorate_types::{
    Asked, Digest, FaultModel, Index, Item, Reference, Request, Salt, UnixMillis, Wire as _,
};

mod rules;
mod stories;

/// A committee whose replicas sign by MACs.
#[derive(Clone)]
struct Cluster {
    committee: Committee,
    domain: Domain,
    keyring: MacKeyring,
    verifier: Arc<Verifier>,
}

/// A message whose claims the tests check themselves, because test certificates have no signatures.
struct Checked(Message<Batch>);

impl Claims for Checked {
    fn signer(&self) -> Option<ReplicaId> {
        None
    }

    fn claims(&self, _: &Domain, _: &mut Vec<Claim>) {}
}

fn request(number: u64) -> Item {
    let request = Request {
        method: "PUT".to_owned(),
        path: format!("/kv/{number}"),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: Vec::new().into(),
        salt: Salt([0; 16]),
        signature: None,
    };
    Item::Request(Asked { request: Arc::new(request), since: Index(0) })
}

impl Cluster {
    fn new(n: u16) -> Self {
        let origin = Origin::parse("dev.localhost/quorate/0123456789abcdef/bft").unwrap();
        let committee = Committee::new(n, FaultModel::Bft).unwrap();
        let keyring = MacKeyring::new(7);
        let policy = keyring.policy(&origin, committee).unwrap();
        let verifier = Arc::new(Verifier::mac(committee, keyring, policy));
        Self { committee, domain: Domain::new(&origin.to_string()), keyring, verifier }
    }

    fn key(&self, replica: ReplicaId) -> VoteSigner {
        VoteSigner::Mac { keyring: self.keyring, replica }
    }

    fn dqbft(&self, me: ReplicaId) -> DqPbft {
        let order = OrderingConfig {
            window: 8,
            ..OrderingConfig::new(me, self.committee, self.domain.clone())
        };
        let config = DqbftConfig {
            me,
            committee: self.committee,
            items_max: 16,
            bytes_max: 1 << 20,
            clock_skew_max: Duration::from_secs(2),
            pipeline: 2,
            linger: Duration::from_millis(10),
            external_service: false,
            view_timeout: Duration::from_secs(1),
        };
        Dqbft::new(config, Pbft::new(order, self.key(me)))
    }

    fn holds(&self, claims: &[Claim]) -> bool {
        claims.iter().all(|claim| match claim {
            Claim::Vote { signer, bytes, signature } => {
                self.committee.contains(*signer) && self.keyring.mac(*signer, bytes) == *signature
            }
            Claim::Stable(held) => {
                **held == certificate_with(held.slot(), held.entry_and_engine().1)
            }
            Claim::Client { .. }
            | Claim::Counter { .. }
            | Claim::Ordered(_)
            | Claim::Malformed(_) => false,
        })
    }
}

impl Subject for Cluster {
    type Engine = Byzantine<DqPbft>;

    fn committee(&self) -> Committee {
        self.committee
    }

    fn engine(&self, me: ReplicaId) -> Self::Engine {
        Byzantine::new(self.dqbft(me), me, self.committee)
    }

    fn command(&self, number: u64) -> Batch {
        Batch { time: UnixMillis(0), items: vec![request(number)] }
    }

    fn verify(&self, via: ReplicaId, message: Message<Batch>) -> Option<Delivery<Message<Batch>>> {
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

    fn kind_name(&self, message: &Message<Batch>) -> &'static str {
        match message.body {
            Body::Status(_) | Body::Statuses(_) | Body::ReinstateVotes(_) => "status",
            _ if message.instance == 0 => "order",
            _ => "lane",
        }
    }

    fn vote(&self, from: ReplicaId, message: &Message<Batch>) -> Option<(Vec<u8>, Digest)> {
        let instance = message.instance;
        let whole = |bytes: Vec<u8>| digest_of(Some(&bytes));
        let (phase, vote) = match &message.body {
            Body::PrePrepare(proposal) => (Phase::PrePrepare, &proposal.vote),
            Body::Prepare(vote) => (Phase::Prepare, vote),
            Body::Commit(vote) => (Phase::Commit, vote),
            Body::ViewChange(view_change) if view_change.signer == from => {
                return Some((
                    (9u8, instance, view_change.view).to_wire(),
                    whole(view_change.to_wire()),
                ));
            }
            Body::NewView(new_view) if new_view.signer == from => {
                return Some(((8u8, instance, new_view.view).to_wire(), whole(new_view.to_wire())));
            }
            _ => return None,
        };
        let position = (phase, instance, vote.header.view, vote.header.slot).to_wire();
        (vote.signer == from).then_some((position, vote.header.digest))
    }

    fn garbage(&self, from: ReplicaId, random: &mut Random) -> Message<Batch> {
        let lanes = Lanes::new(self.committee);
        let instance = match random.below(4) {
            0 => 0,
            1 => u32::try_from(random.below(5000)).unwrap(),
            _ => lanes.instance(ReplicaId(u16::try_from(random.below(4)).unwrap())),
        };
        let number = |random: &mut Random| match random.below(3) {
            0 => random.draw(),
            _ => random.below(20),
        };
        let reference = Reference {
            instance: u32::try_from(random.below(2000)).unwrap(),
            number: Slot(number(random)),
            digest: Digest([3; 32]),
        };
        let items = vec![Item::Reference(reference); usize::try_from(random.below(3)).unwrap()];
        let batch = Batch { time: UnixMillis(number(random)), items };
        let command = (random.below(3) > 0).then_some(batch);
        let digest = digest_of(command.as_ref());
        let header = Header { view: View(number(random)), slot: Slot(number(random)), digest };
        let vote = |phase| Vote::sign(header, phase, from, &self.key(from), &self.domain, instance);
        let body = match random.below(4) {
            3 => {
                let vote = ReinstateVote::sign(
                    (instance, header.view),
                    from,
                    &self.key(from),
                    &self.domain,
                );
                return reinstate::bundle(vec![vote; usize::try_from(random.below(9)).unwrap()]);
            }
            0 => Body::PrePrepare(PrePrepare {
                vote: vote(Phase::PrePrepare),
                command: command.map(Arc::new),
            }),
            1 => Body::Prepare(vote(Phase::Prepare)),
            _ => Body::Commit(vote(Phase::Commit)),
        };
        Message { instance, body }
    }

    fn contains_command(&self, decided: &Batch, command: &Batch) -> bool {
        command.items.iter().all(|item| decided.items.contains(item))
    }
}

#[test]
fn it_passes_the_conformance_suite() {
    for seed in 0..4 {
        conformance::is_deterministic(&Cluster::new(4), seed);
        conformance::survives_garbage(&Cluster::new(4), seed);
        conformance::ignores_stale_verdicts(&Cluster::new(4), seed);
    }
}

#[test]
fn a_restart_after_any_effect_contradicts_nothing() {
    for seed in 0..3 {
        conformance::replays_after_every_prefix_of_effects(&Cluster::new(4), seed);
    }
}

#[test]
fn storms_end_in_agreement() {
    for seed in 0..24 {
        conformance::survives_storms(&Cluster::new(4 + u16::try_from(seed % 4).unwrap()), seed);
    }
}

#[test]
#[ignore = "slow"]
fn storms_end_in_agreement_slow() {
    for seed in 24..324 {
        conformance::survives_storms(&Cluster::new(4 + u16::try_from(seed % 4).unwrap()), seed);
    }
}
