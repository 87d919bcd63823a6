//! Explores every order in which two correct instances and a Byzantine one can reach the gate.

use super::*;
use quorate_types::FaultModel;
use std::collections::HashSet;

/// A capital letter is a change, a small one a read, and `.` commits. Read `v` needs a vote.
type Program = &'static str;

#[derive(Clone, Debug, Default)]
struct Instance {
    next: usize,
    at: Option<Position>,
    ticket: Option<Ticket>,
    /// Each operation, with the number of the execution whose outcome it got.
    outcomes: Vec<(char, u64)>,
}

#[derive(Clone, Debug)]
struct World {
    ballot: Ballot,
    /// One for each connection: those of an instance are three apart.
    instances: Vec<Instance>,
    running: Vec<(Position, char)>,
    executed: Vec<char>,
}

impl World {
    fn outcome(&mut self, letter: char, is_open: bool) -> Arc<Outcome> {
        self.executed.push(letter);
        let status = if is_open && letter != '.' { b'T' } else { b'I' };
        Arc::new(Outcome {
            status,
            owned_id: Some(self.executed.len() as u64),
            ..Outcome::default()
        })
    }

    /// Lets the ballot decide, and gives instances their outcomes.
    fn settle(mut self, programs: &[Program]) -> Self {
        for task in self.ballot.advance() {
            if let Task::Execute(Decision { position, operation, .. }) = task {
                self.running
                    .push((position, operation.batch.first_statement().chars().next().unwrap()));
            }
        }
        for (instance, program) in self.instances.iter_mut().zip(programs) {
            let Some(ticket) = instance.ticket else { continue };
            if let VoteState::Done(position, Ok(outcome)) = self.ballot.poll(ticket) {
                let next = position.map(|it| Position { step: it.step + 1, ..it });
                instance.at = next.or(instance.at).filter(|_| !outcome.is_idle());
                instance.outcomes.push((letter(program, instance.next), outcome.owned_id.unwrap()));
                (instance.next, instance.ticket) = (instance.next + 1, None);
            }
        }
        self
    }

    fn successors(&self, programs: &[Program], is_open: bool) -> Vec<Self> {
        let mut all = Vec::new();
        for at in 0..self.running.len() {
            let mut world = self.clone();
            let (position, letter) = world.running.remove(at);
            let outcome = world.outcome(letter, is_open);
            world.ballot.record_outcome(position, Ok(outcome));
            all.push(world);
        }
        for (id, instance) in self.instances.iter().enumerate() {
            if instance.next == programs[id].len() {
                continue;
            }
            let (mut world, letter) = (self.clone(), letter(programs[id], instance.next));
            if let Some(ticket) = instance.ticket {
                let (began, outcome) = (world.ballot.tick(), world.outcome(letter, is_open));
                if !letter.is_lowercase()
                    || letter == 'v'
                    || !world.ballot.answer(ticket, began, &outcome)
                {
                    continue;
                }
                let instance = &mut world.instances[id];
                instance.outcomes.push((letter, outcome.owned_id.unwrap()));
                (instance.next, instance.ticket) = (instance.next + 1, None);
            } else {
                let (batch, is_read) = (Batch::query(&letter.to_string()), letter.is_lowercase());
                let operation = Operation { batch: batch.into(), is_read, ..Operation::default() };
                let (by, at) = (ReplicaId(id as u16 % 3), instance.at);
                let vote = Vote {
                    replica: by,
                    position: at,
                    operation: operation.into(),
                    counts: true,
                    signatures: None,
                };
                world.instances[id].ticket = Some(world.ballot.submit(vote, false).unwrap());
            }
            all.push(world);
        }
        all.into_iter().map(|it| it.settle(programs)).collect()
    }

    fn check(&self, programs: &[Program], is_final: bool) {
        let changes = |all: &mut dyn Iterator<Item = char>| -> String {
            all.filter(|it| !it.is_lowercase()).collect()
        };
        let done = changes(&mut self.executed.iter().copied());
        let intended = changes(&mut programs[0].chars());
        assert!(intended.starts_with(&done), "{programs:?}: {done} ran");
        for (instance, program) in self.instances.iter().zip(programs).take(2) {
            assert!(!is_final || instance.next == program.len(), "{programs:?}: stuck: {self:#?}");
            // No read is older than a change that the instance has seen.
            for (at, (letter, number)) in instance.outcomes.iter().enumerate() {
                let is_newer = |it: &(char, u64)| !it.0.is_lowercase() && it.1 > *number;
                assert!(
                    !instance.outcomes[..at].iter().any(is_newer),
                    "{programs:?}: {letter} is old"
                );
            }
        }
        let (a, b) = (&self.instances[0], &self.instances[1]);
        if programs[0] == programs[1] {
            assert!(
                a.outcomes.iter().zip(&b.outcomes).all(|(a, b)| a == b),
                "{programs:?}: {a:?} {b:?}"
            );
            assert!(a.outcomes.is_sorted_by_key(|it| it.1), "{programs:?}: {a:?} reads the past");
        }
    }
}

fn letter(program: Program, at: usize) -> char {
    char::from(program.as_bytes()[at])
}

/// Visits every state, and returns their number.
fn explore(programs: &[Program], check: fn(&World, &[Program], bool)) -> usize {
    let ballot = Ballot::new(Committee::new(3, FaultModel::Hybrid).unwrap());
    let (running, executed) = Default::default();
    let instances = vec![Instance::default(); programs.len()];
    let mut frontier = vec![World { ballot, instances, running, executed }];
    let mut seen = HashSet::new();
    while let Some(world) = frontier.pop() {
        let successors = world.successors(programs, programs[0].ends_with('.'));
        check(&world, programs, successors.is_empty());
        frontier.extend(successors.into_iter().filter(|it| {
            let mut order: Vec<_> = (0..programs.len()).collect();
            order.sort_by_key(|&id| it.instances[id].ticket);
            let each: Vec<_> =
                it.instances.iter().map(|it| (it.at, it.ticket.is_some(), &it.outcomes)).collect();
            seen.insert(format!("{each:?}{order:?}{:?}{:?}", it.running, it.executed))
        }));
    }
    seen.len()
}

#[test]
fn in_every_order_changes_run_once_and_correct_instances_finish_with_equal_results() {
    let mut states = 0;
    for correct in [["aWb", "aWb"], ["AA", "AA"], ["aW.", "aW."], ["W.", "xW."], ["Wa", "aWa"]] {
        for byzantine in ["", "ba", "WW", "AAA", "aX", "xW", "W."] {
            states += explore(&[correct[0], correct[1], byzantine], World::check);
        }
    }
    assert!(states > 1000, "only {states} states were seen");
}

#[test]
fn in_every_order_parallel_transactions_that_begin_alike_commit_their_own_changes() {
    fn check(world: &World, programs: &[Program], is_final: bool) {
        let texts = |it: &Transaction| -> String {
            it.steps.iter().map(|it| it.operation.batch.first_statement()).collect()
        };
        let mut all: Vec<_> = world.ballot.transactions.iter().map(texts).collect();
        assert!(all.iter().all(|it| programs[0].starts_with(it) || programs[3].starts_with(it)));
        all.retain(|it| it.ends_with('.'));
        all.sort();
        assert!(!is_final || all == [programs[0], programs[3]], "{all:?}: {world:#?}");
    }
    for [a, b] in [["vA.", "vB."], ["vAC.", "vvB."]] {
        assert!(explore(&[a, a, "", b, b], check) > 100);
    }
}
