//! Builds a private root for the program. It holds the paths that the program may read, mounted
//! read-only, and the program's folder. Nothing else has a path, so nothing else can be changed or
//! connected to, whatever Landlock covers on this kernel.
//!
//! `/tmp`, `/var/tmp` and `/dev/shm` are private. Landlock gives a folder's rights to everything
//! that is mounted below it, so nothing is mounted there. If the program needs the shared `/tmp/x`,
//! that is mounted at `/.host/tmp/x`, and `/tmp/x` links to it.

use super::{
    SHARED,
    access::AccessList,
    machine_files,
    network::files::{cover_devices, write_fixed},
};
use crate::machine::Machine;
use quorate_version::{layout, rules::user::AGREED_ID};
use rustix::{
    fs::{AtFlags, CWD, Mode, StatVfsMountFlags, StatxFlags, statvfs, statx},
    io::Errno,
    mount::{
        MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind_recursive, mount_change,
        mount_remount, unmount,
    },
    process::{getegid, geteuid, pivot_root, umask},
    thread::{
        CapabilitySet, CapabilitySets, UnshareFlags, capabilities,
        configure_capability_in_ambient_set, set_capabilities,
    },
};
use std::{
    env,
    ffi::{CStr, CString, OsString},
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::{
        ffi::OsStringExt as _,
        fs::{MetadataExt as _, PermissionsExt as _, symlink},
    },
    path::{Path, PathBuf},
};

/// The devices that a program may use. Others would give raw access to disks and memory.
pub(super) const DEVICES: [&str; 6] =
    ["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"];

const DEVICE_LINKS: [(&str, &str); 5] = [
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
    ("/dev/ptmx", "pts/ptmx"),
];

/// The paths of the system's root and of the program's root while the latter is built.
pub(super) const OLD: &str = "/old";
pub(super) const NEW: &str = "/new";

/// The folder in which entries of the shared folders are mounted.
pub(super) const HOST: &str = "/.host";

/// Gives the next child of this process the right to mount, and with `pids` the process id 1.
/// With `maps_user`, both become the agreed user. The child also gets the capabilities `further`.
pub(super) fn prepare(pids: bool, maps_user: bool, further: CapabilitySet) -> io::Result<()> {
    if enter_user_namespace(maps_user)? {
        // Only an ambient capability survives `exec` for a user who is not root.
        let inheritable = CapabilitySet::SYS_ADMIN | further;
        set_capabilities(None, CapabilitySets { inheritable, ..capabilities(None)? })?;
        for capability in inheritable {
            configure_capability_in_ambient_set(capability, true)?;
        }
    }
    if pids { prepare_process_one() } else { Ok(()) }
}

/// Gives this process the right to make other namespaces. Returns whether that took a user
/// namespace. With `maps_user`, it always does, and the process becomes the agreed user.
pub(super) fn enter_user_namespace(maps_user: bool) -> io::Result<bool> {
    if !maps_user && capabilities(None)?.effective.contains(CapabilitySet::SYS_ADMIN) {
        return Ok(false);
    }
    let user = geteuid().as_raw();
    let group = getegid().as_raw();
    unshare(UnshareFlags::NEWUSER).map_err(context("a user namespace"))?;
    let map = |own| format!("{} {own} 1", if maps_user { AGREED_ID } else { own });
    let settings =
        [("setgroups", "deny".to_owned()), ("uid_map", map(user)), ("gid_map", map(group))];
    for (name, text) in settings {
        fs::write(format!("/proc/self/{name}"), text).map_err(context("a user namespace"))?;
    }
    Ok(true)
}

/// Gives the next child of this process the process id 1.
pub(super) fn prepare_process_one() -> io::Result<()> {
    unshare(UnshareFlags::NEWPID).map_err(context("a PID namespace"))
}

/// Gives this process a host name that is equal everywhere, and that resolves without a lookup.
pub(super) fn name_host(own: Option<&str>) -> io::Result<()> {
    unshare(UnshareFlags::NEWUTS).map_err(context("a UTS namespace"))?;
    rustix::system::sethostname(own.unwrap_or("localhost").as_bytes())
        .map_err(context("the host name"))
}

/// Moves this process into a new root. `home` is the program's folder, and a probe has none.
/// It is also mounted at `alias`.
pub(super) fn enter(
    access: &mut AccessList,
    home: Option<&Path>,
    alias: Option<&Path>,
    pids: bool,
) -> io::Result<()> {
    let home = home.map(Path::canonicalize).transpose()?;
    in_new_root(|| build(access, home.as_deref(), alias, pids))
}

/// Moves this process into the root that a function builds at [`NEW`].
pub(super) fn in_new_root(build: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    unshare(UnshareFlags::NEWNS | UnshareFlags::NEWIPC).map_err(context("a mount namespace"))?;
    // The system's mounts and unmounts propagate into this namespace, but ours do not leave it.
    let propagation = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change("/", propagation).map_err(context("a mount namespace"))?;
    // Any folder that always exists will do, because `pivot_root` uncovers it again.
    mount_tmpfs(Path::new("/dev"), c"mode=755")?;
    env::set_current_dir("/dev")?;
    fs::create_dir("old")?;
    pivot_root(".", "old").map_err(context("a new root"))?;
    let mask = umask(Mode::from_raw_mode(0o022));
    build()?;
    umask(mask);
    env::set_current_dir(NEW)?;
    pivot_root(".", ".").map_err(context("a new root"))?;
    unmount(".", UnmountFlags::DETACH)?;
    env::set_current_dir("/")
}

fn build(
    access: &mut AccessList,
    home: Option<&Path>,
    alias: Option<&Path>,
    pids: bool,
) -> io::Result<()> {
    mount_tmpfs(Path::new(NEW), c"mode=755")?;
    let mut writable = vec![below(NEW, Path::new("/dev/pts"))];
    for name in SHARED {
        let target = below(NEW, Path::new(name));
        let on_disk = if name == "/dev/shm" { None } else { home };
        match on_disk {
            // These folders are on disk, where a large file costs no memory.
            Some(home) => {
                let source = below(OLD, &below(layout::private(home), Path::new(name)));
                fs::create_dir_all(&source)?;
                fs::set_permissions(&source, Permissions::from_mode(0o1777))?;
                bind(&source, &target)?;
            }
            None => mount_temporary(&target, access.machine.map(Machine::shared_bytes))?,
        }
        writable.push(target);
    }
    mount_devices()?;
    if let Some((home, alias)) = home.zip(alias) {
        let source = below(OLD, home);
        let target = below(NEW, alias);
        bind(&source, &target)?;
        if layout::agreed(&source).exists() {
            bind(&layout::agreed(&source), &layout::agreed(&target))?;
        }
        writable.push(target);
    }
    // Links come first, because the system's folders may later be mounted over theirs.
    for (path, target) in &access.links {
        link(target, &path_in_new_root(path)?)?;
    }
    let home = if access.root.is_some() { None } else { home };
    let agreed = home.map(layout::agreed);
    let open = access.open.iter().filter(|path| !pids || *path != Path::new("/proc"));
    for path in open.map(PathBuf::as_path).chain(home).chain(agreed.as_deref()) {
        match bind(&below(OLD, path), &path_in_new_root(path)?) {
            // The path was removed after the list was built.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            bound => bound?,
        }
    }
    for (number, (path, text)) in access.replaced.iter().enumerate() {
        let source = PathBuf::from(format!("/text-{number}"));
        write_fixed(&source, text)?;
        bind(&source, &path_in_new_root(path)?)?;
    }
    if let Some((_subnet, position)) = &access.own_network {
        cover_devices(*position)?;
        // Their folder holds only what is mounted there.
        let folders = access.replaced.iter().filter_map(|(path, _text)| path.parent());
        access.open.extend(folders.map(PathBuf::from));
    }
    // One mount holds all of the program's folders, so that it can rename files between them.
    writable.extend(home.map(path_in_new_root).transpose()?);
    if pids {
        mount_proc()?;
    }
    access.machine.into_iter().try_for_each(machine_files::cover)?;
    if let Some(root) = &access.root {
        graft(&below(OLD, root), Path::new("/"), &mut access.open)?;
    }
    make_read_only(Path::new(NEW), &writable)
}

/// Fills a folder of the new root with the entries of a version's root, and adds them to `open`.
/// Whatever is mounted there stays. This comes last, so that no mount follows that root's links.
fn graft(root: &Path, folder: &Path, open: &mut Vec<PathBuf>) -> io::Result<()> {
    let scaffold = fs::metadata(NEW)?.dev();
    for entry in fs::read_dir(below(root, folder))? {
        let entry = entry?;
        let path = folder.join(entry.file_name());
        let kind = entry.file_type()?;
        let target = below(NEW, &path);
        match target.symlink_metadata() {
            _ if path == Path::new("/dev") => {}
            Ok(own) if own.dev() != scaffold => {}
            Ok(own) if own.is_dir() && kind.is_dir() => {
                graft(root, &path, open)?;
                open.push(path);
            }
            Ok(own) if own.is_dir() || kind.is_dir() => {
                return Err(io::Error::other(format!(
                    "{path:?} is a folder only in the root or only on this machine; keep the data \
                     folder and the paths in `open` out of it"
                )));
            }
            Ok(_) => {}
            Err(_) if kind.is_symlink() => symlink(entry.path().read_link()?, target)?,
            Err(_) => {
                bind(&entry.path(), &target)?;
                open.push(path);
            }
        }
    }
    Ok(())
}

pub(super) fn mount_proc() -> io::Result<()> {
    let target = below(NEW, Path::new("/proc"));
    let flags = safe_flags() | MountFlags::NOEXEC;
    fs::create_dir_all(&target)?;
    mount("proc", &target, "proc", flags, None).map_err(context("/proc"))
}

pub(super) fn mount_devices() -> io::Result<()> {
    for device in DEVICES.map(Path::new).into_iter().filter(|path| below(OLD, path).exists()) {
        bind(&below(OLD, device), &below(NEW, device))?;
    }
    for (path, target) in DEVICE_LINKS {
        link(Path::new(target), &below(NEW, Path::new(path)))?;
    }
    let terminals = below(NEW, Path::new("/dev/pts"));
    fs::create_dir_all(&terminals)?;
    // Few programs need terminals, so a failure here does not stop the start.
    let _ = mount("devpts", &terminals, "devpts", MountFlags::NOSUID, c"newinstance,ptmxmode=666");
    Ok(())
}

/// Returns where a path of the system is mounted in the new root. For a path in a shared folder,
/// also creates the link to there.
fn path_in_new_root(path: &Path) -> io::Result<PathBuf> {
    for shared in SHARED.map(Path::new) {
        if let Some(first) = path.strip_prefix(shared).ok().and_then(|rest| rest.iter().next()) {
            let entry = shared.join(first);
            link(&below(HOST, &entry), &below(NEW, &entry))?;
            return Ok(below(NEW, &below(HOST, path)));
        }
    }
    Ok(below(NEW, path))
}

/// Makes the mounts in a folder read-only, except those that are `writable`.
pub(super) fn make_read_only(folder: &Path, writable: &[PathBuf]) -> io::Result<()> {
    let table = fs::read(below(OLD, Path::new("/proc/self/mountinfo")))?;
    for MountLine { id, path, flags } in table.split(|byte| *byte == b'\n').filter_map(parse_mount)
    {
        if !path.starts_with(folder) || writable.contains(&path) || is_covered(id, &path) {
            continue;
        }
        match mount_remount(&path, flags | MountFlags::BIND | MountFlags::RDONLY, "") {
            // The program cannot reach a mount that is covered by another, or closed to its user.
            Ok(()) | Err(Errno::NOENT | Errno::ACCESS | Errno::INVAL) => {}
            Err(error) => return Err(context(&path.to_string_lossy())(error)),
        }
    }
    Ok(())
}

/// Lets nobody execute a file of this mount.
pub(super) fn forbid_execution(path: &Path) -> io::Result<()> {
    let is_read_only = statvfs(path)?.f_flag.contains(StatVfsMountFlags::RDONLY);
    let mut flags = MountFlags::BIND | MountFlags::NOEXEC | safe_flags();
    flags.set(MountFlags::RDONLY, is_read_only);
    mount_remount(path, flags, "").map_err(context(&path.to_string_lossy()))
}

/// Whether a mount's path is known to lead to another mount. A remount would then change that one,
/// whose flags may differ and be locked.
fn is_covered(id: u64, path: &Path) -> bool {
    // These flags trigger no automount, and wait for no file server.
    let flags = AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    statx(CWD, path, flags, StatxFlags::MNT_ID).is_ok_and(|visible| {
        visible.stx_mask & StatxFlags::MNT_ID.bits() != 0 && visible.stx_mnt_id != id
    })
}

/// A line of `mountinfo`.
#[derive(Debug, PartialEq)]
struct MountLine {
    id: u64,
    path: PathBuf,
    /// The flags that a remount must repeat.
    flags: MountFlags,
}

fn parse_mount(line: &[u8]) -> Option<MountLine> {
    let mut columns = line.split(|byte| *byte == b' ');
    let id = str::from_utf8(columns.next()?).ok()?.parse().ok()?;
    let mut escaped = columns.nth(3)?;
    let options = columns.next()?;
    let mut path = Vec::new();
    while let Some((byte, rest)) = escaped.split_first() {
        let digits = if *byte == b'\\' { rest.get(..3) } else { None };
        let code = digits.and_then(|it| u8::from_str_radix(str::from_utf8(it).ok()?, 8).ok());
        path.push(code.unwrap_or(*byte));
        escaped = if code.is_some() { rest.get(3..)? } else { rest };
    }
    let flags = options.split(|byte| *byte == b',').map(|option| match option {
        b"nosuid" => MountFlags::NOSUID,
        b"nodev" => MountFlags::NODEV,
        b"noexec" => MountFlags::NOEXEC,
        b"nosymfollow" => MountFlags::NOSYMFOLLOW,
        _ => MountFlags::empty(),
    });
    Some(MountLine { id, path: OsString::from_vec(path).into(), flags: flags.collect() })
}

pub(super) fn bind(source: &Path, target: &Path) -> io::Result<()> {
    create_mount_point(source, target)?;
    mount_bind_recursive(source, target).map_err(context(&target.to_string_lossy()))
}

pub(super) fn create_mount_point(source: &Path, target: &Path) -> io::Result<()> {
    if source.metadata()?.is_dir() {
        fs::create_dir_all(target)?;
    } else if !target.exists() {
        target.parent().map_or(Ok(()), fs::create_dir_all)?;
        File::create(target)?;
    }
    Ok(())
}

pub(super) fn link(target: &Path, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    match symlink(target, path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

pub(super) fn mount_tmpfs(target: &Path, options: &CStr) -> io::Result<()> {
    fs::create_dir_all(target)?;
    mount("tmpfs", target, "tmpfs", safe_flags(), options).map_err(context("a tmpfs"))
}

/// Mounts a folder for all users' temporary files, which may have a size.
pub(super) fn mount_temporary(target: &Path, bytes: Option<u64>) -> io::Result<()> {
    // By default, the limit on files follows the machine's memory.
    let limits = bytes.map(|bytes| format!(",size={bytes},nr_inodes={}", 1_024 + bytes / 1_024));
    mount_tmpfs(target, &CString::new(format!("mode=1777{}", limits.unwrap_or_default()))?)
}

pub(super) fn safe_flags() -> MountFlags {
    MountFlags::NOSUID | MountFlags::NODEV
}

pub(super) fn below(root: impl AsRef<Path>, path: &Path) -> PathBuf {
    root.as_ref().join(path.strip_prefix("/").unwrap_or(path))
}

pub(super) fn context<E: Into<io::Error>>(what: &str) -> impl Fn(E) -> io::Error {
    move |error| {
        let error = error.into();
        io::Error::new(error.kind(), format!("{what}: {error}"))
    }
}

#[expect(deprecated, reason = "it is unsound only with `UnshareFlags::FILES`, which nobody passes")]
pub(super) fn unshare(flags: UnshareFlags) -> rustix::io::Result<()> {
    rustix::thread::unshare(flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_mount_point_is_read_back_from_its_line() {
        let mut seed = 7_u32;
        for _ in 0..500 {
            let mut next = || {
                seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                b"/a \t\n\\0147\xff"[(seed >> 16) as usize % 11]
            };
            let path: Vec<u8> = (0..12).map(|_| next()).collect();
            let escape = |byte: &u8| match byte {
                b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
                _ => vec![*byte],
            };
            let escaped: Vec<u8> = path.iter().flat_map(escape).collect();
            let line = [b"30 28 0:27 / ", &escaped[..], b" rw,nosuid,nodev - tmpfs t rw"].concat();
            let MountLine { id, path: found, flags } = parse_mount(&line).unwrap();
            assert_eq!(id, 30);
            assert_eq!((found.into_os_string().into_vec(), flags), (path.clone(), safe_flags()));
            assert_eq!(
                parse_mount(&path.split(|byte| *byte == b' ').collect::<Vec<_>>().concat()),
                None
            );
        }
    }
}
