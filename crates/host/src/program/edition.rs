//! The table of all differences between editions. No other code compares an edition's number to
//! decide how a program runs.
//!
//! `docs/internals/formats.md` defines each difference. Logs replay through all of them, so a row
//! never changes once its edition is released.

use serde::{Deserialize, Serialize};

/// The edition of new chains.
pub(crate) const NEWEST: u8 = 5;

/// What decides on a version's behaviour.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Basis {
    pub(crate) edition: u8,
    /// Whether it has folder preservation, which is older than editions.
    pub(crate) folder: bool,
    pub(crate) image: bool,
    /// Whether it has the mechanism `namespaces`.
    pub(crate) namespaces: bool,
}

/// Which versions have a row of the table.
#[derive(Clone, Copy)]
enum Since {
    /// Those with folder preservation.
    Folder,
    /// Those of this edition, and later ones.
    Edition(u8),
    /// Likewise, but only images.
    Images(u8),
    /// Likewise, but only those with the mechanism `namespaces`.
    Namespaces(u8),
}

impl Since {
    const fn includes(self, basis: Basis) -> bool {
        match self {
            Self::Folder => basis.folder,
            Self::Edition(first) => basis.edition >= first,
            Self::Images(first) => basis.image && basis.edition >= first,
            Self::Namespaces(first) => basis.namespaces && basis.edition >= first,
        }
    }
}

macro_rules! table {
    ($($(#[$doc:meta])* $flag:ident: $since:expr,)*) => {
        /// How a version's program is treated. The default is that of the oldest versions.
        #[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
        pub(crate) struct Behaviour {
            $($(#[$doc])* pub(crate) $flag: bool,)*
        }

        impl Behaviour {
            pub(crate) const fn of(basis: Basis) -> Self {
                use Since::{Edition, Folder, Images, Namespaces};
                Self { $($flag: $since.includes(basis),)* }
            }
        }
    };
}

table! {
    /// Whether a state has an index, which keeps deletions, times, modes and hard links.
    preserves_folder: Folder,
    /// Whether its umask is 022, and the files in its user's home get agreed times.
    has_equal_files: Folder,
    /// Whether a switch waits for it to save, and discards the files of a save that has failed.
    waits_for_save: Folder,

    /// Whether it gets `QUORATE_EDITION`, and each script that it starts has its own randomness.
    separates_scripts: Edition(1),
    /// Whether children in other process groups get `SIGTERM`.
    signals_daemons: Edition(1),
    /// Whether `fsync` and its like succeed without effect.
    ignores_syncs: Edition(1),
    /// Whether it can read its clock from a mapped file.
    has_clock_file: Edition(1),
    /// Whether each command's name has its own `AT_RANDOM`.
    seeds_commands: Edition(1),
    /// Whether its clock adds no real time before the first request.
    holds_start_time: Edition(1),
    /// Whether waits for a `futex` or a `timerfd` count as sleeps.
    counts_waits: Edition(1),
    /// Whether its further listeners get spare ports, and its clients have an agreed port.
    agrees_ports: Edition(1),
    /// Whether standard input, bulk reads and `/proc/sys/kernel/random/uuid` have agreed values.
    agrees_devices: Edition(1),
    /// Whether a file keeps its inode number and birth time when it is renamed.
    tracks_files: Edition(1),

    /// Whether its user is `quorate`, with `namespaces`.
    maps_user: Edition(2),
    /// Whether a state's hash covers the hashes of its files.
    hashes_by_file: Edition(2),
    /// Whether its replicas always announce their states.
    announces_states: Edition(2),
    /// Whether glibc rounds equally on processors with and without FMA.
    rounds_equally: Edition(2),
    /// Whether a read without an answer restores an instance, unless it is on a read route.
    distrusts_reads: Edition(2),
    /// Whether a near deadline arrives once a thread has waited for it repeatedly.
    reaches_deadlines: Edition(2),

    /// Whether any error after `SIGTERM` discards its files.
    needs_clean_exit: Edition(3),
    /// Whether a death by `SIGBUS`, `SIGXFSZ` or `SIGKILL` ends it, also in a replay.
    ends_with_deaths: Edition(3),
    /// Whether its limit of descriptors is the same on all machines.
    limits_descriptors: Edition(3),
    /// Whether a state has entries named `*.pid`, unless they hold one number.
    keeps_pid_names: Edition(3),
    /// Whether a state has named pipes.
    keeps_pipes: Edition(3),
    /// Whether copies keep holes, which it cannot see.
    hides_holes: Edition(3),
    /// Whether a file keeps a time that it has set.
    keeps_set_times: Edition(3),
    /// Whether setting or removing an extended attribute fails.
    refuses_attributes: Edition(3),
    /// Whether the files of its root have equal attributes.
    names_root: Edition(3),
    /// Whether it gets the library in `answers/`.
    has_library: Edition(3),
    /// Whether Python's `sqlite3` reads the tracer's clock.
    traces_sqlite: Edition(3),
    /// Whether only a further file makes the tracer forget others.
    forgets_on_growth: Edition(3),
    /// Whether a replica replaces a state of it that a quorum contradicts.
    follows_quorum: Edition(3),

    /// Whether its first process gets the stop signal alone, and its keepers decide on the stop.
    ends_in_order: Edition(4),
    /// Whether the crash of one of its servers ends it.
    ends_with_servers: Edition(4),
    /// Whether OpenSSL draws from the tracer, and mixes nothing in.
    agrees_openssl: Edition(4),
    /// Whether a `Content-Encoding` that nobody has registered counts as none.
    ignores_unknown_codings: Edition(4),
    /// Whether its clock avoids whole milliseconds, and gains nothing from an event loop's turns.
    has_steady_clock: Edition(4),
    /// Whether Python's sources get agreed times like any other file.
    dates_python: Edition(4),
    /// Whether a file gets its request's time if only its attributes have changed.
    dates_touched_files: Edition(4),
    /// Whether `NODE_OPTIONS` has no needless quotes, which `node $NODE_OPTIONS` would pass on.
    has_bare_node_options: Edition(4),
    /// Whether a listing is sorted as a whole, and not in the pieces that it is read in.
    sorts_whole_folders: Edition(4),
    /// Whether it cannot hide its descriptors, which only a tracer of root would still see.
    stays_inspectable: Edition(4),
    /// Whether files get their time in locked folders too, and after inotify has overflowed.
    dates_all_files: Edition(4),
    /// Whether it cannot make a network namespace.
    shares_network: Edition(4),
    /// Whether its checkpoints need the votes of a quorum.
    has_voted_checkpoints: Edition(4),
    /// Whether it can have dumps and further images, so that a start removes the state of one.
    has_databases: Edition(4),
    /// Whether only those processes are keepers that can hold data.
    finds_keepers: Images(4),
    /// Whether `getppid` hides the end of a parent during a stop.
    keeps_parents: Images(4),
    /// Whether the tracer gives it its image's users, and their files.
    has_users: Images(4),
    /// Whether its image alone decides on the time zone, the locale and the temporary folder.
    has_own_surroundings: Images(4),
    /// Whether its entrypoint is process 1 of its namespace, instead of init.
    is_process_one: Images(4),
    /// Whether its state records which volumes were filled.
    records_volumes: Images(4),

    /// Whether a response header that is not ASCII is percent-encoded.
    encodes_headers: Edition(5),
    /// Whether `Quorate-Seed` depends on the common secret, so that no client can compute it.
    hides_seed: Edition(5),
    /// Whether proxy headers give every client an address that is neither local nor private.
    has_distant_clients: Edition(5),
    /// Whether a volume that it adds gets the files that the version before it had written there.
    adopts_files: Edition(5),
    /// Whether it has a network that only its replica can enter, and that nothing leaves.
    has_own_network: Namespaces(5),
    /// Whether its requests come from the address of a bridge, and not from the loopback.
    has_bridge_peer: Images(5),
    /// Whether a plain checkpoint without a call since a due dump returns to the raw files.
    gives_up_dumps: Edition(5),
    /// Whether every dump script of an image gets that image's command.
    tells_scripts_command: Edition(5),
    /// Whether a start waits for its work until its deadline, under `settle` or `timers`.
    settles_start: Edition(5),
    /// Whether a timer of Node moves the shared clock only if a promise has waited for it.
    has_private_timers: Edition(5),
    /// Whether a server may exit with an error within the request that has started it.
    excuses_helpers: Edition(5),
    /// Whether an image that has ended no longer keeps the others' timers from firing.
    forgets_ended_images: Edition(5),
    /// Whether its timers make up the turns of a pause, and its replica answers ticks.
    makes_up_turns: Edition(5),
    /// Whether it can have an operators' command.
    runs_commands: Edition(5),
    /// Whether its replica answers notes on mail.
    knows_notes: Edition(5),
    /// Whether browsers may keep a response with a validator, unless it says otherwise.
    lets_files_be_kept: Edition(5),
    /// Whether an image loads the library for OpenSSL, whatever its `LD_PRELOAD` says.
    keeps_libraries: Edition(5),
    /// Whether its state holds files of the replica: those of workers, and the cookies of `users`.
    has_own_files: Edition(5),
    /// Whether the mechanism `go` edits executables of Go 1.27.
    edits_go_27: Edition(5),
}

impl Behaviour {
    /// The behaviour of a new chain's program without an image or `namespaces`.
    pub(crate) const NEWEST: Self = Self::of_edition(NEWEST);

    /// Returns the behaviour of a program without an image or `namespaces`.
    pub(crate) const fn of_edition(edition: u8) -> Self {
        Self::of(Basis { edition, folder: true, image: false, namespaces: false })
    }
}
