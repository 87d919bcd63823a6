//! Finds each service's image: in its file, at the local Docker, in the cache, or at its registry.
//!
//! ```text
//! CACHE/quorate/images/HASH/       an OCI folder, by the digest of its manifest
//! CACHE/quorate/images/HASH.tar    what the local Docker has saved, by its ID
//! CACHE/quorate/images/HASH.name   by the hash of an image's name: the folder last pulled for it
//! CACHE/quorate/images/unfinished  what is being written; the next command removes it
//! CACHE/quorate/images/HASH.kept/  the finished blobs of a pull that has failed
//! ```
//!
//! Nothing gets its name there before it was read and checked completely.

use crate::{Caller, Error, reference::Reference, registry::Registry};
use quorate_image::Image;
use quorate_proof::sha256;
use quorate_system::files::{self, ignore_not_found};
use quorate_version::parse_digest;
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

/// Where a service's image comes from.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum ImageSource {
    File(PathBuf),
    Named(Reference, PullPolicy),
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum PullPolicy {
    Missing,
    Always,
    Never,
    /// The user builds it. A stranger may own its name at a registry.
    Built,
}

/// Returns each service's image. Each source is read once. Files are read at the same time.
pub(crate) fn read_all(
    sources: BTreeMap<&String, &ImageSource>,
    caller: &dyn Caller,
) -> Result<BTreeMap<String, Image>, Error> {
    let read = thread::scope(|scope| {
        let mut threads = BTreeMap::new();
        for source in sources.values().copied() {
            threads.entry(source).or_insert_with(|| scope.spawn(|| source.read(caller)));
        }
        let join = |(source, thread): (_, thread::ScopedJoinHandle<'_, _>)| {
            (source, thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        };
        BTreeMap::from_iter(threads.into_iter().map(join))
    });
    let image_of = |(service, source): (&String, &ImageSource)| match &read[source] {
        Ok(image) => Ok((service.clone(), image.clone())),
        Err(error) => Err(Error::Image { service: service.clone(), reason: error.to_string() }),
    };
    sources.into_iter().map(image_of).collect()
}

impl ImageSource {
    fn read(&self, caller: &dyn Caller) -> io::Result<Image> {
        let (reference, policy) = match self {
            Self::File(path) => return Image::read(path).map_err(io::Error::other),
            Self::Named(reference, policy) => (reference, *policy),
        };
        let image = Cache::open(caller)?.find(reference, policy, caller)?;
        caller.note(&format!("{reference} is the image sha256:{}", image.archive.id.hash()));
        Ok(image)
    }
}

/// Holds the cache's lock.
struct Cache {
    folder: PathBuf,
    _lock: File,
}

fn remove(path: &Path) -> io::Result<()> {
    ignore_not_found(fs::remove_file(path).or_else(|_is_folder| fs::remove_dir_all(path)))
}

impl Cache {
    fn open(caller: &dyn Caller) -> io::Result<Self> {
        let shell = caller.shell();
        let absolute = |name| shell.get(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let base = absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")));
        let base = base.ok_or_else(|| io::Error::other("set HOME, which holds the cache"))?;
        let folder = base.join("quorate/images");
        let open = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
            let lock = File::create(folder.join("lock"))?;
            lock.lock().and(Ok(Self { folder: folder.clone(), _lock: lock }))
        };
        open().map_err(|error| io::Error::other(format!("{}: {error}", folder.display())))
    }

    fn find(&self, name: &Reference, policy: PullPolicy, caller: &dyn Caller) -> io::Result<Image> {
        if policy != PullPolicy::Always
            && let Some(image) = self.of_docker(name, caller)?
        {
            return Ok(image);
        }
        let record = self.folder.join(format!("{}.name", sha256(name.to_string().as_bytes())));
        let pulled = fs::read_to_string(&record).ok().and_then(|hash| parse_digest(&hash));
        if matches!(policy, PullPolicy::Missing | PullPolicy::Never)
            && let Some(image) = pulled.and_then(|hash| self.read(&hash.to_string()))
        {
            return Ok(image);
        }
        let remedy = match policy {
            PullPolicy::Built => "run `docker compose build`",
            PullPolicy::Never => "its pull_policy is never, so load it",
            PullPolicy::Missing | PullPolicy::Always => {
                let pulled = self.pull(name, caller);
                let (hash, image) =
                    pulled.map_err(|it| io::Error::other(format!("{name}: {it}")))?;
                return files::write(&record, hash).and(Ok(image));
            }
        };
        Err(io::Error::other(format!(
            "no local Docker has {name}; {remedy}, or name its file with `x-quorate: {{file: \
             IMAGE.tar}}`"
        )))
    }

    /// A damaged entry counts as missing.
    fn read(&self, name: &str) -> Option<Image> {
        Image::read(&self.folder.join(name)).ok()
    }

    /// Returns an entry, which `write` creates unless it exists.
    fn entry(&self, name: &str, write: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<Image> {
        if let Some(image) = self.read(name) {
            return Ok(image);
        }
        let [path, unfinished] = [name, "unfinished"].map(|name| self.folder.join(name));
        remove(&path).and(remove(&unfinished))?;
        let create = || {
            write(&unfinished)?;
            let mut image = Image::read(&unfinished).map_err(io::Error::other)?;
            files::rename(&unfinished, &path)?;
            image.archive.path = path.canonicalize()?;
            Ok(image)
        };
        let created = create();
        remove(&unfinished).and(created)
    }

    /// Returns `None` if no Docker runs here, or it lacks the image.
    fn of_docker(&self, name: &Reference, caller: &dyn Caller) -> io::Result<Option<Image>> {
        let docker = |words: &[&str]| {
            let mut command = Command::new("docker");
            command.env_clear().envs(caller.shell()).arg("image").args(words).stdin(Stdio::null());
            command.output()
        };
        let inspected = docker(&["inspect", "--format", "{{.Id}}", &name.to_string()]);
        let printed = inspected.map(|output| output.stdout).unwrap_or_default();
        let printed = String::from_utf8_lossy(&printed);
        let Some(id) = parse_digest(printed.trim().trim_start_matches("sha256:")) else {
            return Ok(None);
        };
        let save = |file: &Path| {
            let saved =
                docker(&["save", "--output", &file.to_string_lossy(), &format!("sha256:{id}")])?;
            let reason = String::from_utf8_lossy(&saved.stderr);
            let failure = || io::Error::other(format!("`docker image save`: {}", reason.trim()));
            saved.status.success().then_some(()).ok_or_else(failure)
        };
        self.entry(&format!("{id}.tar"), save).map(Some)
    }

    /// Returns the name of its folder too.
    fn pull(&self, name: &Reference, caller: &dyn Caller) -> io::Result<(String, Image)> {
        let mut registry = Registry::new(name);
        let manifest = registry.find_manifest()?;
        let hash = manifest.digest.to_string();
        let kept = self.folder.join(format!("{hash}.kept"));
        let image = self.entry(&hash, |folder| {
            caller.note(&format!("pulling {name}"));
            let others = Vec::from_iter(fs::read_dir(&self.folder)?.flatten().map(|it| it.path()));
            registry.download(&manifest, [folder, &kept], &others, caller)
        })?;
        remove(&kept).and(Ok((hash, image)))
    }
}
