//! Says why a version's files cannot be read, stored or prepared.

use std::{
    io,
    path::{Path, PathBuf},
};
use thiserror::Error;

/// The most files and folders in a program's folder that its operator did not name.
pub const FILES_MAX: usize = 20_000;

/// The most bytes in such a folder.
pub const BYTES_MAX: u64 = 1 << 30;

/// The reason why a program's folder cannot be prepared.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum FilesError {
    /// A file operation failed.
    #[error("{}: {reason}", path.display())]
    System {
        /// The file or folder.
        path: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// A file operation failed, because the disk or a quota is full.
    #[error("{}: {reason}", path.display())]
    Full {
        /// The file or folder.
        path: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// The program's files exceed the limits for copying.
    #[error(
        "{} holds more than {FILES_MAX} files or {} MiB, which is too much to copy unless --files \
         names it",
        .0.display(),
        BYTES_MAX >> 20
    )]
    TooLarge(PathBuf),
    /// An archive cannot serve as a root.
    #[error("the root {}: {reason}", path.display())]
    Root {
        /// The archive.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A file or a folder cannot serve as a container image.
    #[error("the image {}: {reason}", path.display())]
    Image {
        /// The file or folder.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A file cannot supply the program's variables.
    #[error("the variables in {}: {reason}", path.display())]
    EnvFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A file cannot supply the settings of a Compose file's services.
    #[error("the services' settings in {}: {reason}", path.display())]
    Bundle {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A file cannot serve as a dump script.
    #[error("the dump script {}: {reason}", path.display())]
    Script {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A version's options do not fit its image, or the running version.
    #[error("{0}")]
    Options(String),
    /// The previous run of the program does not exit.
    #[error("the previous program in {} is still running", .0.display())]
    Busy(PathBuf),
}

impl FilesError {
    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::System { .. } => "program-files",
            Self::Full { .. } => "disk-full",
            Self::TooLarge(_) => "program-files-too-large",
            Self::Root { .. } => "program-root",
            Self::Image { .. } => "program-image",
            Self::EnvFile { .. } => "program-env-file",
            Self::Bundle { .. } => "program-bundle",
            Self::Script { .. } => "dump-script",
            Self::Options(_) => "program-options",
            Self::Busy(_) => "program-busy",
        }
    }

    /// Returns a function that adds this path to an I/O error, unless it has its own.
    pub fn at(path: &Path) -> impl Fn(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |error| {
            error.downcast().unwrap_or_else(|error: io::Error| {
                let path = path.clone();
                let reason = error.to_string();
                match error.kind() {
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                        Self::Full { path, reason }
                    }
                    _ => Self::System { path, reason },
                }
            })
        }
    }
}
