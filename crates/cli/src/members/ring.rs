//! What an operator asks the ordering group before accepting a change under the engine `ring`.

use crate::Failure;
use quorate_config::{
    Config,
    joint::change::{check_next, lost},
};
use quorate_crypto::Domain;
use quorate_node::Followed;
use quorate_proof::{NextEpoch, PolicyChain, epochs::LostGroups};
use quorate_protocol::wire::GroupRecord;
use quorate_types::Refusal;

const REWIND_WARNING: &str = "; the backup is from an earlier epoch, so clients whose policy \
    begins after that epoch need the new one";

fn ends_current_epoch(chain: &PolicyChain, record: &GroupRecord) -> bool {
    chain.policies().nth_back(1).is_some_and(|ended| Domain::of(ended).scope() == record.origin)
}

/// Whether a proposal replaces a group from another epoch than its last one.
pub(crate) async fn needs_rewind(config: &Config, next: &NextEpoch) -> Result<bool, Failure> {
    let after = check_next(config, next).map_err(super::refusal)?;
    let followed = Followed::open(config).map_err(|error| Failure::usage(error.code, error))?;
    let Some((chain, followed)) =
        lost::replacement(&after[0]).map_err(super::refusal)?.zip(followed)
    else {
        return Ok(false);
    };
    Ok(!ends_current_epoch(&chain, &followed.record(chain.group()).await.map_err(failure)?))
}

/// Returns a warning, if there is one. `lose_blocks` is how many blocks the operator gives up.
pub(super) async fn review(
    config: &Config,
    after: &Config,
    lose_blocks: u64,
) -> Result<Option<String>, Failure> {
    let followed = Followed::open(config).map_err(|it| Failure::usage(it.code, it))?;
    let Some(followed) = followed else { return Ok(None) };
    if config.ordering_policy().is_some() {
        followed.check_order_follows().await.map_err(failure)?;
        let advice = "take a backup of each half at once: one from before a split replaces neither";
        return Ok((after.policy().group() != config.policy().group()).then(|| advice.to_owned()));
    }
    let [old, new] = [config, after].map(|it| LostGroups::of(it.policy().text()).closed);
    for group in new.into_iter().filter(|it| !old.contains(it)) {
        followed.record(group).await.map_err(failure)?;
    }
    let Some(chain) = lost::replacement(after).map_err(super::refusal)? else { return Ok(None) };
    let (group, record) = (chain.group(), followed.record(chain.group()).await.map_err(failure)?);
    let (lost, rewind_warning) = if ends_current_epoch(&chain, &record) {
        // The recovery has added one slot to its backup.
        (chain.end().and_then(|end| record.height.next().0.checked_sub(end.slot().0)), "")
    } else {
        let shared = lost::shared_slot(config, &chain).map_err(super::refusal)?;
        let blocks =
            if lost::rewinds(after) { record.height.0.checked_sub(shared.0) } else { None };
        (blocks, REWIND_WARNING)
    };
    match lost {
        None => Err(Failure::usage(
            "proposal-invalid",
            format!("the recovery's backup does not fit the order of {group}"),
        )
        .hint("run `propose replace-group` with this release, or recover from another backup")),
        Some(lost) if lost != lose_blocks => {
            let message = format!(
                "{lost} ordered blocks of {group} lie beyond the recovery's backup, and \
 may hold answered writes"
            );
            let hint =
                format!("recover from a newer backup, or give them up with --lose-blocks {lost}");
            Err(Failure::usage("replacement-loses-blocks", message).hint(hint))
        }
        Some(lost) => Ok((lost > 0 || !rewind_warning.is_empty())
            .then(|| format!("{lost} ordered blocks of {group} are lost{rewind_warning}"))),
    }
}

fn failure(Refusal { status, code, detail, .. }: Refusal) -> Failure {
    if status < 500 { Failure::usage(code, detail) } else { Failure::failed(code, detail) }
}
