//! What goes to standard output and standard error.

use crate::failure::Failure;
use serde::Serialize;
use std::{
    io::{self, ErrorKind, IsTerminal as _, Write as _},
    sync::{Arc, OnceLock},
};

/// How results are written.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum OutputFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

/// Standard output for results, standard error for what is said about them.
///
/// What cannot be written ends no command. A result that was lost is an error at its end, by
/// [`Self::finish`]; a reader that went away (`quorate audit | head`) is none, since it had enough.
#[derive(Clone, Debug)]
pub(crate) struct Console {
    format: OutputFormat,
    /// Why standard output took no more. Nothing is written after that: a result with a gap could
    /// pass as a whole one.
    write_error: Arc<OnceLock<io::Error>>,
}

impl Console {
    /// A console that writes in this format.
    pub(crate) fn new(format: OutputFormat) -> Self {
        Self { format, write_error: Arc::default() }
    }

    /// Whether results are JSON.
    pub(crate) fn is_json(&self) -> bool {
        self.format == OutputFormat::Json
    }

    /// Whether a person watches standard error, so that progress is worth showing.
    pub(crate) fn shows_progress(&self) -> bool {
        io::stderr().is_terminal()
    }

    /// Writes bytes of a result as they are.
    pub(crate) fn bytes(&self, bytes: &[u8]) {
        if self.is_lost() {
            return;
        }
        let mut out = io::stdout().lock();
        if let Err(error) = out.write_all(bytes).and_then(|()| out.flush()) {
            let _ = self.write_error.set(error);
        }
    }

    /// Whether standard output takes nothing any more.
    pub(crate) fn is_lost(&self) -> bool {
        self.write_error.get().is_some()
    }

    /// Tells at the end of a command whether its result was written.
    pub(crate) fn finish(&self) -> Result<(), Failure> {
        self.write_error.get().map_or(Ok(()), check_write_error)
    }

    /// Writes a line of a result, for people.
    pub(crate) fn line(&self, text: impl std::fmt::Display) {
        self.bytes(format!("{text}\n").as_bytes());
    }

    /// Writes a result as one line of JSON.
    pub(crate) fn json(&self, value: &impl Serialize) {
        match serde_json::to_string(value) {
            Ok(text) => self.line(text),
            Err(error) => self.note(format_args!("the result has no JSON form: {error}")),
        }
    }

    /// Says something about a result, on standard error.
    pub(crate) fn note(&self, text: impl std::fmt::Display) {
        let _ = writeln!(io::stderr().lock(), "{text}");
    }

    /// Says why a command failed: on standard error, as JSON where results are.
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

/// What a failed write of a result comes to: nothing where its reader went away.
pub(crate) fn check_write_error(error: &io::Error) -> Result<(), Failure> {
    if error.kind() == ErrorKind::BrokenPipe {
        return Ok(());
    }
    let message = format!("the result could not be written to standard output: {error}");
    Err(Failure::failed("output", message).hint("what was written until then is not all of it"))
}
