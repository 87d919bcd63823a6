//! Resolves a path as a thread does, and checks that it may search each folder on the way.
//!
//! The kernel would resolve an absolute link in the tracer's root, and `/proc/self` as the tracer.
//! So it only gets paths that must stay inside, and all others are followed name by name.

use super::{
    SEARCH,
    nodes::{Described, FileSystem, HANDLE, Node, Nodes, Refusal},
};
use crate::tracer::thread::Thread;
use quorate_inodes::{Actor, Locked, Rights};
use quorate_system::lookup::LINKS_MAX;
use rustix::{
    fs::{FileType, Mode, OFlags, ResolveFlags, openat, openat2, readlinkat},
    io::Errno,
};
use std::{collections::HashMap, os::unix::ffi::OsStrExt as _, path::Path};

const WAYS_MAX: usize = 10_000;

/// Whether a link at the end of a path is followed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Follow {
    Always,
    /// Only if the path ends with a slash.
    ToFolder,
    /// The call changes that name.
    Never,
}

/// How a call names a file.
#[derive(Clone, Debug)]
pub(super) struct Named {
    /// The descriptor at which a relative path begins.
    pub(super) start: i32,
    /// If it is empty, that descriptor is the file.
    pub(super) path: Vec<u8>,
    pub(super) follow: Follow,
}

/// Where a path leads.
pub(super) struct Target {
    /// A descriptor has no folder.
    pub(super) folder: Option<Node>,
    pub(super) name: Vec<u8>,
    /// `None` if the folder lacks that name.
    pub(super) node: Option<Node>,
    /// Whether the thread may not search a folder on the way.
    pub(super) is_barred: bool,
}

/// Remembers the folders on a path that not everybody may search.
#[derive(Default)]
pub(super) struct Ways {
    /// They hold while the table has this count for its folders.
    generation: u64,
    known: HashMap<Way, Vec<Rights>>,
}

/// The places of a first and a last folder, and the path between those.
type Way = ([(u64, u64); 2], Vec<u8>);

/// What one look-up has passed so far.
#[derive(Default)]
struct Passed {
    closed: Vec<Rights>,
    links: usize,
}

/// All that one thread needs to find its files.
pub(super) struct Walker<'a, 'table> {
    pub(super) thread: Thread,
    pub(super) actor: Actor,
    pub(super) nodes: &'a mut Nodes,
    pub(super) table: &'a mut Locked<'table>,
    pub(super) ways: &'a mut Ways,
}

impl Walker<'_, '_> {
    pub(super) fn describe(&mut self, node: &Node) -> Result<Option<Described>, Refusal> {
        Ok(self.nodes.describe(self.table, node)?)
    }

    /// Finds a file of the container's own by its absolute path, whoever may search for it.
    pub(super) fn find_own(&mut self, path: &Path) -> Result<Described, Refusal> {
        let root = self.nodes.root.clone();
        let path = path.as_os_str().as_bytes();
        let target = self.walk(root, path, Follow::Never, &mut Passed::default())?;
        self.describe(&target.node.ok_or(Refusal::Passes)?)?.ok_or(Refusal::Passes)
    }

    pub(super) fn find(&mut self, named: &Named) -> Result<Target, Refusal> {
        let start = match named.start {
            _ if named.path.starts_with(b"/") => self.root()?,
            libc::AT_FDCWD => self.nodes.open_link(&self.thread.entry("cwd"))?,
            descriptor => match self.nodes.open_link(&self.thread.descriptor(descriptor as u64)) {
                Err(Refusal::Fails(Errno::NOENT)) => return Err(Refusal::Fails(Errno::BADF)),
                opened => opened?,
            },
        };
        if named.path.is_empty() {
            return Ok(Target {
                folder: None,
                name: Vec::new(),
                node: Some(start),
                is_barred: false,
            });
        }
        let mut passed = Passed::default();
        let target = self.walk(start, &named.path, named.follow, &mut passed)?;
        let is_barred =
            passed.closed.iter().any(|folder| self.actor.check(folder, SEARCH).is_err());
        Ok(Target { is_barred, ..target })
    }

    fn root(&mut self) -> Result<Node, Refusal> {
        if self.nodes.has_other_roots {
            return self.nodes.open_link(&self.thread.entry("root"));
        }
        Ok(self.nodes.root.clone())
    }

    /// `start` is the thread's root if the path is absolute.
    fn walk(
        &mut self,
        start: Node,
        path: &[u8],
        follow: Follow,
        passed: &mut Passed,
    ) -> Result<Target, Refusal> {
        let end = path.iter().rposition(|byte| *byte != b'/').map_or(0, |last| last + 1);
        let wants_folder = end < path.len() && follow != Follow::Never;
        let split = path[..end].iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
        let name = if end == 0 { b"." } else { &path[split..end] };
        let folder = self.enter(start, &path[..split], passed)?;
        let mut target = match self.open_entry(&folder, name) {
            Ok(link) if is_link(&link) && (follow == Follow::Always || wants_folder) => {
                self.follow(folder, name, &link, passed)?
            }
            Ok(node) => Target::at(folder, name, Some(node)),
            Err(Refusal::Fails(Errno::NOENT)) => Target::at(folder, name, None),
            Err(refusal) => return Err(refusal),
        };
        if wants_folder && target.node.take_if(|node| !node.is_folder()).is_some() {
            return Err(Refusal::Fails(Errno::NOTDIR));
        }
        Ok(target)
    }

    fn open_entry(&mut self, folder: &Node, name: &[u8]) -> Result<Node, Refusal> {
        if name == b".."
            && [self.nodes.root.place(), self.root()?.place()].contains(&folder.place())
        {
            return folder.refreshed();
        }
        self.nodes.open_entry(folder, name)
    }

    fn follow(
        &mut self,
        folder: Node,
        name: &[u8],
        link: &Node,
        passed: &mut Passed,
    ) -> Result<Target, Refusal> {
        passed.links += 1;
        if passed.links > LINKS_MAX {
            return Err(Refusal::Fails(Errno::LOOP));
        }
        let is_in_proc = link.mount.file_system == FileSystem::Proc;
        let path = match name {
            b"self" | b"thread-self" if is_in_proc => {
                self.own_folder(name).ok_or(Refusal::Passes)?
            }
            _ if is_in_proc && names_open_file(&folder, name) => {
                let node = self.nodes.hold(openat(&folder.handle, name, HANDLE, Mode::empty()))?;
                return Ok(Target::at(folder, name, Some(node)));
            }
            _ => readlinkat(&link.handle, "", Vec::new()).map_err(Refusal::of_lookup)?.into_bytes(),
        };
        let start = if path.starts_with(b"/") { self.root()? } else { folder };
        self.walk(start, &path, Follow::Always, passed)
    }

    /// Returns what `/proc/self` or `/proc/thread-self` leads to.
    fn own_folder(&self, name: &[u8]) -> Option<Vec<u8>> {
        let status = self.thread.status();
        let [process, thread] = ["NStgid:", "NSpid:"].map(|label| status.numbers(label).pop());
        let task = if name == b"self" { String::new() } else { format!("/task/{}", thread?) };
        Some(format!("{}{task}", process?).into_bytes())
    }

    /// Returns the folder at the end of a way, which is empty or ends with a slash.
    fn enter(&mut self, start: Node, way: &[u8], passed: &mut Passed) -> Result<Node, Refusal> {
        if !start.is_folder() {
            return Err(Refusal::Fails(Errno::NOTDIR));
        }
        let inside =
            if way.starts_with(b"/") { ResolveFlags::IN_ROOT } else { ResolveFlags::BENEATH };
        let resolve = inside | ResolveFlags::NO_MAGICLINKS;
        let found = if way.is_empty() {
            Some(start.clone())
        } else {
            let flags = HANDLE | OFlags::DIRECTORY;
            self.nodes.hold(openat2(&start.handle, way, flags, Mode::empty(), resolve)).ok()
        };
        let Some(folder) = found else { return self.enter_slowly(start, way, passed) };
        if self.actor.searches_all() {
            return Ok(folder);
        }
        if self.ways.generation != self.table.folders() || self.ways.known.len() >= WAYS_MAX {
            *self.ways = Ways { generation: self.table.folders(), known: HashMap::new() };
        }
        let key = ([start.place(), folder.place()], way.to_vec());
        if let Some(closed) = self.ways.known.get(&key) {
            passed.closed.extend(closed);
            return Ok(folder);
        }
        let earlier = passed.closed.len();
        let folder = self.enter_slowly(start, way, passed)?;
        self.ways.known.insert(key, passed.closed[earlier..].to_vec());
        Ok(folder)
    }

    fn enter_slowly(
        &mut self,
        start: Node,
        way: &[u8],
        passed: &mut Passed,
    ) -> Result<Node, Refusal> {
        let mut folder = start;
        for name in way.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            let target = self.walk(folder, name, Follow::Always, passed)?;
            folder = target.node.ok_or(Refusal::Fails(Errno::NOENT))?;
        }
        if !folder.is_folder() {
            return Err(Refusal::Fails(Errno::NOTDIR));
        }
        if !self.actor.searches_all()
            && let Some(last) = self.describe(&folder)?
            && !last.row.rights.is_searchable()
        {
            passed.closed.push(last.row.rights);
        }
        Ok(folder)
    }
}

impl Target {
    fn at(folder: Node, name: &[u8], node: Option<Node>) -> Self {
        Self { folder: Some(folder), name: name.to_vec(), node, is_barred: false }
    }
}

fn is_link(node: &Node) -> bool {
    node.real.kind() == FileType::Symlink
}

/// Whether a link of `/proc` leads to a process's file, and not to a path.
fn names_open_file(folder: &Node, name: &[u8]) -> bool {
    let resolve = ResolveFlags::NO_MAGICLINKS;
    openat2(&folder.handle, name, HANDLE, Mode::empty(), resolve).err() == Some(Errno::LOOP)
}
