//! What an audit tells its caller while it runs.

use quorate_sandbox::NoticeBoard;
use std::sync::Arc;

/// Something that an operator may want to see.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A doubt that does not end the work.
    Warning {
        /// A stable code that `quorate explain` knows.
        code: &'a str,
        /// One sentence.
        message: &'a str,
    },
    /// The program runs without the tracer, so its outside calls go unnoticed.
    Untraced,
    /// The walk through a log begins.
    Began {
        /// The log's entries.
        size: u64,
        /// The first entry that is checked.
        first: u64,
    },
    /// One more entry was checked.
    Checked,
    /// All entries were checked.
    Ended,
}

/// The callback that gets those events.
#[derive(Clone)]
pub struct Listener(Arc<dyn Fn(Event<'_>) + Send + Sync>);

impl Listener {
    /// Wraps a callback. A program's warnings may reach it from another thread.
    pub fn new(callback: impl Fn(Event<'_>) + Send + Sync + 'static) -> Self {
        Self(Arc::new(callback))
    }

    pub(crate) fn tell(&self, event: Event<'_>) {
        (self.0)(event);
    }

    pub(crate) fn warning(&self, code: &str, message: &str) {
        self.tell(Event::Warning { code, message });
    }

    /// Returns a board that passes on what the tracer notices about a program.
    pub(crate) fn notice_board(&self, is_traced: bool) -> NoticeBoard {
        if !is_traced {
            self.tell(Event::Untraced);
        }
        let listener = self.clone();
        NoticeBoard::reporting_to(move |warning| listener.warning(&warning.code, &warning.reason))
    }
}
