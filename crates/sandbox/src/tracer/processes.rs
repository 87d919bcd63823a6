//! Follows a program's processes from their forks to their ends.
//!
//! Its parts decide what an end means: `deaths` for kills by the machine, `crashes` for servers,
//! and `stopping` during a stop.

use super::{
    Action, SystemCall,
    crashes::Crashes,
    deaths::Deaths,
    family::Family,
    first::{Effect, ProcessOne},
    keepers::Keepers,
    parents::Parents,
    signals::Signals,
    stopping::Stopping,
    thread::Thread,
};
use crate::{
    descendants::{kill_tree, name_of},
    exits::{EarlyEnd, FAULTS, RunningProcess},
    messages::TracedProgram,
    notices::print_line,
};
use nix::unistd::{Pid, close};
use quorate_version::Behaviour;
use std::{
    fs::File,
    os::{fd::IntoRawFd as _, unix::process::ExitStatusExt as _},
    process::ExitStatus,
};

pub(super) struct Processes {
    init: i32,
    stop_signal: i32,
    behaviour: Behaviour,
    pub(super) family: Family,
    pub(super) keepers: Keepers,
    pub(super) deaths: Deaths,
    pub(super) crashes: Crashes,
    /// `None` unless the first process is process 1.
    process_one: Option<ProcessOne>,
    signals: Signals,
    parents: Parents,
    stopping: Option<Stopping>,
    /// Whether the replica must still learn of the program's end.
    announces_end: bool,
    pub(super) early_end: Option<EarlyEnd>,
    /// Whether its first process has ended before another one that may hold data.
    pub(super) has_left_data: bool,
}

impl Processes {
    pub(super) fn new(init: i32, program: &TracedProgram) -> Self {
        Self {
            init,
            stop_signal: program.stop_signal,
            behaviour: program.behaviour,
            family: Family::default(),
            keepers: Keepers::new(program),
            deaths: Deaths::new(init, program.behaviour),
            crashes: Crashes::new(program.behaviour),
            process_one: program.behaviour.is_process_one.then(ProcessOne::default),
            signals: Signals::default(),
            parents: Parents::default(),
            stopping: None,
            announces_end: program.announces_end,
            early_end: None,
            has_left_data: false,
        }
    }

    /// Adds a thread that may be a new process. If it is one, returns its parent.
    pub(super) fn add(&mut self, thread: Thread) -> Option<i32> {
        let parent = self.family.add(thread)?;
        if let Some(member) = self.family.member_of(thread) {
            member.request = self.crashes.requests;
        }
        self.keepers.on_new_process(thread.0.as_raw(), &mut self.family);
        if self.process_one.is_some() {
            self.deaths.process_one.get_or_insert(thread);
        }
        Some(parent)
    }

    /// Returns process 1, if this is one of its threads.
    pub(super) fn process_one_of(&mut self, thread: Thread) -> Option<&mut ProcessOne> {
        let process_one = self.process_one.as_mut()?;
        (self.family.process_of(thread) == self.family.first).then_some(process_one)
    }

    pub(super) fn is_reaper(&self, thread: Thread) -> bool {
        self.family.first == Some(thread.0.as_raw())
            && self.process_one.as_ref().is_some_and(ProcessOne::is_reaping)
    }

    /// Lets process 1 become the reaper, if this call would end it during a stop.
    pub(super) fn retire_at_exit(&mut self, call: &SystemCall) -> Option<()> {
        self.stopping.as_ref()?;
        let status = self.process_one_of(call.thread)?.status_of(call)?;
        self.retire(call.thread, status)
    }

    /// Ends process 1 with this status. The reaper excuses none of its children.
    fn retire(&mut self, thread: Thread, status: ExitStatus) -> Option<()> {
        self.process_one.as_mut()?.retire(thread)?;
        let first = self.family.first?;
        self.family.note_name(thread);
        // Another of its threads may have ended it already.
        if let Some(member) = self.family.remove(Thread(Pid::from_raw(first)))
            && let Some(stopping) = &mut self.stopping
        {
            stopping.before_exit(first);
            stopping.on_end(first, &member, status);
        }
        Some(())
    }

    /// Looks at a call of the program or of init.
    pub(super) fn handle(&mut self, call: &SystemCall) -> Option<Action> {
        if call.thread.0.as_raw() == self.init {
            return self.deaths.handle(call);
        }
        // The filter stops at this option only if it would switch that off.
        let hides =
            call.number == libc::SYS_prctl && call.arguments[0] as i32 == libc::PR_SET_DUMPABLE;
        if hides && self.behaviour.stays_inspectable {
            return Some(Action::Return(0));
        }
        if let Some(stopping) = &mut self.stopping {
            stopping.on_call(call, &mut self.family);
        }
        if let Some(action) = self.parents.handle(call, &mut self.family) {
            return Some(action);
        }
        self.deaths.handle(call).or_else(|| self.keepers.handle(call, &mut self.family))
    }

    /// Returns the signal that a thread gets instead of this one, or 0.
    pub(super) fn on_signal(&mut self, thread: Thread, signal: i32) -> i32 {
        let stop_signal = self.stopping.is_some().then_some(self.stop_signal);
        let effect =
            self.process_one_of(thread).map(|one| one.effect_of(thread, signal, stop_signal));
        let status = match effect {
            None | Some(Effect::Usual) => {
                return self.signals.on_signal(thread, signal, &mut self.family);
            }
            Some(Effect::Retires(status)) if self.retire(thread, status).is_some() => return 0,
            Some(Effect::Retires(status) | Effect::Ends(status)) => status,
        };
        let name = name_of(self.family.first.unwrap_or_default());
        let is_fault = FAULTS.contains(&signal) && signal != libc::SIGBUS;
        let cause = if is_fault { EarlyEnd::Fault } else { EarlyEnd::Loss };
        self.end_all(cause, &format!("(the first process {name:?} ended with {status})"));
        0
    }

    /// Takes the status of a thread that is about to end. Its files are still open.
    pub(super) fn before_exit(&mut self, thread: Thread, status: ExitStatus) {
        if !status.success() {
            self.family.note_name(thread);
        }
        if self.family.first == Some(thread.0.as_raw()) {
            let mut others = self.family.members.iter().filter(|(id, _)| **id != thread.0.as_raw());
            self.has_left_data = others.any(|(_id, member)| member.holds_data);
        }
        if let Some(stopping) = &mut self.stopping
            && let Some(process) = self.family.process_of(thread)
        {
            stopping.before_exit(process);
            if !status.success() {
                self.keepers.search(thread, &mut self.family);
            }
        }
        self.check_loss(thread, status);
    }

    /// Takes the status of a thread that has ended.
    pub(super) fn after_exit(&mut self, thread: Thread, status: ExitStatus) {
        // A thread that is killed during another stop may skip the one before its exit.
        self.check_loss(thread, status);
        self.deaths.forget(thread);
        self.signals.forget(thread);
        self.parents.forget(thread);
        if let Some(member) = self.family.remove(thread)
            && let Some(stopping) = &mut self.stopping
        {
            if !self.deaths.is_over {
                stopping.warn_of_kill(&member, status);
            }
            stopping.on_end(thread.0.as_raw(), &member, status);
        }
    }

    /// Ends the whole program, if its machine has killed this thread, or a server has crashed.
    fn check_loss(&mut self, thread: Thread, status: ExitStatus) {
        // A process keeps its sockets until its leader has passed this point too.
        if [Some(self.init), self.family.first].contains(&Some(thread.0.as_raw())) {
            if self.announces_end && self.stopping.is_none() {
                self.early_end.get_or_insert(EarlyEnd::Exit);
            }
            self.announce_end();
        }
        if let Some(signal) = self.deaths.on_exit(thread, status.into_raw()) {
            let name = name_of(thread.process().unwrap_or(thread).0.as_raw());
            return self.end_all(EarlyEnd::Loss, &format!(
                "(the machine ended the process {name:?} with signal {signal}; check its memory and disk)"
            ));
        }
        // The end of the first process is the program's in any case.
        if !status.success()
            && !self.deaths.is_over
            && self.family.process_of(thread) != self.family.first
            && let Some(member) = self.family.member_of(thread)
            && self.crashes.on_exit(member, status)
        {
            let name = member.name.clone();
            self.end_all(
                EarlyEnd::Crash,
                &format!("(the server {name:?} ended with {status}, and may have lost data)"),
            );
        }
    }

    /// Closes the guard's pipe, so that the replica's next message fails. Otherwise a program would
    /// answer with an error when its database dies, and that could enter the log.
    fn announce_end(&mut self) {
        if std::mem::take(&mut self.announces_end) && close(libc::STDIN_FILENO).is_ok() {
            // This takes the descriptor, and reads like a pipe that the replica has closed.
            let _ = File::open("/dev/null").map(File::into_raw_fd);
        }
    }

    pub(super) fn end_all(&mut self, cause: EarlyEnd, reason: &str) {
        // A fault during a stop has cut a save short.
        let cause = if self.stopping.is_some() { EarlyEnd::Loss } else { cause };
        self.early_end = self.early_end.max(Some(cause));
        self.announce_end();
        self.deaths.is_over = true;
        kill_tree(self.init);
        print_line(reason);
    }

    /// Notes that a stop begins. Returns the first process, unless it has ended.
    pub(super) fn begin_stop(&mut self) -> Option<i32> {
        self.crashes.on_stop();
        if self.behaviour.keeps_parents {
            self.parents = Parents::of(&self.family);
        }
        if self.behaviour.excuses_exit_codes {
            self.keepers.watch_stop(&self.family);
        }
        self.stopping = Some(Stopping::new(self.stop_signal, self.behaviour.ends_in_order));
        self.family.first.filter(|first| self.family.members.contains_key(first))
    }

    /// Returns the processes that still run during a stop.
    pub(super) fn running(&mut self) -> Vec<RunningProcess> {
        let Some(stopping) = &mut self.stopping else { return Vec::new() };
        for process in Vec::from_iter(self.family.members.keys().copied()) {
            if stopping.searched.insert(process) {
                self.keepers.search(Thread(Pid::from_raw(process)), &mut self.family);
            }
        }
        let members = self.family.members.iter();
        Vec::from_iter(members.map(|(id, member)| RunningProcess {
            id: *id,
            is_keeper: member.is_keeper,
            is_signalled: stopping.signalled.contains(id),
        }))
    }

    pub(super) fn has_stop_failed(&self) -> bool {
        let is_excused =
            |stopping: &Stopping| self.keepers.saves == Some(false) && !stopping.has_death;
        self.stopping.as_ref().is_some_and(|stopping| stopping.has_failed && !is_excused(stopping))
    }
}
