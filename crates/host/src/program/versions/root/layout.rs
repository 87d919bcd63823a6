//! Names the ways in which one root can be unpacked. Each has its own folder, so that a replay
//! finds the files that its version had.

use super::RootId;
use crate::program::{ImageRules, Profile};
use quorate_proof::sha256;
use quorate_types::Digest;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Layout {
    /// A flat root, or an image of edition 3. It names the agreed user, and has no named pipes.
    Old,
    /// An image's own users and pipes, with its owners beside them.
    Container,
    /// Likewise, and it names the agreed user.
    WithAgreedUser,
}

impl Layout {
    pub(super) const ALL: [Self; 3] = [Self::Old, Self::Container, Self::WithAgreedUser];
}

/// A root in one layout.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnpackedRoot {
    pub(crate) id: RootId,
    pub(crate) layout: Layout,
}

impl UnpackedRoot {
    /// Returns the name of its folder.
    pub(super) fn name(self) -> Digest {
        let label = match self.layout {
            Layout::Old => return self.id.hash(),
            Layout::Container => "container",
            Layout::WithAgreedUser => "container-1000",
        };
        sha256(format!("{} {label}", self.id.hash()).as_bytes())
    }
}

impl RootId {
    /// Returns the hashes in the names of its archive, and of its folders in all layouts.
    pub(in crate::program::versions) fn stored_names(self) -> [Digest; 3] {
        Layout::ALL.map(|layout| UnpackedRoot { id: self, layout }.name())
    }
}

impl Profile {
    /// Returns all of the version's roots, in their layouts.
    pub(super) fn unpacked_roots(&self) -> impl Iterator<Item = UnpackedRoot> {
        let further = self.with.iter().map(|image| self.of_further(image, None).unpacked_root());
        further.chain([self.unpacked_root()]).flatten()
    }

    /// Returns the version's root, in the layout that the version needs.
    pub(crate) fn unpacked_root(&self) -> Option<UnpackedRoot> {
        let layout = if !self.behaviour().has_users {
            Layout::Old
        } else if self.image.as_ref().is_some_and(ImageRules::has_agreed_user) {
            Layout::WithAgreedUser
        } else {
            Layout::Container
        };
        Some(UnpackedRoot { id: self.root_id()?, layout })
    }
}
