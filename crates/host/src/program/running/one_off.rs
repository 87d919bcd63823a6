//! Runs an operators' command before the program, and keeps what it has printed.
//!
//! It has the variables, user, volumes and network of its image, but a sandbox of its own. Its exit
//! status changes nothing, because every instance gets the same.

use super::{
    Program, file_clock::FileClock, jobs, part::PreparedPart, timeline::Pace, wiring::Wiring,
};
use crate::program::ProgramError;
use quorate_sandbox::{NOT_CONFINED, Stopped};
use quorate_system::files::ignore_not_found;
use quorate_version::{FilesError, OneOff, layout};
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

/// A guard's last line begins like this, unless its program has exited with 0.
const END_MARK: &str = "\n(ended with ";
const CLEAN_END: &str = "exit status: 0)\n";

/// How a command has ended at one instance.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct OneOffResult {
    /// Its exit status, as a shell gives it.
    pub status: u8,
    /// What it has printed.
    pub output: String,
}

fn first_line(number: u64) -> String {
    format!("(command {number})\n")
}

impl OneOffResult {
    /// Returns `None` unless the program in this folder still has the output of that command.
    #[must_use]
    pub fn read(home: &Path, number: u64) -> Option<Self> {
        let log = layout::one_off_log(home);
        let parts = [super::output::rotated_path(&log), log].map(fs::read);
        Self::parse(
            &String::from_utf8_lossy(&parts.map(Result::unwrap_or_default).concat()),
            number,
        )
    }

    fn parse(text: &str, number: u64) -> Option<Self> {
        let (output, end) = text.strip_prefix(&first_line(number))?.rsplit_once(END_MARK)?;
        let (kind, rest) = end.split_once(": ")?;
        let code: u8 = rest.split([' ', ')']).next()?.parse().ok()?;
        let status = if kind == "signal" { code.saturating_add(128) } else { code };
        Some(Self { status, output: output.to_owned() })
    }
}

/// Fails only if the command has not run to its own end.
pub(super) async fn run(
    once: &OneOff,
    prepared: PreparedPart,
    wiring: &Wiring,
) -> Result<(), ProgramError> {
    run_at_pace(once.number, prepared, wiring, Pace::Real).await
}

impl Program {
    /// Runs only a command, in the place of the program's own image. It skips waits, as a replay
    /// does.
    pub async fn run_alone(&mut self, words: Vec<String>) -> Result<OneOffResult, ProgramError> {
        let parts = self.prepare(false).await?;
        let own = parts.iter().find(|part| !part.is_further());
        let part = own.ok_or_else(|| self.plan.start_error(&"it has no part"))?.with_one_off(words);
        let mut wiring = Wiring::start(&self.plan, &parts).await?;
        let mut prepared = self.in_background(|_plan| part.prepare()).await?;
        let table = prepared.part.table.clone();
        prepared.timeline = self.plan.timeline(&wiring, self.health(), table.clone()).await;
        let _file_times = FileClock::start(&self.plan, table);
        let ended = run_at_pace(0, prepared, &wiring, Pace::Skipping(Duration::MAX)).await;
        wiring.stop().await;
        ended?;
        let result = OneOffResult::read(&self.plan.home, 0);
        result.ok_or_else(|| self.plan.start_error(&"its command has printed too much"))
    }
}

async fn run_at_pace(
    number: u64,
    prepared: PreparedPart,
    wiring: &Wiring,
    pace: Pace,
) -> Result<(), ProgramError> {
    let log = prepared.part.log();
    begin_log(&log, number).map_err(FilesError::at(&log))?;
    let limit = prepared.part.plan.script_timeout();
    let (is_in_time, job) = jobs::run_to_end(prepared, wiring, limit, pace).await?;
    let (stopped, _last_lines) = job.outcome();
    let output = job.output.final_lines();
    let is_killed = output.ends_with("(SIGKILL))") || output.contains(NOT_CONFINED);
    match stopped {
        _ if !is_in_time => Err(ProgramError::OneOffRunning { after: limit, output }),
        Stopped::Clean => {
            super::output::append(&log, &[END_MARK, CLEAN_END].concat());
            Ok(())
        }
        Stopped::Earlier if !is_killed => Ok(()),
        _ => Err(ProgramError::OneOffLost { output }),
    }
}

fn begin_log(log: &Path, number: u64) -> io::Result<()> {
    ignore_not_found(fs::remove_file(super::output::rotated_path(log)))?;
    ignore_not_found(fs::remove_file(log))?;
    File::create_new(log)?.write_all(first_line(number).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_line_gives_the_status_and_only_for_the_same_command() {
        let parse = |text: &str| OneOffResult::parse(&format!("(command 7)\n{text}"), 7);
        let faked = "a\n(ended with exit status: 0)\n";
        for (output, end, status) in [
            ("", "exit status: 0", 0),
            (faked, "exit status: 3", 3),
            ("b", "signal: 11 (SIGSEGV)", 139),
        ] {
            let expected = OneOffResult { status, output: output.to_owned() };
            assert_eq!(parse(&format!("{output}\n(ended with {end})\n")), Some(expected));
        }
        assert_eq!(parse("still running"), None);
        assert_eq!(OneOffResult::parse(&format!("(command 6)\n{faked}"), 7), None);
    }
}
