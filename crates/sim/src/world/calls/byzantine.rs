//! What Byzantine replicas do instead of delivering calls. They share their keys.

use super::service::destination;
use crate::world::{World, machine_id::MachineId};
use quorate_proof::call::CallName;
use quorate_replica::outbox::{CallObservation, CallResult, Delivery, OutboxRequest, Vouched};
use quorate_types::{ReplicaId, Salt};

impl World {
    /// Tries to delay or settle the oldest open call.
    pub(super) fn attack_call(&mut self, id: MachineId) {
        let Some(name) = self.calls.history.open().first().cloned() else { return };
        let (forged, target) =
            (self.forged_observations(id, &name), destination(name.destination()));
        let Some(own) = self.rng.pick(&forged).cloned() else { return };
        let mut result = CallResult { vouched: target.vouched, responses: forged };
        let everyone = self.cluster_of(id).committee.replicas();
        self.outcome.count_injected("attack-call");
        match self.rng.below(10) {
            0 => result.responses = vec![own],
            1 => {
                result.responses =
                    everyone.map(|it| CallObservation { replica: it.0, ..own.clone() }).collect()
            }
            2 => result.responses = everyone.map(|_| own.clone()).collect(),
            3 => {
                let earlier = Vec::from_iter(self.calls.history.results().cloned());
                result = self.rng.pick(&earlier).cloned().unwrap_or(result);
            }
            4 => {
                let mut request =
                    OutboxRequest::Result(name, result).into_request(Salt(self.rng.draw_bytes()));
                request.path = request.path.replace("quorate", "Quorate");
                return self.submit_own(id, request, None);
            }
            5 => {
                result.vouched =
                    if self.rng.permille(500) { Vouched::Mixed } else { Vouched::Single }
            }
            6 => return self.submit_to_outbox(id, OutboxRequest::Poll(Some((name, own)))),
            _ => return self.submit_to_outbox(id, OutboxRequest::Fetch(name, target.url)),
        }
        self.submit_to_outbox(id, OutboxRequest::Result(name, result));
    }

    /// Changes a call that has a valid proof.
    pub(super) fn alter_call(&mut self, Delivery { request, .. }: &mut Delivery) {
        match self.rng.below(3) {
            0 => request.method = "DELETE".to_owned(),
            1 => request.path = "/v1/refunds".to_owned(),
            _ => request.body = request.body.to_ascii_uppercase().into(),
        }
    }

    fn forged_observations(&self, id: MachineId, name: &CallName) -> Vec<CallObservation> {
        let cluster = self.cluster_of(id);
        let Some(rules) = cluster.outbox_rules() else { return Vec::new() };
        let forge = |it: ReplicaId| {
            rules.observe(name, (it, cluster.keys.cosigner(it)), 200, Some(b"forged"))
        };
        cluster
            .committee
            .replicas()
            .filter(|it| self.is_byzantine(cluster.holder(*it)))
            .map(forge)
            .collect()
    }
}
