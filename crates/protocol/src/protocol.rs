//! The interface that every ordering engine implements.
//!
//! # The contract
//!
//! An engine is a deterministic function of its state, the time and one input. It performs no I/O,
//! reads no clock and draws no random numbers. It writes what it wants done into an [`Outbox`].
//!
//! - Local time never decreases, but the wall clock may jump. The same inputs give the same
//!   effects, so a recorded input log reproduces a bug. An engine that needs randomness takes a
//!   seed in its constructor.
//! - The driver carries out effects in order, and **nothing after an [`Effect::Persist`] leaves
//!   before the record is durable**. It keeps handling inputs during an fsync. Their effects queue
//!   up, and one fsync serves them all. A batch costs a replica at most two barriers.
//! - Only the verify stage makes a [`Verified`] message. It asks [`Protocol::wants`] first, so it
//!   skips votes that are no longer needed. It checks signatures in batches, finds an invalid one
//!   by bisection, and accuses its sender.
//! - The replica answers [`Effect::Judge`] at any later time, with an [`Input::Verdict`] for the
//!   same instance, slot, view and digest. The engine ignores a stale verdict. It also has its own
//!   proposals and repeated proposals judged.
//! - An engine may consist of several protocol instances. Its slots are those of the log. An input
//!   or effect about a slot of another instance names that instance.
//! - [`Effect::Commit`] comes once per slot, in slot order, without gaps. After [`Input::Start`] an
//!   engine emits `Judge` and `Commit` again for what it knows above the stable slot.
//! - [`Input::Stable`] moves the window; an engine has no checkpoint messages. It keeps one window
//!   below the stable slot for lagging replicas.
//! - The replica handles a lost disk: it does not start the engine until it may vote again.
//! - [`Effect::Room`] is back-pressure: it says how many more commands the engine takes now. The
//!   engine returns a command as [`Effect::Returned`] if it has no room or does not lead.
//! - If an engine sees its own signature on something that its records lack, somebody has rolled
//!   the records back. The engine accuses its own replica and stops.
//! - An engine may leave the ordering to a program beside the replica ([`crate::orderer`]). It
//!   sends requests as effects, and receives decisions as inputs.
//! - No input from a peer causes a panic. A malformed one produces [`Effect::Accuse`] or nothing.
//!
//! # Rule `persist-before-sending`
//!
//! No effect after a `Persist` is carried out before that record is durable. So a restarted replica
//! never contradicts a vote that it sent.
//!
//! # Rule `timely-proposals`
//!
//! A backup does not vote for a new proposal whose time is far from its clock. It suspects the
//! primary only if the slot stays undecided, because a correct proposal can arrive late too.

use crate::orderer::{FromOrderer, ToOrderer};
use quorate_crypto::{
    Claims, Verified,
    counter::{CertifyRequest, CounterCertificate, CounterError},
};
use quorate_types::{Digest, Moment, ReplicaId, SiteId, Slot, StableCertificate, View, Wire};
use std::{fmt::Debug, sync::Arc, time::Duration};

/// A deterministic state machine without I/O, which one replica runs. The documentation of
/// [`crate::protocol`] states its contract.
pub trait Protocol: Sized {
    /// The commands that it orders.
    type Command: Wire + Claims + Clone + Debug + Eq;
    /// The messages that replicas exchange.
    type Message: Wire + Claims + Clone + Debug + Eq;
    /// The records that it persists.
    type Record: Wire + Clone + Debug + Eq;
    /// The names of its timers.
    type Timer: Copy + Ord + Debug;

    /// Whether the message is worth verifying. This is cheap, changes nothing, and runs before any
    /// signature check. `from` is the peer on the authenticated link.
    fn wants(&self, from: ReplicaId, message: &Self::Message) -> bool;

    /// The highest slot for which a proposal has arrived. It affects only the speed of reads.
    fn highest_proposed(&self) -> Slot {
        Slot(0)
    }

    /// Whether the replica itself votes on the order. If not, a lost disk has lost no votes.
    fn votes(&self) -> bool {
        true
    }

    /// The highest slot that another group has provably ordered. It affects only the status.
    fn highest_ordered(&self) -> Slot {
        Slot(0)
    }

    /// Advances by one input. Effects are carried out in the order in which they are pushed.
    fn handle(&mut self, at: Moment, input: Input<Self>, out: &mut Outbox<Self>);
}

/// Everything that can happen to an engine.
#[derive(Clone, Debug)]
pub enum Input<P: Protocol> {
    /// The process has started.
    Start {
        /// What [`Effect::Persist`] and [`Effect::Note`] wrote, oldest first.
        records: Vec<P::Record>,
        /// The slot of the replica's own state. `Commit` resumes right after it.
        stable: Stable,
    },
    /// A verified message arrived.
    Message {
        /// The replica that signed it.
        signer: ReplicaId,
        /// The peer that delivered it. That is not the signer if the message was relayed.
        via: ReplicaId,
        /// The message.
        message: Verified<P::Message>,
    },
    /// A timer fired. A timer that was disarmed or armed again in between does not fire.
    Timer(P::Timer),
    /// Order this command. The engine returns it unless this replica leads and has room.
    Propose(P::Command),
    /// The answer to [`Effect::Judge`].
    Verdict {
        /// The protocol instance. Instance 0 orders the log.
        instance: u32,
        /// The slot judged.
        slot: Slot,
        /// The view in which it was proposed.
        view: View,
        /// The proposal's digest.
        digest: Digest,
        /// The replica's verdict.
        verdict: Verdict,
    },
    /// The answer to [`Effect::Attest`].
    Attested {
        /// The request.
        request: CertifyRequest,
        /// The counter's answer.
        answer: Result<CounterCertificate, CounterError>,
    },
    /// A quorum holds the state after this slot.
    Stable(Stable),
    /// The replica's state was replaced by that of a stable slot above its own.
    Installed(Stable),
    /// The replica's requests have timed out at their proposer.
    Suspect,
    /// The primary of the order has failed to propose something that is not a client's request.
    SuspectPrimary,
    /// The replica has waited too long for the certificates or outcome reports of another site.
    Missed(SiteId),
    /// The replicas are this far apart, which may raise the view timeout. It has no effects, and
    /// may come before [`Input::Start`].
    RoundTrip(Duration),
    /// The link to this peer has returned, and may have lost messages.
    Reconnected(ReplicaId),
    /// Leave for this view, if it is higher than the current one.
    Change {
        /// The view to enter.
        to: View,
    },
    /// If this replica leads, fill all slots through this one, with no-ops where nothing waits.
    Fill {
        /// The last slot to fill.
        through: Slot,
    },
    /// Write the records of all slots from this one on again, and then [`Effect::Forget`] the
    /// others. Otherwise the old records of an idle instance would keep the whole vote log from
    /// shrinking.
    Renew {
        /// The lowest slot still needed.
        below: Slot,
    },
    /// A message from the program that orders for this engine.
    FromOrderer(FromOrderer<P::Command>),
}

/// Whether an engine may vote for a proposal.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Verdict {
    /// The engine may vote for it.
    Accepted,
    /// No correct primary proposes this. The engine does not vote for it, and suspects the primary.
    Refused,
    /// The proposal's time is too far from this replica's clock, so the engine does not vote for
    /// it. A correct primary's proposal can also arrive late, so the engine suspects the primary
    /// only if the slot stays open. See rule `timely-proposals`.
    Untimely,
}

/// A slot at which a quorum's state is certified. Genesis, slot 0, is stable by definition.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Stable {
    /// The slot.
    pub slot: Slot,
    /// Its certificate. Only genesis has none.
    pub certificate: Option<Arc<StableCertificate>>,
}

impl Stable {
    /// Slot 0, which needs no certificate.
    #[must_use]
    pub fn genesis() -> Self {
        Self { slot: Slot(0), certificate: None }
    }

    /// The slot that a checked certificate proves.
    #[must_use]
    pub fn certified(certificate: Arc<StableCertificate>) -> Self {
        Self { slot: certificate.slot(), certificate: Some(certificate) }
    }

    /// The stable slot of one protocol instance, if the certificate names that instance.
    #[must_use]
    pub fn of(certificate: Arc<StableCertificate>, instance: u32) -> Option<Self> {
        Some(Self { slot: certificate.position(instance)?, certificate: Some(certificate) })
    }
}

/// Everything that an engine can ask for.
#[derive(Clone, Debug)]
pub enum Effect<P: Protocol> {
    /// Make the record durable before carrying out any later effect
    /// (rule `persist-before-sending`).
    Persist {
        /// The slot that the record is about, or `None` for a record about views. The engine
        /// persists those again right after each [`Effect::Forget`].
        slot: Option<Slot>,
        /// The record.
        record: P::Record,
    },
    /// Write the record in order, but delay nothing for it. It becomes durable with the next
    /// [`Effect::Persist`], and a crash before that may lose it.
    Note {
        /// The slot that the record is about, as in [`Effect::Persist`].
        slot: Option<Slot>,
        /// The record.
        record: P::Record,
    },
    /// The engine no longer needs the records of slots below this one, nor the slotless records
    /// written so far. The replica decides when to drop them, and passes whatever it still has to
    /// [`Input::Start`]. This comes once per half window and after a state transfer, even if
    /// nothing can be dropped, because the replica then syncs its log.
    Forget {
        /// The lowest slot still needed.
        below: Slot,
    },
    /// Send a message to peers, never to this replica.
    Send {
        /// The recipients.
        to: To,
        /// The message.
        message: P::Message,
    },
    /// Ask this replica's trusted counter for a certificate. The answers come in order, as
    /// [`Input::Attested`]. Like every effect, this waits for the records before it.
    Attest(CertifyRequest),
    /// Arm or disarm a timer. This replaces its earlier setting.
    Timer {
        /// The timer.
        timer: P::Timer,
        /// When it fires, from now; `None` disarms.
        after: Option<Duration>,
    },
    /// A well-formed proposal: may the engine vote for it?
    Judge {
        /// The protocol instance. Instance 0 orders the log.
        instance: u32,
        /// Its slot.
        slot: Slot,
        /// The view in which it was proposed.
        view: View,
        /// Its digest.
        digest: Digest,
        /// The command; `None` is a no-op.
        proposal: Option<Arc<P::Command>>,
        /// Whether the proposal is new in this view. A proposal from an earlier view keeps its
        /// time, and is exempt from the clock check.
        fresh: bool,
    },
    /// Could a correct replica have voted for this proposal, now or earlier? It comes from a single
    /// replica's view-change message. The replica answers at once with an [`Input::Verdict`], and
    /// the engine may ask again.
    Vet {
        /// The protocol instance.
        instance: u32,
        /// Its slot.
        slot: Slot,
        /// The view that would take it over.
        view: View,
        /// Its digest.
        digest: Digest,
        /// The command; `None` is a no-op.
        proposal: Option<Arc<P::Command>>,
    },
    /// The command is decided.
    Commit {
        /// Its slot.
        slot: Slot,
        /// Its digest.
        digest: Digest,
        /// The command; `None` is a no-op.
        command: Option<Arc<P::Command>>,
        /// The engine's replicated state after this slot, if it has any. It is certified with the
        /// rest of the state, and follows the last entry of a certificate.
        state: Arc<str>,
        /// Whether the slot may hold a proposal of this replica, which then has one fewer in
        /// progress.
        own: bool,
    },
    /// This replica works in a view, led by `primary`.
    Enter {
        /// The view.
        view: View,
        /// Its leader.
        primary: ReplicaId,
        /// The replica that takes this one's requests: the primary or, with lanes, normally this
        /// replica.
        proposer: ReplicaId,
    },
    /// This replica left its view, or gave up waiting for one, and waits for a higher one.
    Leave {
        /// The view that it waits for.
        to: View,
        /// The replica that takes this one's requests meanwhile, if any.
        proposer: Option<ReplicaId>,
    },
    /// How many more commands the engine would take now; 0 unless this replica proposes.
    Room(u32),
    /// The representatives have changed. Each pair names this site's, and that of another site.
    Representatives(Arc<[(ReplicaId, ReplicaId)]>),
    /// A proposed command that will not be ordered by this proposal. Propose it again later.
    Returned(P::Command),
    /// Others are so far ahead that only a state transfer helps.
    Behind {
        /// Their stable slot.
        stable: Stable,
    },
    /// A peer provably broke the protocol.
    Accuse(Accusation),
    /// Send a request to the program that orders for this engine.
    ToOrderer(ToOrderer<P::Command>),
    /// Stop the replica, for this reason.
    Halt(&'static str),
}

/// An accusation against a replica, with its evidence.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Accusation {
    /// The accused replica.
    pub replica: ReplicaId,
    /// The reason, as a fixed word such as `equivocation`, `double-vote`, `malformed` or `forged`.
    pub charge: &'static str,
    /// Signed messages in wire form that convince a third party. This is empty if the accusation
    /// rests only on an authenticated link.
    pub evidence: Vec<Vec<u8>>,
}

/// Destinations of a message, relative to the committee of the engine that sends.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum To {
    /// All other replicas.
    All,
    /// The other replicas in a group.
    Group(Arc<[ReplicaId]>),
    /// A single replica.
    One(ReplicaId),
}

/// Effects in the order in which they were pushed.
#[derive(Clone, Debug)]
pub struct Outbox<P: Protocol>(Vec<Effect<P>>);

impl To {
    /// The other members of a replica's site. Without sites, these are all other replicas.
    #[must_use]
    pub fn site_of(me: ReplicaId, committee: quorate_types::Committee) -> Self {
        if !committee.has_sites() {
            return Self::All;
        }
        Self::Group(committee.members_of(committee.site_of(me)).filter(|it| *it != me).collect())
    }
}

impl<P: Protocol> Default for Outbox<P> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<P: Protocol> Outbox<P> {
    /// An empty outbox.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an effect.
    pub fn push(&mut self, effect: Effect<P>) {
        self.0.push(effect);
    }

    /// Adds several effects.
    pub fn extend(&mut self, effects: impl IntoIterator<Item = Effect<P>>) {
        self.0.extend(effects);
    }

    /// Adds a [`Effect::Send`].
    pub fn send(&mut self, to: To, message: P::Message) {
        self.push(Effect::Send { to, message });
    }

    /// Takes all effects out, in order.
    pub fn drain(&mut self) -> std::vec::Drain<'_, Effect<P>> {
        self.0.drain(..)
    }

    /// The effects so far.
    #[must_use]
    pub fn effects(&self) -> &[Effect<P>] {
        &self.0
    }
}

impl<P: Protocol> Input<P> {
    /// Converts the input for an engine with other records and timers. Returns `None` for a timer
    /// that the other engine lacks.
    pub fn map<Q: Protocol<Command = P::Command, Message = P::Message>>(
        self,
        record: impl Fn(P::Record) -> Q::Record,
        timer: impl Fn(P::Timer) -> Option<Q::Timer>,
    ) -> Option<Input<Q>> {
        Some(match self {
            Self::Start { records, stable } => {
                Input::Start { records: records.into_iter().map(record).collect(), stable }
            }
            Self::Message { signer, via, message } => Input::Message { signer, via, message },
            Self::Timer(of) => Input::Timer(timer(of)?),
            Self::Propose(command) => Input::Propose(command),
            Self::Verdict { instance, slot, view, digest, verdict } => {
                Input::Verdict { instance, slot, view, digest, verdict }
            }
            Self::Attested { request, answer } => Input::Attested { request, answer },
            Self::Stable(stable) => Input::Stable(stable),
            Self::Installed(stable) => Input::Installed(stable),
            Self::Suspect => Input::Suspect,
            Self::SuspectPrimary => Input::SuspectPrimary,
            Self::Missed(site) => Input::Missed(site),
            Self::RoundTrip(round_trip) => Input::RoundTrip(round_trip),
            Self::Reconnected(peer) => Input::Reconnected(peer),
            Self::Change { to } => Input::Change { to },
            Self::Fill { through } => Input::Fill { through },
            Self::Renew { below } => Input::Renew { below },
            Self::FromOrderer(output) => Input::FromOrderer(output),
        })
    }
}

impl<P: Protocol> Effect<P> {
    /// Converts the effect for an engine with other records and timers.
    pub fn map<Q: Protocol<Command = P::Command, Message = P::Message>>(
        self,
        record: impl Fn(P::Record) -> Q::Record,
        timer: impl Fn(P::Timer) -> Q::Timer,
    ) -> Effect<Q> {
        match self {
            Self::Persist { slot, record: it } => Effect::Persist { slot, record: record(it) },
            Self::Note { slot, record: it } => Effect::Note { slot, record: record(it) },
            Self::Forget { below } => Effect::Forget { below },
            Self::Send { to, message } => Effect::Send { to, message },
            Self::Attest(request) => Effect::Attest(request),
            Self::Timer { timer: it, after } => Effect::Timer { timer: timer(it), after },
            Self::Judge { instance, slot, view, digest, proposal, fresh } => {
                Effect::Judge { instance, slot, view, digest, proposal, fresh }
            }
            Self::Vet { instance, slot, view, digest, proposal } => {
                Effect::Vet { instance, slot, view, digest, proposal }
            }
            Self::Commit { slot, digest, command, state, own } => {
                Effect::Commit { slot, digest, command, state, own }
            }
            Self::Enter { view, primary, proposer } => Effect::Enter { view, primary, proposer },
            Self::Leave { to, proposer } => Effect::Leave { to, proposer },
            Self::Representatives(pairs) => Effect::Representatives(pairs),
            Self::Room(room) => Effect::Room(room),
            Self::Returned(command) => Effect::Returned(command),
            Self::Behind { stable } => Effect::Behind { stable },
            Self::Accuse(accusation) => Effect::Accuse(accusation),
            Self::ToOrderer(asked) => Effect::ToOrderer(asked),
            Self::Halt(reason) => Effect::Halt(reason),
        }
    }
}
