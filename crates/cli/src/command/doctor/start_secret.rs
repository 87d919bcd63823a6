//! Finds a program that refuses, after a restart, what it has handed out before.
//!
//! A secret that each start draws shows only if a restart lies between a value's issue and its use.
//! So one instance restarts after the first call, and every later one meets another secret. A call
//! that then fails may only show that the recording is stale. It counts if it also fails after a
//! restart directly before it.

use super::{
    checkpoint::{Check, ENDS_SESSIONS},
    compare::CallResult,
    progress::quote,
    stages::{Attempt, Stages},
};
use crate::output_text::printable;
use quorate_host::{
    InstanceProblem,
    rehearsal::{is_denial, is_write},
};
use quorate_types::{Request, Response};
use std::{fs::File, io::Read as _, path::Path};

/// A program warns of a missing secret during its start.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// Withdraws an attempt's approval of checkpoints, if the program has such a secret. A write that
/// fails for it also explains why data was missing after a checkpoint.
pub(super) async fn check(stages: &Stages<'_>, attempt: &mut Attempt) {
    let had_passed = attempt.checkpoints == Some(Ok(()));
    if !had_passed && !attempt.loses_data() {
        return;
    }
    let (calls, plain) = (&stages.calls, &attempt.expected);
    let check = Check { launcher: stages.launcher, calls, plain };
    let Some(Ok(mut run)) = check.with_restart(&attempt.settings, 1).await else { return };
    let is_refused = |at: &usize| {
        new_failure(&plain[*at], &run.answers[*at]).is_some_and(|(_usual, failure)| {
            had_passed || is_write(&calls[*at].request) && !is_denial(failure)
        })
    };
    let Some(at) = (1..run.answers.len()).find(is_refused) else { return };
    if at > 1 {
        let check = Check { calls: &calls[..=at], ..check };
        let Some(Ok(direct)) = check.with_restart(&attempt.settings, at).await else { return };
        run = direct;
    }
    let Some((usual, failure)) = run.answers.get(at).and_then(|it| new_failure(&plain[at], it))
    else {
        return;
    };
    let Request { method, path, .. } = &*calls[at].request;
    let seen = format!(
        "after a restart, {method} {path} gets {} instead of {}",
        failure.status, usual.status
    );
    if is_denial(failure) {
        attempt.notes.push(format!("{seen}; {ENDS_SESSIONS}"));
        attempt.checkpoints.take_if(|_verdict| had_passed);
        return;
    }
    let line = line_on_secret(&run.home).map(|line| format!("the program has printed: {line}"));
    attempt.notes.extend(line);
    let reason = format!(
        "{seen}, so the program draws a secret at each start, or keeps that value in memory; give \
         it the secret as a variable or in a volume, and run the doctor again; until then the log \
         cannot be pruned"
    );
    attempt.checkpoints = Some(Err(InstanceProblem { code: "answers-differ", reason }));
}

/// Returns both responses, if only the second one is a failure.
fn new_failure<'a>(
    usual: &'a CallResult,
    other: &'a CallResult,
) -> Option<(&'a Response, &'a Response)> {
    let has_failed = |response: &Response| response.status >= 400 || is_denial(response);
    let (usual, other) = usual.as_ref().ok().zip(other.as_ref().ok())?;
    (!has_failed(usual) && has_failed(other)).then_some((usual, other))
}

/// Some programs name the variable there.
fn line_on_secret(home: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(home.join("output.log"))
        .ok()?
        .take(OUTPUT_BYTES_MAX)
        .read_to_end(&mut bytes)
        .ok()?;
    let output = printable(&bytes);
    let line = output.lines().find(|line| line.to_ascii_lowercase().contains("secret"))?;
    // A line of a log begins with its time and its level.
    let start = line.to_ascii_lowercase().find("secret")?.saturating_sub(30);
    Some(quote((start..).find_map(|start| line.get(start..))?))
}
