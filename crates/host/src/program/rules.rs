//! The rules under which a version runs. They are part of its hash.

pub(crate) mod dumps;
pub(crate) mod edition;
pub(super) mod further;
pub(super) mod mechanism;
pub(crate) mod preamble;
pub(super) mod user;
pub(super) mod volumes;
