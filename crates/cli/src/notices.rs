//! Tells the user what the tracer notices about a command's program, and how an audit goes.

use crate::Console;
use indicatif::ProgressBar;
use quorate_audit::{Event, Listener};
use quorate_sandbox::{CALLS_UNDETECTED, NoticeBoard};
use quorate_system::locked;
use std::sync::Mutex;

const PROGRESS_TEMPLATE: &str = "{bar:40} {pos}/{len} entries, {per_sec}, {eta} left";

/// Returns a listener that prints an audit's warnings, and shows its progress.
pub(crate) fn listener(console: &Console) -> Listener {
    let console = console.clone();
    let bar = Mutex::new(ProgressBar::hidden());
    Listener::new(move |event| match event {
        Event::Warning { code, message } => console.warning(code, message),
        Event::Untraced => note_if_untraced(false, &console),
        Event::Began { size, first } => {
            *locked(&bar) = console.progress_bar(size, PROGRESS_TEMPLATE).with_position(first);
        }
        Event::Checked => locked(&bar).inc(1),
        Event::Ended => locked(&bar).finish_and_clear(),
    })
}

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
