//! Changes of members: the operators, the handshake between epochs, and new members.
//!
//! A simulated membership config lists the numbers of the members' keys. A new member takes over
//! the machine of the one that it replaces, with an empty disk, and inherits its role in the plan.

use super::{
    Event, InFlight, World, cluster::Cluster, machine::Input, machine_id::MachineId,
    process::Process,
};
use crate::faults::members::Change;
use quorate_crypto::Domain;
use quorate_proof::{
    Entry, EntryKind, EpochKind, MembershipLine, NextEpoch, PolicyChain, ReceivedResponse,
    Successor, sha256,
};
use quorate_replica::epochs::Stance;
use quorate_types::{Epoch, LogItem, ReplicaId};
use std::{sync::Arc, time::Duration};

const APPROVE_PERIOD: Duration = Duration::from_millis(150);

/// How far the plan's changes have come.
#[derive(Default)]
pub(crate) struct ChangeProgress {
    /// The proposal of each change that was made so far.
    proposals: Vec<Arc<NextEpoch>>,
    /// How many end slots some replica has executed.
    decided: usize,
    /// The newest epoch that some replica has stored, from epoch 1 on.
    newest: Option<Arc<Cluster>>,
}

impl Cluster {
    pub(crate) fn epoch(&self) -> Epoch {
        self.policies.epoch()
    }

    /// The same cluster in the newest epoch of a chain, unless that is no later.
    pub(crate) fn at(self: &Arc<Self>, policies: &PolicyChain) -> Arc<Self> {
        let Some(last) = policies.proofs().next_back().filter(|_| policies.epoch() > self.epoch())
        else {
            return self.clone();
        };
        let numbers = last.next.successors[0].config.split(' ').filter_map(|it| it.parse().ok());
        Arc::new(Self {
            keys: self.keys.with_numbers(numbers.collect()),
            policy: policies.newest().clone(),
            domain: Domain::of(policies.newest()),
            policies: Arc::new(policies.clone()),
            ..Self::clone(self)
        })
    }

    /// Whether an id belongs to the same member in both clusters.
    pub(crate) fn shares(&self, replica: ReplicaId, other: &Self) -> bool {
        self.keys.numbers.get(replica.position()) == other.keys.numbers.get(replica.position())
    }

    fn propose(&self, change: &Change) -> Option<NextEpoch> {
        let mut numbers = self.keys.numbers.clone();
        if let Some(replica) = change.replaces {
            *numbers.get_mut(replica.position())? = numbers.iter().max()? + 1;
        }
        let config = numbers.iter().map(u16::to_string).collect::<Vec<_>>().join(" ");
        let is_exempt =
            |it: &ReplicaId| change.replaces == Some(*it) || change.without.contains(it);
        let line = MembershipLine {
            epoch: self.epoch().next(),
            kind: EpochKind::Next,
            previous: self.policy.digest(),
            config: sha256(config.as_bytes()),
            exempt: self.committee.replicas().filter(is_exempt).collect(),
        };
        let signers =
            self.keys.with_numbers(numbers).policy(self.policy.origin(), self.committee).ok()?;
        let successor = Successor { policy: line.text() + signers.text(), config };
        Some(NextEpoch { kind: line.kind, successors: vec![successor] })
    }
}

impl World {
    /// The cluster as a machine's last process knows it.
    pub(crate) fn cluster_of(&self, id: MachineId) -> &Arc<Cluster> {
        &self.machines[id.position()].cluster
    }

    fn newest_cluster(&self) -> Arc<Cluster> {
        self.changes.newest.as_ref().unwrap_or(&self.cluster).clone()
    }

    /// Lets every operator accept the open proposal.
    pub(crate) fn approve(&mut self) {
        let newest = self.newest_cluster();
        let done = newest.policies.proofs().count();
        let Some(change) = self.plan.changes.get(done) else { return };
        if self.changes.proposals.len() == done && change.at <= self.now {
            self.changes.proposals.extend(newest.propose(change).map(Arc::new));
        }
        if let Some(next) = self.changes.proposals.last().cloned() {
            let stance = Stance { is_fit_for: Some(next.digest()), accepts: Some(next) };
            self.layout.all().for_each(|id| self.submit_input(id, Input::Approve(stance.clone())));
        }
        self.schedule(self.now.plus(APPROVE_PERIOD), Event::Approve);
    }

    pub(crate) fn watch_for_end_slot(&mut self, items: &[LogItem]) {
        let Some(change) = self.plan.changes.get(self.changes.decided) else { return };
        if let Some(Ok(Entry { kind: EntryKind::Policy(digest), .. })) =
            items.last().map(|it| Entry::parse(&it.entry))
            && self
                .changes
                .proposals
                .get(self.changes.decided)
                .is_some_and(|it| it.digest() == digest)
        {
            self.changes.decided += 1;
            for fault in change.at_end_slot.clone() {
                self.schedule(self.now, Event::Fault(fault));
            }
        }
    }

    /// Moves a machine on whose process has stored a longer chain. It may crash at that moment.
    pub(crate) fn end_epoch(&mut self, id: MachineId, policies: &PolicyChain) {
        self.note_chain(policies);
        let process = self.take_down(id, false);
        if self.rng.permille(600) {
            return self.start(id, process.and_then(Process::hand_over));
        }
        let pause = Duration::from_millis(self.rng.range(1, 100));
        self.schedule(self.now.plus(pause), Event::Start { id });
    }

    /// Lets a machine take on the epoch in which its new process has started.
    pub(crate) fn enter_epoch(&mut self, id: MachineId, cluster: Arc<Cluster>) {
        if self.plan.changes.is_empty() {
            return;
        }
        self.note_chain(&cluster.policies);
        let machine = &mut self.machines[id.position()];
        machine.adversary.iter_mut().for_each(|it| it.enter_epoch(&cluster));
        machine.cluster = cluster;
        let running = self.layout.all().filter(|it| self.machines[it.position()].process.is_some());
        self.notify_links(&running.map(|other| (other, id)).collect(), true);
    }

    fn note_chain(&mut self, policies: &PolicyChain) {
        let known = self.newest_cluster();
        let change = self.plan.changes.get(known.policies.proofs().count());
        let Some(change) = change.filter(|_| policies.epoch() > known.epoch()).cloned() else {
            return;
        };
        self.outcome.count_injected("epoch-change");
        self.changes.newest = Some(known.at(policies));
        for fault in change.at_proof {
            self.schedule(self.now, Event::Fault(fault));
        }
        if let Some(replica) = change.replaces {
            self.schedule(self.now.plus(change.joins_after), Event::Join(replica));
        }
    }

    /// Starts the new member with this id.
    pub(crate) fn join(&mut self, replica: ReplicaId) {
        self.outcome.count_injected("member-replaced");
        for id in self.layout.machines_of(replica) {
            self.lose_disk(id);
            self.machines[id.position()].configured = self.newest_cluster();
            self.schedule(self.now, Event::Start { id });
        }
    }

    /// Counts how a client that follows no changes fares at a first member's gateway.
    pub(crate) fn try_first_policy(
        &mut self,
        id: MachineId,
        operation: usize,
        received: &ReceivedResponse,
    ) {
        let cluster = self.cluster_of(id);
        if cluster.epoch() == Epoch(1) && cluster.shares(self.replica_of(id), &self.cluster) {
            let result = super::answer::check(
                &self.cluster,
                &self.verifier,
                &self.history[operation].request,
                received,
            );
            self.outcome.count_checked(if result.is_ok() {
                "first-policy-verifies"
            } else {
                "first-policy-fails"
            });
        }
    }

    /// Stands in for the handshake (rule `links-stay-in-one-epoch`). Returns what arrives.
    pub(crate) fn pass_link(
        &self,
        InFlight { from, to, message, sender, .. }: InFlight,
    ) -> Option<Input> {
        let (from, receiver) = (self.replica_of(from), self.cluster_of(to));
        if sender.epoch() == receiver.epoch() {
            return Some(Input::Deliver { from, message });
        }
        let missing =
            sender.policies.since(receiver.epoch()).filter(|_| receiver.shares(from, &sender))?;
        let mut policies = PolicyChain::clone(&receiver.policies);
        policies.merge(&missing).ok().map(|()| Input::Policies(policies.into()))
    }
}
