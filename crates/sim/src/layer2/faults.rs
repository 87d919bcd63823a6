//! Injects the sequencers' faults, and tracks which sequencer can keep a pair's promise.

use super::{
    links::LinkId,
    plan::{Fault, FaultKind},
    replicas::Submitter,
    run::{Event, Run},
};
use quorate_crypto::acceptance_statement;
use quorate_rollup::{layer::NOTICE_MS, node::NodeInput, port::InstanceEvent};
use quorate_types::{Acceptance, Digest, Salt, Signature};

/// How long a sequencer may take to post after a fault.
const RECOVERY_MS: u64 = NOTICE_MS / 2;

/// What the faults have done to a sequencer's ability to post.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Health {
    recovered_at: u64,
    /// The term in which it last lost its disk.
    lost_in_term: Option<u64>,
}

impl Run {
    /// Whether a sequencer is correct, can post now, and still has what it sealed in a term.
    pub(super) fn can_keep(&self, id: u8, term: u64) -> bool {
        let Health { recovered_at, lost_in_term } = self.health[usize::from(id)];
        self.plan.is_correct(id) && self.now_ms() >= recovered_at && lost_in_term < Some(term)
    }

    pub(super) fn inject(&mut self, Fault { kind, at_leader, duration_ms }: Fault) {
        let leader = self.order.layer.leader.unwrap_or(0);
        let id = if at_leader { leader } else { 1 - leader };
        let terms = self.promises.open.iter().map(|promise| promise.seal.epoch);
        let oldest = terms.min().unwrap_or(self.order.layer.term);
        if kind.impairs() {
            if self.plan.spares_one && !self.can_keep(1 - id, oldest) {
                return;
            }
            let recovered_at = self.now_ms() + duration_ms + RECOVERY_MS;
            let health = &mut self.health[usize::from(id)];
            health.recovered_at = health.recovered_at.max(recovered_at);
            if kind == FaultKind::LostDisk {
                health.lost_in_term = Some(self.order.layer.term);
            }
            self.release_promises();
        }
        self.trace(|| format!("*** {} at s{id}, for {duration_ms} ms", kind.name()));
        self.base.outcome.count_injected(kind.name());
        self.schedule(duration_ms, Event::EndFault(id, kind));
        match kind {
            FaultKind::Crash => self.crash_sequencer(id, false),
            FaultKind::LostDisk => self.crash_sequencer(id, true),
            FaultKind::Pause => self.machine(id).pause(),
            FaultKind::ProgramDies => {
                self.machine(id).host.failures += 1;
                if self.machine(id).host.kill() {
                    self.input(id, NodeInput::Instance(InstanceEvent::Exited));
                }
            }
            FaultKind::Deployment => _ = self.deploy(),
            FaultKind::MissingVersion => {
                let version = self.deploy();
                self.machine(id).host.missing_versions.push(version);
            }
            FaultKind::BaseCut => {
                self.change_links(id, kind, 1);
                if duration_ms % 2 == 1 {
                    // A new epoch also ends these links, and begins every open task again.
                    let cluster = self.base.cluster.clone();
                    self.input(id, NodeInput::Epoch(cluster.policies.clone(), cluster.committee));
                }
            }
            _ => self.change_links(id, kind, 1),
        }
    }

    pub(super) fn end_fault(&mut self, id: u8, kind: FaultKind) {
        self.trace(|| format!("*** {} at s{id} ends", kind.name()));
        match kind {
            FaultKind::Crash | FaultKind::LostDisk => self.start_sequencer(id),
            FaultKind::Pause => self.resume_sequencer(id),
            FaultKind::ProgramDies => self.machine(id).host.failures -= 1,
            FaultKind::Deployment => {}
            FaultKind::MissingVersion => _ = self.machine(id).host.missing_versions.remove(0),
            _ => self.change_links(id, kind, -1),
        }
    }

    /// Adds a fault to the links that it concerns, or removes it.
    fn change_links(&mut self, id: u8, kind: FaultKind, change: i32) {
        let replicas = self.base.cluster.committee.replicas();
        let links = match kind {
            FaultKind::PeerCut | FaultKind::PeerSlow => vec![LinkId::Peers],
            FaultKind::ReplicaCut => vec![LinkId::Base(id, self.plan.faulty_replica)],
            _ => replicas.map(|replica| LinkId::Base(id, replica)).collect(),
        };
        for link in links {
            let link = self.link(link);
            let is_slow = matches!(kind, FaultKind::PeerSlow | FaultKind::BaseSlow);
            let count = if is_slow { &mut link.slowdowns } else { &mut link.cuts };
            *count = count.saturating_add_signed(change);
        }
        self.update_links();
    }

    /// Has each operator accept a new version, and returns it.
    fn deploy(&mut self) -> Digest {
        let (cluster, serial) = (self.base.cluster.clone(), self.new_ticket());
        let version = quorate_proof::sha256(&serial.to_be_bytes());
        for replica in cluster.committee.replicas() {
            let (deployment, signature) = (self.order.deployments + 1, Signature([0; 64]));
            let mut acceptance = Acceptance { replica, deployment, version, serial, signature };
            let statement = acceptance_statement(&cluster.domain, &acceptance);
            acceptance.signature = cluster.keys.vote_signer(replica).sign(&statement);
            let request = acceptance.into_request(Salt(self.rng.draw_bytes()));
            self.submit(replica, request, Submitter::Nobody);
        }
        version
    }
}
