//! Writes an application to one file, and reads that. It is a tar archive:
//!
//! ```text
//! quorate-version.json   the options, the dump scripts, and the hashes of the other entries
//! bundle.json            the services' settings and mounted files
//! images/ID              each image, once
//! ```
//!
//! It has no YAML, so a later release derives the same version. It comes from another organisation,
//! so no name in it becomes a path, and its options pass the check of a Compose file's.
//!
//! # Format
//!
//! The archive is not compressed, and commands recognise it by the name of its first entry. The
//! entries are in this order:
//!
//! - **`quorate-version.json`:** `format`; `bundle`, its hash; `program` and its `port`; by
//!   service, `images` with their IDs, `named_ports` and `dumps`; and `options`, each with a list
//!   of texts. A dump script is `{"name":NAME}` if it is built in or `none`, and otherwise
//!   `{"text":TEXT}`. Its header has its SHA-256 in hex, in place of a link's name. Files of 0.9.0
//!   lack that.
//! - **`bundle.json`:** the bundle.
//! - **`images/ID`:** each image's archive, once, sorted by ID.

use crate::{Application, Caller, Error, images, service::built_in_script};
use quorate_image::Image;
use quorate_proof::sha256;
use quorate_system::files::{read_limited, rename};
use quorate_version::{Bundle, DumpScript, ProfileChange, parse_digest};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{File, Permissions},
    io::{self, Read, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};
use tar::{Archive, EntryType, Header};
use tempfile::{NamedTempFile, TempDir};

const MANIFEST: &str = "quorate-version.json";
const BUNDLE: &str = "bundle.json";
const FORMAT: u32 = 1;
const MANIFEST_BYTES_MAX: u64 = 4 << 20;
const BLOCK_BYTES: u64 = 512;

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Manifest {
    format: u32,
    bundle: String,
    program: String,
    port: u16,
    images: BTreeMap<String, String>,
    named_ports: BTreeMap<String, BTreeSet<u16>>,
    dumps: BTreeMap<String, PackedScript>,
    options: BTreeMap<String, Vec<String>>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum PackedScript {
    /// That of a built-in one, or `none`.
    Name(String),
    Text(String),
}

fn refuse<T>(reason: impl ToString) -> io::Result<T> {
    Err(io::Error::other(reason.to_string()))
}

fn at(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::Packed { path: path.to_owned(), reason: error.to_string() }
}

/// Whether a file begins as a packed one does. A pipe is none, because it can be read only once.
pub(crate) fn is_packed(path: &Path) -> bool {
    let mut first = [0; MANIFEST.len() + 1];
    path.is_file()
        && File::open(path).and_then(|mut file| file.read_exact(&mut first)).is_ok()
        && first.strip_suffix(&[0]) == Some(MANIFEST.as_bytes())
}

/// The kernel copies between two files, unless a library's buffer is in between.
fn append(
    archive: &mut File,
    (mut header, name): (Header, &str),
    length: u64,
    bytes: impl Read,
) -> io::Result<()> {
    header.set_path(name)?;
    header.set_mode(0o600);
    header.set_size(length);
    header.set_cksum();
    archive.write_all(header.as_bytes())?;
    if io::copy(&mut bytes.take(length), archive)? != length {
        return refuse("an image has changed while it was read");
    }
    archive.write_all(&vec![0; (length.next_multiple_of(BLOCK_BYTES) - length) as usize])
}

impl Application {
    /// Writes it to one file that only its owner can read. That replaces only a packed file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn pack(&self, to: &Path) -> Result<(), Error> {
        let write = || {
            if to.symlink_metadata().is_ok() && !is_packed(to) {
                return refuse("it exists, and is no packed file; name the new file last");
            }
            let folder = std::path::absolute(to)?.with_file_name("");
            let mut file = NamedTempFile::with_prefix_in(".unfinished-", &folder)?;
            self.write_entries(file.as_file_mut(), &folder)?;
            file.as_file().sync_all()?;
            rename(file.path(), to)
        };
        write().map_err(at(to))
    }

    fn write_entries(&self, archive: &mut File, scratch: &Path) -> io::Result<()> {
        let manifest = serde_json::to_vec_pretty(&self.manifest())?;
        let mut sealed = Header::new_gnu();
        sealed.set_link_name(sha256(&manifest).to_string())?;
        for (name, bytes) in
            [((sealed, MANIFEST), manifest), ((Header::new_gnu(), BUNDLE), self.bundle.text())]
        {
            append(archive, name, bytes.len() as u64, &bytes[..])?;
        }
        let sources = self.images.values().map(|image| &image.archive);
        for (id, source) in BTreeMap::from_iter(sources.map(|it| (it.id.hash(), it))) {
            let folder = TempDir::with_prefix_in(".unfinished-", scratch)?;
            let mut path = source.path.clone();
            if path.is_dir() {
                path = folder.path().join("image");
                source.copy_to(&path).or_else(refuse)?;
            }
            let file = File::open(path)?;
            let name = (Header::new_gnu(), &*format!("images/{id}"));
            append(archive, name, file.metadata()?.len(), file)?;
        }
        archive.write_all(&[0; 2 * BLOCK_BYTES as usize])
    }

    fn manifest(&self) -> Manifest {
        let pack = |script: &Option<DumpScript>| match script {
            None => PackedScript::Name(ProfileChange::NONE.to_owned()),
            Some(script) => match script.source.to_str().filter(|it| built_in_script(it).is_some())
            {
                Some(name) => PackedScript::Name(name.to_owned()),
                None => PackedScript::Text(script.text().to_owned()),
            },
        };
        let id_of = |image: &Image| image.archive.id.hash().to_string();
        Manifest {
            format: FORMAT,
            bundle: self.bundle.hash().to_string(),
            program: self.program.clone(),
            port: self.port,
            images: self.images.iter().map(|(name, image)| (name.clone(), id_of(image))).collect(),
            named_ports: self.named_ports.clone(),
            dumps: self.dumps.iter().map(|(name, script)| (name.clone(), pack(script))).collect(),
            options: self.options.clone(),
        }
    }
}

const DAMAGED: &str = "it is cut short or damaged; copy it again";

pub(crate) fn read(path: &Path, caller: &dyn Caller) -> Result<Application, Error> {
    let folder = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .prefix("quorate-version-")
        .tempdir();
    let folder = folder.map_err(at(&std::env::temp_dir()))?;
    let (manifest, bundle, files) = unpack(path, folder.path()).map_err(at(path))?;
    let dumps = manifest.check(&bundle, caller).and_then(|()| manifest.scripts(folder.path()));
    let dumps = dumps.map_err(at(path))?;
    let read = images::read_all(files.iter().collect(), caller);
    let images =
        read.map_err(|error| at(path)(io::Error::other(format!("{DAMAGED} ({error})"))))?;
    for service in &bundle.contents().services {
        let image = &images[&service.name];
        let is_named = manifest.images[&service.name] == image.archive.id.hash().to_string();
        let checked =
            if is_named { image.check_service(&bundle, service) } else { Err(DAMAGED.into()) };
        checked.or_else(refuse).map_err(at(path))?;
    }
    for (name, values) in &manifest.options {
        caller.note(&format!("the packed file sets {name}: {}", values.join(" ").escape_debug()));
    }
    let Manifest { program, port, named_ports, options, .. } = manifest;
    Ok(Application {
        bundle,
        program,
        port,
        images,
        named_ports,
        dumps,
        options,
        findings: None,
        lack_of_volume: None,
        _unpacked: Some(Arc::new(folder)),
    })
}

type ImageFiles = BTreeMap<String, images::ImageSource>;

/// Copies the images into a folder. Returns the other entries, and each service's file.
fn unpack(path: &Path, folder: &Path) -> io::Result<(Manifest, Bundle, ImageFiles)> {
    let mut archive = Archive::new(File::open(path)?);
    let mut entries = archive.entries()?.raw(true);
    let mut next = |name: &str| match entries.next() {
        Some(Ok(entry))
            if entry.header().entry_type() == EntryType::Regular
                && *entry.path_bytes() == *name.as_bytes() =>
        {
            Ok(entry)
        }
        _ => refuse(DAMAGED),
    };
    let first = next(MANIFEST)?;
    let seal = first.header().link_name_bytes().map(Vec::from);
    let text = read_limited(first, MANIFEST_BYTES_MAX)?;
    if seal.is_some_and(|seal| seal != sha256(&text).to_string().as_bytes()) {
        return refuse(DAMAGED);
    }
    let manifest = serde_json::from_slice::<Manifest>(&text).ok().filter(|it| it.format == FORMAT);
    let Some(manifest) = manifest else {
        return refuse("it is damaged, or a later release has made it");
    };
    let bundle = Bundle::parse(next(BUNDLE)?).or_else(refuse)?;
    let mut files = BTreeMap::<&String, PathBuf>::new();
    for id in BTreeSet::from_iter(manifest.images.values()) {
        let Some(id_checked) = parse_digest(id) else { return refuse(DAMAGED) };
        let file = folder.join(id_checked.to_string());
        let mut entry = next(&format!("images/{id}"))?;
        if io::copy(&mut entry, &mut File::create_new(&file)?)? != entry.size() {
            return refuse(DAMAGED);
        }
        files.insert(id, format!("{}@sha256:{id_checked}", file.display()).into());
    }
    let file_of = |(name, id): (&String, &String)| {
        (name.clone(), images::ImageSource::File(files[id].clone()))
    };
    let files = manifest.images.iter().map(file_of).collect();
    Ok((manifest, bundle, files))
}

impl Manifest {
    fn check(&self, bundle: &Bundle, caller: &dyn Caller) -> io::Result<()> {
        let services = BTreeSet::from_iter(bundle.contents().services.iter().map(|it| &it.name));
        let mut named = self.named_ports.keys().chain(self.dumps.keys()).chain([&self.program]);
        if bundle.hash().to_string() != self.bundle
            || !self.images.keys().eq(services.iter().copied())
            || !named.all(|name| services.contains(name))
        {
            return refuse(DAMAGED);
        }
        self.options.iter().try_for_each(|(name, values)| {
            let checked = caller.check_option(name, values);
            checked.or_else(|reason| refuse(format!("its option {name:?}: {reason}")))
        })
    }

    /// Writes those that are not built in to files in a folder.
    fn scripts(&self, folder: &Path) -> io::Result<BTreeMap<String, Option<DumpScript>>> {
        let mut scripts = BTreeMap::new();
        for (number, (service, packed)) in self.dumps.iter().enumerate() {
            let script = match packed {
                PackedScript::Name(name) if name == ProfileChange::NONE => None,
                PackedScript::Name(name) => match built_in_script(name) {
                    None => return refuse(format!("this release has no dump script {name:?}")),
                    script => script,
                },
                PackedScript::Text(text) => {
                    let path = folder.join(format!("dump-{number}"));
                    std::fs::write(&path, text)?;
                    Some(DumpScript::read(&path).or_else(refuse)?)
                }
            };
            scripts.insert(service.clone(), script);
        }
        Ok(scripts)
    }
}
