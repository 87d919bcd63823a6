//! Changes of members: the operators, the handshake between epochs, and new members.

use super::{
    Event, InFlight, World,
    cluster::Cluster,
    machine::Input,
    machine_id::MachineId,
    process::{PeerMessage, Process, locked},
    seats::FOLLOWED_KEY,
    transport::Hop,
};
use crate::{
    Check,
    faults::members::{Ambush, Change},
};
use quorate_proof::{Entry, EntryKind, NextEpoch, PolicyChain, PolicyTree};
use quorate_protocol::To;
use quorate_replica::{
    Message,
    epochs::{Stance, departure::enough_stay},
    message::Progress,
};
use quorate_types::{Epoch, LogItem, ReplicaId, Slot, Time};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How long an ambush delays the messages of correct members.
const AMBUSH_TIME: Duration = Duration::from_secs(4);
const APPROVE_PERIOD: Duration = Duration::from_millis(150);

/// How far the plan's changes have come.
#[derive(Default)]
pub(crate) struct ChangeProgress {
    /// The last proposal for each epoch so far, and that epoch with its learners.
    proposals: Vec<(Arc<NextEpoch>, Arc<Cluster>)>,
    /// Until when the operators accept a proposal whose new member never comes.
    overtaken_at: Option<Time>,
    /// The ambush that was sprung, with its epoch and its time.
    ambush: Option<(Ambush, Epoch, Time)>,
    /// How many end slots some replica has executed.
    decided: usize,
    /// The newest epoch that some replica has stored, from epoch 1 on.
    newest: Option<Arc<Cluster>>,
    /// The members that have run in each epoch.
    entered: BTreeSet<(Epoch, ReplicaId)>,
}

impl World {
    /// The cluster as a machine's last process knows it.
    pub(crate) fn cluster_of(&self, id: MachineId) -> &Arc<Cluster> {
        &self.machines[id.position()].cluster
    }

    pub(crate) fn newest_cluster(&self) -> Arc<Cluster> {
        self.changes.newest.as_ref().unwrap_or(&self.cluster).clone()
    }

    /// Whether a machine is in the half that the run does not follow. It only passes the chain on.
    pub(crate) fn is_in_sibling(&self, id: MachineId) -> bool {
        !self.cluster_of(id).policies.group().owns(FOLLOWED_KEY.as_bytes())
    }

    /// Lets every operator accept the open proposal.
    pub(crate) fn approve(&mut self) {
        let newest = self.newest_cluster();
        let done = newest.policies.proofs().count();
        let Some(change) = self.plan.changes.get(done).cloned() else { return };
        if self.changes.proposals.len() == done && change.at <= self.now {
            self.changes.overtaken_at = Some(self.now.plus(change.overtaken_after));
            let absent = [ReplicaId(self.layout.members())].into();
            let removes = change.removes.iter().copied().take(1).collect();
            let absent = Change {
                removes,
                adds: absent,
                without: change.without.clone(),
                ..Change::default()
            };
            match newest.propose(&absent) {
                Some(next) => self.push_proposal(next),
                None => self.changes.overtaken_at = Some(self.now),
            }
        }
        if self.changes.overtaken_at.take_if(|it| *it <= self.now).is_some() {
            self.changes.proposals.truncate(done);
            self.open_proposal(&change);
            change
                .adds
                .iter()
                .for_each(|it| self.schedule(self.now.plus(change.joins_after), Event::Join(*it)));
        }
        if let Some((next, _)) = self.changes.proposals.last().cloned() {
            for id in self.layout.all() {
                let next_cosigner = self.cluster_of(id).next_cosigner(self.replica_of(id), &next);
                let counter = self.machines[id.position()]
                    .later_counters
                    .get(done)
                    .filter(|_| newest.engine.has_counters());
                let stance = Stance {
                    next_counter: counter.map(|it| (locked(it).key(), None)),
                    is_fit_for: Some(next.digest()),
                    accepts: Some(next.clone()),
                    next_cosigner,
                };
                self.submit_input(id, Input::Approve(stance));
            }
        }
        self.schedule(self.now.plus(APPROVE_PERIOD), Event::Approve);
    }

    /// Operators refuse a change with too few who stay or too many who come, and renew instead.
    fn open_proposal(&mut self, change: &Change) {
        let newest = self.newest_cluster();
        let is_safe = |next: &NextEpoch| {
            next.check(&newest.policy)
                .is_ok_and(|all| all.iter().all(|it| enough_stay(&newest.policy, it)))
                && newest.with_learners(next).seats.len() <= newest.committee.ids_with_learners()
        };
        let renewal =
            || newest.propose(&Change { without: change.without.clone(), ..Change::default() });
        if let Some(next) = newest.propose(change).filter(is_safe).or_else(renewal) {
            self.push_proposal(next);
        }
    }

    fn push_proposal(&mut self, next: NextEpoch) {
        let linked = Arc::new(self.newest_cluster().with_learners(&next));
        self.changes.proposals.push((Arc::new(next), linked));
    }

    /// An epoch with its learners.
    pub(crate) fn linked<'a>(&'a self, cluster: &'a Arc<Cluster>) -> &'a Arc<Cluster> {
        let mut all = self.changes.proposals.iter().map(|it| &it.1);
        all.find(|it| it.period() == cluster.period()).unwrap_or(cluster)
    }

    /// The id that a machine has in its epoch.
    pub(crate) fn id_of(&self, machine: MachineId) -> ReplicaId {
        let holder = self.replica_of(machine);
        self.cluster_of(machine).id_of(holder).unwrap_or(holder)
    }

    /// The member that a machine means by an id.
    pub(crate) fn holder_at(&self, machine: MachineId, id: ReplicaId) -> ReplicaId {
        self.linked(self.cluster_of(machine)).holder(id)
    }

    /// The ids that a machine's message goes to. Learners get approvals too, and handshakes.
    pub(crate) fn receivers(
        &self,
        from: MachineId,
        to: &To,
        message: &PeerMessage,
    ) -> Vec<ReplicaId> {
        let (cluster, me) = (self.linked(self.cluster_of(from)), self.id_of(from));
        let mut receivers = cluster.receivers(me, to);
        if matches!((message, to), (Message::Approvals(_) | Message::Progress(_), To::All))
            && cluster.committee.contains(me)
        {
            let learners =
                (0..).map(ReplicaId).take(cluster.seats.len()).skip(cluster.committee.n());
            receivers.extend(learners.filter(|it| cluster.holder(*it).0 < self.layout.members()));
        }
        receivers
    }

    pub(crate) fn watch_for_end_slot(&mut self, items: &[LogItem]) {
        let Some(change) = self.plan.changes.get(self.changes.decided) else { return };
        if let Some(Ok(Entry { kind: EntryKind::Policy(digest), .. })) =
            items.last().map(|it| Entry::parse(&it.entry))
            && self
                .changes
                .proposals
                .get(self.changes.decided)
                .is_some_and(|it| it.0.digest() == digest)
        {
            self.changes.ambush =
                change.ambush.map(|it| (it, Epoch(self.changes.decided as u64), self.now));
            self.changes.decided += 1;
            for fault in change.at_end_slot.clone() {
                self.schedule(self.now, Event::Fault(fault));
            }
        }
    }

    /// Moves a machine on whose process has stored a longer chain. It may crash at that moment.
    pub(crate) fn end_epoch(&mut self, id: MachineId, policies: &PolicyChain) {
        self.note_chain(policies);
        self.check_departure(id, policies);
        let process = self.take_down(id, false);
        if self.rng.permille(600) {
            return self.start(id, process.and_then(Process::hand_over));
        }
        let pause = Duration::from_millis(self.rng.range(1, 100));
        self.schedule(self.now.plus(pause), Event::Start { id });
    }

    /// A member that is behind trusts only the keys that it knows. So a removed member may leave
    /// only once a correct one that stays can bring the chain to the others.
    fn check_departure(&mut self, id: MachineId, policies: &PolicyChain) {
        let (holder, ended) = (self.replica_of(id), self.cluster_of(id).clone());
        let next = ended.at(policies);
        let members = || ended.committee.replicas().map(|it| ended.holder(it));
        let is_removed = members().any(|it| it == holder) && next.find(holder, &ended).is_none();
        if !is_removed || self.is_byzantine(holder) || next.epoch() != ended.epoch().next() {
            return;
        }
        let mut later = self.changes.entered.iter().filter(|(epoch, _)| *epoch > ended.epoch());
        let stays = |holder| members().any(|it| it == holder) && next.shares(holder, &ended);
        if !later.any(|&(_, it)| stays(it) && !self.is_byzantine(it)) {
            let reason = format!("{} left before a correct member had taken over", self.name(id));
            self.fail(Check::Progress.broken(reason));
        }
    }

    /// Lets a machine take on the epoch in which its new process has started.
    pub(crate) fn enter_epoch(&mut self, id: MachineId, cluster: Arc<Cluster>) {
        if self.plan.changes.is_empty() {
            return;
        }
        self.note_chain(&cluster.policies);
        self.changes.entered.insert((cluster.epoch(), self.replica_of(id)));
        let me = cluster.id_of(self.replica_of(id)).unwrap_or_default();
        let machine = &mut self.machines[id.position()];
        machine.adversary.iter_mut().for_each(|it| it.enter_epoch(me, &cluster));
        machine.cluster = cluster;
    }

    fn note_chain(&mut self, policies: &PolicyChain) {
        let tree = PolicyTree::from(policies.clone());
        let policies = tree.for_tenant(FOLLOWED_KEY.as_bytes()).unwrap_or(policies);
        let known = self.newest_cluster();
        let change = self.plan.changes.get(known.policies.proofs().count());
        let Some(change) = change.filter(|_| policies.epoch() > known.epoch()).cloned() else {
            return;
        };
        self.outcome.count_injected("epoch-change");
        if !change.sibling.is_empty() {
            self.outcome.count_injected("split");
            self.reference_log.narrow(policies.first_index(), policies.newest());
        }
        self.changes.newest = Some(known.at(policies));
        for fault in change.at_proof {
            self.schedule(self.now, Event::Fault(fault));
        }
        if let Some(replica) = change.replaces {
            self.schedule(self.now.plus(change.joins_after), Event::Join(replica));
        }
    }

    /// Starts a new member, as a learner unless the newest epoch lists it.
    pub(crate) fn join(&mut self, replica: ReplicaId) {
        let newest = self.newest_cluster();
        let is_listed = newest.id_of(replica).is_some();
        self.outcome.count_injected(if is_listed { "member-replaced" } else { "learner" });
        let configured = if is_listed { &newest } else { self.linked(&newest) }.clone();
        for id in self.layout.machines_of(replica) {
            self.lose_disk(id);
            self.machines[id.position()].lose_counter(id, &self.cluster);
            self.machines[id.position()].configured = configured.clone();
            self.schedule(self.now, Event::Start { id });
        }
    }

    /// Stands in for the handshake (rule `links-stay-in-one-epoch`). Returns what arrives.
    pub(crate) fn pass_link(
        &mut self,
        InFlight { from, to, message, sender, .. }: InFlight,
    ) -> Option<Input> {
        let (holder, receiver) = (self.replica_of(from), self.cluster_of(to).clone());
        if self.is_ambushed(from, &sender, to) {
            return None;
        }
        if !sender.policies.group().overlaps(receiver.policies.group())
            || self.is_in_sibling(to) && sender.epoch() == receiver.epoch()
        {
            return None;
        }
        if sender.epoch() == receiver.epoch() {
            return Some(Input::Deliver { from: sender.id_of(holder)?, message });
        }
        if sender.epoch() < receiver.epoch() {
            if matches!(*message, Message::Progress(_)) {
                self.answer_handshake(to, from);
            }
            return None;
        }
        // A replica takes the chain only from members whose keys it knows.
        let linked = self.linked(&receiver);
        let has_former_key =
            sender.epoch() == receiver.epoch().next() && sender.find(holder, linked).is_some();
        let peer =
            linked.id_of(holder).filter(|_| has_former_key || linked.shares(holder, &sender))?;
        let mut policies = PolicyChain::clone(&receiver.policies);
        let sent = sender.policies.since(receiver.epoch())?.into();
        policies.merge(receiver.branch_of(self.replica_of(to), &sent)?).ok()?;
        let stable = if let Message::Progress(it) = *message { it.stable } else { Slot(0) };
        Some(Input::Policies {
            peer,
            stable,
            policies: receiver.committee.contains(peer).then(|| policies.into()),
        })
    }

    fn answer_handshake(&mut self, from: MachineId, to: MachineId) {
        let Some(status) =
            self.machines[from.position()].process.as_ref().map(|it| it.replica().status())
        else {
            return;
        };
        let is_mute = self.is_byzantine(self.replica_of(from)) && self.changes.ambush.is_none();
        if is_mute || self.plan.separates(self.now, self.replica_of(from), self.replica_of(to)) {
            return;
        }
        let message = Arc::new(Message::Progress(Progress {
            executed: status.executed,
            stable: status.stable,
        }));
        for Hop { at, stage } in
            self.transport.send(self.now, from.position(), to.position(), 0).into_iter().flatten()
        {
            let transit = InFlight {
                from,
                to,
                bytes: 0,
                message: message.clone(),
                sender: self.cluster_of(from).clone(),
            };
            self.schedule(at, Event::Transit(transit, stage));
        }
    }

    fn is_ambushed(&self, from: MachineId, sender: &Cluster, to: MachineId) -> bool {
        let Some((ambush, epoch, since)) = self.changes.ambush else { return false };
        let change = &self.plan.changes[self.changes.decided - 1];
        let receiver = self.cluster_of(to).epoch();
        let is_handshake = sender.epoch() != receiver;
        let (from, to) = (self.replica_of(from), self.replica_of(to));
        if change.drops_keys_of(to) && receiver == epoch || self.is_byzantine(to) {
            return false;
        }
        match self.is_byzantine(from) {
            true => !(ambush == Ambush::State && is_handshake),
            false => {
                change.drops_keys_of(from)
                    && self.now < since.plus(AMBUSH_TIME)
                    && (ambush == Ambush::State || !change.adds.contains(&to))
            }
        }
    }
}
