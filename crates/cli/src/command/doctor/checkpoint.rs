//! Checks that a program answers the same after it was restarted from its files.

use super::{
    compare::{CallResult, Difference, Location, compare},
    databases,
    instances::{Launcher, TempFolder},
    settings::Settings,
};
use quorate_host::{
    InstanceProblem, ReplayProgram, ServiceInstance,
    rehearsal::{ShownData, is_denial, is_write},
};
use quorate_types::{Call, Digest, Exchange, Request};
use quorate_version::Mechanism;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
    thread::available_parallelism,
};

/// How many differing files are named.
const FILES_MAX: usize = 8;

/// With so many cores, both instances run at the same time.
const CORES_FOR_TWO: usize = 4;

/// How much of a file is read to tell whether it is a log.
const LOG_BYTES_MAX: u64 = 4 << 20;

const FIXED_FOR_FILES: &str = "the instances' files are equal only with `fixed-addresses`, which \
    makes exploits easier; without it, the log cannot be pruned";

const DUMP_FOR_FILES: &str = "a database's files differ between instances, so only --dump lets the \
    log be pruned and erased; requests wait for each dump";

const MAY_CHANGE: &str = "use --checkpoint-entries only if each start may draw that value again";

pub(super) const ENDS_SESSIONS: &str = "its sessions seem to be in memory, so \
    --checkpoint-entries would log users out; replicas rehearse a checkpoint with a new login, and \
    hold it back if data is lost";

/// Whether the answers survive checkpoints, or `None` if the requests cannot tell.
pub(super) type Verdict = Option<Result<(), InstanceProblem>>;

/// What one instance with checkpoints has shown.
#[derive(Default)]
pub(super) struct Run {
    pub(super) answers: Vec<CallResult>,
    /// The files at its last checkpoint.
    files: BTreeMap<PathBuf, Digest>,
    /// The folder of that checkpoint, and the one in which the instance went on.
    kept: PathBuf,
    pub(super) home: PathBuf,
    /// Both lie in it, so they last as long as this.
    #[expect(dead_code)]
    folder: Option<TempFolder>,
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

/// Runs instances that have checkpoints.
#[derive(Clone, Copy)]
pub(super) struct Check<'a> {
    pub(super) launcher: &'a Launcher,
    pub(super) calls: &'a [Call],
    /// The responses of an instance without checkpoints.
    pub(super) plain: &'a [CallResult],
}

/// Two such instances, and what they show.
struct Comparison {
    runs: Option<[Run; 2]>,
    verdict: Verdict,
    notes: Vec<String>,
}

impl Check<'_> {
    /// Compares two of them with each other, and with the plain one. It adds dump scripts for the
    /// `databases` among the program's files, or fixed addresses, provided that those help.
    pub(super) async fn run(
        self,
        settings: &mut Settings,
        databases: &[PathBuf],
        notes: &mut Vec<String>,
    ) -> Verdict {
        let mut dumped = settings.clone();
        let mut dump_problem = None;
        if databases::add_scripts(&mut dumped, databases.iter()) {
            let Comparison { runs, verdict, notes: found } = self.compare(&dumped).await;
            dump_problem = verdict.clone().and_then(Result::err);
            if dump_problem.is_none() {
                *settings = dumped;
                notes.push(DUMP_FOR_FILES.to_owned());
                notes.extend(found.into_iter().chain(runs.as_ref().and_then(differing_files)));
                return verdict;
            }
        }
        let Comparison { runs, verdict, notes: found } = self.compare(settings).await;
        notes.extend(found);
        let Some((warning, runs)) = runs.as_ref().and_then(differing_files).zip(runs) else {
            return verdict;
        };
        notes.extend(databases::note_on(databases));
        let is_log = |path: &&PathBuf| runs[0].has_appended_text(path);
        let may_fix = !matches!(verdict, Some(Err(_)));
        if let Some(problem) = dump_problem.filter(|_problem| may_fix) {
            let failure = format!("the built-in --dump does not help: {}", problem.reason);
            notes.extend([warning, failure]);
        } else if may_fix
            && !differing_paths(&runs).iter().any(is_log)
            && let Some(fixed) = self.with_equal_files(settings, &verdict).await
        {
            *settings = fixed;
            notes.push(FIXED_FOR_FILES.to_owned());
        } else {
            notes.push(warning);
        }
        verdict
    }

    /// Runs an instance whose only restart comes before the call at this position.
    pub(super) async fn with_restart(
        self,
        settings: &Settings,
        position: usize,
    ) -> Option<Result<Run, InstanceProblem>> {
        self.send_all(settings, 0, &[position].into()).await
    }

    /// Returns the settings with fixed addresses, if the files are then equal.
    async fn with_equal_files(self, settings: &Settings, verdict: &Verdict) -> Option<Settings> {
        let mut fixed = settings.clone();
        if !fixed.add_mechanisms(&[Mechanism::FixedAddresses].into()) {
            return None;
        }
        let again = self.compare(&fixed).await;
        (again.verdict == *verdict && differing_paths(&again.runs?).is_empty()).then_some(fixed)
    }

    async fn compare(self, settings: &Settings) -> Comparison {
        let mut notes = Vec::new();
        match self.run_both(settings).await {
            Some(Ok(runs)) => {
                let unwritten = self.without_writes(settings, &runs[0]).await;
                let verdict = judge(self.calls, (self.plain, &unwritten), &runs, &mut notes);
                Comparison { runs: Some(runs), verdict, notes }
            }
            failed => Comparison { runs: None, verdict: failed.map(|it| it.map(drop)), notes },
        }
    }

    async fn run_both(self, settings: &Settings) -> Option<Result<[Run; 2], InstanceProblem>> {
        let restarts = restarts(self.calls);
        let [one, other] =
            [0, 1].map(|number| Box::pin(self.send_all(settings, number, &restarts)));
        let (one, other) = match available_parallelism().is_ok_and(|it| it.get() >= CORES_FOR_TWO) {
            true => tokio::join!(one, other),
            false => match one.await? {
                Ok(run) => (Some(Ok(run)), other.await),
                Err(problem) => return Some(Err(problem)),
            },
        };
        let (one, other) = one.zip(other)?;
        Some(one.and_then(|one| Ok([one, other?])))
    }

    /// Sends only the reads to a new instance, if a checkpoint has changed an answer. An answer
    /// that this instance gives too shows no data.
    async fn without_writes(self, settings: &Settings, run: &Run) -> BTreeMap<usize, CallResult> {
        let is_read = |position: &usize| !is_write(&self.calls[*position].request);
        let reads = Vec::from_iter((0..self.calls.len()).filter(is_read));
        let has_changed = |position: &usize| {
            let pair = self.plain.get(*position).zip(run.answers.get(*position));
            pair.is_some_and(|(plain, answer)| !changes(plain, answer).is_empty())
        };
        if !reads.iter().any(has_changed) {
            return BTreeMap::new();
        }
        let calls = Vec::from_iter(reads.iter().map(|position| self.calls[*position].clone()));
        let unwritten =
            Check { calls: &calls, ..self }.send_all(settings, 0, &BTreeSet::new()).await;
        // Without these answers, the change only leaves a doubt.
        let answers = unwritten.and_then(Result::ok).map(|run| run.answers).unwrap_or_default();
        reads.into_iter().zip(answers).collect()
    }

    /// Sends the calls, with a checkpoint before each of the positions `restarts`. Returns `None`
    /// unless replicas would start the program themselves.
    async fn send_all(
        self,
        settings: &Settings,
        number: usize,
        restarts: &BTreeSet<usize>,
    ) -> Option<Result<Run, InstanceProblem>> {
        let mut plan = self.launcher.plan(settings.spec()?, number, settings);
        let run = async {
            let folder = self.launcher.store_folder().map_err(|error| InstanceProblem {
                code: "program-files",
                reason: format!("cannot create a temporary folder: {error}"),
            })?;
            plan.home = folder.0.join("program");
            let mut run = Run { home: plan.home.clone(), folder: Some(folder), ..Run::default() };
            run.send_all(ReplayProgram::new(plan)?, self, settings, restarts).await.map(|()| run)
        };
        Some(run.await)
    }
}

/// Returns the positions of the calls that follow a checkpoint: one midway, and one after the last
/// write.
fn restarts(calls: &[Call]) -> BTreeSet<usize> {
    let before_last = &calls[..calls.len().saturating_sub(1)];
    let last_write = before_last.iter().rposition(|call| is_write(&call.request));
    [calls.len().div_ceil(2)].into_iter().chain(last_write.map(|write| write + 1)).collect()
}

/// All instances reset a counter in a header at the same checkpoint, so headers do not count.
fn changes(plain: &CallResult, restarted: &CallResult) -> Vec<Difference> {
    let mut changes = compare(plain, restarted, [0; 2]);
    changes.retain(|change| !matches!(change.location, Location::Header(_)));
    changes
}

/// Asks, as a rehearsal does, whether the answers after each checkpoint show the written words.
fn find_shown_data(calls: &[Call], plain: &[CallResult], run: &Run) -> ShownData {
    let exchange = |(call, answer): (&Call, &CallResult)| {
        Some(Exchange { request: call.request.clone(), response: answer.clone().ok()? })
    };
    let plain = Vec::from_iter(calls.iter().zip(plain).map_while(exchange));
    let restarted = Vec::from_iter(run.answers.iter().map_while(|answer| answer.clone().ok()));
    let mut found = ShownData::Unknown;
    for position in restarts(calls) {
        match ShownData::after_restart(&plain, &restarted, position) {
            ShownData::Unknown => {}
            ShownData::Kept => found = ShownData::Kept,
            lost => return lost,
        }
    }
    found
}

/// Whether a repeated write has got its first answer again, as from a counter that was reset.
fn is_first_answer(calls: &[Call], plain: &[CallResult], call: &Call, answer: &CallResult) -> bool {
    let first = calls.iter().zip(plain).find(|(earlier, _)| earlier.request == call.request);
    is_write(&call.request) && first.is_some_and(|(_, first)| changes(first, answer).is_empty())
}

fn judge(
    calls: &[Call],
    (plain, unwritten): (&[CallResult], &BTreeMap<usize, CallResult>),
    [one, other]: &[Run; 2],
    notes: &mut Vec<String>,
) -> Verdict {
    let shown = find_shown_data(calls, plain, one);
    let mut doubt = None;
    let answers = plain.iter().zip(one.answers.iter().zip(&other.answers));
    for (position, (call, (usual, (one, other)))) in calls.iter().zip(answers).enumerate() {
        let Request { method, path, .. } = &*call.request;
        let reason = format!(
            "after a restart from its files, the program answers {method} {path} differently"
        );
        let disagreements = compare(one, other, [0; 2]);
        let changed = changes(usual, one);
        let is_denied = |answer: &CallResult| answer.as_ref().is_ok_and(is_denial);
        if disagreements.is_empty() && is_denied(one) && !is_denied(usual) {
            notes.push(format!("{reason}; {ENDS_SESSIONS}"));
            return None;
        }
        // A value that each start draws is equal in no two of these runs.
        let is_unwritten =
            unwritten.get(&position).is_some_and(|none| changes(none, one).is_empty());
        let is_reset = !changed.is_empty()
            && shown != ShownData::Kept
            && is_first_answer(calls, plain, call, one);
        let is_lost = is_unwritten || is_reset || shown == ShownData::Lost(position);
        let loss = if is_lost { changed.first() } else { None };
        if let Some(Difference { location, values: [before, after], .. }) =
            loss.or(disagreements.first())
        {
            notes.push(format!(
                "a checkpoint changed {before} to {after}, at {location} of {method} {path}"
            ));
            return Some(Err(InstanceProblem { code: "answers-differ", reason }));
        }
        if let Some([before, after]) = changed.first().map(|change| &change.values) {
            doubt.get_or_insert(format!("{reason}: {after} instead of {before}; {MAY_CHANGE}"));
        }
    }
    let is_safe = doubt.is_none() && is_meaningful(calls) || shown == ShownData::Kept;
    notes.extend(doubt);
    is_safe.then_some(Ok(()))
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

    async fn send_all(
        &mut self,
        mut program: ReplayProgram,
        Check { launcher, calls, .. }: Check<'_>,
        Settings { rules, .. }: &Settings,
        restarts: &BTreeSet<usize>,
    ) -> Result<(), InstanceProblem> {
        let address = launcher.starts.watch(&self.home, program.restart()).await?;
        let mut client = ServiceInstance::of_doctor(address, rules.clone());
        for (at, call) in calls.iter().enumerate() {
            pause_before(calls, at).await;
            if let Some(process) = program.process() {
                client.announce(process, call).await;
            }
            self.answers.push(client.call(call).await.map_err(|error| error.to_string()));
            if self.answers[at].is_err() {
                break;
            }
            if restarts.contains(&(at + 1)) {
                drop(client);
                program.checkpoint_with_dump(call.index.next(), call.time).await?;
                self.files = program.pack_and_unpack()?;
                self.kept = program.kept_folder().unwrap_or_default();
                let address = launcher.starts.watch(&self.home, program.restart()).await?;
                client = ServiceInstance::of_doctor(address, rules.clone());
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
    fn a_changed_answer_is_a_loss_only_if_it_lacks_data() {
        let read = Request::clone(&replay::probes().requests[0]);
        let write = Request { method: "POST".into(), body: "oolong".into(), ..read.clone() };
        let calls = [write, read].map(|request| replay::call(1, UnixMillis(0), request.into()));
        // The first word is a header.
        let answer = |text: &str| {
            let (header, body) = text.split_once(' ').unwrap();
            let status = if body == "denied" { 401 } else { 200 };
            let response = Response::new(status).with_field("id", header);
            Ok(response.with_body("text/plain", body.to_owned()))
        };
        let answers = |text| vec![answer("0 stored"), answer(text)];
        let unwritten = [(1, answer("1 0 teas"))].into();
        for (plain, runs, expected, note) in [
            ("7 oolong", ["1 oolong"; 2], Some(true), ""),
            ("7 oolong", ["1 oolong", "2 oolong"], Some(false), "at id"),
            ("7 oolong", ["1 none"; 2], Some(false), "a checkpoint changed"),
            ("7 oolong, up 9 s", ["1 oolong, up 0 s"; 2], Some(true), "may draw that value"),
            ("7 oolong", ["1 denied"; 2], None, "log users out"),
            ("7 1 tea", ["1 0 teas"; 2], Some(false), "a checkpoint changed"),
            ("7 token 9f3c", ["1 token 07be"; 2], None, "may draw that value"),
        ] {
            let runs = runs.map(|run| Run { answers: answers(run), ..Run::default() });
            let mut notes = Vec::new();
            let verdict = judge(&calls, (&answers(plain), &unwritten), &runs, &mut notes);
            assert_eq!(verdict.map(|verdict| verdict.is_ok()), expected, "{notes:?}");
            assert_eq!(notes.is_empty(), note.is_empty());
            assert!(notes.concat().contains(note), "{notes:?}");
        }
    }

    #[test]
    fn a_write_that_gets_its_first_answer_again_has_lost_its_count() {
        let read = Request::clone(&replay::probes().requests[0]);
        let write = Request { method: "POST".into(), ..read };
        let calls = vec![replay::call(1, UnixMillis(0), write.into()); 3];
        let answer = |text: &str| Ok(Response::new(200).with_body("text/plain", text.to_owned()));
        let plain = ["1", "2", "3"].map(answer);
        for (last, expected) in [("3", Some(true)), ("1", Some(false)), ("9f3c", None)] {
            let run = |()| Run { answers: ["1", "2", last].map(answer).into(), ..Run::default() };
            let runs = [(); 2].map(run);
            let verdict = judge(&calls, (&plain, &BTreeMap::new()), &runs, &mut Vec::new());
            assert_eq!(verdict.map(|verdict| verdict.is_ok()), expected, "{last}");
        }
    }

    #[test]
    fn a_count_that_was_reset_is_no_loss_if_a_later_answer_shows_the_written_data() {
        let read = Request::clone(&replay::probes().requests[0]);
        let write = Request { method: "POST".into(), body: "oolong".into(), ..read.clone() };
        let requests = [write.clone(), read.clone(), write, read];
        let calls = requests.map(|request| replay::call(1, UnixMillis(0), request.into()));
        let answer = |text: &str| Ok(Response::new(200).with_body("text/plain", text.to_owned()));
        for (page, expected) in [("oolong", Some(true)), ("welcome", Some(false))] {
            let plain = ["1", page, "2", page].map(answer);
            let answers = ["1", page, "1", page].map(answer);
            let runs = [(); 2].map(|()| Run { answers: answers.to_vec(), ..Run::default() });
            let verdict = judge(&calls, (&plain, &BTreeMap::new()), &runs, &mut Vec::new());
            assert_eq!(verdict.map(|verdict| verdict.is_ok()), expected, "{page}");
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
