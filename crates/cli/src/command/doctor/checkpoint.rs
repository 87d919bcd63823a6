//! Checks that a program answers the same after it was restarted from its files.

use super::{
    cause::Cause,
    compare::{CallResult, Location, compare},
    instances::Launcher,
    settings::Settings,
};
use quorate_config::init::ProgramSpec;
use quorate_host::{
    CallRules, InstanceProblem, ReplayProgram, ServiceInstance, program::ProgramPlan,
};
use quorate_types::{Call, Digest, Request};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

/// How many differing files are named.
const FILES_MAX: usize = 8;

/// Whether the answers survive checkpoints, or `None` if the requests cannot tell.
pub(super) type Verdict = Option<Result<(), InstanceProblem>>;

/// What one instance with checkpoints has shown.
#[derive(Default)]
struct Run {
    answers: Vec<CallResult>,
    /// The files at its last checkpoint.
    files: BTreeMap<PathBuf, Digest>,
}

pub(super) fn is_write(request: &Request) -> bool {
    !matches!(request.method.as_str(), "GET" | "HEAD" | "OPTIONS")
}

/// Keeps a recorded pause after a write, in which the program may have finished it.
pub(super) async fn pause_before(calls: &[Call], at: usize) {
    if let [.., previous, call] = &calls[..=at]
        && is_write(&previous.request)
    {
        tokio::time::sleep(call.time.distance(previous.time).min(quorate_host::PAUSE_MAX)).await;
    }
}

/// Whether the calls could show that a restart lost a write.
pub(super) fn is_meaningful(calls: &[Call]) -> bool {
    calls.iter().rev().skip(1).any(|it| is_write(&it.request))
}

/// Compares two instances that have checkpoints with each other, and with one that has none.
pub(super) async fn check(
    launcher: &Launcher,
    (spec, settings): (&ProgramSpec, &Settings),
    calls: &[Call],
    plain: &[CallResult],
    notes: &mut Vec<String>,
) -> Verdict {
    let mut runs = [Run::default(), Run::default()];
    for (number, run) in runs.iter_mut().enumerate() {
        let mut plan = launcher.plan(spec, number, settings);
        // Each needs its own store, which lies beside its folder.
        plan.home = plan.home.with_extension("kept").join("program");
        if spec.checkpoint_entries.is_none() {
            // A mere note is not worth a long wait.
            plan.saving.timeout = Duration::from_secs(5);
        }
        if let Err(problem) = run.send_all(plan, &settings.rules, calls).await {
            return Some(Err(problem));
        }
    }
    notes.extend(differing_files(&runs));
    judge(calls, plain, &runs, notes)
}

fn judge(
    calls: &[Call],
    plain: &[CallResult],
    [one, other]: &[Run; 2],
    notes: &mut Vec<String>,
) -> Verdict {
    let mut doubt = None;
    for ((call, plain), (one, other)) in
        calls.iter().zip(plain).zip(one.answers.iter().zip(&other.answers))
    {
        let Request { method, path, .. } = &*call.request;
        let reason = format!(
            "after a restart from its files, the program answers {method} {path} differently"
        );
        // All instances reset a counter in a header at the same checkpoint.
        let mut changes = compare(plain, one, [0; 2]);
        changes.retain(|change| !matches!(change.location, Location::Header(_)));
        if !compare(one, other, [0; 2]).is_empty()
            || changes.iter().any(|change| change.cause != Cause::Random)
        {
            return Some(Err(InstanceProblem { code: "answers-differ", reason }));
        }
        if let Some([before, after]) = changes.first().map(|change| &change.values) {
            let advice = "use --checkpoint-entries only if each start may draw that value again";
            doubt.get_or_insert(format!("{reason}: {after} instead of {before}; {advice}"));
        }
    }
    let verdict = (doubt.is_none() && is_meaningful(calls)).then_some(Ok(()));
    notes.extend(doubt);
    verdict
}

fn differing_files([one, other]: &[Run; 2]) -> Option<String> {
    let mut paths = BTreeSet::from_iter(one.files.keys().chain(other.files.keys()));
    paths.retain(|path| one.files.get(*path) != other.files.get(*path));
    let describe = |path: &&PathBuf| {
        if path.as_os_str() == "index" {
            "names or modes".to_owned()
        } else {
            format!("{:?}", path.strip_prefix("work").unwrap_or(path))
        }
    };
    let mut names: Vec<_> = paths.iter().take(FILES_MAX).map(describe).collect();
    if paths.len() > FILES_MAX {
        names.push(format!("and {} more", paths.len() - FILES_MAX));
    }
    let names = names.join(", ");
    (!paths.is_empty()).then(|| {
        format!(
            "warning: the instances' files differ ({names}), so the log cannot be pruned, and a \
             new member replays all of it; write logs to standard output or to TMPDIR"
        )
    })
}

impl Run {
    /// Sends the calls, with a checkpoint midway and one after the last write.
    async fn send_all(
        &mut self,
        plan: ProgramPlan,
        rules: &CallRules,
        calls: &[Call],
    ) -> Result<(), InstanceProblem> {
        let last_write = calls
            .iter()
            .take(calls.len().saturating_sub(1))
            .rposition(|call| is_write(&call.request));
        let mut program = ReplayProgram::new(plan)?;
        let mut client = ServiceInstance::new(program.restart().await?, rules.clone());
        for (at, call) in calls.iter().enumerate() {
            pause_before(calls, at).await;
            if let Some(process) = program.process() {
                client.announce(process, call).await;
            }
            self.answers.push(client.call(call).await.map_err(|error| error.to_string()));
            if self.answers[at].is_err() {
                break;
            }
            if at + 1 == calls.len().div_ceil(2) || Some(at) == last_write {
                drop(client);
                program.checkpoint(call.index.next(), call.time, None).await?;
                self.files = program.pack_and_unpack()?;
                client = ServiceInstance::new(program.restart().await?, rules.clone());
            }
        }
        if let Some(process) = program.process() {
            process.stop().await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{super::replay, *};
    use quorate_types::{Response, UnixMillis};

    #[test]
    fn a_reset_counter_is_harmless_lost_data_is_not_and_a_new_token_leaves_a_doubt() {
        let request =
            Request { method: "POST".into(), ..Request::clone(&replay::probes().requests[0]) };
        let calls =
            [1, 2].map(|number| replay::call(number, UnixMillis(0), request.clone().into()));
        let answers = |(number, body): (&str, &str)| {
            vec![Ok(Response::new(200)
                .with_field("id", number)
                .with_body("text/plain", body.to_owned()))]
        };
        let (kept, redrawn) = ("tea 9f3c2a71b0de44c8", "tea 07be5d19ac3f82e6");
        for (runs, expected) in [
            ([("1", kept), ("1", kept)], Some(true)),
            ([("1", kept), ("2", kept)], Some(false)),
            ([("1", ""), ("1", "")], Some(false)),
            ([("1", redrawn), ("1", redrawn)], None),
        ] {
            let (runs, mut notes) =
                (runs.map(|run| Run { answers: answers(run), ..Run::default() }), Vec::new());
            let verdict = judge(&calls, &answers(("7", kept)), &runs, &mut notes);
            assert_eq!(
                (verdict.map(|verdict| verdict.is_ok()), notes.is_empty()),
                (expected, expected.is_some())
            );
        }
    }

    #[test]
    fn only_the_files_that_differ_are_named() {
        let run = |hash| Run {
            files: [("work/db".into(), Digest::ZERO), ("work/log".into(), Digest([hash; 32]))]
                .into(),
            ..Run::default()
        };
        assert!(differing_files(&[1, 2].map(run)).unwrap().contains("(\"log\")"));
        assert_eq!(differing_files(&[1, 1].map(run)), None);
    }
}
