//! The mail that a member's own instance has written, and that may still have to be sent.
//!
//! ```text
//! DATA/mail/ID.mail   a mail, named by its first recipient: its hash, and then itself
//! ```
//!
//! The instance adds files, and the sender deletes them. A replay adds them again, so they must be
//! durable only before a switch.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::sha256;
use quorate_replica::mail::MailId;
use quorate_system::files::ignore_not_found;
use quorate_types::Index;
use quorate_version::FilesError;
use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

const EXTENSION: &str = "mail";

/// A mail with its envelope.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct SpooledMail {
    /// No earlier entry has given an ID to this mail, or to a later one.
    pub entry: Index,
    /// It may be empty.
    pub sender: String,
    /// There is at least one.
    pub recipients: Vec<(MailId, String)>,
    /// Its headers and its text.
    pub body: Vec<u8>,
}

/// The folder with a replica's mail. It exists once there has been any.
#[derive(Clone, Debug)]
pub struct MailSpool(PathBuf);

impl MailSpool {
    /// Returns the spool in a member's data folder.
    #[must_use]
    pub(crate) fn in_data(data: &Path) -> Self {
        Self(data.join("mail"))
    }

    /// Returns its folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Adds a mail, or replaces it.
    pub fn add(&self, mail: &SpooledMail) -> Result<(), FilesError> {
        let Some((id, _address)) = mail.recipients.first() else { return Ok(()) };
        let add = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
            let bytes = borsh::to_vec(mail)?;
            let unfinished = self.unfinished();
            fs::write(&unfinished, [&sha256(&bytes).0[..], &bytes].concat())?;
            fs::rename(unfinished, self.0.join(format!("{id}.{EXTENSION}")))
        };
        add().map_err(FilesError::at(&self.0))
    }

    fn unfinished(&self) -> PathBuf {
        self.0.join("unfinished")
    }

    /// Removes what a crash has left. The instance must not run.
    pub fn remove_unfinished(&self) {
        // The next mail replaces it.
        let _ = fs::remove_file(self.unfinished());
    }

    /// Returns the files of all mails.
    pub fn list(&self) -> io::Result<Vec<PathBuf>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut paths: Vec<_> =
            entries.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
        Ok(paths)
    }

    /// Returns `None` if a crash has damaged the file.
    pub fn read(path: &Path) -> io::Result<Option<SpooledMail>> {
        let bytes = fs::read(path)?;
        let Some((hash, mail)) = bytes.split_first_chunk() else { return Ok(None) };
        Ok(if sha256(mail).0 == *hash { borsh::from_slice(mail).ok() } else { None })
    }

    /// Makes all its mail survive a power loss.
    pub fn make_durable(&self) -> Result<(), FilesError> {
        let sync =
            |path: &Path| ignore_not_found(File::open(path).and_then(|file| file.sync_all()));
        let mut paths = self.list().map_err(FilesError::at(&self.0))?;
        if !paths.is_empty() {
            paths.extend(self.0.ancestors().take(2).map(Path::to_owned));
        }
        paths.iter().try_for_each(|path| sync(path).map_err(FilesError::at(path)))
    }
}
