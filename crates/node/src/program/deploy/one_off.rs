//! Takes `quorate exec` as the deployment of a copy of the running version, with that command.
//!
//! A late operator must not leave a vote for a second run. So if the running version has the same
//! words, and this operator has neither voted for it nor seen it, it only gets the result.

use crate::api::backend::{Node, blocking};
use quorate_gateway::CommandRun;
use quorate_host::{
    DEPLOY_MISSING, InstanceState,
    program::{OneOffResult, ProgramPlan},
};
use quorate_replica::{answers::is_unanswered, ticks::probe_after_command};
use quorate_store::versions::ProgramVersions;
use quorate_types::{Digest, Refusal};
use quorate_version::{FilesError, OneOff};

/// The most output in a response.
const OUTPUT_BYTES_MAX: usize = 128 << 10;

fn refusal(error: FilesError) -> Refusal {
    Refusal::new(400, error.code(), error.to_string())
}

/// Returns the version with the command, and whether it is new. `count` deployments were decided.
pub(super) fn store(
    versions: &ProgramVersions,
    (running, count): (Option<Digest>, u64),
    asked: OneOff,
) -> Result<(Digest, bool), Refusal> {
    let Some(running) = running else {
        return Err(Refusal::new(503, "not-ready", "the program has not been started yet"));
    };
    let _lock = versions.lock().map_err(refusal)?;
    let was_missing = !versions.derive(&running).map_err(refusal)?;
    if was_missing {
        let decided = OneOff { number: count, ..asked.clone() };
        versions.derive_one_off(&running, &decided).map_err(refusal)?;
    }
    let Some(rules) = versions.rules_of(&running) else {
        let detail =
            format!("first deploy the running version {running} here, by its original command");
        return Err(Refusal::new(409, DEPLOY_MISSING, detail));
    };
    let asked = asked.placed_in(&rules);
    let is_meant = |last: &OneOff| match asked.number {
        0 => was_missing || versions.seen_one_off() != Some(last.number),
        number => number == last.number,
    };
    if rules.once.is_some_and(|last| last.has_same_words(&asked) && is_meant(&last)) {
        return Ok((running, was_missing));
    }
    let number = count + 1;
    if ![0, number].contains(&asked.number) {
        return Err(super::outdated());
    }
    versions.add_one_off(&running, OneOff { number, ..asked }).map_err(refusal)
}

impl Node {
    /// Describes the command of a stored version. If the operator has `accepted` it and the
    /// instance has run it, that includes its result, and a probe keeps its effect.
    pub(super) async fn describe_one_off(
        &self,
        plan: &ProgramPlan,
        version: Digest,
        is_accepted: bool,
    ) -> Result<CommandRun, Refusal> {
        let versions = plan.store().versions();
        let number =
            versions.rules_of(&version).and_then(|rules| rules.once).unwrap_or_default().number;
        let mut run = CommandRun { number, ..CommandRun::default() };
        if !is_accepted {
            return Ok(run);
        }
        blocking(move || versions.note_one_off(number)).await?.map_err(refusal)?;
        let has_run = self.status.instance().is_some_and(|instance| {
            instance.version() == Some(version)
                && matches!(instance.state(), InstanceState::InStep { .. })
        });
        if !has_run {
            return Ok(run);
        }
        let probe = self.submit_own(probe_after_command).await?;
        if probe.is_none_or(|probe| is_unanswered(&probe.proven.response)) {
            let detail = "the command has run here, but too few instances serve yet; do not repeat \
                          it, because the service's next request keeps its effect";
            return Err(Refusal::new(504, "deploy-unanswered", detail));
        }
        let home = plan.home.clone();
        if let Some(result) = blocking(move || OneOffResult::read(&home, number)).await? {
            let start = result.output.len().saturating_sub(OUTPUT_BYTES_MAX);
            run.status = Some(result.status);
            let tail = (start..).find_map(|start| result.output.get(start..));
            tail.unwrap_or_default().clone_into(&mut run.output);
            run.is_cut = start > 0;
        }
        Ok(run)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::Store;
    use quorate_version::Profile;

    #[test]
    fn a_late_operator_gets_the_running_command_once_and_then_a_new_one() {
        let folder = tempfile::tempdir().unwrap();
        let versions = Store::at(folder.path()).versions();
        let (first, _is_new) = versions.add(&Profile::NEWEST.join("run"), None).unwrap();
        let ask = |running, count, number, word: &str| {
            let once = OneOff { number, words: vec![word.to_owned()], ..OneOff::default() };
            store(&versions, (Some(running), count), once).map(|(version, _is_new)| version)
        };
        let copy = ask(first, 0, 0, "true").unwrap();
        assert_eq!(ask(copy, 1, 0, "true"), Ok(copy));
        assert_ne!(ask(copy, 1, 0, "false").unwrap(), copy);
        versions.note_one_off(1).unwrap();
        let second = ask(copy, 1, 0, "true").unwrap();
        assert_ne!(second, copy);
        assert_eq!([1, 2].map(|number| ask(copy, 1, number, "true")), [Ok(copy), Ok(second)]);
        assert_eq!(ask(second, 2, 1, "true").unwrap_err().code, "deploy-outdated");
        assert_eq!(ask(Digest::ZERO, 1, 0, "true").unwrap_err().code, DEPLOY_MISSING);
    }
}
