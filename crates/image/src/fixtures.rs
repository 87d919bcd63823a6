//! Builds archives and images for tests.

use crate::{
    Image, RootArchive,
    root::{platform, store_copy},
};
use quorate_proof::sha256;
use quorate_version::roots::Layout;
use serde_json::{Value, json};
use std::{collections::BTreeMap, fs, io::Write as _, path::PathBuf};
use tar::EntryType::{self, Link, Regular, Symlink};

/// A kind, a name, and the text or the target.
pub type Entry<'a> = (EntryType, &'a str, &'a str);

pub const SHELL: Entry = (Regular, "./bin/sh", "shell");

pub fn pack(entries: &[Entry]) -> Vec<u8> {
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

pub type Files = BTreeMap<String, Vec<u8>>;

/// An image, in a folder of its own.
#[derive(Debug)]
pub struct Built {
    pub folder: tempfile::TempDir,
    pub config: Value,
    pub layers: Vec<Vec<u8>>,
}

pub fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", sha256(bytes))
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).unwrap()
}

pub fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).unwrap()
}

pub fn archive(files: &Files) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        archive
            .append_data(&mut crate::image::header(bytes.len()), name, bytes.as_slice())
            .unwrap();
    }
    archive.into_inner().unwrap()
}

/// Adds a blob, and returns its descriptor.
pub fn blob(files: &mut Files, bytes: impl Into<Vec<u8>>) -> Value {
    let bytes = bytes.into();
    let descriptor = json!({ "digest": digest(&bytes) });
    files.insert(format!("blobs/sha256/{}", sha256(&bytes)), bytes);
    descriptor
}

impl Built {
    pub fn new(process: Value, layers: &[&[Entry]]) -> Self {
        Self::of_bytes(process, layers.iter().map(|layer| pack(layer)).collect())
    }

    pub fn of_bytes(process: Value, layers: Vec<Vec<u8>>) -> Self {
        let diff_ids = Vec::from_iter(layers.iter().map(|layer| digest(layer)));
        let config = json!({
            "os": "linux", "architecture": platform(), "config": process,
            "rootfs": { "diff_ids": diff_ids },
        });
        Self { folder: tempfile::tempdir().unwrap(), config, layers }
    }

    pub fn docker(&self) -> Files {
        let names = Vec::from_iter((0..self.layers.len()).map(|at| format!("{at}/layer.tar")));
        let listing = json!([{ "Config": "c.json", "RepoTags": null, "Layers": names }]);
        let documents = [("c.json", &self.config), ("manifest.json", &listing)];
        let documents = documents.map(|(name, value)| (name.into(), value.to_string().into()));
        names.into_iter().zip(self.layers.clone()).chain(documents).collect()
    }

    pub fn manifest(&self, files: &mut Files, compress: fn(&[u8]) -> Vec<u8>) -> Value {
        let layers = Vec::from_iter(self.layers.iter().map(|layer| blob(files, compress(layer))));
        let manifest = json!({ "config": blob(files, self.config.to_string()), "layers": layers });
        blob(files, manifest.to_string())
    }

    /// Returns a layout with a nested index, and the digests of that and of the manifest.
    pub fn oci(&self, compress: fn(&[u8]) -> Vec<u8>) -> (Files, [String; 2]) {
        let mut files = Files::new();
        let own = self.manifest(&mut files, compress);
        let platform = json!({ "os": "linux", "architecture": "s390x" });
        let absent = json!({ "digest": digest(b""), "platform": platform });
        let nested = blob(&mut files, json!({ "manifests": [absent, own] }).to_string());
        files.insert("index.json".into(), json!({ "manifests": [nested] }).to_string().into());
        (files, [nested, own].map(|descriptor| descriptor["digest"].as_str().unwrap().into()))
    }

    pub fn read(&self, bytes: &[u8], pin: &str) -> Result<Image, String> {
        fs::write(self.folder.path().join("image"), bytes).unwrap();
        Image::read(&self.folder.path().join(format!("image{pin}")))
            .map_err(|error| error.to_string())
    }

    pub fn image(&self) -> Image {
        self.read(&archive(&self.docker()), "").unwrap()
    }

    /// Stores an image beside its source, in place of an earlier one.
    pub fn store(&self, Image { archive, .. }: &Image) -> RootArchive {
        let path = self.folder.path().join("stored");
        _ = fs::remove_file(&path);
        store_copy(archive.id, &archive.path, &path).unwrap();
        RootArchive { path, id: archive.id }
    }

    /// Stores and unpacks an image, and returns the folder of its files.
    pub fn unpack(&self, image: &Image) -> PathBuf {
        self.unpack_as(image, Layout::Old)
    }

    pub fn unpack_as(&self, image: &Image, layout: Layout) -> PathBuf {
        let folder = tempfile::tempdir_in(&self.folder).unwrap().keep().join("root");
        self.store(image).unpack(layout, &folder).unwrap();
        crate::image::files_in(folder, layout)
    }
}
