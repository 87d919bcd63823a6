//! Decides which of a program's processes get a signal to stop, and when.
//!
//! 1. The first process gets its signal alone.
//! 2. Once it has ended, each orphan gets `SIGTERM`. Those outside its group wait until the keepers
//!    inside have ended, so that a database outlives its client.
//! 3. After half of the time, all get it that have had no signal to stop.
//! 4. A while after the last keeper, the rest are killed without a verdict.
//!
//! A death by `SIGTERM` counts as a save, so no step may interrupt one. The steps therefore wait
//! until the program is idle, spare the processes that began during the stop, and never repeat a
//! signal. At the deadline, the stop fails.

use crate::exits::RunningProcess;
use std::{collections::BTreeSet, time::Duration};

/// How long orphans wait until the program is idle.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the other processes outlive the last keeper.
const REST_TIMEOUT: Duration = Duration::from_secs(3);

/// A running process, with its place in the program.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlacedProcess {
    pub(super) process: RunningProcess,
    pub(super) is_orphan: bool,
    /// Whether it is in the first process's group.
    pub(super) is_in_group: bool,
}

#[derive(Debug, Eq, PartialEq)]
pub(super) enum Step {
    Wait,
    /// These orphans get `SIGTERM`.
    TellOrphans(Vec<i32>),
    /// These get `SIGTERM`, because nothing has passed the stop on to them.
    TellOverlooked(Vec<i32>),
    /// The stop ends, and these are killed.
    Finish(Vec<i32>),
    /// The time is over.
    GiveUp,
}

pub(super) struct Ending {
    grace: Duration,
    first: i32,
    /// The processes that ran when the stop began, and have had no signal since.
    untold: BTreeSet<i32>,
    /// Since when orphans have been waiting for their signal.
    orphans_since: Option<Duration>,
    /// When a keeper was last seen, or a signal was last sent.
    last_keeper: Duration,
}

impl Ending {
    /// Begins with the signal to the `first` of these processes.
    pub(super) fn new(grace: Duration, first: i32, all: &[RunningProcess]) -> Self {
        let untold = all.iter().map(|process| process.id).filter(|id| *id != first).collect();
        Self { grace, first, untold, orphans_since: None, last_keeper: Duration::ZERO }
    }

    /// Returns what to do at this time after the first signal, while these processes run.
    pub(super) fn next(&mut self, now: Duration, all: &[PlacedProcess], is_idle: bool) -> Step {
        let processes = || all.iter().map(|placed| placed.process);
        let unsignalled = processes().filter(|process| !process.is_signalled);
        self.untold = &self.untold & &unsignalled.map(|process| process.id).collect();
        if processes().any(|process| process.is_keeper) {
            self.last_keeper = now;
        }
        // An orphan may first open its file when it gets its signal.
        if let Some(orphans) = self.take_due_orphans(now, all, is_idle) {
            self.last_keeper = now;
            return Step::TellOrphans(orphans);
        }
        let has_outlived_keepers = now >= self.last_keeper + REST_TIMEOUT;
        if all.is_empty() || has_outlived_keepers && is_idle {
            return Step::Finish(processes().map(|process| process.id).collect());
        }
        if now >= self.grace {
            return Step::GiveUp;
        }
        if now >= self.grace / 2 && is_idle && !self.untold.is_empty() {
            self.last_keeper = now;
            return Step::TellOverlooked(std::mem::take(&mut self.untold).into_iter().collect());
        }
        Step::Wait
    }

    pub(super) fn has_waiting_orphans(&self) -> bool {
        self.orphans_since.is_some()
    }

    fn take_due_orphans(
        &mut self,
        now: Duration,
        all: &[PlacedProcess],
        is_idle: bool,
    ) -> Option<Vec<i32>> {
        if all.iter().any(|placed| placed.process.id == self.first) {
            return None;
        }
        let daemons_wait = all.iter().any(|placed| placed.is_in_group && placed.process.is_keeper);
        let is_next = |placed: &&PlacedProcess| {
            let has_turn = placed.is_in_group || !daemons_wait;
            placed.is_orphan && has_turn && self.untold.contains(&placed.process.id)
        };
        let orphans = Vec::from_iter(all.iter().filter(is_next).map(|placed| placed.process.id));
        if orphans.is_empty() {
            self.orphans_since = None;
            return None;
        }
        let waited = now - *self.orphans_since.get_or_insert(now);
        if !is_idle && waited < IDLE_TIMEOUT.min(self.grace / 4) {
            return None;
        }
        self.orphans_since = None;
        self.untold.retain(|id| !orphans.contains(id));
        Some(orphans)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads processes such as `2ko`: an id, and letters for keeper, orphan, daemon and signalled.
    fn placed(text: &str) -> Vec<PlacedProcess> {
        let read = |word: &str| PlacedProcess {
            process: RunningProcess {
                id: word[..1].parse().unwrap(),
                is_keeper: word.contains('k'),
                is_signalled: word.contains('s'),
            },
            is_orphan: word.contains('o'),
            is_in_group: !word.contains('d'),
        };
        text.split_whitespace().map(read).collect()
    }

    /// Begins a stop of 60 s with the processes 1 to 4, and checks each second's step.
    fn check(steps: &[(u64, &str, &str, Step)]) {
        let all = Vec::from_iter(placed("1 2 3 4").iter().map(|placed| placed.process));
        let mut ending = Ending::new(Duration::from_secs(60), 1, &all);
        for (second, processes, activity, expected) in steps {
            let now = Duration::from_secs(*second);
            let step = ending.next(now, &placed(processes), *activity == "idle");
            assert_eq!(step, *expected, "at {second} s");
        }
    }

    #[test]
    fn orphans_follow_the_first_process_and_daemons_follow_the_keepers_of_its_group() {
        check(&[
            (0, "1k 2k 3k 4kod", "idle", Step::Wait),
            (1, "2ko 3k 4kod", "idle", Step::TellOrphans(vec![2])),
            (2, "2ko 3k 4kod", "idle", Step::Wait),
            (3, "3ko 4kod", "idle", Step::TellOrphans(vec![3])),
            (4, "4kod", "idle", Step::TellOrphans(vec![4])),
            (5, "", "busy", Step::Finish(vec![])),
        ]);
    }

    #[test]
    fn a_busy_program_delays_the_signal_to_its_orphans_by_five_seconds() {
        check(&[
            (1, "2ko", "busy", Step::Wait),
            (5, "2ko", "busy", Step::Wait),
            (6, "2ko", "busy", Step::TellOrphans(vec![2])),
        ]);
    }

    #[test]
    fn no_signal_reaches_a_process_that_has_had_one_or_began_during_the_stop() {
        check(&[
            (1, "2kos 5ko", "idle", Step::Wait),
            (40, "2ko 5ko", "idle", Step::Wait),
            (60, "2ko 5ko", "idle", Step::GiveUp),
        ]);
    }

    #[test]
    fn after_half_of_the_time_an_idle_program_gets_the_signals_that_it_has_not_passed_on() {
        check(&[
            (29, "1k 2k 3ks 4d", "idle", Step::Wait),
            (30, "1k 2k 3ks 4d", "busy", Step::Wait),
            (31, "1k 2k 3ks 4d", "idle", Step::TellOverlooked(vec![2, 4])),
            (32, "2ko 4od", "idle", Step::Wait),
        ]);
    }

    #[test]
    fn processes_without_data_are_killed_only_after_their_signal_and_once_they_are_idle() {
        check(&[
            (1, "1k 2", "idle", Step::Wait),
            (2, "2o", "idle", Step::TellOrphans(vec![2])),
            (3, "2o", "idle", Step::Wait),
            (5, "2o", "busy", Step::Wait),
            (6, "2o", "idle", Step::Finish(vec![2])),
        ]);
        check(&[
            (1, "2o", "busy", Step::Wait),
            (4, "2o", "idle", Step::TellOrphans(vec![2])),
            (6, "2o", "idle", Step::Wait),
            (7, "2o", "idle", Step::Finish(vec![2])),
        ]);
        check(&[(60, "2s", "busy", Step::GiveUp)]);
    }
}
