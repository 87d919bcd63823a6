//! Writes to standard output and standard error.

use crate::{Failure, silence::Activity};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quorate_system::text::visible;
use serde::Serialize;
use std::{
    io::{self, ErrorKind, IsTerminal as _, Write as _},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    thread,
    time::{Duration, Instant},
};

/// The format of results.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum OutputFormat {
    /// Text for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// Turns an error on standard output into a failure, unless the reader closed the pipe.
pub(crate) fn check_write_error(error: &io::Error) -> Result<(), Failure> {
    if error.kind() == ErrorKind::BrokenPipe {
        return Ok(());
    }
    let message = format!("the result could not be written to standard output: {error}");
    Err(Failure::failed("output", message).hint("the output is incomplete"))
}

/// Writes results to standard output, and notes and errors to standard error.
///
/// A failed write never aborts a command. [`Self::finish`] reports it at the end, unless the reader
/// merely closed the pipe (`quorate audit | head`).
#[derive(Clone, Debug)]
pub(crate) struct Console {
    format: OutputFormat,
    /// The first error on standard output. Nothing is written after it, because a result with a gap
    /// could be mistaken for a complete one.
    write_error: Arc<OnceLock<io::Error>>,
    /// Whether standard output is kept for another program's bytes.
    are_lines_notes: bool,
    activity: Arc<Mutex<Activity>>,
}

impl Console {
    pub(crate) fn new(format: OutputFormat) -> Self {
        let activity = Arc::new(Mutex::new(Activity::new(Instant::now())));
        Self { format, write_error: Arc::default(), are_lines_notes: false, activity }
    }

    fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins the first phase. From now on, a long silence gets a note, unless results are JSON.
    pub(crate) fn watch_silence(&self, phase: &str) {
        if self.is_json() {
            return;
        }
        self.begin_phase(phase);
        let console = self.clone();
        // Commands block, so this needs a thread. They also work without it.
        let _ = thread::Builder::new().spawn(move || {
            loop {
                thread::sleep(Duration::from_millis(500));
                let note = console.activity().note_at(Instant::now());
                note.into_iter().for_each(|note| console.note(note));
            }
        });
    }

    /// Says what the command is doing, in words that follow "still".
    pub(crate) fn begin_phase(&self, phase: impl Into<String>) {
        self.activity().begin(Some(phase.into()), Instant::now());
    }

    /// Says what has happened last within the phase.
    pub(crate) fn set_detail(&self, detail: Option<String>) {
        self.activity().detail = detail;
    }

    /// Says that the command now serves, or waits for its user.
    pub(crate) fn end_phase(&self) {
        self.activity().begin(None, Instant::now());
    }

    /// Returns a console that writes its lines to standard error.
    pub(crate) fn with_lines_as_notes(&self) -> Self {
        Self { are_lines_notes: true, ..self.clone() }
    }

    /// Returns whether results are JSON.
    pub(crate) fn is_json(&self) -> bool {
        self.format == OutputFormat::Json
    }

    /// Returns a progress bar, which is hidden unless a person is watching.
    pub(crate) fn progress_bar(&self, length: u64, template: &str) -> ProgressBar {
        let style = ProgressStyle::with_template(template);
        let bar = ProgressBar::new(length)
            .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        if self.is_json() || !io::stderr().is_terminal() {
            bar.set_draw_target(ProgressDrawTarget::hidden());
        }
        self.activity().on_bar(&bar);
        bar
    }

    /// Writes raw bytes to standard output.
    pub(crate) fn bytes(&self, bytes: &[u8]) {
        #[cfg(test)]
        tests::WRITTEN.with_borrow_mut(|written| written.extend_from_slice(bytes));
        if self.is_closed() || cfg!(test) {
            return;
        }
        self.activity().on_output(Instant::now());
        let mut out = io::stdout().lock();
        if let Err(error) = out.write_all(bytes).and_then(|()| out.flush()) {
            let _ = self.write_error.set(error);
        }
    }

    /// Returns whether a write to standard output has failed.
    pub(crate) fn is_closed(&self) -> bool {
        self.write_error.get().is_some()
    }

    /// Fails if the command's result could not be written completely.
    pub(crate) fn finish(&self) -> Result<(), Failure> {
        self.write_error.get().map_or(Ok(()), check_write_error)
    }

    /// Writes one line of text to standard output.
    pub(crate) fn line(&self, text: impl std::fmt::Display) {
        if self.are_lines_notes {
            return self.note(text);
        }
        self.bytes(format!("{text}\n").as_bytes());
    }

    /// Writes a result as one line of JSON.
    pub(crate) fn json(&self, value: &impl Serialize) {
        match serde_json::to_string(value) {
            Ok(text) => self.line(text),
            Err(error) => self.note(format_args!("the result cannot be written as JSON: {error}")),
        }
    }

    /// Writes a result in the format that the user chose.
    pub(crate) fn result(&self, json: &impl Serialize, text: impl std::fmt::Display) {
        if self.is_json() { self.json(json) } else { self.line(text) }
    }

    /// Writes one line to standard error.
    pub(crate) fn note(&self, text: impl std::fmt::Display) {
        self.activity().on_output(Instant::now());
        let _ = writeln!(io::stderr().lock(), "{text}");
    }

    /// Writes a warning to standard error, as JSON if results are JSON.
    pub(crate) fn warning(&self, code: &str, message: &str) {
        if self.is_json() {
            self.note(serde_json::json!({ "warning": { "code": code, "message": message } }));
        } else {
            self.note(format_args!("warning: {message} ({code})"));
        }
    }

    /// Writes a failure to standard error, as JSON if results are JSON.
    pub(crate) fn failure(&self, failure: &Failure) {
        if self.is_json() {
            self.note(serde_json::json!({ "error": {
                "code": failure.code,
                "message": failure.message,
                "hint": failure.hint,
            }}));
            return;
        }
        // A message may quote a file that somebody else has written.
        self.note(format_args!("error[{}]: {}", failure.code, visible(&failure.message, "\n\t")));
        if let Some(hint) = &failure.hint {
            self.note(format_args!("hint: {hint}"));
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::{Program, command::Command};
    use clap::{FromArgMatches as _, Subcommand as _};
    use serde_json::Value;
    use std::cell::RefCell;

    thread_local! {
        /// What this thread wrote to standard output.
        pub(super) static WRITTEN: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }

    /// Calls `print` with `--output json`, and returns the lines of its output. All must be JSON.
    pub(crate) fn json_lines(print: impl FnOnce(&Console)) -> Vec<Value> {
        WRITTEN.take();
        print(&Console::new(OutputFormat::Json));
        let text = String::from_utf8(WRITTEN.take()).unwrap();
        text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    }

    /// Runs a command line, in which `DIR` stands for a temporary folder.
    fn run(line: &str) -> Vec<Value> {
        let dir = tempfile::tempdir().unwrap();
        let words = line.split(' ').map(|it| it.replace("DIR", dir.path().to_str().unwrap()));
        let parser = Command::augment_subcommands(clap::Command::new("quorate"));
        let command = Command::from_arg_matches(&parser.get_matches_from(words)).unwrap();
        json_lines(|console| assert!(command.run(&Program::new(), console).is_ok(), "{line}"))
    }

    #[test]
    fn a_path_that_is_not_utf_8_is_reported_without_a_panic() {
        use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};
        for line in ["quorate keygen", "quorate session --make-keys"] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join(OsStr::from_bytes(b"\xff"));
            let words = line.split(' ').map(OsStr::new).chain([path.as_os_str()]);
            let parser = Command::augment_subcommands(clap::Command::new("quorate"));
            let command = Command::from_arg_matches(&parser.get_matches_from(words)).unwrap();
            let lines =
                json_lines(|console| assert!(command.run(&Program::new(), console).is_ok()));
            assert_eq!(lines.len(), 1, "{line}");
        }
    }

    #[test]
    fn commands_that_write_files_report_them_in_json() {
        assert_eq!(run("quorate session --make-keys DIR/keys")[0]["replicas"], 3);
        let rows =
            run("quorate sim figure failed --out DIR --replicas 4 --clients 8 --engine pbft");
        assert_eq!((&rows[0]["engine"], &rows[0]["replicas"]), (&"pbft".into(), &4.0.into()));
        assert_eq!(run("quorate sim run swarm --commands 1 --save-plan -")[0]["event"], "plan");
    }
}
