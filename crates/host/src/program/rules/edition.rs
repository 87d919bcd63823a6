//! Names what edition 4 has changed. No other code compares an edition with that number.
//!
//! `docs/internals/formats.md` defines each change. Logs replay through all of them.

use super::preamble::Preamble;
use crate::program::files;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// How a version's program is treated. The default is that of the older editions.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Behaviour {
    /// Whether its first process gets the stop signal alone, and its keepers decide on the stop.
    pub(crate) ends_in_order: bool,
    /// Whether the crash of one of its servers ends it.
    pub(crate) ends_with_servers: bool,
    /// Whether only those processes are keepers that can hold data.
    pub(crate) finds_keepers: bool,
    /// Whether `getppid` hides the end of a parent during a stop.
    pub(crate) keeps_parents: bool,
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
    /// Whether its state records which volumes were filled.
    pub(crate) records_volumes: bool,
    /// Whether Python's sources get agreed times like any other file.
    pub(crate) dates_python: bool,
    /// Whether a file gets its request's time if only its attributes have changed.
    pub(crate) dates_touched_files: bool,
    /// Whether `NODE_OPTIONS` has no needless quotes, which `node $NODE_OPTIONS` would pass on.
    pub(crate) has_bare_node_options: bool,
    /// Whether a listing is sorted as a whole, and not in the pieces that it is read in.
    pub(crate) sorts_whole_folders: bool,
    /// Whether it cannot hide its descriptors, which only a tracer of root would still see.
    pub(crate) stays_inspectable: bool,
    /// Whether files get their time in locked folders too, and after inotify has overflowed.
    pub(crate) dates_all_files: bool,
    /// Whether it cannot make a network namespace.
    pub(crate) shares_network: bool,
    /// Whether its checkpoints need the votes of a quorum.
    pub(crate) has_voted_checkpoints: bool,
    /// Whether it can have dumps and further images, so that a start removes the state of one.
    pub(crate) has_databases: bool,
}

impl Behaviour {
    /// The first edition that has any of this.
    pub(super) const EDITION: u8 = 4;

    /// Returns the behaviour of a program without an image.
    pub(crate) fn of_edition(edition: u8) -> Self {
        Self::of(&Preamble { edition, ..Preamble::default() })
    }

    /// Whether a file keeps its real time, which Python compares with that in a compiled file.
    pub(crate) fn keeps_real_time(self, path: &Path) -> bool {
        !self.dates_python && files::is_python(path)
    }

    pub(crate) fn of(rules: &Preamble) -> Self {
        let is_new = rules.edition >= Self::EDITION;
        let is_container = is_new && rules.image.is_some();
        Self {
            ends_in_order: is_new,
            ends_with_servers: is_new,
            finds_keepers: is_container,
            keeps_parents: is_container,
            has_users: is_container,
            has_own_surroundings: is_container,
            is_process_one: is_container,
            agrees_openssl: is_new,
            ignores_unknown_codings: is_new,
            has_steady_clock: is_new,
            records_volumes: is_container,
            dates_python: is_new,
            dates_touched_files: is_new,
            has_bare_node_options: is_new,
            sorts_whole_folders: is_new,
            stays_inspectable: is_new,
            dates_all_files: is_new,
            shares_network: is_new,
            has_voted_checkpoints: is_new,
            has_databases: is_new,
        }
    }
}
