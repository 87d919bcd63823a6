//! Completes the last attempt with what needs no further start.

use super::{
    compare::CallResult,
    file_routes,
    instances::Service,
    replay::Replay,
    settings::Settings,
    stages::{Attempt, Stage, Stages},
};
use quorate_replica::instance::is_read_only;
use quorate_types::Call;
use quorate_version::Mechanism;
use std::collections::BTreeSet;

/// The interval that the command gets if the program survives checkpoints. It also bounds the
/// replay after a request that crashes the program.
const CHECKPOINT_ENTRIES: u64 = 10_000;

pub(super) fn draw(stages: &Stages<'_>, attempt: &mut Attempt) {
    let Attempt { settings, expected, notes, .. } = attempt;
    if attempt.stage == Stage::Restarted {
        notes.extend(unchecked_timers(settings, stages.pause.as_secs()));
    }
    notes.extend(settings.drop_version_headers(expected));
    notes.extend(file_routes::notes(settings, &stages.calls, expected));
    let warnings = expected.iter().flatten().flat_map(quorate_host::header_warnings);
    let warnings = warnings.map(|text| format!("warning: {text} (header-not-ascii)"));
    notes.extend(BTreeSet::from_iter(warnings));
    attempt.untested =
        only_errors(&stages.calls, expected).or_else(|| voided(stages.replay, expected));
    match attempt.checkpoints {
        Some(Err(_)) => propose_checkpoints(settings, false),
        Some(Ok(())) if attempt.untested.is_none() => propose_checkpoints(settings, true),
        _ => {}
    }
}

fn unchecked_timers(settings: &Settings, seconds: u64) -> Option<String> {
    if settings.spec()?.rules().has(Mechanism::Timers) {
        return None;
    }
    let longer = if seconds > 0 { format!(" of more than {seconds} s") } else { String::new() };
    Some(format!("timers{longer} were not checked; see --pause"))
}

/// Switches checkpoints on or off. An interval that the user chose stays, if they are safe.
fn propose_checkpoints(settings: &mut Settings, are_safe: bool) {
    if let Service::Managed(spec) = &mut settings.service {
        let interval = spec.checkpoint_entries.unwrap_or(CHECKPOINT_ENTRIES);
        spec.checkpoint_entries = are_safe.then_some(interval);
        if !are_safe {
            spec.version.rules.dump.iter_mut().for_each(|dump| dump.entries = None);
        }
    }
}

/// Equal errors count as equal responses, so this says whether all requests or all writes failed.
fn only_errors(calls: &[Call], results: &[CallResult]) -> Option<String> {
    let has_writes = calls.iter().any(|it| !is_read_only(&it.request));
    let mut statuses = BTreeSet::new();
    for (call, result) in calls.iter().zip(results) {
        if !has_writes || !is_read_only(&call.request) {
            statuses.extend(result.as_ref().ok().map(|it| it.status));
        }
    }
    statuses.first().filter(|lowest| **lowest >= 400)?;
    let kind = if has_writes { "write" } else { "request" };
    let statuses = Vec::from_iter(statuses.iter().map(u16::to_string)).join(" or ");
    Some(format!("every {kind} failed with {statuses}, so the check covers only errors"))
}

/// A new mechanism can void the recorded cookies, and equal errors would then look like success.
fn voided(replay: &Replay, results: &[CallResult]) -> Option<String> {
    replay.schedule().into_iter().zip(results).find_map(|(at, result)| {
        let (recorded, now) = replay.statuses.get(at).copied()?.zip(result.as_ref().ok())?;
        let (request, status) = (&replay.requests[at], now.status);
        (recorded < 400 && status >= 400).then(|| {
            let name = format!("{} {}", request.method, request.path);
            format!("{name} got {recorded} in the recording, and now gets {status}")
        })
    })
}
