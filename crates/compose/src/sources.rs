//! Reads the files that services mount. All operators learn them, so each lies in the folder of the
//! first Compose file, also behind its links, and is no key of a member.

use quorate_system::files::read_limited;
use quorate_version::{Bundle, FileTree};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::PermissionsExt as _,
    path::{Component, Path, PathBuf},
};

/// Only a folder with a member's keys has one of these.
const KEY_FILES: [&str; 3] = ["vote.key", "seal.key", "common.key"];

/// A bundle takes four bytes for three of a file.
const BYTES_MAX: u64 = Bundle::BYTES_MAX as u64 / 4 * 3;

/// The folder of the first Compose file, from which all relative paths start.
#[derive(Debug)]
pub(crate) struct ProjectFolder {
    /// As the user has named it.
    written: PathBuf,
    absolute: PathBuf,
    real: PathBuf,
    home: PathBuf,
    pub(crate) project_name: String,
}

/// What is at a path.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Content {
    Nothing,
    /// A folder, with at most the placeholders of Git.
    Empty,
    Folder,
    /// A file, or anything else.
    File,
}

fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if plain.file_name().is_some() => _ = plain.pop(),
            other => plain.push(other),
        }
    }
    plain
}

/// Returns a path as messages show it.
pub(crate) fn shown(path: &Path) -> String {
    let is_inside = matches!(path.components().next(), None | Some(Component::Normal(_)));
    let prefix = if is_inside && !path.starts_with("~") { "./" } else { "" };
    format!("{prefix}{}", path.display()).replace(char::is_control, "?")
}

/// Returns a project's name as Docker writes it.
pub(crate) fn plain_project_name(name: &str) -> String {
    let is_kept = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
    let kept = name.replace(|letter| !is_kept(letter), "");
    kept.trim_start_matches(['-', '_']).to_ascii_lowercase()
}

impl ProjectFolder {
    pub(crate) fn of(first: &Path, home: Option<&String>, name: Option<&str>) -> Self {
        let written = first.parent().unwrap_or(Path::new("")).to_owned();
        let absolute = without_dots(&std::path::absolute(written.join(".")).unwrap_or_default());
        let name = name.or_else(|| absolute.file_name()?.to_str()).unwrap_or_default();
        let project_name = plain_project_name(name);
        let real = absolute.canonicalize().unwrap_or_else(|_| absolute.clone());
        Self {
            written,
            absolute,
            real,
            home: home.map(Into::into).unwrap_or_default(),
            project_name,
        }
    }

    /// Returns the one form of a written path. That of a path inside this folder is relative.
    pub(crate) fn normalise(&self, written: &str) -> PathBuf {
        let path = without_dots(Path::new(written));
        let inside = path.strip_prefix(&self.absolute).or_else(|_| path.strip_prefix(&self.real));
        inside.map(Path::to_owned).unwrap_or(path)
    }

    /// Returns where such a path leads.
    pub(crate) fn path_of(&self, path: &Path) -> PathBuf {
        match path.strip_prefix("~") {
            Ok(rest) => self.home.join(rest),
            Err(_) if self.written.as_os_str().is_empty() => Path::new(".").join(path),
            Err(_) => self.written.join(path),
        }
    }

    pub(crate) fn content(&self, path: &Path) -> Content {
        let path = self.path_of(path);
        let is_placeholder = |entry: std::io::Result<fs::DirEntry>| {
            entry.is_ok_and(|entry| entry.file_name().as_encoded_bytes().starts_with(b".git"))
        };
        match fs::read_dir(&path).map(|mut entries| entries.all(is_placeholder)) {
            Ok(true) => Content::Empty,
            _ if path.is_dir() => Content::Folder,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Content::Nothing,
            _ => Content::File,
        }
    }

    /// Returns a path without links, if the other operators may learn what is there.
    pub(crate) fn check_inside(&self, path: &Path) -> Result<PathBuf, String> {
        let name = shown(path);
        let real = self.path_of(path).canonicalize().map_err(|error| format!("{name}: {error}"))?;
        if !real.starts_with(&self.real) {
            return Err(format!(
                "{name} lies outside the folder of the first Compose file, and all operators \
                 would learn it; copy it into that folder, or do without it"
            ));
        }
        if !real.is_dir() && !real.is_file() {
            return Err(format!("{name} is no file and no folder; remove this mount"));
        }
        if real.is_file() && KEY_FILES.iter().any(|key| real.with_file_name(key).exists()) {
            return Err(format!("{name} lies among a member's keys; keep those in another folder"));
        }
        Ok(real)
    }
}

/// The mounted files so far. Equal ones are kept once.
pub(crate) struct MountedFiles<'a> {
    folder: &'a ProjectFolder,
    pub(crate) trees: Vec<FileTree>,
    positions: BTreeMap<PathBuf, Result<usize, String>>,
    bytes_left: u64,
    entries_left: usize,
}

impl<'a> MountedFiles<'a> {
    pub(crate) fn new(folder: &'a ProjectFolder) -> Self {
        Self {
            folder,
            trees: Vec::new(),
            positions: BTreeMap::new(),
            bytes_left: BYTES_MAX,
            entries_left: Bundle::ENTRIES_MAX,
        }
    }

    /// Returns the tree's position.
    pub(crate) fn add(&mut self, tree: FileTree) -> usize {
        self.trees.iter().position(|known| *known == tree).unwrap_or_else(|| {
            self.trees.push(tree);
            self.trees.len() - 1
        })
    }

    /// Like [`Self::add`], for what is at a path.
    pub(crate) fn add_path(&mut self, path: &Path) -> Result<usize, String> {
        if let Some(known) = self.positions.get(path) {
            return known.clone();
        }
        let added = self.read(path, 0).map(|tree| self.add(tree));
        self.positions.insert(path.to_owned(), added.clone());
        added
    }

    fn read(&mut self, path: &Path, depth: usize) -> Result<FileTree, String> {
        let real = self.folder.check_inside(path)?;
        let at_path = |error| format!("{}: {error}", shown(path));
        let too_large = || {
            format!(
                "with {}, the mounted files exceed {} MiB, {} entries or a depth of {}; build \
                 them into an image",
                shown(path),
                BYTES_MAX >> 20,
                Bundle::ENTRIES_MAX,
                Bundle::DEPTH_MAX
            )
        };
        let about = real.metadata().map_err(at_path)?;
        let bytes = if about.is_file() { about.len() } else { 0 };
        if self.entries_left == 0 || bytes > self.bytes_left || depth > Bundle::DEPTH_MAX {
            return Err(too_large());
        }
        self.entries_left -= 1;
        self.bytes_left -= bytes;
        if about.is_file() {
            let read = File::open(real).and_then(|file| read_limited(file, bytes));
            let is_program = about.permissions().mode() & 0o100 != 0;
            return read
                .map(if is_program { FileTree::Program } else { FileTree::File })
                .map_err(at_path);
        }
        let mut entries = BTreeMap::new();
        for entry in fs::read_dir(real).map_err(at_path)? {
            let name = entry.map_err(at_path)?.file_name().into_string();
            let name = name.map_err(|_| format!("a name in {} is not UTF-8", shown(path)))?;
            // Two clones of one commit differ there.
            if name != ".git" {
                entries.insert(name.clone(), self.read(&path.join(name), depth + 1)?);
            }
        }
        Ok(FileTree::Folder(entries))
    }
}
