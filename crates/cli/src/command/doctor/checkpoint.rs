//! Checks that a program answers the same after it was restarted from its files.

use super::{
    cause::Cause,
    compare::{CallResult, Difference, Location, compare},
    instances::Launcher,
    settings::Settings,
};
use quorate_host::{
    CallRules, InstanceProblem, ReplayProgram, ServiceInstance,
    program::{Mechanism, ProgramPlan},
};
use quorate_types::{Call, Digest, Request};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

/// How many differing files are named.
const FILES_MAX: usize = 8;

/// How much of a file is read to tell whether it is a log.
const LOG_BYTES_MAX: u64 = 4 << 20;

const FIXED_FOR_FILES: &str = "the instances' files are equal only with `fixed-addresses`, which \
    makes exploits easier; without it, the log cannot be pruned";

/// Whether the answers survive checkpoints, or `None` if the requests cannot tell.
pub(super) type Verdict = Option<Result<(), InstanceProblem>>;

/// What one instance with checkpoints has shown.
#[derive(Default)]
struct Run {
    answers: Vec<CallResult>,
    /// The files at its last checkpoint.
    files: BTreeMap<PathBuf, Digest>,
    /// The folder of that checkpoint, and the one in which the instance went on.
    kept: PathBuf,
    home: PathBuf,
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

/// Compares two instances that have checkpoints with each other, and with one that has none. If
/// only their files differ, it adds fixed addresses, provided that those help.
pub(super) async fn check(
    launcher: &Launcher,
    settings: &mut Settings,
    calls: &[Call],
    plain: &[CallResult],
    notes: &mut Vec<String>,
) -> Verdict {
    let runs = match run_both(launcher, settings, calls, "kept").await? {
        Ok(runs) => runs,
        Err(problem) => return Some(Err(problem)),
    };
    let verdict = judge(calls, plain, &runs, notes);
    let Some(warning) = differing_files(&runs) else { return verdict };
    let mut fixed = settings.clone();
    if !matches!(verdict, Some(Err(_)))
        && !differing_paths(&runs).into_iter().any(|path| runs[0].has_appended_text(path))
        && fixed.add_mechanisms(&[Mechanism::FixedAddresses].into())
        && let Some(Ok(again)) = run_both(launcher, &fixed, calls, "fixed").await
        && differing_paths(&again).is_empty()
        && judge(calls, plain, &again, &mut Vec::new()) == verdict
    {
        *settings = fixed;
        notes.push(FIXED_FOR_FILES.to_owned());
    } else {
        notes.push(warning);
    }
    verdict
}

/// Returns `None` unless replicas would start the program themselves.
async fn run_both(
    launcher: &Launcher,
    settings: &Settings,
    calls: &[Call],
    name: &str,
) -> Option<Result<[Run; 2], InstanceProblem>> {
    let mut runs = [Run::default(), Run::default()];
    for (number, run) in runs.iter_mut().enumerate() {
        let mut plan = launcher.plan(settings.spec()?, number, settings);
        // Each needs its own store, which lies beside its folder.
        plan.home = plan.home.with_extension(name).join("program");
        if let Err(problem) = run.send_all(plan, &settings.rules, calls).await {
            return Some(Err(problem));
        }
    }
    Some(Ok(runs))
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
        let disagreements = compare(one, other, [0; 2]);
        let lasting = changes.iter().find(|change| change.cause != Cause::Random);
        if let Some(Difference { location, values: [before, after], .. }) =
            lasting.or(disagreements.first())
        {
            notes.push(format!("a checkpoint changed {before} to {after}, at {location}"));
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

fn differing_paths([one, other]: &[Run; 2]) -> BTreeSet<&PathBuf> {
    let mut paths = BTreeSet::from_iter(one.files.keys().chain(other.files.keys()));
    paths.retain(|path| one.files.get(*path) != other.files.get(*path));
    paths
}

fn differing_files(runs: &[Run; 2]) -> Option<String> {
    let paths = differing_paths(runs);
    let has_log = paths.iter().any(|path| runs[0].has_appended_text(path));
    let advice = if has_log { "; write logs to standard output, or outside the state" } else { "" };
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
             new member replays all of it{advice}"
        )
    })
}

impl Run {
    /// Whether a file of the last checkpoint is text, and is named as a log or has grown since.
    fn has_appended_text(&self, path: &Path) -> bool {
        let [kept, later] = [&self.kept, &self.home].map(|folder| {
            let mut bytes = Vec::new();
            // The program may have made it a link or a named pipe.
            let path = Some(folder.join(path))
                .filter(|path| path.symlink_metadata().is_ok_and(|file| file.is_file()))?;
            File::open(path).ok()?.take(LOG_BYTES_MAX).read_to_end(&mut bytes).ok()?;
            Some(bytes)
        });
        let Some((kept, later)) = kept.zip(later) else { return false };
        let has_grown = later.len() > kept.len() && later.starts_with(&kept);
        !later.contains(&0) && (has_grown || path.extension().is_some_and(|name| name == "log"))
    }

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
        self.home.clone_from(&plan.home);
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
                self.kept = program.kept_folder().unwrap_or_default();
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
        for (runs, expected, note) in [
            ([("1", kept), ("1", kept)], Some(true), ""),
            ([("1", kept), ("2", kept)], Some(false), "at id"),
            ([("1", ""), ("1", "")], Some(false), "a checkpoint changed"),
            ([("1", redrawn), ("1", redrawn)], None, "may draw that value again"),
        ] {
            let runs = runs.map(|run| Run { answers: answers(run), ..Run::default() });
            let mut notes = Vec::new();
            let verdict = judge(&calls, &answers(("7", kept)), &runs, &mut notes);
            assert_eq!(verdict.map(|verdict| verdict.is_ok()), expected);
            assert_eq!(notes.is_empty(), note.is_empty());
            assert!(notes.concat().contains(note), "{notes:?}");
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
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [kept, home] = folders.each_ref().map(|folder| folder.path().to_owned());
        let runs = [1, 2].map(|hash| Run { kept: kept.clone(), home: home.clone(), ..run(hash) });
        for (later, is_log) in
            [("a\nb\n", true), ("a\n", false), ("b\na\n", false), ("a\n\0", false)]
        {
            for (folder, text) in [(&kept, "a\n"), (&home, later)] {
                std::fs::create_dir_all(folder.join("work")).unwrap();
                std::fs::write(folder.join("work/log"), text).unwrap();
            }
            assert_eq!(differing_files(&runs).unwrap().contains("write logs"), is_log, "{later}");
        }
    }
}
