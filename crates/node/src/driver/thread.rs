//! The thread that runs the replica.
//!
//! In each round the thread takes the waiting peer messages, requests, notices and due timers. It
//! asks the replica which messages it needs, and verifies their signatures together. It then feeds
//! the inputs to the replica one by one, and passes the effects to the barrier. Between rounds the
//! thread sleeps until an input arrives or a timer is due.

use crate::{
    driver::{
        barrier::{Barrier, Step},
        fault_filter::FaultFilter,
        outlet::{Action, Outlet},
    },
    inbox::{CometBftNotice, Inbox, Notice, PeerInput, PeerMessage, Round, Submit},
    peers::{carrier::BodyCarrier, sequencers::ServerFeed},
    status::NodeStatus,
};
use quorate_crypto::{Domain, Inbound, ProvenRecord, Verifier, verify_batch, verify_one};
use quorate_gateway::codes::{CERTIFY_TIMEOUT, GROUP_WRONG};
use quorate_proof::MembershipLine;
use quorate_protocol::{
    Engine, Protocol, To,
    orderer::{Block, FromOrderer},
    wire::Body,
};
use quorate_replica::{
    Effect, Input, Recovered, Replica, Reply, Submission, Timer, packing, reads::ReadInput,
};
use quorate_rollup::base::server::ServerInput;
use quorate_system::{clock::wall_clock, locked};
use quorate_types::{Asked, Index, Refusal, ReplicaId, Request, Time, View, Wire};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tracing::warn;

/// The end of a refusal for a request that stays queued while nothing can be ordered.
pub(crate) const MAY_TAKE_EFFECT: &str =
    "; the request waits and may still take effect: its Idempotency-Key gets the answer later";

/// The components that a [`Driver`] connects.
pub(crate) struct DriverParts {
    pub(crate) me: ReplicaId,
    pub(crate) replica: Replica<Engine>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) carrier: Arc<BodyCarrier>,
    pub(crate) barrier: Barrier<Action, Outlet>,
    pub(crate) verifier: Verifier,
    pub(crate) domain: Domain,
    pub(crate) status: Arc<NodeStatus>,
    pub(crate) filter: FaultFilter,
    pub(crate) sequencers: Option<ServerFeed>,
}

/// Feeds inputs to the replica, and turns its effects into steps for the barrier.
pub(crate) struct Driver {
    parts: DriverParts,
    started: Instant,
    timers: BTreeMap<Timer<<Engine as Protocol>::Timer>, Time>,
    effects: Vec<Effect<Engine>>,
    steps: Vec<Step<Action>>,
    /// Actions that must follow all other effects of an input.
    deferred: Vec<Action>,
    outgoing: Vec<(To, PeerMessage)>,
    /// Whether a sequencer waits for the certified state.
    owes_snapshot: bool,
    approval_receivers: To,
}

impl Driver {
    pub(crate) fn new(parts: DriverParts) -> Self {
        let (timers, effects, steps, deferred, outgoing) = Default::default();
        let (started, owes_snapshot) = (Instant::now(), false);
        Self {
            parts,
            started,
            timers,
            effects,
            steps,
            deferred,
            outgoing,
            owes_snapshot,
            approval_receivers: To::All,
        }
    }

    /// Starts the replica from its recovered state, and runs it until [`Notice::Stop`].
    pub(crate) fn run(
        mut self,
        recovered: Recovered<<Engine as Protocol>::Record>,
    ) -> Replica<Engine> {
        if let (Some(sequencers), Some(newest)) = (&self.parts.sequencers, &recovered.certificate) {
            sequencers.send(ServerInput::Certified(Arc::clone(newest)));
        }
        self.feed(Input::Start(Box::new(recovered)));
        let mut round = Round::default();
        loop {
            let DriverParts { replica, status, .. } = &self.parts;
            status.update(replica.status(), replica.engine().lanes());
            if self.parts.verifier.policy().ordering_part().is_some()
                && let Some(execution) = replica.execution()
            {
                *locked(&status.epoch.rounds) = execution.state().clone();
            }
            status.reachability.counters_restarted(replica.engine().restarted_counters());
            let deadline = self.timers.values().min().map(|due| self.instant(*due));
            self.parts.inbox.take(deadline, &mut round);
            self.fire_timers();
            for notice in round.notices.drain(..) {
                match notice {
                    Notice::Stop => return self.parts.replica,
                    Notice::TakeSnapshot => {
                        self.owes_snapshot = true;
                        self.offer_snapshot();
                    }
                    Notice::Link { peer, up } => self.feed(Input::Link { peer, up }),
                    Notice::RoundTrip { peer, time } => self.feed(Input::RoundTrip { peer, time }),
                    Notice::Approve { stance, receivers } => {
                        self.approval_receivers = To::Group(receivers.into());
                        self.feed(Input::Approve(stance));
                    }

                    Notice::WantSnapshot => self.feed(Input::WantSnapshot),
                    Notice::Abandon(ticket) => self.feed(Input::Abandon(ticket)),
                    Notice::Attested { request, answer } => {
                        self.feed(Input::Attested { request, answer });
                    }
                    Notice::ReadAnswered { id, answers } => {
                        self.feed(Input::Read(ReadInput::Answered { id, answers }))
                    }
                    Notice::CometBft(notice) => self.handle_cometbft(notice),
                    Notice::Ordering(policy) => self.parts.verifier.set_ordering(*policy),
                    Notice::GroupRecord(record) => self.handle_record(record),
                    Notice::Returned(back) => self.feed(Input::Returned(back)),
                    Notice::Answered { slot, answers } => {
                        self.feed(Input::Answered { slot, answers });
                    }
                }
            }
            self.deliver(round.messages.drain(..));
            self.submit(&mut round.submits);
            if !round.reads.is_empty() {
                self.feed(Input::Read(ReadInput::Submit(std::mem::take(&mut round.reads))));
            }
        }
    }

    fn now(&self) -> Time {
        Time::default().plus(self.started.elapsed())
    }

    fn instant(&self, time: Time) -> Instant {
        self.started + Duration::from_nanos(time.0)
    }

    fn fire_timers(&mut self) {
        let now = self.now();
        let due: Vec<_> =
            self.timers.iter().filter(|(_, at)| **at <= now).map(|(timer, _)| *timer).collect();
        for timer in due {
            // An earlier timer may have cancelled or reset this one.
            if self.timers.get(&timer).is_some_and(|at| *at <= now) {
                self.timers.remove(&timer);
                self.feed(Input::Timer(timer));
            }
        }
    }

    fn deliver(&mut self, arrived: impl Iterator<Item = PeerInput<PeerMessage>>) {
        let (mut inbound, mut permits) = (Vec::new(), Vec::new());
        for PeerInput { from, message, permit } in arrived {
            if self.parts.replica.wants(from, &message) && !self.is_other_record(&message) {
                inbound.push(Inbound { via: from, message });
                // The bytes stay counted until the message was handled.
                permits.push(permit);
            } else {
                self.parts.status.metrics.messages_unwanted.inc();
            }
        }
        if inbound.is_empty() {
            return;
        }
        self.parts.status.metrics.messages.inc_by(inbound.len() as u64);
        for verified in verify_batch(&self.parts.verifier, &self.parts.domain, inbound) {
            match verified {
                Ok(delivery) => self.feed(Input::Deliver(delivery)),
                Err(forged) => {
                    self.parts.status.metrics.messages_forged.inc();
                    let (via, signer, fault) = (forged.via, forged.signer, forged.fault);
                    warn!(%via, %signer, ?fault, code = "forged", "a message does not verify");
                }
            }
        }
    }

    /// A member asks for its own record if a peer knows the ordering group under another policy.
    fn is_other_record(&self, message: &PeerMessage) -> bool {
        let PeerMessage::Engine(message) = message else { return false };
        matches!(&message.body, Body::GroupRecord(it) if self.parts.verifier.is_of_other_epoch(it))
    }

    /// Verifies an answer of the ordering group as the peers will when it is relayed.
    fn handle_record(&mut self, message: Arc<ProvenRecord>) {
        let inbound = Inbound { via: self.parts.me, message };
        match verify_one(&self.parts.verifier, &self.parts.domain, inbound) {
            Ok(it) => self.feed(Input::FromOrderer(FromOrderer::Record(it.message))),
            Err(_) => warn!(code = "forged", "an answer of the ordering group does not verify"),
        }
    }

    fn record_view(&self, view: View, primary: Option<ReplicaId>) {
        match self.parts.replica.engine() {
            // Under load, terms end several times a second.
            Engine::Ring(ring) if !ring.follows_failed_term() => {}
            _ => self.parts.status.record_view(view, primary),
        }
    }

    /// Handles a notice of CometBFT. All replicas reject the same signatures in a block.
    fn handle_cometbft(&mut self, notice: CometBftNotice) {
        let block = match notice {
            CometBftNotice::Works(works) => {
                return self.feed(Input::FromOrderer(FromOrderer::Available(works)));
            }
            CometBftNotice::Decided(block) => block,
        };
        let via = self.parts.me;
        let inbound = block.batches.iter().flatten().cloned();
        let inbound = inbound.map(|message| Inbound { via, message }).collect();
        let verified = verify_batch(&self.parts.verifier, &self.parts.domain, inbound);
        let verified = verified.into_iter().map(|it| it.ok().map(|it| it.message));
        let commands = block_commands(&block.batches, verified);
        let invalid = commands.iter().filter(|command| command.is_none()).count();
        if invalid > 0 {
            let block = block.number;
            warn!(block, unread = invalid, code = "cometbft-junk", "skipped invalid transactions");
        }
        let block = Block { number: block.number, time: block.time, commands };
        self.feed(Input::FromOrderer(FromOrderer::Decided(block)));
    }

    /// Submits all requests together, so that they can share a batch.
    fn submit(&mut self, submits: &mut Vec<Submit>) {
        if submits.is_empty() {
            return;
        }
        let via = self.parts.me;
        let (tickets, inbound): (Vec<_>, Vec<_>) = submits
            .drain(..)
            .map(|Submit { ticket, request, refusal, since }| {
                ((ticket, refusal, since), Inbound { via, message: request })
            })
            .unzip();
        let verified = verify_batch(&self.parts.verifier, &self.parts.domain, inbound);
        let mut submissions = Vec::with_capacity(tickets.len());
        for ((ticket, refusal, since), verified) in tickets.into_iter().zip(verified) {
            match (verified, refusal) {
                (Ok(delivery), refusal)
                    if since.is_some_and(|it| {
                        self.is_uncertain(delivery.message.get(), it, refusal.as_ref())
                    }) =>
                {
                    let detail = "the request may have taken effect before the members changed";
                    let reply = Reply::Refused(CERTIFY_TIMEOUT.refusal(detail));
                    self.steps.push(Step::Release(Action::Reply { ticket, reply }));
                }
                (Ok(delivery), None) => {
                    submissions.push(Submission { ticket, request: delivery.message });
                }
                (Ok(delivery), Some(refusal)) => {
                    let reply = self.recall(delivery.message.get(), refusal);
                    self.steps.push(Step::Release(Action::Reply { ticket, reply }));
                }
                (Err(_), _) => {
                    let detail = "the request's signature is wrong";
                    let reply = Reply::Refused(Refusal::new(401, "client-signature-wrong", detail));
                    self.steps.push(Step::Release(Action::Reply { ticket, reply }));
                }
            }
        }
        self.feed(Input::Submit(submissions));
    }

    /// Whether the replay table may have forgotten an earlier attempt (rule
    /// `bounded-deduplication`). The other half of a split gets only a request that is certainly
    /// missing at the end slot (rule `resend-with-key`).
    fn is_uncertain(
        &self,
        request: &Arc<Request>,
        since: Index,
        refusal: Option<&Refusal>,
    ) -> bool {
        let Some(execution) = self.parts.replica.execution() else { return true };
        let is_missing = || {
            MembershipLine::epoch_of(self.parts.verifier.policy()) == Ok(execution.record().epoch)
                && execution.find_answer(request).is_none()
        };
        execution.is_expired(&Asked { request: request.clone(), since })
            || refusal.is_some_and(|it| it.code == GROUP_WRONG.name && !is_missing())
    }

    /// Answers a request that cannot be ordered now, with its earlier response or else the refusal.
    fn recall(&self, request: &Request, mut refusal: Refusal) -> Reply {
        if let Some(index) = self.parts.replica.find_certified_answer(request) {
            return Reply::Earlier(index);
        }
        refusal.detail.push_str(match self.parts.replica.is_running(request) {
            true => MAY_TAKE_EFFECT,
            false => quorate_gateway::NOT_TAKEN,
        });
        Reply::Refused(refusal)
    }

    /// Gives the replica one input, and passes its effects to the barrier.
    fn feed(&mut self, input: Input<Engine>) {
        let (now, clock) = (self.now(), wall_clock());
        self.parts.replica.handle(now, clock, input, &mut self.effects);
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            self.carry_out(now, effect);
        }
        self.steps.extend(self.deferred.drain(..).map(Step::Release));
        self.effects = effects;
        self.parts.barrier.pass(&mut self.steps);
        self.offer_snapshot();
    }

    /// Gives the sequencers the state that they wait for, if it is certified. Under load that holds
    /// only between two inputs of a round, so each input is followed by an attempt.
    fn offer_snapshot(&mut self) {
        if self.owes_snapshot
            && let Some(sequencers) = &self.parts.sequencers
            && let Some(snapshot) = self.parts.replica.certified_state()
        {
            self.owes_snapshot = false;
            sequencers.send(ServerInput::Snapshot(Arc::new(snapshot)));
        }
    }

    fn send(&mut self, to: To, message: PeerMessage) {
        let to = if matches!(message, PeerMessage::Approvals(_)) {
            self.approval_receivers.clone()
        } else {
            to
        };
        self.parts.filter.outgoing(to, message, &mut self.outgoing);
        for (to, message) in self.outgoing.drain(..) {
            let mut bytes = self.parts.carrier.encode(&message);
            if packing::is_repetitive(&message) {
                bytes = packing::pack(&bytes).map_or(bytes, Into::into);
            }
            self.steps.push(Step::Release(Action::Send { to, bytes }));
        }
    }

    fn carry_out(&mut self, now: Time, effect: Effect<Engine>) {
        let status = &self.parts.status;
        let action = match effect {
            Effect::Persist { slot, record } => {
                return self.steps.push(Step::Persist { slot, bytes: record.to_wire() });
            }
            Effect::Note { slot, record } => {
                return self.steps.push(Step::Note { slot, bytes: record.to_wire() });
            }
            Effect::Forget { below } => return self.steps.push(Step::Forget { below }),
            Effect::SyncLog => return self.steps.push(Step::SyncLog),
            Effect::EndEpoch(chain) => Action::EndEpoch(chain),
            Effect::Rejoined => {
                self.steps.push(Step::Rejoined);
                Action::Voting
            }
            Effect::DiskLost => {
                let reason = "the others have voted, or know another disk of this replica";
                warn!(code = "disk-lost", reason, "the disk was lost; this replica must rejoin");
                Action::DiskLost
            }
            Effect::Send { to, message } => return self.send(to, message),
            Effect::Timer { timer, after } => {
                match after {
                    Some(after) => self.timers.insert(timer, now.plus(after)),
                    None => self.timers.remove(&timer),
                };
                return;
            }
            Effect::View { view, primary } => return self.record_view(view, primary),
            Effect::Accuse(accusation) => return status.record_accusation(&accusation),
            Effect::Ready(ready) => return status.set_works(ready),
            Effect::Compared { slot, replica, comparison } => {
                return status.record_response(slot, replica, comparison);
            }
            Effect::Append { from, items } => {
                status.executed(from, items.len() as u64, self.instant(now));
                Action::Append { from, items }
            }
            Effect::Truncate { size } => Action::Truncate { size },
            Effect::Certify(certificate) => {
                status.certified(&certificate);
                Action::Certify(certificate)
            }
            Effect::Snapshot(snapshot) => Action::Snapshot(snapshot),
            Effect::Attest(request) => Action::Attest(request),
            Effect::SendPage { to, request } => Action::SendPage { to, request },
            Effect::Seal { size, signatures } => Action::Seal { size, signatures },
            Effect::ReadCalls { id, size, calls } => Action::ReadCalls { id, size, calls },
            Effect::Call { slot, calls } => Action::Call { slot, calls },
            Effect::CallAhead(hint) => Action::CallAhead(hint),
            Effect::Resume { slot, may_execute } => Action::Resume { slot, may_execute },
            Effect::Agreed { slot, matched } => {
                let kept_up = matched.into_iter().all(|is_match| is_match);
                let agreed = Action::Agreed { slot, kept_up };
                if !kept_up {
                    // The host then reads the log's entries, which a later effect appends.
                    return self.deferred.push(agreed);
                }
                // This must precede the append, or the host would read the outcome from the log.
                agreed
            }
            Effect::Reply { ticket, reply } => Action::Reply { ticket, reply },
            Effect::Halt(reason) => Action::Halt(reason),
            Effect::ToOrderer(command) => Action::ToOrderer(command),
        };
        self.steps.push(Step::Release(action));
    }
}

/// Returns the command at each position of a block. `None` in `parsed` is junk, and `verified` has
/// one result for each of the other positions.
///
/// Junk also takes a result, so `[junk, A, B]` yields `[None, B, None]` and drops `A`. This must
/// stay: released replicas do the same, and all replicas must read a block identically during a
/// rolling upgrade and a replay. Only a Byzantine proposer puts junk into a block, and it could
/// omit `A` anyway.
fn block_commands<P, V>(
    parsed: &[Option<P>],
    mut verified: impl Iterator<Item = Option<V>>,
) -> Vec<Option<V>> {
    parsed.iter().map(|batch| batch.as_ref().and(verified.next().flatten())).collect()
}

#[cfg(test)]
mod tests {
    use super::block_commands;

    /// Reads a block in which `-` is junk and `x` has a wrong signature. `-` in the result is no
    /// command.
    fn read(block: &str) -> String {
        let parsed: Vec<_> = block.chars().map(|it| (it != '-').then_some(it)).collect();
        let verified = parsed.iter().flatten().map(|it| (*it != 'x').then_some(*it));
        block_commands(&parsed, verified).into_iter().map(|it| it.unwrap_or('-')).collect()
    }

    #[test]
    fn a_block_with_junk_is_read_as_released_replicas_read_it() {
        assert_eq!(read("AB"), "AB");
        assert_eq!(read("AxB"), "A-B");
        assert_eq!(read("AB-"), "AB-");
        assert_eq!(read("-AB"), "-B-");
        assert_eq!(read("A-BC"), "A-C-");
        assert_eq!(read("--ABC"), "--C--");
    }
}
