//! Notices that one of a program's servers has crashed, while the others could go on.
//!
//! One request can crash a database at every member. Its clients would then agree on errors, and
//! the next checkpoint would lack what it had not saved. So from edition 4 on, the unclean end of a
//! server between the first request and the stop ends the whole program, also in a replay. A server
//! that another of the program's processes has told to end does not count. From edition 5 on, nor
//! does a request's helper that exits with an error: it holds no earlier request's data.

use super::family::Member;
use crate::{
    exits,
    notices::{Notice, Notices},
};
use libc::{SIGINT, SIGKILL, SIGQUIT, SIGTERM};
use quorate_version::Behaviour;
use std::{os::unix::process::ExitStatusExt as _, process::ExitStatus};

#[derive(Clone, Copy, Eq, PartialEq)]
enum Phase {
    Prepared,
    Starting,
    Serving,
    Stopping,
}

pub(super) struct Crashes {
    phase: Phase,
    behaviour: Behaviour,
    /// How many requests have begun.
    pub(super) requests: u64,
    /// A crash that matters only if the program outlives it.
    unreported: Option<String>,
    notices: Notices,
}

impl Crashes {
    pub(super) fn new(behaviour: Behaviour) -> Self {
        let notices = Notices::default();
        Self { phase: Phase::Prepared, behaviour, requests: 0, unreported: None, notices }
    }

    pub(super) fn on_start(&mut self) {
        self.phase = Phase::Starting;
    }

    /// The time of the start is announced like a request, but before the start.
    pub(super) fn on_request(&mut self) {
        self.requests += 1;
        if self.phase == Phase::Starting {
            self.phase = Phase::Serving;
        }
        self.report();
    }

    pub(super) fn on_stop(&mut self) {
        self.phase = Phase::Stopping;
        self.report();
    }

    fn report(&mut self) {
        if let Some(name) = self.unreported.take() {
            self.notices.print(Notice::ServerCrashed(name));
        }
    }

    /// Takes the status of a process that is about to end. Returns whether the program must end.
    pub(super) fn on_exit(&mut self, process: &Member, status: ExitStatus) -> bool {
        if self.phase != Phase::Serving || !is_crash(process, status) {
            return false;
        }
        let is_helper = process.request == self.requests && process.parent.is_some();
        if self.behaviour.excuses_helpers && is_helper && status.code().is_some() {
            return false;
        }
        if !self.behaviour.ends_with_servers {
            self.unreported = Some(process.name.clone());
        }
        self.behaviour.ends_with_servers
    }
}

fn is_crash(process: &Member, status: ExitStatus) -> bool {
    let has_received = |signal: i32| process.received >> signal & 1 == 1;
    let is_asked = match status.signal() {
        // The module `deaths` tells who has sent this one.
        Some(SIGKILL) => true,
        Some(signal) => has_received(signal),
        None => [SIGINT, SIGQUIT, SIGTERM].into_iter().any(has_received),
    };
    process.is_server && !is_asked && !exits::is_clean(status, SIGTERM)
}

#[cfg(test)]
mod tests {
    use super::*;
    use libc::{SIGABRT, SIGHUP};

    fn server(received: &[i32]) -> Member {
        let received = received.iter().map(|signal| 1 << signal).sum();
        Member { is_server: true, received, ..Member::default() }
    }

    #[test]
    fn a_server_crashes_unless_it_ends_cleanly_or_as_another_process_has_asked() {
        for (received, status, is_counted) in [
            (&[][..], SIGABRT, true),
            (&[], 1 << 8, true),
            (&[SIGHUP], 1 << 8, true),
            (&[SIGTERM], SIGABRT, true),
            (&[], 0, false),
            (&[], SIGKILL, false),
            (&[SIGABRT], SIGABRT, false),
            (&[SIGTERM], 1 << 8, false),
        ] {
            let status = ExitStatus::from_raw(status);
            assert_eq!(is_crash(&server(received), status), is_counted, "{received:?} {status}");
        }
        assert!(!is_crash(&Member::default(), ExitStatus::from_raw(SIGABRT)));
    }

    #[test]
    fn a_crash_counts_only_between_the_first_request_and_the_stop() {
        let mut crashes = Crashes::new(Behaviour::NEWEST);
        let events =
            [Crashes::on_request, Crashes::on_start, Crashes::on_request, Crashes::on_stop];
        let ends = events.map(|event| {
            event(&mut crashes);
            crashes.on_exit(&server(&[]), ExitStatus::from_raw(SIGABRT))
        });
        assert_eq!(ends, [false, false, true, false]);
    }

    #[test]
    fn only_an_exit_code_of_the_current_requests_helper_is_excused() {
        let mut crashes = Crashes::new(Behaviour::NEWEST);
        crashes.on_start();
        crashes.on_request();
        for (request, parent, status, is_counted) in [
            (1, Some(2), 81 << 8, false),
            (0, Some(2), 81 << 8, true),
            (1, None, 81 << 8, true),
            (1, Some(2), SIGABRT, true),
        ] {
            let process = Member { request, parent, ..server(&[]) };
            assert_eq!(crashes.on_exit(&process, ExitStatus::from_raw(status)), is_counted);
        }
    }
}
