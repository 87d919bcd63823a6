use super::*;
use crate::program::{Mechanism, Profile, ProfileChange, states::tests::Fixture};
use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};
use std::{fs, os::unix::fs::MetadataExt as _};
use tar::EntryType::{self, Char, Directory, GNULongName, Link, Regular, Symlink};

/// A kind, a name, and the text or the target.
pub(crate) type Entry<'a> = (EntryType, &'a str, &'a str);

const SHELL: Entry = (Regular, "./bin/sh", "shell");

pub(super) fn pack(entries: &[Entry]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (kind, name, text) in entries {
        let mut header = tar::Header::new_gnu();
        let (target, text) = if [Link, Symlink].contains(kind) { (*text, "") } else { ("", *text) };
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_link_name_literal(target).unwrap();
        header.set_entry_type(*kind);
        header.set_size(text.len() as u64);
        header.set_mode(0o6777);
        header.set_mtime(1_700_000_000);
        header.set_cksum();
        archive.append(&header, text.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap()
}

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

fn entries() -> impl Strategy<Value = Vec<Entry<'static>>> {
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

#[test]
fn a_root_is_inherited_checked_in_each_copy_and_unpacked_again_after_a_crash() {
    let [own, backup] = [(); 2].map(|()| Fixture::new(&[]));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), pack(&[SHELL])).unwrap();
    let RootArchive { path, id } = RootArchive::read(file.path()).unwrap();
    let store = own.states.versions();
    let hash = id.hash();
    let deploy = |root: Option<String>, mechanisms: &[Mechanism], decided: &[Digest]| {
        let asked = Profile { root, ..Profile::NEWEST }
            .with(mechanisms.iter().copied().collect(), Vec::new());
        store.add_deployed(&asked.join("run"), None, decided).map(|(version, _)| version)
    };
    let named = || Some(hash.to_string());
    assert!(deploy(named(), &Mechanism::DEFAULT, &[]).unwrap_err().to_string().contains("--root"));
    assert_eq!(
        store.roots().add(RootId::Flat(Digest::ZERO), &path).unwrap_err().code(),
        "program-root"
    );
    store.roots().add(id, &path).unwrap();
    assert!(
        deploy(named(), &[Mechanism::Trace], &[]).unwrap_err().to_string().contains("namespaces")
    );
    fs::create_dir_all(store.path().join("unfinished-root/new/bin")).unwrap();
    let version = deploy(named(), &Mechanism::DEFAULT, &[]).unwrap();
    assert!(store.roots().folder(&hash).join("bin/sh").exists());
    assert_eq!(deploy(None, &[], &[version]), Ok(version));
    let without = deploy(Some(ProfileChange::NONE.to_owned()), &[], &[version]).unwrap();
    assert_eq!(store.rules_of(&without).unwrap().root, None);

    store.copy_versions_to(backup.states.versions()).unwrap();
    assert!(!backup.states.versions().roots().folder(&hash).exists());
    fs::remove_file(backup.states.versions().roots().archive(id).path).unwrap();
    assert_eq!(backup.states.versions().missing_inputs(&version), [("--root", hash)]);
    assert_eq!(
        backup.states.versions().plan_of(
            &version,
            quorate_replica::instance::FIRST_INDEX,
            &backup.plan
        ),
        None
    );
    fs::write(store.roots().archive(id).path, pack(&[SHELL, SHELL])).unwrap();
    assert!(store.copy_versions_to(backup.states.versions()).is_err());
}

#[test]
fn a_root_for_another_processor_is_not_deployed_but_opens_once_it_is_decided() {
    let [own, late] = [(); 2].map(|()| Fixture::new(&[]));
    let file = tempfile::NamedTempFile::new().unwrap();
    let for_s390 = format!("\x7fELF{}\x16\0", "\0".repeat(14));
    let entries = [(Regular, "usr/bin/dash", &*for_s390), (Symlink, "bin/sh", "/usr/bin/dash")];
    fs::write(file.path(), pack(&entries)).unwrap();
    let RootArchive { path, id } = RootArchive::read(file.path()).unwrap();
    let command = Profile { root: Some(id.hash().to_string()), ..Profile::NEWEST }
        .with(Mechanism::DEFAULT.into(), Vec::new())
        .join("run");
    [&own, &late]
        .iter()
        .for_each(|member| member.states.versions().roots().add(id, &path).unwrap());
    let refusal = own.states.versions().add_deployed(&command, None, &[]).unwrap_err();
    assert!(refusal.to_string().contains("another processor"), "{refusal}");
    let (decided, _) = own.states.versions().add(&command, None).unwrap();
    assert_eq!(
        late.states.versions().add_deployed(&command, None, &[decided]),
        Ok((decided, true))
    );
}

#[test]
fn the_files_of_a_replaced_root_go_at_the_next_switch_unless_it_is_deployed_again() {
    let fixture = Fixture::new(&[]);
    let file = tempfile::NamedTempFile::new().unwrap();
    let store = fixture.states.versions();
    let deploy = |text| {
        fs::write(file.path(), pack(&[(Regular, "bin/sh", text)])).unwrap();
        let RootArchive { path, id } = RootArchive::read(file.path()).unwrap();
        store.roots().add(id, &path).unwrap();
        let rules = Profile { root: Some(id.hash().to_string()), ..Profile::NEWEST }
            .with(Mechanism::DEFAULT.into(), Vec::new());
        (store.add_deployed(&rules.join("run"), None, &[]).unwrap().0, id)
    };
    let [(one, first), (two, second), (_, pending)] = ["1", "2", "3"].map(deploy);
    let after_switch = |versions| {
        store.drop_replaced_roots(versions);
        [first, second, pending].map(|root| store.roots().folder(&root.hash()).exists())
    };
    assert_eq!(after_switch([&one, &two]), [true; 3]);
    deploy("1");
    assert_eq!(after_switch([&two, &two]), [true; 3]);
    assert_eq!(after_switch([&two, &one]), [true; 3]);
    assert_eq!(after_switch([&one, &one]), [true, false, true]);
    assert!(store.is_complete(&two));
}
