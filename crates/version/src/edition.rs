//! The table of all differences between editions. No other code compares an edition's number to
//! decide how a program runs.
//!
//! The comment of each flag defines its difference from the edition before, and `tracer.rs` defines
//! edition 0. Logs replay through all of them, so a row never changes once its edition is released.
//!
//! Logs also replay through the edits of `java` (`crates/host/agreed/java`) and `go`
//! (`crates/sandbox/src/tracer/go.rs`). Another edit, or a further version of Go, needs a new
//! edition.
//!
//! # Differences without a flag of their own
//!
//! - Edition 1. **`stat`, with `trace`:** The tracer answers a plain call in one stop instead of
//!   two, with the same values.
//! - Edition 4. **Named pipes in an image.** The image keeps them.
//! - Edition 5. **The scripts `postgres` and `mariadb`:** They mean `postgres-2` and `mariadb-2`. A
//!   version has the script's hash, never its name. Before, they meant `postgres-1` and
//!   `mariadb-1`. Raising the edition replaces those, if they are inherited.
//! - Edition 6. **The script `postgres`:** It means `postgres-3`, which keeps the rows of a
//!   materialised view. `postgres-2` refreshed it.

use serde::{Deserialize, Serialize};

/// The edition of new chains.
pub const NEWEST: u8 = 6;

/// What decides on a version's behaviour.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Basis {
    pub(crate) edition: u8,
    /// Whether it has folder preservation, which is older than editions.
    pub folder: bool,
    pub image: bool,
    /// Whether it has the mechanism `namespaces`.
    pub namespaces: bool,
    /// Whether it has the mechanism `turns`.
    pub turns: bool,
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
    /// Likewise, but only those with the mechanism `turns`.
    Turns(u8),
}

impl Since {
    const fn includes(self, basis: Basis) -> bool {
        match self {
            Self::Folder => basis.folder,
            Self::Edition(first) => basis.edition >= first,
            Self::Images(first) => basis.image && basis.edition >= first,
            Self::Namespaces(first) => basis.namespaces && basis.edition >= first,
            Self::Turns(first) => basis.turns && basis.edition >= first,
        }
    }
}

macro_rules! table {
    ($($(#[$doc:meta])* $flag:ident: $since:expr,)*) => {
        /// How a version's program is treated. The default is that of the oldest versions.
        #[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
        pub struct Behaviour {
            $($(#[$doc])* pub $flag: bool,)*
        }

        impl Behaviour {
            pub(crate) const fn of(basis: Basis) -> Self {
                use Since::{Edition, Folder, Images, Namespaces, Turns};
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

    // Edition 1.

    /// Whether it gets `QUORATE_EDITION`, and each script that it starts has its own randomness.
    ///
    /// **Python and Node scripts.** Each process has its own random values
    /// (`docs/tasks/determinism.md`).
    ///
    /// **Node's timers.** A timer that no request waits for, as after `unref`, does not move the
    /// clock.
    ///
    /// **Python's `random`:** Its seed comes from its own stream, so calling it changes no later
    /// token.
    separates_scripts: Edition(1),

    /// Whether children in other process groups get `SIGTERM`.
    ///
    /// **Daemons.** Children in other process groups get `SIGTERM`, once the program's own group
    /// has exited.
    signals_daemons: Edition(1),

    /// Whether `fsync` and its like succeed without effect.
    ///
    /// **`fsync`, `fdatasync`, `sync_file_range`, `syncfs`, `sync`:** In a sandbox with seccomp,
    /// they succeed without effect, even on an invalid descriptor.
    ignores_syncs: Edition(1),

    /// Whether it can read its clock from a mapped file.
    ///
    /// **The clock file, with `trace`:** Descriptor 999 is mapped as the vDSO, which gives the
    /// tracer's clock values without a stop. The program can see the descriptor and the mappings.
    /// With `fixed-addresses`, there is no such file.
    ///
    /// **Descriptors 999 to 1001, with `trace`:** They survive `exec` and `close_range`. A range
    /// that spans them closes only the lower descriptors.
    has_clock_file: Edition(1),

    /// Whether each command's name has its own `AT_RANDOM`.
    ///
    /// **`AT_RANDOM`, with `trace`:** Each command name has a stream: 2^64 - 1, minus the first 52
    /// bits of the SHA-256 of `/proc/PID/comm`.
    seeds_commands: Edition(1),

    /// Whether its clock adds no real time before the first request.
    ///
    /// **The clock before the first request, with `trace`:** It never adds real time, and sleeps
    /// may add more than 30 s.
    holds_start_time: Edition(1),

    /// Whether waits for a `futex` or a `timerfd` count as sleeps.
    ///
    /// **Waits on a wall clock, with `trace`:** A `futex` that times out counts as a sleep. So does
    /// an absolute `timerfd_settime` that is less than 30 s ahead.
    counts_waits: Edition(1),

    /// Whether its further listeners get spare ports, and its clients have an agreed port.
    ///
    /// **Further TCP listeners, with `trace`:** They get spare ports (`port.rs`) on the loopback,
    /// and see the ports that they asked for. Port 0 on the loopback is seen as 40001 onwards. It
    /// reuses the spares of such listeners that have closed. Without a spare, the call runs
    /// unchanged.
    ///
    /// **The peer's port, with `trace`:** 39999, for connections to port 40000.
    agrees_ports: Edition(1),

    /// Whether standard input, bulk reads and `/proc/sys/kernel/random/uuid` have agreed values.
    ///
    /// **A random device as standard input, or read in pieces of at least 64 KiB, with `trace`:**
    /// The request's nth process that does so has the stream 2^32 + n, counting from 1.
    ///
    /// **`/proc/sys/kernel/random/uuid`, with `trace`:** Descriptor 1001 gives a version 4 UUID
    /// from a draw of 37 bytes, one per character.
    agrees_devices: Edition(1),

    /// Whether a file keeps its inode number and birth time when it is renamed.
    ///
    /// **Inode number, with `trace`:** The hash covers the path at which the file was first
    /// examined, and then its number among the files seen there: from 1, in 64 big-endian bits.
    ///
    /// **Birth time, with `trace`:** the time that was first reported for the file.
    ///
    /// A file keeps its inode number and birth time when it is renamed or deleted, until the
    /// program restarts. The tracer remembers at least the 50,000 files that were examined last.
    tracks_files: Edition(1),

    // Edition 2.

    /// Whether its user is `quorate`, with `namespaces`.
    ///
    /// **The user and the group, with `namespaces`:** Both are `quorate`, with the id 1000.
    /// `/etc/passwd` and `/etc/group` have only them, `root`, and `nobody` or `nogroup`.
    maps_user: Edition(2),

    /// Whether a state's hash covers the hashes of its files.
    ///
    /// **The hash of a kept state.** It covers each file's SHA-256 in place of its bytes, so an
    /// unchanged file need not be read.
    hashes_by_file: Edition(2),

    /// Whether its replicas always announce their states.
    announces_states: Edition(2),

    /// Whether glibc rounds equally on processors with and without FMA.
    ///
    /// **`GLIBC_TUNABLES`:** `glibc.cpu.hwcaps=-FMA,-FMA4`, so that glibc rounds equally on
    /// processors with and without FMA.
    rounds_equally: Edition(2),

    /// Whether a read without an answer restores an instance, unless it is on a read route.
    ///
    /// **A read that an instance did not answer, or executed alone.** The instance is restored,
    /// unless the path is a read route. In exchange, requests get more time
    /// (`docs/reference/limits.md`).
    ///
    /// In every edition, a logged `copies-silent` means that the request was not executed.
    distrusts_reads: Edition(2),

    /// Whether a near deadline arrives once a thread has waited for it repeatedly.
    ///
    /// **An absolute deadline less than 100 ms ahead, with `trace`:** Once a thread has waited for
    /// it repeatedly for 1 s of real time, its clock moves there. Its later deadlines in that
    /// request or start need only their own length. This covers `futex`, `clock_nanosleep` and
    /// `timerfd_settime`.
    reaches_deadlines: Edition(2),

    // Edition 3.

    /// Whether any error after `SIGTERM` discards its files.
    ///
    /// **An error after `SIGTERM`:** The files are discarded (`docs/repair/program.md`). Before,
    /// they were usually kept.
    needs_clean_exit: Edition(3),

    /// Whether a death by `SIGBUS`, `SIGXFSZ` or `SIGKILL` ends it, also in a replay.
    ///
    /// **A death by `SIGBUS`, `SIGXFSZ`, or `SIGKILL`, with `trace`:** The whole program ends,
    /// before any other process notices. That excludes a `SIGKILL` that it has sent, and a limit
    /// that it has set. Before, only `SIGKILL` counted, and not in a replay.
    ends_with_deaths: Edition(3),

    /// Whether its limit of descriptors is the same on all machines.
    ///
    /// **`RLIMIT_NOFILE`:** 16,384, soft and hard. Before, it was the replica's.
    limits_descriptors: Edition(3),

    /// Whether a state has entries named `*.pid`, unless they hold one number.
    ///
    /// **Entries named `*.pid`:** Only a regular file of at most 16 bytes with one number is left
    /// out of a state. Before, all were left out.
    keeps_pid_names: Edition(3),

    /// Whether a state has named pipes.
    ///
    /// **Named pipes.** The index of a state lists them. Before, they were lost.
    keeps_pipes: Edition(3),

    /// Whether copies keep holes, which it cannot see.
    ///
    /// **Holes.** Copies keep them. With `trace`, `st_blocks`, `SEEK_DATA` and `SEEK_HOLE` show
    /// none, and `FS_IOC_FIEMAP` fails. Before, copies filled them where that fitted.
    hides_holes: Edition(3),

    /// Whether a file keeps a time that it has set.
    ///
    /// **A modification time that is a whole millisecond.** It stays, because the program has set
    /// it, unless it equals the real time of change. The file system must store nanoseconds.
    /// Before, it became the agreed time.
    keeps_set_times: Edition(3),

    /// Whether setting or removing an extended attribute fails.
    ///
    /// **Setting or removing an extended attribute.** It fails with `EOPNOTSUPP`. Before, it could
    /// succeed until the next checkpoint.
    refuses_attributes: Edition(3),

    /// Whether the files of its root have equal attributes.
    ///
    /// **The attributes of a root's files, with `trace`:** The inode number is a hash of the path,
    /// and all times are the modification time. Before, they were the machine's.
    names_root: Edition(3),

    /// Whether it gets the library in `answers/`.
    ///
    /// **`LD_PRELOAD`, with a clock file.** It ends with `agreed/answers.so` in the program's
    /// folder, unless that cannot be loaded there. This library gives the tracer's values without a
    /// stop, and changes the code of glibc's `stat` and `open`. A seccomp filter of the program
    /// switches it off. A child in a `chroot`, or one of 32 bits, gets a warning from its loader.
    /// Before, there was no library.
    has_library: Edition(3),

    /// Whether Python's `sqlite3` reads the tracer's clock.
    ///
    /// **Date functions in Python's `sqlite3`, with `trace`:** They are SQLite's own, and read the
    /// tracer's clock. Before, the module replaced them.
    traces_sqlite: Edition(3),

    /// Whether only a further file makes the tracer forget others.
    ///
    /// **The files that the tracer remembers.** Only a further file makes it forget others. Before,
    /// any use of a file could.
    forgets_on_growth: Edition(3),

    /// Whether a replica replaces a state of it that a quorum contradicts.
    ///
    /// **A state that a quorum of other members contradicts.** The replica replaces it
    /// (`docs/repair/program.md`). Before, it only warned.
    follows_quorum: Edition(3),

    // Edition 4.

    /// Whether its first process gets the stop signal alone, and its keepers decide on the stop.
    ///
    /// **The signals of a stop.** They follow four steps (`docs/reference/programs.md`). A first
    /// signal that can do nothing becomes `SIGTERM`. Step 2 waits at most 5 s for an idle program.
    /// Steps 2 and 3 spare processes that began during the stop, or to which the program has sent
    /// `SIGINT`, `SIGQUIT`, `SIGTERM` or its own stop signal. Step 4 comes at least 3 s after the
    /// last signal. Before, the whole group got `SIGTERM` at once, or after an image's first
    /// process.
    ///
    /// **A failed stop.** A keeper ends uncleanly, unless the parent that forked it still runs and
    /// reaps it. With `trace`, that excuses no server that dies by `SIGKILL` or a fault. Status 137
    /// and `SIGKILL` are not clean. Before, only orphans and the first process counted, and with
    /// `trace`, a kill was clean.
    ends_in_order: Edition(4),

    /// Whether the crash of one of its servers ends it.
    ///
    /// **A server's unclean end between the first request and the stop, with `trace`:** The whole
    /// program ends, unless another of its processes has sent that signal, or `keep_killed` names
    /// the version. Before, the program went on.
    ends_with_servers: Edition(4),

    /// Whether OpenSSL draws from the tracer, and mixes nothing in.
    ///
    /// **OpenSSL, with `trace`:** `LD_PRELOAD` has `agreed/openssl.so` before `answers.so`. It
    /// makes `RAND_bytes`, `RAND_priv_bytes` and OpenSSL's own draws call `getrandom`. Unless it
    /// has called `accept`, a process's first draw has the stream 2^60 plus the first 52 bits of
    /// the SHA-256 of `/proc/PID/comm`. Before, its generator mixed in values that differ.
    agrees_openssl: Edition(4),

    /// Whether a `Content-Encoding` that nobody has registered counts as none.
    ///
    /// **A `Content-Encoding` other than `aes128gcm`, `br`, `bro`, `compress`, `dcb`, `dcz`,
    /// `deflate`, `exi`, `gzip`, `pack200-gzip`, `x-compress`, `x-gzip` and `zstd`:** It counts as
    /// `identity`, and clients do not get the header. Before, the response became
    /// `copy-uncoverable`.
    ignores_unknown_codings: Edition(4),

    /// Whether its clock avoids whole milliseconds, and gains nothing from an event loop's turns.
    ///
    /// **A request's clock, with `trace`:** It starts 505 µs after the agreed time, and at least 10
    /// µs after the previous start. Files still get the agreed time. Before, it started at that
    /// time.
    ///
    /// **A thread's clock.** It gains 1 µs at the 544th read, and its count begins again. From the
    /// 512th read on, a call of the `poll`, `select`, `epoll_wait` or `wait` families resets the
    /// count instead. Before, it gained 1 µs per 512 reads.
    has_steady_clock: Edition(4),

    /// Whether Python's sources get agreed times like any other file.
    ///
    /// **Files named `*.py`:** They get agreed times like any other, and a state keeps those. One
    /// from an older state has the time 0. Before, they kept their real times.
    dates_python: Edition(4),

    /// Whether a file gets its request's time if only its attributes have changed.
    ///
    /// **A file whose time was set to anything but a whole millisecond, without a write.** It gets
    /// its request's time. Before, it showed each later request's time.
    dates_touched_files: Edition(4),

    /// Whether `NODE_OPTIONS` has no needless quotes, which `node $NODE_OPTIONS` would pass on.
    ///
    /// **`NODE_OPTIONS`:** The path after `--require` has quotes only if it has a space, a quote or
    /// a backslash. Before, it always had them, which broke `node $NODE_OPTIONS`.
    has_bare_node_options: Edition(4),

    /// Whether a listing is sorted as a whole, and not in the pieces that it is read in.
    ///
    /// **A listing, with `trace`:** A `getdents64` from position 0 sorts the whole folder, and
    /// later calls continue in that list. That excludes `/proc`, and folders with 2^21 entries.
    /// Before, each result was sorted alone.
    sorts_whole_folders: Edition(4),

    /// Whether it cannot hide its descriptors, which only a tracer of root would still see.
    ///
    /// **`PR_SET_DUMPABLE` with 0, with `trace`:** It succeeds without effect. Before, it hid the
    /// process's descriptors from a replica without root.
    stays_inspectable: Edition(4),

    /// Whether files get their time in locked folders too, and after inotify has overflowed.
    ///
    /// **Files in a folder that its owner cannot enter, or after more changes than inotify holds.**
    /// They get their request's time too. Before, that depended on the machine.
    dates_all_files: Edition(4),

    /// Whether it cannot make a network namespace.
    ///
    /// **`unshare` and `clone` with `CLONE_NEWNET`:** They fail with `EPERM`. Before, that depended
    /// on the machine.
    shares_network: Edition(4),

    /// Whether its checkpoints need the votes of a quorum.
    ///
    /// **Checkpoints, without layer 2.** One follows the slot in which a quorum of that epoch has
    /// voted since the last switch (`checkpoints-by-vote`). A vote is an acceptance for
    /// deployment 0. Its serial is the first entry after that switch, and its version the SHA-256
    /// of `quorate-checkpoint/1` and that serial, as eight big-endian bytes. Before, one followed
    /// each slot that passed a multiple of the interval.
    has_voted_checkpoints: Edition(4),

    /// Whether it can have dumps and further images, so that a start removes the state of one.
    ///
    /// **Dumps.** A vote for one has `quorate-dump/1` instead (`dumps-by-vote`). A state is also
    /// due if another version wrote it. That version runs each of the next one's scripts as
    /// `/quorate/agreed/dump save`, for the images that it has, in their order, and the next one
    /// runs `load`. Their seed is that of the start, a space and the verb. Before, there were none.
    ///
    /// **A further image.** Its `work` is `work/quorate/NAME` of the state, beside the mark
    /// `.images`. A start deletes that of an image that the version lacks. Its secret is the
    /// SHA-256 of `quorate-image/1`, the program's secret and its name. Its name is its host name.
    /// Its lowest exposed port is treated as the port for requests. In all images, `/etc/hosts`
    /// ends with `127.0.0.1` and the names.
    has_databases: Edition(4),

    /// Whether only those processes are keepers that can hold data.
    ///
    /// **A keeper.** In an image, it is the first process, one that has called `listen` or `accept`
    /// or had a file of the state open for writing, and their ancestors. Elsewhere it is any
    /// process. Before, every process counted.
    finds_keepers: Images(4),

    /// Whether `getppid` hides the end of a parent during a stop.
    ///
    /// **`getppid` during a stop.** If the process that forked the caller ran when the stop began,
    /// it gives that one, also after its end.
    keeps_parents: Images(4),

    /// Whether the tracer gives it its image's users, and their files.
    ///
    /// **The first user.** It is `--user`, or else `User`, or else root, as the image's
    /// `etc/passwd` and `etc/group` resolve it. Those get no further line. An id that they lack has
    /// the group 0, and `HOME` is `/`.
    ///
    /// **`--user 1000`:** The ids are 1000, without further groups. Those files and `HOME` are as
    /// in edition 3.
    ///
    /// **Calls that read or set ids.** They follow Linux's rules for each process, with their
    /// errors. `PR_SET_KEEPCAPS` keeps root's right until `exec`. `AT_UID` and its like agree.
    ///
    /// **`SO_PEERCRED`:** It has the peer's effective ids at its last `connect`, `listen` or
    /// `socketpair`.
    ///
    /// **A file's owner.** Root sees the image's owner of that path, or of the nearest folder above
    /// that the image has. In a volume, that is the path at which the file was first examined. Any
    /// other user sees itself. Outside volumes, everybody sees the owner of a regular file that the
    /// image gives to root and another group.
    ///
    /// **Calls that succeed without effect:** `chown`, `capset`, `PR_CAPBSET_DROP`, `IPC_SET`,
    /// setting `security.capability`, and setting the mode or times of a read-only file, such as a
    /// device.
    ///
    /// **Raising a hard limit.** It succeeds, and stops at the real one.
    ///
    /// **Capabilities.** Every process has `CAP_DAC_OVERRIDE` in its user namespace, and no other.
    has_users: Images(4),

    /// Whether its image alone decides on the time zone, the locale and the temporary folder.
    ///
    /// **Variables:** `LANG`, `TMPDIR` and `TZ` are omitted too.
    has_own_surroundings: Images(4),

    /// Whether its entrypoint is process 1 of its namespace, instead of init.
    ///
    /// **Process 1.** It is the entrypoint, in its own session, and ignores no signal. Its first
    /// child has the id 2. It has the descriptors 0 to 2, and 999 to 1001.
    ///
    /// **The end of process 1.** A fault or `SIGABRT` without a handler always ends it. During a
    /// stop, so do the stop signal, `SIGINT`, `SIGQUIT` and `SIGTERM`. It is then replaced by
    /// `/quorate/reaper`, which excuses no child.
    is_process_one: Images(4),

    /// Whether its state records which volumes were filled.
    ///
    /// **`work/.quorate-volumes`:** This file of the state lists the filled volumes, one per line,
    /// sorted, without the first `/`. They never get the image's files again, and a deleted inner
    /// volume returns empty. A state without it is filled once as in edition 3.
    records_volumes: Images(4),

    // Edition 5.

    /// Whether a response header that is not ASCII is percent-encoded.
    ///
    /// **A response header's value.** Each byte above 0x7f is percent-encoded, except in
    /// `Set-Cookie`, which still gives `copy-uncoverable`. Before, the header was dropped, or gave
    /// that error if it was covered.
    ///
    /// **A `Content-Disposition` whose `filename` changes by that.** Unless it has a `filename*`,
    /// it gets `; filename*=UTF-8''NAME`. The name is read as UTF-8 if that is valid, and otherwise
    /// as Latin-1. NAME percent-encodes all but ASCII letters, digits, `.`, `-` and `_`. Before,
    /// the header was dropped.
    encodes_headers: Edition(5),

    /// Whether `Quorate-Seed` depends on the common secret, so that no client can compute it.
    ///
    /// **`Quorate-Seed`:** It is the SHA-256 of `quorate-seed/2`, the program's secret at the
    /// instance's start, and the request's seed. A chain without a common secret keeps the
    /// request's seed, and so do the tracer's values (`crates/sandbox/src/tracer.rs`). Before,
    /// it was the request's seed, which its client can compute.
    hides_seed: Edition(5),

    /// Whether proxy headers give every client an address that is neither local nor private.
    ///
    /// **The client's address:** `X-Forwarded-For` and `X-Real-IP` are `192.88.99.1`, and
    /// `Forwarded` begins with `for=192.88.99.1;`. A header that the request has, because
    /// `request_fields` names it, keeps its value. Before, no header had one.
    has_distant_clients: Edition(5),

    /// Whether a volume that it adds gets the files that the version before it had written there.
    ///
    /// **A volume that a deployment adds to an image or a further image, without layer 2.** If the
    /// running version has written or deleted any file below it, it gets what that program saw
    /// there: its own image's files, with its changes, deletions, hard links and modes. Changed
    /// entries get the switch's time. Sockets, devices, PID files and `__pycache__` are dropped,
    /// and count for nothing. Before, it got the new image's files.
    ///
    /// This flag follows the edition of the *next* version. The volume still gets the new image's
    /// files if nothing was written there, or if the running version has executed no request since
    /// the last switch. If the state already has files at that path, those stay, and nothing is
    /// added.
    adopts_files: Edition(5),

    /// Whether it has a network that only its replica can enter, and that nothing leaves.
    ///
    /// `subnet.rs` defines that network.
    has_own_network: Namespaces(5),

    /// Whether its requests come from the address of a bridge, and not from the loopback.
    ///
    /// `subnet.rs` defines that network.
    has_bridge_peer: Images(5),

    /// Whether a plain checkpoint without a call since a due dump returns to the raw files.
    ///
    /// **A plain checkpoint while the files are due for a dump, without a call since the last
    /// switch.** They are no longer due, unless another version wrote them, and the program starts
    /// from them (`failed-dump-is-given-up`). A restart at a split or a recovery leaves them due.
    /// Before, they stayed due.
    gives_up_dumps: Edition(5),

    /// Whether every dump script of an image gets that image's command.
    ///
    /// **`QUORATE_COMMAND`:** An image's dump script gets the words of that image's command, quoted
    /// for a shell and joined by spaces. Before, only `postgres-2` and `mariadb-2` got it.
    tells_scripts_command: Edition(5),

    /// Whether a start waits for its work until its deadline, under `settle` or `timers`.
    ///
    /// **A start, under `settle` or `timers`:** It ends with a wait until all threads sleep. That
    /// wait, and those around the start's timers, also in further images, give up only at the
    /// start's deadline, and never before three call timeouts. Before, each wait gave up after
    /// three call timeouts, and the start did not end with one under `settle` alone.
    settles_start: Edition(5),

    /// Whether a timer of Node moves the shared clock only if a promise has waited for it.
    ///
    /// **Node's timers, without `timers`, from Node 17 on, and outside the session tier.** Each
    /// turn has a view of the clock: the time at which the timer was set, plus its delay for each
    /// turn. The callback, and what it starts, see the later of that view and the shared clock.
    /// Code that waits for a promise which they settle moves to that time, unless another request
    /// has begun since the timer was set. Before, each turn moved the shared clock.
    has_private_timers: Edition(5),

    /// Whether a server may exit with an error within the request that has started it.
    ///
    /// **A server that exits with an error code, with `trace`:** It has not crashed if it began
    /// during the current request, which lasts until the next one begins, and its parent still
    /// runs. Death by a signal counts as before. Before, the program ended.
    excuses_helpers: Edition(5),

    /// Whether an image that has ended no longer keeps the others' timers from firing.
    ///
    /// **An image that has ended at a stop, with `timers`:** The timers of the other images go on
    /// firing. Before, they stood still if its last exit had left an orphan, so an image that needs
    /// a timer to exit was killed.
    forgets_ended_images: Edition(5),

    /// Whether its timers make up the turns of a pause, and its replica answers ticks.
    ///
    /// **A pause, with `timers`:** It consists of steps
    /// (`crates/host/src/program/running/timeline.rs`), so a repeating timer makes up its turns.
    /// Before, it was one jump.
    ///
    /// **A tick.** It is the request `HEAD /.well-known/quorate/readyz` without headers, whose salt
    /// begins with `tick/1` and two zero bytes. A version is *on trial* until its first call,
    /// unless it or a copy of it by `--again` has written its state. Without layer 2, a tick then
    /// gets 425, and is no call. Otherwise, under `timers`, the clock moves as to a request, and
    /// the tick gets 204 unless the program has ended. Before, the program got it.
    makes_up_turns: Edition(5),

    /// Whether it can have an operators' command.
    ///
    /// **`once` in the profile.** It has the `number` of its deployment, an `image` or the empty
    /// text, and `words`. While the version is on trial, they run at each start just before the
    /// program's own image, like a job, with ` exec` after the start's seed. Their exit status
    /// changes nothing. No other version inherits them. Before, the profile was refused.
    runs_commands: Edition(5),

    /// Whether its replica answers notes on mail.
    ///
    /// **A note on mail.** Replicas answer it. Before, the program got it.
    knows_notes: Edition(5),

    /// Whether browsers may keep a response with a validator, unless it says otherwise.
    ///
    /// **The default `Cache-Control`:** A response to `GET` or `HEAD` that keeps an `ETag` or
    /// `Last-Modified`, or is a 304, gets `private, no-cache, no-transform`. Before, it got
    /// `no-store, no-transform`, like all others.
    lets_files_be_kept: Edition(5),

    /// Whether an image loads the library for OpenSSL, whatever its `LD_PRELOAD` says.
    ///
    /// **An image's `/etc/ld.so.preload`:** It also names `/quorate/agreed/openssl.so`, and keeps
    /// its time. A new one has the time 0. Before, it was the image's.
    keeps_libraries: Edition(5),

    /// Whether its state holds files of the replica: those of workers, and the cookies of `users`.
    ///
    /// **A worker's files.** Once a worker has started, the replica lists its new regular files in
    /// the image's folders, other than `/etc`, logs, locks and caches. If there are more than 64,
    /// only those count that it has found. A clean stop stores those with 1 byte to 1 MiB in
    /// `work/quorate/.workers`. That is a Borsh map from each worker's name to the hash of its
    /// image, command and variables, and its paths with their modes and bytes. In a file of
    /// Berkeley DB, bytes 60 to 63 are zeroed in each block of 512 bytes that has the file's id
    /// at 52. A start with the same hash finds them, with the start's time. Before, they ended with
    /// the process.
    has_own_files: Edition(5),

    /// Whether the mechanism `go` edits executables of Go 1.27.
    ///
    /// **Go 1.27, with `go`:** It is edited like 1.26. Before, it ran unedited.
    edits_go_27: Edition(5),

    // Edition 6.

    /// Whether it goes on when one of its images exits, under `settle`.
    ///
    /// **An image's own exit, or the crash of its server.** It ends only that image, which may
    /// start again (`crates/host/src/program/running/restarts.rs`). Before, the whole program
    /// ended, and a bundle had no `restart`.
    restarts_services: Images(6),

    /// Whether an exit code fails its stop only if it may have been saving.
    ///
    /// **An exit code during a stop.** It fails the stop only if, at the stop signal or later, a
    /// process of that image has a file of the state open or mapped for writing, tries to rename,
    /// link, create or truncate one, or fails to open any file for writing. A signal, and a code
    /// that reports `SIGKILL` or a fault, always count. Before, every keeper's exit code counted.
    excuses_exit_codes: Images(6),

    /// Whether a person's cookie with a comma or a space comes back.
    ///
    /// **A cookie under `users`.** Its value may have commas and spaces, unless it has a `=`.
    /// Before, such a cookie was dropped.
    returns_more_cookies: Edition(6),

    /// Whether a timer fires after its deadline, and never at it.
    ///
    /// **A deadline, with `timers`:** It is rounded up from 1 ns later. A sleep that takes no time
    /// still takes none, and an interval keeps its rhythm. Before, a wait could end exactly at its
    /// deadline, and Ruby's `sleep` then spun.
    fires_late: Edition(6),

    /// Whether a thread's clock gains after an odd number of reads.
    ///
    /// **A thread that keeps reading its clock, with `trace`:** It gains at the 545th read, and
    /// under `timers` at the 16,385th. Before, it gained one read earlier, and so never within the
    /// pairs in which MariaDB reads.
    has_odd_period: Edition(6),

    /// Whether its requests come from an address that is not private.
    ///
    /// `subnet.rs` defines that network.
    has_distant_peer: Images(6),

    /// Whether a look-up of another domain's mail servers fails, as in an internal network of
    /// Docker.
    ///
    /// **An `MX` query for a name that its network lacks.** It gets `SERVFAIL`. Before, it got
    /// `NXDOMAIN`, so forms refused every address.
    fails_mail_queries: Edition(6),

    /// Whether a mounted file has the time of the start at which it has last changed.
    ///
    /// **The time of a mounted file or folder.** Each start stores a Borsh map in
    /// `work/quorate/.mounts`, from `SERVICE:PATH` to a SHA-256 and Unix milliseconds. A file's
    /// hash covers its bytes, and a folder's the Borsh list of its names. An entry whose hash is
    /// new gets the start's time. Before, all had the time 0.
    dates_mounted_files: Images(6),

    /// Whether a connection to the address of `--mail` must speak only SMTP.
    ///
    /// **`MAIL` after an unknown command, which is no empty line.** It gets 554. Before, the text
    /// of a webhook's request could send a mail.
    refuses_stray_mail: Edition(6),

    /// Whether a further image's mail belongs to the call at which its long job has begun.
    ///
    /// No program notices that, but all members must give a mail the same ID.
    names_mail_by_job: Edition(6),

    /// Whether it has the users, files and limits of a container.
    ///
    /// **Users, capabilities, and the owners, modes, numbers and times of files.** They follow
    /// Linux's rules (`crates/sandbox/src/tracer/container.rs`), and `chroot` works. A state keeps
    /// owners and modes (`crates/store/src/states/owners.rs`). Before, edition 4's rules held.
    ///
    /// **`read_only`:** Such a root is mounted read-only, except for a dump script. Setting the
    /// owner, the mode or the times of any read-only file but a device fails with `EROFS` there.
    ///
    /// **Folders without programs.** No file can be executed in `/dev/shm`, in a temporary folder
    /// without `exec`, or in the folders below `/quorate` of a service with `read_only`.
    ///
    /// **The other keys that protect a service** (`protection.rs`). They hold, except that a dump
    /// script has Docker's capabilities, and only the limits of its mounts. With `mem_limit`,
    /// `JAVA_TOOL_OPTIONS` ends with `-XX:MaxRAM`. Before, a bundle lacked all of those keys.
    has_container: Images(6),

    /// Whether it has the mechanism `turns`.
    ///
    /// **The machine.** All instances see the same one (`crates/sandbox/src/machine.rs`). Threads
    /// count towards `pids_limit`.
    ///
    /// **TCP.** It sends at once, and chooses nothing by chance
    /// (`crates/sandbox/src/tracer/network/steady.rs`).
    takes_turns: Turns(6),
}

impl Behaviour {
    /// The behaviour of a new chain's program without an image or `namespaces`.
    pub const NEWEST: Self = Self::of_edition(NEWEST);

    /// Returns the behaviour of a program without an image or `namespaces`.
    pub const fn of_edition(edition: u8) -> Self {
        Self::of(Basis { edition, folder: true, image: false, namespaces: false, turns: false })
    }
}
