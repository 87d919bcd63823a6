//! The rules under which a version runs. They are part of its hash.

pub(super) mod built_in_scripts;
pub(super) mod change;
pub(crate) mod dumps;
pub(super) mod further;
mod mail;
pub(super) mod mechanism;
mod names;
pub(super) mod one_off;
pub(super) mod preamble;
pub(crate) mod profile;
pub(super) mod user;
pub(crate) mod users;
pub(super) mod volumes;
