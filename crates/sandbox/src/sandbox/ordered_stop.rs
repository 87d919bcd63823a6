//! Stops a program by the steps of [`Ending`], from edition 4 on.
//!
//! For a traced program this runs in the guard, whose tracer sees every exit. Otherwise it runs in
//! the program's parent, which takes every process for a keeper, and sees only those that it reaps.

use super::{
    ending::{Ending, PlacedProcess, Step},
    stop::Stopped,
    supervisor::Supervisor,
};
use crate::{
    descendants::{
        IDLE_SAMPLES, SAMPLE_PERIOD, descendants, group_of, has_ended, is_busy, name_of, parent_of,
        reacts_to,
    },
    exits::{self, RunningProcess},
    notices::{Notice, Notices, print_line},
};
use quorate_system::ptrace::signal_process;
use std::{collections::BTreeMap, io, num::NonZeroU32, time::Instant};

/// Stops the program below a supervisor. Its first process gets this signal.
pub(super) fn run(supervisor: &mut Supervisor, signal: i32) -> io::Result<Stopped> {
    // From now on, init waits for all processes.
    supervisor.child.stdin = None;
    let first = match &mut supervisor.tracer {
        Some(tracer) => tracer.begin_stop(),
        None => Some(supervisor.child.id().cast_signed()),
    };
    let Some(first) = first.filter(|first| !has_ended(*first)) else { return Ok(Stopped::Earlier) };
    OrderedStop::new(supervisor, first, signal).run()
}

struct OrderedStop<'a> {
    supervisor: &'a mut Supervisor,
    first: i32,
    signal: i32,
    group: Option<i32>,
    /// The parent of all orphans, unless that is the reaper which has replaced process 1.
    reaper: Option<i32>,
    /// The processes that were there at the start, with their names unless they were zombies.
    earlier: BTreeMap<i32, Option<String>>,
    /// Without a tracer: whether a reaped process has failed.
    has_failed: bool,
    idle_samples: u32,
    notices: Notices,
}

impl<'a> OrderedStop<'a> {
    fn new(supervisor: &'a mut Supervisor, first: i32, signal: i32) -> Self {
        let untraced = if supervisor.tracer.is_none() { descendants() } else { Vec::new() };
        let name = |id| (id, (!has_ended(id)).then(|| name_of(id)));
        Self {
            supervisor,
            first,
            signal,
            group: group_of(first),
            reaper: parent_of(first),
            earlier: untraced.into_iter().map(name).collect(),
            has_failed: false,
            idle_samples: 0,
            notices: Notices::default(),
        }
    }

    fn run(mut self) -> io::Result<Stopped> {
        let mut ending = Ending::new(self.supervisor.grace(), self.first, &self.processes());
        let began = Instant::now();
        let signal = if reacts_to(self.first, self.signal) { self.signal } else { libc::SIGTERM };
        self.send(&[self.first], signal);
        while self.serve_until(Instant::now() + SAMPLE_PERIOD)? {
            let all = self.sample();
            let step = ending.next(began.elapsed(), &all, self.idle_samples >= IDLE_SAMPLES);
            self.hold_timers(ending.has_waiting_orphans());
            match step {
                Step::Wait => {}
                Step::TellOrphans(orphans) => self.send(&orphans, libc::SIGTERM),
                Step::TellOverlooked(overlooked) => {
                    if self.supervisor.is_saving() {
                        self.notices.print(Notice::StopNotPassedOn);
                    }
                    self.send(&overlooked, libc::SIGTERM);
                }
                // Some exits may not have been reaped yet.
                Step::Finish(rest)
                    if rest.is_empty() && began.elapsed() < self.supervisor.grace() => {}
                Step::Finish(rest) => {
                    rest.into_iter()
                        .for_each(|id| self.notices.print(Notice::Abandoned(name_of(id))));
                    break;
                }
                Step::GiveUp => {
                    let names = Vec::from_iter(all.iter().map(|placed| name_of(placed.process.id)));
                    print_line(&format!("(these processes did not end in time: {names:?})"));
                    return Ok(Stopped::Killed);
                }
            }
        }
        Ok(self.verdict())
    }

    /// Handles the descendants' stops and exits for a while. Returns whether any is left.
    fn serve_until(&mut self, end: Instant) -> io::Result<bool> {
        loop {
            let timeout = self.supervisor.serve_children();
            self.judge_reaped();
            let Some(timeout) = timeout else { return Ok(false) };
            let Some(left) = end.checked_duration_since(Instant::now()) else { return Ok(true) };
            // A wait counts whole milliseconds.
            self.supervisor.sleep(Some(timeout.min(left.max(SAMPLE_PERIOD / 10))))?;
        }
    }

    /// Each exit may leave orphans, which must get their signal at one time of the log everywhere.
    fn hold_timers(&mut self, is_held: bool) {
        self.supervisor.tracer.iter_mut().for_each(|tracer| tracer.hold_timers(is_held));
    }

    fn judge_reaped(&mut self) {
        let reaped = std::mem::take(&mut self.supervisor.exits);
        if !reaped.is_empty() {
            self.hold_timers(true);
        }
        if self.supervisor.tracer.is_some() {
            return;
        }
        for (id, status) in reaped {
            let name = self.earlier.remove(&id).unwrap_or(Some(String::new()));
            if let Some(name) = name
                && !exits::is_clean(status, self.signal)
            {
                print_line(&exits::failure_line(&name, status, self.signal));
                self.has_failed = true;
            }
        }
    }

    fn processes(&mut self) -> Vec<RunningProcess> {
        if let Some(tracer) = &mut self.supervisor.tracer {
            return tracer.processes();
        }
        let running = descendants().into_iter().filter(|id| !has_ended(*id));
        running.map(|id| RunningProcess { id, is_keeper: true, is_signalled: false }).collect()
    }

    fn sample(&mut self) -> Vec<PlacedProcess> {
        let all = self.processes();
        let is_idle = !all.iter().any(|process| is_busy(process.id));
        self.idle_samples = if is_idle { self.idle_samples + 1 } else { 0 };
        let place = |process: RunningProcess| PlacedProcess {
            process,
            is_orphan: [self.reaper, Some(self.first)].contains(&parent_of(process.id)),
            is_in_group: group_of(process.id) == self.group,
        };
        all.into_iter().map(place).collect()
    }

    fn send(&mut self, processes: &[i32], signal: i32) {
        self.idle_samples = 0;
        for process in processes.iter().filter_map(|id| NonZeroU32::new(id.cast_unsigned())) {
            // The process may have exited.
            let _ = signal_process(process, signal);
        }
    }

    fn verdict(&self) -> Stopped {
        let Some(tracer) = &self.supervisor.tracer else {
            return if self.has_failed { Stopped::Failed } else { Stopped::Clean };
        };
        let of_init = self.supervisor.status.map_or(Stopped::Clean, Stopped::of_init);
        if of_init == Stopped::Clean && tracer.has_stop_failed() {
            Stopped::Failed
        } else {
            of_init
        }
    }
}
