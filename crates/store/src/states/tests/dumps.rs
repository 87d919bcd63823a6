//! Dumps a program's files without processes, and kills that before every change of a file.

use super::{
    killing::{Ended, each_without_syncs, kill_after, run_as_child, without_syncs},
    *,
};
use crate::{
    states::{
        bug::{StateBug, seed},
        served::ServedFiles,
        tests::Plan,
    },
    store::Store,
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_version::{DumpRules, DumpScript};

const CHILD_TEST: &str = "states::tests::dumps::a_child_takes_its_step";

/// A program whose file `pages` has its rows, and then whatever differs between members.
struct Member {
    plan: Plan,
    states: KeptStates,
}

#[derive(BorshDeserialize, BorshSerialize, Clone, Debug)]
enum Step {
    /// Starts from a dump, and gets no call.
    Start,
    /// Also gets a call, hashes the dump, and erases everything before it.
    Commit,
    /// Fetches a peer's dump while its own is pending.
    Adopt(PackedState, Vec<u8>),
    /// Goes back to the last dump, and returns.
    Doubt,
    /// Fails to load its dump, and follows the plain checkpoint that gives that up.
    GiveUp,
}

impl Member {
    fn open(folder: &Path) -> Self {
        let hash = DumpScript::named(Path::new("postgres")).unwrap().hash();
        let scripts = [(DumpRules::OWN.to_owned(), hash.to_string())].into();
        let rules = Profile { dump: Some(DumpRules { scripts, entries: None }), ..Profile::NEWEST };
        let plan = Plan { version: Version::new(rules.clone(), "run"), ..plan_in(folder) };
        Self { states: Store::of_program(&plan.home).states(), plan }
    }

    /// Has a dump at entry 5, and is due at entry 9.
    fn due(folder: &Path, noise: &str) -> Self {
        let member = Self::open(folder);
        member.serve_until(5, &format!("milk;{noise}"), true);
        member.serve_until(9, &format!("tea;deleted {noise}"), true);
        member
    }

    fn file(&self, name: &str) -> PathBuf {
        quorate_version::layout::work(&self.plan.home).join(name)
    }

    /// Does what a replica does up to the start of its program. Returns the stored point, and the
    /// pending dump.
    fn start(&self) -> (StartPoint, Option<StartPoint>) {
        let Self { plan, states } = self;
        let start = states.start_point(&plan.version).unwrap();
        ServedFiles::of(&plan.home).set_aside().unwrap();
        let dump = states.due_at(&start).map(|(writer, _scripts)| {
            states.plan(&start.with_version(writer), plan).unwrap().create_folder(None).unwrap();
            let pages = fs::read_to_string(self.file("pages")).unwrap();
            fs::write(self.file("rows"), pages.split(';').next().unwrap()).unwrap();
            fs::remove_file(self.file("pages")).unwrap();
            states.keep_dump(&plan.home, &start).unwrap().unwrap()
        });
        let starting = states.plan(dump.as_ref().unwrap_or(&start), plan).unwrap();
        starting.create_folder(None).unwrap();
        if starting.inherits.is_some_and(|inherits| inherits.loaders.is_some()) {
            fs::rename(self.file("rows"), self.file("pages")).unwrap();
        }
        (start, dump)
    }

    fn start_and_commit(&self) -> StartPoint {
        let (start, dump) = self.start();
        if let Some(dump) = &dump {
            assert_eq!(self.states.commit_dump(&start, dump), Ok(true));
        }
        self.states.pack_newest().unwrap();
        dump.unwrap_or(start)
    }

    fn serve_until(&self, next: u64, pages: &str, asks_dump: bool) {
        let start = self.start_and_commit();
        fs::write(self.file("pages"), pages).unwrap();
        let dump = self.states.dump_order(&start.version, Some(asks_dump));
        let state = NextState { dump, ..at(next, start.version) };
        self.states.switch(&self.plan.home, &start, true, &state).unwrap();
        self.states.pack_newest().unwrap();
    }

    fn take(&self, step: &Step) {
        match step {
            Step::Start => _ = self.start(),
            Step::Commit => {
                self.start_and_commit();
                self.states.erase_before(Index(9)).unwrap();
            }
            Step::Adopt(state, bytes) => {
                let (start, dump) = self.start();
                self.states.write_fetched_part(0, bytes).unwrap();
                assert_eq!(self.states.adopt_fetched(state), Ok(true));
                assert_eq!(self.states.commit_dump(&start, &dump.unwrap()), Ok(false));
            }
            Step::GiveUp => {
                let (start, _dump) = self.start();
                assert!(self.states.may_give_up_dump(&start));
                self.states.discard_failed_dump(&self.plan.home).unwrap();
                let state = NextState { dump: DumpOrder::GiveUp, ..at(12, start.version) };
                self.states.switch(&self.plan.home, &start, false, &state).unwrap();
            }
            Step::Doubt => {
                assert_eq!(self.states.doubt_raw_files(), Ok(true));
                assert_eq!(self.states.kept_entry(), Some(Index(5)));
                assert_eq!(self.states.return_to_doubted_files(), Ok(true));
            }
        }
    }

    fn offered(&self) -> Vec<u64> {
        self.states.offered().iter().map(|state| state.next.0).collect()
    }

    fn pages(&self) -> String {
        fs::read_to_string(self.file("pages")).unwrap()
    }

    fn files_with(&self, text: &str) -> Vec<PathBuf> {
        let data = self.plan.home.parent().unwrap();
        let mut paths = list_files(data).unwrap();
        paths.retain(|path| {
            String::from_utf8_lossy(&fs::read(data.join(path)).unwrap()).contains(text)
        });
        paths
    }
}

fn dump_of_peer() -> (PackedState, Vec<u8>) {
    let folder = tempfile::tempdir().unwrap();
    let peer = Member::due(folder.path(), "peer");
    peer.start_and_commit();
    let state = peer.states.offered()[1];
    (state, peer.states.read_part(&state, 0, state.bytes).unwrap())
}

#[test]
fn only_dumps_are_offered_and_raw_files_go_with_the_first_request_that_they_hold() {
    let folder = tempfile::tempdir().unwrap();
    let member = Member::due(folder.path(), "own");
    member.start();
    member.states.pack_newest().unwrap();
    assert_eq!(member.offered(), [5]);
    assert_eq!(member.states.pending_dump(), Some(DumpCause::SameProgram));
    for next in [12, 15] {
        member.serve_until(next, "tea;later", false);
    }
    assert_eq!(member.offered(), [5, 9]);
    assert_eq!(member.states.offered()[1], dump_of_peer().0);
    assert_eq!((member.states.last_dump(), member.states.all_kept().count()), (Index(9), 3));

    member.states.erase_before(Index(5)).unwrap();
    assert_eq!(member.files_with("deleted"), [Path::new("program/before-dump/work/pages")]);
    member.states.erase_before(Index(6)).unwrap();
    assert!(member.files_with("deleted").is_empty());
    assert!(member.start().1.is_none() && member.pages() == "tea;later");
}

#[test]
fn a_version_that_gets_no_call_leaves_the_raw_files_to_the_next() {
    let folder = tempfile::tempdir().unwrap();
    let member = Member::due(folder.path(), "own");
    let Member { plan, states } = &member;
    let plain = Profile::NEWEST.join("run");
    let (start, _dump) = member.start();
    let elsewhere = tempfile::tempdir().unwrap();
    let version = Member::open(elsewhere.path()).states.versions().add(&plain, None).unwrap().0;
    states.switch(&plan.home, &start, false, &at(11, version)).unwrap();
    states.pack_newest().unwrap();
    assert_eq!(member.offered(), [5], "a missing version may have a script");

    states.versions().add(&plain, None).unwrap();
    assert!(member.start().1.is_none() && member.pages() == "tea;deleted own");
    states.pack_newest().unwrap();
    assert_eq!((member.offered(), states.pending_dump()), (vec![5, 11], None));
}

#[test]
fn only_a_plain_checkpoint_of_edition_5_gives_a_dump_up() {
    let folder = tempfile::tempdir().unwrap();
    let member = Member::due(folder.path(), "own");
    let Member { plan, states } = &member;
    let (start, _dump) = member.start();
    let older = Profile { edition: 4, ..plan.rules().clone() }.join("run");
    let older = states.versions().add(&older, None).unwrap().0;
    assert_eq!(states.dump_order(&older, Some(false)), DumpOrder::None);

    // A split restarts the program without any vote.
    let dump = states.dump_order(&start.version, None);
    states.switch(&plan.home, &start, false, &NextState { dump, ..at(10, start.version) }).unwrap();
    member.take(&Step::GiveUp);
    assert!(member.start().1.is_none() && member.pages() == "tea;deleted own");
    states.pack_newest().unwrap();
    assert_eq!((member.offered(), states.last_dump()), (vec![5], Index(5)));
    member.serve_until(15, "tea,milk;own", true);
    member.start_and_commit();
    assert_eq!((member.offered(), member.pages().as_str()), (vec![5, 15], "tea,milk"));
}

#[test]
fn damaged_raw_files_give_way_to_the_last_dump() {
    let folder = tempfile::tempdir().unwrap();
    let member = Member::due(folder.path(), "own");
    fs::write(member.states.path().join("kept-9/work/pages"), "tee;deleted own").unwrap();
    assert_eq!(member.states.set_damaged_states_aside(), Ok(true));
    assert!(member.start().1.is_none() && member.pages() == "milk");
}

#[test]
fn doubted_files_go_once_the_replay_from_the_dump_has_reached_them() {
    let folder = tempfile::tempdir().unwrap();
    let member = Member::due(folder.path(), "own");
    assert_eq!(member.states.doubt_raw_files(), Ok(true));
    member.serve_until(9, "tea;again", true);
    assert_eq!(member.states.return_to_doubted_files(), Ok(false));
    assert!(member.files_with("deleted").is_empty());
}

#[test]
fn a_backup_of_due_files_is_dumped_by_whoever_trusts_it() {
    let [source, target] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let source = Member::due(source.path(), "own");
    let open = source.states.open_unpacked(&target.path().join("packing")).unwrap().unwrap();
    let member = Member::open(target.path());
    member.states.start_point(&member.plan.version).unwrap();
    member.states.install_open(&open).unwrap();
    assert_eq!(member.states.doubt_raw_files(), Ok(false), "no log leads to them");
    member.start_and_commit();
    assert_eq!(member.states.offered(), [dump_of_peer().0]);
}

#[test]
#[ignore = "other tests run this in a process that they kill"]
fn a_child_takes_its_step() {
    run_as_child(|job| {
        let (folder, step, bug): (String, Step, Option<StateBug>) = borsh::from_slice(job).unwrap();
        seed(bug);
        Member::open(Path::new(&folder)).take(&step);
    });
}

/// Returns the number of stops, or `None` if no child can be traced.
fn stop_everywhere(step: &Step, bug: Option<StateBug>) -> Option<usize> {
    let agreed = dump_of_peer().0;
    for changes in 0.. {
        println!("{changes} changes");
        let folder = tempfile::tempdir().unwrap();
        let member = Member::due(folder.path(), "own");
        let job = borsh::to_vec(&(folder.path().to_str().unwrap(), step, bug)).unwrap();
        let ended = kill_after(changes, CHILD_TEST, &job).inspect_err(|error| {
            quorate_testing::skip_for_mechanism(true, format!("no child can be traced: {error}"));
        });
        let ended = ended.ok()?;

        member.states.remove_unfinished();
        assert_eq!(member.states.set_damaged_states_aside(), Ok(false));
        member.states.return_to_doubted_files().unwrap();
        let is_raw = !member.states.start_point(&member.plan.version).unwrap().is_dump();
        let had_call = matches!(step, Step::Commit | Step::Adopt(..));
        assert!(is_raw || had_call, "raw files stay until the log has a call after their dump");
        if matches!(step, Step::GiveUp) && member.states.kept_entry() == Some(Index(12)) {
            assert!(member.start().1.is_none() && member.pages() == "tea;deleted own");
            assert_eq!(member.states.pending_dump(), None);
            if ended == Ended::Completed {
                return Some(changes);
            }
            continue;
        }
        member.take(&Step::Commit);
        assert_eq!((member.pages(), member.states.offered()), ("tea".into(), vec![agreed]));
        assert_eq!(member.files_with("deleted"), [] as [PathBuf; 0]);
        if ended == Ended::Completed {
            return Some(changes);
        }
    }
    None
}

#[test]
#[ignore = "long"]
fn a_dump_survives_a_kill_before_every_change_of_a_file_long() {
    let (state, bytes) = without_syncs(dump_of_peer).unwrap();
    let steps = [Step::Start, Step::Commit, Step::Adopt(state, bytes), Step::Doubt, Step::GiveUp];
    for stops in each_without_syncs(&steps, |step| stop_everywhere(step, None)) {
        assert!(stops.is_none_or(|stops| stops >= 3), "only {stops:?} stops");
    }
    let bug = Some(StateBug::DumpCountsAtOnce);
    match without_syncs(|| stop_everywhere(&Step::Start, bug)) {
        Ok(stops) => assert_eq!(stops, None, "the seeded bug is found"),
        Err(failure) => assert!(failure.downcast::<&str>().unwrap().contains("raw files stay")),
    }
}
