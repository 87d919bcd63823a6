//! Builds the list of paths that a program may read: the system's software and settings, the tools
//! that it needs, and the paths that its operator named. `needs` finds the last two.
//!
//! Landlock can only allow, not deny. So if a listed folder contains a closed path, its other
//! entries are opened one by one, and the ancestors of the closed path stay closed.

mod needs;
#[cfg(test)]
mod tests;

use super::{
    SHARED, Sandbox,
    network::files::{MACHINE_RESOLVER, NAME_SOURCES, of_names},
    seal::{is_socket, take_machine_sockets},
};
use crate::{exceptions::Author, machine::Machine};
use needs::NeededPaths;
use quorate_system::lookup::LINKS_MAX;
use quorate_version::{
    rules::user::USER_FILES,
    subnet::{Position, Subnet},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ffi::OsString,
    fs::{self, File},
    io::{self, Read as _},
    path::{Component, Path, PathBuf},
};

/// The variables that locate installed tools. They are copied from the replica's environment.
pub const INHERITED: &[&str] = &["LD_LIBRARY_PATH", "VIRTUAL_ENV", "JAVA_HOME", "NODE_PATH"];

/// The system's software and settings, and the C library's name services and log socket.
const SYSTEM: &[&str] = &[
    "/bin",
    "/dev/log",
    "/etc",
    "/gnu/store",
    "/lib",
    "/lib32",
    "/lib64",
    "/nix/store",
    "/proc",
    "/run/current-system",
    "/sbin",
    "/snap",
    "/sys",
    "/usr",
    "/var/cache/fontconfig",
    "/var/lib/ca-certificates",
    // These may be links to other places.
    "/etc/localtime",
    "/etc/ssl/certs",
    "/usr/local",
];

/// The services that would tell the C library about the machine's users.
const USER_SERVICES: [&str; 4] =
    ["/run/nscd", "/var/lib/sss/mc", "/var/lib/sss/pipes", "/var/run/nscd"];

/// The usual locations of PostgreSQL's socket. A program may connect to them.
pub const POSTGRES_SOCKETS: [&str; 3] =
    ["/run/postgresql", "/var/run/postgresql", "/tmp/.s.PGSQL.5432"];

/// The usual locations of other database servers' sockets.
const DATABASE_SOCKETS: [&str; 5] =
    ["/run/mysqld", "/var/run/mysqld", "/tmp/mysql.sock", "/run/redis", "/var/run/redis"];

/// The files that mark the folder of a replica or a sequencer.
const CONFIGS: [&str; 2] = ["quorate.toml", "sequencer.toml"];

/// The first bytes of Quorate's keys, logs, snapshots and archives.
const MAGIC: [&[u8]; 4] = [b"quorate-key/", b"quorate-share/", b"quorate-common/", b"QRTE"];

/// The maximum number of files and folders that are opened one by one.
const OPEN_MAX: usize = 20_000;

/// The maximum number of entries below a folder that are searched for Quorate's files.
const SEARCH_MAX: usize = 20_000;

/// The paths that a program may read.
#[derive(Debug, Default)]
pub struct AccessList {
    /// The files and folders, with all links resolved. None is inside another.
    pub(crate) open: Vec<PathBuf>,
    /// The links that lead to those paths from outside, with their targets.
    pub(super) links: BTreeMap<PathBuf, PathBuf>,
    /// The files in which the program finds another text.
    pub(super) replaced: Vec<(PathBuf, String)>,
    /// The network of its own that it reads about, and its position there.
    pub(super) own_network: Option<(Subnet, Position)>,
    /// The machine that it reads about, unless that is the real one.
    pub(super) machine: Option<Machine>,
    /// The version's own root. Its entries join `open` once they are mounted.
    pub(super) root: Option<PathBuf>,
}

impl AccessList {
    /// Builds the list for a program with this command line and these environment variables.
    pub fn of(
        sandbox: &Sandbox,
        line: &str,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> io::Result<Self> {
        let closed: Vec<_> = sandbox.closed.iter().chain([&sandbox.home]).map(resolve).collect();
        let mut access = Self { root: sandbox.root.clone(), ..Self::default() };
        let needs = match sandbox.root {
            Some(_) => NeededPaths {
                installed: ["/proc", "/sys"].map(PathBuf::from).into(),
                ..NeededPaths::default()
            },
            None => access.add_machine(sandbox, NeededPaths::of(sandbox, line, variable)),
        };
        let installed = access.follow_all(needs.installed.into_iter());
        let mut opened = sandbox.exceptions.open.clone();
        if sandbox.behaviour.has_own_network {
            access.add_network(sandbox, &mut opened);
        }
        let named = access.follow_all(needs.named.into_iter().chain(opened));
        // Backups and archives are wherever an operator put them, often in the replica's folder.
        let parents = closed.iter().filter_map(|path| path.parent());
        let mut found: BTreeSet<_> = parents.filter(|it| has_config(it)).map(Into::into).collect();
        // The machine's list of sockets lacks those that a container has bound in a shared folder.
        let is_closed =
            |path: &Path| is_quorate_file(path) || sandbox.is_sealed() && is_socket(path);
        for path in &named {
            if !find_closed(path, is_closed, &mut found) && sandbox.is_sealed() {
                return Err(io::Error::other(format!(
                    "{path:?} is too large to search for sockets; name a smaller folder in the \
                     replica's PATH, in `open` or in the command line"
                )));
            }
        }
        if sandbox.is_sealed() {
            found.extend(take_machine_sockets(&sandbox.home)?.iter().map(resolve));
            let has_services =
                |path: &&PathBuf| path.starts_with("/run") || path.starts_with("/var");
            for path in installed.iter().filter(has_services) {
                find_closed(path, is_closed, &mut found);
            }
        }
        let roots = installed.union(&named);
        let roots = roots.filter(|root| !closed.iter().any(|path| root.starts_with(path)));
        let mut roots: Vec<_> = roots.filter(|root| !is_closed(root)).cloned().collect();
        // A version's own copies are inside the data folder, which is closed.
        if let Some((files, linked)) = sandbox.files.clone().zip(sandbox.linked_files.clone()) {
            for folder in access.follow_all([files, linked].into_iter()) {
                find_closed(&folder, is_closed, &mut found);
                roots.push(folder);
            }
        }
        found.extend(closed);
        if sandbox.behaviour.has_own_network {
            for (path, _text) in &access.replaced {
                roots.retain(|root| root != path);
                access.links.remove(path);
                found.insert(path.clone());
            }
        }
        access.open_except(roots, found)?;
        Ok(access)
    }

    /// Adds what every program without a root gets of the machine.
    fn add_machine(&mut self, sandbox: &Sandbox, mut needs: NeededPaths) -> NeededPaths {
        self.follow(&sandbox.home);
        needs.installed.extend(SYSTEM.iter().map(PathBuf::from));
        if sandbox.author == Author::Operator {
            needs
                .installed
                .extend(POSTGRES_SOCKETS.iter().chain(&DATABASE_SOCKETS).map(PathBuf::from));
        }
        if !sandbox.behaviour.has_own_network {
            needs.installed.extend([MACHINE_RESOLVER, "/etc/resolv.conf"].map(PathBuf::from));
        }
        if sandbox.maps_user() {
            for (path, text) in USER_FILES {
                self.replace(sandbox, &Path::new("/").join(path), text);
            }
        } else {
            needs.installed.extend(USER_SERVICES.map(PathBuf::from));
        }
        needs
    }

    /// Replaces the files that name hosts, even if an operator has `opened` the machine's.
    fn add_network(&mut self, sandbox: &Sandbox, opened: &mut Vec<PathBuf>) {
        self.own_network = sandbox.own_network().cloned();
        let subnet = self.own_network.clone().map(|(subnet, _position)| subnet).unwrap_or_default();
        let sources = (NAME_SOURCES.0, NAME_SOURCES.1.to_owned());
        for (path, text) in of_names(&subnet).into_iter().chain([sources]) {
            opened.retain(|other| other != Path::new(path));
            // An image gets them in its overlay, where it can change them.
            if sandbox.image.is_none() {
                self.replace(sandbox, Path::new(path), &text);
            }
        }
        opened.retain(|path| !resolve(path).starts_with(MACHINE_RESOLVER));
    }

    /// With a network of its own, the file's folder is mounted entry by entry. A mount on the
    /// machine's file would end when that is replaced, as a DHCP client does.
    fn replace(&mut self, sandbox: &Sandbox, path: &Path, text: &str) {
        if self.root.is_some() {
            self.replaced.push((path.into(), text.to_owned()));
        } else if sandbox.behaviour.has_own_network {
            let folder = resolve(path.with_file_name(""));
            self.replaced.push((folder.join(path.file_name().unwrap_or_default()), text.into()));
        } else if path.is_file() {
            self.replaced.push((resolve(path), text.to_owned()));
        }
    }

    /// Whether the program finds the machine's file at this path, which has no links.
    pub fn shows(&self, path: &Path) -> bool {
        self.open.iter().any(|open| path.starts_with(open))
            && self.replaced.iter().all(|(replaced, _text)| replaced != path)
    }

    /// Builds the part of the list that every program gets.
    pub(super) fn of_system() -> io::Result<Self> {
        let mut access = Self::default();
        let roots = access.follow_all(SYSTEM.iter().map(PathBuf::from));
        access.open_except(roots.into_iter().collect(), BTreeSet::new())?;
        Ok(access)
    }

    /// Opens the paths in `pending`, except for the `excluded` paths below them.
    fn open_except(
        &mut self,
        mut pending: Vec<PathBuf>,
        mut excluded: BTreeSet<PathBuf>,
    ) -> io::Result<()> {
        let never: Vec<_> = SHARED.iter().chain(&["/dev"]).map(resolve).collect();
        pending.retain(|root| !never.contains(root));
        excluded.extend(never);
        let ancestors: BTreeSet<_> =
            excluded.iter().flat_map(|it| it.ancestors().skip(1)).collect();
        let mut open = BTreeSet::new();
        while let Some(path) = pending.pop() {
            if open.len() + pending.len() + self.links.len() > OPEN_MAX {
                let at = path.parent().unwrap_or(&path).display();
                return Err(io::Error::other(format!(
                    "more than {OPEN_MAX} files are beside a replica's keys or data; see {at}"
                )));
            }
            if !ancestors.contains(path.as_path()) {
                open.insert(path);
                continue;
            }
            for entry in entries(&path).filter(|entry| !excluded.contains(entry)) {
                match fs::read_link(&entry) {
                    Ok(target) => drop(self.links.insert(entry, target)),
                    Err(_) => pending.push(entry),
                }
            }
        }
        let is_inside =
            |path: &Path| path.ancestors().skip(1).any(|ancestor| open.contains(ancestor));
        self.links.retain(|path, _| !is_inside(path));
        self.open = open.iter().filter(|path| !is_inside(path)).cloned().collect();
        Ok(())
    }

    fn follow_all(&mut self, paths: impl Iterator<Item = PathBuf>) -> BTreeSet<PathBuf> {
        paths.filter_map(|path| self.follow(&path)).collect()
    }

    /// Resolves a path if it exists, and records the links on the way.
    fn follow(&mut self, path: &Path) -> Option<PathBuf> {
        let resolved = path.canonicalize().ok()?;
        let mut path = path.to_owned();
        for _ in 0..LINKS_MAX {
            let Some((link, target, rest)) = first_link(&path) else { break };
            path = link.with_file_name("").join(&target).join(&rest);
            let is_shared = SHARED.iter().any(|folder| link == Path::new(folder));
            let inside = if is_shared { rest.iter().next() } else { None };
            match inside {
                // The program's private folder replaces this link.
                Some(next) => self.links.insert(link.join(next), resolve(&link).join(next)),
                None => self.links.insert(link, target),
            };
        }
        Some(resolved)
    }
}

/// Returns the first link in an absolute path, its target, and the rest of the path.
fn first_link(path: &Path) -> Option<(PathBuf, PathBuf, PathBuf)> {
    let mut walked = PathBuf::new();
    let mut rest = path.components();
    while let Some(component) = rest.next() {
        match component {
            Component::ParentDir => drop(walked.pop()),
            component => walked.push(component),
        }
        if let Ok(target) = fs::read_link(&walked) {
            return Some((walked, target, rest.collect()));
        }
    }
    None
}

/// Finds replicas and closed files below a folder, breadth first. Returns whether it saw all.
fn find_closed(
    folder: &Path,
    is_closed: impl Fn(&Path) -> bool,
    found: &mut BTreeSet<PathBuf>,
) -> bool {
    let mut folders = VecDeque::from([folder.to_owned()]);
    let mut seen = 0;
    while let Some(folder) = folders.pop_front() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            seen += 1;
            if seen > SEARCH_MAX {
                return false;
            }
            let path = entry.path();
            let is_folder = entry.file_type().is_ok_and(|it| it.is_dir());
            if is_folder && has_config(&path) || is_closed(&path) {
                found.insert(path);
            } else if is_folder && !needs::is_packages(&path) && path != Path::new("/proc") {
                folders.push_back(path);
            }
        }
    }
    true
}

fn has_config(folder: &Path) -> bool {
    CONFIGS.iter().any(|name| folder.join(name).exists())
}

/// Returns whether this is one of Quorate's keys, or one of its files with requests or state.
fn is_quorate_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_candidate = name.ends_with(".key")
        || ["log-", "snapshot", "wal"].iter().any(|start| name.starts_with(start));
    is_candidate && MAGIC.iter().any(|magic| read_prefix(path, 16).starts_with(magic))
}

/// Returns the first bytes of a regular file, and no bytes for anything else.
fn read_prefix(path: &Path, bytes_max: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    if path.is_file() {
        // If this process cannot read the file, the program cannot either.
        let _ = File::open(path).and_then(|file| file.take(bytes_max).read_to_end(&mut bytes));
    }
    bytes
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|it| it.path()).take(OPEN_MAX + 1)
}

/// Resolves the links in a path. Its last components need not exist yet.
pub fn resolve(path: impl AsRef<Path>) -> PathBuf {
    let path = path.as_ref();
    let resolved = path.ancestors().find_map(|ancestor| {
        let resolved = ancestor.canonicalize().ok()?;
        let rest = path.strip_prefix(ancestor).ok()?;
        Some(resolved.iter().chain(rest).collect())
    });
    resolved.unwrap_or_else(|| path.to_owned())
}
