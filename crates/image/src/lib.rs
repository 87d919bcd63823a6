//! Reads, checks and unpacks container images and root file systems.
//!
//! A [`RootArchive`] is a flat tar archive, named by its SHA-256, or a container image, named by
//! its ID. An [`Image`] is one that was read completely, so it can say which user, command and
//! volumes a version gets from it.
//!
//! - **Nobody trusts an archive.** Its entries become a tree in memory, within limits, before any
//!   file is written. So no entry reaches outside its folder.
//! - **Every form of an image has one stored form,** which is checked again when it is unpacked.
//! - **The caller names every path.** This crate keeps no store, and starts no process.
//!
//! | module | job |
//! |---|---|
//! | `change` | holds what an operator asks for: a [`VersionChange`], with its images |
//! | `asked`, `placing` | find an image's volumes, and where they and its mounts lead |
//! | `process`, `users`, `further` | derive its first process and its user; check its ports |
//! | `root` | offers both kinds of archives |
//! | `flat`, `image` | read one kind each |
//! | `layers` | applies an image's layers |
//! | `tree` | holds a root's entries, and writes them |
//! | `stream`, `entries` | read an archive's bytes and its headers |

mod asked;
mod change;
mod entries;
#[cfg(any(test, feature = "fixtures"))]
#[allow(missing_docs)]
pub mod fixtures;
mod flat;
pub mod further;
pub mod image;
mod layers;
pub mod placing;
pub mod process;
pub mod root;
mod stream;
mod tree;
pub mod users;

pub use further::check_ports;
pub use image::config::ImageConfig;
pub use root::{Image, RootArchive};

pub use change::VersionChange;
