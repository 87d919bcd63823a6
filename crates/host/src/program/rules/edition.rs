//! Names what edition 4 has changed. No other code compares an edition with that number.
//!
//! `docs/internals/formats.md` defines each change. Logs replay through all of them.

use super::preamble::Preamble;
use serde::{Deserialize, Serialize};

/// How a version's program is treated. The default is that of the older editions.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Behaviour {
    /// Whether its first process gets the stop signal alone, and its keepers decide on the stop.
    pub(crate) ends_in_order: bool,
    /// Whether the crash of one of its servers ends it.
    pub(crate) ends_with_servers: bool,
    /// Whether only those processes are keepers that can hold data.
    pub(crate) finds_keepers: bool,
    /// Whether the tracer gives it its image's users, and their files.
    pub(crate) has_users: bool,
    /// Whether its image alone decides on the time zone, the locale and the temporary folder.
    pub(crate) has_own_surroundings: bool,
    /// Whether its entrypoint is process 1 of its namespace, instead of init.
    pub(crate) is_process_one: bool,
    /// Whether OpenSSL draws from the tracer, and mixes nothing in.
    pub(crate) agrees_openssl: bool,
    /// Whether a `Content-Encoding` that nobody has registered counts as none.
    pub(crate) ignores_unknown_codings: bool,
    /// Whether its clock avoids whole milliseconds, and gains nothing from an event loop's turns.
    pub(crate) has_steady_clock: bool,
}

impl Behaviour {
    /// The first edition that has any of this.
    pub(super) const EDITION: u8 = 4;

    pub(crate) fn of(rules: &Preamble) -> Self {
        let is_new = rules.edition >= Self::EDITION;
        let is_container = is_new && rules.image.is_some();
        Self {
            ends_in_order: is_new,
            ends_with_servers: is_new,
            finds_keepers: is_container,
            has_users: is_container,
            has_own_surroundings: is_container,
            is_process_one: is_container,
            agrees_openssl: is_new,
            ignores_unknown_codings: is_new,
            has_steady_clock: is_new,
        }
    }
}
