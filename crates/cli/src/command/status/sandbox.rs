//! The lines of `quorate status` about the sandbox of a replica's program.

use quorate_gateway::Status;

/// Returns each line's label and text, or nothing if the replica runs no program.
pub(super) fn lines(status: &Status) -> Vec<(&'static str, String)> {
    let Some(sandbox) = status.instance.as_ref().and_then(|it| it.sandbox.as_ref()) else {
        return Vec::new();
    };
    let seccomp = if sandbox.seccomp { "seccomp" } else { "no seccomp" };
    let mechanisms = match (sandbox.landlock_abi, &sandbox.namespaces_reason) {
        (0, _) => {
            return vec![("sandbox", "NOT ENFORCED: Landlock is missing or forbidden".to_owned())];
        }
        (abi, None) => format!("Landlock ABI {abi}, {seccomp}, namespaces"),
        (abi, Some(reason)) => format!("Landlock ABI {abi}, {seccomp}, no namespaces ({reason})"),
    };
    let enforced = format!("enforced: {}", sandbox.enforced.join(", "));
    let gaps = sandbox.not_enforced.iter();
    let gaps = gaps.map(|gap| format!("NOT ENFORCED: {}: {}", gap.name, gap.reason));
    let restrictions = sandbox.restrictions.iter().map(|it| format!("restricted: {it}"));
    let details = [enforced].into_iter().chain(gaps).chain(restrictions);
    [("sandbox", mechanisms)].into_iter().chain(details.map(|text| ("", text))).collect()
}
