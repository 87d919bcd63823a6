//! Tells the store which versions of the program are needed, so that it can delete the others.

use crate::{
    api::backend::{Node, blocking},
    peers::versions::in_use::VersionsInUse,
};
use quorate_config::Config;
use quorate_host::InstanceState;
use quorate_ledger::{FileDisk, LogReader};
use quorate_replica::Deployments;
use quorate_system::clock::wall_clock;
use quorate_types::Digest;
use std::{error::Error, sync::Arc, time::Duration};
use tokio::time::sleep;
use tracing::{info, warn};

const PERIOD: Duration = Duration::from_secs(10);

/// Layer 2 switches later than the log decides, and the audit of an archive needs every version.
fn may_delete(config: &Config) -> bool {
    config.file().instance.share_versions.is_some()
        && config.layer2().is_empty()
        && config.archive().is_none()
}

/// Runs until the epoch ends. Returns at once if this replica keeps all versions.
pub(crate) async fn delete_unused_versions(node: Node, log: LogReader<FileDisk>) {
    let Some((plan, instance)) = node.config.program().zip(node.status.instance()) else { return };
    if !may_delete(&node.config) {
        return;
    }
    let in_use = Arc::new(VersionsInUse::new(plan, node.config.rules(), &log, &node.status));
    let mut last_error = None;
    loop {
        sleep(PERIOD).await;
        let deployments = node.deployments();
        let Some(running) = instance.version() else { continue };
        let is_current = node.status.latest().readiness.is_ready()
            && matches!(instance.state(), InstanceState::InStep { .. })
            && deployments.version.is_none_or(|decided| decided == running);
        if !is_current {
            continue;
        }
        let in_use = Arc::clone(&in_use);
        let swept = blocking(move || sweep(&in_use, running, &deployments)).await;
        let error = swept.ok().and_then(Result::err).map(|error| error.to_string());
        if let Some(error) = &error
            && last_error.as_ref() != Some(error)
        {
            warn!(error, code = "program-files", "unused versions are not deleted");
        }
        last_error = error;
    }
}

fn sweep(
    in_use: &VersionsInUse,
    running: Digest,
    deployments: &Deployments,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    if in_use.states.has_files_for_repair() {
        return Ok(());
    }
    let mut decided = in_use.decided(deployments)?;
    decided.extend(deployments.version.map(|version| (deployments.decided, version)));
    let mut needed = in_use.states.named_versions()?;
    needed.insert(running);
    needed.extend(deployments.accepted.values().map(|accepted| accepted.version));
    for version in in_use.states.versions().delete_unused(&needed, &decided, wall_clock())? {
        info!(%version, "deleted a version that was unused for a week");
    }
    Ok(())
}
