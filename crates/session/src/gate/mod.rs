//! The gate: a PostgreSQL server towards the replicas, a client towards the database.
//!
//! Each replica connects with a password of its own. An operation is executed once f + 1 replicas
//! asked for the same, and each replica gets the one result.
//!
//! | file | holds |
//! |---|---|
//! | this | a gate's options, its start and its end |
//! | `entry` | how a replica connects, and who it is |
//! | `scram` | how it proves that |
//! | `settings` | whether it connects as the others do |
//! | `connection` | its messages, one after the other |
//! | `statement` | what becomes of one statement |
//! | `savepoint`, `cursor` | what programs name, and the gate keeps for them |
//! | `listen` | notifications |
//! | `sql`, `lexer` | what a statement is: an operation, a setting, or nobody else's business |
//! | `operation` | what is voted on, and what comes of it |
//! | `scope` | the vote, without I/O |
//! | `sessions` | the sessions that are remembered |
//! | `core` | what all connections share; how a replica waits for an outcome |
//! | `execute` | the one execution |
//! | `format` | its result in each replica's own formats |
//! | `cancel` | how it is cancelled |
//! | `upstream`, `pool` | connections to the database |
//! | `journal` | the audit log, and what it says after a crash |
//! | `wire` | messages of PostgreSQL's protocol |

mod cancel;
mod connection;
mod core;
mod cursor;
mod entry;
mod execute;
mod format;
mod journal;
mod lexer;
mod listen;
mod operation;
mod pool;
mod savepoint;
mod scope;
mod scram;
mod sessions;
mod settings;
mod sql;
mod statement;
mod upstream;
mod wire;

pub use self::core::Counters;
pub use journal::{AUDIT_LOG, JournalError, Summary};
pub use upstream::{Database, DatabaseUrlError};

use self::core::Core;
use crate::Incident;
use connection::Connection;
use journal::Journal;
use pool::Pool;
use quorate_types::{Committee, CommitteeError, FaultModel};
use scram::Verifier;
use serde_json::json;
use sessions::Sessions;
use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use thiserror::Error;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, broadcast},
    time::{interval, timeout},
};
use upstream::Upstream;

/// The file with the replicas' passwords in the gate's folder.
const PASSWORDS: &str = "passwords";

/// How long somebody may take to show who it is, and how many may do so at once.
const ENTRY_MAX: Duration = Duration::from_secs(10);
const ENTERING_MAX: usize = 100;

/// How many connections each replica may have, and how many to the database for itself.
const CONNECTIONS_MAX: usize = 200;
const PRIVATE_MAX: usize = 4;

/// How many connections of each replica may listen.
const LISTENERS_MAX: usize = 8;

/// How many bytes of results wait for slow replicas.
const REPLIES_BYTES_MAX: usize = 256 << 20;

/// How a gate is set up.
#[derive(Clone, Debug)]
pub struct Options {
    /// Where replicas connect; port 0 takes a free one.
    pub listen: SocketAddr,
    /// The database.
    pub upstream: Database,
    /// How many replicas there are: 2f + 1.
    pub replicas: u16,
    /// Where the audit log and the replicas' passwords lie.
    pub folder: PathBuf,
    /// How many connections to the database operations share.
    pub connections_max: usize,
    /// How long a replica waits until others ask for the same.
    pub vote_timeout: Duration,
    /// How long a transaction may stay open without a word.
    pub idle_timeout: Duration,
}

/// Why a gate does not start.
#[derive(Debug, Error)]
pub enum GateError {
    /// So many replicas survive no fault.
    #[error("{0}")]
    Replicas(CommitteeError),
    /// The database does not take the gate.
    #[error("{database}: {reason}")]
    Database {
        /// Which one.
        database: String,
        /// What it said.
        reason: io::Error,
    },
    /// It is older than version 13.
    #[error("{0} is older than PostgreSQL 13, which the gate needs to know what was committed")]
    TooOld(String),
    /// The address is taken, or not ours.
    #[error("{address}: {reason}")]
    Listen {
        /// Which one.
        address: SocketAddr,
        /// What the system said.
        reason: io::Error,
    },
    /// A file of the folder cannot be used.
    #[error("{}: {reason}", path.display())]
    File {
        /// Which one.
        path: PathBuf,
        /// What the system said.
        reason: io::Error,
    },
    /// The audit log cannot.
    #[error(transparent)]
    Journal(#[from] JournalError),
}

impl GateError {
    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Replicas(_) => "gate-replicas",
            Self::Database { .. } => "gate-database",
            Self::TooOld(_) => "gate-database-old",
            Self::Listen { .. } => "gate-listen",
            Self::File { .. } => "file",
            Self::Journal(JournalError::File { .. }) => "gate-log",
            Self::Journal(JournalError::Changed { .. }) => "gate-log-changed",
        }
    }
}

/// See the module.
pub struct Gate {
    core: Arc<Core>,
    listener: TcpListener,
    verifiers: Arc<Vec<Verifier>>,
    passwords: Vec<String>,
    idle_timeout: Duration,
    address: SocketAddr,
}

impl Gate {
    /// Opens a gate: connects to the database, and settles what a crash left open.
    ///
    /// # Errors
    /// [`GateError`] names what is in the way.
    pub async fn open(options: Options) -> Result<Self, GateError> {
        let committee = Committee::new(options.replicas, FaultModel::Hybrid);
        let committee = committee.map_err(GateError::Replicas)?;
        let file = |path: &Path, reason| GateError::File { path: path.to_owned(), reason };
        fs::create_dir_all(&options.folder).map_err(|error| file(&options.folder, error))?;
        let path = options.folder.join(PASSWORDS);
        let passwords = passwords(&path, committee.n()).map_err(|error| file(&path, error))?;
        let verifiers = passwords.iter().map(|it| Verifier::new(it)).collect::<Result<_, _>>();
        let verifiers =
            verifiers.map_err(|error| file(&path, io::Error::other(error.to_string())))?;
        check(&options.upstream).await?;
        let (journal, summary) = Journal::open(&options.folder.join(AUDIT_LOG))?;
        let listen = |reason| GateError::Listen { address: options.listen, reason };
        let listener = TcpListener::bind(options.listen).await.map_err(listen)?;
        let address = listener.local_addr().map_err(listen)?;

        let database = Arc::new(options.upstream);
        let ended = summary.sessions.iter().map(String::as_str);
        let private = |_| Pool::new(Arc::clone(&database), PRIVATE_MAX);
        let listeners = |_| Pool::new(Arc::clone(&database), LISTENERS_MAX);
        let core = Core {
            committee,
            journal,
            sessions: Sessions::new(committee, REPLIES_BYTES_MAX, ended),
            pool: Pool::new(Arc::clone(&database), options.connections_max),
            private: (0..committee.n()).map(private).collect(),
            listeners: (0..committee.n()).map(listeners).collect(),
            open: Default::default(),
            connected: Default::default(),
            cancels: Default::default(),
            schema: Default::default(),
            vote_timeout: options.vote_timeout,
            counters: Arc::new(Counters::new(committee.n())),
            incidents: broadcast::channel(1000).0,
            database,
        };
        let unsettled = summary.unsettled.iter();
        for ((session, transaction), xid) in unsettled {
            let settled = core.settle(xid).await.map_err(|reason| GateError::Database {
                database: core.database.to_string(),
                reason,
            })?;
            let what = match settled {
                Some(true) => "committed",
                Some(false) => "aborted",
                // It is so old that everybody knows.
                None => "forgotten",
            };
            let xid = &xid.number;
            tracing::info!(session, transaction, xid, what, "what a crash left open is settled");
            core.journal.write(json!({
                "do": what, "session": session, "transaction": transaction, "xid": xid,
            }));
        }
        let (core, verifiers) = (Arc::new(core), Arc::new(verifiers));
        let idle_timeout = options.idle_timeout;
        Ok(Self { core, listener, verifiers, passwords, idle_timeout, address })
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL under which a replica finds its database.
    #[must_use]
    pub fn url(&self, replica: u16) -> Option<String> {
        let password = self.passwords.get(usize::from(replica))?;
        let name = self.core.database.name();
        Some(format!("postgres://r{replica}:{password}@{}/{name}", self.address))
    }

    /// Its figures.
    #[must_use]
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.core.counters)
    }

    /// What replicas do wrong from now on.
    #[must_use]
    pub fn incidents(&self) -> broadcast::Receiver<Incident> {
        self.core.incidents.subscribe()
    }

    /// Serves replicas until it is dropped.
    pub async fn run(self) {
        let entering = Arc::new(Semaphore::new(ENTERING_MAX));
        let slots = (0..self.core.committee.n()).map(|_| Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        let slots: Arc<Vec<_>> = Arc::new(slots.collect());
        let mut ticks = interval(Duration::from_secs(1));
        loop {
            tokio::select! {
                accepted = self.listener.accept() => {
                    let Ok((socket, _)) = accepted else {
                        // No file handle is free: others have to go first.
                        tokio::time::sleep(Duration::from_millis(50)).await;
                        continue;
                    };
                    let Ok(permit) = Arc::clone(&entering).try_acquire_owned() else { continue };
                    let (core, verifiers) = (Arc::clone(&self.core), Arc::clone(&self.verifiers));
                    let slots = Arc::clone(&slots);
                    tokio::spawn(async move {
                        serve(core, &verifiers, &slots, socket, permit).await;
                    });
                }
                _ = ticks.tick() => self.tidy().await,
            }
        }
    }

    async fn tidy(&self) {
        self.core.abort(|_, open| open.touched.elapsed() > self.idle_timeout).await;
        let open: Vec<Arc<str>> = self.core.open().keys().map(|(it, _)| Arc::clone(it)).collect();
        self.core.sessions.sweep(|name| open.contains(name));
    }
}

async fn serve(
    core: Arc<Core>,
    verifiers: &[Verifier],
    slots: &[Arc<Semaphore>],
    socket: TcpStream,
    permit: tokio::sync::OwnedSemaphorePermit,
) {
    let entered = timeout(ENTRY_MAX, entry::enter(&core, verifiers, socket)).await;
    drop(permit);
    let Ok(Ok(Some(entered))) = entered else { return };
    let slot = slots.get(entered.replica.position()).map(|it| it.try_acquire());
    if let Some(Ok(_slot)) = slot {
        Connection::new(core, entered).run().await;
    } else {
        tracing::warn!(replica = entered.replica.0, "a replica has too many connections");
    }
}

/// Whether the database can be behind a gate.
async fn check(database: &Database) -> Result<(), GateError> {
    let failed = |reason| GateError::Database { database: database.to_string(), reason };
    let mut upstream = Upstream::connect(database).await.map_err(failed)?;
    let version = upstream.text("SHOW server_version_num").await.map_err(failed)?;
    let version: u32 = version.and_then(|it| it.parse().ok()).unwrap_or(0);
    if version < 130_000 {
        return Err(GateError::TooOld(database.to_string()));
    }
    let is_superuser = upstream.text("SHOW is_superuser").await.map_err(failed)?;
    if is_superuser.as_deref() == Some("on") {
        tracing::warn!(
            "the gate is a superuser of the database: one replica alone could read files"
        );
    }
    Ok(())
}

/// The passwords of the replicas, made now where there are none.
fn passwords(path: &Path, n: usize) -> io::Result<Vec<String>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text?,
    };
    let mut passwords: Vec<String> = text.lines().map(str::to_owned).collect();
    let known = passwords.len();
    while passwords.len() < n {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
        passwords.push(format!("{:032x}", u128::from_be_bytes(random)));
    }
    if known < n {
        let mut options = OpenOptions::new();
        // A crash must not leave half a password, nor lose those that replicas have.
        let new = path.with_extension("new");
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all((passwords.join("\n") + "\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(new, path)?;
    }
    passwords.truncate(n);
    Ok(passwords)
}

#[cfg(test)]
mod tests;
