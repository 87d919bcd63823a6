//! Checks every state of three replicas at their first start, with the production code.
//!
//! A sent message stays available. It may reach its receiver at any later time or never, whichever
//! disk the receiver has by then. A replica may restart or lose its disk at any moment, a bounded
//! number of times. A record is durable before any later message leaves, so each input is one step.

use super::*;
use std::collections::{BTreeSet, VecDeque};

const N: u16 = 3;

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Machine {
    process: Bootstrap,
    votes: bool,
    /// The number of disks on which it began from an empty log.
    began: u8,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct World {
    machines: Vec<Machine>,
    sent: BTreeSet<(u16, u16, Greeting)>,
    restarts: u8,
    losses: u8,
    disks: u8,
}

/// The faults that a run may have, and the rule that it omits.
#[derive(Clone, Copy)]
struct Setting {
    restarts: u8,
    losses: u8,
    /// Whether a replica begins once all have greeted it, even if they have not recorded its disk.
    careless: bool,
}

fn replicas() -> impl Iterator<Item = u16> {
    0..N
}

impl World {
    fn new(setting: Setting) -> Self {
        let mut world = Self {
            machines: Vec::new(),
            sent: BTreeSet::new(),
            restarts: setting.restarts,
            losses: setting.losses,
            disks: 0,
        };
        for _ in replicas() {
            let process = world.new_disk();
            world.machines.push(Machine { process, votes: false, began: 0 });
        }
        replicas().for_each(|me| world.greet(me));
        world
    }

    fn new_disk(&mut self) -> Bootstrap {
        self.disks += 1;
        let own = Digest([self.disks; 32]);
        Bootstrap::new(usize::from(N) - 1, Disks { own, others: BTreeMap::new() }, Digest::ZERO)
    }

    fn greet(&mut self, me: u16) {
        for to in replicas().filter(|to| *to != me) {
            let machine = &self.machines[usize::from(me)];
            self.sent.insert((me, to, machine.process.greeting(ReplicaId(to), machine.votes)));
        }
    }

    /// The state after a greeting, if it changes anything. A voting replica only repeats itself.
    fn delivered(&self, from: u16, to: u16, greeting: Greeting, careless: bool) -> Option<Self> {
        let mut machine = self.machines[usize::from(to)].clone();
        machine.process.on_greeting(ReplicaId(from), greeting);
        let all_greet = machine.process.greeted_by.len() == machine.process.others;
        if machine.process.disks.others.len() == machine.process.others {
            // This no longer matters, so merge the states that differ only in it.
            machine.process.greeted_by.clear();
        }
        if machine.process.action() == StartAction::Begin || careless && all_greet {
            machine.votes = true;
            machine.began += 1;
        }
        if machine == self.machines[usize::from(to)] {
            return None;
        }
        let mut world = self.clone();
        world.machines[usize::from(to)] = machine;
        world.greet(to);
        Some(world)
    }

    /// A rejoin needs a quorum of voting peers. Here, as with four replicas, that is all of them.
    fn rejoin(&mut self, me: u16) {
        let others_vote = replicas().filter(|it| *it != me).all(|it| self.votes(it));
        let machine = &mut self.machines[usize::from(me)];
        if others_vote && machine.process.action() == StartAction::Rejoin {
            machine.votes = true;
            self.greet(me);
        }
    }

    fn votes(&self, replica: u16) -> bool {
        self.machines[usize::from(replica)].votes
    }

    /// The next states without a fault, and with one.
    fn next(&self, careless: bool) -> [Vec<Self>; 2] {
        let mut next = Vec::new();
        let mut faults = Vec::new();
        let sent = self.sent.iter().filter(|(_, to, _)| !self.votes(*to));
        next.extend(sent.filter_map(|&(from, to, it)| self.delivered(from, to, it, careless)));
        let add = |to: &mut Vec<Self>, step: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            step(&mut world);
            if world != *self {
                to.push(world);
            }
        };
        for me in replicas() {
            add(&mut next, &|world| world.rejoin(me));
            if self.restarts > 0 {
                add(&mut faults, &|world| {
                    let machine = &mut world.machines[usize::from(me)];
                    let disks = machine.process.disks.clone();
                    machine.process = Bootstrap::new(usize::from(N) - 1, disks, Digest::ZERO);
                    world.restarts -= 1;
                    world.greet(me);
                });
            }
            if self.losses > 0 {
                add(&mut faults, &|world| {
                    let process = world.new_disk();
                    let began = world.machines[usize::from(me)].began;
                    world.machines[usize::from(me)] = Machine { process, votes: false, began };
                    world.losses -= 1;
                    world.greet(me);
                });
            }
        }
        [next, faults]
    }
}

/// Visits all states. Returns the first in which a replica began twice, and the number of states.
fn check(setting: Setting) -> (Option<World>, usize) {
    let first = World::new(setting);
    let mut seen = BTreeSet::from([first.clone()]);
    let mut waiting = VecDeque::from([first]);
    while let Some(world) = waiting.pop_front() {
        if world.machines.iter().any(|machine| machine.began > 1) {
            return (Some(world), seen.len());
        }
        let [next, faults] = world.next(setting.careless);
        if next.is_empty() && setting.losses <= 1 {
            let all_vote = world.machines.iter().all(|machine| machine.votes);
            assert!(all_vote, "the replicas are stuck: {world:#?}");
        }
        for next in next.into_iter().chain(faults) {
            if seen.insert(next.clone()) {
                waiting.push_back(next);
            }
        }
    }
    (None, seen.len())
}

#[test]
fn every_replica_begins_at_most_once_and_all_vote_after_any_lost_disk() {
    let (wrong, states) = check(Setting { restarts: 0, losses: 1, careless: false });
    assert!(wrong.is_none(), "{wrong:#?}");
    assert!(states > 1_000, "{states} states");
}

#[test]
fn all_replicas_begin_after_any_restart() {
    let (wrong, _) = check(Setting { restarts: 1, losses: 0, careless: false });
    assert!(wrong.is_none(), "{wrong:#?}");
}

#[test]
fn the_check_finds_a_replica_that_begins_because_all_are_there() {
    let (wrong, _) = check(Setting { restarts: 0, losses: 1, careless: true });
    assert!(wrong.is_some());
}

#[test]
#[ignore = "slow"]
fn no_replica_begins_twice_after_two_lost_disks_slow() {
    let (wrong, _) = check(Setting { restarts: 0, losses: 2, careless: false });
    assert!(wrong.is_none(), "{wrong:#?}");
}
