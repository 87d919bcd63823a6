//! Writes to standard output and standard error.

use crate::Failure;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use std::{
    io::{self, ErrorKind, IsTerminal as _, Write as _},
    sync::{Arc, OnceLock},
};

/// The format of results.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum OutputFormat {
    /// Text for people.
    Text,
    /// One JSON object per line.
    Json,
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
}

impl Console {
    pub(crate) fn new(format: OutputFormat) -> Self {
        Self { format, write_error: Arc::default() }
    }

    /// Returns whether results are JSON.
    pub(crate) fn is_json(&self) -> bool {
        self.format == OutputFormat::Json
    }

    /// Returns a progress bar, which is hidden unless a person is watching.
    pub(crate) fn progress_bar(&self, length: u64, template: &str) -> ProgressBar {
        if self.is_json() || !io::stderr().is_terminal() {
            return ProgressBar::hidden();
        }
        let style = ProgressStyle::with_template(template);
        ProgressBar::new(length).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
    }

    /// Writes raw bytes to standard output.
    pub(crate) fn bytes(&self, bytes: &[u8]) {
        if self.is_closed() {
            return;
        }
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
        let _ = writeln!(io::stderr().lock(), "{text}");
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
        self.note(format_args!("error[{}]: {}", failure.code, failure.message));
        if let Some(hint) = &failure.hint {
            self.note(format_args!("hint: {hint}"));
        }
    }
}

/// Turns an error on standard output into a failure, unless the reader closed the pipe.
pub(crate) fn check_write_error(error: &io::Error) -> Result<(), Failure> {
    if error.kind() == ErrorKind::BrokenPipe {
        return Ok(());
    }
    let message = format!("the result could not be written to standard output: {error}");
    Err(Failure::failed("output", message).hint("the output is incomplete"))
}
