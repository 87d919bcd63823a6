//! Rehearses a deployment, and refuses to vote for one that may lose data or does not start.

use super::{decision::follows_correct_member, outdated, waiting::wait_without_limit};
use crate::api::backend::{Node, blocking};
use quorate_gateway::{NewVersion, ProgramWarning, Rehearsal};
use quorate_host::{
    CheckpointKind,
    rehearsal::{DiscardedRoutes, Fault, FaultKind, Hold, Pass, Verdict},
};
use quorate_replica::{Deployments, deploy};
use quorate_store::versions::ProgramVersions;
use quorate_types::{Digest, Index, Refusal};

const DROPS_DATA: &str = "deploy-drops-data";

/// What may stand in for a rehearsal that has not passed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Backing {
    None,
    /// f + 1 other members have voted, so a correct one has evidence. That only ends a doubt.
    CorrectMember,
    /// Operators may have no other way than back.
    WayBack,
}

impl Node {
    /// Returns `None` if the operator has discarded every route.
    pub(super) async fn rehearse(
        &self,
        versions: &ProgramVersions,
        version: Digest,
        new: &NewVersion,
        deployments: &Deployments,
    ) -> Result<Option<Rehearsal>, Refusal> {
        // No switch keeps the files outside the volumes, but a route's data may be in a file too.
        let folders = self.config.file().instance.discard.iter().filter(|it| !it.starts_with('/'));
        let discarded =
            DiscardedRoutes::among(&Vec::from_iter(folders.chain(&new.discard).cloned()));
        let (Some(rehearser), Some(instance)) = (&self.rehearser, self.status.instance()) else {
            return Ok(None);
        };
        if discarded.covers_all() {
            return Ok(None);
        }
        let rehearsal = async {
            if !self.config.layer2().is_empty() {
                return Verdict::Exempt("with layer 2, sequencers answer ahead of the log".into());
            }
            let has_started =
                || deployments.version.is_none_or(|it| Some(it) == instance.version());
            wait_without_limit(|| has_started() || instance.is_broken()).await;
            if !has_started() {
                return Verdict::Exempt("this replica has not started the running version".into());
            }
            let since = instance.last_start().map(|(since, _version)| since);
            let hold =
                since.and_then(|it| Hold::read(&self.config.data(), CheckpointKind::Plain, it));
            let earlier = hold.as_ref().map(|hold| &hold.fault);
            rehearser.deployment(version, new.again.is_some(), discarded, earlier).await
        };
        let is_decided = || self.deployments().count != deployments.count;
        let verdict = tokio::select! {
            verdict = rehearsal => verdict,
            () = wait_without_limit(is_decided) => return Err(outdated()),
        };
        let voter = (self.config.me(), self.config.committee());
        let backing = match verdict {
            Verdict::Passed(_) | Verdict::Exempt(_) => Backing::None,
            // An older release may be unable to load a newer dump, which would stop a service.
            Verdict::Failed(Fault { kind: FaultKind::NotStarting, .. })
                if !instance.is_broken() =>
            {
                Backing::None
            }
            _ if self.is_previous(versions, version, deployments).await? => Backing::WayBack,
            _ if follows_correct_member(version, &self.deployments(), voter) => {
                Backing::CorrectMember
            }
            _ => Backing::None,
        };
        judge(verdict, backing).map(Some)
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

pub(super) fn judge(verdict: Verdict, backing: Backing) -> Result<Rehearsal, Refusal> {
    match verdict {
        Verdict::Passed(Pass { requests, notes, .. }) => {
            Ok(Rehearsal { requests: requests as u64, notes, ..Rehearsal::default() })
        }
        Verdict::Untested(reason) if backing == Backing::None => {
            let detail = format!(
                "no vote was cast, because this cannot be tested, and might lose data. Fix the \
                 cause, or repeat this once more than f others have voted for it. --discard / \
                 skips the test. The cause: {reason}"
            );
            Err(Refusal::new(409, "deploy-untested", detail))
        }
        Verdict::Exempt(reason) | Verdict::Untested(reason) => {
            Ok(Rehearsal { untested: Some(reason), ..Rehearsal::default() })
        }
        Verdict::Failed(fault) => {
            let (code, reason) = describe(&fault);
            if backing != Backing::WayBack && fault.kind != FaultKind::Unavailable {
                return Err(Refusal::new(409, code, with_advice(&reason, &fault)));
            }
            let warning = Some(ProgramWarning { code: code.to_owned(), reason });
            Ok(Rehearsal { warning, ..Rehearsal::default() })
        }
    }
}

fn describe(fault: &Fault) -> (&'static str, String) {
    let text = &fault.text;
    match fault.kind {
        FaultKind::LostData => (DROPS_DATA, fault.describe_loss("after this deployment")),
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
    let check = "Check that the program saves this data, and that the command and the variables \
                 still lead to it";
    format!(
        "{reason}; no vote was cast. {}. If the loss is intended, pass{}",
        fault.remedy().as_deref().unwrap_or(check),
        fault.discard_options()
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
            let refusal = judge(failed(kind), Backing::CorrectMember).unwrap_err();
            assert_eq!(refusal.code, code);
            assert!(refusal.detail.contains(advice), "{refusal:?}");
            assert!(refusal.detail.contains("GET /orders"), "{refusal:?}");
        }
    }

    #[test]
    fn the_way_back_and_a_locked_program_get_the_vote() {
        assert!(judge(failed(FaultKind::LostData), Backing::WayBack).unwrap().warning.is_some());
        assert!(judge(failed(FaultKind::Unavailable), Backing::None).unwrap().warning.is_some());
    }

    #[test]
    fn a_doubt_gets_the_vote_only_after_a_correct_member_or_on_the_way_back() {
        let doubt = || Verdict::Untested("no room".into());
        assert_eq!(judge(doubt(), Backing::None).unwrap_err().code, "deploy-untested");
        for backing in [Backing::CorrectMember, Backing::WayBack] {
            assert!(judge(doubt(), backing).unwrap().untested.is_some());
        }
        assert!(judge(Verdict::Exempt("layer 2".into()), Backing::None).is_ok());
    }
}
