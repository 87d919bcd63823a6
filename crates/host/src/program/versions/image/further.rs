//! Derives the start of a further image, and arranges the folders of such images.
//!
//! ```text
//! HOME/work/quorate/NAME/        what the image sees as its `work`, with its volumes
//! HOME/work/quorate/.images      marks that folder as the replica's
//! HOME/with/NAME/                its private folder, whose `work` is a link to the first
//! ```
//!
//! No image sees another's folder. An earlier version or a script may still have made one a link,
//! so each is checked before it is mounted.

use super::{ImageStart, volumes::create_folder, words};
use crate::program::{
    FilesError, FurtherImage, Image, ImageConfig, Profile, RootId, files,
    image_parts::FURTHER_FOLDER, parse_digest, versions::ProgramVersions,
};
use quorate_types::Digest;
use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    time::SystemTime,
};

const MARK: &str = ".images";

/// How a further image starts.
#[derive(Debug)]
pub(crate) struct FurtherStart {
    pub(crate) name: String,
    /// What it would have as a version of its own.
    pub(crate) command: String,
    pub(crate) image: ImageStart,
    /// The TCP ports on which it is expected to listen.
    pub(crate) ports: Vec<u16>,
}

impl FurtherStart {
    /// Unpacks a stored image, if that is needed.
    pub(crate) fn of(
        store: &ProgramVersions,
        version: &Profile,
        further: &FurtherImage,
    ) -> Result<Self, FilesError> {
        let name = further.name.clone();
        let id = parse_digest(&further.id).unwrap_or(Digest::ZERO);
        let archive = store.roots().archive(RootId::Image(id)).path;
        let missing = || FilesError::Image {
            path: archive.clone(),
            reason: format!("it is missing; pass it with --with {name}=FILE"),
        };
        if !archive.exists() {
            return Err(missing());
        }
        let config = store.roots().image_config(id)?;
        let ports = further.expected_ports(&config);
        let rules =
            version.of_further(further, Some(*ports.first().ok_or_else(|| no_port(&name))?));
        rules.unpacked_root().into_iter().try_for_each(|root| store.roots().unpack(root))?;
        let line = config.line(further.run.clone()).map_err(|_reason| no_command(&name))?;
        let mut image = ImageStart::of(store, &rules, &line)?.ok_or_else(missing)?;
        image.folders.hosts = version.further_names();
        image.folders.host_name = Some(name.clone());
        Ok(Self { command: rules.join(&line), image, ports, name })
    }
}

impl FurtherImage {
    /// Splits the value of `--with-run` into words.
    pub fn split_run(text: &str) -> Result<Vec<String>, FilesError> {
        words::split(text)
            .map_err(|reason| FilesError::Options(reason.replace("--run", "--with-run")))
    }

    fn expected_ports(&self, config: &ImageConfig) -> Vec<u16> {
        self.ports.clone().map_or_else(|| config.exposed_ports(), Vec::from_iter)
    }

    /// Checks that its image could start.
    pub fn check_start(&self, image: &Image) -> Result<(), FilesError> {
        let port = self.expected_ports(&image.config).first().copied();
        image.config.line(self.run.clone()).map_err(|_reason| no_command(&self.name))?;
        image.check(&self.rules(Some(port.ok_or_else(|| no_port(&self.name))?)))
    }
}

fn no_port(name: &str) -> FilesError {
    FilesError::Options(format!(
        "the image {name:?} exposes no TCP port; name one with --service-port {name}=PORT"
    ))
}

fn no_command(name: &str) -> FilesError {
    FilesError::Options(format!("the image {name:?} has no command; name one with --with-run"))
}

pub(crate) fn folder_is_taken() -> FilesError {
    FilesError::Options(format!(
        "--with needs the folder `{FURTHER_FOLDER}` in the state, but the program has shipped or \
         written that; rename it first"
    ))
}

/// Checks that the program's port and those that its further images expose all differ. Without a
/// network of its own, all names lead to one address.
pub fn check_ports<'a>(
    own: u16,
    further: impl Iterator<Item = (&'a str, Vec<u16>)>,
) -> Result<(), FilesError> {
    let mut owners = BTreeMap::from([(own, "the program".to_owned())]);
    for (name, ports) in further {
        for port in ports {
            if let Some(other) = owners.insert(port, format!("{name:?}")) {
                return Err(FilesError::Options(format!(
                    "{other} and {name:?} both have the port {port}, but all images share one \
                     address; use --edition 5, or build one of them with another port"
                )));
            }
        }
    }
    Ok(())
}

/// Returns the path of an image's state below `work`.
pub(crate) fn folder_of(name: &str) -> PathBuf {
    Path::new(FURTHER_FOLDER).join(name)
}

fn is_marked(folder: &Path) -> bool {
    folder.symlink_metadata().is_ok_and(|found| found.is_dir())
        && folder.join(MARK).symlink_metadata().is_ok_and(|found| found.is_file())
}

/// Deletes the states of all images but these. Whatever changes gets `time`.
pub(crate) fn remove_others(
    home: &Path,
    names: &[String],
    time: Option<SystemTime>,
) -> Result<(), FilesError> {
    let folder = files::work(home).join(FURTHER_FOLDER);
    if !is_marked(&folder) {
        return Ok(());
    }
    files::restore_permissions(&folder, 0o700);
    let remove = |path: &Path| {
        fs::remove_file(path).or_else(|_| files::remove_written(path))?;
        time.zip(path.parent()).map_or(Ok(()), |(time, parent)| files::set_time(parent, time))
    };
    let remove_all = || {
        if names.is_empty() {
            return remove(&folder);
        }
        for entry in fs::read_dir(&folder)? {
            let name = entry?.file_name();
            if name != MARK && names.iter().all(|kept| name != kept.as_str()) {
                remove(&folder.join(name))?;
            }
        }
        Ok(())
    };
    remove_all().map_err(FilesError::at(&folder))
}

/// Makes sure that the folder of all further images is a real one, and the replica's.
pub(crate) fn create_parent(home: &Path, time: Option<SystemTime>) -> Result<(), FilesError> {
    let folder = files::work(home).join(FURTHER_FOLDER);
    if is_marked(&folder) {
        return Ok(());
    }
    let create = || {
        if create_folder(&files::work(home), Path::new(FURTHER_FOLDER), time)? != Some(true) {
            return Err(io::Error::other(folder_is_taken()));
        }
        let mark = folder.join(MARK);
        File::create_new(&mark)?.set_permissions(Permissions::from_mode(0o644))?;
        time.map_or(Ok(()), |time| files::set_time(&mark, time).and(files::set_time(&folder, time)))
    };
    create().map_err(FilesError::at(&folder))
}

/// Makes sure that an image's state is a real folder, and gives it an empty private one.
pub(crate) fn create_folders(
    home: &Path,
    name: &str,
    time: Option<SystemTime>,
) -> Result<(), FilesError> {
    create_parent(home, time)?;
    let private = files::further(home).join(name);
    let create = || {
        if create_folder(&files::work(home), &folder_of(name), time)?.is_none() {
            return Err(io::Error::other(
                "an image's state must be a folder, but is a link or a file",
            ));
        }
        files::remove_written(&private)?;
        for folder in [files::user_home, files::temporary, files::private] {
            fs::create_dir_all(folder(&private))?;
        }
        symlink(files::work(Path::new("../..")).join(folder_of(name)), files::work(&private))
    };
    create().map_err(FilesError::at(&files::work(home).join(folder_of(name))))
}

#[cfg(test)]
mod tests {
    use super::*;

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
            files::remove_written(&home.path().join(path)).unwrap();
            symlink(outside.path(), home.path().join(path)).unwrap();
            assert!(create_folders(home.path(), "db", None).is_err(), "{path}");
            remove_others(home.path(), &[], None).unwrap();
            assert_eq!(outside.path().read_dir().unwrap().count(), 1);
        }
        let home = home();
        fs::create_dir(home.path().join("work/quorate")).unwrap();
        assert_eq!(create_folders(home.path(), "db", None), Err(folder_is_taken()));
        remove_others(home.path(), &[], None).unwrap();
        assert!(home.path().join("work/quorate").exists());
    }

    #[test]
    fn the_state_of_an_image_goes_with_it() {
        let home = home();
        for name in ["db", "cache"] {
            create_folders(home.path(), name, None).unwrap();
            fs::write(home.path().join("with").join(name).join("work/rows"), name).unwrap();
        }
        remove_others(home.path(), &["db".to_owned()], None).unwrap();
        let left = files::list_files(&files::work(home.path())).unwrap();
        assert!(left.len() == 2 && left.contains(&"quorate/db/rows".into()), "{left:?}");
        remove_others(home.path(), &[], None).unwrap();
        assert!(!home.path().join("work/quorate").exists());
    }
}
