//! Says whether a program that was asked to stop has saved its state.

use crate::process_status::{ProcessStatus, SignalSet};
use quorate_version::image_parts::ImageCommand;
use std::{io, process::ExitStatus};

/// How a program has ended. Init exits with this number, and the guard writes it to the lock file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Stopped {
    /// It exited in time, and without an error.
    Clean = 0,
    /// It had to be killed.
    Killed = 1,
    /// One of its processes ended with an error after the signal.
    Failed = 10,
    /// It had ended before it got the signal.
    Earlier = 11,
    /// Its machine has killed one of its processes.
    Lost = 12,
    /// Before edition 4: it has killed one of its own processes, which may not have saved.
    CutShort = 13,
    /// It had ended before it got the signal, but with 0 or as a worker. So it held no write.
    Exited = 14,
    /// One of its servers had crashed.
    Crashed = 15,
    /// It had exited with 0, which has killed another of its processes that may have held data.
    Abandoned = 16,
}

impl Stopped {
    /// Returns what init has reported with its exit.
    pub(super) fn of_init(status: ExitStatus) -> Self {
        status.code().map_or(Self::Lost, Self::from_number)
    }

    /// Any other number counts as a kill.
    pub fn from_number(number: i32) -> Self {
        use Stopped::{Abandoned, Clean, Crashed, CutShort, Earlier, Exited, Failed, Lost};
        let known = [Clean, Failed, Earlier, Lost, CutShort, Exited, Crashed, Abandoned];
        known.into_iter().find(|stopped| *stopped as i32 == number).unwrap_or(Self::Killed)
    }

    /// Whether the program has caused its end, so that every replay repeats that.
    pub fn is_own(self) -> bool {
        matches!(self, Self::Earlier | Self::Exited | Self::Crashed | Self::Abandoned)
    }

    /// Of several images' ends, the worst decides on the files.
    pub fn is_worse_than(self, other: Self) -> bool {
        let rank = |stopped| match stopped {
            Self::Clean => 0,
            Self::Exited => 1,
            Self::Lost => 3,
            _ => 2,
        };
        rank(self) > rank(other)
    }
}

/// Keeps a program from inheriting that its stop signal is ignored, as a shell arranges for a job
/// in the background. An idle handler has the same effect here, and is not inherited.
pub fn restore_stop_signal(command: &ImageCommand) -> io::Result<()> {
    if ProcessStatus::own()?.has(SignalSet::Ignored, command.stop_signal) {
        drop(tokio::signal::unix::signal(command.stop_signal.into())?);
    }
    Ok(())
}
