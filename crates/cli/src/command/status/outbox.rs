//! The lines about calls to other services.

use quorate_gateway::{DestinationStatus, OutboxStatus, ProgramWarning};

pub(super) fn lines(OutboxStatus { destinations, error }: &OutboxStatus) -> Vec<String> {
    let describe = |it: &ProgramWarning| format!("{} ({})", it.reason, it.code);
    let mut lines = Vec::from_iter(error.iter().map(describe));
    for DestinationStatus { name, listed, oldest_seconds, error, .. } in destinations {
        lines.push(match listed {
            0 => format!("{name}: no call waits"),
            _ => format!("{name}: {listed} listed, the oldest for {oldest_seconds} s"),
        });
        lines.extend(error.iter().map(|it| format!("{name}: {}", describe(it))));
        if error.is_none() && *oldest_seconds >= 3 {
            lines.push(format!("{name}: replicas take turns, so another one may show an error"));
        }
    }
    if lines.is_empty() { vec!["timers only".to_owned()] } else { lines }
}
