//! Chooses one image among those that an OCI layout or Docker's older listing names.
//!
//! A document's members show what it is, so Docker's media types count like those of OCI.

use super::{
    config::{ImageConfig, Platform},
    source::Source,
};
use crate::{entries::refuse, root::platform};
use quorate_proof::sha256;
use quorate_types::Digest;
use quorate_version::parse_digest;
use serde::{Deserialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

const INDEX: &str = "index.json";
pub(super) const LISTING: &str = "manifest.json";

/// The most indexes and manifests that are read, and the most layers of an image.
const DOCUMENTS_MAX: usize = 64;
const LAYERS_MAX: usize = 256;

const NAME_ANNOTATIONS: [&str; 2] =
    ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

/// An index or a manifest.
#[derive(Deserialize)]
struct Document {
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: Option<String>,
    digest: String,
    platform: Option<Platform>,
    annotations: Option<BTreeMap<String, String>>,
}

/// An entry of Docker's listing.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

pub(super) struct Layer {
    /// Its file in the source.
    pub(super) name: String,
    /// The hash of its plain bytes.
    pub(super) hash: Digest,
}

pub(super) struct Manifest {
    pub(super) id: Digest,
    pub(super) config_bytes: Vec<u8>,
    pub(super) config: ImageConfig,
    pub(super) layers: Vec<Layer>,
}

/// How a document was reached.
#[derive(Clone, Default)]
struct Origin {
    name: Option<String>,
    variant: Option<String>,
    is_pinned: bool,
}

/// The images that fit, by their IDs, and why others do not.
struct Search<'a> {
    source: &'a Source,
    pin: Option<&'a Digest>,
    documents: usize,
    found: BTreeMap<Digest, (Origin, Manifest)>,
    platforms: BTreeSet<String>,
    has_unpinned: bool,
    /// The first file that a manifest for this machine names, and that the archive lacks.
    missing: Option<String>,
}

fn parse<T: DeserializeOwned>(bytes: &[u8], name: &str) -> io::Result<T> {
    // The parser's message would quote the file.
    serde_json::from_slice(bytes).or_else(|error| {
        refuse(format!("its {name:?} is malformed at {}:{}", error.line(), error.column()))
    })
}

fn parse_sha256(text: &str) -> io::Result<Digest> {
    let digest = text.strip_prefix("sha256:").and_then(parse_digest);
    digest.map_or_else(|| refuse("one of its digests is no SHA-256"), Ok)
}

pub(super) fn other_platforms(found: BTreeSet<String>) -> io::Error {
    io::Error::other(format!(
        "it is for another processor or system, {}; build or pull it with `--platform linux/{}`",
        Vec::from_iter(found).join(" and "),
        platform()
    ))
}

impl Descriptor {
    fn file(&self) -> io::Result<String> {
        Ok(format!("blobs/sha256/{}", parse_sha256(&self.digest)?))
    }

    fn read(&self, source: &Source) -> io::Result<Vec<u8>> {
        let bytes = source.read(&self.file()?)?;
        if sha256(&bytes) != parse_sha256(&self.digest)? {
            return refuse(format!("its {} was changed or damaged", self.file()?));
        }
        Ok(bytes)
    }

    /// Whether it may be an index, a manifest, or an image's configuration.
    fn is_known(&self) -> bool {
        let kinds = ["application/vnd.oci.image.", "application/vnd.docker."];
        self.media_type.as_ref().is_none_or(|own| kinds.iter().any(|kind| own.starts_with(kind)))
    }

    fn name(&self) -> Option<String> {
        NAME_ANNOTATIONS.iter().find_map(|key| self.annotations.as_ref()?.get(*key)).cloned()
    }
}

impl Manifest {
    /// Returns the one image for this machine, among those that have the digest `pin`.
    pub(super) fn choose(source: &Source, pin: Option<&Digest>) -> io::Result<Self> {
        let found = Default::default();
        let platforms = Default::default();
        let mut search = Search {
            source,
            pin,
            documents: 0,
            found,
            platforms,
            has_unpinned: false,
            missing: None,
        };
        let has_index = source.find(INDEX)?.is_some();
        if has_index {
            search.visit(&source.read(INDEX)?, INDEX, Origin::default())?;
        }
        if search.found.is_empty() && source.find(LISTING)?.is_some() {
            search.visit_listing()?;
        } else if !has_index {
            return refuse(format!(
                "it has no {INDEX} and no {LISTING}; make it with `docker save`, or pass the file \
                 of `docker export` with --root"
            ));
        }
        search.finish()
    }
}

impl Search<'_> {
    fn count_document(&mut self) -> io::Result<()> {
        self.documents += 1;
        if self.documents > DOCUMENTS_MAX {
            return refuse(format!("it has more than {DOCUMENTS_MAX} manifests; save one image"));
        }
        Ok(())
    }

    fn visit_listing(&mut self) -> io::Result<()> {
        for listed in parse::<Vec<Listed>>(&self.source.read(LISTING)?, LISTING)? {
            self.count_document()?;
            let origin =
                Origin { name: listed.repo_tags.unwrap_or_default().pop(), ..Origin::default() };
            let config = self.source.read(&listed.config)?;
            self.consider(config, listed.layers.unwrap_or_default(), origin)?;
        }
        Ok(())
    }

    fn visit(&mut self, bytes: &[u8], name: &str, mut origin: Origin) -> io::Result<()> {
        self.count_document()?;
        origin.is_pinned |= self.pin == Some(&sha256(bytes));
        let Document { manifests, config, layers } = parse(bytes, name)?;
        if let Some(config) = config {
            let layers = layers.unwrap_or_default();
            if !config.is_known() || !self.has_all([&config].into_iter().chain(&layers))? {
                return Ok(());
            }
            let layers = layers.iter().map(Descriptor::file).collect::<Result<_, _>>()?;
            return self.consider(config.read(self.source)?, layers, origin);
        }
        for descriptor in manifests.unwrap_or_default() {
            // An archive may lack the manifests of other platforms.
            if let Some(other) = descriptor.platform.as_ref().filter(|other| !other.is_own()) {
                self.note_platform(other);
                continue;
            }
            if !descriptor.is_known() || !self.has_all([&descriptor])? {
                continue;
            }
            let name = origin.name.clone().or(descriptor.name());
            let variant =
                descriptor.platform.as_ref().and_then(|platform| platform.variant.clone());
            let origin = Origin { name, variant, ..origin };
            self.visit(&descriptor.read(self.source)?, &descriptor.file()?, origin)?;
        }
        Ok(())
    }

    /// An archive has the files of only those variants that were pulled.
    fn has_all<'a>(&mut self, blobs: impl IntoIterator<Item = &'a Descriptor>) -> io::Result<bool> {
        for blob in blobs {
            if self.source.find(&blob.file()?)?.is_none() {
                self.missing.get_or_insert(blob.file()?);
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn note_platform(&mut self, other: &Platform) {
        if other.is_known() && self.platforms.len() < DOCUMENTS_MAX {
            self.platforms.insert(other.to_string());
        }
    }

    fn consider(&mut self, bytes: Vec<u8>, names: Vec<String>, origin: Origin) -> io::Result<()> {
        let id = sha256(&bytes);
        let config = parse::<ImageConfig>(&bytes, "configuration")?;
        // Any machine can copy a stored image.
        if self.pin != Some(&id) {
            if !config.platform().is_own() {
                self.note_platform(&config.platform());
                return Ok(());
            }
            if self.pin.is_some() && !origin.is_pinned {
                self.has_unpinned = true;
                return Ok(());
            }
        }
        if names.len() != config.layer_digests().len() || names.len() > LAYERS_MAX {
            return refuse(format!(
                "its manifest and its configuration must name the same layers, at most {LAYERS_MAX}"
            ));
        }
        let mut layers = Vec::new();
        for (name, digest) in names.into_iter().zip(config.layer_digests()) {
            layers.push(Layer { name, hash: parse_sha256(digest)? });
        }
        self.found.insert(id, (origin, Manifest { id, config_bytes: bytes, config, layers }));
        Ok(())
    }

    fn finish(mut self) -> io::Result<Manifest> {
        if self.found.len() > 1 {
            let names = self.found.iter().map(|(id, (origin, _))| {
                let variant =
                    origin.variant.as_ref().map(|variant| format!(" for the variant {variant:?}"));
                let variant = variant.unwrap_or_default();
                match &origin.name {
                    Some(name) => format!("{name:?} (sha256:{id}){variant}"),
                    None => format!("sha256:{id}{variant}"),
                }
            });
            let names = Vec::from_iter(names).join(", ");
            return refuse(format!(
                "it has several images, {names}; choose one with FILE@sha256:.."
            ));
        }
        match (self.found.pop_first(), self.pin) {
            (Some((_, (_, manifest))), _) => Ok(manifest),
            (None, Some(pin)) if self.has_unpinned => refuse(format!(
                "sha256:{pin} is not its image ID, its manifest or its index; `docker save` may \
                 keep only the ID"
            )),
            (None, _) if let Some(file) = self.missing => {
                refuse(format!("it lacks {file:?}; save the image again"))
            }
            (None, _) if !self.platforms.is_empty() => Err(other_platforms(self.platforms)),
            (None, _) => refuse("it has no image"),
        }
    }
}
