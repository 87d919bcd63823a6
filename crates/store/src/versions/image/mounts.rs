//! Places a service's mounts in its image, and writes what they show.
//!
//! ```text
//! HOME/work/quorate/.volumes/NAME/   a volume
//! PRIVATE/mounts/N                   the bundle's files, or a temporary folder; for one start
//! ```
//!
//! A target follows the image's links, but no link inside another mount, which a service may have
//! made. This runs before any process of the instance does.

use super::{ImageStart, mounted_times::MountedTimes, shared, volumes::create_folder};
use quorate_image::placing::PlacedMount;
use quorate_system::entries;
use quorate_version::{
    FileTree, FilesError, Mount,
    image_parts::{self, ServiceMount},
    layout,
};
use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

impl ImageStart {
    /// Writes its mounted files below its folder `home`, creates the mount points that lie inside
    /// other mounts, and lists all mounts for the sandbox. Whatever the state gains gets `time`.
    pub fn prepare_mounts(
        &mut self,
        [program_home, home]: [&Path; 2],
        time: Option<SystemTime>,
    ) -> Result<(), FilesError> {
        let Some(service) = &self.service else { return Ok(()) };
        let times = MountedTimes::read(program_home).map_err(FilesError::at(program_home))?;
        let has_container = self.listed.is_some();
        let mut prepared: Vec<ServiceMount> = Vec::new();
        let mut prepare = |number: usize, placed: &PlacedMount| {
            let own =
                layout::private(&home.canonicalize()?).join("mounts").join(number.to_string());
            own.parent().map_or(Ok(()), fs::create_dir_all)?;
            let settings = service.protection.mounts.get(&placed.path).copied().unwrap_or_default();
            let (source, is_writable) = match &placed.mount {
                Mount::Volume { name, writable, .. } => {
                    let work = layout::work(&program_home.canonicalize()?);
                    (work.join(shared::create(&work, name, time)?), *writable)
                }
                Mount::Files(position) => {
                    let key = MountedTimes::key_of(&service.name, &placed.path);
                    write_tree(&service.bundle.contents().files[*position], &own, &times, &key)?;
                    // The table has the whole mode, but the kernel must execute the file.
                    if settings.mode.is_some_and(|mode| mode & 0o111 != 0) {
                        fs::set_permissions(&own, Permissions::from_mode(0o755))?;
                    }
                    (own, false)
                }
                Mount::Temporary => {
                    fs::create_dir(&own).and_then(|()| finish(&own, 0o1777, UNIX_EPOCH))?;
                    (own, !settings.read_only)
                }
            };
            let outer = prepared.iter().rfind(|outer| placed.target.starts_with(&outer.target));
            if let Some(outer) = outer {
                let inner = placed.target.strip_prefix(&outer.target).map_err(io::Error::other)?;
                let time = if outer.volume.is_some() { time } else { Some(UNIX_EPOCH) };
                create_mount_point(&outer.source, inner, placed.is_file, time)?;
            }
            let is_nested = outer.is_some();
            let volume = placed.mount.volume().map(image_parts::folder_of);
            let target = placed.target.clone();
            prepared.push(ServiceMount {
                source,
                target,
                is_writable,
                executes: placed.mount != Mount::Temporary || settings.executes || !has_container,
                is_nested,
                volume,
                bytes: settings.bytes,
            });
            io::Result::Ok(())
        };
        for (number, placed) in service.mounts.iter().enumerate() {
            prepare(number, placed)
                .map_err(FilesError::at(&Path::new("/").join(&placed.target)))?;
        }
        self.folders.mounts = prepared;
        Ok(())
    }

    /// Lets it run again with the files that it has left in the folder `home`. Its temporary
    /// folders are emptied.
    pub fn prepare_again(&mut self, home: &Path) -> Result<(), FilesError> {
        self.folders.is_used = true;
        let mounts = &self.folders.mounts;
        let empty = |position: usize| {
            let ServiceMount { source, target, .. } = &mounts[position];
            entries::remove_written(source).and_then(|()| fs::create_dir(source))?;
            for inner in &mounts[position + 1..] {
                if let Ok(path) = inner.target.strip_prefix(target) {
                    create_mount_point(source, path, inner.source.is_file(), Some(UNIX_EPOCH))?;
                }
            }
            finish(source, 0o1777, UNIX_EPOCH)
        };
        let is_temporary = |at: &usize| mounts[*at].is_writable && mounts[*at].volume.is_none();
        entries::remove_written(&layout::overlay(home))
            .and_then(|()| (0..mounts.len()).filter(is_temporary).try_for_each(empty))
            .map_err(FilesError::at(home))
    }
}

/// `key` names the tree among the `times`.
fn write_tree(tree: &FileTree, path: &Path, times: &MountedTimes, key: &str) -> io::Result<()> {
    match tree {
        FileTree::File(bytes) | FileTree::Program(bytes) => fs::write(path, bytes)?,
        FileTree::Folder(entries) => {
            fs::create_dir(path)?;
            for (name, entry) in entries {
                write_tree(entry, &path.join(name), times, &format!("{key}/{name}"))?;
            }
        }
    }
    let mode = if matches!(tree, FileTree::File(_)) { 0o644 } else { 0o755 };
    finish(path, mode, times.time_of(key))
}

/// Gives an entry attributes that are equal at all members.
fn finish(path: &Path, mode: u32, time: SystemTime) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    entries::set_time(path, time)
}

fn create_mount_point(
    outer: &Path,
    inner: &Path,
    is_file: bool,
    time: Option<SystemTime>,
) -> io::Result<()> {
    let is_taken = || {
        io::Error::other(
            "the mount around it has a link or another kind of file there; remove that, or move \
             this mount",
        )
    };
    let folder = if is_file { inner.parent().unwrap_or(inner) } else { inner };
    create_folder(outer, folder, time)?.ok_or_else(is_taken)?;
    let path = outer.join(inner);
    match path.symlink_metadata() {
        Ok(found) if is_file && !found.is_file() => Err(is_taken()),
        Ok(_found) => Ok(()),
        Err(_missing) => {
            File::create_new(&path)?.set_permissions(Permissions::from_mode(0o644))?;
            let Some(time) = time else { return Ok(()) };
            entries::set_time(&path, time).and(entries::set_time(&outer.join(folder), time))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_version::fixtures::{bundle, volume};
    use serde_json::{Value, json};
    use std::os::unix::fs::symlink;

    fn place(mounts: Value) -> Result<Vec<String>, String> {
        let root = tempfile::tempdir().unwrap();
        for name in ["run", "var", "data"] {
            fs::create_dir(root.path().join(name)).unwrap();
        }
        fs::write(root.path().join("conf"), "").unwrap();
        for (link, target) in [("var/run", "../run"), ("data/link", "/var"), ("shm", "/dev/shm")] {
            symlink(target, root.path().join(link)).unwrap();
        }
        let services = json!([{ "name": "web", "mounts": mounts }]);
        let bundle = bundle(services, json!([{ "file": "" }])).unwrap();
        let all = PlacedMount::place_all(root.path(), &bundle, bundle.service("web").unwrap())?;
        Ok(all.iter().map(|placed| placed.target.display().to_string()).collect())
    }

    #[test]
    fn a_target_follows_the_links_of_the_image_unless_a_mount_covers_them() {
        let mounts = json!({
            "/var/run": "temporary", "/run": "temporary", "/run/secrets/key": { "files": 0 },
            "/data": volume("a"), "/data-2": volume("b"), "/data/link/b": volume("b"),
        });
        let expected = ["data", "data/link/b", "data-2", "run", "run/secrets/key"];
        assert_eq!(place(mounts).unwrap(), expected);
        for (mounts, refusal) in [
            (json!({ "/conf": volume("a") }), "has a file there"),
            (json!({ "/data": { "files": 0 } }), "has a folder there"),
            (json!({ "/conf/a": volume("a") }), "below a file"),
            (json!({ "/shm": volume("a") }), "cannot be one"),
            (json!({ "/run": volume("a"), "/var/run": volume("b") }), "two mounts"),
            (json!({ "/a": { "files": 0 }, "/a/b": volume("b") }), "two mounts"),
        ] {
            assert!(place(mounts).unwrap_err().contains(refusal), "{refusal}");
        }
    }

    #[test]
    fn no_mount_point_is_created_behind_a_link() {
        let [volume, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        symlink(outside.path(), volume.path().join("link")).unwrap();
        symlink(outside.path().join("new"), volume.path().join("dangling")).unwrap();
        for (inner, is_file) in [("link", false), ("link/a", true), ("dangling", true)] {
            assert!(create_mount_point(volume.path(), Path::new(inner), is_file, None).is_err());
        }
        assert_eq!(outside.path().read_dir().unwrap().count(), 0);
    }
}
