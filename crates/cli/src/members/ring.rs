//! What an operator asks the ordering group before accepting a change under the engine `ring`.

use crate::Failure;
use quorate_config::{Config, joint::change::lost};
use quorate_crypto::Domain;
use quorate_node::Followed;
use quorate_proof::epochs::LostGroups;
use quorate_types::Refusal;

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
        return Ok(Some(
            "take a backup afterwards: a lost group can be replaced only from one of \
         its last epoch"
                .to_owned(),
        ));
    }
    let [old, new] = [config, after].map(|it| LostGroups::of(it.policy().text()).closed);
    for group in new.into_iter().filter(|it| !old.contains(it)) {
        followed.record(group).await.map_err(failure)?;
    }
    let Some(chain) = lost::replacement(after).map_err(super::refusal)? else { return Ok(None) };
    let (group, record) = (chain.group(), followed.record(chain.group()).await.map_err(failure)?);
    let ended = chain.policies().nth_back(1).filter(|it| Domain::of(it).scope() == record.origin);
    // The recovery has added one slot to its backup.
    let lost =
        ended.and(chain.end()).and_then(|end| record.height.next().0.checked_sub(end.slot().0));
    match lost {
        None => Err(Failure::usage(
            "proposal-invalid",
            format!(
                "the recovery's backup is not \
         from the last epoch of {group} that the ordering group knows"
            ),
        )),
        Some(lost) if lost != lose_blocks => {
            let message = format!(
                "{lost} ordered blocks of {group} lie beyond the recovery's backup, and \
 may hold answered writes"
            );
            let hint =
                format!("recover from a newer backup, or give them up with --lose-blocks {lost}");
            Err(Failure::usage("replacement-loses-blocks", message).hint(hint))
        }
        Some(lost) => Ok((lost > 0).then(|| format!("{lost} ordered blocks of {group} are lost"))),
    }
}

fn failure(Refusal { status, code, detail, .. }: Refusal) -> Failure {
    if status < 500 { Failure::usage(code, detail) } else { Failure::failed(code, detail) }
}
