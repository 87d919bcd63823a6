//! This replica's trusted counter, as a process of its own.
//!
//! The replica starts it, and talks to it over the socket `counter.sock` in its data folder. It
//! outlives a replica that is killed, and goes on for the next one: a crash costs no key. It ends
//! when nobody was connected for [`LINGER`], when its file `counter.lock` is gone, or when it is
//! told to. `launch` says as which user it runs.
//!
//! The key is made in the process and is written nowhere. So a counter that was started again is
//! another one, whatever anybody copied; `quorate_protocol::pbft::hybster` says what the replicas
//! do then. What keeps the operator of this machine from reading the process's memory is the
//! machine: the same program can run where not even the operator can.
//!
//! An identity is a key in a file of the counter's user. It signs nothing but the key that the
//! process made, so that peers can tell that from one which a replica made up.

mod launch;

use crate::run::RunError;
use borsh::{BorshDeserialize, BorshSerialize};
use launch::Handles;
use quorate_crypto::{
    Counter, Domain, Role, SecretKey,
    counter::{Backend, Certified, CounterError, Request},
};
use quorate_types::{Digest, PublicKey, Signature, Wire};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use std::{
    ffi::OsStr,
    fs::File,
    io::{self, Read as _, Write as _},
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::{
            ffi::OsStrExt as _,
            fs::MetadataExt as _,
            net::{UnixListener, UnixStream},
        },
    },
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

/// The command that runs the process.
pub const COMMAND: &str = "counter";

const SOCKET: &str = "counter.sock";
/// The process holds it open, and ends when it is removed: with the folder, or for a successor.
const LOCK: &str = "counter.lock";

/// For how long a counter waits for its replica.
pub const LINGER: Duration = Duration::from_secs(600);
/// How often it looks whether it is still wanted.
const LOOK: Duration = Duration::from_millis(500);
/// For how long a replica waits until its counter runs, and for each answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// A vote takes less than a tenth of this.
const FRAME_BYTES_MAX: usize = 4_096;

/// What is asked over the socket.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
enum Order {
    Key,
    Certify(Request),
    AdvanceEpoch(Digest),
    End,
    /// Endorse the key with the identity in the file of this path.
    Endorse(Vec<u8>),
}

/// What is answered.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
enum Answer {
    Key(PublicKey),
    Certified(Result<Certified, CounterError>),
    Ended,
    Endorsed(Result<(PublicKey, Signature), String>),
}

/// A path to the socket that is short enough, however deep the folder lies: by way of the open
/// folder, which must live as long as the path is used.
fn socket_in(folder: &File) -> PathBuf {
    format!("/proc/self/fd/{}/{SOCKET}", folder.as_raw_fd()).into()
}

fn write(stream: &mut UnixStream, value: &impl Wire) -> io::Result<()> {
    let bytes = value.to_wire();
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    stream.write_all(&[&length.to_le_bytes()[..], &bytes].concat())
}

fn read<T: Wire>(stream: &mut UnixStream) -> io::Result<T> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
    if length > FRAME_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes)?;
    T::from_wire(&bytes, FRAME_BYTES_MAX)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// The replica's end. Clones share one connection.
#[derive(Clone, Debug)]
pub struct CounterProcess {
    stream: Arc<Mutex<UnixStream>>,
    socket: PathBuf,
    uid: u32,
}

impl CounterProcess {
    /// Connects to the counter of a data folder. If none runs, one is started, as this user.
    ///
    /// # Errors
    /// Why there is none.
    pub fn open(data: &Path, origin: &str, user: Option<&str>) -> Result<Self, String> {
        let failed = |error: io::Error| format!("{}: {error}", data.display());
        let folder = File::open(data).map_err(failed)?;
        let connect = || UnixStream::connect(socket_in(&folder));
        let stream = connect().or_else(|error| {
            // After any other error a counter may still run, and a new one would cost its key.
            if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) {
                return Err(failed(error));
            }
            let handles = Handles::new(data, &folder).map_err(failed)?;
            launch::wait_for(launch::spawn(&handles, origin, user)?, connect)
        })?;
        stream.set_read_timeout(Some(PATIENCE)).map_err(failed)?;
        let peer = rustix::net::sockopt::socket_peercred(&stream);
        let uid = peer.map_err(|error| failed(error.into()))?.uid.as_raw();
        if user.is_some_and(|user| launch::ids_of(user).is_none_or(|ids| ids.0 != uid)) {
            tracing::warn!(uid, "the trusted counter runs as another user than counter_user");
        }
        Ok(Self { stream: Arc::new(Mutex::new(stream)), socket: data.join(SOCKET), uid })
    }

    /// The user as which the process runs, by the kernel's word.
    #[must_use]
    pub fn uid(&self) -> u32 {
        self.uid
    }

    /// Has the counter endorse its key by the identity in a file; gives the identity, too.
    ///
    /// # Errors
    /// Why it cannot.
    pub fn endorse(&self, identity: &Path) -> Result<(PublicKey, Signature), String> {
        match self.ask(&Order::Endorse(identity.as_os_str().as_bytes().to_vec())) {
            Ok(Answer::Endorsed(answer)) => answer,
            _ => Err("it knows no identities; remove counter.lock to end an older one".to_owned()),
        }
    }

    /// Ends the process: for clusters that leave nothing behind.
    pub fn end(&self) {
        // Who is gone has ended.
        if self.ask(&Order::End).is_ok() {
            let _ = std::fs::remove_file(&self.socket);
        }
    }

    fn ask(&self, order: &Order) -> Result<Answer, CounterError> {
        let gone = |error: io::Error| CounterError::Gone(error.to_string());
        let mut stream = self.stream.lock().unwrap_or_else(PoisonError::into_inner);
        write(&mut stream, order).map_err(gone)?;
        read(&mut stream).map_err(gone)
    }

    fn key(&self, order: &Order) -> Result<PublicKey, CounterError> {
        match self.ask(order)? {
            Answer::Key(key) => Ok(key),
            _ => Err(CounterError::Gone("it answers something else".to_owned())),
        }
    }

    /// [`Backend::certify`], for who shares it.
    ///
    /// # Errors
    /// [`CounterError`].
    pub fn certify(&self, request: &Request) -> Result<Certified, CounterError> {
        match self.ask(&Order::Certify(request.clone()))? {
            Answer::Certified(answer) => answer,
            _ => Err(CounterError::Gone("it answers something else".to_owned())),
        }
    }
}

impl Backend for CounterProcess {
    fn public(&mut self) -> Result<PublicKey, CounterError> {
        self.key(&Order::Key)
    }

    fn certify(&mut self, request: &Request) -> Result<Certified, CounterError> {
        Self::certify(self, request)
    }

    fn advance_epoch(&mut self, anchor: &Digest) -> Result<PublicKey, CounterError> {
        self.key(&Order::AdvanceEpoch(*anchor))
    }
}

/// Runs a counter until nobody needs it any more. Standard input is its socket, and standard output
/// its `counter.lock`.
///
/// # Errors
/// [`RunError`] when it cannot start.
pub fn serve(origin: &str) -> Result<(), RunError> {
    // Neither a core dump nor another process of this user is to show the key.
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        return Err(RunError::new("counter-start", format!("its memory is open: {error}")));
    }
    let socket = io::stdin().as_fd().try_clone_to_owned().map_err(without_socket)?;
    let lock = io::stdout().as_fd().try_clone_to_owned().map_err(without_socket)?.into();
    serve_at(Handles { socket, lock }, origin)
}

fn without_socket(error: impl std::fmt::Display) -> RunError {
    RunError::new("counter-start", format!("no replica handed it a socket: {error}"))
}

fn serve_at(Handles { socket, lock }: Handles, origin: &str) -> Result<(), RunError> {
    rustix::net::listen(&socket, 16).map_err(without_socket)?;
    let listener = UnixListener::from(socket);
    let mut seed = zeroize::Zeroizing::new([0; 32]);
    getrandom::fill(&mut *seed)
        .map_err(|error| RunError::new("counter-start", format!("no randomness: {error}")))?;
    let served = Arc::new(Served {
        counter: Mutex::new(Counter::new(origin, &seed)),
        domain: Domain::new(origin),
        connected: AtomicU64::new(0),
        ended: AtomicBool::new(false),
    });
    let accepting = Arc::clone(&served);
    thread::spawn(move || accepting.accept(&listener));
    let mut last = Instant::now();
    while !served.ended.load(SeqCst)
        && lock.metadata().is_ok_and(|lock| lock.nlink() > 0)
        && last.elapsed() < LINGER
    {
        thread::sleep(LOOK);
        if served.connected.load(SeqCst) > 0 {
            last = Instant::now();
        }
    }
    Ok(())
}

struct Served {
    counter: Mutex<Counter>,
    domain: Domain,
    connected: AtomicU64,
    ended: AtomicBool,
}

impl Served {
    fn accept(self: Arc<Self>, listener: &UnixListener) {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { continue };
            let served = Arc::clone(&self);
            served.connected.fetch_add(1, SeqCst);
            thread::spawn(move || {
                while let Ok(order) = read(&mut stream)
                    && write(&mut stream, &served.answer(&order)).is_ok()
                {}
                served.connected.fetch_sub(1, SeqCst);
            });
        }
    }

    fn answer(&self, order: &Order) -> Answer {
        let mut counter = self.lock();
        match order {
            Order::Key => Answer::Key(counter.key()),
            Order::Certify(request) => Answer::Certified(counter.certify(request)),
            Order::AdvanceEpoch(anchor) => match counter.advance_epoch(anchor) {
                Ok(key) => Answer::Key(key),
                Err(error) => Answer::Certified(Err(error)),
            },
            Order::Endorse(path) => {
                let identity = SecretKey::read(Path::new(OsStr::from_bytes(path)), Role::Counter);
                let bytes = self.domain.endorsement(&counter.key());
                let endorsed = identity.map(|identity| (identity.public(), identity.sign(&bytes)));
                Answer::Endorsed(endorsed.map_err(|error| error.to_string()))
            }
            Order::End => {
                self.ended.store(true, SeqCst);
                Answer::Ended
            }
        }
    }

    // Nothing that holds the lock can panic half-way through a change.
    fn lock(&self) -> MutexGuard<'_, Counter> {
        self.counter.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_crypto::counter::conformance;

    /// Serves in a thread, and connects.
    fn served(origin: &str) -> CounterProcess {
        // Removed with the last connection's process, by the system that runs the tests.
        served_in(&tempfile::tempdir().unwrap().keep(), origin).0
    }

    fn served_in(data: &Path, origin: &str) -> (CounterProcess, thread::JoinHandle<()>) {
        let (open, origin) = (File::open(data).unwrap(), origin.to_owned());
        let handles = Handles::new(data, &open).unwrap();
        let serving = thread::spawn(move || serve_at(handles, &origin).unwrap());
        while UnixStream::connect(socket_in(&open)).is_err() {
            thread::sleep(Duration::from_millis(1));
        }
        (CounterProcess::open(data, "", None).unwrap(), serving)
    }

    #[test]
    fn a_counter_that_ends_leaves_the_next_one_alone() {
        let data = tempfile::tempdir().unwrap();
        let (mut first, serving) = served_in(data.path(), "a");
        let key = first.public().unwrap();
        first.end();
        let (mut next, _) = served_in(data.path(), "a");
        serving.join().unwrap();
        assert_ne!(next.public().unwrap(), key);
        assert!(data.path().join(SOCKET).exists());
    }

    #[test]
    fn a_counter_ends_with_its_folder() {
        let data = tempfile::tempdir().unwrap();
        let (_connected, serving) = served_in(data.path(), "a");
        drop(data);
        assert!(serving.join().is_ok());
    }

    #[test]
    fn a_user_that_does_not_exist_is_named() {
        let data = tempfile::tempdir().unwrap();
        let said = CounterProcess::open(data.path(), "a", Some("--no; such")).unwrap_err();
        assert!(said.contains("there is no user \"--no; such\""), "{said}");
    }

    #[test]
    fn the_process_passes_the_suite_over_its_socket() {
        conformance::passes("dev.localhost/quorate/0123456789abcdef/hybrid", |origin| {
            Box::new(served(origin))
        });
    }

    #[test]
    fn what_is_no_order_ends_the_connection_and_nothing_else() {
        let counter = served("a");
        let key = counter.clone().public().unwrap();
        {
            let mut stream = counter.stream.lock().unwrap();
            stream.write_all(&[0xff; 8]).unwrap();
            assert!(read::<Answer>(&mut stream).is_err());
        }
        assert!(matches!(counter.clone().public(), Err(CounterError::Gone(_))));
        assert_ne!(key, PublicKey([0; 32]));
        counter.end();
    }
}
