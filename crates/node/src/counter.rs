//! This replica's trusted counter, as a process of its own.
//!
//! The replica starts it, and talks to it over the socket `counter.sock` in its data folder. It
//! outlives a replica that is killed, and goes on for the next one: a crash costs no key. It ends
//! when nobody was connected for [`LINGER`], when its socket is gone, or when it is told to.
//!
//! The key is made in the process and is written nowhere. So a counter that was started again is
//! another one, whatever anybody copied; `quorate_protocol::pbft::hybster` says what the replicas
//! do then. What keeps the operator of this machine from reading the process's memory is the
//! machine: the same program can run where not even the operator can.

use crate::run::RunError;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{
    Counter,
    counter::{Backend, Certified, CounterError, Request},
};
use quorate_types::{Digest, PublicKey, Wire};
use rustix::{
    fs::{FlockOperation, flock},
    process::{DumpableBehavior, set_dumpable_behavior},
};
use std::{
    fs::{File, Permissions},
    io::{self, Read as _, Write as _},
    os::{
        fd::AsRawFd as _,
        unix::{
            fs::PermissionsExt as _,
            net::{UnixListener, UnixStream},
            process::CommandExt as _,
        },
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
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
/// Held by the process as long as it lives: a second one for this folder ends at once.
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
}

/// What is answered.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
enum Answer {
    Key(PublicKey),
    Certified(Result<Certified, CounterError>),
    Ended,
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
pub struct CounterProcess(Arc<Mutex<UnixStream>>);

impl CounterProcess {
    /// Connects to the counter of a data folder, which is started if it does not run.
    ///
    /// # Errors
    /// Why there is none.
    pub fn open(data: &Path, origin: &str) -> Result<Self, String> {
        let failed = |error: io::Error| format!("{}: {error}", data.display());
        let folder = File::open(data).map_err(failed)?;
        let (since, mut started) = (Instant::now(), false);
        loop {
            match UnixStream::connect(socket_in(&folder)) {
                Ok(stream) => {
                    stream.set_read_timeout(Some(PATIENCE)).map_err(failed)?;
                    return Ok(Self(Arc::new(Mutex::new(stream))));
                }
                Err(_) if !started => {
                    start(data, origin).map_err(failed)?;
                    started = true;
                }
                Err(error) if since.elapsed() > PATIENCE => return Err(failed(error)),
                Err(_) => thread::sleep(Duration::from_millis(5)),
            }
        }
    }

    /// Ends the process: for clusters that leave nothing behind.
    pub fn end(&self) {
        // Who is gone has ended.
        let _ = self.ask(&Order::End);
    }

    fn ask(&self, order: &Order) -> Result<Answer, CounterError> {
        let gone = |error: io::Error| CounterError::Gone(error.to_string());
        let mut stream = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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

/// Starts the process, apart from this one's terminal.
fn start(data: &Path, origin: &str) -> io::Result<()> {
    let mut child = Command::new(std::env::current_exe()?)
        .args([COMMAND, "--origin", origin, "--data"])
        .arg(data)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()?;
    // Whoever starts a process is told of its end, and should hear it.
    thread::Builder::new().name("counter".into()).spawn(move || child.wait()).map(drop)
}

/// Runs the counter of a data folder until nobody needs it any more.
///
/// # Errors
/// [`RunError`] when it cannot start.
pub fn serve(data: &Path, origin: &str) -> Result<(), RunError> {
    // Neither a core dump nor another process of this user is to show the key.
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        return Err(RunError::new("counter-start", format!("its memory is open: {error}")));
    }
    serve_in(data, origin)
}

fn serve_in(data: &Path, origin: &str) -> Result<(), RunError> {
    let failed =
        |error: io::Error| RunError::new("counter-start", format!("{}: {error}", data.display()));
    let folder = File::open(data).map_err(failed)?;
    let lock = File::create(data.join(LOCK)).map_err(failed)?;
    if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
        return Ok(());
    }
    let _ = std::fs::remove_file(data.join(SOCKET));
    let listener = UnixListener::bind(socket_in(&folder)).map_err(failed)?;
    std::fs::set_permissions(data.join(SOCKET), Permissions::from_mode(0o600)).map_err(failed)?;
    let mut seed = zeroize::Zeroizing::new([0; 32]);
    getrandom::fill(&mut *seed)
        .map_err(|error| RunError::new("counter-start", format!("no randomness: {error}")))?;
    let served = Arc::new(Served {
        counter: Mutex::new(Counter::new(origin, &seed)),
        connected: AtomicU64::new(0),
        ended: AtomicBool::new(false),
        folder,
        lock,
    });
    let accepting = Arc::clone(&served);
    thread::spawn(move || accepting.accept(&listener));
    let mut last = Instant::now();
    while !served.ended.load(SeqCst)
        && socket_in(&served.folder).exists()
        && last.elapsed() < LINGER
    {
        thread::sleep(LOOK);
        if served.connected.load(SeqCst) > 0 {
            last = Instant::now();
        }
    }
    served.end();
    Ok(())
}

struct Served {
    counter: Mutex<Counter>,
    connected: AtomicU64,
    ended: AtomicBool,
    /// The very folder: another may have its path by now.
    folder: File,
    lock: File,
}

impl Served {
    /// Makes way for the next counter, which may start before this process is gone.
    fn end(&self) {
        if !self.ended.swap(true, SeqCst) {
            let _ = std::fs::remove_file(socket_in(&self.folder));
            let _ = flock(&self.lock, FlockOperation::Unlock);
        }
    }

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
            Order::End => {
                self.end();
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
        let (folder, origin) = (data.to_owned(), origin.to_owned());
        let serving = thread::spawn(move || serve_in(&folder, &origin).unwrap());
        let open = File::open(data).unwrap();
        while UnixStream::connect(socket_in(&open)).is_err() {
            thread::sleep(Duration::from_millis(1));
        }
        (CounterProcess::open(data, "").unwrap(), serving)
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
            let mut stream = counter.0.lock().unwrap();
            stream.write_all(&[0xff; 8]).unwrap();
            assert!(read::<Answer>(&mut stream).is_err());
        }
        assert!(matches!(counter.clone().public(), Err(CounterError::Gone(_))));
        assert_ne!(key, PublicKey([0; 32]));
        counter.end();
    }
}
