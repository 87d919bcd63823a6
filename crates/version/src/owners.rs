//! The owners that an image gives its files.
//!
//! On disk, the replica's user owns everything, and no state holds an owner. So a path keeps the
//! owner that it has in the image, and any other path has that of the nearest folder above it.

use crate::rules::user::Owner;
use borsh::{BorshDeserialize, BorshSerialize};
use std::{collections::BTreeMap, fs, io, os::unix::ffi::OsStrExt as _, path::Path};

/// Only the entries that differ from their folder are listed.
#[derive(BorshDeserialize, BorshSerialize, Debug, Default)]
pub struct ImageOwners(BTreeMap<Vec<u8>, ListedOwner>);

#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug)]
struct ListedOwner {
    owner: Owner,
    /// Whether this is a regular file of root and another group.
    is_shared: bool,
}

#[cfg_attr(not(target_arch = "x86_64"), expect(dead_code))]
impl ImageOwners {
    /// Adds an entry. Its folder must have been added before.
    pub fn add(&mut self, path: &Path, owner: Owner, is_file: bool) {
        let is_shared = is_file && owner.user == 0 && owner.group != 0;
        if is_shared || self.of(path) != owner {
            self.0.insert(path.as_os_str().as_bytes().to_vec(), ListedOwner { owner, is_shared });
        }
    }

    /// Writes them to a file.
    pub fn write(&self, file: &Path) -> io::Result<()> {
        fs::write(file, borsh::to_vec(self)?)
    }

    /// Reads them from that file.
    pub fn read(file: &Path) -> io::Result<Self> {
        borsh::from_slice(&fs::read(file)?)
    }

    fn listed(&self, path: &Path) -> Option<&ListedOwner> {
        self.0.get(path.strip_prefix("/").unwrap_or(path).as_os_str().as_bytes())
    }

    /// Returns the owner of a path without links.
    pub fn of(&self, path: &Path) -> Owner {
        let nearest = path.ancestors().find_map(|ancestor| self.listed(ancestor));
        nearest.map(|listed| listed.owner).unwrap_or_default()
    }

    /// Whether root shares this file with a group, as it does with a TLS key. Programs check that
    /// such a file is not their own.
    pub fn is_shared(&self, path: &Path) -> bool {
        self.listed(path).is_some_and(|listed| listed.is_shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_has_its_own_owner_or_that_of_the_nearest_folder() {
        let owner = |user, group| Owner { user, group };
        let mut owners = ImageOwners::default();
        for (path, owner, is_file) in [
            ("", owner(0, 0), false),
            ("db", owner(7, 7), false),
            ("db/log", owner(0, 0), false),
            ("db/rows", owner(7, 7), true),
            ("keys", owner(0, 9), false),
            ("keys/own", owner(0, 9), true),
        ] {
            owners.add(Path::new(path), owner, is_file);
        }
        let paths = ["/", "/db/rows", "/db/new/a", "/db/log/a", "/dbx", "/keys/own", "/keys/new"];
        assert_eq!(paths.map(|path| owners.of(Path::new(path)).group), [0, 7, 7, 0, 0, 9, 9]);
        let shared = paths.into_iter().filter(|path| owners.is_shared(Path::new(path)));
        assert_eq!(Vec::from_iter(shared), ["/keys/own"]);
    }
}
