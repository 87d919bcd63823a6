//! The ordering group's proposals to close and to replace a lost group.

use super::{Change, id_of};
use crate::config::{
    Config, ConfigError, MembershipConfig,
    epochs::{read_chain, refused},
};
use quorate_proof::{GroupId, PolicyChain, PolicyTree, Strict, epochs::LostGroups};
use quorate_types::{Epoch, Slot};
use std::path::PathBuf;

/// How much of a replaced group's chain a proposal carries, unless the recovery alone is longer.
const CHAIN_BYTES: usize = 256 << 10;

/// What happens to a group.
#[derive(Clone, Debug)]
pub enum Step {
    /// Its order and its policy become final.
    Close,
    /// It may go on after all.
    Open,
    /// It goes to the members of the recovery in this policy file.
    Replace(PathBuf),
    /// The same, for a recovery from another epoch than the group's last one.
    Rewind(PathBuf),
}

fn lost_groups(config: &Config) -> LostGroups {
    LostGroups::of(config.policy().text())
}

/// Whether a replacement may begin in any epoch of its group.
#[must_use]
pub fn rewinds(config: &Config) -> bool {
    config.membership().is_some_and(|membership| membership.rewinds)
}

/// Returns a slot up to which a recovery's backup certainly has the group's current history. After
/// an earlier recovery, the same slot may exist in two histories.
pub fn shared_slot(config: &Config, chain: &PolicyChain) -> Result<Slot, ConfigError> {
    let mut named = Vec::new();
    for membership in MembershipConfig::all(config.policies())? {
        if let Some((text, (group, _))) =
            membership.replacement.zip(LostGroups::of(&membership.lost).replaced.pop())
            && chain.group().is_within(group)
        {
            named.extend(recoveries(&recovered(&PolicyTree::parse(&text, &Strict)?, group)?).pop());
        }
    }
    Ok(last_shared(&named, &recoveries(chain)))
}

/// The policy and the slot of each recovery. That slot follows the last one of its backup.
fn recoveries(chain: &PolicyChain) -> Vec<(quorate_types::Digest, Slot)> {
    let proofs = chain.proofs().filter(|proof| proof.is_recovery());
    proofs.map(|proof| (proof.next.digest(), proof.certificate.slot())).collect()
}

/// `own` ends in the new recovery.
fn last_shared<T: Eq>(named: &[(T, Slot)], own: &[(T, Slot)]) -> Slot {
    let first_new = match own {
        // A block after a recovery shows that the ordering group has taken it.
        [.., earlier, (_, slot)] if named.last() == Some(earlier) && *slot > earlier.1.next() => {
            *slot
        }
        _ => named.iter().chain(own).map(|(_, slot)| *slot).min().unwrap_or_default(),
    };
    Slot(first_new.0.saturating_sub(1))
}

/// Returns the next config's `lost` and `replacement`.
pub(super) fn apply(
    config: &Config,
    change: &Change,
) -> Result<(String, Option<String>), ConfigError> {
    let (mut lost, mut replacement) = (lost_groups(config), None);
    let Change::Lost(group, step) = change else { return Ok((lost.policy_lines(), None)) };
    check_is_ordering(config)?;
    let was_closed = lost.closed.contains(group);
    lost.closed.retain(|it| it != group);
    match (step, was_closed) {
        (Step::Close, false) => lost.closed.push(*group),
        (Step::Close, true) => return Err(refused(format!("{group} is closed already"))),
        (_, false) => {
            return Err(refused(format!("{group} is not closed; see `propose close-group`")));
        }
        (Step::Open, true) => {}
        (Step::Replace(path) | Step::Rewind(path), true) => {
            let chain = recovered(&read_chain(path)?, *group)?;
            lost.replaced.push((*group, chain.newest().digest()));
            // Routers have followed the older epochs.
            let tails =
                (0..chain.epoch().0).rev().filter_map(|it| Some(chain.since(Epoch(it))?.text()));
            replacement = tails
                .enumerate()
                .take_while(|(more, it)| *more == 0 || it.len() <= CHAIN_BYTES)
                .last()
                .map(|it| it.1);
        }
    }
    Ok((lost.policy_lines(), replacement))
}

fn check_is_ordering(config: &Config) -> Result<(), ConfigError> {
    config.policy().ordering_part().map(drop).ok_or_else(|| {
        refused("only the ordering group of the engine ring closes or replaces groups")
    })
}

fn recovered(tree: &PolicyTree, group: GroupId) -> Result<PolicyChain, ConfigError> {
    let chain = tree
        .for_group(Some(group))
        .filter(|it| it.proofs().next_back().is_some_and(|it| it.is_recovery()));
    chain
        .cloned()
        .ok_or_else(|| refused(format!("the chain does not end in a recovery of {group}")))
}

/// The chain of the group that a proposal replaces, if it replaces one.
pub fn replacement(after: &Config) -> Result<Option<PolicyChain>, ConfigError> {
    let Some(text) = after.membership().and_then(|it| it.replacement.as_ref()) else {
        return Ok(None);
    };
    let (group, _) = lost_groups(after)
        .replaced
        .pop()
        .ok_or_else(|| refused("its policy names no replacement"))?;
    recovered(&PolicyTree::parse(text, &Strict)?, group).map(Some)
}

pub(super) fn check(config: &Config, after: &Config) -> Result<(), ConfigError> {
    let (mut expected, next) = (lost_groups(config), lost_groups(after));
    if let Some(chain) = replacement(after)? {
        let is_foreign = |first| !config.pinned_chain().root().parts().contains(first);
        if !expected.closed.contains(&chain.group()) || chain.at(Epoch(0)).is_some_and(is_foreign) {
            return Err(refused("it replaces a group that is not closed, or one of another chain"));
        }
        MembershipConfig::all(&chain)?;
        if expected.replaced.contains(&(chain.group(), chain.newest().digest())) {
            return Err(refused("this recovery was used before; recover with new members"));
        }
        expected.replaced.push((chain.group(), chain.newest().digest()));
    }
    if after.membership().is_some_and(|membership| membership.lost != next.policy_lines()) {
        return Err(refused("its lines about lost groups are malformed"));
    }
    if rewinds(config) != rewinds(after)
        && (rewinds(config) || next.replaced == lost_groups(config).replaced)
    {
        return Err(refused(
            "only a replacement allows recoveries from earlier epochs, and for good",
        ));
    }
    if next.replaced != expected.replaced {
        return Err(refused("it changes the list of replaced groups"));
    }
    if next == LostGroups::default() { Ok(()) } else { check_is_ordering(config) }
}

pub(super) fn describe(config: &Config, after: &Config) -> Vec<String> {
    let [old, new] = [config, after].map(|it| lost_groups(it).closed);
    let (chain, mut lines) = (replacement(after).ok().flatten(), Vec::new());
    let is_opened = |group: &&GroupId| {
        !new.contains(group) && chain.as_ref().is_none_or(|it| it.group() != **group)
    };
    lines.extend(
        new.iter()
            .filter(|it| !old.contains(it))
            .map(|it| format!("close {it}: it orders nothing more")),
    );
    lines.extend(old.iter().filter(is_opened).map(|it| format!("open {it} again")));
    if rewinds(after) && !rewinds(config) {
        lines.push("allow recoveries from a group's earlier epochs".to_owned());
    }
    if let Some(chain) = chain
        && let Some(recovery) = chain.proofs().next_back()
    {
        lines.push(format!("give {} to the recovery {}", chain.group(), id_of(&recovery.next)));
        lines.extend(
            chain.newest().witnesses().iter().map(|it| format!("  member     {}", it.name)),
        );
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_another_history_count_as_lost() {
        let [first, second, new] =
            [("first", 3), ("second", 6), ("new", 9)].map(|(name, slot)| (name, Slot(slot)));
        assert_eq!(last_shared(&[], &[new]), Slot(8));
        assert_eq!(last_shared(&[first], &[first, new]), Slot(8));
        assert_eq!(last_shared(&[first], &[new]), Slot(2));
        assert_eq!(last_shared(&[], &[first, new]), Slot(2));
        assert_eq!(last_shared(&[first, second], &[first, new]), Slot(2));
        assert_eq!(last_shared(&[first], &[first, ("new", Slot(4))]), Slot(2));
    }
}
