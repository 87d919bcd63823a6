//! Stores a version at a sequencer, and follows the sequencer's switch to it.
//!
//! Only the replicas decide on a version. A sequencer learns of the decision from their log.

use super::{NOT_READY, POLL_PERIOD, ROLLOUT_TIMEOUT, rules::check_sequencer, start_failure};
use crate::{
    Console, Failure,
    arguments::parse_url,
    operations::{listener, post},
    status,
};
use quorate_client::{Authorities, Endpoint};
use quorate_config::SequencerConfig;
use quorate_gateway::{
    NewVersion, SequencerInstance, SequencerReport, SequencerStatus, StagedVersion,
};
use quorate_host::DEPLOY_MISSING;
use quorate_node::sign_version_with;
use serde_json::json;
use std::{
    path::Path,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// How long a sequencer may take to learn of a decision that the replicas have made.
const NOTICE_TIME: Duration = Duration::from_secs(3);

/// What a sequencer does with a version that it has stored.
#[derive(Debug, Eq, PartialEq)]
enum Progress {
    Running,
    /// It lacked this old version, and has replayed it. It may now lack a later one.
    Replayed {
        missing: Option<String>,
    },
    /// It has executed everything that is final, and knows of no decision for the version.
    AwaitingQuorum,
    /// It cannot know whether the version is decided, for this reason.
    Unknown(&'static str),
}

/// Follows one sequencer's status.
struct Watch<'a> {
    version: &'a str,
    /// Whether the sequencer had reached this version before it was stored.
    was_required: bool,
    /// Whether the replicas are known to have decided on it.
    is_decided: bool,
}

/// Stores the version at the sequencer that `path` configures, and prints what follows.
pub(super) async fn deploy(
    path: &Path,
    config: &SequencerConfig,
    mut request: NewVersion,
    console: &Console,
) -> Result<(), Failure> {
    if config.program.is_none() {
        let message =
            format!("this sequencer runs no program: its service is `{}`", config.service);
        return Err(Failure::failed("deploy-no-program", message));
    }
    let Some(address) = config.operations else {
        let message =
            format!("the sequencer of {} copies each version from a replica", path.display());
        return Err(Failure::usage("deploy-config", message)
            .hint("deploy at the replica that `program_of` names, or omit --config"));
    };
    let (seal, _) = config.load_keys().map_err(|error| Failure::config(path, &error))?;
    request.accept = true;
    sign_version_with(&mut request, &seal, config.policy.origin_text());
    let endpoint = listener(address)?;
    let asked = super::rules::change_of(&request);
    let notes = check_sequencer(&endpoint, &Authorities::of_system(), &asked).await?;
    notes.iter().filter(|_| !console.is_json()).for_each(|note| console.note(note));
    super::rules::warn_of_lost_files(std::slice::from_ref(&endpoint), &request, console).await;
    let StagedVersion { version, is_running, .. } = post(&endpoint, "/deploy", &request).await?;
    if !console.is_json() {
        console.line(format_args!("version   {version}"));
    }
    let watch = Watch { version: &version, was_required: is_running, is_decided: false };
    print_progress(console, &version, &watch.wait(&Authorities::of_system(), &endpoint).await?);
    Ok(())
}

/// Waits until the sequencers of a development cluster run a version that the replicas run.
pub(super) async fn wait_for_all(
    sequencers: &[SequencerStatus],
    authorities: &Authorities,
    version: &str,
    was_required: bool,
    console: &Console,
) -> Result<(), Failure> {
    for SequencerStatus { name, url, .. } in sequencers {
        let endpoint = parse_url(url)?.endpoint;
        match status::fetch_sequencer(authorities, &endpoint).await {
            Ok(report) if report.instance.as_ref().is_some_and(is_private) => {
                console.note(format_args!("{name} shows its version only to its operator"));
            }
            Ok(_) => {
                Watch { version, was_required, is_decided: true }
                    .wait(authorities, &endpoint)
                    .await?;
            }
            Err(_) => {
                console.note(format_args!("{name} cannot be reached; it switches once it is back"))
            }
        }
    }
    Ok(())
}

fn is_private(instance: &quorate_gateway::SequencerInstance) -> bool {
    instance.state == "in-step" && instance.version.is_none()
}

impl Watch<'_> {
    async fn wait(
        &self,
        authorities: &Authorities,
        endpoint: &Endpoint,
    ) -> Result<Progress, Failure> {
        let started = Instant::now();
        // This is the last time at which the sequencer was switching to some version.
        let mut busy_at = started;
        loop {
            let timed_out = started.elapsed() >= ROLLOUT_TIMEOUT;
            match status::fetch_sequencer(authorities, endpoint).await {
                Ok(report) => {
                    if report.instance.as_ref().is_some_and(|it| it.deployment_pending) {
                        busy_at = Instant::now();
                    }
                    let is_quiet = busy_at.elapsed() >= NOTICE_TIME;
                    if let Some(progress) = self.judge(&report, is_quiet, timed_out)? {
                        return Ok(progress);
                    }
                }
                Err(failure) if timed_out => return Err(failure),
                // The sequencer may be restarting.
                Err(_) => {}
            }
            sleep(POLL_PERIOD).await;
        }
    }

    /// Returns `None` while the result may still change. `is_quiet` says that no decision has been
    /// on its way for a while.
    fn judge(
        &self,
        report: &SequencerReport,
        is_quiet: bool,
        timed_out: bool,
    ) -> Result<Option<Progress>, Failure> {
        let name = &report.sequencer;
        let SequencerInstance { state, version, code, reason, .. } =
            report.instance.clone().unwrap_or_default();
        if let Some(difference) = &report.difference {
            let message = format!("the new version waits at {name}: {}", difference.reason);
            return Err(Failure::failed("replay-differs", message));
        }
        let is_missing = code.as_deref() == Some(DEPLOY_MISSING);
        if version.as_deref() == Some(self.version) {
            // The failure may date from before the readiness settings were corrected.
            let may_pass = |code: &str| {
                !code.starts_with("program-") || self.was_required && code == NOT_READY
            };
            match code.zip(reason) {
                None if state == "in-step" => return Ok(Some(Progress::Running)),
                Some((code, reason)) if timed_out || !may_pass(&code) => {
                    return Err(start_failure(name, code, &reason));
                }
                _ => {}
            }
        } else if !self.is_decided && (is_quiet || self.was_required || timed_out && is_missing) {
            return match version.filter(|_| is_missing) {
                missing if self.was_required => Ok(Some(Progress::Replayed { missing })),
                Some(missing) => {
                    let message = format!("the version is stored, but {name} needs {missing}");
                    Err(Failure::failed(DEPLOY_MISSING, message).hint(
                        "deploy the command line and the files that the replicas' operators used",
                    ))
                }
                None if report.replicas_linked == Some(0) => {
                    Ok(Some(Progress::Unknown("the sequencer reaches no replica")))
                }
                None if state == "in-step" && report.role != "starting" => {
                    Ok(Some(Progress::AwaitingQuorum))
                }
                None => Ok(Some(Progress::Unknown("the sequencer is not in step"))),
            };
        }
        if timed_out {
            let message = format!("{name} does not run the new version yet");
            return Err(Failure::failed("deploy-unanswered", message)
                .hint("`quorate status` at the sequencer shows the progress"));
        }
        Ok(None)
    }
}

fn print_progress(console: &Console, version: &str, progress: &Progress) {
    let mut json = json!({ "version": version, "running": *progress == Progress::Running });
    let text = match progress {
        Progress::Running => "running   at this sequencer".to_owned(),
        Progress::Replayed { missing } => {
            (json["taken_in"], json["missing"]) = (true.into(), json!(missing));
            let next =
                missing.iter().map(|it| format!("\nmissing   {it}; deploy that version next"));
            format!(
                "stored, to replay the requests that this version executed{}",
                next.collect::<String>()
            )
        }
        Progress::AwaitingQuorum => {
            json["awaiting_quorum"] = true.into();
            "stored    it runs once a quorum of replicas has accepted it".to_owned()
        }
        Progress::Unknown(reason) => {
            json["reason"] = (*reason).into();
            format!("stored    {reason}, so it cannot tell whether the replicas have accepted it")
        }
    };
    console.result(&json, text);
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Watch<'static> = Watch { version: "new", was_required: false, is_decided: false };

    fn report(state: &str, version: &str, code: Option<&str>) -> SequencerReport {
        let instance = json!({ "state": state, "version": version, "code": code, "reason": code });
        let report = json!({
            "sequencer": "s1", "origin": "shop", "role": "standby", "paired": true, "soft": 7,
            "final": 7, "replicas_linked": 4, "instance": instance,
        });
        serde_json::from_value(report).unwrap()
    }

    fn code(judged: Result<Option<Progress>, Failure>) -> String {
        judged.unwrap_err().code.into_owned()
    }

    #[test]
    fn only_a_sequencer_that_is_in_step_and_quiet_says_that_the_quorum_is_missing() {
        let mut old = report("in-step", "old", None);
        assert_eq!(NEW.judge(&old, false, false), Ok(None));
        assert_eq!(NEW.judge(&old, true, false), Ok(Some(Progress::AwaitingQuorum)));
        assert_eq!(code(NEW.judge(&old, false, true)), "deploy-unanswered");
        assert_eq!(Watch { is_decided: true, ..NEW }.judge(&old, true, false), Ok(None));
        old.replicas_linked = Some(0);
        for unsure in [old, report("restoring", "old", None)] {
            assert!(matches!(NEW.judge(&unsure, true, false), Ok(Some(Progress::Unknown(_)))));
        }
    }

    #[test]
    fn a_version_runs_only_once_it_is_in_step_and_a_failed_start_is_named() {
        let judge =
            |watch: &Watch, state, code| watch.judge(&report(state, "new", code), true, false);
        assert_eq!(judge(&NEW, "in-step", None), Ok(Some(Progress::Running)));
        assert_eq!(judge(&NEW, "restoring", None), Ok(None));
        assert_eq!(judge(&NEW, "restoring", Some(DEPLOY_MISSING)), Ok(None));
        assert_eq!(code(judge(&NEW, "restoring", Some(NOT_READY))), NOT_READY);
        let again = Watch { was_required: true, ..NEW };
        assert_eq!(judge(&again, "restoring", Some(NOT_READY)), Ok(None));
    }

    #[test]
    fn another_missing_version_is_a_failure_unless_this_one_was_needed_for_the_replay() {
        let lacking = report("restoring", "other", Some(DEPLOY_MISSING));
        assert_eq!(code(NEW.judge(&lacking, true, false)), DEPLOY_MISSING);
        assert_eq!(code(NEW.judge(&lacking, false, true)), DEPLOY_MISSING);
        let replayed = Progress::Replayed { missing: Some("other".to_owned()) };
        let again = Watch { was_required: true, ..NEW };
        assert_eq!(again.judge(&lacking, false, false), Ok(Some(replayed)));
    }
}
