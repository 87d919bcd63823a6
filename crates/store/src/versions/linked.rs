//! Copies what a program's files link to, so that it runs without the folder that it came from.
//!
//! A copy of the files has an absolute link for each large folder, such as `node_modules`, and for
//! each link that leads outside. Under the rule `contained`, the target of the link `FILES/PATH` is
//! copied to `FILES.linked/PATH`. Only `node_modules` is hashed: a virtual environment or a
//! repository differs between machines.

use crate::files::{self, copy_entry, hash_entry, list_files};
use quorate_proof::sha256;
use quorate_system::entries;
use quorate_types::Digest;
use quorate_version::{FilesError, layout::VENV_MARKER};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs, io,
    os::unix::fs::{MetadataExt as _, symlink},
    path::{Component, Path, PathBuf},
};

const ENTRIES_MAX: usize = 500_000;
const BYTES_MAX: u64 = 16 << 30;
/// Links to these places stay links, because their targets belong to the machine.
const SYSTEM: [&str; 11] = [
    "/bin",
    "/dev",
    "/etc",
    "/lib",
    "/nix",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/usr/lib",
    "/usr/share",
];
/// What package managers and tools write into `node_modules` for one machine.
const UNHASHED: [&str; 6] =
    [".bin", ".cache", ".modules.yaml", ".package-lock.json", ".pnpm-workspace-state", ".yarn-"];
/// Makes a script of a virtual environment find its interpreter wherever the environment is.
const RELOCATABLE: &str =
    "#!/bin/sh\n'''exec' \"$(dirname -- \"$(realpath -- \"$0\")\")/python\" \"$0\" \"$@\"\n' '''\n";

#[derive(Debug)]
enum Entry {
    Folder,
    /// The original, with its size and modification time.
    File(PathBuf, (u64, i64, i64)),
    Link(PathBuf),
}

/// The entries of `FILES.linked`, by their paths below it.
#[derive(Debug, Default)]
pub(crate) struct LinkedFiles {
    entries: BTreeMap<PathBuf, Entry>,
    bytes: u64,
    /// Whether links are never followed out of the folder that is searched.
    is_confined: bool,
}

/// Returns the folder for the targets of the links in `files`.
pub fn folder_of(files: &Path) -> PathBuf {
    let mut name = files.as_os_str().to_owned();
    name.push(".linked");
    name.into()
}

/// Lists the absolute links below a folder.
pub(crate) fn outward_links(files: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = list_files(files)?;
    all.retain(|it| files.join(it).read_link().is_ok_and(|target| target.is_absolute()));
    Ok(all)
}

/// Whether to copy the target of a link that leaves the program's folder `from`. An interpreter
/// needs its installation, and a member's folder has keys.
fn may_copy(target: &Path, from: &Path) -> bool {
    let is_member = |it: &Path| {
        ["quorate.toml", "sequencer.toml", "member.toml"].iter().any(|name| it.join(name).exists())
    };
    let is_command =
        target.ancestors().take(2).any(|it| it.ends_with("bin") || it.ends_with("sbin"));
    (target.is_file() || target.is_dir())
        && !(is_command || from.starts_with(target) || target.ancestors().any(is_member))
        && !SYSTEM.iter().any(|it| target.starts_with(it))
}

/// Resolves `..` in a path whose earlier components are no links.
fn normalise(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::new(), |mut all, part| {
        match part {
            Component::ParentDir => _ = all.pop(),
            part => all.push(part),
        }
        all
    })
}

/// Returns the relative path from the entry `name` of one folder to the top of a sibling folder.
fn to_sibling(name: &Path, sibling: &Path) -> PathBuf {
    name.iter().map(|_| OsStr::new("..")).chain(sibling.file_name()).collect()
}

fn replace_link(files: &Path, name: &Path, target: &Path) -> io::Result<()> {
    // The new link is made outside the files, so that a crash cannot change their hash.
    let new = files.with_extension("link");
    quorate_system::files::ignore_not_found(fs::remove_file(&new))?;
    symlink(target, &new).and_then(|()| fs::rename(&new, files.join(name)))
}

impl LinkedFiles {
    /// Finds what belongs beside `copy`, which is a copy of the files `from`, or those files.
    pub(crate) fn find(copy: &Path, from: &Path) -> io::Result<Self> {
        let mut found = Self::default();
        let from = from.canonicalize()?;
        for name in outward_links(copy)? {
            let stored = Some(folder_of(&from).join(&name))
                .filter(|it| it.exists() && from.join(&name).is_symlink());
            let target = copy.join(&name).canonicalize().ok();
            let is_own = |it: &PathBuf| *it == from.join(&name) || may_copy(it, &from);
            if let Some(root) = stored.or(target.filter(is_own)) {
                found.add_tree(name, root, copy, &from)?;
            }
        }
        Ok(found)
    }

    /// Finds the entries beside a stored version's `files`, and reads nothing else.
    pub(crate) fn find_confined(files: &Path) -> io::Result<Self> {
        let mut found = Self { is_confined: true, ..Self::default() };
        let from = files.canonicalize()?;
        for name in outward_links(files)? {
            let root = folder_of(&from).join(&name);
            if root.canonicalize().is_ok_and(|real| real == root) {
                found.add_tree(name, root, files, &from)?;
            }
        }
        Ok(found)
    }

    /// Like [`Self::find_confined`], with only the hashed entries.
    pub(crate) fn find_hashed(files: &Path) -> io::Result<Self> {
        let mut found = Self::find_confined(files)?;
        let hashed = BTreeSet::from_iter(found.hashed_names().map(|(name, _)| name.to_owned()));
        found.entries.retain(|name, _| hashed.contains(name));
        Ok(found)
    }

    fn add_tree(
        &mut self,
        name: PathBuf,
        root: PathBuf,
        copy: &Path,
        from: &Path,
    ) -> io::Result<()> {
        // Each entry comes with the trees that led to it, the innermost last.
        let mut pending = vec![(name, root.clone(), vec![root])];
        while let Some((name, path, mut trees)) = pending.pop() {
            let metadata = path.symlink_metadata()?;
            let entry = if metadata.is_symlink() {
                let written = path.read_link()?;
                let target = normalise(&path.with_file_name("").join(&written));
                let own =
                    target.strip_prefix(folder_of(from)).or_else(|_| target.strip_prefix(from));
                let is_new = |it: &PathBuf| {
                    !self.is_confined
                        && !trees.iter().any(|tree| tree.starts_with(it))
                        && may_copy(it, from)
                };
                if written.is_relative() && trees.last().is_some_and(|it| target.starts_with(it)) {
                    Entry::Link(written)
                } else if let Ok(own) = own {
                    Entry::Link(to_sibling(&name, copy).join(own))
                } else if let Some(other) = path.canonicalize().ok().filter(is_new) {
                    trees.push(other.clone());
                    pending.push((name, other, trees));
                    continue;
                } else {
                    Entry::Link(target)
                }
            } else if metadata.is_dir() && !path.join("quorate.toml").exists() {
                for entry in fs::read_dir(&path)? {
                    let entry = entry?;
                    pending.push((name.join(entry.file_name()), entry.path(), trees.clone()));
                }
                Entry::Folder
            } else if metadata.is_file() {
                self.bytes += metadata.len();
                Entry::File(path, (metadata.len(), metadata.mtime(), metadata.mtime_nsec()))
            } else {
                continue;
            };
            self.entries.insert(name, entry);
            if self.entries.len() > ENTRIES_MAX || self.bytes > BYTES_MAX {
                let from = from.display();
                let size = BYTES_MAX >> 30;
                return Err(io::Error::other(format!(
                    "{from} links to more than {ENTRIES_MAX} files or {size} GiB"
                )));
            }
        }
        Ok(())
    }

    /// Whether a folder holds a native module that was compiled here, with this machine's paths.
    fn is_compiled(&self, name: &Path) -> bool {
        name.ends_with("build") && self.entries.contains_key(&name.with_file_name("binding.gyp"))
    }

    pub(crate) fn has_compiled_module(&self) -> bool {
        self.entries.keys().any(|name| self.is_compiled(name))
    }

    fn is_hashed(&self, name: &Path, entry: &Entry) -> bool {
        let is_local = |part: &OsStr| {
            UNHASHED.iter().any(|start| part.as_encoded_bytes().starts_with(start.as_bytes()))
        };
        let root = name.ancestors().take_while(|above| self.entries.contains_key(*above)).last();
        let has_hash = match entry {
            Entry::File(..) => true,
            Entry::Link(target) => target.is_relative(),
            Entry::Folder => false,
        };
        has_hash
            && root.is_some_and(|root| root.ends_with("node_modules"))
            && !name.iter().any(is_local)
            && !name.ancestors().any(|above| self.is_compiled(above))
    }

    fn hashed_entries(&self) -> impl Iterator<Item = (&Path, &Entry)> {
        let entries = self.entries.iter().map(|(name, entry)| (name.as_path(), entry));
        entries.filter(|(name, entry)| self.is_hashed(name, entry))
    }

    /// Returns the path of each file and link that the version's hash covers, and a link's target.
    pub(crate) fn hashed_names(&self) -> impl Iterator<Item = (&Path, Option<&Path>)> {
        self.hashed_entries().map(|(name, entry)| match entry {
            Entry::Link(target) => (name, Some(target.as_path())),
            _ => (name, None),
        })
    }

    /// Returns the path, kind and hash of each of those.
    pub(crate) fn hashed(&self) -> impl Iterator<Item = io::Result<(&Path, (char, Digest))>> {
        self.hashed_entries().filter_map(|(name, entry)| {
            let hash = match entry {
                Entry::File(path, _) => hash_entry(path),
                Entry::Link(target) => Ok(('l', sha256(target.as_os_str().as_encoded_bytes()))),
                Entry::Folder => return None,
            };
            Some(hash.map(|hash| (name, hash)))
        })
    }

    /// Returns a value that changes when any original does.
    pub(crate) fn stamp(&self) -> Digest {
        self.entries.iter().fold(Digest::ZERO, |stamp, (name, entry)| {
            sha256(
                match entry {
                    Entry::File(_, facts) => format!("{stamp} {name:?} {facts:?}"),
                    other => format!("{stamp} {name:?} {other:?}"),
                }
                .as_bytes(),
            )
        })
    }

    /// Writes the folder beside `copy`, unless it would be empty.
    pub(crate) fn write(&self, copy: &Path) -> io::Result<()> {
        let folder = folder_of(copy);
        for (name, entry) in &self.entries {
            let to = folder.join(name);
            if !name.parent().is_some_and(|it| self.entries.contains_key(it)) {
                fs::create_dir_all(to.with_file_name(""))?;
            }
            match entry {
                Entry::Folder => fs::create_dir(&to)?,
                Entry::Link(target) => symlink(target, &to)?,
                Entry::File(from, (bytes, ..)) => {
                    copy_entry(from, &to)?;
                    let above =
                        name.parent().filter(|it| it.ends_with("bin")).and_then(Path::parent);
                    let is_venv = |it: &&Path| self.entries.contains_key(&it.join(VENV_MARKER));
                    if let Some(venv) = above.filter(is_venv)
                        && *bytes < 1 << 20
                    {
                        repoint_script(&to, venv)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Removes the original folder from a script of the virtual environment `venv`.
fn repoint_script(path: &Path, venv: &Path) -> io::Result<()> {
    let Ok(text) = fs::read_to_string(path) else { return Ok(()) };
    let is_python = |line: &str| line.contains("/bin/python") && !line.contains("/usr/bin/python");
    let new = match text.split_inclusive('\n').collect::<Vec<_>>()[..] {
        [first, ref rest @ ..] if first.starts_with("#!") && is_python(first) => {
            RELOCATABLE.to_owned() + &rest.concat()
        }
        // This is the form for long paths, and for those with spaces.
        ["#!/bin/sh\n", second, "' '''\n", ref rest @ ..] if is_python(second) => {
            RELOCATABLE.to_owned() + &rest.concat()
        }
        ref lines if path.ends_with("activate") => {
            let own = format!(
                "VIRTUAL_ENV=\"$HOME/../work/\"{}\n",
                quorate_version::quote_for_shell(&venv.to_string_lossy())
            );
            let repoint = |line: &&str| match line.split_once("VIRTUAL_ENV=") {
                Some((start, old)) if old.trim_start_matches(['"', '\'']).starts_with('/') => {
                    format!("{start}{own}")
                }
                _ => (*line).to_owned(),
            };
            lines.iter().map(repoint).collect()
        }
        _ => return Ok(()),
    };
    entries::restore_permissions(path, 0o600);
    fs::write(path, new)
}

/// Points a stored version's links at its own copies. They lead elsewhere if the store has moved.
pub(crate) fn relink(files: &Path) -> io::Result<()> {
    let Ok(folder) = folder_of(files).canonicalize() else { return Ok(()) };
    for name in outward_links(files)? {
        let link = files.join(&name);
        let target = folder.join(&name);
        if target.exists() && link.read_link()? != target {
            replace_link(files, &name, &target)?;
        }
    }
    Ok(())
}

/// Points a version's outward links at the folder beside `final_files`, even if that lacks their
/// target. That is the absolute path which `files` has, or will have.
pub(crate) fn point_at(files: &Path, final_files: &Path) -> io::Result<()> {
    let folder = folder_of(final_files);
    outward_links(files)?.iter().try_for_each(|name| replace_link(files, name, &folder.join(name)))
}

/// Gives a stored version's broken links the targets that they have in a new copy of its files.
pub(crate) fn repair(files: &Path, copy: &Path) -> io::Result<()> {
    for name in outward_links(files)?.iter().filter(|it| !files.join(it).exists()) {
        replace_link(files, name, &copy.join(name).read_link()?)?;
    }
    Ok(())
}

/// Copies a program's files into the folder `to`, and what they link to into a folder beside it.
/// The two can be moved together.
pub fn copy_portably(from: &Path, to: &Path) -> Result<(), FilesError> {
    files::copy_files(from, to)?;
    let copy = || {
        let linked = LinkedFiles::find(to, from)?;
        linked.write(to)?;
        for name in outward_links(to)?.iter().filter(|it| linked.entries.contains_key(*it)) {
            replace_link(to, name, &to_sibling(name, &folder_of(to)).join(name))?;
        }
        Ok(())
    };
    copy().map_err(FilesError::at(from))
}

#[cfg(test)]
mod tests;
