//! Derives the start of a further image, and arranges the folders of such images.
//!
//! ```text
//! HOME/work/quorate/NAME/        what the image sees as its `work`, with its volumes
//! HOME/work/quorate/.volumes/    the volumes of a bundle's services
//! HOME/work/quorate/.images      marks that folder as the replica's
//! HOME/work/quorate/.workers     what the workers have created at their starts
//! HOME/work/quorate/.cookies     to whom the program has given its cookies
//! HOME/with/NAME/                its private folder, whose `work` is a link to the first
//! ```
//!
//! No image sees another's folder. An earlier version or a script may still have made one a link,
//! so each is checked before it is mounted.

use super::{
    ImageStart,
    own_files::OwnFile,
    volumes::{create_folder, is_real_folder},
};
use crate::versions::ProgramVersions;
use quorate_image::{
    ImageConfig,
    further::{no_command, no_port},
};
use quorate_system::entries;
use quorate_types::Digest;
use quorate_version::{
    Bundle, FURTHER_FOLDER, FilesError, FurtherImage, Mechanism, Mount, Profile, RootId, Version,
    image_parts::VOLUMES_FOLDER, layout, parse_digest,
};
use std::{
    collections::BTreeSet,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    time::SystemTime,
};

pub(super) const MARK: &str = ".images";

/// How a further image starts.
#[derive(Debug)]
pub struct FurtherStart {
    /// The image's name.
    pub name: String,
    /// What it would have as a version of its own.
    pub version: Version,
    /// How it starts.
    pub image: ImageStart,
    /// The TCP ports on which it is expected to listen. A worker and a job have none.
    pub ports: Vec<u16>,
}

impl FurtherStart {
    /// Unpacks a stored image, if that is needed.
    pub(crate) fn of(
        store: &ProgramVersions,
        version: &Profile,
        further: &FurtherImage,
        bundle: Option<&Bundle>,
    ) -> Result<Self, FilesError> {
        let name = further.name.clone();
        let service = bundle.and_then(|bundle| bundle.service(&name));
        let config = store.config_of(further)?.with(service);
        let is_job = service.is_some_and(|service| service.job);
        let ports = if is_job { Vec::new() } else { config.expected_ports(further) };
        let port = ports.first().copied();
        if port.is_none() && !version.has_own_network() {
            return Err(no_port(&name));
        }
        let rules = version.of_further(further, port);
        rules.unpacked_root().into_iter().try_for_each(|root| store.roots().unpack(root))?;
        let line = config.line(further.run.clone()).map_err(|_reason| no_command(&name))?;
        let start = || {
            let mut image = ImageStart { port, ..ImageStart::of(store, &rules, &config, &line)? };
            image.folders.hosts = version.further_names();
            image.folders.host_name = Some(name.clone());
            image.with_service(bundle.zip(service))
        };
        let image = start().map_err(FilesError::Options)?;
        // A service's command may hold a password, and errors quote this line.
        let line = if service.is_some() { Bundle::line_of(&name) } else { line };
        Ok(Self { version: Version::new(rules, &line), image, ports, name })
    }
}

impl ProgramVersions {
    fn config_of(&self, further: &FurtherImage) -> Result<ImageConfig, FilesError> {
        let id = parse_digest(&further.id).unwrap_or(Digest::ZERO);
        let path = self.roots().archive(RootId::Image(id)).path;
        if !path.exists() {
            let reason = format!("it is missing; pass it with --with {}=FILE", further.name);
            return Err(FilesError::Image { path, reason });
        }
        self.roots().image_config(id)
    }

    fn has_worker(&self, rules: &Profile) -> Result<bool, FilesError> {
        let bundle = self.bundle_of(rules)?;
        for further in &rules.with {
            if self.config_of(further)?.is_worker(further, bundle.as_ref()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Refuses a version that adds a worker, and inherits mechanisms that lack `timers`.
    pub(in crate::versions) fn check_first_worker(
        &self,
        last: &Profile,
        next: &Profile,
    ) -> Result<(), FilesError> {
        if next.has(Mechanism::Timers)
            || !self.has_worker(next)?
            || self.has_worker(last).unwrap_or(true)
        {
            return Ok(());
        }
        let names = Vec::from_iter(next.mechanisms.iter().map(|mechanism| mechanism.name()));
        Err(FilesError::Options(format!(
            "this version adds a worker, which acts outside of requests, so instances would \
             differ; deploy it with --agree {},timers",
            names.join(",")
        )))
    }
}

pub(crate) fn folder_is_taken() -> FilesError {
    FilesError::Options(format!(
        "--with and `users` need the folder `{FURTHER_FOLDER}` in the state, but the program has shipped or \
         written that; rename it first"
    ))
}

/// Returns the path of an image's state below `work`.
pub fn folder_of(name: &str) -> PathBuf {
    Path::new(FURTHER_FOLDER).join(name)
}

pub(super) fn is_marked(folder: &Path) -> bool {
    folder.symlink_metadata().is_ok_and(|found| found.is_dir())
        && folder.join(MARK).symlink_metadata().is_ok_and(|found| found.is_file())
}

/// The entries of the folder of all further images that a version uses.
#[derive(Debug, Default)]
pub struct UsedFolders {
    images: Vec<String>,
    /// `None` without a bundle.
    volumes: Option<BTreeSet<String>>,
    has_users: bool,
}

impl UsedFolders {
    /// Returns those of a version.
    pub fn of(rules: &Profile, bundle: Option<&Bundle>) -> Self {
        let volumes = bundle.map(|all| all.volumes().into_iter().map(str::to_owned).collect());
        Self { images: rules.further_names(), volumes, has_users: rules.users.is_some() }
    }

    /// Like [`Self::of`], with the folders that the version's start may take over.
    pub fn before_start(rules: &Profile, bundle: Option<&Bundle>) -> Self {
        let mut used = Self::of(rules, bundle);
        for service in bundle.iter().flat_map(|bundle| &bundle.contents().services) {
            used.images.push(service.name.clone());
            let unnamed =
                service.mounts.keys().map(|path| Mount::name_of_path(&service.name, path));
            used.volumes.get_or_insert_default().extend(unnamed);
        }
        used
    }
}

/// Deletes the states of all other images, and all other volumes. Whatever changes gets `time`.
pub fn remove_others(
    home: &Path,
    UsedFolders { images, volumes, has_users }: &UsedFolders,
    time: Option<SystemTime>,
) -> Result<(), FilesError> {
    let folder = layout::work(home).join(FURTHER_FOLDER);
    if !is_marked(&folder) {
        return Ok(());
    }
    let remove = |path: &Path| {
        fs::remove_file(path).or_else(|_| entries::remove_written(path))?;
        time.zip(path.parent()).map_or(Ok(()), |(time, parent)| entries::set_time(parent, time))
    };
    let keep_only = |folder: &Path, is_kept: &dyn Fn(&str) -> bool| {
        entries::restore_permissions(folder, 0o700);
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if !entry.file_name().to_str().is_some_and(is_kept) {
                remove(&entry.path())?;
            }
        }
        io::Result::Ok(())
    };
    let remove_all = || {
        if images.is_empty() && volumes.is_none() && !has_users {
            entries::restore_permissions(&folder, 0o700);
            return remove(&folder);
        }
        keep_only(&folder, &|name| {
            OwnFile::is_at(&folder_of(name))
                || name == VOLUMES_FOLDER && volumes.is_some()
                || images.iter().any(|image| image == name)
        })?;
        match volumes {
            Some(volumes) if is_real_folder(&folder, Path::new(VOLUMES_FOLDER)) => {
                keep_only(&folder.join(VOLUMES_FOLDER), &|name| volumes.contains(name))
            }
            _ => Ok(()),
        }
    };
    remove_all().map_err(FilesError::at(&folder))
}

/// Makes sure that the folder of all further images is a real one, and the replica's.
pub fn create_parent(home: &Path, time: Option<SystemTime>) -> Result<(), FilesError> {
    let folder = layout::work(home).join(FURTHER_FOLDER);
    if is_marked(&folder) {
        return Ok(());
    }
    let create = || {
        if create_folder(&layout::work(home), Path::new(FURTHER_FOLDER), time)? != Some(true) {
            return Err(io::Error::other(folder_is_taken()));
        }
        let mark = folder.join(MARK);
        File::create_new(&mark)?.set_permissions(Permissions::from_mode(0o644))?;
        time.map_or(Ok(()), |time| {
            entries::set_time(&mark, time).and(entries::set_time(&folder, time))
        })
    };
    create().map_err(FilesError::at(&folder))
}

/// Makes sure that an image's state is a real folder, and gives it an empty private one.
pub fn create_folders(home: &Path, name: &str, time: Option<SystemTime>) -> Result<(), FilesError> {
    create_parent(home, time)?;
    let private = layout::further(home).join(name);
    let create = || {
        if create_folder(&layout::work(home), &folder_of(name), time)?.is_none() {
            return Err(io::Error::other(
                "an image's state must be a folder, but is a link or a file",
            ));
        }
        create_private(&private, &folder_of(name))
    };
    create().map_err(FilesError::at(&layout::work(home).join(folder_of(name))))
}

/// Makes an empty private folder, whose `work` leads to this folder of the program's state.
pub fn create_private(private: &Path, state: &Path) -> io::Result<()> {
    entries::remove_written(private)?;
    for folder in [layout::user_home, layout::temporary, layout::private] {
        fs::create_dir_all(folder(private))?;
    }
    symlink(layout::work(Path::new("../..")).join(state), layout::work(private))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files;
    use quorate_image::check_ports;

    fn home() -> tempfile::TempDir {
        let home = tempfile::tempdir().unwrap();
        files::recreate(home.path(), None, None).unwrap();
        home
    }

    #[test]
    fn no_two_images_have_one_port() {
        let check = |ports: [u16; 2]| {
            let further = ["db", "cache"].into_iter().zip(ports.map(|port| vec![port]));
            check_ports(80, further).map_err(|error| error.to_string())
        };
        assert_eq!(check([5432, 6379]), Ok(()));
        assert!(check([5432, 5432]).unwrap_err().starts_with("\"db\" and \"cache\" both"));
        assert!(check([5432, 80]).unwrap_err().starts_with("the program and \"cache\" both"));
    }

    #[test]
    fn no_link_and_no_folder_of_the_program_becomes_an_images_state() {
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join(MARK), "").unwrap();
        for path in ["work/quorate", "work/quorate/db"] {
            let home = home();
            create_folders(home.path(), "db", None).unwrap();
            entries::remove_written(&home.path().join(path)).unwrap();
            symlink(outside.path(), home.path().join(path)).unwrap();
            assert!(create_folders(home.path(), "db", None).is_err(), "{path}");
            remove_others(home.path(), &UsedFolders::default(), None).unwrap();
            assert_eq!(outside.path().read_dir().unwrap().count(), 1);
        }
        let home = home();
        fs::create_dir(home.path().join("work/quorate")).unwrap();
        assert_eq!(create_folders(home.path(), "db", None), Err(folder_is_taken()));
        remove_others(home.path(), &UsedFolders::default(), None).unwrap();
        assert!(home.path().join("work/quorate").exists());
    }

    #[test]
    fn the_state_of_an_image_goes_with_it() {
        let home = home();
        for name in ["db", "cache"] {
            create_folders(home.path(), name, None).unwrap();
            fs::write(home.path().join("with").join(name).join("work/rows"), name).unwrap();
        }
        let used = UsedFolders { images: vec!["db".to_owned()], ..UsedFolders::default() };
        remove_others(home.path(), &used, None).unwrap();
        let left = files::list_files(&layout::work(home.path())).unwrap();
        assert!(left.len() == 2 && left.contains(&"quorate/db/rows".into()), "{left:?}");
        remove_others(home.path(), &UsedFolders::default(), None).unwrap();
        assert!(!home.path().join("work/quorate").exists());
    }
}
