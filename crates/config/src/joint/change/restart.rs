//! A split or a recovery clones a running program, with the random bytes that it has in memory.

use crate::config::Config;
use quorate_host::{CheckpointKind, rehearsal::Hold};

/// Layer 2 switches by positions, which no epoch names.
pub(super) fn is_possible(config: &Config) -> bool {
    config.program().is_some() && config.layer2().is_empty()
}

pub(super) fn is_set(after: &Config) -> bool {
    after.membership().is_some_and(|membership| membership.restarts)
}

/// Warns of a split after which both halves may hand out the same tokens.
pub(super) fn split_warning(config: &Config, halves: &[Config]) -> Option<String> {
    let plan = config.program()?;
    let interval = plan
        .store()
        .states()
        .stated_interval(plan.rules().checkpoint_entries.or(plan.checkpoint_entries));
    let cure = if !halves.iter().all(is_set) {
        "the proposal does not restart it, so propose again from an upgraded replica that runs it"
    } else if interval.unwrap_or(0) == 0 {
        "first add checkpoints with `quorate deploy --checkpoint-entries N`, or deploy a new \
         version in each half before clients return"
    } else {
        return None;
    };
    Some(format!("both halves of the program may hand out the same tokens; {cure}"))
}

/// Warns of a split whose restart is known to lose data.
pub(super) fn hold_warning(config: &Config, halves: &[Config]) -> Option<String> {
    let since = config.program()?.store().states().kept_entry().unwrap_or_default();
    let reason = Hold::read(&config.data(), CheckpointKind::Plain, since)?.reason();
    let restarts = halves.iter().any(is_set);
    restarts
        .then(|| format!("the split restarts the program, although a checkpoint is held: {reason}"))
}

/// Warns of a recovery after which the program may repeat the tokens of the discarded requests.
#[must_use]
pub fn recovery_warning(config: &Config, has_checkpoints: bool) -> Option<&'static str> {
    let restarts = is_possible(config) && has_checkpoints;
    (config.program().is_some() && !restarts).then_some(
        "the program does not restart, so it may hand out tokens that the lost cluster gave to \
         other users; deploy a new version before clients return",
    )
}
