//! The gate: a PostgreSQL server for the instances, and a client of the database.
//!
//! Through the gate, a program gets the same replies and leaves the same tables as over a direct
//! connection. Where the gate cannot keep that promise, the program gets an error.
//!
//! PostgreSQL runs every statement as it was sent, and the gate learns the transaction's status and
//! the settings from it. A statement that may change the database runs once f + 1 instances have
//! voted for it. The comments use these terms:
//!
//! - The *driver* is the PostgreSQL client library in an instance's program.
//! - A *request* is the HTTP request that the program serves. The program *names* it to the gate.
//! - A *text* is the SQL in one message, and a *batch* is a group of messages that run together.
//! - An *operation* is a batch that instances vote on. Its *outcome* is PostgreSQL's replies.
//! - The *prelude* is the batches of a transaction before its first vote, such as `BEGIN`.
//! - Operations run on an *owned* database connection, which belongs to one request.
//! - A *private* database connection runs statements for one instance, without a vote.
//! - A *lookup* is a query with the same result for all instances, such as a driver's type query.
//!
//! Read `run/route`, `vote`, `run/read` and `audit/commit` first: each states the rules of a part.
//!
//! | file | holds |
//! |---|---|
//! | this | the gate's options, startup and listener |
//! | `driver` | an instance's connection, its messages and its replies |
//! | `sql` | the checks that decide whether SQL may change the database |
//! | `vote` | operations, the vote without I/O, and the requests that are remembered |
//! | `run` | where and how a batch runs |
//! | `audit` | the audit log, and signatures on votes |
//! | `database` | connections to the database, with their settings and state |
//! | `core` | the state that all connections share |
//! | `wire` | messages of PostgreSQL's protocol |
//!
//! # Rule `no-request-no-write`
//!
//! Each statement names the HTTP request that it belongs to, in a setting, a startup parameter or
//! an SQL comment. One that does not may only read.
//!
//! # Rule `execute-once`
//!
//! An instance *votes* for an operation by sending it to the gate. The operation runs once, when
//! f + 1 instances vote for equal SQL and values in one request. Savepoint, cursor and statement
//! names, outer comments and result formats may differ.
//!
//! # Rule `lookups-need-no-vote`
//!
//! Before the first vote, catalog lookups, `SHOW`, pings and Describe messages normally run
//! read-only, so that a restarted instance can fill its caches. They do not wait, and the
//! instance's later votes still count. Later ones wait briefly, and then run like other reads.
//!
//! # Rule `own-formats`
//!
//! An operation runs once, but each instance gets the result in the formats that it asked for.
//!
//! # Rule `deviation-disconnects`
//!
//! A vote for a different change than the decided one gets a fatal error, a metric and an audit
//! record.
//!
//! # Rule `errors-are-results`
//!
//! Instances get PostgreSQL's errors like any other result. The gate never retries an operation.
//!
//! # Rule `slow-instance-delays-nobody`
//!
//! f + 1 instances continue without a slow one. Its results are kept, within limits on size and
//! age.
//!
//! # Rule `refuse-unsupported`
//!
//! The gate refuses replication, FunctionCall messages and two-phase commits with SQLSTATE 0A000.
//!
//! # Rule `notify-needs-votes`
//!
//! One instance may `LISTEN`. `NOTIFY`, and cancelling a voted statement, need f + 1.

mod audit;
mod core;
mod database;
mod driver;
mod run;
mod sql;
mod vote;
mod wire;

pub use self::core::GateCounters;
pub use audit::log_folder::AUDIT_LOG;
pub use audit::relay::Relay;
pub use audit::summary::{AuditLogError, AuditSummary, Continuation};
pub use database::{Database, DatabaseUrlError};

use self::core::Core;
use crate::{
    BoxFuture, Incident, Tls,
    auth::{PublicKey, hex},
};
use audit::audit_log::AuditLog;
use database::pool::Pool;
use database::settings::SettingValues;
use database::upstream::Upstream;
use driver::connection::Connection;
use driver::scram::ScramVerifier;
use quorate_types::{Committee, CommitteeError, FaultModel, plain_text};
use run::owned::OwnedConnections;
use serde_json::json;
use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use thiserror::Error;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, broadcast},
    time::timeout,
};
use vote::requests::Requests;

/// The file with the instances' passwords in the gate's folder.
const PASSWORDS: &str = "passwords";

/// How long a handshake may take, and how many may run at once.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKES_MAX: usize = 100;

/// How many connections each instance may have to the gate, and how many private connections.
const CONNECTIONS_MAX: usize = 200;
const PRIVATE_MAX: usize = 8;

/// How many connections the gate's catalog queries share.
const CATALOG_CONNECTIONS_MAX: usize = 2;

/// A read waits this fraction of the vote timeout for equal votes, and then runs without a vote.
const READ_WAIT_DIVISOR: u32 = 40;

/// How many connections of each instance may use `LISTEN`.
const LISTENERS_MAX: usize = 8;

/// How many bytes of results are kept for slow instances.
const REPLIES_BYTES_MAX: usize = 256 << 20;

/// The configuration of a gate.
#[derive(Clone, Debug)]
pub struct GateOptions {
    /// The address for instances; port 0 picks a free one.
    pub listen: SocketAddr,
    /// The database.
    pub upstream: Database,
    /// The same database with a read-only login, for reads without a vote.
    pub reader: Option<Database>,
    /// The gate's certificate. If set, the gate accepts only connections with TLS.
    pub tls: Option<Tls>,
    /// One public key per instance. Unless this is empty, the gate accepts only signed votes.
    pub keys: Vec<PublicKey>,
    /// The number of instances: 2f + 1.
    pub replicas: u16,
    /// The folder for the audit log and the instances' passwords.
    pub dir: PathBuf,
    /// How many connections to the database requests may own.
    pub connections_max: usize,
    /// How long an instance waits for equal votes.
    pub vote_timeout: Duration,
    /// How long an open transaction may be idle.
    pub idle_timeout: Duration,
}

/// An error that keeps a gate from starting.
#[derive(Debug, Error)]
pub enum GateError {
    /// The number of instances is not valid.
    #[error("{0}")]
    Replicas(CommitteeError),
    /// The database is unreachable, or refuses the gate. The URL omits the password.
    #[error("{0}: {1}")]
    Database(String, io::Error),
    /// There is not exactly one key per instance.
    #[error("there are {0} keys, but the gate needs one per instance")]
    Keys(usize),
    /// The read-only login is for another database, or can write.
    #[error("{0}")]
    Reader(String),
    /// PostgreSQL is older than version 13.
    #[error("{0} is older than PostgreSQL 13, which the gate needs to know what was committed")]
    TooOld(String),
    /// The address cannot be bound.
    #[error("{0}: {1}")]
    Listen(SocketAddr, io::Error),
    /// A file in the gate's folder cannot be used.
    #[error("{path}: {1}", path = .0.display())]
    File(PathBuf, io::Error),
    /// The audit log cannot be used.
    #[error(transparent)]
    Journal(#[from] AuditLogError),
}

impl GateError {
    /// Returns the stable code for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Replicas(_) => "gate-replicas",
            Self::Database(..) => "gate-database",
            Self::Keys(_) => "session-keys",
            Self::Reader(_) => "gate-reader",
            Self::Journal(AuditLogError::Unsigned(..)) => "gate-log-unsigned",
            Self::TooOld(_) => "gate-database-old",
            Self::Listen(..) => "gate-listen",
            Self::File(..) => "file",
            Self::Journal(AuditLogError::File(..)) => "gate-log",
            Self::Journal(AuditLogError::Changed(..) | AuditLogError::NotContinued(..)) => {
                "gate-log-changed"
            }
        }
    }
}

/// A gate that listens for instances.
pub struct Gate {
    core: Arc<Core>,
    listener: TcpListener,
    passwords: Vec<String>,
    address: SocketAddr,
}

impl Gate {
    /// Connects to the database, listens, and logs the outcome of commits that a crash interrupted.
    pub fn open(options: GateOptions) -> BoxFuture<'static, Result<Self, GateError>> {
        Box::pin(Self::connect(options))
    }

    async fn connect(options: GateOptions) -> Result<Self, GateError> {
        let committee = Committee::new(options.replicas, FaultModel::Hybrid);
        let committee = committee.map_err(GateError::Replicas)?;
        let path = options.dir.join(PASSWORDS);
        fs::create_dir_all(&options.dir).map_err(|it| GateError::File(options.dir.clone(), it))?;
        let file_error = |reason| GateError::File(path.clone(), reason);
        let passwords = load_or_create_passwords(&path, committee.n()).map_err(file_error)?;
        let verifiers = passwords.iter().map(|it| ScramVerifier::new(it).map_err(file_error));
        let verifiers = verifiers.collect::<Result<_, _>>()?;
        if !options.keys.is_empty() && options.keys.len() != committee.n() {
            return Err(GateError::Keys(options.keys.len()));
        }
        let (modes, reader_settings) =
            check_database(&options.upstream, options.reader.as_ref()).await?;
        let (audit_log, memory) = AuditLog::open(&options.dir)?;
        let listen = |reason| GateError::Listen(options.listen, reason);
        let listener = TcpListener::bind(options.listen).await.map_err(listen)?;
        let address = listener.local_addr().map_err(listen)?;

        let (database, ended) = (&options.upstream, memory.recent.keys().map(String::as_str));
        let pools = |database, max| (0..committee.n()).map(|_| Pool::new(database, max)).collect();
        let core = Core {
            committee,
            audit_log,
            idempotency_keys: memory.keys,
            requests: Requests::new(committee, REPLIES_BYTES_MAX, ended),
            owned: OwnedConnections::new(committee),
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
            verifiers,
            tls: options.tls,
            connection_permits: committee
                .replicas()
                .map(|_| Semaphore::new(CONNECTIONS_MAX))
                .collect(),
            connected: Default::default(),
            last_warning: Mutex::default(),
            cancels: Arc::default(),
            vote_timeout: options.vote_timeout,
            read_wait: options.vote_timeout / READ_WAIT_DIVISOR,
            idle_timeout: options.idle_timeout,
            counters: Arc::new(GateCounters::new(committee.n())),
            incidents: broadcast::channel(1000).0,
        };
        let failed = |reason| GateError::Database(database.to_string(), reason);
        core.load_catalog().await.map_err(failed)?;
        for ((session, transaction), xid) in &memory.unsettled {
            let (what, xid) = (core.settle(xid).await.map_err(failed)?, &xid.number);
            tracing::info!(session, transaction, xid, what, "settled a commit after a crash");
            core.audit_log.write(json!({
                "do": what, "session": session, "transaction": transaction, "xid": xid,
            }));
        }
        Ok(Self { core: Arc::new(core), listener, passwords, address })
    }

    /// Returns the address on which the gate listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns an instance's database URL, with its password.
    #[must_use]
    pub fn url(&self, replica: u16) -> Option<String> {
        let password = self.passwords.get(usize::from(replica))?;
        let name = self.core.pool.database().name();
        let tls = if self.core.tls.is_some() { "?sslmode=verify-full" } else { "" };
        Some(format!("postgres://r{replica}:{password}@{}/{name}{tls}", self.address))
    }

    /// Returns the metrics.
    #[must_use]
    pub fn counters(&self) -> Arc<GateCounters> {
        Arc::clone(&self.core.counters)
    }

    /// Subscribes to future incidents.
    #[must_use]
    pub fn incidents(&self) -> broadcast::Receiver<Incident> {
        self.core.incidents.subscribe()
    }

    /// Serves instances until the future is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(
                self.accept(),
                run::maintenance::expire_idle(Arc::clone(&self.core)),
                run::maintenance::refresh_catalog(&self.core),
                run::maintenance::terminate_blockers(&self.core.private_pools),
                run::maintenance::terminate_blockers(&self.core.reader_pools),
            );
        })
    }

    /// Serves instances until `stop`. Then refuses new requests, and gives the open ones the vote
    /// timeout to end. Those may still need new connections.
    pub fn run_until(self, stop: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let core = Arc::clone(&self.core);
        let finish = async move {
            stop.await;
            if timeout(core.vote_timeout, core.requests.finish()).await.is_err() {
                tracing::warn!("some requests did not end in time; their transactions roll back");
            }
        };
        Box::pin(async move {
            tokio::select! {
                () = self.run() => {}
                () = finish => {}
            }
        })
    }

    async fn accept(&self) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        loop {
            let socket = crate::listener::accept(&self.listener).await;
            let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else { continue };
            tokio::spawn(serve(Arc::clone(&self.core), socket, permit));
        }
    }
}

async fn serve(core: Arc<Core>, socket: TcpStream, handshake_permit: OwnedSemaphorePermit) {
    let handshake = Box::pin(driver::handshake::accept_instance(&core, socket));
    let accepted = timeout(HANDSHAKE_TIMEOUT, handshake).await;
    drop(handshake_permit);
    let Ok(Ok(Some(accepted))) = accepted else { return };
    let permits = core.connection_permits.get(accepted.replica.position());
    if let Some(Ok(_permit)) = permits.map(Semaphore::try_acquire) {
        Connection::new(Arc::clone(&core), accepted).run().await;
    } else {
        tracing::warn!(replica = accepted.replica.0, "an instance has too many connections");
    }
}

/// Queries the settings that are specific to the gate's login, and that login's `search_path`.
const LOGIN_SETTINGS: &str = "SELECT lower(name), setting FROM pg_settings \
    WHERE source IN ('user', 'database user') AND context = 'user' UNION ALL SELECT 'search_path', \
    replace(current_setting('search_path'), '\"$user\"', quote_ident(current_user))";

/// Queries a table that the login can change, or `everything` for a superuser.
const WRITABLE_TABLE: &str = "SELECT 'everything' WHERE current_setting('is_superuser')::bool \
    UNION ALL SELECT relname::text FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p') \
    AND has_table_privilege(oid, 'INSERT, UPDATE, DELETE, TRUNCATE') LIMIT 1";

/// Checks that the gate can use the database. Returns its default transaction modes, and the
/// settings under which the read-only login sees what the gate's login sees.
async fn check_database(
    database: &Database,
    reader: Option<&Database>,
) -> Result<(SettingValues, SettingValues), GateError> {
    let failed = |reason| GateError::Database(database.to_string(), reason);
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
    // With row security, the read-only login would see other rows. Make such a query fail instead.
    settings.insert("row_security".to_owned(), "off".to_owned());
    let failed = |reason| GateError::Database(reader.to_string(), reason);
    let mut reading = Upstream::connect(reader).await.map_err(failed)?;
    if reading.server_start != upstream.server_start || reader.name() != database.name() {
        return Err(GateError::Reader(format!("{reader} is not the same database as {database}")));
    }
    match reading.query_text(WRITABLE_TABLE).await.map_err(failed)? {
        Some(table) => Err(GateError::Reader(format!("{reader} can change {table}"))),
        None => Ok((upstream.modes, settings)),
    }
}

/// Reads the instances' passwords, and generates the missing ones.
fn load_or_create_passwords(path: &Path, n: usize) -> io::Result<Vec<String>> {
    let text = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        bytes => plain_text(&bytes?).map_err(|error| io::Error::other(format!("it is {error}")))?,
    };
    let mut passwords: Vec<String> = text.lines().map(str::to_owned).collect();
    let known = passwords.len();
    while passwords.len() < n {
        passwords.push(hex(&crate::random::<16>()?));
    }
    if known < n {
        // A crash must not leave half a password, nor lose those that instances already have.
        quorate_system::files::write_private(path, passwords.join("\n") + "\n")?;
    }
    passwords.truncate(n);
    Ok(passwords)
}

#[cfg(test)]
mod tests;
