//! The gate: a PostgreSQL server towards the instances, a client towards the database.
//!
//! A program gets the same replies through the gate, and leaves the same tables, as it would when
//! connected directly. Where the gate cannot keep that promise, the program gets an error.
//!
//! PostgreSQL runs every statement as it was sent, and the gate learns the transaction's status and
//! the settings from it. What may change the database runs once f + 1 instances voted for it, on a
//! connection that its request owns. Read `route`, `vote`, `slots`, `private` and `commit` first:
//! each holds the rules of one part.
//!
//! | file | holds |
//! |---|---|
//! | this | a gate's options, its start and its end |
//! | `entry`, `scram`, `settings` | how an instance connects, and who it is |
//! | `connection` | its messages, in batches |
//! | `lexer`, `sql`, `catalog` | the forms and names that are harmless |
//! | `plan`, `reply`, `format` | from its messages to an operation, and from the outcome back |
//! | `operation` | what is voted on, and what comes of it |
//! | `class`, `transaction`, `route` | the kind of a batch, its transaction, and where it runs |
//! | `vote`, `requests` | the vote, without I/O; the requests that are remembered |
//! | `execute`, `slots`, `state` | the one execution, on a connection that the request owns |
//! | `private`, `watch` | work without a vote, and what keeps it out of the way |
//! | `commit`, `journal`, `keys` | the audit log, and one effect per `Idempotency-Key` |
//! | `signed`, `relay` | signatures on votes, and who makes them |
//! | `listen`, `cancel` | notifications, and requests to cancel |
//! | `core` | what all connections share |
//! | `database`, `tls`, `upstream`, `pool` | connections to the database |
//! | `wire` | messages of PostgreSQL's protocol |

mod audit_log;
mod cancel;
mod catalog;
mod class;
mod commit;
mod connection;
mod core;
mod database;
mod execute;
mod format;
mod handshake;
mod idempotency_keys;
mod lexer;
mod listen;
mod maintenance;
mod operation;
mod plan;
mod pool;
mod private;
mod relay;
mod reply;
mod requests;
mod route;
mod scram;
mod settings;
mod signed;
mod slots;
mod sql;
mod state;
mod tls;
mod transaction;
mod upstream;
mod vote;
mod wire;

pub use self::core::GateCounters;
pub use audit_log::{AUDIT_LOG, AuditLogError, Summary};
pub use database::{Database, DatabaseUrlError};
pub use relay::Relay;

use self::core::Core;
use crate::{Incident, Tls, seal::PublicKey};
use audit_log::AuditLog;
use connection::Connection;
use pool::Pool;
use quorate_types::{Committee, CommitteeError, FaultModel, plain_text};
use requests::Requests;
use scram::ScramVerifier;
use serde_json::json;
use settings::SettingValues;
use slots::Slots;
use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use thiserror::Error;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, broadcast},
    time::timeout,
};
use upstream::Upstream;

/// The file with the replicas' passwords in the gate's folder.
const PASSWORDS: &str = "passwords";

/// How long somebody may take to show who it is, and how many may do so at once.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKES_MAX: usize = 100;

/// How many connections each replica may have, and how many to the database for itself.
const CONNECTIONS_MAX: usize = 200;
const PRIVATE_MAX: usize = 8;

/// How many connections the gate's questions to the catalog share.
const CATALOG_CONNECTIONS_MAX: usize = 2;

/// A read waits for a vote for this part of the vote timeout.
const READ_WAIT_DIVISOR: u32 = 40;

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
    /// The same database under a login that can only read, for reads without a vote.
    pub reader: Option<Database>,
    /// The certificate with which the gate takes only connections with TLS.
    pub tls: Option<Tls>,
    /// Each instance's key, with which the gate takes only signed votes; or none.
    pub keys: Vec<PublicKey>,
    /// How many replicas there are: 2f + 1.
    pub replicas: u16,
    /// Where the audit log and the replicas' passwords lie.
    pub folder: PathBuf,
    /// How many connections to the database requests may own.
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
    /// The keys are those of more or fewer instances.
    #[error("there are {0} keys, and not one for each middle tier")]
    Keys(usize),
    /// The login for reads is not fit for them.
    #[error("{0}")]
    Reader(String),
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
    Journal(#[from] AuditLogError),
}

impl GateError {
    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Replicas(_) => "gate-replicas",
            Self::Database { .. } => "gate-database",
            Self::Keys(_) => "session-keys",
            Self::Reader(_) => "gate-reader",
            Self::Journal(AuditLogError::Unsigned { .. }) => "gate-log-unsigned",
            Self::TooOld(_) => "gate-database-old",
            Self::Listen { .. } => "gate-listen",
            Self::File { .. } => "file",
            Self::Journal(AuditLogError::File { .. }) => "gate-log",
            Self::Journal(AuditLogError::Changed { .. }) => "gate-log-changed",
        }
    }
}

/// A gate that listens for instances.
pub struct Gate {
    core: Arc<Core>,
    listener: TcpListener,
    verifiers: Arc<Vec<ScramVerifier>>,
    passwords: Vec<String>,
    tls: Option<Tls>,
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
        let passwords =
            load_or_create_passwords(&path, committee.n()).map_err(|error| file(&path, error))?;
        let verifiers = passwords.iter().map(|it| ScramVerifier::new(it)).collect::<Result<_, _>>();
        let verifiers =
            verifiers.map_err(|error| file(&path, io::Error::other(error.to_string())))?;
        if !options.keys.is_empty() && options.keys.len() != committee.n() {
            return Err(GateError::Keys(options.keys.len()));
        }
        let (modes, reader_settings) =
            check_database(&options.upstream, options.reader.as_ref()).await?;
        let (audit_log, summary) = AuditLog::open(&options.folder.join(AUDIT_LOG))?;
        let listen = |reason| GateError::Listen { address: options.listen, reason };
        let listener = TcpListener::bind(options.listen).await.map_err(listen)?;
        let address = listener.local_addr().map_err(listen)?;

        let (database, ended) = (&options.upstream, summary.sessions.iter().map(String::as_str));
        let pools = |database, max| (0..committee.n()).map(|_| Pool::new(database, max)).collect();
        let core = Core {
            committee,
            audit_log,
            idempotency_keys: summary.keys,
            requests: Requests::new(committee, REPLIES_BYTES_MAX, ended),
            slots: Slots::new(committee),
            pool: Pool::new(database, options.connections_max),
            private_pools: pools(database, PRIVATE_MAX),
            reader_pools: options.reader.as_ref().map_or(Vec::new(), |it| pools(it, PRIVATE_MAX)),
            reader_settings,
            listener_pools: pools(database, LISTENERS_MAX),
            catalog_pool: Pool::new(database, CATALOG_CONNECTIONS_MAX),
            catalog: Mutex::new((Arc::default(), Instant::now())),
            begins: Mutex::default(),
            reads: Mutex::default(),
            modes,
            verifying_keys: options.keys,
            connected: Default::default(),
            last_warning: Mutex::default(),
            cancels: Arc::default(),
            vote_timeout: options.vote_timeout,
            read_wait: options.vote_timeout / READ_WAIT_DIVISOR,
            idle_timeout: options.idle_timeout,
            counters: Arc::new(GateCounters::new(committee.n())),
            incidents: broadcast::channel(1000).0,
        };
        let failed = |reason| GateError::Database { database: database.to_string(), reason };
        core.load_catalog().await.map_err(failed)?;
        for ((session, transaction), xid) in &summary.unsettled {
            let (what, xid) = (core.settle(xid).await.map_err(failed)?, &xid.number);
            tracing::info!(session, transaction, xid, what, "what a crash left open is settled");
            core.audit_log.write(json!({
                "do": what, "session": session, "transaction": transaction, "xid": xid,
            }));
            if what != "aborted" {
                let _ = core.idempotency_keys.claim(session);
            }
        }
        let (core, verifiers) = (Arc::new(core), Arc::new(verifiers));
        Ok(Self { core, listener, verifiers, passwords, tls: options.tls, address })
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
        let name = self.core.pool.database().name();
        let tls = if self.tls.is_some() { "?sslmode=verify-full" } else { "" };
        Some(format!("postgres://r{replica}:{password}@{}/{name}{tls}", self.address))
    }

    /// Its figures.
    #[must_use]
    pub fn counters(&self) -> Arc<GateCounters> {
        Arc::clone(&self.core.counters)
    }

    /// What replicas do wrong from now on.
    #[must_use]
    pub fn incidents(&self) -> broadcast::Receiver<Incident> {
        self.core.incidents.subscribe()
    }

    /// Serves replicas until it is dropped.
    pub async fn run(self) {
        tokio::join!(
            self.accept(),
            maintenance::expire_idle(Arc::clone(&self.core)),
            maintenance::refresh_catalog(&self.core),
            maintenance::terminate_blockers(&self.core.private_pools),
            maintenance::terminate_blockers(&self.core.reader_pools),
        );
    }

    async fn accept(&self) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        let limits = (0..self.core.committee.n()).map(|_| Semaphore::new(CONNECTIONS_MAX));
        let limits: Arc<Vec<_>> = Arc::new(limits.collect());
        loop {
            let Ok((socket, _)) = self.listener.accept().await else {
                // No file handle is free: others have to go first.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else { continue };
            let (core, verifiers) = (Arc::clone(&self.core), Arc::clone(&self.verifiers));
            let (limits, tls) = (Arc::clone(&limits), self.tls.clone());
            tokio::spawn(async move {
                serve(core, &verifiers, tls.as_ref(), &limits, socket, permit).await;
            });
        }
    }
}

async fn serve(
    core: Arc<Core>,
    verifiers: &[ScramVerifier],
    tls: Option<&Tls>,
    limits: &[Semaphore],
    socket: TcpStream,
    permit: tokio::sync::OwnedSemaphorePermit,
) {
    let accepted = timeout(
        HANDSHAKE_TIMEOUT,
        Box::pin(handshake::accept_instance(&core, verifiers, tls, socket)),
    )
    .await;
    drop(permit);
    let Ok(Ok(Some(accepted))) = accepted else { return };
    if let Some(Ok(_permit)) = limits.get(accepted.replica.position()).map(Semaphore::try_acquire) {
        Connection::new(core, accepted).run().await;
    } else {
        tracing::warn!(replica = accepted.replica.0, "an instance has too many connections");
    }
}

/// The settings that the gate's login has of its own, and the schemas that it searches.
const LOGIN_SETTINGS: &str = "SELECT lower(name), setting FROM pg_settings \
    WHERE source IN ('user', 'database user') AND context = 'user' UNION ALL SELECT 'search_path', \
    replace(current_setting('search_path'), '\"$user\"', quote_ident(current_user))";

/// A table that a login can change, or the word that it is a superuser.
const WRITABLE_TABLE: &str = "SELECT 'everything' WHERE current_setting('is_superuser')::bool UNION ALL \
    SELECT relname::text FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p') \
    AND has_table_privilege(oid, 'INSERT, UPDATE, DELETE, TRUNCATE') LIMIT 1";

/// Checks that the database can be behind a gate. Gives its default modes, and the settings under
/// which the login for reads sees what the gate's sees.
async fn check_database(
    database: &Database,
    reader: Option<&Database>,
) -> Result<(SettingValues, SettingValues), GateError> {
    let failed = |reason| GateError::Database { database: database.to_string(), reason };
    let mut upstream = Upstream::connect(database).await.map_err(failed)?;
    let version = upstream.query_text("SHOW server_version_num").await.map_err(failed)?;
    if version.and_then(|it| it.parse().ok()).unwrap_or(0) < 130_000 {
        return Err(GateError::TooOld(database.to_string()));
    }
    if upstream.parameters.get("is_superuser").is_some_and(|it| it == "on") {
        tracing::warn!("the gate is a superuser of the database: one instance can read everything");
    }
    let Some(reader) = reader else { return Ok((upstream.modes, SettingValues::new())) };
    let rows = upstream.query(LOGIN_SETTINGS, &[]).await.map_err(failed)?.into_iter();
    let mut settings: SettingValues =
        rows.flat_map(<[String; 2]>::try_from).map(Into::into).collect();
    // Policies would show this login other rows: an error is better.
    settings.insert("row_security".to_owned(), "off".to_owned());
    let failed = |reason| GateError::Database { database: reader.to_string(), reason };
    let mut reading = Upstream::connect(reader).await.map_err(failed)?;
    if reading.server_start != upstream.server_start || reader.name() != database.name() {
        return Err(GateError::Reader(format!("{reader} is not the database of {database}")));
    }
    match reading.query_text(WRITABLE_TABLE).await.map_err(failed)? {
        Some(table) => Err(GateError::Reader(format!("{reader} can change {table}"))),
        None => Ok((upstream.modes, settings)),
    }
}

/// The passwords of the replicas, made now where there are none.
fn load_or_create_passwords(path: &Path, n: usize) -> io::Result<Vec<String>> {
    let text = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        bytes => plain_text(&bytes?).map_err(|error| io::Error::other(format!("it is {error}")))?,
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
