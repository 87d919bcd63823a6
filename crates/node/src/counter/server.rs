//! The server that runs in the counter's process.

use super::{
    CounterCommand, CounterReply, LINGER, TIMEOUT,
    launch::{self, Handles},
    peer, read, write,
};
use crate::error::RunError;
use quorate_config::counter_lock_path;
use quorate_crypto::{Counter, Domain, Role, SecretKey, counter::CounterBackend as _};
use quorate_system::locked;
use quorate_types::Epoch;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fmt::Display,
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsFd as _,
        unix::{
            ffi::OsStrExt as _,
            fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
            net::{UnixListener, UnixStream},
        },
    },
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

/// How often a counter checks whether it is still needed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The most connections at once. A replica has one.
const CONNECTIONS_MAX: u64 = 64;

/// Runs the counter that a replica started, until nobody needs it any more. Standard input is its
/// socket, and standard output its `counter.lock`.
pub fn serve(origin: &str) -> Result<(), RunError> {
    hide_memory()?;
    let socket = io::stdin().as_fd().try_clone_to_owned().map_err(without_socket)?;
    let lock = io::stdout().as_fd().try_clone_to_owned().map_err(without_socket)?.into();
    serve_at(Handles { socket, lock }, origin)
}

/// Runs a counter that a service manager started, for the replica that runs as `replica_user`. It
/// serves the chain that this replica names first, and ends when its `counter.lock` is removed.
pub fn serve_standalone(socket: &Path, replica_user: &str) -> Result<(), RunError> {
    hide_memory()?;
    let user = replica_user.parse().ok().or_else(|| Some(launch::ids_of(replica_user)?.0));
    let user = user.ok_or_else(|| failed(format_args!("there is no user {replica_user:?}")))?;
    let (listener, lock) =
        listen(socket).map_err(|error| failed(format_args!("{}: {error}", socket.display())))?;
    CounterServer::new(None, lock, user).run(listener);
    Ok(())
}

pub(super) fn serve_at(Handles { socket, lock }: Handles, origin: &str) -> Result<(), RunError> {
    rustix::net::listen(&socket, 16).map_err(without_socket)?;
    let user = lock.metadata().map_err(without_socket)?.uid();
    let chain = Chain::new(origin).map_err(failed)?;
    CounterServer::new(Some(chain), lock, user).run(socket.into());
    Ok(())
}

/// Neither a core dump nor another process of this user may show the key.
fn hide_memory() -> Result<(), RunError> {
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .map_err(|error| failed(format_args!("its memory cannot be protected: {error}")))
}

fn failed(reason: impl Display) -> RunError {
    RunError::new("counter-start", reason)
}

fn without_socket(error: impl Display) -> RunError {
    failed(format_args!("no replica passed it a socket: {error}"))
}

/// Makes the socket and its lock. All users may open them, because the counter checks each peer.
fn listen(socket: &Path) -> io::Result<(UnixListener, File)> {
    if socket.symlink_metadata().is_ok_and(|it| !it.file_type().is_socket()) {
        return Err(io::Error::other("it exists, and is not a socket"));
    }
    match UnixStream::connect(socket) {
        Ok(_) => return Err(io::Error::other("a counter already listens there")),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(socket)?,
        Err(_) => {}
    }
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, Permissions::from_mode(0o666))?;
    let lock = File::create(counter_lock_path(socket))?;
    lock.set_permissions(Permissions::from_mode(0o644))?;
    Ok((listener, lock))
}

/// The counters of one chain.
struct Chain {
    origin: String,
    /// Those of the two newest epochs that were opened. So a dropped epoch gets no second key.
    counters: BTreeMap<Epoch, Counter>,
}

impl Chain {
    fn new(origin: &str) -> Result<Self, String> {
        let mut chain = Self { origin: origin.to_owned(), counters: BTreeMap::new() };
        chain.open(Epoch(0)).and(Ok(chain))
    }

    /// Returns whether the epoch has a counter.
    fn open(&mut self, epoch: Epoch) -> Result<bool, String> {
        let mut seed = zeroize::Zeroizing::new([0; 32]);
        getrandom::fill(&mut *seed).map_err(|error| format!("no randomness: {error}"))?;
        self.counters.entry(epoch).or_insert_with(|| Counter::new(&self.origin, &seed));
        if self.counters.len() > 2 {
            self.counters.pop_first();
        }
        Ok(self.counters.contains_key(&epoch))
    }
}

struct CounterServer {
    /// `None` until the replica has named its chain.
    chain: Mutex<Option<Chain>>,
    /// Whether a service manager decides when the counter exits.
    is_standalone: bool,
    lock: File,
    /// The replica's user.
    user: u32,
    connected: AtomicU64,
    ended: AtomicBool,
}

impl CounterServer {
    fn new(chain: Option<Chain>, lock: File, user: u32) -> Arc<Self> {
        let (is_standalone, (connected, ended)) = (chain.is_none(), Default::default());
        Arc::new(Self { chain: Mutex::new(chain), is_standalone, lock, user, connected, ended })
    }

    fn run(self: Arc<Self>, listener: UnixListener) {
        let accepting = Arc::clone(&self);
        thread::spawn(move || accepting.accept(&listener));
        let mut last_used = Instant::now();
        while !self.ended.load(SeqCst)
            && self.lock.metadata().is_ok_and(|lock| lock.nlink() > 0)
            && last_used.elapsed() < LINGER
        {
            thread::sleep(CHECK_INTERVAL);
            if self.is_standalone || self.connected.load(SeqCst) > 0 {
                last_used = Instant::now();
            }
        }
    }

    fn accept(self: Arc<Self>, listener: &UnixListener) {
        for stream in listener.incoming().flatten() {
            if !peer::is_user(&stream, self.user) || self.connected.load(SeqCst) >= CONNECTIONS_MAX
            {
                continue;
            }
            self.connected.fetch_add(1, SeqCst);
            let server = Arc::clone(&self);
            let spawned = thread::Builder::new().spawn(move || {
                // Every connection ends with an error, at the latest when its replica exits.
                let _ = server.serve_connection(stream);
                server.connected.fetch_sub(1, SeqCst);
            });
            if spawned.is_err() {
                self.connected.fetch_sub(1, SeqCst);
            }
        }
    }

    fn serve_connection(&self, mut stream: UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        if !peer::has_opened(&stream, &self.lock)? {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        stream.set_read_timeout(None)?;
        let mut epoch = Epoch(0);
        loop {
            let answer =
                self.answer(&read(&mut stream)?, &mut epoch).ok_or(io::ErrorKind::InvalidInput)?;
            write(&mut stream, &answer)?;
        }
    }

    /// Opens an epoch of a chain. Returns `None` if that is not allowed.
    fn open(&self, origin: &str, epoch: Epoch) -> Option<CounterReply> {
        let mut chain = locked(&self.chain);
        if chain.is_none() {
            *chain = Chain::new(origin).ok();
        }
        if !self.is_standalone && epoch != Epoch(0) {
            return None;
        }
        let chain = chain.as_mut()?;
        if chain.origin == origin && !chain.open(epoch).ok()? {
            return Some(CounterReply::EpochOver);
        }
        Some(CounterReply::Serves(chain.origin.clone()))
    }

    /// Executes a command in its connection's epoch. Returns `None` if the command is not allowed,
    /// or not yet.
    fn answer(&self, command: &CounterCommand, epoch: &mut Epoch) -> Option<CounterReply> {
        if let CounterCommand::OpenEpoch(_, named) = command {
            *epoch = *named;
        }
        if let CounterCommand::Open(origin) | CounterCommand::OpenEpoch(origin, _) = command {
            return self.open(origin, *epoch);
        }
        // Nothing that holds the lock can panic half-way through a change.
        let mut chain = locked(&self.chain);
        let Chain { origin, counters } = chain.as_mut()?;
        let counter = counters.get_mut(epoch)?;
        Some(match command {
            CounterCommand::Key => CounterReply::Key(counter.key()),
            CounterCommand::Certify(request) => CounterReply::Certified(counter.certify(request)),
            CounterCommand::Reserved(_)
            | CounterCommand::Open(_)
            | CounterCommand::OpenEpoch(..) => return None,
            CounterCommand::Endorse(path) => {
                let identity = SecretKey::read(Path::new(OsStr::from_bytes(path)), Role::Counter);
                let bytes = Domain::new(origin).endorsement(&counter.key());
                let endorsed = identity.map(|identity| (identity.public(), identity.sign(&bytes)));
                CounterReply::Endorsed(endorsed.map_err(|error| error.to_string()))
            }
            CounterCommand::End if self.is_standalone => return None,
            CounterCommand::End => {
                self.ended.store(true, SeqCst);
                CounterReply::Ended
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(server: &CounterServer, origin: &str, epoch: u64) -> Option<CounterReply> {
        let mut own = Epoch(0);
        server.answer(&CounterCommand::OpenEpoch(origin.to_owned(), Epoch(epoch)), &mut own)?;
        server.answer(&CounterCommand::Key, &mut own)
    }

    #[test]
    fn a_managed_counter_has_one_key_for_each_of_its_last_two_epochs() {
        let server = CounterServer::new(None, tempfile::tempfile().unwrap(), 0);
        let [first, second, third] = [0, 1, 2].map(|epoch| key(&server, "a", epoch).unwrap());
        assert!(first != second && second != third);
        assert_eq!(key(&server, "another chain", 3), None);
        assert_eq!(
            [0, 1, 2].map(|epoch| key(&server, "a", epoch)),
            [None, Some(second), Some(third)]
        );
        assert_eq!(server.open("a", Epoch(0)), Some(CounterReply::EpochOver));
        let started = CounterServer::new(Chain::new("a").ok(), tempfile::tempfile().unwrap(), 0);
        assert_eq!([0, 1].map(|epoch| key(&started, "a", epoch).is_some()), [true, false]);
    }
}
