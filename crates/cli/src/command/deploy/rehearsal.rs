//! Tells the operator how the rehearsal of a deployment went.

use crate::Console;
use quorate_gateway::Rehearsal;
use quorate_host::rehearsal::DiscardedRoutes;

/// The `--discard` that skips a rehearsal.
pub(super) const ALL_ROUTES: &str = "/";

/// Returns the phase in which a replica votes, before which it may rehearse.
pub(super) fn phase(discarded: &DiscardedRoutes) -> &'static str {
    match discarded.covers_all() {
        true => "voting",
        false => "rehearsing: the replica tries this on a copy of the data, which replays its log",
    }
}

pub(super) fn print(rehearsal: &Rehearsal, discarded: &DiscardedRoutes, console: &Console) {
    if let Some(warning) = &rehearsal.warning {
        console.warning(&warning.code, &warning.reason);
    } else if !console.is_json() {
        console.line(summary(rehearsal, !discarded.is_empty() || !rehearsal.notes.is_empty()));
        for note in &rehearsal.notes {
            console.line(format_args!("          {note}"));
        }
    }
}

/// With `is_partial`, some requests were left out.
fn summary(rehearsal: &Rehearsal, is_partial: bool) -> String {
    match (&rehearsal.untested, rehearsal.requests) {
        (Some(reason), _) => format!("untested  {reason}"),
        (None, 0) if is_partial => "rehearsed nothing: no other request shows written data".into(),
        (None, 0) => "rehearsed nothing: no logged request shows written data".to_owned(),
        (None, 1) => "rehearsed 1 sampled request, which still shows its data".to_owned(),
        (None, count) => format!("rehearsed {count} sampled requests, which still show their data"),
    }
}
