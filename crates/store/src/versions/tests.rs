//! Tests how the inputs of versions are stored.

use super::ProgramVersions;
use crate::{states::tests::Fixture, store::Store};
use quorate_image::{
    RootArchive,
    fixtures::{Built, SHELL, pack},
};
use quorate_types::Digest;
use quorate_version::{
    DumpScript, FilesError, Mechanism, Profile, ProfileChange, RootId,
    fixtures::{bundle, variables as parse},
    roots::{Layout, UnpackedRoot},
};
use serde_json::{Value, json};
use std::{fs, os::unix::fs::MetadataExt as _, path::Path};
use tar::EntryType::{Regular, Symlink};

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
    assert_eq!(backup.states.versions().complete_version(&version), None);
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

#[test]
fn variables_are_private_inherited_backed_up_and_needed_for_a_start() {
    let [own, backup] = [(); 2].map(|()| Fixture::new(&[]));
    let file = parse("A=1").unwrap();
    let store = own.states.versions();
    let hash = file.hash();
    let deploy = |env_file: Option<String>, decided: &[Digest]| {
        let asked = Profile { env_file, ..Profile::NEWEST };
        store.add_deployed(&asked.join("run"), None, decided).map(|(version, _)| version)
    };
    assert!(deploy(Some(hash.to_string()), &[]).unwrap_err().to_string().contains("--env-file"));
    assert_eq!(store.add_env_file(&Digest::ZERO, &file).unwrap_err().code(), "program-env-file");
    store.add_env_file(&hash, &file).unwrap();
    let version = deploy(Some(hash.to_string()), &[]).unwrap();
    assert_eq!(deploy(None, &[version]), Ok(version));
    let without = deploy(Some(ProfileChange::NONE.to_owned()), &[version]).unwrap();
    assert_eq!(store.rules_of(&without).unwrap().env_file, None);
    let older = Profile { edition: 2, ..store.rules_of(&version).unwrap() };
    assert!(older.check().unwrap_err().contains("edition 3"));

    store.copy_versions_to(backup.states.versions()).unwrap();
    let copy = backup.states.versions().env_file_path(&hash);
    assert_eq!(copy.metadata().unwrap().mode() & 0o777, 0o600);
    fs::write(&copy, "A=2").unwrap();
    assert!(backup.states.versions().read_env_file(&hash).is_err());
    fs::remove_file(copy).unwrap();
    assert_eq!(backup.states.versions().complete_version(&version), None);
}

#[test]
fn a_stored_bundle_is_private_and_must_have_its_hash() {
    use std::os::unix::fs::MetadataExt as _;
    let folder = tempfile::tempdir().unwrap();
    let store = Store::at(folder.path()).versions();
    let original = bundle(json!([{ "name": "web" }]), json!([{ "program": "YQ==" }])).unwrap();
    let path = folder.path().join("bundle");
    original.write(&path).unwrap();
    assert!(store.add_bundle(&Digest::ZERO, &path).is_err());
    store.add_bundle(&original.hash(), &path).unwrap();
    let stored = store.bundle_path(&original.hash());
    assert_eq!(stored.metadata().unwrap().mode() & 0o777, 0o600);
    let rules = |name: &str| {
        Profile::of_names(&[format!("host-{name}"), format!("bundle-{}", original.hash())]).unwrap()
    };
    assert_eq!(store.bundle_of(&rules("web")), Ok(Some(original.clone())));
    assert!(store.bundle_of(&rules("db")).is_err());
    std::fs::write(&stored, "{}").unwrap();
    store.drop_damaged_bundle(&rules("web")).unwrap();
    assert!(!stored.exists());
}

/// Returns a store that has an image, unpacked in these layouts.
pub(crate) fn store_with(built: &Built, layouts: &[Layout]) -> ProgramVersions {
    let store = Store::at(built.folder.path()).versions();
    let RootArchive { id, path } = built.image().archive;
    store.roots().add(id, &path).unwrap();
    for &layout in layouts {
        store.roots().unpack(UnpackedRoot { id, layout }).unwrap();
    }
    store
}

#[test]
fn the_files_of_every_layout_are_removed_together() {
    let built = Built::new(Value::Null, &[&[(Regular, "a", "1")]]);
    let store = store_with(&built, &Layout::ALL);
    let id = built.image().archive.id;
    let exist =
        || Layout::ALL.map(|layout| store.roots().files(UnpackedRoot { id, layout }).exists());
    assert_eq!(exist(), [true; 3]);
    store.roots().remove_unpacked(id).unwrap();
    assert_eq!(exist(), [false; 3]);
}

#[test]
fn a_stored_image_that_has_changed_is_not_unpacked() {
    let built = Built::new(Value::Null, &[&[(Regular, "a", "price 100")]]);
    let image = built.image();
    let store = store_with(&built, &[Layout::Old]);
    let root = store.roots().files(UnpackedRoot { id: image.archive.id, layout: Layout::Old });
    let id = image.archive.id;
    let path = store.roots().archive(id).path;
    let mut bytes = fs::read(&path).unwrap();
    bytes[2 * 512] ^= 1;
    fs::write(&path, bytes).and_then(|()| fs::remove_dir_all(&root)).unwrap();
    let old = UnpackedRoot { id, layout: Layout::Old };
    assert!(store.roots().unpack(old).unwrap_err().to_string().contains("layer 1 was changed"));
    assert!(!root.exists() && quorate_image::root::check_stored(id, &path).is_err());
}

#[test]
fn a_stored_script_must_keep_its_hash() {
    let folder = tempfile::tempdir().unwrap();
    let versions = Store::at(folder.path()).versions();
    let script = DumpScript::parse(b"#!/bin/sh\nrm a\n", Path::new("dump.sh")).unwrap();
    let read = || versions.read_script(&script.hash()).map_err(|error| error.to_string());
    assert!(read().unwrap_err().contains("pass it with --dump"));
    versions.add_script(&script).unwrap();
    assert_eq!(read().unwrap().text, script.text);
    std::fs::write(versions.script_path(&script.hash()), "#!/bin/sh\n").unwrap();
    assert!(read().unwrap_err().contains("restore the original"));
}

#[test]
fn a_version_of_a_later_release_gives_an_error_but_is_neither_missing_nor_damaged() {
    let fixture = Fixture::new(&[]);
    let states = &fixture.states;
    let versions = fixture.states.versions();
    let text = Profile { edition: u8::MAX, ..Profile::NEWEST }.join("run");
    let later = super::hash_version(&text, &Vec::new()).unwrap();
    let kept = crate::states::KeptStates::kept_for_test(&fixture.plan.home, 5, "data");
    let start = kept.start_point(&fixture.plan.version).unwrap();
    fs::create_dir_all(versions.folder(&later).join("files")).unwrap();
    fs::write(versions.folder(&later).join("line"), &text).unwrap();
    assert!(versions.get(&later).unwrap_err().to_string().contains("does not know the rule"));
    assert_eq!(versions.interval_of(&later, Some(10)), None);
    assert_eq!(versions.set_damaged_version_aside(&later), Ok(false));
    let next = crate::states::NextState {
        next: quorate_types::Index(6),
        time: quorate_types::UnixMillis(6),
        version: later,
        layer: None,
        dump: crate::states::DumpOrder::None,
    };
    states.switch(&fixture.plan.home, &start, false, &next).unwrap();
    let error = states.start_point(&fixture.plan.version).unwrap_err();
    assert!(error.to_string().contains("does not know the rule"), "{error}");

    // Damage can look the same, and must not keep the version from being replaced.
    fs::write(versions.folder(&later).join("line"), text.replace("folder", "fnlder")).unwrap();
    states.start_point(&fixture.plan.version).unwrap();
    assert_eq!(versions.set_damaged_version_aside(&later), Ok(true));
}

impl ProgramVersions {
    pub(crate) fn add_deployed(
        &self,
        command: &str,
        files: Option<&Path>,
        decided: &[Digest],
    ) -> Result<(Digest, bool), FilesError> {
        self.add_with_hints(command, files, decided, &super::Hints::default())
    }
}
