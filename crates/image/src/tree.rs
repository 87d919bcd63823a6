//! Holds the entries of a root as a tree, and writes that into a folder.
//!
//! The whole tree is checked before anything is written. Each entry's parent is a folder, so
//! nothing is written through a link. Links are never resolved on the machine.

use super::{
    entries::{Content, Entries, Entry, check_count, damaged, refuse},
    stream::Section,
};
use quorate_inodes::{FileCapabilities, ImageFiles, ListedFile, Nanos, Rights, number_of};
use quorate_system::{
    entries::{make_pipe, set_exact_time},
    lookup::{Found, Lookup},
};
use quorate_version::{owners::ImageOwners, rules::user::Owner};
use rustix::fs::FileType;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    io::{self, Read as _, Seek as _, SeekFrom},
    ops::Bound,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

/// The effort of one lookup besides its path's length, and the most effort for an image. The
/// largest usual one needs a third of that.
const LOOKUP_EFFORT: usize = 32;
const EFFORT_MAX: usize = 1 << 30;

#[derive(Clone, Debug, Eq, PartialEq)]
enum Kind {
    Folder,
    /// Entries with the same bytes of the archive are hard links.
    File {
        offset: u64,
        length: u64,
    },
    Link(PathBuf),
    Generated(Vec<u8>),
    Pipe,
}

#[derive(Clone, Debug)]
struct Node {
    kind: Kind,
    mode: u32,
    time: i64,
    owner: Owner,
    capabilities: FileCapabilities,
}

const FOLDER: Node = Node {
    kind: Kind::Folder,
    mode: 0o755,
    time: 0,
    owner: Owner { user: 0, group: 0 },
    capabilities: FileCapabilities { permitted: 0, inheritable: 0, is_effective: false },
};

/// Entries by their relative paths. A folder comes directly before its entries.
#[derive(Debug)]
pub(crate) struct Tree {
    nodes: BTreeMap<PathBuf, Node>,
    /// About how many bytes of paths were looked up.
    effort: AtomicUsize,
    has_pipes: bool,
    /// The devices and pipes that were left out.
    dropped: BTreeSet<PathBuf>,
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            nodes: [(PathBuf::new(), FOLDER)].into(),
            effort: AtomicUsize::new(0),
            has_pipes: false,
            dropped: BTreeSet::new(),
        }
    }
}

impl Lookup for Tree {
    fn find(&self, path: &Path) -> Found {
        self.note_lookup(path);
        match self.nodes.get(path).map(|node| &node.kind) {
            None => Found::Nothing,
            Some(Kind::Folder) => Found::Folder,
            Some(Kind::Link(target)) => Found::Link(target.clone()),
            Some(Kind::File { .. } | Kind::Generated(_) | Kind::Pipe) => Found::File,
        }
    }
}

impl Tree {
    /// Returns an empty tree that keeps named pipes.
    pub(crate) fn with_pipes() -> Self {
        Self { has_pipes: true, ..Self::default() }
    }

    /// Returns the tree of one plain archive.
    pub(crate) fn of(entries: Entries) -> io::Result<Self> {
        let mut tree = Self::default();
        entries.all.into_iter().try_for_each(|entry| tree.add(entry))?;
        Ok(tree)
    }

    /// Adds an entry with its folders. A later file replaces an earlier one.
    pub(crate) fn add(
        &mut self,
        Entry { path, content, mode, time, owner, capabilities }: Entry,
    ) -> io::Result<()> {
        let kind = match content {
            Content::Folder => Kind::Folder,
            Content::File { offset, length } => Kind::File { offset, length },
            Content::Link(target) => Kind::Link(target),
            Content::HardLink(target) => match self.nodes.get(&target) {
                Some(first) if first.kind != Kind::Folder => first.kind.clone(),
                None if self.dropped.contains(&target) => return self.leave_out(path),
                _ => return refuse(format!("its hard link {path:?} leads to none of its files")),
            },
            Content::Pipe if self.has_pipes => Kind::Pipe,
            Content::Pipe | Content::Special => return self.leave_out(path),
        };
        self.insert(path, Node { kind, mode, time, owner, capabilities })
    }

    fn leave_out(&mut self, path: PathBuf) -> io::Result<()> {
        // A hard link to a later one is then refused.
        if check_count(self.dropped.len()).is_ok() {
            self.dropped.insert(path);
        }
        Ok(())
    }

    fn note_lookup(&self, path: &Path) {
        self.effort.fetch_add(LOOKUP_EFFORT + path.as_os_str().len(), Relaxed);
    }

    /// Refuses layers that repeat entries or chain links, so that a small file would take hours.
    pub(crate) fn check_effort(&self) -> io::Result<()> {
        if self.effort.load(Relaxed) > EFFORT_MAX {
            return refuse("its layers have too many entries and links; merge them into one");
        }
        Ok(())
    }

    /// Adds a file with this text.
    pub(crate) fn generate(&mut self, path: PathBuf, text: impl Into<Vec<u8>>) -> io::Result<()> {
        self.insert(path, Node { kind: Kind::Generated(text.into()), mode: 0o644, ..FOLDER })
    }

    pub(crate) fn add_folder(&mut self, path: PathBuf) -> io::Result<()> {
        self.insert(path, FOLDER)
    }

    /// Adds a folder in which every user may have files.
    pub(crate) fn add_temporary_folder(&mut self, path: PathBuf) -> io::Result<()> {
        self.insert(path, Node { mode: 0o1777, ..FOLDER })
    }

    fn insert(&mut self, path: PathBuf, node: Node) -> io::Result<()> {
        for parent in path.ancestors().skip(1) {
            self.note_lookup(parent);
            match self.nodes.get(parent) {
                Some(Node { kind: Kind::Folder, .. }) => break,
                Some(_) => {
                    return refuse(format!("its entry {path:?} lies below a link or a file"));
                }
                None => _ = self.nodes.insert(parent.to_owned(), FOLDER),
            }
        }
        let is_folder = |node: &Node| node.kind == Kind::Folder;
        if self.nodes.get(&path).is_some_and(|earlier| is_folder(earlier) != is_folder(&node)) {
            return refuse(format!("it has {path:?} both as a folder and as a file or link"));
        }
        self.nodes.insert(path, node);
        check_count(self.nodes.len())
    }

    /// Returns everything below a folder.
    pub(crate) fn below(&self, folder: &Path) -> impl Iterator<Item = &PathBuf> {
        let later = self.nodes.range::<Path, _>((Bound::Excluded(folder), Bound::Unbounded));
        later.map(|(path, _)| path).take_while(move |path| path.starts_with(folder))
    }

    /// Removes everything below a folder.
    pub(crate) fn empty(&mut self, folder: &Path) {
        for path in Vec::from_iter(self.below(folder).cloned()) {
            self.nodes.remove(&path);
        }
    }

    /// Removes an entry with everything below it. The top folder stays.
    pub(crate) fn remove(&mut self, path: &Path) {
        if path.parent().is_some() {
            self.empty(path);
            self.nodes.remove(path);
        }
    }

    /// Returns the bytes that a path leads to in the archive, if it leads to a file.
    pub(crate) fn open(&self, archive: &File, path: &Path) -> io::Result<Option<Section>> {
        match self.nodes.get(&self.resolve(path)?).map(|node| &node.kind) {
            Some(Kind::File { offset, length }) => {
                Ok(Some(Section::new(archive.try_clone()?, *offset, *length)))
            }
            _ => Ok(None),
        }
    }

    pub(crate) fn owners(&self) -> ImageOwners {
        let mut owners = ImageOwners::default();
        for (path, node) in &self.nodes {
            owners.add(path, node.owner, matches!(node.kind, Kind::File { .. }));
        }
        owners
    }

    /// Whether a file gives other ids or capabilities to the process that executes it.
    pub(crate) fn raises_rights(&self) -> bool {
        self.list().all().any(|(_path, file)| file.rights.raises_rights())
    }

    /// Returns all that a container sees of its entries. Hard links follow their first name.
    pub(crate) fn list(&self) -> ImageFiles {
        let mut linked = BTreeMap::new();
        let mut all = Vec::new();
        for (path, node) in &self.nodes {
            // A container's runtime supplies these two, whatever the image says.
            let supplied = match path.to_str() {
                Some("") => Some(0o755),
                Some("etc/resolv.conf") => Some(0o644),
                _ => None,
            };
            let (kind, mode) = match node.kind {
                Kind::Folder => (FileType::Directory, node.mode),
                Kind::File { .. } | Kind::Generated(_) => (FileType::RegularFile, node.mode),
                Kind::Link(_) => (FileType::Symlink, 0o777),
                Kind::Pipe => (FileType::Fifo, node.mode),
            };
            let mode = kind.as_raw_mode() | supplied.unwrap_or(mode) & 0o7777;
            let owner = if supplied.is_some() { Owner::default() } else { node.owner };
            let mut file = ListedFile {
                rights: Rights { owner: Some(owner), mode, capabilities: node.capabilities },
                number: number_of(Path::new("/").join(path).as_os_str().as_encoded_bytes()),
                time: Nanos::of(node.time, 0),
            };
            if let Kind::File { offset, .. } = node.kind {
                file = *linked.entry(offset).or_insert(file);
            }
            all.push((path.as_path(), file));
        }
        ImageFiles::of(all)
    }

    /// Creates the folder `to`. Entries keep their times, which Python's compiled files depend on.
    pub(crate) fn write(&self, mut archive: &File, to: &Path) -> io::Result<()> {
        let mut written = BTreeMap::new();
        for (name, node) in &self.nodes {
            let path = to.join(name);
            match &node.kind {
                Kind::Folder => fs::create_dir(path)?,
                Kind::Link(target) => symlink(target, path)?,
                Kind::Pipe => make_pipe(&path)?,
                Kind::Generated(text) => {
                    _ = io::copy(&mut text.as_slice(), &mut File::create_new(path)?)?
                }
                Kind::File { offset, length } => {
                    if let Some(earlier) = written.insert(offset, name) {
                        fs::hard_link(to.join(earlier), path)?;
                        continue;
                    }
                    archive.seek(SeekFrom::Start(*offset))?;
                    let copied = io::copy(&mut archive.take(*length), &mut File::create_new(path)?);
                    if copied? != *length {
                        return Err(damaged());
                    }
                }
            }
        }
        for (name, Node { kind, mode, time, .. }) in &self.nodes {
            // The owner must be able to read and to remove everything.
            let path = to.join(name);
            let owner = if *kind == Kind::Folder { 0o700 } else { 0o400 };
            if !matches!(kind, Kind::Link(_)) {
                fs::set_permissions(&path, Permissions::from_mode(mode & 0o755 | owner))?;
            }
            set_exact_time(&path, (*time, 0))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_is_refused_once_its_lookups_exceed_the_effort() {
        let folder = || Entry {
            path: "a/b".into(),
            content: Content::Folder,
            mode: 0,
            time: 0,
            owner: Owner::default(),
            capabilities: FileCapabilities::default(),
        };
        let results = [1, 100].map(|count| {
            let mut tree = Tree { effort: AtomicUsize::new(EFFORT_MAX - 1_000), ..Tree::default() };
            crate::layers::apply(&mut tree, (0..count).map(|_| folder()).collect(), 0).is_ok()
        });
        assert_eq!(results, [true, false]);
    }
}
