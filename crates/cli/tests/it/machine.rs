//! Finds out which mechanisms this machine offers to programs.

use crate::binary::User;
use quorate_testing::skip_for_mechanism;
use quorate_version::Mechanism;
use serde_json::Value;
use std::{env, sync::LazyLock};

/// The variable with which the tests imitate a machine that offers less.
pub(crate) const LIMIT: &str = "QUORATE_SANDBOX_LIMIT";

/// The warnings about missing mechanisms. Only the real binary can probe them, because a probe
/// starts the running executable again. `offline` has a probe of its own, because it needs
/// Landlock's rules for ports only without `namespaces`.
static REFUSALS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let probe = |mechanisms| {
        let init = format!("init --output json --dir probe --run true --agree {mechanisms}");
        User::new().line(&init).exits(0).stderr
    };
    let warnings = probe("trace,namespaces") + &probe("offline");
    let warnings = warnings.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    warnings.map(|line| line["warning"]["message"].as_str().unwrap().to_owned()).collect()
});

/// Returns the limit under which the tests run, for a process with an empty environment.
pub(crate) fn limit() -> Option<(&'static str, String)> {
    env::var(LIMIT).ok().map(|limit| (LIMIT, limit))
}

/// Adds a test's own limit to that.
pub(crate) fn limit_with(own: &str) -> String {
    format!("{},{own}", env::var(LIMIT).unwrap_or_default())
}

fn refusal(mechanism: Mechanism) -> Option<&'static String> {
    REFUSALS.iter().find(|message| message.contains(&format!("mechanism `{}`", mechanism.name())))
}

pub(crate) fn offers(mechanism: Mechanism) -> bool {
    refusal(mechanism).is_none()
}

/// Returns whether the machine has all of these. If not, reports that the test is skipped.
pub(crate) fn require(mechanisms: &[Mechanism]) -> bool {
    for mechanism in mechanisms {
        if let Some(message) = refusal(*mechanism) {
            skip_for_mechanism(Mechanism::DEFAULT.contains(mechanism), message);
            return false;
        }
    }
    true
}

/// Like [`require`], for the mechanisms without which a replica rehearses nothing.
pub(crate) fn require_rehearsals() -> bool {
    require(&[Mechanism::Trace, Mechanism::Namespaces])
}

/// Returns whether the machine has a sandbox at all. If not, reports that the test is skipped.
pub(crate) fn require_sandbox() -> bool {
    let is_missing = refusal(Mechanism::Namespaces).is_some_and(|why| why.contains("no Landlock"));
    if is_missing {
        skip_for_mechanism(true, "this machine has no Landlock");
    }
    !is_missing
}

/// Returns the option with those of the wanted mechanisms that the machine has. `init` needs it,
/// because its defaults do not depend on the machine.
pub(crate) fn agree_on(wanted: &[Mechanism]) -> String {
    let offered = wanted.iter().copied().filter(|mechanism| offers(*mechanism));
    let names: Vec<_> = offered.map(Mechanism::name).collect();
    if names.is_empty() {
        "--agree=none".to_owned()
    } else {
        format!("--agree={}", names.join(","))
    }
}

/// Like [`agree_on`], for the default mechanisms.
pub(crate) fn agree() -> &'static str {
    static OPTION: LazyLock<String> = LazyLock::new(|| agree_on(&Mechanism::DEFAULT));
    &OPTION
}
