//! Names the ways in which one root can be unpacked. Each has its own folder, so that a replay
//! finds the files that its version had.

use crate::{
    rules::{profile::Profile, volumes::ImageRules},
    text::parse_digest,
};
use quorate_proof::sha256;
use quorate_types::Digest;

/// A way to unpack a root.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Layout {
    /// A flat root, or an image of edition 3. It names the agreed user, and has no named pipes.
    Old,
    /// An image's own users and pipes, with its owners beside them.
    Container,
    /// Likewise, and it names the agreed user.
    WithAgreedUser,
}

impl Layout {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Old, Self::Container, Self::WithAgreedUser];
}

/// A root in one layout.
#[derive(Clone, Copy, Debug)]
pub struct UnpackedRoot {
    /// The root.
    pub id: RootId,
    /// How it is unpacked.
    pub layout: Layout,
}

impl UnpackedRoot {
    /// Returns the name of its folder.
    pub fn name(self) -> Digest {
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
    pub fn stored_names(self) -> [Digest; 3] {
        Layout::ALL.map(|layout| UnpackedRoot { id: self, layout }.name())
    }
}

impl Profile {
    /// Returns all of the version's roots, in their layouts.
    pub fn unpacked_roots(&self) -> impl Iterator<Item = UnpackedRoot> {
        let further = self.with.iter().map(|image| self.of_further(image, None).unpacked_root());
        further.chain([self.unpacked_root()]).flatten()
    }

    /// Returns the version's root, in the layout that the version needs.
    pub fn unpacked_root(&self) -> Option<UnpackedRoot> {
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

/// The name of a version's root.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RootId {
    /// The SHA-256 of a flat archive.
    Flat(Digest),
    /// The ID of an image.
    Image(Digest),
}

impl RootId {
    /// Returns the hash, of either kind.
    #[must_use]
    pub fn hash(self) -> Digest {
        let (Self::Flat(hash) | Self::Image(hash)) = self;
        hash
    }

    /// Returns the option that supplies it.
    #[must_use]
    pub fn option(self) -> &'static str {
        match self {
            Self::Flat(_) => "--root",
            Self::Image(_) => "--image",
        }
    }
}

impl Profile {
    /// Returns the name of the version's root.
    #[must_use]
    pub fn root_id(&self) -> Option<RootId> {
        self.root_hash().map(if self.image.is_some() { RootId::Image } else { RootId::Flat })
    }

    /// Returns the IDs of the version's further images, each with its name.
    pub fn further_ids(&self) -> impl Iterator<Item = (&str, RootId)> {
        self.with
            .iter()
            .filter_map(|image| Some((&*image.name, RootId::Image(parse_digest(&image.id)?))))
    }

    /// Returns the names of all its roots.
    pub fn root_ids(&self) -> impl Iterator<Item = RootId> {
        self.root_id().into_iter().chain(self.further_ids().map(|(_name, id)| id))
    }
}
