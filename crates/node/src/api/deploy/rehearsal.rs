//! Rehearses a deployment, and refuses to vote for one that loses data or does not start.

use super::{outdated, waiting::wait_until};
use crate::api::backend::{Node, blocking};
use quorate_gateway::{NewVersion, ProgramWarning, Rehearsal};
use quorate_host::{
    program::{quote_for_shell, versions::ProgramVersions},
    rehearsal::{DiscardedRoutes, Fault, FaultKind, Pass, Verdict},
};
use quorate_replica::{Deployments, deploy};
use quorate_types::{Digest, Index, Refusal};
use std::time::Duration;

const DROPS_DATA: &str = "deploy-drops-data";

/// Longer than any rehearsal, including its wait for another operator's.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(3_600);

impl Node {
    /// Returns `None` if the operator has discarded every route.
    pub(super) async fn rehearse(
        &self,
        versions: &ProgramVersions,
        version: Digest,
        new: &NewVersion,
        deployments: &Deployments,
    ) -> Result<Option<Rehearsal>, Refusal> {
        let discarded = DiscardedRoutes::among(&new.discard);
        let Some(rehearser) = self.rehearser.as_ref() else { return Ok(None) };
        if discarded.covers_all() {
            return Ok(None);
        }
        let running = self.status.instance().and_then(|instance| instance.version());
        let verdict = if !self.config.layer2().is_empty() {
            Verdict::Untested("with layer 2, sequencers answer ahead of the log".to_owned())
        } else if deployments.version.is_some_and(|decided| Some(decided) != running) {
            Verdict::Untested("this replica has not started the running version".to_owned())
        } else {
            let is_decided = || self.deployments().count != deployments.count;
            tokio::select! {
                verdict = rehearser.deployment(version, new.again.is_some(), discarded) => verdict,
                _ = wait_until(WAIT_MAX, is_decided) => return Err(outdated()),
            }
        };
        let goes_back = matches!(verdict, Verdict::Failed(_))
            && self.is_previous(versions, version, deployments).await?;
        judge(verdict, goes_back).map(Some)
    }

    /// Whether a version is the program that ran before the running one.
    async fn is_previous(
        &self,
        versions: &ProgramVersions,
        version: Digest,
        deployments: &Deployments,
    ) -> Result<bool, Refusal> {
        let Some(running) = deployments.version else { return Ok(false) };
        let chain = self.config.rules();
        let decided = self.read_log(move |log| {
            let items = log.items(Index(log.pruned())).map_while(Result::ok);
            let exchanges = items.filter_map(|(_entry, item)| item.exchange);
            Vec::from_iter(exchanges.filter_map(|exchange| deploy::decided(chain, &exchange)))
        });
        let mut earlier = decided.await?;
        if earlier.len() as u64 == deployments.count
            && let Some(first) = versions.stored_first()
        {
            earlier.insert(0, first);
        }
        let versions = versions.clone();
        blocking(move || versions.is_previous(&version, &running, &earlier)).await
    }
}

/// The way back is never refused, because operators may have no other.
pub(super) fn judge(verdict: Verdict, goes_back: bool) -> Result<Rehearsal, Refusal> {
    match verdict {
        Verdict::Passed(Pass { requests, notes, .. }) => {
            Ok(Rehearsal { requests: requests as u64, notes, ..Rehearsal::default() })
        }
        Verdict::Untested(reason) => Ok(Rehearsal { untested: Some(reason), ..Default::default() }),
        Verdict::Failed(fault) => {
            let (code, reason) = describe(&fault);
            if !goes_back && fault.kind != FaultKind::Unavailable {
                return Err(Refusal::new(409, code, with_advice(&reason, &fault)));
            }
            let warning = Some(ProgramWarning { code: code.to_owned(), reason });
            Ok(Rehearsal { warning, ..Rehearsal::default() })
        }
    }
}

fn describe(Fault { kind, text, .. }: &Fault) -> (&'static str, String) {
    match kind {
        FaultKind::LostData => (DROPS_DATA, format!("after this deployment, {text}")),
        FaultKind::NotSaved => (DROPS_DATA, text.clone()),
        FaultKind::NotStarting => {
            ("deploy-not-starting", format!("this version does not start with the data: {text}"))
        }
        FaultKind::Unavailable => (
            "deploy-not-starting",
            format!("after any restart, {text}; the program may need an operator's request"),
        ),
    }
}

/// The advice comes first if the reason may end with the program's output.
fn with_advice(reason: &str, fault: &Fault) -> String {
    if fault.kind != FaultKind::LostData {
        return format!("no vote was cast (--discard / skips this check): {reason}");
    }
    let options = fault.routes.iter().map(|route| format!(" --discard {}", quote_for_shell(route)));
    format!(
        "{reason}; no vote was cast. Check that the program saves this data, and that the command \
         and the variables still lead to it. If the loss is intended, pass{}",
        String::from_iter(options)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(kind: FaultKind) -> Verdict {
        let mut fault = Fault::of_program(kind, "GET /orders is empty".to_owned());
        fault.routes = vec!["/orders".to_owned(), "/a;b".to_owned()];
        Verdict::Failed(fault)
    }

    #[test]
    fn evidence_is_refused_with_the_way_forward() {
        for (kind, code, advice) in [
            (FaultKind::LostData, DROPS_DATA, "pass --discard /orders --discard '/a;b'"),
            (FaultKind::NotSaved, DROPS_DATA, "(--discard / skips"),
            (FaultKind::NotStarting, "deploy-not-starting", "(--discard / skips"),
        ] {
            let refusal = judge(failed(kind), false).unwrap_err();
            assert_eq!(refusal.code, code);
            assert!(refusal.detail.contains(advice), "{refusal:?}");
            assert!(refusal.detail.contains("GET /orders"), "{refusal:?}");
        }
    }

    #[test]
    fn the_way_back_a_locked_program_and_a_doubt_get_the_vote() {
        assert!(judge(failed(FaultKind::LostData), true).unwrap().warning.is_some());
        assert!(judge(failed(FaultKind::Unavailable), false).unwrap().warning.is_some());
        assert!(judge(Verdict::Untested("no room".into()), false).unwrap().untested.is_some());
    }
}
