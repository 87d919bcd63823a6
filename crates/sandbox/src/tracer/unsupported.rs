//! Stands in for the tracer on processors where no safe call can skip a system call.

use super::{
    clock_file::TimeFiles,
    exits::{EarlyEnd, RunningProcess},
    messages::{GuardMessage, TracedProgram},
};
use std::{
    io,
    os::fd::{BorrowedFd, OwnedFd},
    process::Command,
};

pub(super) enum Tracer {}

impl Tracer {
    pub(super) fn seize(
        _init: i32,
        _program: TracedProgram,
        _files: TimeFiles,
    ) -> io::Result<Self> {
        unsupported()
    }

    pub(super) fn on_message(&mut self, _message: GuardMessage) {}

    pub(super) fn on_change(&mut self, _thread: i32, _status: i32) {}

    pub(super) fn prepare_sleep(&mut self) -> Option<BorrowedFd<'_>> {
        match *self {}
    }

    pub(super) fn watch_memory(&mut self) -> Option<std::time::Duration> {
        match *self {}
    }

    pub(super) fn hold_timers(&mut self, _is_held: bool) {}

    pub(super) fn serve_order(&mut self) {}

    pub(super) fn early_end(&self) -> Option<EarlyEnd> {
        match *self {}
    }

    pub(super) fn has_left_data(&self) -> bool {
        match *self {}
    }

    pub(super) fn on_early_end(&mut self) {}

    pub(super) fn begin_stop(&mut self) -> Option<i32> {
        match *self {}
    }

    pub(super) fn processes(&mut self) -> Vec<RunningProcess> {
        match *self {}
    }

    pub(super) fn has_stop_failed(&self) -> bool {
        match *self {}
    }
}

pub(super) fn install(_program: &TracedProgram) -> io::Result<Vec<OwnedFd>> {
    unsupported()
}

pub(super) fn probe(_child: Command) -> io::Result<()> {
    unsupported()
}

pub(super) fn check_from_inside() -> io::Result<()> {
    unsupported()
}

fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::other("the tracer needs an x86-64 processor"))
}

pub fn is_go(_executable: std::fs::File) -> bool {
    false
}
