use crate::{
    entries::BYTES_MAX,
    fixtures::{Built, Entry, Files, archive, blob, digest, gzip, pack, zstd},
    root::Image,
};
use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};
use quorate_proof::sha256;
use quorate_version::{RootId, roots::Layout};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};
use tar::EntryType::{Directory, Fifo, Link, Regular, Symlink};

/// Returns the text of each file and the target of each link, except for the generated files.
fn contents(root: &Path) -> BTreeMap<String, String> {
    let (mut found, mut folders) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let path = entry.path();
            let name = path.strip_prefix(root).unwrap().display().to_string();
            match path.read_link() {
                _ if name == "etc" => {}
                Ok(target) => _ = found.insert(name, format!("-> {}", target.display())),
                Err(_) if path.is_dir() => folders.push(path),
                Err(_) => _ = found.insert(name, fs::read_to_string(path).unwrap()),
            }
        }
    }
    found
}

#[test]
fn every_form_of_an_image_has_one_id_and_one_stored_form() {
    let built = Built::new(Value::Null, &[&[(Regular, "a", "1")], &[], &[(Regular, "b", "2")]]);
    let id = sha256(built.config.to_string().as_bytes());
    let docker = archive(&built.docker());
    let (oci, [index, manifest]) = built.oci(gzip);
    let mut stored = Vec::new();
    for (bytes, pin) in [
        (gzip(&docker), String::new()),
        (zstd(&docker), String::new()),
        (docker, format!("@sha256:{id}").to_uppercase()),
        (archive(&oci), format!("@{index}")),
        (archive(&oci), format!("@{manifest}")),
        (archive(&built.oci(zstd).0), String::new()),
    ] {
        let image = built.read(&bytes, &pin).unwrap();
        assert_eq!(image.archive.id, RootId::Image(id));
        assert_eq!(Vec::from_iter(contents(&built.unpack(&image)).into_values()), ["1", "2"]);
        stored.push(fs::read(built.store(&image).path).unwrap());
    }
    let layout = built.folder.path().join("layout");
    let copy = built.folder.path().join("copy");
    tar::Archive::new(archive(&oci).as_slice()).unpack(&layout).unwrap();
    Image::read(&layout).unwrap().archive.copy_to(&copy).unwrap();
    assert!(stored.iter().all(|bytes| *bytes == fs::read(&copy).unwrap()));
    assert_eq!(Image::read(&copy).unwrap().archive.id, RootId::Image(id));
}

#[test]
fn a_bad_image_is_refused_with_its_cause() {
    let of = |layer: &[Entry]| Built::new(Value::Null, &[layer]);
    let built = of(&[(Regular, "a", "text")]);
    let mut foreign = of(&[]);
    foreign.config["architecture"] = "riscv64".into();
    let edited = |mut files: Files, name: &str, bytes: &[u8]| {
        files.insert(name.to_owned(), bytes.to_vec());
        archive(&files)
    };
    let plain = |image: Built| archive(&image.docker());
    let mut huge = super::header(BYTES_MAX as usize);
    huge.set_path("huge").unwrap();
    huge.set_cksum();
    let docker = built.docker();
    let (oci, [_, manifest]) = built.oci(gzip);
    let whole = archive(&docker);
    let manifest = format!("blobs/{}", manifest.replace(':', "/"));
    let listing = |layers: &str| format!(r#"[{{"Config": "c.json", "Layers": [{layers}]}}]"#);
    let truncated = (0..whole.len() - 512).step_by(256).map(|end| whole[..end].to_vec());
    for (bytes, cause) in truncated.map(|bytes| (bytes, "truncated")).chain([
        (gzip(&whole)[..100].to_vec(), "truncated"),
        (edited(docker.clone(), "0/layer.tar", &gzip(&built.layers[0])[..40]), "truncated"),
        (edited(docker.clone(), "0/layer.tar", &zstd(&[0; 5 << 20])), "damaged"),
        (
            edited(docker.clone(), "0/layer.tar", &pack(&[(Regular, "a", "")])),
            "layer 1 was changed",
        ),
        (edited(docker.clone(), "0/layer.tar", &gzip(huge.as_bytes())), "more than 16 GiB"),
        (edited(docker.clone(), "0/layer.tar", b"\xfd7zXZ "), "use gzip or zstd"),
        (edited(docker.clone(), "c.json", b"[\n1"), "malformed"),
        (edited(docker.clone(), "c.json", &[b' '; 5 << 20]), "larger than 4 MiB"),
        (edited(docker.clone(), "manifest.json", b"[]"), "no image"),
        (edited(docker.clone(), "manifest.json", listing("").as_bytes()), "the same layers"),
        (edited(docker.clone(), "manifest.json", listing("\"x\"").as_bytes()), "lacks \"x\""),
        (edited(docker.clone(), "manifest.json", listing("\"../x\"").as_bytes()), "leads out"),
        (edited(oci.clone(), &manifest, b"{}"), "changed or damaged"),
        (edited(oci, "index.json", br#"{"manifests": [{"digest": "../x"}]}"#), "no SHA-256"),
        (archive(&foreign.oci(gzip).0), "linux/riscv64 and linux/s390x"),
        (plain(foreign), "another processor"),
        (plain(of(&[(Regular, "a/../../b", "")])), "leads out"),
        (plain(of(&[(Regular, "a", ""), (Regular, "a/b", "")])), "below a link or a file"),
        (plain(of(&[(Symlink, "a", "a"), (Regular, "a/b", "")])), "too many links"),
        (pack(&[(Regular, "bin/sh", "")]), "--root"),
    ]) {
        let reason = built.read(&bytes, "").unwrap_err();
        assert!(reason.contains(cause), "{cause}: {reason}");
    }
    let other = format!("@{}", digest(b""));
    for (pin, cause) in [(&*other, "not its image ID"), ("@sha256:ab", "64 hex"), (":2", "save")] {
        assert!(built.read(&whole, pin).unwrap_err().contains(cause), "{cause}");
    }
}

#[test]
fn several_images_are_named_and_a_digest_chooses_one() {
    let [one, other] = ["1", "2"].map(|text| Built::new(Value::Null, &[&[(Regular, "a", text)]]));
    let mut files = Files::new();
    let mut manifests = [&one, &one, &other].map(|built| built.manifest(&mut files, gzip));
    manifests[2]["annotations"] = json!({ "io.containerd.image.name": "shop:2" });
    let mut layout = |manifests: &[Value]| {
        files.insert("index.json".into(), json!({ "manifests": manifests }).to_string().into());
        archive(&files)
    };
    assert!(one.read(&layout(&manifests[..2]), "").is_ok(), "two tags of one image");
    assert!(one.read(&layout(&manifests), "").unwrap_err().contains("\"shop:2\" (sha256:"));
    let id = other.image().archive.id;
    let many = vec![manifests[0].clone(); 64];
    let chosen = one.read(&layout(&manifests), &format!("@sha256:{}", id.hash()));
    assert_eq!(chosen.unwrap().archive.id, id);
    assert!(one.read(&layout(&many), "").unwrap_err().contains("more than 64"));
}

#[test]
fn layers_follow_links_inside_the_image_and_keep_its_users() {
    let base = [
        (Regular, "usr/lib/kept", "1"),
        (Regular, "usr/lib/gone", "1"),
        (Symlink, "lib", "/../usr/lib"),
        (Symlink, "replaced", "usr/lib"),
        (Symlink, "dev", "/usr"),
        (Regular, "etc/passwd", "app:x:472:472::/app:/bin/sh"),
        (Regular, "etc/group", "node:x:1000:\n"),
    ];
    let top = [
        (Regular, "lib/.wh.gone", ""),
        (Regular, "replaced/.wh..wh..opq", ""),
        (Directory, "replaced", ""),
        (Link, "lib/second", "lib/kept"),
    ];
    let built = Built::new(Value::Null, &[&base, &top]);
    let root = built.unpack(&built.image());
    assert_eq!(
        Vec::from_iter(contents(&root).into_keys()),
        ["lib", "usr/lib/kept", "usr/lib/second"]
    );
    assert_eq!(root.join("usr/lib/kept").metadata().unwrap().nlink(), 2);
    let [users, groups] = ["passwd", "group"].map(|name| fs::read(root.join("etc").join(name)));
    assert!(users.unwrap().starts_with(b"app:x:472:472::/app:/bin/sh\nquorate:x:1000:"));
    assert_eq!(groups.unwrap(), b"node:x:1000:\n");
}

#[test]
fn missing_variants_other_artifacts_and_links_to_devices_are_skipped() {
    let layer = [(tar::EntryType::Char, "null", ""), (Link, "zero", "null"), (Regular, "a", "1")];
    let built = Built::new(Value::Null, &[&layer]);
    let mut files = Files::new();
    let own = built.manifest(&mut files, <[u8]>::to_vec);
    let absent = json!({ "digest": digest(b"") });
    let mut other = blob(&mut files, "no JSON");
    other["mediaType"] = "application/xml".into();
    let mut read = |manifests: Value, further: Files| {
        files.insert("index.json".into(), json!({ "manifests": manifests }).to_string().into());
        files.extend(further);
        built.read(&archive(&files), "").map(|image| image.archive.id)
    };
    let expected = Ok(built.image().archive.id);
    assert_eq!(read(json!([absent, other, own]), Files::new()), expected);
    assert!(read(json!([absent]), Files::new()).unwrap_err().contains("it lacks"));
    assert_eq!(read(json!([absent]), built.docker()), expected);
}

#[test]
fn each_layout_has_its_own_users_and_only_the_old_one_lacks_pipes() {
    let layer = [(Regular, "etc/passwd", "app:x:472:472::/app:/bin/sh\n"), (Fifo, "run/log", "")];
    let built = Built::new(Value::Null, &[&layer]);
    let image = built.image();
    let roots = [Layout::Old, Layout::Container, Layout::WithAgreedUser]
        .map(|layout| built.unpack_as(&image, layout));
    for name in ["etc/passwd", "etc/group"] {
        let has_user =
            |root: &PathBuf| fs::read_to_string(root.join(name)).unwrap().contains("1000");
        assert_eq!(roots.each_ref().map(has_user), [true, false, true]);
    }
    assert_eq!(roots.each_ref().map(|root| root.join("run/log").exists()), [false, true, true]);
}

/// Applies layers with the file system's own calls. They have no links.
fn model(root: &Path, layers: &[Vec<Entry>]) -> std::io::Result<()> {
    let remove = |path: &Path| _ = fs::remove_dir_all(path).or_else(|_| fs::remove_file(path));
    for layer in layers {
        for (_, name, _) in layer {
            if let Some(folder) = name.strip_suffix(".wh..wh..opq") {
                let entries = fs::read_dir(root.join(folder)).into_iter().flatten().flatten();
                entries.for_each(|entry| remove(&entry.path()));
            } else if name.contains(".wh.") {
                remove(&root.join(name.replace(".wh.", "")));
            }
        }
        for (kind, name, text) in layer.iter().filter(|(_, name, _)| !name.contains(".wh.")) {
            let path = root.join(name);
            fs::create_dir_all(path.parent().unwrap())?;
            if *kind == Regular {
                remove(&path);
                fs::write(path, text)?;
            } else if !path.is_dir() {
                remove(&path);
                fs::create_dir(path)?;
            }
        }
    }
    Ok(())
}

const NAMES: &[&str] = &[
    "a",
    "b",
    "a/a",
    "a/b",
    "b/a",
    "a/a/a",
    "a/a/b",
    ".wh.a",
    "a/.wh.a",
    "a/a/.wh.b",
    "a/.wh..wh..opq",
    ".wh..wh..opq",
];

pub(crate) fn layers(
    kinds: &'static [tar::EntryType],
    texts: &'static [&'static str],
) -> impl Strategy<Value = Vec<Vec<Entry<'static>>>> {
    vec(vec((select(kinds), select(NAMES), select(texts)), 0..5), 1..4)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..Default::default() })]

    #[test]
    fn layers_give_the_files_of_a_model(layers in layers(&[Directory, Regular], &["", "1", "2"])) {
        let built = Built::new(Value::Null, &Vec::from_iter(layers.iter().map(Vec::as_slice)));
        let [expected, found] = ["model", "root"].map(|name| built.folder.path().join(name));
        let is_valid = fs::create_dir(&expected).and_then(|()| model(&expected, &layers)).is_ok();
        prop_assert_eq!(built.unpack_unchecked(&found), is_valid);
        if is_valid {
            prop_assert_eq!(contents(&found), contents(&expected));
            for name in NAMES {
                prop_assert_eq!(found.join(name).is_dir(), expected.join(name).is_dir());
            }
        }
    }

    #[test]
    fn no_layer_changes_anything_outside(
        layers in layers(&[Directory, Regular, Symlink, Link], &["a", "..", "../outside", "/b"]),
        damaged in 0..10_000_usize,
    ) {
        let mut layers = Vec::from_iter(layers.iter().map(|layer| pack(layer)));
        if let Some(byte) = layers.iter_mut().flatten().nth(damaged) {
            *byte ^= 0x55;
        }
        let built = Built::of_bytes(Value::Null, layers);
        let outside = built.folder.path().join("outside");
        fs::create_dir(&outside).and_then(|()| fs::write(outside.join("a"), "secret")).unwrap();
        built.unpack_unchecked(&built.folder.path().join("root"));
        prop_assert_eq!(contents(&outside), [("a".to_owned(), "secret".to_owned())].into());
        for entry in built.folder.path().read_dir().unwrap() {
            let name = entry.unwrap().file_name();
            prop_assert!(["image", "outside", "root"].iter().any(|known| name == *known));
        }
    }
}

impl Built {
    /// Unpacks it as if it had been stored. Returns whether that worked.
    fn unpack_unchecked(&self, to: &Path) -> bool {
        let path = self.folder.path().join("image");
        fs::write(&path, archive(&self.docker())).unwrap();
        let id = sha256(self.config.to_string().as_bytes());
        super::ImageFile::open_stored(&path, &id).unwrap().unpack(to, Layout::Old).is_ok()
    }
}
