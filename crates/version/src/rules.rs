//! The rules under which a version runs. They are part of its hash.

pub(crate) mod built_in_scripts;
pub(crate) mod change;
pub(crate) mod dumps;
pub(crate) mod further;
pub mod mail;
pub mod mechanism;
mod names;
pub(crate) mod one_off;
pub(crate) mod preamble;
pub mod profile;
pub mod user;
pub mod users;
pub mod volumes;
