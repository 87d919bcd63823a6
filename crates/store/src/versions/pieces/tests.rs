use super::*;
use crate::states::tests::Fixture;
use quorate_image::RootArchive;
use quorate_version::{DumpRules, DumpScript, EnvFile, Profile};
use std::{os::unix::fs::PermissionsExt as _, time::Duration};

const FILES: [(&str, &str); 5] = [
    ("app.js", "code"),
    ("static/empty", ""),
    ("node_modules/a/cli.js", "package"),
    ("node_modules/a/package.json", r#"{"bin": "cli.js"}"#),
    (".git/HEAD", "private"),
];

/// Returns a store with these files. The fixture itself creates no folders.
fn fixture(files: &[(&str, &str)]) -> Fixture {
    let fixture = Fixture::new(&[]);
    for (name, text) in files {
        let path = fixture.plan.version.files.as_ref().unwrap().join(name);
        fs::create_dir_all(path.with_file_name("")).unwrap();
        fs::write(path, text).unwrap();
    }
    fixture
}

fn folder_of(version: Digest) -> PieceName {
    PieceName { version, piece: Piece::Folder }
}

fn read_all(piece: &OpenPiece) -> Vec<u8> {
    let offsets = (0..piece.bytes).step_by(PART_BYTES as usize);
    offsets.flat_map(|from| piece.read_part(from).unwrap()).collect()
}

/// Stores bytes for which f + 1 members have vouched.
fn adopt(to: &ProgramVersions, name: &PieceName, bytes: &[u8]) -> Result<bool, FilesError> {
    let mut incoming = to.begin_piece()?;
    incoming.append(bytes)?;
    let readiness = versions::Readiness { output: Some("up".to_owned()), wait_ms: 9 };
    let offer = Offer { hash: quorate_proof::sha256(bytes), bytes: bytes.len() as u64, readiness };
    to.adopt_piece(incoming, name, &offer, &Readiness::default())
}

fn names(store: &ProgramVersions) -> Vec<String> {
    store.store.names().collect()
}

#[test]
fn a_version_arrives_piece_by_piece_and_only_with_what_its_hash_covers() {
    let source = fixture(&FILES);
    let home = source.plan.version.files.as_ref().unwrap().with_file_name("");
    let large = source.plan.version.files.as_ref().unwrap().join("large");
    fs::write(&large, vec![7; 2 * PART_BYTES as usize + 3]).unwrap();
    fs::set_permissions(large, fs::Permissions::from_mode(0o700)).unwrap();
    let mut archive = tar::Builder::new(File::create(home.join("root.tar")).unwrap());
    archive.append_path_with_name(home.join("shop/app.js"), "bin/sh").unwrap();
    archive.finish().unwrap();
    fs::write(home.join("shop.env"), "KEY=secret").unwrap();
    let root = RootArchive::read(&home.join("root.tar")).unwrap();
    let variables = EnvFile::read(&home.join("shop.env")).unwrap();
    let script = DumpScript::parse(b"#!/bin/sh\ntrue", Path::new("own")).unwrap();
    let from = source.states.versions();
    from.roots().add(root.id, &root.path).unwrap();
    from.add_env_file(&variables.hash(), &variables).unwrap();
    from.add_script(&script).unwrap();
    let scripts = [(DumpRules::OWN.to_owned(), script.hash().to_string())].into();
    let rules = Profile {
        root: Some(root.id.hash().to_string()),
        env_file: Some(variables.hash().to_string()),
        dump: Some(DumpRules { scripts, entries: None }),
        ..Profile::NEWEST
    };
    let version = source.add(&rules.join("run"));

    let fetcher = fixture(&[]);
    let to = fetcher.states.versions();
    let mut pieces = 0;
    while let Some(name) = to.missing_piece(&version) {
        let piece = from.open_piece(&name).unwrap();
        assert_eq!(adopt(to, &name, &read_all(&piece)), Ok(true));
        assert_eq!(to.open_piece(&name).unwrap().hash, piece.hash, "it can supply the same");
        pieces += 1;
    }
    assert_eq!(pieces, 4);
    drop(source);
    assert_eq!(to.set_damaged_version_aside(&version), Ok(false));
    let files = to.folder(&version).join("files");
    assert_eq!(fs::read_to_string(files.join("node_modules/.bin/a")).unwrap(), "package");
    assert!(!files.join(".git").exists());
    assert_eq!(to.stored_readiness(&version), (Some("up".to_owned()), Some(9)));
    assert!(names(to).iter().all(|name| !name.starts_with("unfinished")));
}

#[test]
fn members_offer_equal_bytes_whatever_their_paths_and_local_files() {
    let local = [("__pycache__/a.pyc", "1"), ("node_modules/.cache/b", "2"), (".git/c", "3")];
    let [one, other] = [fixture(&FILES), fixture(&[&FILES[..], &local].concat())].map(|member| {
        let version = member.add(&Profile::NEWEST.join("run"));
        read_all(&member.states.versions().open_piece(&folder_of(version)).unwrap())
    });
    assert_eq!(one, other);
    assert!(!String::from_utf8_lossy(&one).contains("private"));
}

#[test]
fn no_piece_is_offered_that_a_version_does_not_name_or_that_would_not_run() {
    let native = [("node_modules/a/binding.gyp", ""), ("node_modules/a/build/a.node", "")];
    for files in [&[("env/pyvenv.cfg", "")][..], &native] {
        let member = fixture(files);
        let name = folder_of(member.add(&Profile::NEWEST.join("run")));
        assert_eq!(member.states.versions().open_piece(&name).err(), Some(NoOffer::Unhashed));
    }
    let member = fixture(&FILES);
    let store = member.states.versions();
    let path = member.plan.version.files.as_ref().unwrap().with_file_name("proposed.env");
    fs::write(&path, "KEY=secret").unwrap();
    let proposed = EnvFile::read(&path).unwrap();
    store.add_env_file(&proposed.hash(), &proposed).unwrap();
    let other = PieceName { version: member.add("run"), piece: Piece::Input(proposed.hash()) };
    for name in [other, folder_of(Digest::ZERO)] {
        assert_eq!(store.open_piece(&name).err(), Some(NoOffer::Lacks));
    }
}

#[test]
fn other_bytes_than_were_offered_are_not_unpacked_and_a_longer_own_wait_stays() {
    let source = fixture(&FILES);
    let name = folder_of(source.add(&Profile::NEWEST.join("run")));
    let piece = source.states.versions().open_piece(&name).unwrap();
    let fetcher = fixture(&[]);
    let to = fetcher.states.versions();
    let readiness = versions::Readiness { output: None, wait_ms: 9 };
    let offer = Offer { hash: piece.hash, bytes: piece.bytes, readiness };
    let own = Readiness { output: None, wait: Duration::from_millis(10) };
    for (bytes, is_right) in [(b"other".to_vec(), false), (read_all(&piece), true)] {
        let mut incoming = to.begin_piece().unwrap();
        incoming.append(&bytes).unwrap();
        assert_eq!(to.adopt_piece(incoming, &name, &offer, &own), Ok(is_right));
        assert_eq!(names(to).len(), usize::from(is_right));
    }
    assert_eq!(to.readiness(&name.version, &own), own);
}

#[test]
fn no_changed_or_truncated_stream_stores_another_version_or_writes_outside() {
    let source = fixture(&FILES[..3]);
    let name = folder_of(source.add(&Profile::NEWEST.join("run")));
    let whole = read_all(&source.states.versions().open_piece(&name).unwrap());
    let fetcher = fixture(&[]);
    let to = fetcher.states.versions();
    let escaping = |path: &str| borsh::to_vec(&(path.as_bytes(), 1_u8, 0_u64, 0_u32)).unwrap();
    let mut streams = Vec::from(["../../x", "files/../../../x", "/x", "ready"].map(escaping));
    for position in 0..whole.len() {
        streams.push(whole[..position].to_vec());
        let mut changed = whole.clone();
        changed[position] ^= 1;
        streams.push(changed);
    }
    for stream in streams {
        if adopt(to, &name, &stream).is_ok() {
            assert_eq!(read_all(&to.open_piece(&name).unwrap()), whole);
            remove_written(&to.folder(&name.version)).unwrap();
        }
        assert_eq!(names(to), [""; 0]);
    }
}
