//! `deploy --again`, where that is a vote for a checkpoint, and not the deployment of a copy.

use super::{POLL_PERIOD, Progress, proposal::Proposal, rollout::is_overdue};
use crate::{Console, Failure, status};
use quorate_client::{Authorities, Endpoint};
use quorate_gateway::{DeploymentStatus, NewVersion};
use quorate_host::CHECKPOINT_HELD;
use std::time::Instant;
use tokio::time::sleep;

/// Waits until the reached replicas serve from the checkpoint. It waits for other organisations
/// only with `waits_for_votes`.
pub(super) async fn wait(
    proposal: &Proposal<'_>,
    reached: &[Endpoint],
    request: &NewVersion,
    waits_for_votes: bool,
    console: &Console,
) -> Result<Progress, Failure> {
    let request = NewVersion { accept: false, ..request.clone() };
    let mut began = Instant::now();
    let mut decided = 0;
    for endpoint in reached {
        loop {
            let staged = proposal.send(endpoint, &request).await?;
            let votes = staged.checkpoint.unwrap_or_default();
            let status = status::fetch(&Authorities::of_system(), endpoint).await?;
            if !staged.is_running && (waits_for_votes || reached.len() == 1) {
                let missing = missing_voters(&votes, status.replicas);
                if !waits_for_votes {
                    say(console, &format!("no vote has come from {missing}"));
                    return Ok(Progress::AwaitingQuorum(votes));
                }
                if let Some(hold) = status.problems.iter().find(|it| it.code == CHECKPOINT_HELD) {
                    return Err(Failure::failed(CHECKPOINT_HELD, &hold.reason));
                }
                console.begin_phase(format!("waiting for the votes of {missing}"));
                began = Instant::now();
            } else {
                console.begin_phase("waiting for the replica to start from the checkpoint");
            }
            let instance = status.instance.as_ref();
            if let Some(entry) = votes.decided
                && instance.is_some_and(|instance| instance.state == "in-step")
            {
                decided = entry;
                break;
            }
            if is_overdue(instance, began.elapsed()) {
                let reason = instance.and_then(|instance| instance.reason.as_deref());
                let message = format!(
                    "r{} does not serve from the checkpoint yet: {}",
                    status.replica,
                    reason.unwrap_or("it is still on its way there")
                );
                return Err(Failure::failed("deploy-unanswered", message)
                    .hint("`quorate status` shows the progress"));
            }
            sleep(POLL_PERIOD).await;
        }
    }
    say(console, "no further vote is needed");
    Ok(Progress::Running(decided))
}

fn say(console: &Console, text: &str) {
    if !console.is_json() {
        console.note(text);
    }
}

fn missing_voters(votes: &DeploymentStatus, replicas: u16) -> String {
    let lacks_vote = |id: &u16| !votes.accepted.iter().any(|vote| vote.replica == *id);
    Vec::from_iter((0..replicas).filter(lacks_vote).map(|id| format!("r{id}"))).join(", ")
}

/// Names the acceptances that the deployment of a copy will discard.
pub(super) async fn warn_of_discarded_votes(replica: &Endpoint, copy: &str, console: &Console) {
    let status = status::fetch(&Authorities::of_system(), replica).await.ok();
    let deployment = status.and_then(|status| status.deployment).unwrap_or_default();
    if let Some(warning) = discarded_votes(&deployment, copy) {
        console.warning("deploy-discards-votes", &warning);
    }
}

fn discarded_votes(deployment: &DeploymentStatus, copy: &str) -> Option<String> {
    let others = deployment.accepted.iter().filter(|vote| vote.version != copy);
    let named = others.map(|vote| format!("{:.16} by r{}", vote.version, vote.replica));
    let named = Vec::from_iter(named).join(", ");
    if named.is_empty() {
        return None;
    }
    Some(format!(
        "this discards the acceptances of {named}. Those operators must deploy again afterwards, \
         and will see another hash"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_gateway::AcceptedVersion;

    #[test]
    fn a_copy_names_the_acceptances_of_other_versions() {
        let vote =
            |replica, version: &str| AcceptedVersion { replica, version: version.repeat(64) };
        let mut deployment =
            DeploymentStatus { accepted: vec![vote(0, "a")], ..Default::default() };
        assert_eq!(discarded_votes(&deployment, &"a".repeat(64)), None);
        deployment.accepted.push(vote(2, "b"));
        assert_eq!(missing_voters(&deployment, 4), "r1, r3");
        let warning = discarded_votes(&deployment, &"a".repeat(64)).unwrap();
        assert!(warning.contains("of bbbbbbbbbbbbbbbb by r2."), "{warning}");
    }
}
