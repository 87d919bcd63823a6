//! Scripts a primary that orders decoys with a request's salt, and never the request itself. In
//! random runs, the client's retries at other gateways would hide that.

use super::{
    cluster::{Cluster, Tuning},
    keys::Signatures,
    rng::Rng,
};
use quorate_crypto::{Inbound, verify_one};
use quorate_proof::{signature_base, signature_params};
use quorate_protocol::{Engine, EngineKind, Protocol};
use quorate_replica::{
    Effect, Input, Message, Recovered, Replica, Reply, Submission, Ticket, Timer,
};
use quorate_types::{
    Asked, ClientSignature, Digest, PublicKey, ReplicaId, Request, Response, Salt, Signature, Time,
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

const PRIMARY: ReplicaId = ReplicaId(0);
const GATEWAY: ReplicaId = ReplicaId(2);

/// Replicas whose messages arrive at once.
struct Network {
    cluster: Cluster,
    replicas: Vec<Replica<Engine>>,
    now: Time,
    inputs: VecDeque<(ReplicaId, Input<Engine>)>,
    timers: BTreeMap<(ReplicaId, Timer<<Engine as Protocol>::Timer>), Time>,
    /// What the primary takes in place of the first forwarded request.
    decoys: Vec<Request>,
    /// The status that the log has for the signed request.
    status: Option<u16>,
    is_answered: bool,
}

impl Network {
    fn start(cluster: Cluster, decoys: Vec<Request>) -> Self {
        let replica = |id| cluster.replica(id, &cluster.own_domain(), PublicKey([0; 32]));
        let replicas = cluster.committee.replicas().map(replica).collect();
        let start = |id: u8| {
            let recovered = Recovered {
                records: Vec::new(),
                lost: false,
                has_voted: false,
                log_size: 0,
                snapshot: None,
                items: Vec::new(),
                certificate: None,
                nonce: Digest([id; 32]),
            };
            (ReplicaId(id.into()), Input::Start(recovered.into()))
        };
        let (inputs, timers) = ((0..4).map(start).collect(), BTreeMap::new());
        Self {
            cluster,
            replicas,
            now: Time(0),
            inputs,
            timers,
            decoys,
            status: None,
            is_answered: false,
        }
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.now.plus(duration);
        while self.now < end {
            let (id, input) = self.inputs.pop_front().unwrap_or_else(|| {
                let (&(id, timer), &at) = self.timers.iter().min_by_key(|it| it.1).unwrap();
                self.timers.remove(&(id, timer));
                self.now = at;
                (id, Input::Timer(timer))
            });
            let (mut effects, clock) = (Vec::new(), Cluster::clock(self.now, 0));
            self.replicas[id.position()].handle(self.now, clock, input, &mut effects);
            effects.into_iter().for_each(|effect| self.perform(id, effect));
        }
    }

    fn perform(&mut self, id: ReplicaId, effect: Effect<Engine>) {
        match effect {
            Effect::Send { to, message } => {
                for to in self.cluster.receivers(id, &to) {
                    let message = match &message {
                        Message::Forward(_) if to == PRIMARY && self.decoys.is_empty() => continue,
                        Message::Forward(real) if to == PRIMARY => {
                            let asked = |it: Request| Asked { request: it.into(), ..real[0] };
                            Message::Forward(self.decoys.drain(..).map(asked).collect())
                        }
                        other => other.clone(),
                    };
                    let (verifier, domain) = (self.cluster.verifier(), self.cluster.own_domain());
                    let delivery = verify_one(&verifier, &domain, Inbound { via: id, message });
                    self.inputs.push_back((to, Input::Deliver(delivery.unwrap())));
                }
            }
            Effect::Timer { timer, after: Some(after) } => {
                self.timers.insert((id, timer), self.now.plus(after));
            }
            Effect::Timer { timer, after: None } => _ = self.timers.remove(&(id, timer)),
            Effect::Call { slot, calls } => {
                let answers = vec![Some(Response::new(204)); calls.len()];
                self.inputs.push_back((id, Input::Answered { slot, answers }));
            }
            Effect::Append { items, .. } => {
                let mut exchanges = items.iter().flat_map(|it| &it.exchange);
                let signed = exchanges.find(|it| it.request.signature.is_some());
                self.status = self.status.or(signed.map(|it| it.response.status));
            }
            Effect::Reply { reply: Reply::Certified(_), .. } => self.is_answered = true,
            _ => {}
        }
    }
}

fn unsigned(body: &'static str) -> Request {
    Request {
        method: "PUT".to_owned(),
        path: "/kv/a".to_owned(),
        query: "?".to_owned(),
        fields: vec![("idempotency-key".to_owned(), format!("\"{:032}\"", 1))],
        body: body.into(),
        salt: Salt([1; 16]),
        signature: None,
    }
}

fn signed(cluster: &Cluster) -> Submission {
    let (request, signer) = (unsigned("real"), cluster.keys.client(1));
    let params = signature_params(Cluster::clock(Time(0), 0).seconds(), &signer.public());
    let blank = ClientSignature { key: signer.public(), params, signature: Signature([0; 64]) };
    let base = signature_base(&request, cluster.domain.authority(), &blank).unwrap();
    let signature = Some(ClientSignature { signature: signer.sign(base.as_bytes()), ..blank });
    let inbound = Inbound { via: GATEWAY, message: Arc::new(Request { signature, ..request }) };
    let verified = verify_one(&cluster.verifier(), &cluster.own_domain(), inbound).unwrap();
    Submission { ticket: Ticket(0), request: verified.message }
}

#[test]
fn a_primary_that_orders_only_decoys_is_replaced_and_the_signed_request_is_executed() {
    let without_key = vec![Request { fields: Vec::new(), ..unsigned("decoy") }];
    // The copy is refused, and recorded under the salt with the signed request's fingerprint.
    let refused_copy = vec![Request { salt: Salt([2; 16]), ..unsigned("decoy") }, unsigned("real")];
    for decoys in [without_key, refused_copy] {
        for instances in [false, true] {
            let tuning = Tuning::draw(&mut Rng::new(1), false);
            let cluster = Cluster::new(4, EngineKind::Pbft, Signatures::Macs, 1, tuning).unwrap();
            let mut network = Network::start(Cluster { instances, ..cluster }, decoys.clone());
            network.run_for(Duration::from_secs(1));
            network.inputs.push_back((GATEWAY, Input::Submit(vec![signed(&network.cluster)])));
            network.run_for(Duration::from_secs(20));
            let is_executed = network.status.is_some_and(|it| it < 300);
            assert!(is_executed && network.is_answered, "instances: {instances}, {decoys:?}");
        }
    }
}
