use super::*;
use crate::fixtures::{Entry, SHELL, pack};
use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};
use std::{fs, os::unix::fs::MetadataExt as _};
use tar::EntryType::{Char, Directory, GNULongName, Link, Regular, Symlink};

fn unpack(folder: &Path, bytes: &[u8]) -> io::Result<()> {
    fs::write(folder.join("root.tar"), bytes)?;
    FlatRoot::read(&folder.join("root.tar"))?.write(&folder.join("root"))
}

#[test]
fn a_root_keeps_times_and_links_but_no_devices_and_no_set_id_bits() {
    let folder = tempfile::tempdir().unwrap();
    let entries = [
        SHELL,
        (Link, "bin/ash", "/bin/sh"),
        (Symlink, "sbin", "/bin"),
        (Char, "null", ""),
        (Symlink, "etc/passwd", "../bin/sh"),
    ];
    unpack(folder.path(), &pack(&entries)).unwrap();
    let path = |name: &str| folder.path().join("root").join(name);
    let shell = path("bin/sh").metadata().unwrap();
    assert_eq!(
        (shell.mode() & 0o7777, shell.mtime(), shell.nlink(), shell.len()),
        (0o755, 1_700_000_000, 2, 5)
    );
    assert_eq!(path("sbin").read_link().unwrap(), Path::new("/bin"));
    assert!(
        !path("null").exists()
            && fs::read_to_string(path("etc/passwd")).unwrap().contains("quorate")
    );
}

#[test]
fn a_bad_archive_is_refused_with_its_cause_before_anything_is_written() {
    let folder = tempfile::tempdir().unwrap();
    let whole = pack(&[SHELL, (Regular, "a", "b")]);
    let named = |length| pack(&[(GNULongName, "", &"a".repeat(length)), SHELL]);
    let truncated = (0..5 * 512).step_by(64).map(|end| (whole[..end].to_vec(), "truncated"));
    for (bytes, cause) in truncated.chain([
        (b"\x1f\x8b\x08 compressed".to_vec(), "gzip -dc"),
        (pack(&[(Regular, "manifest.json", "[]")]), "docker export"),
        (pack(&[(Regular, "rootfs/bin/sh", "")]), "lacks bin/sh"),
        (pack(&[SHELL, (Regular, "a/../../b", "")]), "leads out"),
        (pack(&[SHELL, (Symlink, "a", ".."), (Regular, "a/b", "")]), "below a link"),
        (pack(&[SHELL, (Symlink, "bin", "..")]), "both as a folder"),
        (pack(&[SHELL, (Symlink, "a", "")]), "no valid target"),
        (pack(&[SHELL, (Link, "a", "/other")]), "none of its files"),
        (pack(&[SHELL, (Regular, "GNUSparseFile.1/a", "")]), "sparse"),
        (named(2_000), "more than 1024 bytes"),
        (named(2 << 20), "damaged"),
    ]) {
        let reason = unpack(folder.path(), &bytes).unwrap_err().to_string();
        assert!(
            reason.contains(cause) && !folder.path().join("root").exists(),
            "{cause}: {reason}"
        );
    }
    let large = folder.path().join("large");
    File::create(&large).unwrap().set_len(BYTES_MAX + 1).unwrap();
    assert!(RootArchive::read(&large).unwrap_err().to_string().contains("larger than"));
    assert!(RootArchive::read(folder.path()).unwrap_err().to_string().contains("one tar file"));
}

pub(crate) fn entries() -> impl Strategy<Value = Vec<Entry<'static>>> {
    const NAMES: &[&str] = &[
        "a",
        "a",
        "b",
        "./b/",
        "a/key",
        "b/key",
        "a/b/c",
        "etc",
        "etc/group",
        ".",
        "../outside/key",
    ];
    const TARGETS: &[&str] = &["a", "b", "..", "../outside", "../outside/key", "../../outside/key"];
    vec(
        (select(&[Directory, Regular, Symlink, Link, Char][..]), select(NAMES), select(TARGETS)),
        0..6,
    )
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..Default::default() })]

    #[test]
    fn no_archive_changes_anything_outside(entries in entries(), damaged in 0..20_000_usize) {
        let folder = tempfile::tempdir().unwrap();
        let [outside, key] = ["outside", "outside/key"].map(|name| folder.path().join(name));
        fs::create_dir(&outside).and_then(|()| fs::write(&key, "secret")).unwrap();
        let facts = |path: &PathBuf| {
            let found = path.metadata().unwrap();
            (found.len(), found.mode(), found.nlink(), found.modified().unwrap())
        };
        let before = [&outside, &key].map(facts);
        let mut bytes = pack(&[&entries[..], &[SHELL]].concat());
        if let Some(byte) = bytes.get_mut(damaged) {
            *byte ^= 0x55;
        }
        let is_unpacked = unpack(folder.path(), &bytes).is_ok();
        prop_assert_eq!([&outside, &key].map(facts), before);
        prop_assert_eq!(outside.read_dir().unwrap().count(), 1);
        prop_assert_eq!(folder.path().read_dir().unwrap().count(), 2 + usize::from(is_unpacked));
    }
}
