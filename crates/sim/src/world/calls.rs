//! Drives each replica's sender of calls, and plays the receivers, which fail until the run heals.

mod byzantine;
mod overlaps;
mod promises;
mod service;

use crate::{
    checks::violation::Check,
    faults::plan::Plan,
    world::{Event, World, answer, cluster::Cluster, machine::Input, machine_id::MachineId},
};
use promises::CallHistory;
use quorate_proof::{call::CallName, verify_call};
use quorate_replica::{
    Reply, Ticket,
    outbox::{CallSender, Delivery, OutboxRequest, ReceiverReply, Vouched},
};
use quorate_types::{FaultModel, Index, LogItem, Proven, Request, Salt, Tally, Time};
use service::{BANK, Caller, HOOK, RATES, destination, is_stuck};
use std::{collections::BTreeMap, time::Duration};

const STEP: Duration = Duration::from_millis(50);

/// How long the receivers refuse one operator. No round of turns is so short.
const REFUSAL: Duration = Duration::from_secs(14);

/// How long a starved sender takes to read a reply, at most.
const STALL_MS_MAX: u64 = 60_000;

#[derive(Default)]
pub(super) struct Calls {
    senders: BTreeMap<MachineId, Sender>,
    history: CallHistory,
    attempts: overlaps::Attempts,
}

/// A process's sender, and what its driver holds.
struct Sender {
    sender: CallSender,
    fetches: BTreeMap<Ticket, Fetch>,
    /// The replies to fetches, and when the driver reads them.
    replies: Vec<(Time, Fetch, Proven)>,
    /// The responses of receivers, and when they arrive.
    responses: Vec<(Time, Delivery, ReceiverReply)>,
}

struct Fetch {
    name: CallName,
    began: Time,
}

impl Calls {
    pub(super) fn on_entries(&mut self, now: Time, id: MachineId, from: Index, items: &[LogItem]) {
        if let Some(it) = self.senders.get_mut(&id) {
            it.sender.on_entries(now, from, items);
        }
    }
}

impl Plan {
    /// Lets the service make calls, with time for two of the longest pauses between turns.
    #[must_use]
    pub fn with_outbox(self) -> Self {
        Self { has_outbox: true, end: self.end.plus(Duration::from_secs(1_200)), ..self }
    }
}

pub(super) fn add_outbox(cluster: &mut Cluster) {
    cluster.service = |_| Box::new(Caller);
    cluster.destinations =
        Some([HOOK, BANK, RATES].map(|it| (it.to_owned(), destination(it))).into());
}

impl World {
    pub(crate) fn are_calls_settled(&self) -> bool {
        !self.plan.has_outbox
            || self
                .calls
                .history
                .is_settled(self.reference_log.items(), !self.plan.faults.is_empty())
    }

    pub(super) fn start_sender(&mut self, id: MachineId) {
        self.calls.senders.remove(&id);
        let (cluster, me) = (self.cluster_of(id), self.id_of(id));
        if let Some(rules) = cluster.outbox_rules().filter(|_| cluster.committee.contains(me)) {
            let sender = CallSender::new(self.now, rules, me, cluster.keys.cosigner(me).clone());
            let (fetches, replies, responses) = Default::default();
            self.calls.senders.insert(id, Sender { sender, fetches, replies, responses });
        }
    }

    pub(super) fn step_calls(&mut self) {
        self.read_calls();
        let in_touch = self.machines_in_touch();
        for id in self.layout.all() {
            if self.machines[id.position()].process.is_some() {
                self.step_sender(id, &in_touch);
            }
        }
        self.schedule(self.now.plus(STEP), Event::Calls);
    }

    pub(super) fn on_fetch_reply(&mut self, id: MachineId, ticket: Ticket, reply: &Reply) {
        let fetch = self.calls.senders.get_mut(&id).and_then(|it| it.fetches.remove(&ticket));
        let Some(fetch) = fetch else { return };
        let Some(proven) = self.prove_fetch(id, reply) else { return };
        let stall_ms =
            if self.fails_now("sender-stalls") { self.rng.below(STALL_MS_MAX) } else { 0 };
        if let Some(it) = self.calls.senders.get_mut(&id) {
            it.replies.push((self.now.plus(Duration::from_millis(stall_ms)), fetch, proven));
        }
    }

    /// Returns the answer to a fetch. Like a node, it reads an earlier entry from the log.
    fn prove_fetch(&mut self, id: MachineId, reply: &Reply) -> Option<Proven> {
        let cluster = self.cluster_of(id);
        let replica = self.id_of(id);
        match reply {
            Reply::Certified(certified) => {
                Some(answer::prove_certified(cluster, replica, certified))
            }
            Reply::Earlier(index) => {
                let process = self.machines[id.position()].process.as_ref()?;
                match answer::prove_earlier(cluster, replica, process, *index) {
                    Ok((_request, proven)) => Some(proven),
                    Err(reason) => {
                        self.check_unproven(id, &reason);
                        None
                    }
                }
            }
            Reply::Refused(_) | Reply::Read(_) | Reply::NotRead => None,
        }
    }

    fn read_calls(&mut self) {
        let has_byzantine = self.layout.all().any(|it| self.is_byzantine(self.replica_of(it)));
        match self.calls.history.read(self.now, self.reference_log.items(), has_byzantine) {
            Err(reason) => self.fail(Check::Calls.broken(reason)),
            Ok(new) => {
                for vouched in new {
                    self.outcome.count_checked(match vouched {
                        Vouched::Single => "results-single",
                        Vouched::Confirmed | Vouched::Proven => "results-confirmed",
                        Vouched::Mixed => "results-mixed",
                    });
                }
            }
        }
    }

    /// Returns the machines that reach a quorum. All others agree that the rest are gone, because
    /// no turns can keep replicas apart that disagree about a link.
    fn machines_in_touch(&self) -> Vec<MachineId> {
        let is_running = |id: &MachineId| self.machines[id.position()].process.is_some();
        let running = Vec::from_iter(self.layout.all().filter(is_running));
        let reaches_quorum = |id: &MachineId| {
            let is_linked =
                |peer: &&MachineId| !self.transport.is_cut(id.position(), peer.position());
            self.tally_at(*id, running.iter().filter(is_linked)).is_quorum()
        };
        running.iter().copied().filter(reaches_quorum).collect()
    }

    fn connected_to(&self, id: MachineId, in_touch: &[MachineId]) -> Tally {
        self.tally_at(id, if in_touch.contains(&id) { in_touch } else { &[] }.iter())
    }

    fn tally_at<'a>(&self, id: MachineId, peers: impl Iterator<Item = &'a MachineId>) -> Tally {
        let cluster = self.cluster_of(id);
        Tally::of(cluster.committee, peers.filter_map(|peer| cluster.id_of(self.replica_of(*peer))))
    }

    fn step_sender(&mut self, id: MachineId, in_touch: &[MachineId]) {
        let now = self.now;
        let connected = self.connected_to(id, in_touch);
        let is_ready = self.machines[id.position()].ready;
        let is_byzantine = self.is_byzantine(self.replica_of(id)) && self.is_adversary_active();
        let clock = Cluster::clock(now, self.machines[id.position()].skew_ms);
        let Some(Sender { sender, replies, responses, .. }) = self.calls.senders.get_mut(&id)
        else {
            return;
        };
        for (_, delivery, reply) in responses.extract_if(.., |(at, ..)| *at <= now) {
            sender.on_reply(now, &delivery.name, &delivery.options, &reply);
        }
        let due = replies.extract_if(.., |(at, ..)| *at <= now);
        let deliveries = Vec::from_iter(due.filter_map(|(_, fetch, proven)| {
            sender.on_fetched(&fetch.name, proven, now.since(fetch.began))
        }));
        let mut requests = Vec::new();
        if is_ready {
            requests = sender.step(now, clock, &connected);
            self.calls.attempts.note_plans(id, sender.listed(), in_touch);
        }
        for mut delivery in deliveries {
            if !is_byzantine {
                self.send_call(id, &delivery);
            } else if delivery.name.destination() != HOOK {
                self.alter_call(&mut delivery);
                let _ = self.receive_call(id, &delivery);
            }
        }
        if !is_byzantine {
            requests.into_iter().for_each(|it| self.submit_to_outbox(id, it));
        } else if self.rng.permille(100) {
            self.attack_call(id);
        }
    }

    fn submit_to_outbox(&mut self, id: MachineId, request: OutboxRequest) {
        let fetch = match &request {
            OutboxRequest::Fetch(name, _) => Some(Fetch { name: name.clone(), began: self.now }),
            _ => None,
        };
        let request = request.into_request(Salt(self.rng.draw_bytes()));
        self.submit_own(id, request, fetch);
    }

    fn submit_own(&mut self, id: MachineId, request: Request, fetch: Option<Fetch>) {
        self.attempts += 1;
        let ticket = Ticket(self.attempts);
        if let Some((sender, fetch)) = self.calls.senders.get_mut(&id).zip(fetch) {
            sender.fetches.insert(ticket, fetch);
        }
        self.submit_input(id, Input::Submit { ticket, request: request.into(), operation: None });
    }

    fn send_call(&mut self, id: MachineId, delivery: &Delivery) {
        self.outcome.count_checked("calls-sent");
        if self.fails_now("receiver-down") {
            return;
        }
        let has_faults = !self.plan.faults.is_empty();
        if has_faults && self.plan.seed % 8 == u64::from(id.0) && self.now < Time(0).plus(REFUSAL) {
            self.outcome.count_injected("operator-refused");
            return self.reply_to_call(id, delivery, 403, String::new());
        }
        if has_faults && is_stuck(&delivery.name) {
            return self.reply_to_call(id, delivery, 500, String::new());
        }
        let sent = self.calls.history.check_sent(self.now, &delivery.name);
        match sent.and_then(|()| self.receive_call(id, delivery)) {
            Err(reason) => self.report(id, Err(Check::Calls.broken(reason))),
            Ok(_) if self.fails_now("response-lost") => {}
            Ok(body) => self.reply_to_call(id, delivery, 200, body),
        }
    }

    /// Lets the receiver take any part of its time, and often none or all of it.
    fn reply_to_call(&mut self, id: MachineId, delivery: &Delivery, status: u16, body: String) {
        let taken = match self.rng.below(8) {
            0 => delivery.timeout,
            1 => Duration::from_millis(self.rng.below(delivery.timeout.as_millis() as u64)),
            _ => Duration::ZERO,
        };
        let end = self.now.plus(taken);
        self.check_alone(id, &delivery.name, end);
        if let Some(Sender { responses, .. }) = self.calls.senders.get_mut(&id) {
            let reply = ReceiverReply { status, body: Some(body.into()), retry_after: None };
            responses.push((end, delivery.clone(), reply));
        }
    }

    /// Returns the receiver's answer, or why it refuses the call.
    fn receive_call(
        &mut self,
        id: MachineId,
        Delivery { name, request, .. }: &Delivery,
    ) -> Result<String, String> {
        let (to, policy) = (destination(name.destination()), &self.cluster_of(id).policy);
        if to.has_proof
            && let Err(error) =
                verify_call(policy, &self.verifier, request, &to.url, Cluster::clock(self.now, 0))
        {
            self.outcome.count_checked("calls-refused");
            return Err(format!("the receiver refuses {name}: {error}"));
        }
        // Among 2f + 1 replicas, differing responses would wait for the faulty ones.
        let varies =
            name.destination() == RATES && self.cluster.committee.model() == FaultModel::Bft;
        let answer = self.calls.history.execute(name, request, varies);
        answer.inspect_err(|reason| self.fail(Check::Calls.broken(reason)))
    }

    fn fails_now(&mut self, fault: &'static str) -> bool {
        let fails =
            !self.plan.faults.is_empty() && self.now < self.plan.healed && self.rng.permille(100);
        if fails {
            self.outcome.count_injected(fault);
        }
        fails
    }
}
