//! Finds out when the other half of a split has its state. With 2f + 1 members, its only holder
//! there may be faulty, so this half prunes nothing until then.

use super::followed::Followed;
use crate::storage::pruning::PruningStatus;
use quorate_proof::{Checkpoint, PolicyChain, Strict, verify_checkpoint};
use std::{sync::Arc, time::Duration};

const PERIOD: Duration = Duration::from_secs(10);

pub(crate) async fn release_log(followed: Arc<Followed>, pruning: Arc<PruningStatus>) {
    let own = followed.config.policies();
    let Some(split) = own.split_index() else { return };
    let (tree, ends) =
        (followed.policies(), Vec::from_iter(own.proofs().map(|it| it.certificate.head)));
    let siblings = tree.chains().iter().filter(|it| {
        it.group() != own.group() && it.end().is_some_and(|end| ends.contains(&end.head))
    });
    for sibling in siblings {
        while !has_begun(&followed, sibling).await {
            tokio::time::sleep(PERIOD).await;
        }
    }
    pruning.release(split);
}

async fn has_begun(followed: &Followed, sibling: &PolicyChain) -> bool {
    if followed.policies().overlapping(sibling.group()).any(|it| it.epoch() > sibling.epoch()) {
        return true;
    }
    for gateway in followed.endpoints(sibling.group()) {
        if let Ok(page) = followed.client.fetch(&gateway, "log/checkpoint").await
            && let Ok(head) = Checkpoint::parse(&String::from_utf8_lossy(&page.body))
            && verify_checkpoint(sibling.newest(), &Strict, &head).is_ok()
        {
            return true;
        }
    }
    false
}
