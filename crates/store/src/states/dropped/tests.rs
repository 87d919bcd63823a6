use super::*;
use crate::states::{
    StrandedFiles,
    switch::{DumpOrder, NextState},
    tests::Fixture,
};
use quorate_system::warning::Audience;
use quorate_types::{Index, UnixMillis};
use quorate_version::{Profile, layout};
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
};

const ALL_CARRIED: [CarriedFiles; 3] =
    [CarriedFiles::Live, CarriedFiles::LastServed, CarriedFiles::Kept];

/// A version: its rules, and its files as `NAME=TEXT`. A name with `*` is executable.
type Version<'a> = (&'a str, &'a str);

fn write(folder: &Path, name: &str, text: &str) {
    let path = folder.join(name.trim_end_matches('*'));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    if name.ends_with('*') {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
}

/// Fills the fixture's source folder, and returns the version's command line.
fn prepare(fixture: &Fixture, (rules, shipped): Version<'_>) -> String {
    let source = fixture.plan.version.files.as_ref().unwrap();
    fs::remove_dir_all(source).and_then(|()| fs::create_dir(source)).unwrap();
    for file in shipped.split_whitespace() {
        let (name, text) = file.split_once('=').unwrap_or((file, "same"));
        write(source, name, text);
    }
    let names = Vec::from_iter(rules.split_whitespace().map(str::to_owned));
    Profile { image: Profile::of_names(&names).unwrap().image, ..Profile::NEWEST }.join("run")
}

/// Starts a version that writes some files. A name with `-` in front is deleted instead.
fn run(version: Version<'_>, written: &str) -> (Fixture, Digest) {
    let mut fixture = Fixture::new(&[]);
    fixture.set_text(prepare(&fixture, version));
    let Fixture { states, plan, .. } = &fixture;
    let start = states.start_point(&plan.version).unwrap();
    states.plan(&start, plan).unwrap().create_folder(None).unwrap();
    let work = layout::work(&plan.home);
    for name in written.split_whitespace() {
        if let Some(name) = name.strip_prefix("~/") {
            write(&layout::user_home(&plan.home), name, "written");
        } else if let Some(name) = name.strip_prefix('-') {
            fs::remove_file(work.join(name)).unwrap();
        } else {
            write(&work, name, "written");
        }
    }
    (fixture, start.version)
}

fn keep(Fixture { states, plan, .. }: &Fixture, version: Digest) {
    let state = NextState {
        next: Index(5),
        time: UnixMillis(5),
        version,
        layer: None,
        dump: DumpOrder::None,
    };
    states.switch(&plan.home, &states.start_point(&plan.version).unwrap(), true, &state).unwrap();
}

fn dropped(
    old: Version<'_>,
    written: &str,
    new: Version<'_>,
    carried: CarriedFiles,
) -> DroppedFiles {
    let (fixture, running) = run(old, written);
    if carried != CarriedFiles::Live {
        keep(&fixture, running);
    }
    let new = fixture.add(&prepare(&fixture, new));
    fixture.states.dropped_by(&new, (&fixture.plan.home, &running), carried).unwrap()
}

fn names(paths: &[&Path]) -> String {
    Vec::from_iter(paths.iter().map(|path| path.to_str().unwrap())).join(" ")
}

const SHOP: Version<'_> = ("", "app.py=1 shop.db rates.db=1 media/photos/logo");
const SHOP_2: Version<'_> = ("", "app.py=2 rates.db=2");

#[track_caller]
fn check_shipped(old: Version<'_>, new: Version<'_>, cases: &[(&str, &str)]) {
    for carried in ALL_CARRIED {
        for (written, data) in cases {
            let dropped = dropped(old, written, new, carried);
            assert_eq!(names(&dropped.shipped.outside(&[], 9)), *data, "{written}, {carried:?}");
        }
    }
}

#[test]
fn an_unchanged_file_is_data_if_the_program_has_written_beside_it() {
    let cases = [
        ("notes shop.db2 media/server.pid", ""),
        ("shop.db-wal", "shop.db"),
        ("shop.db.wal", "shop.db"),
        ("shop.db_journal", "shop.db"),
        ("shop.db shop.db-wal", ""),
        ("rates.db-wal", "rates.db"),
        ("media/photos/new", "media/photos"),
        ("media/new", "media"),
    ];
    check_shipped(SHOP, SHOP_2, &cases);
}

#[test]
fn a_program_is_no_data_although_its_database_has_its_name() {
    let cases = [("shop.db", ""), ("shop-wal", "shop"), ("copied.db.wal", "copied.db")];
    check_shipped(("", "shop*=#!1 copied.db*=rows"), ("", "shop*=#!2"), &cases);
}

#[test]
fn the_files_of_one_database_never_come_from_two_versions() {
    let old = ("", "app=1 top=1 db/index=1 db/same db/rows=1 db/old/rows=1 other/rows=1");
    let new = ("", "app=2 top=2 db/index=2 db/same db/rows=2 db/old/rows=2 other/rows=2");
    let cases = [("db/index", "db/old/rows db/rows"), ("top db/same db/new -db/index", "")];
    check_shipped(old, new, &cases);
}

#[test]
fn removed_files_are_counted_and_an_operator_can_discard_data() {
    let dropped = dropped(SHOP, "shop.db-wal media/photos/new", SHOP_2, CarriedFiles::Live);
    let first = vec!["media/photos/logo".to_owned(), "shop.db".to_owned()];
    assert_eq!(dropped.removed, RemovedFiles { count: 2, bytes: 8, first });
    let left = |discarded: &str| dropped.shipped.outside(&[discarded.to_owned()], 9).len();
    assert_eq!(["", "shop", "shop.db", "./media/", "."].map(left), [2, 2, 1, 1, 0]);
}

#[test]
fn an_image_must_have_a_volume_for_each_written_file_that_its_writer_could_see() {
    let files = ("", "app.py seed.db");
    for (old, written, new, stranded) in [
        (files, "shop.db seed.db data/rows", "volume-/data", "seed.db shop.db"),
        (("", ""), "data2/rows data/rows", "volume-/data", "data2/rows"),
        (files, "~/.shop/db ~/.cache/x a.pid __pycache__/a", "volume-/data", "~/.shop/db"),
        (files, "-seed.db data/seed.db", "volume-/data", ""),
        (files, "shop.db", "image", "shop.db"),
        (files, "shop.db ~/rows", "", ""),
        (("volume-/data", ""), "data/rows left ~/left", "volume-/data volume-/more", ""),
        (("volume-/data", ""), "data/rows left", "volume-/more", "data/rows"),
    ] {
        for carried in ALL_CARRIED {
            let dropped = dropped(old, written, (new, ""), carried);
            assert_eq!(
                names(&dropped.stranded.outside(&[], 9)),
                stranded,
                "{written}, {carried:?}"
            );
        }
    }
}

#[test]
fn many_stranded_files_are_named_by_their_folders_and_discarded_one_by_one_or_together() {
    let written = "srv/up/a srv/up/b/c srv/data/rows ~/.shop/a ~/.shop/b";
    let found = dropped(("", ""), written, ("volume-/srv/data", ""), CarriedFiles::Live).stranded;
    assert_eq!(names(&found.outside(&[], 3)), "srv/up ~/.shop");
    let discarded = ["srv/up/a", "~/"].map(str::to_owned);
    assert_eq!(names(&found.outside(&discarded, 3)), "srv/up/b/c");
}

#[test]
fn a_member_without_the_old_version_still_finds_stranded_files() {
    let (fixture, old) = run(("", "app.py"), "shop.db");
    keep(&fixture, old);
    let new = fixture.add(&prepare(&fixture, ("volume-/data", "")));
    fs::remove_dir_all(fixture.states.versions().folder(&old)).unwrap();
    let dropped = fixture.states.dropped_by(&new, (&fixture.plan.home, &old), CarriedFiles::Kept);
    assert_eq!(names(&dropped.unwrap().stranded.outside(&[], 9)), "shop.db");
}

#[test]
fn a_move_counts_only_if_the_start_that_made_it_is_kept() {
    let (fixture, old) = run(("", ""), "shop.db");
    keep(&fixture, old);
    write(&layout::work(&fixture.plan.home), "data/shop.db", "moved");
    let new = fixture.add(&prepare(&fixture, ("volume-/data", "")));
    for (carried, stranded) in [(CarriedFiles::Live, ""), (CarriedFiles::Kept, "shop.db")] {
        let dropped = fixture.states.dropped_by(&new, (&fixture.plan.home, &old), carried);
        assert_eq!(names(&dropped.unwrap().stranded.outside(&[], 9)), stranded);
    }
}

#[test]
fn the_status_names_stranded_files_only_to_operators() {
    let reason = |rules, written, audience| {
        let (fixture, _version) = run((rules, "notes"), written);
        StrandedFiles::of(&fixture.plan.version, &fixture.plan.home)
            .warning(audience)
            .map(|warning| warning.reason)
    };
    assert_eq!(reason("volume-/data", "data/rows ~/.cache/a", Audience::Operators), None);
    assert_eq!(reason("", "shop.db", Audience::Operators), None);
    let named = reason("volume-/data", "up/a up/b ~/rows", Audience::Operators).unwrap();
    assert!(named.contains(r#": "up", "~/rows";"#), "{named}");
    assert!(!reason("volume-/data", "ada", Audience::Public).unwrap().contains("ada"));
}

#[test]
fn the_home_of_an_account_holds_the_written_files_below_it() {
    let written = "~/.shop/rows home/node/.shop/rows home/nodes/a data/a";
    let (fixture, version) = run(("", "home/node/shipped"), written);
    let shipped = fixture.states.versions().folder(&version).join("files");
    let folders = ProgramFolders::list(&fixture.plan.home, shipped, None);
    for (home, expected) in [
        ("/quorate/home", &["~/.shop/rows"][..]),
        ("/home/node/", &["home/node/.shop/rows"]),
        ("/root", &[]),
        ("/", &[]),
    ] {
        let found = stranded::in_home(&folders, Path::new(home));
        assert_eq!(found.outside(&[], 9), Vec::from_iter(expected.iter().map(Path::new)), "{home}");
    }
}
