//! Tells the user what the tracer notices about a program that a command runs.

use crate::Console;
use quorate_host::program::{CALLS_UNDETECTED, NoticeBoard};

/// Like [`printing_board`], and says so if outside calls cannot be noticed.
pub(crate) fn notice_board(is_traced: bool, console: &Console) -> NoticeBoard {
    note_if_untraced(is_traced, console);
    printing_board(console)
}

/// Returns a board that prints each warning at once.
pub(crate) fn printing_board(console: &Console) -> NoticeBoard {
    let console = console.clone();
    NoticeBoard::reporting_to(move |it| console.warning(&it.code, &it.reason))
}

pub(crate) fn note_if_untraced(is_traced: bool, console: &Console) {
    if !is_traced && !console.is_json() {
        console.note(format_args!("note: {CALLS_UNDETECTED}"));
    }
}
