//! Tells the user what the tracer notices about a program that a command runs.

use crate::Console;
use quorate_host::program::{CALLS_UNDETECTED, NoticeBoard};

/// Returns a board that prints each warning at once. Says so if nothing can be noticed.
pub(crate) fn notice_board(is_traced: bool, console: &Console) -> NoticeBoard {
    note_if_untraced(is_traced, console);
    let console = console.clone();
    NoticeBoard::reporting_to(move |it| console.warning(&it.code, &it.reason))
}

pub(crate) fn note_if_untraced(is_traced: bool, console: &Console) {
    if !is_traced && !console.is_json() {
        console.note(format_args!("note: {CALLS_UNDETECTED}"));
    }
}
