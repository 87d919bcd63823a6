use super::*;
use crate::versions::tests::store_with;
use quorate_image::fixtures::Built;
use quorate_version::{ImageRules, Mechanism, roots::Layout};
use serde_json::json;
use std::os::unix::net::UnixListener;
use tar::EntryType::{Regular, Symlink};

const TIME: Duration = Duration::from_secs(1_800_000_000);

/// An image with the volume `/srv/shop/db`, after its stop.
struct Stopped {
    _built: Built,
    start: ImageStart,
    home: tempfile::TempDir,
}

impl Stopped {
    /// The script makes the overlay's changes.
    fn after(script: &str) -> Self {
        let layer = [
            (Regular, "srv/shop/db/rows", "initial"),
            (Regular, "srv/shop/logo", "logo"),
            (Regular, "srv/shop/uploads/deleted", "old"),
            (Regular, "srv/shop/uploads/replaced", "old"),
            (Regular, "srv/shop/uploads/emptied/old", "old"),
            (Regular, "srv/shop/uploads/untouched/old", "old"),
            (Symlink, "uploads", "/srv/shop/uploads"),
        ];
        let process = json!({ "Cmd": ["serve"], "ExposedPorts": { "80/tcp": {} } });
        let built = Built::new(process, &[&layer]);
        let image = built.image();
        let store = store_with(&built, &[Layout::Container]);
        let volumes = ["/srv/shop/db".to_owned()].into();
        let rules = Profile {
            root: Some(image.archive.id.hash().to_string()),
            image: Some(ImageRules { volumes, ..ImageRules::default() }),
            ..Profile::NEWEST.with(Mechanism::DEFAULT.into(), Vec::new())
        };
        let start = ImageStart::of_program(&store, &rules, r#"["serve"]"#, None).unwrap().unwrap();
        let home = tempfile::tempdir().unwrap();
        files::recreate(home.path(), None, None).unwrap();
        start.fill_volumes(home.path(), None, false, None).unwrap();
        let changes = quorate_version::layout::changes(home.path());
        fs::create_dir_all(changes.join("srv/shop/db")).unwrap();
        let mut shell = std::process::Command::new("sh");
        assert!(shell.args(["-ec", script]).current_dir(changes).status().unwrap().success());
        Self { _built: built, start, home }
    }

    fn adopt(&self, volume: &str) -> Vec<PathBuf> {
        let volumes = ["/srv/shop/db", volume].map(str::to_owned).into();
        Adoption::new(self.home.path(), "", &self.start, UNIX_EPOCH + TIME).run(&volumes).unwrap()
    }

    fn work(&self, path: &str) -> PathBuf {
        quorate_version::layout::work(self.home.path()).join(path)
    }

    fn files(&self, folder: &str) -> Vec<String> {
        let names = BTreeSet::from_iter(files::list_files(&self.work(folder)).unwrap());
        let describe = |name: &PathBuf| {
            let text = fs::read_to_string(self.work(folder).join(name)).unwrap_or_default();
            format!("{}={}", name.display(), text.trim())
        };
        names.iter().map(describe).collect()
    }
}

#[test]
fn a_new_volume_gets_the_files_that_the_program_saw() {
    let stopped = Stopped::after(
        "mkdir -p srv/shop/uploads/emptied; cd srv/shop/uploads; echo new >replaced
        echo photo >added; ln added linked; chmod 640 added; ln -s /etc/passwd link
        echo new >emptied/new; chmod 300 emptied; mkfifo pipe; mknod deleted c 0 0",
    );
    let changes = quorate_version::layout::changes(stopped.home.path()).join("srv/shop/uploads");
    let flags = rustix::fs::XattrFlags::empty();
    rustix::fs::setxattr(changes.join("emptied"), "user.overlay.opaque", b"y", flags).unwrap();
    drop(UnixListener::bind(changes.join("socket")).unwrap());

    assert_eq!(stopped.adopt("/uploads"), [Path::new("srv/shop/uploads")]);
    let about = |name: &str| stopped.work("uploads").join(name).symlink_metadata().unwrap();
    assert!(about("link").is_symlink() && about("pipe").file_type().is_fifo());
    assert_eq!(["added", "emptied"].map(|name| about(name).mode() & 0o777), [0o640, 0o300]);
    // Only the superuser could list it otherwise.
    quorate_system::entries::restore_permissions(&stopped.work("uploads/emptied"), 0o500);
    ["link", "pipe"]
        .iter()
        .for_each(|it| fs::remove_file(stopped.work("uploads").join(it)).unwrap());
    assert_eq!(
        stopped.files("uploads"),
        ["added=photo", "emptied/new=new", "linked=photo", "replaced=new", "untouched/old=old"]
    );
    assert_eq!(about("added").ino(), about("linked").ino());
    let has_switch_time = |name| about(name).modified().unwrap() == UNIX_EPOCH + TIME;
    assert_eq!(["added", "emptied", "untouched/old"].map(has_switch_time), [true, true, false]);
    assert!(filled::read(&stopped.work("")).unwrap().unwrap().contains(Path::new("uploads")));
}

#[test]
fn a_new_volume_around_an_old_one_leaves_that_alone() {
    let stopped = Stopped::after("echo new >srv/shop/logo");
    fs::remove_file(stopped.work("srv/shop/db/rows")).unwrap();
    assert_eq!(stopped.adopt("/srv"), [Path::new("srv")]);
    let files = stopped.files("srv/shop");
    assert!(files[0] == "logo=new" && files.len() == 5, "{files:?}");
}

#[test]
fn without_changes_the_next_image_fills_a_new_volume() {
    for (script, volume) in [
        ("echo new >srv/other", "/srv/shop"),
        ("mkdir -p srv/shop/uploads/__pycache__; : >srv/shop/uploads/__pycache__/a", "/srv/shop"),
        ("echo 7 >srv/shop/server.pid", "/srv/shop"),
        ("mkdir srv/shop/uploads", "/srv/shop/uploads"),
        ("echo new >srv/shop/logo", "/srv/shop/logo"),
        ("ln -s /etc srv/shop/uploads", "/srv/shop/uploads"),
        ("ln -s / machine", "/machine/etc"),
    ] {
        let stopped = Stopped::after(script);
        assert!(stopped.adopt(volume).is_empty(), "{script}");
        assert_eq!(stopped.files("srv"), ["shop/db/rows=initial"]);
    }
}

#[test]
fn nothing_replaces_files_of_the_state_or_follows_a_link_there() {
    let stopped = Stopped::after("mkdir -p a b/c; echo new >a/file; echo new >b/c/file");
    let outside = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(outside.path(), stopped.work("b")).unwrap();
    fs::create_dir(stopped.work("a")).unwrap();
    fs::write(stopped.work("a/file"), "kept").unwrap();
    assert!(stopped.adopt("/a").is_empty() && stopped.adopt("/b/c").is_empty());
    assert_eq!(stopped.files("a"), ["file=kept"]);
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
}

#[test]
fn only_an_image_awaits_a_next_version_that_is_missing_or_damaged() {
    let fixture = crate::states::tests::Fixture::new(&[]);
    let versions = fixture.states.versions();
    let add =
        |edition, image| fixture.add(&Profile { edition, image, ..Profile::NEWEST }.join("run"));
    let [older, newest] = [4, 5].map(|edition| add(edition, None));
    let image = add(4, Some(ImageRules::default()));
    let lacks = |running, next| versions.lacks_next(running, next).unwrap();
    assert!(lacks(&image, &Digest::ZERO));
    assert!(!lacks(&image, &newest) && !lacks(&older, &Digest::ZERO));
    let precedes =
        [older, newest, Digest::ZERO].map(|version| versions.precedes_adoption(&version));
    assert_eq!(precedes, [true, false, false]);

    fs::write(versions.folder(&newest).join("line"), "run").unwrap();
    assert!(lacks(&image, &newest));
}
