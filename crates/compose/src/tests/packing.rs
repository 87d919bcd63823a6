use super::*;
use std::os::unix::fs::MetadataExt as _;

const YAML: &str = "x-quorate: {start-time: 9}
services:
  web: {SHOP, ports: [80], environment: {KEY: long}}
  worker: {x-quorate: {file: shop, dump: dump.sh}}
  db: {x-quorate: {file: db, dump: postgres, service-port: 5433}}";

fn pack() -> (Application, Vec<u8>) {
    let desktop = Desktop::new();
    desktop.write("dump.sh", "#!/bin/sh\n");
    let application = desktop.read(YAML).unwrap();
    let refusal = application.pack(&desktop.path("compose.yaml")).unwrap_err();
    assert!(refusal.to_string().contains("is no packed file"), "{refusal}");
    let path = desktop.path("shop.version");
    (0..2).for_each(|_time| application.pack(&path).unwrap());
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    (application, fs::read(path).unwrap())
}

/// Returns a packed file as 0.9.0 writes it.
fn without_seal(mut bytes: Vec<u8>) -> Vec<u8> {
    let mut header = tar::Header::from_byte_slice(&bytes[..512]).clone();
    header.as_old_mut().linkname = [0; 100];
    header.set_cksum();
    bytes[..512].copy_from_slice(header.as_bytes());
    bytes
}

fn find(bytes: &[u8], text: &str) -> Vec<usize> {
    let starts = 0..bytes.len();
    starts.filter(|at| bytes[*at..].starts_with(text.as_bytes())).collect()
}

#[test]
fn a_packed_file_has_the_whole_version_and_each_image_once() {
    let (original, bytes) = pack();
    assert_eq!(find(&bytes, "images/").len(), 2);
    let other = Desktop::new();
    other.write("any name", bytes);
    let describe = |it: &Application| {
        let ids = Vec::from_iter(it.images.values().map(|image| image.archive.id));
        let scripts = Vec::from_iter(it.dumps.values().flatten().map(|it| it.asked_name()));
        format!(
            "{:?}",
            (it.bundle.hash(), &it.program, it.port, ids, scripts, &it.named_ports, &it.options)
        )
    };
    let unpacked = other.open("any name").unwrap();
    assert_eq!(describe(&unpacked), describe(&original));
    assert!(other.notes().contains("sets start-time"));
    let image = unpacked.images["db"].archive.path.clone();
    assert_eq!(image.parent().unwrap().metadata().unwrap().mode() & 0o777, 0o700);
    drop(unpacked);
    assert!(!image.exists());
}

#[test]
fn a_packed_file_that_was_changed_or_cut_is_refused() {
    let (_original, bytes) = pack();
    let other = Desktop::new();
    for (old, new, refusal) in [
        ("long", "lang", "damaged"),
        ("5432/tcp", "5431/tcp", "damaged"),
        ("\"start-time\"", "   \"discard\"", "its option \"discard\""),
        ("\"postgres\"", "\"/bin/zic\"", "no dump script"),
        ("\"format\": 1", "\"format\": 2", "later release"),
    ] {
        let mut changed = bytes.clone();
        let at = find(&bytes, old)[0];
        changed[at..at + old.len()].copy_from_slice(new.as_bytes());
        other.write("changed", &changed);
        assert!(other.open("changed").unwrap_err().contains("cut short or damaged"), "{new}");
        other.write("changed", without_seal(changed));
        let found = other.open("changed").unwrap_err();
        assert!(found.contains(refusal), "{found}");
    }
    other.write("older", without_seal(bytes.clone()));
    assert_eq!(other.open("older").unwrap().port, 80);
    let manifest_end = find(&bytes, "\n}")[0];
    for at in (0..512).step_by(3).chain(512..manifest_end).filter(|at| !(148..156).contains(at)) {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        other.write("flipped", flipped);
        assert!(other.open("flipped").is_err(), "{at}");
    }
    for length in (100..bytes.len() - 1024).step_by(700) {
        other.write("cut", &bytes[..length]);
        assert!(other.open("cut").is_err(), "{length}");
    }
}
