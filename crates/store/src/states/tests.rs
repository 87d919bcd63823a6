use super::*;
use crate::{
    files::{copy_all, list_files},
    store::Store,
    store_folder::UNFINISHED_PREFIX,
};
use quorate_types::UnixMillis;
use quorate_version::{
    Profile, Version,
    layout::{self, PYTHON_CACHE},
};
use std::os::unix::fs::{PermissionsExt as _, symlink};

mod dumps;
mod killing;
mod layer2;
mod model;

const TIME: UnixMillis = UnixMillis(1_763_658_123_456);

/// What a program's folder is filled from.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) version: Version,
    pub(crate) inherits: Option<InheritedFiles>,
    pub(crate) home: PathBuf,
}

impl Plan {
    pub(crate) fn rules(&self) -> &Profile {
        self.version.profile()
    }

    pub(crate) fn create_folder(
        &self,
        time: Option<std::time::SystemTime>,
    ) -> Result<(), FilesError> {
        create_folder(&self.home, (&self.version, self.inherits.as_ref()), time)
    }
}

impl KeptStates {
    /// Returns the plan to start from this point, or `None` if the version is missing.
    pub(crate) fn plan(&self, start: &StartPoint, configured: &Plan) -> Option<Plan> {
        let version = self.versions().complete_version(&start.version)?;
        Some(Plan { version, inherits: self.inherited(start), home: configured.home.clone() })
    }
}

/// Returns the plan of a program whose files and data are in this folder.
fn plan_in(folder: &Path) -> Plan {
    let mut version = Version::new(Profile::default(), "run");
    version.files = Some(folder.join("shop"));
    Plan { version, inherits: None, home: folder.join("data/program") }
}

/// A replica's data folder, and a program whose files the test changes.
pub(crate) struct Fixture {
    folder: tempfile::TempDir,
    pub(crate) plan: Plan,
    pub(crate) states: KeptStates,
}

impl Fixture {
    pub(crate) fn new(files: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let plan = plan_in(folder.path());
        fs::create_dir(folder.path().join("shop")).unwrap();
        let states = Store::of_program(&plan.home).states();
        let fixture = Self { folder, plan, states };
        fixture.write(files);
        fixture
    }

    /// Gives the configured version this stored text.
    pub(crate) fn set_text(&mut self, text: String) {
        self.plan.version = Version::parse(text).unwrap().with_files_of(&self.plan.version);
    }

    pub(crate) fn write(&self, files: &[(&str, &str)]) {
        for (name, text) in files {
            fs::write(self.folder.path().join("shop").join(name), text).unwrap();
        }
    }

    /// Adds the source folder's current files as a version.
    pub(crate) fn add(&self, line: &str) -> Digest {
        self.states.versions().add(line, self.plan.version.files.as_deref()).unwrap().0
    }

    /// Prepares the program's folder for a start. Returns the start point and the command line.
    fn start(&self) -> (StartPoint, String) {
        let base = self.states.start_point(&self.plan.version).unwrap();
        let plan = self.states.plan(&base, &self.plan).unwrap();
        plan.create_folder(None).unwrap();
        (base, plan.version.text().to_owned())
    }

    /// Returns the name and the text of each file in the working directory.
    fn work(&self) -> Vec<(String, String)> {
        let work = layout::work(&self.plan.home);
        let mut all: Vec<_> = list_files(&work)
            .unwrap()
            .into_iter()
            .map(|path| {
                let text = fs::read_to_string(work.join(&path)).unwrap();
                (path.to_string_lossy().into_owned(), text)
            })
            .collect();
        all.sort();
        all
    }

    fn program_writes(&self, name: &str, text: &str) {
        fs::write(layout::work(&self.plan.home).join(name), text).unwrap();
    }
}

fn at(next: u64, version: Digest) -> NextState {
    NextState { next: Index(next), time: TIME, version, layer: None, dump: DumpOrder::None }
}

fn owned(files: &[(&str, &str)]) -> Vec<(String, String)> {
    files.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
}

#[test]
fn a_version_is_identified_by_its_command_and_files_but_not_their_location() {
    let one = Fixture::new(&[("a", "1"), ("b", "2")]);
    let other = Fixture::new(&[("b", "2"), ("a", "1")]);
    let version = one.add("run");
    assert_eq!(version, other.add("run"));
    assert_ne!(version, other.add("run it"));
    // Python's cache and the targets of absolute links differ between machines.
    let shop = other.folder.path().join("shop");
    fs::create_dir(shop.join(PYTHON_CACHE)).unwrap();
    other.write(&[("__pycache__/a.pyc", "x")]);
    assert_eq!(version, other.add("run"));
    for (fixture, elsewhere) in [(&one, "/usr"), (&other, "/etc")] {
        symlink(elsewhere, fixture.folder.path().join("shop/tools")).unwrap();
    }
    let linked = one.add("run");
    assert_ne!(version, linked);
    assert_eq!(linked, other.add("run"));
    fs::set_permissions(shop.join("a"), fs::Permissions::from_mode(0o755)).unwrap();
    assert_ne!(linked, other.add("run"), "the executable bit counts");
    other.write(&[("a", "3")]);
    assert_ne!(version, other.add("run"));
}

#[test]
fn a_new_version_begins_with_what_the_old_one_wrote() {
    let old = [("app", "one"), ("data", "seed"), ("help", "old"), ("theme", "plain")];
    let fixture = Fixture::new(&old);
    let (base, _) = fixture.start();
    assert_eq!((base.next, fixture.work()), (Index(1), owned(&old)));
    fixture.program_writes("data", "full");
    fixture.program_writes("log", "lines");
    fixture.write(&[("app", "two"), ("data", "new seed"), ("log", "empty"), ("theme", "dark")]);
    fs::remove_file(fixture.folder.path().join("shop/help")).unwrap();
    let new = fixture.add("run two");
    fixture.states.switch(&fixture.plan.home, &base, true, &at(9, new)).unwrap();
    let both = [("app", "two"), ("data", "full"), ("log", "lines"), ("theme", "dark")];
    for _ in 0..2 {
        let (base, line) = fixture.start();
        assert_eq!((base.next, base.version, &line[..]), (Index(9), new, "run two"));
        assert_eq!(fixture.work(), owned(&both));
        fixture.program_writes("data", "lost with the next start");
    }
}

#[test]
fn a_version_that_executed_no_request_leaves_no_state() {
    let fixture = Fixture::new(&[("app", "one")]);
    let first = fixture.start().0;
    let home = &fixture.plan.home;
    fixture.program_writes("data", "1");
    let broken = fixture.add("broken");
    fixture.states.switch(home, &first, true, &at(5, broken)).unwrap();
    let (base, _) = fixture.start();
    fixture.program_writes("data", "spoilt at the start");
    // The operators roll back to the first version.
    fixture.states.switch(home, &base, false, &at(7, first.version)).unwrap();
    let (base, line) = fixture.start();
    assert_eq!((base.next, &line[..]), (Index(7), "run"));
    assert_eq!(fixture.work(), owned(&[("app", "one"), ("data", "1")]));
    // If no request was ever executed, no files are kept.
    let fixture = Fixture::new(&[("app", "one")]);
    let first = fixture.start().0;
    fixture.program_writes("data", "1");
    fixture.write(&[("app", "two")]);
    let new = fixture.add("run");
    fixture.states.switch(&fixture.plan.home, &first, false, &at(3, new)).unwrap();
    assert_eq!((fixture.start().0.next, fixture.work()), (Index(3), owned(&[("app", "two")])));
}

#[test]
fn the_configured_version_applies_until_another_version_exists() {
    let fixture = Fixture::new(&[("app", "one")]);
    let first = fixture.start().0;
    fixture.write(&[("app", "one and a half")]);
    let second = fixture.start().0;
    assert_ne!(first.version, second.version);
    assert!(!fixture.states.versions().contains(&first.version), "the replaced version is removed");
    fixture.write(&[("app", "two")]);
    fixture.add("run");
    assert_eq!(fixture.start().0, second, "the first version is fixed now");
    assert_eq!(fixture.work(), owned(&[("app", "one and a half")]));
}

#[test]
fn a_crash_between_two_versions_leaves_one_of_them() {
    let fixture = Fixture::new(&[("app", "one")]);
    let base = fixture.start().0;
    fixture.program_writes("data", "1");
    let new = fixture.add("two");
    // The folder was moved, but the manifest was not written.
    let unfinished = fixture.states.path().join("kept-4");
    fs::create_dir(&unfinished).unwrap();
    fs::rename(layout::work(&fixture.plan.home), unfinished.join("work")).unwrap();
    fs::create_dir(fixture.states.path().join("unfinished-3")).unwrap();
    fixture.states.remove_unfinished();
    assert!(!fixture.states.path().join("unfinished-3").exists());
    assert_eq!(fixture.start().0, base);
    fixture.program_writes("data", "1");
    fixture.states.switch(&fixture.plan.home, &base, true, &at(4, new)).unwrap();
    assert_eq!(fixture.start().0.next, Index(4));
    assert_eq!(fixture.work(), owned(&[("app", "one"), ("data", "1")]));
}

#[test]
fn a_missing_version_that_the_configuration_supplies_replaces_the_old_files() {
    let fixture = Fixture::new(&[("app", "one")]);
    let (first, _) = fixture.start();
    fixture.program_writes("data", "1");
    let missing = Fixture::new(&[("app", "two")]).add("run");
    fixture.states.switch(&fixture.plan.home, &first, true, &at(4, missing)).unwrap();
    fixture.write(&[("app", "two")]);
    assert_eq!(fixture.start().0.version, missing);
    assert_eq!(fixture.work(), owned(&[("app", "two"), ("data", "1")]));
}

#[test]
fn a_deployment_sets_the_interval_and_later_ones_inherit_it() {
    let Fixture { states, folder: _folder, .. } = Fixture::new(&[]);
    let deploy = |line: &str, checkpoint_entries, decided: &[Digest]| {
        let command = Profile { checkpoint_entries, ..Profile::NEWEST }.join(line);
        states.versions().add_deployed(&command, None, decided).map(|(version, _)| version)
    };
    let mut decided = Vec::new();
    for (line, given, interval) in
        [("a", None, 50), ("b", Some(20), 20), ("c", None, 20), ("d", Some(0), 0), ("e", None, 0)]
    {
        let version = deploy(line, given, &decided).unwrap();
        assert_eq!(states.versions().interval_of(&version, Some(50)), Some(interval));
        decided.push(version);
    }
    for (line, version) in [("a", decided[0]), ("c", decided[2])] {
        remove(&states.versions().folder(&version)).unwrap();
        assert_eq!(states.versions().interval_of(&version, Some(50)), None);
        assert_eq!(deploy(line, None, &[version]), Ok(version), "a missing one gets its own value");
    }
    assert!(deploy("f", Some(9), &decided).is_err());
}

pub(super) fn with_checkpoint(replica: &tempfile::TempDir, next: u64, text: &str) -> KeptStates {
    KeptStates::kept_for_test(&replica.path().join("program"), next, text)
}

/// Writes a peer's newest state into the file that is being fetched.
pub(super) fn fetch(source: &KeptStates, target: &KeptStates) -> PackedState {
    let state = source.offered().pop().unwrap();
    target.write_fetched_part(0, &source.read_part(&state, 0, state.bytes).unwrap()).unwrap();
    state
}

/// Returns the entry and the data of the newest kept state.
pub(super) fn kept(states: &KeptStates) -> (u64, String) {
    let (manifest, folder) = states.newest().unwrap();
    (manifest.next.0, fs::read_to_string(folder.join("work/shop.db")).unwrap())
}

/// A replica with a program of some edition.
pub(super) fn replica(edition: u8) -> Fixture {
    let mut fixture = Fixture::new(&[("app", "1")]);
    fixture.set_text(Profile { edition, ..Profile::NEWEST }.join("run"));
    fixture
}

/// Lets its program write some data, and keeps and hashes that.
pub(super) fn checkpoint(Fixture { states, plan, .. }: &Fixture, next: u64, text: &str) {
    let start = states.start_point(&plan.version).unwrap();
    states.plan(&start, plan).unwrap().create_folder(None).unwrap();
    fs::write(layout::work(&plan.home).join("shop.db"), text).unwrap();
    let state = NextState {
        dump: DumpOrder::None,
        next: Index(next),
        time: UnixMillis(next),
        version: start.version,
        layer: None,
    };
    states.switch(&plan.home, &start, true, &state).unwrap();
    states.pack_newest().unwrap();
}

#[test]
fn a_state_goes_from_one_replica_to_another_in_parts() {
    let folders: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let source = with_checkpoint(&folders[0], 9, "tea");
    let state = source.offered()[0];
    assert_eq!(with_checkpoint(&folders[1], 9, "tea").offered(), [state]);
    let target = Store::at(folders[2].path()).states();
    fs::create_dir_all(target.path()).unwrap();
    let mut from = 0;
    while from < state.bytes {
        let part = source.read_part(&state, from, 50).unwrap();
        target.write_fetched_part(from, &part).unwrap();
        from += part.len() as u64;
    }
    let another = PackedState { digest: Digest([0; 32]), ..state };
    assert!(!target.adopt_fetched(&another).unwrap());
    assert!(target.adopt_fetched(&state).unwrap());
    assert_eq!(target.offered(), [state], "it can serve the file to others");
    let (manifest, kept) = target.newest().unwrap();
    assert_eq!(manifest.next, Index(9));
    assert_eq!(fs::read_to_string(kept.join("work/shop.db")).unwrap(), "tea");
}

#[test]
fn of_a_fetched_state_and_a_switch_the_first_to_reach_an_entry_is_kept() {
    let peer = tempfile::tempdir().unwrap();
    let source = with_checkpoint(&peer, 9, "tea");
    let state = source.offered()[0];
    let adopt =
        |target: &KeptStates| assert!(target.adopt_fetched(&fetch(&source, target)).unwrap());
    for switch_at in [7, 9] {
        let replica = tempfile::tempdir().unwrap();
        adopt(&with_checkpoint(&replica, 5, "milk"));
        assert_eq!(kept(&with_checkpoint(&replica, switch_at, "milk")), (9, "tea".to_owned()));
    }
    let replica = tempfile::tempdir().unwrap();
    let recovered = with_checkpoint(&replica, 9, "milk");
    adopt(&recovered);
    assert_eq!(kept(&recovered), (9, "milk".to_owned()));
    assert!(recovered.offered().contains(&state), "it is not fetched again");
    assert!(!recovered.store.names().any(|name| name.starts_with(UNFINISHED_PREFIX)));
}

#[test]
fn a_copy_has_one_whole_state_although_newer_ones_are_kept_meanwhile() {
    let folder = tempfile::tempdir().unwrap();
    let home = folder.path().join("running/program");
    let keep = |next: u64| KeptStates::kept_for_test(&home, next, &next.to_string());
    let source = keep(1);
    std::thread::scope(|scope| {
        let running = scope.spawn(|| (2..12).for_each(|next| drop(keep(next))));
        let mut copies = 0..;
        while let Some(number) = copies.next().filter(|it| *it == 0 || !running.is_finished()) {
            let copy = Store::of_program(&folder.path().join(format!("{number}/program"))).states();
            let Some(position) = source.copy_to(&copy).unwrap().kept else { continue };
            let (manifest, kept) = copy.newest().unwrap();
            let text = fs::read_to_string(kept.join("work/shop.db")).unwrap();
            assert_eq!((text, manifest.next.0), (position.to_string(), position.0));
            assert!(copy.versions().contains(&manifest.version));
        }
    });
    let last =
        source.copy_to(&Store::of_program(&folder.path().join("last/program")).states()).unwrap();
    assert_eq!(last, CopiedVersions { versions: 1, kept: Some(Position(11)) });
}

#[test]
fn an_erasure_leaves_no_older_state_and_no_spare_with_a_deleted_row() {
    let replica = replica(3);
    let states = &replica.states;
    let holders = || {
        let has_row = |name: &PathBuf| fs::read(states.path().join(name)).unwrap() == b"row";
        list_files(states.path()).unwrap().into_iter().filter(has_row).count()
    };
    for (next, text) in [(3, "row"), (5, "row"), (9, "deleted")] {
        checkpoint(&replica, next, text);
    }
    states.remove_state(&states.offered()[0]).unwrap();
    states.erase_before(Index(2)).unwrap();
    assert_eq!(holders(), 2, "a state and the spare");
    states.erase_before(Index(4)).unwrap();
    assert_eq!(holders(), 1, "the spare is due before any state");
    states.erase_before(Index(5)).unwrap();
    assert_eq!(holders(), 1, "the log continues this state");
    let backup = states.open_states();
    states.erase_before(Index(9)).unwrap();
    assert_eq!(holders(), 1, "the backup still reads it");
    drop(backup);
    states.erase_before(Index(8)).unwrap();
    assert_eq!((holders(), kept(states)), (0, (9, "deleted".to_owned())));
}

#[test]
fn an_erasure_reaches_the_files_of_a_killed_switch_once_a_later_state_has_replaced_them() {
    let replica = replica(3);
    checkpoint(&replica, 9, "deleted");
    let folders = [7, 11].map(|entry| replica.states.path().join(format!("{KEPT_PREFIX}{entry}")));
    for folder in &folders {
        fs::create_dir_all(folder.join("work")).unwrap();
    }
    replica.states.erase_before(Index(11)).unwrap();
    assert_eq!(folders.map(|folder| folder.exists()), [false, true]);
}

#[test]
fn a_spare_of_unknown_age_is_erased_at_once() {
    let replica = replica(3);
    checkpoint(&replica, 9, "deleted");
    let spare = layout::spare(replica.states.path());
    fs::create_dir_all(spare.join("work")).unwrap();
    replica.states.erase_before(Index(0)).unwrap();
    assert!(!spare.exists());
}

#[test]
fn a_start_removes_the_files_and_the_folders_that_a_crash_has_left() {
    let replica = replica(3);
    let states = &replica.states;
    fs::create_dir_all(states.path().join(UNPACK_FOLDER).join("work")).unwrap();
    states.write_fetched_part(0, b"row").unwrap();
    states.remove_unfinished();
    assert!(!states.store.names().any(|name| name.starts_with(UNFINISHED_PREFIX)));
}
