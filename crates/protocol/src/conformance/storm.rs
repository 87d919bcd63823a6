//! Random sequences of faults.

use super::{Behaviour, Byzantine, Conditions, Network, Random, Subject};
use crate::{Input, adversary::Equivocates};
use quorate_types::{ReplicaId, View};
use std::{fmt::Debug, time::Duration};

/// Injects one random fault, and ends it.
fn inject_fault<S: Subject>(network: &mut Network<S>, random: &mut Random) {
    let n = u64::try_from(network.nodes.len()).unwrap();
    let f = u64::try_from(network.subject.committee().f()).unwrap();
    let any = |random: &mut Random| ReplicaId(u16::try_from(random.below(n)).unwrap());
    let few = |random: &mut Random| (0..=random.below(f)).map(|_| any(random)).collect::<Vec<_>>();
    let all: Vec<ReplicaId> = network.subject.committee().replicas().collect();
    let view = network.nodes.iter().filter_map(|node| node.entered).max().unwrap_or_default();
    let victims = match random.below(8) {
        0 => all.clone(),
        1 => few(random),
        2 | 3 => vec![network.subject.committee().primary(view)],
        4 => {
            all.iter().for_each(|replica| network.feed(*replica, Input::Suspect));
            network.run_for(Duration::from_millis(random.below(60)));
            if random.below(2) == 0 { all.clone() } else { few(random) }
        }
        5 => {
            let to = View(view.0 + 1 + random.below(3));
            few(random).iter().for_each(|it| network.feed(*it, Input::Change { to }));
            few(random)
        }
        6 => {
            let cut: Vec<_> = few(random).into_iter().chain(few(random)).collect();
            cut.iter().for_each(|it| network.node_mut(it.0).cut_off = true);
            network.run_for(Duration::from_millis(random.below(4000)));
            cut.iter().for_each(|it| network.node_mut(it.0).cut_off = false);
            Vec::new()
        }
        _ => Vec::new(),
    };
    victims.iter().for_each(|victim| network.crash(*victim));
    network.run_for(Duration::from_millis(random.below(3000)));
    victims.iter().for_each(|victim| network.start(*victim));
}

/// Injects loss, reordering, crashes, partitions and needless view changes. Checks that the
/// replicas agree once the network is reliable again, and that nobody is accused.
///
/// # Panics
/// If the check fails.
pub fn survives_storms<S: Subject>(subject: &S, seed: u64) {
    let mut network = Network::new(subject.clone(), seed, Conditions::LOSSY);
    let n = network.nodes.len();
    let mut random = Random::new(seed ^ 0xabcd);
    for round in 0..12 {
        network.submit(round * 10..round * 10 + random.below(10));
        network.run_for(Duration::from_millis(random.below(800)));
        inject_fault(&mut network, &mut random);
    }
    network.conditions = Conditions::RELIABLE;
    let done =
        network.run_until(Duration::from_secs(200), |it| it.is_served() && it.is_caught_up());
    let engines = network.nodes.iter().map(|it| &it.engine).collect::<Vec<_>>();
    assert!(done, "n = {n}, seed {seed} is stuck: {engines:?}");
    let accused = network.nodes.iter().flat_map(|node| &node.accusations).collect::<Vec<_>>();
    assert!(accused.is_empty(), "n = {n}, seed {seed}: correct replicas are accused: {accused:?}");
}

/// Checks that a cluster under load orders every command, although these replicas are Byzantine
/// from the start.
///
/// # Panics
/// If the check fails.
pub fn tolerates_byzantine<S, P>(
    subject: S,
    seed: u64,
    behaviours: &[(u16, Behaviour)],
) -> Network<S>
where
    S: Subject<Engine = Byzantine<P>>,
    P: Equivocates + Debug,
{
    let mut network = Network::new(subject, seed, Conditions::RELIABLE);
    for (replica, behaviour) in behaviours {
        network.byzantine.insert(ReplicaId(*replica));
        network.node_mut(*replica).engine.as_mut().unwrap().set(Some(behaviour.clone()));
    }
    for round in 0..8 {
        network.submit(round * 4..round * 4 + 4);
        network.run_for(Duration::from_millis(300));
    }
    let done =
        network.run_until(Duration::from_secs(120), |it| it.is_served() && it.is_caught_up());
    let engines: Vec<_> = network.nodes.iter().map(|it| &it.engine).collect();
    assert!(done, "seed {seed}, {behaviours:?}: stuck: {engines:?}");
    network
}
