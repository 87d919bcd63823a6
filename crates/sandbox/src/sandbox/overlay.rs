//! Builds the root of an image: an overlay whose changes end with the process.
//!
//! Landlock lets the program write everywhere in it, and that right covers all mounts below. So
//! only read-only mounts protect the machine's files, and the replica's own files in the program's
//! folder are not mounted at all. The machine stays reachable while this root is built. So each
//! mount point is resolved inside the image, and is created before the machine's files are mounted.

use super::{
    access::AccessList,
    machine_files,
    mounts::{self, NEW, OLD, below, bind, context, mount_tmpfs},
    network::files::{cover_devices, of_names, write_fixed},
    services,
};
use crate::{machine::Machine, preload};
use quorate_system::{entries, files::ignore_not_found, lookup::Lookup as _};
use quorate_version::{
    Behaviour, FURTHER_FOLDER,
    image_parts::ImageFolders,
    layout,
    rules::{
        mechanism::{AGREED_HOME, REAPER_PATH},
        user::Owner,
    },
    subnet::Subnet,
};
use rustix::{
    mount::{MountPropagationFlags, mount, mount_change},
    thread::CapabilitySet,
};
use std::{
    fs::{self, Permissions},
    io::{self},
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::Command,
    time::SystemTime,
};

/// An overlay works with the rights of its creator, who must enter a folder without any mode.
pub(super) const CAPABILITY: CapabilitySet = CapabilitySet::DAC_OVERRIDE;

/// The kernel's defaults for `index` and `xino` differ between machines. Without `userxattr`, a
/// deleted folder cannot be created again. `volatile` saves a sync at each stop.
const OPTIONS: &std::ffi::CStr = c"lowerdir=/image,upperdir=/private/changes,\
    workdir=/private/overlay,userxattr,index=off,xino=off,volatile";

const REMEDY: &str = "an image needs Linux 5.11 with overlayfs, and a data folder on a local file \
    system that is no overlay itself; the mount failed";

/// glibc's loader reads it, whatever the variables say. It loads no library twice.
const LOADER_LIST: &str = "/etc/ld.so.preload";

const REAPER: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/reaper"));

/// A folder or a file of the machine, and its place in the new root.
struct Mount {
    source: PathBuf,
    target: PathBuf,
    is_writable: bool,
}

/// Moves this process into the root of an image. `home` is the program's folder.
pub(super) fn enter(
    access: &AccessList,
    home: &Path,
    (root, image): (&Path, &ImageFolders),
    behaviour: Behaviour,
) -> io::Result<()> {
    let home = below(OLD, &home.canonicalize()?);
    mounts::in_new_root(|| {
        mount_overlay(&below(OLD, root), &home)?;
        if image.is_used {
            check_no_links(&home, image)?;
        } else {
            write_etc(access, &home, image)?;
        }
        let mut writable = Vec::from(["/dev/pts", "/dev/shm"].map(in_new_root));
        writable.extend((!image.is_read_only).then(|| in_new_root("/")));
        for folder in ["/dev", AGREED_HOME] {
            mount_tmpfs(&in_new_root(folder), c"mode=755")?;
        }
        if behaviour.is_process_one {
            write_reaper()?;
        }
        let shared_bytes = image.shared_bytes.or(access.machine.map(Machine::shared_bytes));
        mounts::mount_temporary(&in_new_root("/dev/shm"), shared_bytes)?;
        if behaviour.has_container {
            mounts::forbid_execution(&in_new_root("/dev/shm"))?;
        }
        mounts::mount_devices()?;
        let all = list_mounts(access, &home, image)?;
        services::outermost(&image.mounts)
            .try_for_each(|(source, target)| mounts::create_mount_point(&source, &target))?;
        all.iter()
            .try_for_each(|mount| mounts::create_mount_point(&mount.source, &mount.target))?;
        if image.is_read_only {
            fs::create_dir_all(resolved(&image.working)?).map_err(context("the working folder"))?;
        }
        for (path, target) in &access.links {
            let parent = resolved(path.parent().unwrap_or(path))?;
            mounts::link(target, &parent.join(path.file_name().unwrap_or_default()))?;
        }
        for Mount { source, target, is_writable } in all {
            bind(&source, &target)?;
            writable.extend(is_writable.then_some(target));
        }
        if image.is_read_only {
            // Under Docker, such a service would not even have these.
            let own = layout::writable(&in_new_root(AGREED_HOME));
            own.iter().try_for_each(|folder| mounts::forbid_execution(folder))?;
        }
        access.own_network.iter().try_for_each(|(_subnet, position)| cover_devices(*position))?;
        if image.holds_further {
            // The program can neither read nor rename what a mount covers.
            mount_tmpfs(
                &layout::work(&in_new_root(AGREED_HOME)).join(FURTHER_FOLDER),
                c"mode=755",
            )?;
        }
        mounts::mount_proc()?;
        access.machine.into_iter().try_for_each(machine_files::cover)?;
        // Otherwise the machine's later mounts would arrive here, and be writable.
        mount_change(NEW, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        mounts::make_read_only(Path::new(NEW), &writable)?;
        services::attach(&image.mounts)
    })
}

/// An earlier run may have put a link in the way of a mount, which could lead to the machine's
/// files.
fn check_no_links(home: &Path, image: &ImageFolders) -> io::Result<()> {
    let work = layout::work(home);
    let outermost = image.mounts.iter().filter(|mount| !mount.is_nested);
    let targets = image.volumes.iter().map(|volume| &volume.target);
    let targets = targets.chain(outermost.map(|mount| &mount.target));
    let sources = image.volumes.iter().map(|volume| (work.as_path(), &volume.name));
    for (root, path) in targets.map(|target| (Path::new(NEW), target)).chain(sources) {
        if root.resolve(path)? != *path {
            return Err(io::Error::other(format!("a link is in the way of the mount {path:?}")));
        }
    }
    Ok(())
}

fn write_etc(access: &AccessList, home: &Path, image: &ImageFolders) -> io::Result<()> {
    match &access.own_network {
        Some((subnet, _position)) => write_names(subnet).map_err(context("/etc"))?,
        None => add_hosts(&image.hosts).map_err(context("/etc/hosts"))?,
    }
    image.account.into_iter().try_for_each(add_account).map_err(context("/etc/passwd"))?;
    if image.keeps_libraries && preload::openssl_path(home).exists() {
        keep_library().map_err(context(LOADER_LIST))?;
    }
    Ok(())
}

/// Replaces the image's files that name hosts, as a container runtime does. They may be links.
fn write_names(subnet: &Subnet) -> io::Result<()> {
    replace_in_etc(of_names(subnet))
}

/// Some entrypoints overwrite `LD_PRELOAD`, and OpenSSL's values would then differ.
fn keep_library() -> io::Result<()> {
    let library = preload::openssl_path(Path::new(AGREED_HOME)).display().to_string();
    match append_line(LOADER_LIST, &library) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            replace_in_etc([(LOADER_LIST, library + "\n")])
        }
        appended => appended,
    }
}

fn replace_in_etc(all: impl IntoIterator<Item = (&'static str, String)>) -> io::Result<()> {
    let folder = resolved(Path::new("/etc"))?;
    let time = folder.metadata().map_or(Ok(SystemTime::UNIX_EPOCH), |found| found.modified())?;
    fs::create_dir_all(&folder)?;
    for (path, text) in all {
        let path = folder.join(Path::new(path).file_name().unwrap_or_default());
        ignore_not_found(fs::remove_file(&path))?;
        write_fixed(&path, &text)?;
    }
    entries::set_time(&folder, time)
}

/// Lets these names lead to the loopback.
fn add_hosts(names: &[String]) -> io::Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    append_line("/etc/hosts", &format!("127.0.0.1 {}", names.join(" ")))
}

fn add_account(Owner { user, group }: Owner) -> io::Result<()> {
    ignore_not_found(append_line("/etc/passwd", &format!("user{user}:x:{user}:{group}::/:/bin/sh")))
}

/// The file keeps its time, and changes only in the overlay.
fn append_line(path: &str, line: &str) -> io::Result<()> {
    let path = resolved(Path::new(path))?;
    let found = path.symlink_metadata()?;
    if !found.is_file() {
        return Err(io::Error::other("it is no file in the image"));
    }
    let folder = path.parent().unwrap_or(&path);
    let folder_time = folder.metadata()?.modified()?;
    let text = [fs::read(&path)?, format!("\n{line}\n").into()].concat();
    // A file that the overlay has copied could lose its rule of Landlock, but a new one cannot.
    fs::remove_file(&path).and_then(|()| fs::write(&path, text))?;
    fs::set_permissions(&path, found.permissions())?;
    entries::set_time(&path, found.modified()?).and(entries::set_time(folder, folder_time))
}

fn write_reaper() -> io::Result<()> {
    let path = in_new_root(REAPER_PATH);
    fs::write(&path, REAPER)?;
    fs::set_permissions(path, Permissions::from_mode(0o555))
}

/// Tries the overlay and the reaper alone, with a program's folder that is the current one. This
/// process ends as the reaper, so it returns only an error.
pub(super) fn probe() -> io::Result<()> {
    let home = below(OLD, &std::env::current_dir()?);
    mounts::in_new_root(|| {
        mount_tmpfs(Path::new("/empty"), c"mode=755")?;
        mount_overlay(Path::new("/empty"), &home)?;
        mount_tmpfs(&in_new_root(AGREED_HOME), c"mode=755")?;
        write_reaper()
    })?;
    Err(context("a program in a tmpfs")(Command::new(REAPER_PATH).exec()))
}

fn mount_overlay(root: &Path, home: &Path) -> io::Result<()> {
    // The options could not name a path with a comma or a colon.
    fs::create_dir_all(layout::changes(home))?;
    bind(root, Path::new("/image"))?;
    bind(&layout::private(home), Path::new("/private"))?;
    fs::create_dir("/private/overlay").and(fs::create_dir(NEW))?;
    mount("overlay", NEW, "overlay", mounts::safe_flags(), OPTIONS).map_err(context(REMEDY))?;
    // The kernel creates these without any mode, so their owner could not delete them.
    entries::restore_folder_permissions(Path::new("/private/overlay"));
    Ok(())
}

fn in_new_root(path: &str) -> PathBuf {
    below(NEW, Path::new(path))
}

/// Returns where a path leads in the new root.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    Ok(Path::new(NEW).join(Path::new(NEW).resolve(path)?))
}

fn list_mounts(access: &AccessList, home: &Path, image: &ImageFolders) -> io::Result<Vec<Mount>> {
    let seen = in_new_root(AGREED_HOME);
    let own = layout::writable(home).into_iter().zip(layout::writable(&seen));
    let volumes = image
        .volumes
        .iter()
        .map(|volume| (layout::work(home).join(&volume.name), below(NEW, &volume.target)));
    let writable = own.chain(volumes);
    let mut all = Vec::from_iter(writable.map(|(source, target)| Mount {
        source,
        target,
        is_writable: true,
    }));
    let mut read_only = vec![(layout::agreed(home), layout::agreed(&seen))];
    for path in access.open.iter().filter(|path| *path != Path::new("/proc")) {
        read_only.push((below(OLD, path), resolved(path)?));
    }
    for (source, target) in read_only.into_iter().filter(|(source, _)| source.exists()) {
        all.push(Mount { source, target, is_writable: false });
    }
    let of_service = Vec::from_iter(services::outermost(&image.mounts));
    let of_service = of_service.iter().map(|(_source, target)| target.as_path());
    check_apart(all.iter().map(|mount| mount.target.as_path()).chain(of_service).collect())?;
    Ok(all)
}

/// Refuses a mount inside another, whose links it would follow, or whose place may stay writable.
fn check_apart(targets: Vec<&Path>) -> io::Result<()> {
    let own = ["/dev/pts", "/dev/shm", "/proc"].map(in_new_root);
    let mut targets = Vec::from_iter(targets.into_iter().chain(own.iter().map(PathBuf::as_path)));
    targets.sort();
    let Some([outer, inner]) = targets.windows(2).find(|pair| pair[1].starts_with(pair[0])) else {
        return Ok(());
    };
    let [outer, inner] =
        [outer, inner].map(|path| Path::new("/").join(path.strip_prefix(NEW).unwrap_or(path)));
    Err(io::Error::other(format!(
        "{inner:?} lies in {outer:?}; keep the paths in `open` out of the image's volumes"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_mount_lies_in_another() {
        let check = |paths: &[&'static str]| check_apart(paths.iter().map(Path::new).collect());
        assert!(check(&["/new/data", "/new/data-2", "/new/sys"]).is_ok());
        let refusal = check(&["/new/data/a", "/new/data-2", "/new/data"]).unwrap_err();
        assert!(refusal.to_string().starts_with("\"/data/a\" lies in \"/data\""), "{refusal}");
        assert!(check(&["/new/dev/shm"]).is_err(), "a link of the image can lead there");
    }
}
