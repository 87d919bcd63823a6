//! Answers reads without ordering them.
//!
//! The gateway's replica names one slot. All replicas answer a batch of reads from the state after
//! exactly that slot, and sign once. If anything goes wrong, the gateway orders the reads. Nothing
//! here is persisted.
//!
//! | file | holds |
//! |---|---|
//! | `message` | inputs and messages |
//! | `ask` | forms batches of one kind, and repeats or gives them up |
//! | `collect` | counts the replies to one batch, and writes its proofs |
//! | `answer` | holds the batches of all replicas until their slots |

mod answer;
mod ask;
mod budget;
mod collect;
mod message;

pub use answer::{PROBE_PATH, is_start_probe, probe};
pub use message::{ReadBatch, ReadInput, ReadMessage, ReadReply, ReadSubmission};

use crate::{
    config::Config,
    message::Message,
    pipeline::{Facts, log::Log},
    port::{Effect, Effects, Reply, Timer},
};
use answer::{Answerer, DueBatch};
use ask::{Asker, Slots};
use collect::OwnAnswers;
use quorate_proof::{Frontier, Policy, ReadQuorum, leaf_hash, read::ReadStatement};
use quorate_protocol::{Protocol, To};
use quorate_types::{Digest, Moment, QueueUsage, ReplicaId, Request, Response, Slot, Time};
use std::{sync::Arc, time::Duration};

/// Once a batch's bodies have this many bytes, its other reads are ordered.
pub const BODIES_BYTES_MAX: usize = 4 << 20;

/// Once an instance has worked on one call or slot for so long, reads do not wait for it.
pub const SLOW_CALL: Duration = Duration::from_millis(250);

/// The bounds of a batch, and how many batches of each kind a replica has in flight.
const READS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;
const IN_FLIGHT_MAX: usize = 2;

/// Whether a request may skip ordering. A captured signature could otherwise fetch newer data.
#[must_use]
pub fn is_eligible(request: &Request) -> bool {
    matches!(request.method.as_str(), "GET" | "HEAD")
        && request.body.is_empty()
        && request.signature.is_none()
}

/// How long a read may take, with this base timeout of requests.
fn timeout(config: &Config, base: Duration) -> Duration {
    (base / 2).saturating_add(config.limits.read_call_timeout)
}

pub(crate) struct Reads {
    config: Arc<Config>,
    /// `None` on a chain whose reads are all ordered.
    quorum: Option<ReadQuorum>,
    /// One for `after` and one for `current`, so that neither waits for the other.
    askers: [Asker; 2],
    answerer: Answerer,
    budget: budget::ReadBudget,
    /// The slot on which the instance works, and when that counts as slow.
    working: Option<(Slot, Time)>,
    wake_at: Option<Time>,
}

impl Reads {
    pub(crate) fn new(config: Arc<Config>, policy: &Policy) -> Self {
        Self {
            quorum: ReadQuorum::of(policy),
            askers: [false, true].map(|is_current| Asker::new(config.clone(), is_current)),
            answerer: Answerer::new(config.clone()),
            budget: Default::default(),
            working: None,
            wake_at: None,
            config,
        }
    }

    pub(crate) fn start(&mut self, nonce: &Digest) {
        self.answerer.start(nonce);
    }

    /// Takes the base timeout that the distance has raised.
    pub(crate) fn set_timeout(&mut self, base: Duration) {
        self.answerer.timeout = timeout(&self.config, base);
        for asker in &mut self.askers {
            asker.timeout = self.answerer.timeout;
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.answerer.is_idle() && self.askers.iter().all(Asker::is_idle)
    }

    pub(crate) fn submit<P: Protocol>(
        &mut self,
        now: Time,
        reads: Vec<ReadSubmission>,
        out: &mut Effects<P>,
    ) {
        for read in reads {
            let ticket = read.ticket;
            let asker = &mut self.askers[usize::from(read.kind.is_current())];
            if !(self.quorum.is_some()
                && self.answerer.admits(&read.request)
                && asker.add(now, read))
            {
                out.push(Effect::Reply { ticket, reply: Reply::NotRead });
            }
        }
    }

    pub(crate) fn on_message<P: Protocol>(
        &mut self,
        at: Moment,
        from: ReplicaId,
        message: ReadMessage,
        facts: Facts<'_>,
        out: &mut Effects<P>,
    ) {
        match message {
            ReadMessage::Ask(batch) => {
                let id = batch.id;
                let votes = facts.votes && self.quorum.is_some();
                if !self.budget.has_room(at.now, from) && from != self.config.me {
                    return self.reply(from, id, ReadReply::Unavailable, out);
                }
                if let Err(refusal) = self.answerer.hold(at, from, batch, Facts { votes, ..facts })
                {
                    self.reply(from, id, refusal, out);
                }
            }
            ReadMessage::Reply(id, reply) => {
                self.askers[Asker::kind_of(id)].on_reply(from, id, reply)
            }
        }
    }

    pub(crate) fn on_answered(&mut self, id: u64, answers: Vec<Option<Response>>) {
        self.answerer.on_answered(id, answers);
    }

    fn reply<P: Protocol>(
        &mut self,
        to: ReplicaId,
        id: u64,
        reply: ReadReply,
        out: &mut Effects<P>,
    ) {
        if to == self.config.me {
            return self.askers[Asker::kind_of(id)].on_reply(to, id, reply);
        }
        out.push(Effect::Send {
            to: To::One(to),
            message: Message::Read(ReadMessage::Reply(id, reply)),
        });
    }

    /// Finishes and sends batches. Returns a request that this replica has to order for itself.
    /// `working` is the slot that its instance has not answered yet.
    pub(crate) fn poll<P: Protocol>(
        &mut self,
        at: Moment,
        proposed: Slot,
        working: Option<Slot>,
        facts: Facts<'_>,
        out: &mut Effects<P>,
    ) -> Option<Arc<Request>> {
        for (to, id, refusal) in self.answerer.take_missed(at.now, facts.log) {
            self.reply(to, id, refusal, out);
        }
        let decided = facts.log.decided().last_key_value().map_or(Slot(0), |it| *it.0);
        let newest = proposed.max(decided).max(facts.log.executed());
        let known = self.working.filter(|(slot, _slow_at)| Some(*slot) == working);
        self.working = known.or(working.map(|slot| (slot, at.now.plus(SLOW_CALL))));
        let slow_at = self.working.map(|(_slot, slow_at)| slow_at);
        let is_slow = slow_at.is_some_and(|slow_at| slow_at <= at.now);
        let slots = Slots { newest, earlier: is_slow.then(|| facts.log.executed()) };
        for kind in 0..self.askers.len() {
            while let Some(batch) =
                self.askers[kind].poll(at, slots, self.quorum.as_ref()?, facts, out)
            {
                self.on_message(at, self.config.me, ReadMessage::Ask(batch), facts, out);
            }
        }
        if let Some(next) =
            self.askers.iter().filter_map(|it| it.next_deadline(at.now, slow_at)).min()
            && self.wake_at.is_none_or(|it| it <= at.now || next < it)
        {
            self.wake_at = Some(next);
            out.push(Effect::Timer { timer: Timer::Read, after: Some(next.since(at.now)) });
        }
        self.answerer.take_probe(at.now, facts.log)
    }

    /// Returns a batch that can be answered now, with the answers of the read instance, if any.
    pub(crate) fn take_due<P: Protocol>(
        &mut self,
        log: &Log,
        out: &mut Effects<P>,
    ) -> Option<(DueBatch, Vec<Option<Response>>)> {
        self.answerer.take_due(log, out)
    }

    /// Signs the results of a batch, and sends their digests to the replica that asked.
    pub(crate) fn answer<P: Protocol>(
        &mut self,
        batch: &DueBatch,
        results: Vec<Option<(Response, Digest)>>,
        log: &Log,
        out: &mut Effects<P>,
    ) {
        let DueBatch { from, id, is_current, facts, .. } = *batch;
        self.budget.charge(from, results.iter().flatten().map(|it| it.0.body.len()).sum());
        if results.iter().all(Option::is_none) {
            return self.reply(from, id, ReadReply::Unavailable, out);
        }
        let Some(quorum) = self.quorum.as_ref() else {
            return self.reply(from, id, ReadReply::Unavailable, out);
        };
        let digests: Vec<_> =
            results.iter().map(|it| it.as_ref().map_or(Digest::ZERO, |it| it.1)).collect();
        let leaves = digests.iter().map(|it| leaf_hash(&it.0));
        let mut tree = Frontier::new();
        let paths = if from == self.config.me {
            Some(tree.append(&leaves.collect::<Vec<_>>()))
        } else {
            leaves.for_each(|it| tree.push(it));
            None
        };
        let statement = ReadStatement {
            is_current,
            replicas: quorum.replicas(),
            facts,
            reads: tree.size(),
            root: tree.root(),
        };
        if let Some(paths) = paths {
            self.askers[Asker::kind_of(id)]
                .on_own_answers(id, OwnAnswers { statement, results, paths });
        }
        self.reply(
            from,
            id,
            ReadReply::Signed(digests, log.certifier().sign_read(&statement)),
            out,
        );
    }

    pub(crate) fn queue_usage(&self) -> impl Iterator<Item = QueueUsage> {
        self.askers.iter().map(Asker::queue_usage).chain([self.answerer.queue_usage()])
    }

    pub(crate) fn check_invariants(&self) {
        self.askers.iter().for_each(Asker::check_invariants);
        self.answerer.check_invariants();
    }
}
