//! The checks of determinism, restarts and invalid input.

use super::{Conditions, Engine, Network, Random, Subject};
use crate::{Effect, Input, Outbox, Protocol, Stable, Verdict};
use quorate_crypto::Delivery;
use quorate_types::{Digest, ReplicaId, Time};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

const LONG: Duration = Duration::from_secs(120);

/// Runs a cluster under load on a lossy network, while a primary crashes and returns.
fn run_with_faults<S: Subject>(subject: S, seed: u64) -> Network<S> {
    let mut network = Network::new(subject, seed, Conditions::RELIABLE);
    network.record(network.subject.recorded());
    network.submit(0..8);
    network.run_for(Duration::from_millis(100));
    network.conditions = Conditions::LOSSY;
    network.submit(8..14);
    network.run_for(Duration::from_millis(200));
    network.crash(ReplicaId(0));
    network.submit(14..20);
    network.run_for(Duration::from_secs(6));
    network.start(ReplicaId(0));
    network.conditions = Conditions::RELIABLE;
    let done = network.run_until(LONG, |it| it.is_served() && it.is_caught_up());
    assert!(done, "seed {seed}: the cluster is stuck");
    network
}

/// Checks that the same inputs give the same effects.
///
/// # Panics
/// If the check fails.
pub fn is_deterministic<S: Subject>(subject: &S, seed: u64) {
    let [first, second] = [(); 2].map(|()| run_with_faults(subject.clone(), seed));
    assert_eq!(first.trace, second.trace, "seed {seed}: two runs differ");
    assert_eq!(first.sent_by_kind, second.sent_by_kind);
}

/// One output of a replica.
#[derive(Clone, Debug)]
pub(super) enum Output<P: Protocol> {
    /// The replica persisted this record.
    Persisted(P::Record),
    /// The replica sent this message.
    Sent(P::Message),
}

/// Checks that a replica that restarts from any prefix of its records never contradicts what it had
/// sent by then, whatever it receives afterwards.
///
/// # Panics
/// If the check fails.
pub fn replays_after_every_prefix_of_effects<S: Subject>(subject: &S, seed: u64) {
    let network = run_with_faults(subject.clone(), seed);
    let me = subject.recorded();
    let behaviours = network.outputs();
    let heard = network.received();
    assert!(behaviours.len() > 40 && heard.len() > 40, "seed {seed}: nothing happened");
    let mut records = Vec::new();
    let mut output: BTreeMap<Vec<u8>, Digest> = BTreeMap::new();
    for (at, behaviour) in behaviours.iter().enumerate() {
        match behaviour {
            Output::Persisted(record) => records.push(record.clone()),
            Output::Sent(message) => output.extend(subject.vote(me, message)),
        }
        let mut order: Vec<_> = heard.iter().collect();
        if at % 2 == 1 {
            order.reverse();
        }
        let subject = &subject.permissive();
        let mut restarted = Restarted { subject, engine: subject.engine(me), output: &output, at };
        restarted.handle(Input::Start { records: records.clone(), stable: Stable::genesis() });
        for Delivery { signer, via, message } in order {
            if restarted.engine.wants(*via, message.get()) {
                let signer = *signer;
                let via = *via;
                let message = message.clone();
                restarted.handle(Input::Message { signer, via, message });
            }
        }
    }
}

/// A restarted engine. It accepts every proposal, and each of its votes is compared with the
/// earlier ones.
struct Restarted<'a, S: Subject> {
    subject: &'a S,
    engine: Engine<S>,
    output: &'a BTreeMap<Vec<u8>, Digest>,
    at: usize,
}

impl<S: Subject> Restarted<'_, S> {
    fn handle(&mut self, input: Input<Engine<S>>) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut out = Outbox::new();
            self.engine.handle(Time(0).into(), input, &mut out);
            for effect in out.drain() {
                match effect {
                    Effect::Judge { instance, slot, view, digest, .. }
                    | Effect::Vet { instance, slot, view, digest, .. } => {
                        inputs.push_back(Input::Verdict {
                            instance,
                            slot,
                            view,
                            digest,
                            verdict: Verdict::Accepted,
                        });
                    }
                    Effect::Attest(request) => {
                        let answer = self.subject.attest(self.subject.recorded(), &request);
                        inputs.push_back(Input::Attested { request, answer });
                    }
                    Effect::Send { message, .. } => self.compare(&message),
                    _ => {}
                }
            }
        }
    }

    fn compare(&self, message: &<Engine<S> as Protocol>::Message) {
        if let Some((position, digest)) = self.subject.vote(self.subject.recorded(), message)
            && let Some(known) = self.output.get(&position)
        {
            let at = self.at;
            assert_eq!(*known, digest, "after effect {at} it contradicts itself by {message:?}");
        }
    }
}

/// Checks that signed garbage from one replica changes nothing for the others.
///
/// # Panics
/// If the check fails.
pub fn survives_garbage<S: Subject>(subject: &S, seed: u64) {
    let mut network = Network::new(subject.clone(), seed, Conditions::RELIABLE);
    let byzantine = ReplicaId(u16::try_from(subject.committee().n() - 1).unwrap());
    network.byzantine.insert(byzantine);
    let mut random = Random::new(seed);
    for round in 0..60 {
        network.submit([round]);
        for _ in 0..20 {
            let message = subject.garbage(byzantine, &mut random);
            let to = ReplicaId(u16::try_from(random.below(u64::from(byzantine.0))).unwrap());
            network.inject(byzantine, to, message);
        }
        network.run_for(Duration::from_millis(20));
    }
    let done = network.run_until(LONG, |it| it.is_served() && it.is_caught_up());
    assert!(done, "seed {seed}: garbage stops the cluster");
}

/// Checks that a verdict for another view, slot or digest has no effect.
///
/// # Panics
/// If the check fails.
pub fn ignores_stale_verdicts<S: Subject>(subject: &S, seed: u64) {
    let mut network = Network::new(subject.clone(), seed, Conditions::RELIABLE);
    network.stale_verdicts = true;
    network.submit(0..20);
    let done = network.run_until(LONG, |it| it.is_served() && it.is_caught_up());
    assert!(done, "seed {seed}: a stale verdict stops the cluster");
}
