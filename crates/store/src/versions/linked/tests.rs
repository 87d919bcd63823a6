use super::*;
use crate::{store::Store, versions::ProgramVersions};
use quorate_version::Profile;

/// Writes a release whose package says `word`, and whose machine is `machine`.
fn release(word: &str, machine: &str) -> tempfile::TempDir {
    let top = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("app/node_modules/word/index.js", word),
        ("app/node_modules/.cache/x", machine),
        ("app/packages/own/index.js", "own"),
        ("app/venv/pyvenv.cfg", machine),
        ("app/venv/bin/tool", "#!/gone/venv/bin/python3\nrun()\n"),
        ("beside/text", machine),
        ("r0/quorate.toml", ""),
        ("r0/tls.pem", "secret"),
    ] {
        fs::create_dir_all(top.path().join(name).parent().unwrap()).unwrap();
        fs::write(top.path().join(name), text).unwrap();
    }
    for (link, target) in [
        ("app/node_modules/own", "../packages/own"),
        ("app/outside", "../beside"),
        ("app/key", "../r0/tls.pem"),
        ("beside/loop", ".."),
    ] {
        symlink(target, top.path().join(link)).unwrap();
    }
    top
}

fn store(top: &Path, name: &str) -> ProgramVersions {
    Store::at(&top.join(name)).versions()
}

#[test]
fn a_version_outlives_its_release_folder_and_the_store_that_it_was_copied_from() {
    let top = tempfile::tempdir().unwrap();
    let source = release("one", "a");
    let line = Profile::NEWEST.join("run");
    let portable = top.path().join("portable");
    let [first, second] = ["first", "second"].map(|it| store(top.path(), it));
    let (version, _) = first.add(&line, Some(&source.path().join("app"))).unwrap();
    fs::create_dir(&portable).unwrap();
    copy_portably(&source.path().join("app"), &portable).unwrap();
    drop(source);
    assert_eq!(store(top.path(), "third").add(&line, Some(&portable)).unwrap().0, version);
    first.copy_versions_to(&second).unwrap();
    fs::remove_dir_all(first.path()).unwrap();

    let files = second.folder(&version).join("files");
    relink(&files).unwrap();
    let read = |name| fs::read_to_string(files.join(name)).unwrap_or_default();
    let names = ["node_modules/word/index.js", "node_modules/own/index.js", "outside/text", "key"];
    assert_eq!(names.map(read), ["one", "own", "a", ""]);
    assert_eq!(read("venv/bin/tool"), format!("{RELOCATABLE}run()\n"));
}

#[test]
fn only_packages_are_hashed_and_deploying_again_never_swaps_the_rest() {
    let top = tempfile::tempdir().unwrap();
    let versions = store(top.path(), "data");
    for (rules, hashes) in [(Profile::NEWEST, true), (Profile::default(), false)] {
        let add = |it: &tempfile::TempDir| {
            versions.add_deployed(&rules.join("run"), Some(&it.path().join("app")), &[]).unwrap().0
        };
        let version = add(&release("one", "a"));
        let again = release("one", "other");
        assert_eq!(add(&again), version);
        // Without the rule `contained`, the link's target is gone, and so the link is repaired.
        assert_eq!(
            fs::read_to_string(versions.folder(&version).join("files/outside/text")).unwrap(),
            if hashes { "a" } else { "other" }
        );
        assert_eq!(add(&release("two", "a")) != version, hashes);
    }
}
