//! Describes the deployments in the replicated state.

use quorate_gateway::{AcceptedVersion, DeploymentStatus};
use quorate_replica::{Deployments, deploy};

/// Returns the status of deployments, or `None` before the first one is proposed.
pub(crate) fn status(
    deployments: &Deployments,
    committee: quorate_types::Committee,
) -> Option<DeploymentStatus> {
    let accepted = deployments.accepted.iter();
    let accepted = accepted.filter(|(replica, it)| it.version != deploy::withdrawal(**replica));
    let accepted = accepted.map(|(replica, accepted)| AcceptedVersion {
        replica: replica.0,
        version: accepted.version.to_string(),
    });
    (*deployments != Deployments::default()).then(|| DeploymentStatus {
        count: deployments.count,
        version: deployments.version.map(|version| version.to_string()),
        decided: deployments.version.map(|_| deployments.decided.0),
        accepted: accepted.collect(),
        needed: committee.quorum_min(),
        needed_sites: committee.has_sites().then(|| committee.site_majority()),
    })
}
