//! Runs this replica's trusted counter as a separate process.
//!
//! The replica starts the counter, and talks to it over the socket `counter.sock` in its data
//! folder. The counter outlives a killed replica and serves the next one, so a crash does not
//! change the key. It exits after [`LINGER`] without a connection, when `counter.lock` is removed,
//! or on command. `launch` chooses its user.
//!
//! With `counter_socket` a service manager runs it instead, and the replica only connects. In both
//! cases it serves only its own replica (`peer`).
//!
//! The process generates its key and never writes it. So a restarted counter has a new key,
//! whatever files were copied; `quorate_protocol::hybster` describes how replicas handle that. Only
//! the machine can keep its operator from reading the process's memory. The same program can run in
//! an environment that even the operator cannot inspect.
//!
//! An identity is a key in a file of the counter's user. It signs only the key that the process
//! generated, so that peers can distinguish that key from one that a replica forged.

mod launch;
mod peer;
mod server;

pub use server::{serve, serve_standalone};

use borsh::{BorshDeserialize, BorshSerialize};
use launch::Handles;
use quorate_config::{Config, counter_lock_path};
use quorate_crypto::counter::{CertifyRequest, CounterBackend, CounterCertificate, CounterError};
use quorate_system::locked;
use quorate_types::{Digest, Epoch, PublicKey, Signature, Wire};
use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    os::{
        fd::AsRawFd as _,
        unix::{ffi::OsStrExt as _, net::UnixStream},
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

/// The command that runs the process.
pub const COMMAND: &str = "counter";

const SOCKET: &str = "counter.sock";
/// The process holds this file open, and exits when it is removed with the folder or replaced.
const LOCK: &str = "counter.lock";

/// How long a counter waits for its replica.
pub const LINGER: Duration = Duration::from_secs(600);
/// How long a replica waits for its counter to start, and for each reply.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A vote takes less than a tenth of this.
const FRAME_BYTES_MAX: usize = 4_096;

/// A command from the replica to its counter.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
enum CounterCommand {
    Key,
    Certify(CertifyRequest),
    /// Keeps the number of a command that no longer exists. The process refuses it.
    Reserved(Digest),
    End,
    /// Endorse the key with the identity in the file at this path.
    Endorse(Vec<u8>),
    /// Serve the chain of this origin, unless another one was named before.
    Open(String),
    /// The same, with this epoch's key for the rest of the connection. `Open` means epoch 0.
    OpenEpoch(String, Epoch),
}

/// The counter's reply to a command.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
enum CounterReply {
    Key(PublicKey),
    Certified(Result<CounterCertificate, CounterError>),
    Ended,
    Endorsed(Result<(PublicKey, Signature), String>),
    /// The origin of the chain that it serves.
    Serves(String),
    /// It has dropped that epoch's key, and never makes another.
    EpochOver,
}

/// Returns a path to the socket that is short enough, however deep the folder is. The path is valid
/// only while `folder` stays open.
fn socket_in(folder: &File) -> PathBuf {
    format!("/proc/self/fd/{}/{SOCKET}", folder.as_raw_fd()).into()
}

/// Whether an error shows that no counter runs.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

fn frame(value: &impl Wire) -> Vec<u8> {
    let bytes = value.to_wire();
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    [&length.to_le_bytes()[..], &bytes].concat()
}

fn write(stream: &mut UnixStream, value: &impl Wire) -> io::Result<()> {
    stream.write_all(&frame(value))
}

/// Connects to a counter. Also opens its lock, which proves that the caller is not sandboxed.
fn connect(socket: &Path) -> io::Result<(UnixStream, File)> {
    let lock = File::open(counter_lock_path(socket))?;
    Ok((UnixStream::connect(socket)?, lock))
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

/// The replica's connection to its counter. Clones share the connection.
#[derive(Clone, Debug)]
pub struct CounterProcess {
    stream: Arc<Mutex<UnixStream>>,
    /// `None` if a service manager runs the counter.
    socket: Option<PathBuf>,
    uid: u32,
}

impl CounterProcess {
    /// Connects to a replica's counter. Starts it first, unless a service manager runs it.
    pub(crate) fn for_config(config: &Config, epoch: Epoch) -> Result<Self, String> {
        let (origin, user) = (config.policy().origin_text(), config.file().counter_user.as_deref());
        match &config.file().counter_socket {
            Some(socket) => {
                Self::connect_managed(&config.folder().join(socket), origin, epoch, user)
            }
            None if epoch == Epoch(0) => Self::open(&config.data(), origin, user),
            None => {
                let folder = config.data().join(format!("counter-{epoch}"));
                quorate_system::files::make_folder(&folder)
                    .map_err(|error| format!("{}: {error}", folder.display()))?;
                Self::open(&folder, origin, user)
            }
        }
    }

    /// Connects to the counter of a data folder. If none runs, starts one as `user`.
    pub fn open(data: &Path, origin: &str, user: Option<&str>) -> Result<Self, String> {
        let failed = |error: io::Error| format!("{}: {error}", data.display());
        let folder = File::open(data).map_err(failed)?;
        let connect = || connect(&socket_in(&folder));
        let (stream, lock) = connect().or_else(|error| {
            // After any other error a counter may still run, and a new one would cost its key.
            if !is_absent(&error) {
                return Err(failed(error));
            }
            let handles = Handles::new(data, &folder).map_err(failed)?;
            launch::wait_for(launch::spawn(&handles, origin, user)?, connect)
        })?;
        let (counter, _) =
            Self::greet(stream, &lock, &CounterCommand::Key, user).map_err(failed)?;
        Ok(Self { socket: Some(data.join(SOCKET)), ..counter })
    }

    /// Connects to a counter that a service manager runs, and waits a while if that is not up yet.
    pub fn connect_managed(
        socket: &Path,
        origin: &str,
        epoch: Epoch,
        user: Option<&str>,
    ) -> Result<Self, String> {
        let failed = |reason: String| format!("counter_socket {}: {reason}", socket.display());
        let started = Instant::now();
        let (stream, lock) = loop {
            match connect(socket) {
                Err(error) if !is_absent(&error) => return Err(failed(error.to_string())),
                Err(_) if started.elapsed() < TIMEOUT => thread::sleep(Duration::from_millis(20)),
                Err(_) => return Err(failed("nothing listens; start `quorate counter`".into())),
                Ok(connected) => break connected,
            }
        };
        let open = match epoch {
            Epoch(0) => CounterCommand::Open(origin.to_owned()),
            later => CounterCommand::OpenEpoch(origin.to_owned(), later),
        };
        match Self::greet(stream, &lock, &open, user) {
            Ok((_, CounterReply::EpochOver)) => Err(failed(format!(
                "it is past epoch {epoch}; run `quorate join`, or restart it after a recovery"
            ))),
            Ok((counter, CounterReply::Serves(served))) if served == origin => Ok(counter),
            Ok((_, CounterReply::Serves(other))) => Err(failed(format!(
                "it serves the chain {other}; restart it if that chain is no longer in use"
            ))),
            Ok(_) => Err(failed("it sent an unexpected reply".to_owned())),
            Err(error) => Err(failed(error.to_string())),
        }
    }

    /// Sends the first command of a connection.
    fn greet(
        mut stream: UnixStream,
        lock: &File,
        command: &CounterCommand,
        user: Option<&str>,
    ) -> io::Result<(Self, CounterReply)> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        let uid = rustix::net::sockopt::socket_peercred(&stream)?.uid.as_raw();
        if user.is_some_and(|user| launch::ids_of(user).is_none_or(|ids| ids.0 != uid)) {
            tracing::warn!(uid, "the trusted counter does not run as counter_user");
        }
        let reply =
            peer::introduce(&stream, lock, &frame(command)).and_then(|()| read(&mut stream));
        let reply = reply.map_err(|error| {
            let own = rustix::process::geteuid().as_raw();
            io::Error::other(format!("the counter does not serve the user {own}: {error}"))
        })?;
        Ok((Self { stream: Arc::new(Mutex::new(stream)), socket: None, uid }, reply))
    }

    /// Returns the user of the counter's process, as the kernel reports it.
    #[must_use]
    pub fn uid(&self) -> u32 {
        self.uid
    }

    /// Has the counter sign its key with the identity in a file. Also returns the public identity.
    pub fn endorse(&self, identity: &Path) -> Result<(PublicKey, Signature), String> {
        match self.call(&CounterCommand::Endorse(identity.as_os_str().as_bytes().to_vec())) {
            Ok(CounterReply::Endorsed(reply)) => reply,
            _ => Err("it is too old for identities; remove counter.lock to stop it".to_owned()),
        }
    }

    /// Stops the process if a replica started it, for clusters that must leave nothing behind.
    pub fn end(&self) {
        if let Some(socket) = &self.socket
            && self.call(&CounterCommand::End).is_ok()
        {
            let _ = std::fs::remove_file(socket);
        }
    }

    fn call(&self, command: &CounterCommand) -> Result<CounterReply, CounterError> {
        let gone = |error: io::Error| CounterError::Gone(error.to_string());
        let mut stream = locked(&self.stream);
        write(&mut stream, command).map_err(gone)?;
        read(&mut stream).map_err(gone)
    }

    /// Does the same as [`CounterBackend::certify`], through a shared reference.
    pub fn certify(&self, request: &CertifyRequest) -> Result<CounterCertificate, CounterError> {
        match self.call(&CounterCommand::Certify(request.clone()))? {
            CounterReply::Certified(reply) => reply,
            _ => Err(CounterError::Gone("it sent an unexpected reply".to_owned())),
        }
    }
}

impl CounterBackend for CounterProcess {
    fn public_key(&mut self) -> Result<PublicKey, CounterError> {
        match self.call(&CounterCommand::Key)? {
            CounterReply::Key(key) => Ok(key),
            _ => Err(CounterError::Gone("it sent an unexpected reply".to_owned())),
        }
    }

    fn certify(&mut self, request: &CertifyRequest) -> Result<CounterCertificate, CounterError> {
        Self::certify(self, request)
    }
}

#[cfg(test)]
mod tests {
    use super::{server::serve_at, *};
    use quorate_crypto::counter::conformance;
    use rustix::fs::{Mode, OFlags};

    /// Serves in a thread, and connects.
    fn start_counter(origin: &str) -> CounterProcess {
        // The folder must outlive this function. The system that runs the tests removes it.
        start_counter_in(&tempfile::tempdir().unwrap().keep(), origin).0
    }

    fn start_counter_in(data: &Path, origin: &str) -> (CounterProcess, thread::JoinHandle<()>) {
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
        let (mut first, serving) = start_counter_in(data.path(), "a");
        let key = first.public_key().unwrap();
        first.end();
        let (mut next, _) = start_counter_in(data.path(), "a");
        serving.join().unwrap();
        assert_ne!(next.public_key().unwrap(), key);
        assert!(data.path().join(SOCKET).exists());
    }

    #[test]
    fn a_counter_ends_with_its_folder() {
        let data = tempfile::tempdir().unwrap();
        let (_connected, serving) = start_counter_in(data.path(), "a");
        drop(data);
        assert!(serving.join().is_ok());
    }

    #[test]
    fn only_a_peer_that_can_read_the_lock_is_served() {
        let data = tempfile::tempdir().unwrap();
        let (counter, _) = start_counter_in(data.path(), "a");
        let is_served = |file: Option<File>| {
            let mut stream = UnixStream::connect(data.path().join(SOCKET)).unwrap();
            match file {
                Some(file) => {
                    peer::introduce(&stream, &file, &frame(&CounterCommand::Key)).unwrap()
                }
                None => write(&mut stream, &CounterCommand::Key).unwrap(),
            }
            read::<CounterReply>(&mut stream).is_ok()
        };
        let lock = |flags| rustix::fs::open(data.path().join(LOCK), flags, Mode::empty());
        assert!(!is_served(None));
        assert!(!is_served(Some(tempfile::tempfile().unwrap())));
        for without_access in [OFlags::PATH, OFlags::from_bits_retain(3)] {
            assert!(!is_served(Some(lock(without_access).unwrap().into())), "{without_access:?}");
        }
        assert!(is_served(Some(lock(OFlags::RDONLY).unwrap().into())));
        counter.end();
    }

    #[test]
    fn the_error_names_a_user_that_does_not_exist() {
        let data = tempfile::tempdir().unwrap();
        let error = CounterProcess::open(data.path(), "a", Some("--no; such")).unwrap_err();
        assert!(error.contains("there is no user \"--no; such\""), "{error}");
    }

    #[test]
    fn the_process_passes_the_suite_over_its_socket() {
        conformance::run_suite("dev.localhost/quorate/0123456789abcdef/hybrid", |origin| {
            Box::new(start_counter(origin))
        });
    }

    #[test]
    fn an_invalid_command_closes_only_its_connection() {
        let counter = start_counter("a");
        let key = counter.clone().public_key().unwrap();
        {
            let mut stream = counter.stream.lock().unwrap();
            stream.write_all(&[0xff; 8]).unwrap();
            assert!(read::<CounterReply>(&mut stream).is_err());
        }
        assert!(matches!(counter.clone().public_key(), Err(CounterError::Gone(_))));
        assert_ne!(key, PublicKey([0; 32]));
        counter.end();
    }
}
