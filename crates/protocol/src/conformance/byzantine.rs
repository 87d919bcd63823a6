//! Wraps a correct engine to make its replica Byzantine. The behaviour can change while it runs.
//!
//! | behaviour | what peers see |
//! |---|---|
//! | [`Behaviour::Equivocate`] | the two halves of the committee get conflicting messages |
//! | [`Behaviour::Mute`] | nothing |
//! | [`Behaviour::Delay`] | every message, late |
//! | [`Behaviour::Corrupt`] | messages with changed bytes, such as invalid signatures or other slots |
//! | [`Behaviour::Withhold`] | the named replicas get nothing, and all others get everything |

use crate::{Effect, Input, Outbox, Protocol, To, adversary::Equivocates};
use quorate_types::{Committee, Moment, ReplicaId, Time, Wire};
use std::{collections::VecDeque, sync::Arc, time::Duration};

/// What a Byzantine replica does.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Behaviour {
    /// Sends conflicting messages to the lower and the upper half of the committee.
    Equivocate,
    /// Sends nothing.
    Mute,
    /// Sends everything this much later.
    Delay(Duration),
    /// Changes one byte in one of this many messages.
    Corrupt(u32),
    /// Sends nothing to these replicas.
    Withhold(Arc<[ReplicaId]>),
}

/// An engine with an optional Byzantine behaviour.
#[derive(Debug)]
pub struct Byzantine<P: Protocol> {
    engine: P,
    me: ReplicaId,
    committee: Committee,
    behaviour: Option<Behaviour>,
    delayed: VecDeque<(Time, To, P::Message)>,
    sent: u64,
}

/// The timers of the wrapper.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Timer<T> {
    /// A timer of the engine.
    Engine(T),
    /// Delayed messages are due.
    Release,
}

impl<P: Equivocates> Byzantine<P> {
    /// Wraps an engine. It follows the protocol until [`Self::set`] gives it a behaviour.
    #[must_use]
    pub fn new(engine: P, me: ReplicaId, committee: Committee) -> Self {
        Self { engine, me, committee, behaviour: None, delayed: VecDeque::new(), sent: 0 }
    }

    /// Sets the behaviour. With `None` the engine follows the protocol again.
    pub fn set(&mut self, behaviour: Option<Behaviour>) {
        self.behaviour = behaviour;
    }

    /// The wrapped engine.
    #[must_use]
    pub fn engine(&self) -> &P {
        &self.engine
    }

    fn receivers(&self, to: &To) -> Vec<ReplicaId> {
        let all: Vec<ReplicaId> = match to {
            To::All => self.committee.replicas().collect(),
            To::Group(group) => group.to_vec(),
            To::One(replica) => vec![*replica],
        };
        all.into_iter().filter(|replica| *replica != self.me).collect()
    }

    fn send(&mut self, now: Time, to: To, message: P::Message, out: &mut Outbox<Self>) {
        self.sent = self.sent.wrapping_add(1);
        match self.behaviour.clone() {
            None => out.send(to, message),
            Some(Behaviour::Mute) => {}
            Some(Behaviour::Delay(by)) => {
                if self.delayed.is_empty() {
                    out.push(Effect::Timer { timer: Timer::Release, after: Some(by) });
                }
                self.delayed.push_back((now.plus(by), to, message));
            }
            Some(Behaviour::Corrupt(one_of)) => {
                let turn = self.sent.checked_rem(u64::from(one_of)) == Some(0);
                let corrupt = turn.then(|| corrupted(&message, self.sent)).flatten();
                out.send(to, corrupt.unwrap_or(message));
            }
            Some(Behaviour::Withhold(from)) => {
                let group = self.receivers(&to);
                let group = group.into_iter().filter(|replica| !from.contains(replica));
                out.send(To::Group(group.collect()), message);
            }
            Some(Behaviour::Equivocate) => match self.engine.contradiction(&message) {
                None => out.send(to, message),
                Some(other) => {
                    let half = self.committee.member_at(
                        self.committee.site_of(self.me),
                        self.committee.site().n() as u64 / 2,
                    );
                    let receivers = self.receivers(&to);
                    let (low, high): (Vec<_>, Vec<_>) =
                        receivers.into_iter().partition(|replica| *replica < half);
                    out.send(To::Group(low.into()), message);
                    out.send(To::Group(high.into()), other);
                }
            },
        }
    }

    fn release(&mut self, now: Time, out: &mut Outbox<Self>) {
        while let Some((at, to, message)) = self.delayed.pop_front() {
            if at > now {
                let after = Some(at.since(now));
                self.delayed.push_front((at, to, message));
                out.push(Effect::Timer { timer: Timer::Release, after });
                return;
            }
            out.send(to, message);
        }
    }

    fn wrap_effect(&mut self, now: Time, effect: Effect<P>, out: &mut Outbox<Self>) {
        match effect {
            Effect::Send { to, message } => self.send(now, to, message, out),
            other => out.push(other.map(|record| record, Timer::Engine)),
        }
    }
}

/// The message with one byte changed, if that still decodes.
fn corrupted<M: Wire>(message: &M, salt: u64) -> Option<M> {
    let mut bytes = message.to_wire();
    let length = u64::try_from(bytes.len()).ok()?;
    let at = usize::try_from(salt.wrapping_mul(0x9e37_79b9_7f4a_7c15).checked_rem(length)?).ok()?;
    let byte = bytes.get_mut(at)?;
    *byte ^= 1 << (salt % 8);
    M::from_wire(&bytes, bytes.len()).ok()
}

impl<P: Equivocates> Protocol for Byzantine<P> {
    type Command = P::Command;
    type Message = P::Message;
    type Record = P::Record;
    type Timer = Timer<P::Timer>;

    fn wants(&self, from: ReplicaId, message: &P::Message) -> bool {
        self.engine.wants(from, message)
    }

    fn handle(&mut self, at: Moment, input: Input<Self>, out: &mut Outbox<Self>) {
        let now = at.now;
        if matches!(input, Input::Timer(Timer::Release)) {
            return self.release(now, out);
        }
        let timer = |timer| match timer {
            Timer::Engine(timer) => Some(timer),
            Timer::Release => None,
        };
        let Some(input) = input.map(|record| record, timer) else { return };
        let mut inner = Outbox::new();
        self.engine.handle(at, input, &mut inner);
        for effect in inner.drain() {
            self.wrap_effect(now, effect, out);
        }
    }
}
