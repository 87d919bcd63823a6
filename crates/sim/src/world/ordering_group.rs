//! The ordering group of the engine `ring`, as one object with the production service and real
//! proofs. Until the plan heals, it pauses, and loses, delays and repeats requests and answers.

use super::lost_group;
use crate::{
    checks::violation::{Check, Violation},
    faults::{adversary::Behaviour, plan::Plan},
    world::{
        Event, World, cluster::Cluster, machine::Input, machine_id::MachineId,
        process::PeerMessage, rng::Rng,
    },
};
use quorate_crypto::ProvenRecord;
use quorate_groups::epoch_request;
use quorate_proof::{
    Coverage, Frontier, checkpoint_text, cosignature_message, head_text, proof_text, with_defaults,
};
use quorate_protocol::{
    EngineKind,
    wire::{Ballot, Body, Complaint, GroupRecord, Header, Phase, Prepared, RingRequest, Vote},
};
use quorate_replica::Message;
use quorate_service::{Context, Service, State};
use quorate_types::{
    Cosignature, Digest, EntryFacts, Epoch, Head, Index, Proven, ReplicaId, Request, Slot, Time,
    View,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// Separates the ordering group's random stream from all others.
const STREAM: u64 = 0x7269_6e67;

pub(crate) struct OrderingGroup {
    cluster: Arc<Cluster>,
    service: Box<dyn Service>,
    /// The epoch of the followed group that its record names.
    group: Arc<Cluster>,
    state: State,
    log: Frontier,
    rng: Rng,
    paused_until: Time,
    record: GroupRecord,
    /// The leader of each term so far.
    leaders: Vec<ReplicaId>,
    /// The highest block that each member has cosigned.
    executed: Vec<Slot>,
    /// The highest block for which a correct member has a certificate. The member may have crashed
    /// before it sent its own cosignature.
    certified: Slot,
    /// The last polls that came too late. A Byzantine member may post them again.
    stale: Option<RingRequest>,
}

impl Plan {
    /// Under `ring`, draws terms as in the paper, short ones, or those of production.
    pub(crate) fn draw_term_length(&mut self) {
        if self.engine == EngineKind::Ring {
            self.tuning.term_blocks = Rng::new(self.seed ^ STREAM).pick(&[1, 4, 64]).copied();
        }
        if self.tuning.term_blocks == Some(1) {
            // Up to every second block then waits until a faulty leader's term has timed out.
            self.end = self.healed.plus(self.end.since(self.healed) * 3);
        }
    }
}

impl OrderingGroup {
    pub(crate) fn of(group: &Arc<Cluster>, seed: u64) -> Option<Self> {
        let cluster = group.ordering.clone()?;
        let record = cluster.rings.first()?.settings.first_record(group.domain.scope(), Slot(0));
        let mut service = (cluster.service)(&cluster);
        service.on_epoch(Index(0), cluster.policy.text());
        let mut log = Frontier::new();
        log.push(Digest::ZERO);
        Some(Self {
            service,
            group: group.clone(),
            cluster,
            state: State::new(),
            log,
            rng: Rng::new(seed.rotate_left(7) ^ STREAM),
            paused_until: Time::default(),
            leaders: vec![record.leader],
            record,
            executed: vec![Slot(0); group.committee.n()],
            certified: Slot(0),
            stale: None,
        })
    }

    /// Draws when the copies of a request or an answer arrive.
    fn arrivals(&mut self, now: Time, plan: &Plan) -> Vec<Time> {
        let (rng, has_faults) = (&mut self.rng, now < plan.healed && !plan.faults.is_empty());
        let [pauses, is_lost, is_late] = [4, 80, 80].map(|it| has_faults && rng.permille(it));
        let mut after = |start: Time, ms| start.plus(Duration::from_millis(rng.range(2, ms)));
        if pauses {
            self.paused_until = after(now, 3_000).min(plan.healed);
        }
        let copies = [(!is_lost, 12), (is_late, 3_000)].into_iter().filter(|it| it.0);
        copies.map(|it| after(now.max(self.paused_until), it.1)).collect()
    }

    /// Posts an epoch's proof, as a node does before its request. An ended epoch's keys then try a
    /// poll.
    fn begin_epoch(&mut self, now: Time, next: Arc<Cluster>, ended: &Cluster) -> Option<()> {
        self.execute(now, epoch_request(&next.policies)?)?;
        let (id, end) = (next.policies.group(), next.policies.end()?.slot());
        self.group = next;
        let header = Header { view: View(0), slot: end.next(), digest: Digest([0xee; 32]) };
        let prepares = ended
            .committee
            .replicas()
            .take(self.group.committee.n())
            .skip(1)
            .map(|it| ballot(ended, it, header, Phase::Prepare))
            .collect();
        let poll = Prepared {
            header,
            proposal: ballot(ended, ReplicaId(0), header, Phase::PrePrepare),
            prepares,
        };
        self.execute(now, quorate_groups::request(id, &RingRequest::Polls(vec![poll])))?;
        (self.leaders, self.record.term) = (vec![ReplicaId(0)], View(0));
        (self.executed, self.certified) = (vec![end; self.group.committee.n()], end);
        Some(())
    }

    fn execute(&mut self, now: Time, request: Request) -> Option<ProvenRecord> {
        let Cluster { policy, keys, committee, domain, .. } = &*self.cluster;

        let (index, time) = (Index(self.log.size()), Cluster::clock(now, 0));
        let mut cx = Context::new(time, index, Digest::ZERO, domain.authority(), &mut self.state);
        let response = with_defaults(self.service.handle(&mut cx, &request), &Coverage::default());
        let facts =
            EntryFacts { index, epoch: Epoch(0), time, state: Digest::ZERO, salt: request.salt };
        let mut proven =
            ProvenRecord { request, answer: Proven { response, facts, proof: String::new() } };
        let path = self.log.append(&[proven.entry(policy)?.leaf()]).pop()?;
        let head = Head { size: self.log.size(), root: self.log.root() };
        let text = head_text(policy.origin_text(), &head);
        let message = cosignature_message(&text, time.seconds());
        let cosign =
            |replica| Cosignature { replica, signature: keys.cosigner(replica).cosign(&message) };
        let cosignatures: Vec<_> =
            committee.replicas().take(committee.quorum()).map(cosign).collect();
        let log = (ReplicaId(0), keys.cosigner(ReplicaId(0)).log_sign(text.as_bytes()));
        let checkpoint = checkpoint_text(policy, &head, time, Some(log), &cosignatures);
        proven.answer.proof = proof_text(index, &path, &checkpoint);
        Some(proven)
    }

    /// Checks what the rule `leader-cycle` promises.
    fn check(&mut self, record: GroupRecord) -> Result<(), Violation> {
        if record.term > self.record.term {
            self.leaders.push(record.leader);
        }
        self.record = record;
        let f = self.group.committee.f();
        let last = self.leaders.rchunks_exact(2 * f + 1).next();
        if let Some(last) = last.filter(|it| BTreeSet::from_iter(*it).len() <= f) {
            let reason = format!("{f} members have led {} terms in a row", last.len());
            return Err(Check::Blame.broken(reason));
        }
        Ok(())
    }

    /// A correct member has stored the certificate of this block.
    pub(crate) fn on_certified(&mut self, slot: Slot) {
        self.certified = self.certified.max(slot);
    }

    /// Rule `ring-window`: ordering this block pushes another out of the record, and a majority
    /// must have executed that one.
    fn check_proposal(&self, slot: Slot, group: &Cluster) -> Result<(), Violation> {
        let dropped = Slot(slot.0.saturating_sub(group.tuning.window));
        let cosigners = self.executed.iter().filter(|it| **it >= dropped).count();
        match cosigners >= group.committee.quorum() || self.certified >= dropped {
            true => Ok(()),
            false => {
                Err(Check::Progress
                    .broken(format!("block {dropped} may leave the record unexecuted")))
            }
        }
    }

    /// Returns what a Byzantine member posts on its own account.
    fn abuse(&self, behaviour: Behaviour, me: ReplicaId, group: &Cluster) -> Option<RingRequest> {
        let (GroupRecord { term, height, .. }, key) = (&self.record, group.keys.vote_signer(me));
        let header = Header { view: *term, slot: height.next(), digest: Digest([0xee; 32]) };
        let ballot = |phase| ballot(group, me, header, phase);
        match behaviour {
            Behaviour::Usurp => {
                Some(RingRequest::Complaint(Complaint::sign(*term, me, &key, &group.domain)))
            }
            Behaviour::InventPrepared | Behaviour::InventDecisions => {
                let prepares = vec![ballot(Phase::Prepare); group.committee.quorum() - 1];
                Some(RingRequest::Polls(vec![Prepared {
                    header,
                    proposal: ballot(Phase::PrePrepare),
                    prepares,
                }]))
            }
            Behaviour::Replay => self.stale.clone(),
            _ => None,
        }
    }
}

fn ballot(group: &Cluster, signer: ReplicaId, header: Header, phase: Phase) -> Ballot {
    let key = group.keys.vote_signer(signer);
    Ballot {
        signer,
        signature: Vote::sign(header, phase, signer, &key, &group.domain, 0).signature,
    }
}

impl World {
    /// Returns what a machine's replica does wrong at this time.
    fn misbehaviours(&self, id: MachineId) -> Vec<Behaviour> {
        let all = self.plan.roles.byzantine.get(&self.replica_of(id));
        all.filter(|_| self.is_adversary_active()).into_iter().flatten().copied().collect()
    }

    /// Sends a member's request on its way, unless the member withholds it.
    pub(crate) fn post(&mut self, id: MachineId, request: RingRequest) {
        let withholds = self
            .misbehaviours(id)
            .iter()
            .any(|it| matches!(it, Behaviour::Mute | Behaviour::Forget));
        let Some(group) = &mut self.ordering_group else { return };
        let arrivals = if withholds { Vec::new() } else { group.arrivals(self.now, &self.plan) };
        if arrivals.is_empty() {
            self.outcome.count_injected("post-lost");
        }
        let incarnation = self.machines[id.position()].incarnation;
        for at in arrivals {
            self.schedule(at, Event::Order { id, incarnation, request: request.clone() });
        }
    }

    /// Executes a request that has reached the ordering group, and answers it.
    pub(crate) fn order(&mut self, id: MachineId, incarnation: u64, request: &RingRequest) {
        let (sender, newest, is_in_sibling) =
            (self.cluster_of(id).clone(), self.newest_cluster(), self.is_in_sibling(id));
        let Some(group) = &mut self.ordering_group else { return };
        if sender.epoch() > group.group.epoch() {
            if newest.policies.group() != group.group.policies.group() {
                if let Err(violation) =
                    lost_group::check(&group.cluster, &group.state, &group.group, &newest)
                {
                    return self.fail(violation);
                }
                self.outcome.count_checked("lost-groups");
            }
            group.begin_epoch(self.now, newest, &self.cluster);
        }
        if is_in_sibling {
            return;
        }
        let proven = group
            .execute(self.now, quorate_groups::request(sender.policies.group(), request))
            .map(Arc::new);
        let record = proven.as_ref().and_then(|it| GroupRecord::of(it, group.group.domain.scope()));
        let Some((proven, record)) = proven.zip(record) else {
            if group.group.epoch() > Epoch(0) {
                return self.outcome.count_checked("ended-posts-refused");
            }
            return self
                .fail(Check::Running.broken(format!("the ordering group refuses {request:?}")));
        };
        if record == group.record && matches!(request, RingRequest::Polls(_)) {
            group.stale = Some(request.clone());
        }
        if let Err(violation) = group.check(record) {
            return self.fail(violation);
        }
        let arrivals = group.arrivals(self.now, &self.plan);
        if arrivals.is_empty() {
            self.outcome.count_injected("record-lost");
        }
        for at in arrivals {
            self.schedule(
                at,
                Event::Input { id, incarnation, input: Input::Record(proven.clone()) },
            );
        }
    }

    /// Notes a member's progress. Its periodic message also prompts a Byzantine member to post.
    pub(crate) fn observe_for_order(&mut self, id: MachineId, message: &PeerMessage) {
        let Some(cluster) = self.ordering_group.as_ref().map(|it| it.group.clone()) else { return };
        let (me, is_correct) = (self.id_of(id), self.is_correct(id));
        if cluster.period() != self.cluster_of(id).period() || !cluster.committee.contains(me) {
            return;
        }
        let sender = me.position();
        match (&mut self.ordering_group, message) {
            (Some(group), Message::Cosign(it)) => {
                group.executed[sender] = group.executed[sender].max(it.slot)
            }
            (Some(group), Message::Engine(it)) if is_correct => {
                if let Body::PrePrepare(block) = &it.body
                    && let Err(violation) = group.check_proposal(block.vote.header.slot, &cluster)
                {
                    self.fail(violation);
                }
            }
            (Some(_), Message::Progress(_)) => {
                for behaviour in self.misbehaviours(id) {
                    let group = self.ordering_group.as_ref();
                    let request = group.and_then(|it| it.abuse(behaviour, me, &cluster));
                    request.into_iter().for_each(|it| self.post(id, it));
                }
            }
            _ => {}
        }
    }
}
