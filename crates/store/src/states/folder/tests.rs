mod growth;
mod unusual;

use super::*;
use crate::{
    files::file_times::FileTimes,
    states::{
        kept_layer::KeptLayer,
        start::StartPoint,
        switch::{DumpOrder, NextState},
        tests::Fixture,
    },
};
use quorate_proof::sha256;
use quorate_replica::checkpoints::PackedState;
use quorate_rollup::units::Position;
use quorate_types::{Index, UnixMillis};
use quorate_version::{Change, Profile, ProfileChange};
use std::{
    fs::Permissions,
    os::unix::fs::{PermissionsExt as _, symlink},
    time::{Duration, UNIX_EPOCH},
};

const PATHS: [&str; 10] = [
    "work/a", "work/b", "work/c", "work/d", "work/d/a", "work/d/b", "work/e", "work/e/a", "home/a",
    "home/a/b",
];

/// A replica's store, and the folders of its running program.
struct Instance {
    fixture: Fixture,
    start: StartPoint,
    times: FileTimes,
}

fn fixture(rules: Profile) -> Fixture {
    let mut fixture = Fixture::new(&[("a", "0"), ("b", "1")]);
    for folder in ["d", "e"] {
        fs::create_dir(fixture.plan.version.files.as_ref().unwrap().join(folder)).unwrap();
    }
    fixture.write(&[("d/a", "2")]);
    fixture.set_text(rules.join("run"));
    fixture.states.open().unwrap();
    fixture
}

impl Instance {
    fn start(fixture: Fixture, now_s: u64) -> Self {
        let start = fixture.states.start_point(&fixture.plan.version).unwrap();
        let plan = fixture.states.plan(&start, &fixture.plan).unwrap();
        let time = Some(UNIX_EPOCH + Duration::from_secs(now_s));
        plan.create_folder(time).unwrap();
        let times = FileTimes::watch(&plan.home, time, plan.rules().behaviour()).unwrap();
        Self { fixture, start, times }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.fixture.plan.home.join(name)
    }

    fn switch(self, next: u64, version: Option<Digest>) -> Self {
        let Self { fixture, start, .. } = self;
        let version = version.unwrap_or(start.version);
        let layer = Some(KeptLayer::at(Position(next)));
        let state = NextState {
            next: Index(next),
            time: UnixMillis(next),
            version,
            layer,
            dump: DumpOrder::None,
        };
        fixture.states.switch(&fixture.plan.home, &start, true, &state).unwrap();
        Self::start(fixture, next)
    }

    fn packed(&self) -> PackedState {
        self.fixture.states.pack_newest().unwrap();
        self.fixture.states.offered().pop().unwrap()
    }

    /// Returns a replica or a sequencer that has fetched the newest state.
    fn fetched(&self, is_sequencer: bool) -> Self {
        let state = self.packed();
        let other = fixture(self.fixture.plan.rules().clone());
        let bytes = self.fixture.states.read_part(&state, 0, state.bytes).unwrap();
        other.states.write_fetched_part(0, &bytes).unwrap();
        match is_sequencer {
            true => assert!(other.states.adopt_by_position(&state).unwrap().is_some()),
            false => assert!(other.states.adopt_fetched(&state).unwrap()),
        }
        Self::start(other, state.next.0)
    }

    /// Executes a random request, and returns all that the program can see afterwards.
    fn request(&mut self, seed: u64, now_s: u64) -> Vec<String> {
        let [kind, one, other, value, ..] = sha256(format!("{seed} {now_s}").as_bytes()).0;
        let [one, other] = [one, other].map(|it| self.path(PATHS[usize::from(it) % PATHS.len()]));
        self.times.begin_request(Duration::from_secs(now_s));
        let result = match kind % 8 {
            0 | 1 => fs::write(one, (value % 3).to_string()),
            2 => fs::remove_file(&one).or_else(|_| fs::remove_dir_all(&one)),
            3 => fs::rename(one, other),
            4 => fs::hard_link(one, other),
            5 => symlink("b", one),
            6 => fs::create_dir(one),
            _ => {
                let owner = if one.is_dir() { 0o700 } else { 0o400 };
                fs::set_permissions(one, Permissions::from_mode(owner | u32::from(value)))
            }
        };
        self.times.begin_request(Duration::from_secs(now_s));
        let seen = list_roots(&self.fixture.plan.home, Behaviour::NEWEST).unwrap().into_iter().map(
            |(name, (path, it))| {
                let stat = (it.mode(), it.nlink(), it.mtime(), it.mtime_nsec());
                format!(
                    "{:?}",
                    (path_of(&name), stat, fs::read(&path).ok(), fs::read_link(&path).ok())
                )
            },
        );
        seen.chain([format!("{result:?}")]).collect()
    }
}

/// Runs the same requests without checkpoints, with them, and from fetched states. Returns the
/// first two answers that differ.
fn first_difference(rules: Profile, seed: u64) -> Option<[Vec<String>; 2]> {
    let [mut plain, mut kept, mut fetched] =
        [(); 3].map(|()| Instance::start(fixture(rules.clone()), 1));
    for now_s in 2..50 {
        if now_s % 13 == 0 {
            kept = kept.switch(now_s, None);
            fetched = fetched.switch(now_s, None);
            assert_eq!(kept.packed(), fetched.packed(), "seed {seed}");
            fetched = fetched.fetched(now_s % 2 == 0);
        }
        let [expected, others @ ..] = [&mut plain, &mut kept, &mut fetched].map(|it| {
            let mut seen = it.request(seed, now_s);
            // The old rules never dated these, so they differ even without a checkpoint.
            seen.retain(|line| rules.folder || now_s >= 13 && line.contains("work"));
            seen
        });
        if let Some(other) = others.into_iter().find(|it| *it != expected) {
            return Some([expected, other]);
        }
    }
    None
}

#[test]
fn no_program_can_tell_that_its_folder_was_kept_or_fetched() {
    for seed in 0..12 {
        assert_eq!(first_difference(Profile::NEWEST, seed), None, "seed {seed}");
    }
    assert!(first_difference(Profile::default(), 0).is_some());
}

#[test]
fn times_and_the_modes_of_an_operators_files_do_not_change_the_hash() {
    let [one, other] = [(1, 0o600), (2, 0o664)].map(|(now_s, mode)| {
        let fixture = fixture(Profile::NEWEST);
        let shipped = fixture.plan.version.files.as_ref().unwrap().join("a");
        fs::set_permissions(shipped, Permissions::from_mode(mode)).unwrap();
        Instance::start(fixture, now_s).switch(5, None).packed()
    });
    assert_eq!(one, other);
}

#[test]
fn a_deployment_keeps_deletions_and_dates_only_what_it_changes() {
    let mut instance = Instance::start(fixture(Profile::NEWEST), 1);
    let source = instance.fixture.plan.version.files.clone().unwrap();
    fs::remove_file(instance.path("work/a")).unwrap();
    fs::remove_file(source.join("a")).unwrap();
    fs::rename(source.join("e"), source.join("empty")).unwrap();
    for (next, file) in [(5, "b"), (6, "e"), (7, "a")] {
        instance.fixture.write(&[(file, "new")]);
        let version = instance.fixture.add(instance.fixture.plan.version.text());
        instance = instance.switch(next, Some(version));
    }
    let time = |name| instance.path("work").join(name).metadata().ok().map(|it| it.mtime());
    assert_eq!(
        ["a", "b", "d/a", "e", "empty"].map(time),
        [None, Some(5), Some(1), Some(6), Some(5)]
    );
}

#[test]
fn later_versions_inherit_the_rule_and_a_missing_version_keeps_its_own() {
    let instance = Instance::start(fixture(Profile::default()), 1);
    let states = instance.fixture.states.clone();
    let files = instance.fixture.plan.version.files.clone();
    let deploy = |line: &str, decided: &[Digest]| {
        states.versions().add_deployed(line, files.as_deref(), decided).unwrap().0
    };
    let old = deploy("old", &[]);
    let opted = deploy(&Profile::NEWEST.join("run"), &[]);
    assert_eq!(states.versions().rules_of(&old), Some(Profile::default()));
    assert_eq!(states.versions().rules_of(&deploy("later", &[opted])), Some(Profile::NEWEST));
    let traced = deploy(&Profile::of_names(&["trace".into()]).unwrap().join("run"), &[opted]);
    assert_eq!(deploy("run", &[opted, traced]), traced, "a version inherits the last mechanisms");
    let none = ProfileChange { mechanisms: Change::Remove, ..ProfileChange::default() };
    assert_eq!(deploy(&none.join("run"), &[traced]), opted);
    fs::remove_dir_all(states.versions().folder(&old)).unwrap();
    assert_eq!(deploy("old", &[old, opted]), old);

    // The state follows the rules of its writer, so the file returns once.
    fs::remove_file(instance.path("work/a")).unwrap();
    let instance = instance.switch(5, Some(opted));
    fs::remove_file(instance.path("work/a")).unwrap();
    assert!(!instance.switch(6, None).path("work/a").exists());
}

#[test]
fn a_deployment_inherits_the_edition_and_raises_it_only_if_asked() {
    let instance = Instance::start(fixture(Profile { edition: 0, ..Profile::NEWEST }), 1);
    let states = &instance.fixture.states;
    let files = instance.fixture.plan.version.files.as_deref();
    let deploy = |line: &str, decided: &[Digest]| {
        states.versions().add_deployed(line, files, decided).unwrap().0
    };
    let old = deploy("next", &[]);
    let raised = deploy(&Profile::NEWEST.join("next"), &[]);
    assert_eq!(states.versions().rules_of(&old).unwrap().names(), ["folder", "contained"]);
    assert_eq!(states.versions().rules_of(&raised), Some(Profile::NEWEST));
    assert_eq!(deploy("next", &[raised]), raised);
    for missing in [old, raised] {
        fs::remove_dir_all(states.versions().folder(&missing)).unwrap();
        assert_eq!(deploy("next", &[old, raised]), missing);
    }
}

#[test]
fn own_ports_are_inherited_and_need_the_tracer_and_the_edition() {
    let instance = Instance::start(fixture(Profile::default()), 1);
    let states = &instance.fixture.states;
    let files = instance.fixture.plan.version.files.as_deref();
    let deploy = |names: &[&str], decided: &[Digest]| {
        let names: Vec<_> = ["folder"].iter().chain(names).map(|it| it.to_string()).collect();
        let line = Profile::of_names(&names).unwrap().join("next");
        states.versions().add_deployed(&line, files, decided).ok().map(|it| it.0)
    };
    assert_eq!(["trace", "edition-1"].map(|it| deploy(&[it, "own-port-6400"], &[])), [None; 2]);
    let version = deploy(&["trace", "edition-1", "own-port-6400"], &[]).unwrap();
    assert_eq!(
        states.versions().rules_of(&version).unwrap().names().last().unwrap(),
        "own-port-6400"
    );
    assert_eq!(deploy(&[], &[version]), Some(version));
    fs::remove_dir_all(states.versions().folder(&version)).unwrap();
    assert_eq!(deploy(&["own-port-6400"], &[version]), Some(version));
}

#[test]
fn a_checkpoint_and_a_failed_replay_patch_old_files_but_never_a_kept_one() {
    let mut instance = Instance::start(fixture(Profile::NEWEST), 1);
    // While they are open, no new file can get their inode numbers.
    let mut files = Vec::new();
    for next in 2..5 {
        fs::write(instance.path("work/c"), next.to_string()).unwrap();
        instance = instance.switch(next, None);
        files.push(fs::File::open(instance.path("work/c")).unwrap());
    }
    fs::write(instance.path("work/c"), "wrong").unwrap();
    let instance = Instance::start(instance.fixture, 4);
    assert_eq!(fs::read_to_string(instance.path("work/c")).unwrap(), "4");
    let inode = instance.path("work/c").metadata().unwrap().ino();
    let is_reused = files.iter().map(|file| file.metadata().unwrap().ino() == inode);
    assert_eq!(Vec::from_iter(is_reused), [true, false, true]);
    assert!(!instance.path("spare").exists());
}
