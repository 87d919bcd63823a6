//! Decides who seems to own a file of an image. No owner is ever stored.
//!
//! | viewer | sees as the owner |
//! |---|---|
//! | root | the image's owner of that path, or of the nearest folder above that the image has |
//! | any other user | itself, so that a database accepts its folder |
//! | everybody | root and its group, for a file outside the volumes that the image shares so |

use crate::tracer::thread::Thread;
use quorate_version::rules::user::Owner;

/// A process that asks for a file's attributes.
#[derive(Clone, Copy)]
pub(in crate::tracer) struct Viewer {
    pub(in crate::tracer) ids: Owner,
    /// Its view holds until this count of changes grows.
    pub(in crate::tracer) changes: u64,
}

impl Viewer {
    /// Returns its view of a file that root sees with this owner.
    pub(super) fn sees(self, owner: Owner) -> Owner {
        if self.ids.user == 0 { owner } else { self.ids }
    }
}

/// Where a call returns a `struct stat` or a `struct statx`.
#[derive(Clone, Copy)]
pub(in crate::tracer) struct Answer {
    pub(in crate::tracer) address: u64,
    pub(in crate::tracer) is_statx: bool,
}

impl Answer {
    pub(super) fn set_owner(self, words: &mut [u64], Owner { user, group }: Owner) {
        // Both layouts have the user in the upper half of a word, and the group after it.
        let at = if self.is_statx { 2 } else { 3 };
        words[at] = words[at] & u64::from(u32::MAX) | u64::from(user) << 32;
        words[at + 1] = words[at + 1] & !u64::from(u32::MAX) | u64::from(group);
    }

    /// Changes nothing but the owner, for a file that the kernel supplies.
    pub(in crate::tracer) fn show_owner(self, thread: Thread, viewer: Viewer) -> Option<()> {
        let mut words = thread.read_words::<5>(self.address)?;
        self.set_owner(&mut words, viewer.sees(Owner::default()));
        thread.write_words(self.address, words)
    }
}
