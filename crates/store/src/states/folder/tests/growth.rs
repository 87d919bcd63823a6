//! The reuse of old folders must never change a state that is still needed.

use super::*;
use crate::{
    files::copy_all,
    states::{backup::StateFile, served::ServedFiles, stamps::REHASH_PERIOD},
    store::Store,
};

impl Instance {
    /// Writes the entry's number into a file, and takes a checkpoint there.
    fn keep(self, next: u64) -> Self {
        fs::write(self.path("work/c"), next.to_string()).unwrap();
        self.switch(next, None)
    }

    fn stored(&self, name: &str) -> PathBuf {
        self.fixture.states.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn read_state(&self, state: &PackedState) -> Option<StateFile> {
        StateFile::read(&self.stored(&format!("state-{}-{}.index", state.next, state.digest))).ok()
    }
}

fn started() -> Instance {
    Instance::start(fixture(Profile::NEWEST), 1)
}

#[test]
fn a_folder_stays_while_its_state_is_announced_or_a_backup_reads_it() {
    let instance = started().keep(2);
    let state = instance.packed();
    let store = instance.fixture.states.clone();
    let instance = instance.keep(3).keep(4);
    assert_eq!(["kept-2", "kept-3"].map(|name| instance.stored(name).exists()), [true, false]);
    let other = fixture(Profile::NEWEST);
    other.states.install(&instance.read_state(&state).unwrap()).unwrap();
    assert_eq!(Instance::start(other, 2).text("work/c"), "2");

    let mut open = store.open_states();
    open.extend(store.open_unpacked(&instance.path("scratch")).unwrap());
    store.remove_state(&state).unwrap();
    assert!(store.read_part(&state, 0, 1).is_err());
    let instance = instance.keep(5).keep(6);
    let backup = Store::of_program(&instance.path("backup/program")).states();
    open.into_iter().for_each(|state| backup.put_state(&state).unwrap());
    assert_eq!(backup.offered().len(), 2);
    let instance = instance.keep(7);
    assert!(!instance.stored("kept-2").exists() && !instance.stored("kept-4").exists());
}

#[test]
fn a_restore_takes_the_spare_and_the_served_files_replace_it_only_after_a_match() {
    let instance = started().keep(2);
    let state = instance.packed();
    let served = ServedFiles::of(&instance.path(""));
    let instance = instance.keep(3);
    instance.fixture.states.remove_state(&state).unwrap();
    let spare = fs::File::open(instance.stored("spare/work/c")).unwrap();
    fs::write(instance.path("work/c"), "served").unwrap();
    served.set_aside().unwrap();
    let instance = Instance::start(instance.fixture, 3);
    assert_eq!(instance.path("work/c").metadata().unwrap().ino(), spare.metadata().unwrap().ino());
    assert_eq!(["work/c", "previous/work/c"].map(|name| instance.text(name)), ["3", "served"]);
    served.confirm().unwrap();
    assert_eq!(fs::read_to_string(instance.stored("spare/work/c")).unwrap(), "served");
}

#[test]
fn a_layout_does_not_outlive_its_folder() {
    let instance = started().keep(2);
    let first = instance.packed();
    fs::remove_dir_all(instance.stored("kept-2")).unwrap();
    assert_eq!(instance.fixture.states.offered(), []);
    let instance = Instance::start(instance.fixture, 1).switch(2, None);
    assert_ne!(instance.packed(), first);
}

#[test]
fn any_spare_gives_the_folder_that_none_gives() {
    for seed in 0..8 {
        let [mut one, mut other, mut stranger] = [(); 3].map(|()| started());
        for now_s in 2..30 {
            assert_eq!(one.request(seed, now_s), other.request(seed, now_s));
            stranger.request(seed + 100, now_s);
        }
        fs::rename(stranger.path(""), one.stored("spare")).unwrap();
        assert_eq!(
            one.switch(30, None).request(seed, 31),
            other.switch(30, None).request(seed, 31)
        );
    }
}

#[test]
fn a_kill_at_each_step_of_a_checkpoint_leaves_a_whole_state() {
    // Each step is a rename. The folder `next` supplies what the switch writes.
    let steps = [
        ("program/work", "versions/kept-4/work"),
        ("program/home", "versions/kept-4/home"),
        ("next/times", "versions/kept-4/times"),
        ("next/index", "versions/kept-4/index"),
        ("next/layer", "versions/kept-4/layer"),
        ("next/note", "versions/kept-4/note"),
        ("versions/kept-3", "versions/unfinished-0"),
        ("versions/unfinished-0", "versions/spare"),
        ("versions/spare", "program/spare"),
        ("program/spare/work/c", "program/work/c"),
    ];
    let finished = started().keep(2).keep(3).keep(4);
    for done in 0..=steps.len() {
        let instance = started().keep(2);
        let vouched = instance.packed();
        let instance = instance.keep(3);
        let data = instance.path("..");
        fs::write(instance.path("work/c"), "4").unwrap();
        copy_all(&finished.stored("kept-4"), &data.join("next")).unwrap();
        for (from, to) in &steps[..done] {
            fs::create_dir_all(data.join(to).parent().unwrap()).unwrap();
            fs::rename(data.join(from), data.join(to)).unwrap();
        }
        instance.fixture.states.remove_unfinished();
        ServedFiles::of(&instance.path("")).set_aside().unwrap();
        let instance = Instance::start(instance.fixture, 4);
        assert_eq!(instance.text("work/c"), if done < 6 { "3" } else { "4" });
        let instance = instance.keep(4).keep(5);
        assert_eq!(instance.text("work/c"), "5");
        assert_eq!(instance.read_state(&vouched).unwrap().state, vouched);
    }
}

/// Returns an instance whose file `work/e/old` has passed several checkpoints unchanged.
fn with_old_file() -> Instance {
    let instance = started();
    fs::write(instance.path("work/e/old"), "tea").unwrap();
    let instance = instance.keep(2).keep(3).keep(4);
    instance.packed();
    instance
}

#[test]
fn no_write_hides_behind_a_stamp() {
    let plain = |path: &Path| fs::write(path, "gin").unwrap();
    let backdated = |path: &Path| {
        let time = path.metadata().unwrap().modified().unwrap();
        fs::write(path, "gin")
            .and_then(|()| quorate_system::entries::set_time(path, time))
            .unwrap();
    };
    let mapped = |path: &Path| {
        let script = "import mmap, os, sys; m = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0); \
                      m[0]; m[:] = b'gin'";
        if std::process::Command::new("python3").args(["-c", script]).arg(path).status().is_err() {
            quorate_testing::skip("a write through mmap needs python3");
            fs::write(path, "gin").unwrap();
        }
    };
    for write in [plain as fn(&Path), backdated, mapped] {
        let instance = with_old_file().keep(5).keep(6);
        write(&instance.path("work/e/old"));
        let instance = Instance::start(instance.fixture, 6);
        assert_eq!(instance.text("work/e/old"), "tea");
        write(&instance.path("work/e/old"));
        let instance = instance.keep(7);
        assert_eq!(
            [instance.fetched(false).text("work/e/old"), instance.text("work/e/old")],
            ["gin"; 2]
        );
    }
}

#[test]
fn silent_damage_is_found_and_its_state_is_discarded_if_a_vouched_one_exists() {
    for is_vouched in [true, false] {
        let instance = with_old_file();
        let good = instance.packed();
        let store = instance.fixture.states.clone();
        if is_vouched {
            store.note_vouched(&good).unwrap();
        }
        let instance = instance.keep(5);
        let kept = instance.stored("kept-5");
        let file = instance.stored("kept-5/work/e/old");
        let mut ids = ContentIds::of(&kept);
        let Some(id) = ids.id_of_copy(&file.metadata().unwrap()) else {
            assert_eq!(ids.id(&file.metadata().unwrap()), None);
            return quorate_testing::skip("stamps need a temporary folder on ext4, XFS or Btrfs");
        };
        fs::write(&file, "gin").unwrap();
        ids.insert(&file.metadata().unwrap(), id);
        ids.write(&quorate_version::layout::stamps(&kept));
        assert!((0..REHASH_PERIOD).any(|_| {
            store.forget_states_in(&kept).unwrap();
            store.pack_newest().is_err()
        }));
        assert_eq!(
            instance.fetched(false).text("work/e/old"),
            if is_vouched { "tea" } else { "gin" }
        );
    }
}

#[test]
fn the_hash_of_each_edition_covers_every_byte_before_the_times() {
    for (edition, magic) in [(1, b"quorate-instance-state/2"), (2, b"quorate-instance-state/3")] {
        let instance = Instance::start(fixture(Profile { edition, ..Profile::NEWEST }), 1);
        symlink("c", instance.path("work/link")).unwrap();
        let instance = instance.keep(2);
        let state = instance.packed();
        let store = &instance.fixture.states;
        let bytes = store.read_part(&state, 0, u64::MAX).unwrap();
        let hashed = bytes.len() - fs::read(instance.stored("kept-2/times")).unwrap().len();
        assert!(bytes.starts_with(magic));
        assert_eq!(sha256(&bytes[..hashed]) == state.digest, edition == 1);
        for position in 0..hashed {
            let mut changed = bytes.clone();
            changed[position] ^= 1;
            store.write_fetched_part(0, &changed).unwrap();
            assert_eq!(store.adopt_fetched(&state), Ok(false), "byte {position}");
        }
        let fetched = instance.fetched(false);
        fetched.fixture.states.remove_state(&state).unwrap();
        assert_eq!(fetched.packed(), state, "a fetched folder keeps its format");
    }
}
