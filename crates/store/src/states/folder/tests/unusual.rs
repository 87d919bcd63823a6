//! Files that ordinary programs rarely write.

use super::*;
use crate::files::copying::hole_bytes;
use quorate_system::entries::set_exact_time;
use rustix::fs::{CWD, Mode, mkfifoat};
use std::{fs::File, os::unix::fs::FileExt as _};

/// Returns an instance after several checkpoints, and one that has fetched the last of them.
fn kept_and_fetched(edition: u8, write: impl Fn(&Instance)) -> [Instance; 2] {
    let mut instance = Instance::start(fixture(Profile { edition, ..Profile::NEWEST }), 1);
    write(&instance);
    for next in 2..6 {
        instance.times.begin_request(Duration::from_secs(next));
        instance = instance.switch(next, None);
    }
    let fetched = instance.fetched(false);
    [instance, fetched]
}

#[test]
fn only_a_pid_file_with_one_number_is_left_out_from_edition_3_on() {
    let names = ["work/plant.pid", "work/dir.pid/a", "work/server.pid"];
    for (edition, expected) in [(2, [false; 3]), (3, [true, true, false])] {
        let [kept, fetched] = kept_and_fetched(edition, |instance| {
            fs::create_dir(instance.path("work/dir.pid")).unwrap();
            for (name, text) in names.iter().zip(["drawing", "1", "4242\n"]) {
                fs::write(instance.path(name), text).unwrap();
            }
        });
        assert_eq!(names.map(|name| kept.path(name).exists()), [true; 3]);
        assert_eq!(names.map(|name| fetched.path(name).exists()), expected);
    }
}

#[test]
fn a_sparse_file_stays_sparse_from_edition_3_on() {
    for edition in [2, 3] {
        let instances = kept_and_fetched(edition, |instance| {
            let file = File::create(instance.path("work/map")).unwrap();
            file.write_all_at(b"x", 1 << 20).and(file.set_len(4 << 20)).unwrap();
        });
        for path in instances.iter().map(|instance| instance.path("work/map")) {
            let bytes = fs::read(&path).unwrap();
            assert_eq!((bytes.len(), bytes[1 << 20]), (4 << 20, b'x'));
            assert!(edition < 3 || hole_bytes(&path.metadata().unwrap()) > 3 << 20);
        }
    }
}

#[test]
fn a_time_that_the_program_sets_and_a_named_pipe_stay_from_edition_3_on() {
    for (edition, expected) in [(2, (1, false)), (3, (1_500, true))] {
        let instances = kept_and_fetched(edition, |instance| {
            fs::write(instance.path("work/photo"), "photo").unwrap();
            set_exact_time(&instance.path("work/photo"), (1_500, 0)).unwrap();
            mkfifoat(CWD, instance.path("work/pipe"), Mode::RUSR).unwrap();
        });
        for instance in instances {
            let time = instance.path("work/photo").metadata().unwrap().mtime();
            let pipe = instance.path("work/pipe").metadata().map(|pipe| pipe.mode());
            assert_eq!((time, pipe.is_ok_and(|mode| mode == libc::S_IFIFO | 0o400)), expected);
        }
    }
}

#[test]
fn a_path_that_is_too_long_for_a_system_call_is_kept_in_every_edition() {
    let deep = format!("work{}", format!("/{}", "d".repeat(200)).repeat(45));
    for edition in [0, 3] {
        let instances = kept_and_fetched(edition, |instance| {
            let path = instance.path(&deep);
            for folder in Vec::from_iter(path.ancestors().take(45)).into_iter().rev() {
                fs::create_dir(short(folder).unwrap()).unwrap();
            }
            fs::write(short(&path.join("file")).unwrap(), "deep").unwrap();
            symlink("file", short(&path.join("link")).unwrap()).unwrap();
        });
        for link in instances.iter().map(|instance| instance.path(&deep).join("link")) {
            assert_eq!(fs::read(short(&link).unwrap()).unwrap(), b"deep");
            assert_eq!(short(&link).unwrap().metadata().unwrap().mtime(), 1);
        }
    }
}
