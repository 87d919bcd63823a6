//! Gives the files that a program writes the agreed time.

use crate::program::ProgramPlan;
use quorate_inodes::{Nanos, Table};
use quorate_sandbox::{Notice, NoticeBoard};
use quorate_store::files::FileTimes;
use std::{io, time::Duration};
use tracing::info;

#[derive(Debug)]
pub(super) enum FileClock {
    /// It sets the times of the real files. The board learns once that there are too many.
    Watched(Box<FileTimes>, Option<NoticeBoard>),
    /// A container's times are in this table.
    Tabled(Table),
}

impl FileClock {
    /// Begins at the time of the program's start. Returns `None` if files keep their real times.
    pub(super) fn start(plan: &ProgramPlan, table: Option<Table>) -> Option<Self> {
        let start = plan.start_time();
        if let Some(table) = table {
            move_clock(&table, start.map(Nanos::from));
            return Some(Self::Tabled(table));
        }
        let times = FileTimes::watch(&plan.home, start, plan.rules().behaviour());
        let times = times.inspect_err(|error| info!(%error, "written files keep their real times"));
        Some(Self::Watched(times.ok()?.into(), Some(plan.notices.clone())))
    }

    /// Dates the files that were written so far, and gives later ones this time.
    pub(super) fn begin_request(&mut self, time: Duration) {
        match self {
            Self::Watched(times, board) => {
                times.begin_request(time);
                if let Some(board) = board.take_if(|_board| times.is_full()) {
                    board.post(Notice::ManyFolders);
                }
            }
            Self::Tabled(table) => move_clock(table, Some(time.into())),
        }
    }

    /// Fails if a container's files may have wrong times.
    pub(super) fn finish(self) -> io::Result<()> {
        match self {
            Self::Watched(..) => Ok(()),
            Self::Tabled(table) => table.with(|_table| Ok(())),
        }
    }
}

pub(super) fn move_clock(table: &Table, time: Option<Nanos>) {
    // The table then refuses all further use, so the next tracer that needs it ends the instance.
    let _ = table.move_clock(time);
}
