//! The user that every program with namespaces is, from edition 2 on. Operators' own users differ.
//!
//! From edition 4 on, an image's users exist in the tracer. For the kernel, it stays this one.

use crate::program::{FilesError, Mechanism, Profile, files::file_times};
use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{io, os::unix::fs::MetadataExt as _, path::Path};

/// Its user id and its group id.
pub(crate) const AGREED_ID: u32 = 1_000;

/// The files that name it. Files of all other users appear to belong to `nobody`.
pub(crate) const USER_FILES: [(&str, &str); 2] = [
    (
        "etc/passwd",
        "root:x:0:0::/root:/bin/sh\nquorate:x:1000:1000::/quorate/home:/bin/sh\n\
         nobody:x:65534:65534::/nonexistent:/bin/false\n",
    ),
    ("etc/group", "root:x:0:\nquorate:x:1000:\nnogroup:x:65534:\n"),
];

/// The file that lets a program in a root find its own host.
pub(crate) const HOSTS_FILE: (&str, &str) =
    ("etc/hosts", "127.0.0.1 localhost\n::1 ip6-localhost\n");

/// A user and a group of an image.
#[derive(
    BorshDeserialize,
    BorshSerialize,
    Clone,
    Copy,
    Debug,
    Default,
    Deserialize,
    Eq,
    PartialEq,
    Serialize,
)]
pub(crate) struct Owner {
    pub(crate) user: u32,
    pub(crate) group: u32,
}

/// Who an image's first process is.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct ImageUser {
    pub(crate) ids: Owner,
    /// Its further groups, in ascending order.
    pub(crate) groups: Vec<u32>,
}

impl Profile {
    /// Checks that the program could use a folder. As the agreed user, a superuser loses its rights
    /// over other users' folders.
    pub fn check_folder(&self, folder: &Path) -> Result<(), FilesError> {
        if self.behaviour().keeps_set_times {
            file_times::check_precision(folder)?;
        }
        if !self.behaviour().maps_user
            || !self.has(Mechanism::Namespaces)
            || !rustix::process::geteuid().is_root()
        {
            return Ok(());
        }
        let is_closed = |path: &&Path| {
            path.metadata().is_ok_and(|found| !admits_root(found.uid(), found.gid(), found.mode()))
        };
        let folder = folder.canonicalize().unwrap_or_default();
        let Some(closed) = folder.ancestors().find(is_closed) else { return Ok(()) };
        let reason = "from edition 2 on, a program of root cannot enter another user's private \
                      folder; run the replica as that user, or move its data";
        Err(FilesError::at(closed)(io::Error::other(reason)))
    }
}

fn admits_root(user: u32, group: u32, mode: u32) -> bool {
    user == 0 || mode & if group == 0 { 0o010 } else { 0o001 } != 0
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_another_users_private_folder_is_closed() {
        let folders = [(0, 0, 0o700), (7, 0, 0o750), (7, 7, 0o751), (7, 7, 0o750)];
        assert_eq!(
            folders.map(|(user, group, mode)| super::admits_root(user, group, mode)),
            [true, true, true, false]
        );
    }
}
