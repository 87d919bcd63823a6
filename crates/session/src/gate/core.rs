//! The state that all connections of the gate share.

use super::{
    audit::{audit_log::AuditLog, idempotency_keys::IdempotencyKeys},
    database::{
        pool::{Pool, PooledConnection},
        settings::{OpenConnections, SettingValues, Settings},
    },
    driver::{cancel::CancelRegistry, scram::ScramVerifier},
    run::owned::OwnedConnections,
    sql::catalog::Catalog,
    vote::{
        OperationError,
        operation::{Batch, Outcome, truncate_chars},
        requests::Requests,
    },
    wire::frames,
};
use crate::{
    Incident, Tls,
    auth::PublicKey,
    metrics::{PerReplica, write_counter},
};
use quorate_system::locked;
use quorate_types::{Committee, Digest, ReplicaId};
use serde_json::json;
use std::{
    collections::HashMap,
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, broadcast};

/// How many characters of a statement that was not executed are logged.
const SQL_LOGGED_MAX: usize = 1000;

/// How long the cached catalog is used.
const CATALOG_TTL: Duration = Duration::from_secs(10);

/// Anybody can send a wrong password, so the gate warns at most once in this time.
const WARNING_PERIOD: Duration = Duration::from_secs(10);

/// How many different reads are counted, and the count from which a read is no longer rare.
const READS_MAX: usize = 100_000;
const COMMON_READ_COUNT: u8 = 8;

/// For how many spellings of `BEGIN` the reply is cached.
const BEGINS_MAX: usize = 100;

/// The metrics of a gate.
#[derive(Debug)]
pub struct GateCounters {
    /// Operations that were executed.
    pub operations: AtomicU64,
    /// Statements that ran for one instance without a vote.
    pub private: AtomicU64,
    /// For each instance, how often it asked for a different operation than the others.
    pub deviations: PerReplica,
    /// How often no f + 1 instances agreed.
    pub no_agreement: AtomicU64,
}

impl GateCounters {
    pub(crate) fn new(replicas: usize) -> Self {
        let (operations, private, no_agreement) = Default::default();
        Self { operations, private, deviations: PerReplica::new(replicas), no_agreement }
    }

    /// Returns the metrics in Prometheus's text format.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = String::new();
        let plain = [
            ("quorate_gate_operations_total", "Operations executed.", &self.operations),
            ("quorate_gate_private_total", "Statements run without a vote.", &self.private),
            ("quorate_gate_no_agreement_total", "Votes without agreement.", &self.no_agreement),
        ];
        for (name, help, count) in plain {
            write_counter(name, help, count, &mut text);
        }
        let help = "Operations that differed from the agreed one.";
        self.deviations.write("quorate_gate_deviations_total", help, &mut text);
        text
    }
}

/// The state of a gate.
pub(crate) struct Core {
    pub(crate) committee: Committee,
    pub(crate) audit_log: AuditLog,
    /// The audit log notes their effects.
    pub(crate) idempotency_keys: Arc<IdempotencyKeys>,
    pub(crate) requests: Requests,
    pub(crate) owned: OwnedConnections,
    pub(crate) pool: Pool,
    /// One pool per instance, so that no instance can use up the connections of another.
    pub(crate) private_pools: Vec<Pool>,
    /// The same for the read-only login; empty without one.
    pub(crate) reader_pools: Vec<Pool>,
    /// The settings under which the read-only login sees what the gate's login sees.
    pub(crate) reader_settings: SettingValues,
    /// One pool per instance for connections that listen. These are never reused.
    pub(crate) listener_pools: Vec<Pool>,
    pub(crate) catalog_pool: Pool,
    /// The cached catalog, and when it expires.
    pub(crate) catalog: Mutex<(Arc<Catalog>, Instant)>,
    /// PostgreSQL's reply to each spelling of `BEGIN`, which never changes.
    pub(crate) begins: Mutex<HashMap<String, Arc<Outcome>>>,
    /// For each read, how often an instance got its voted outcome.
    pub(crate) reads: Mutex<HashMap<Digest, u8>>,
    /// The database's default transaction modes.
    pub(crate) modes: SettingValues,
    /// Each instance's key; empty where votes need no signatures.
    pub(crate) verifying_keys: Vec<PublicKey>,
    pub(super) verifiers: Vec<ScramVerifier>,
    pub(super) tls: Option<Tls>,
    /// Limits each instance's connections to the gate.
    pub(super) connection_permits: Vec<Semaphore>,
    pub(super) connected: OpenConnections,
    /// When the gate last warned about a wrong password.
    pub(super) last_warning: Mutex<Option<Instant>>,
    pub(super) cancels: Arc<CancelRegistry>,
    pub(crate) vote_timeout: Duration,
    /// How long a read waits for a vote.
    pub(crate) read_wait: Duration,
    pub(crate) idle_timeout: Duration,
    pub(crate) counters: Arc<GateCounters>,
    pub(crate) incidents: broadcast::Sender<Incident>,
}

impl Core {
    pub(crate) fn has_reader(&self) -> bool {
        !self.reader_pools.is_empty()
    }

    /// Returns an instance's pool. The index is valid, because only committee members can connect.
    pub(crate) fn private_pool(&self, sender: ReplicaId, is_reader: bool) -> &Pool {
        &(if is_reader { &self.reader_pools } else { &self.private_pools })[sender.position()]
    }

    /// Returns a driver's settings, for the gate's login or for the read-only one.
    pub(crate) fn settings_for(&self, settings: &Settings, is_reader: bool) -> Settings {
        let mut settings = settings.clone();
        for (name, value) in self.reader_settings.iter().filter(|_| is_reader) {
            settings.startup.entry(name.clone()).or_insert_with(|| value.clone());
        }
        settings
    }

    pub(crate) async fn catalog_connection(&self) -> io::Result<PooledConnection> {
        let startup = [
            ("jit", "off"),
            ("search_path", "pg_catalog"),
            ("default_transaction_isolation", "read committed"),
        ];
        let startup = startup.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        self.catalog_pool.take(&Settings { startup, ..Settings::default() }).await
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&locked(&self.catalog).0)
    }

    pub(crate) fn expire_catalog(&self) {
        locked(&self.catalog).1 = Instant::now();
    }

    /// Reloads the catalog if the cache has expired.
    pub(crate) async fn refresh_catalog(&self) {
        {
            let (mut catalog, now) = (locked(&self.catalog), Instant::now());
            if now < catalog.1 {
                return;
            }
            catalog.1 = now + CATALOG_TTL;
        }
        if let Err(error) = self.load_catalog().await {
            tracing::warn!(%error, "could not read the catalog");
        }
    }

    pub(crate) async fn load_catalog(&self) -> io::Result<()> {
        let mut pooled = self.catalog_connection().await?;
        let catalog = Catalog::load(&mut pooled.upstream, None).await?;
        pooled.release().await;
        *locked(&self.catalog) = (Arc::new(catalog), Instant::now() + CATALOG_TTL);
        Ok(())
    }

    pub(crate) fn count_read(&self, digest: Digest) {
        let mut reads = locked(&self.reads);
        if reads.len() >= READS_MAX {
            reads.clear();
        }
        let count = reads.entry(digest).or_default();
        *count = count.saturating_add(1);
    }

    /// Whether f + 1 instances have sent this read before.
    pub(crate) fn was_voted(&self, batch: &Batch) -> bool {
        locked(&self.reads).contains_key(&batch.digest())
    }

    /// Whether f + 1 instances have sent this read before, but rarely, as when they fill a cache.
    pub(crate) fn is_rare(&self, batch: &Batch) -> bool {
        locked(&self.reads).get(&batch.digest()).is_some_and(|count| *count < COMMON_READ_COUNT)
    }

    /// Returns PostgreSQL's last reply to this `BEGIN`.
    pub(crate) fn cached_begin(&self, batch: &Batch) -> Option<Arc<Outcome>> {
        locked(&self.begins).get(batch.first_statement()).cloned()
    }

    pub(crate) fn cache_begin(&self, outcome: &Arc<Outcome>) {
        let (mut begins, sql) = (locked(&self.begins), outcome.batch.first_statement());
        let is_plain =
            matches!(&outcome.parts[..], [part] if frames(part).map(|it| it.tag()).eq(*b"CZ"));
        if is_plain && begins.len() < BEGINS_MAX && outcome.batch.size() < SQL_LOGGED_MAX {
            begins.insert(sql.to_owned(), Arc::clone(outcome));
        }
    }

    pub(crate) fn warn_wrong_password(&self, replica: u16) {
        let mut last_warning = locked(&self.last_warning);
        if last_warning.is_none_or(|it| it.elapsed() > WARNING_PERIOD) {
            *last_warning = Some(Instant::now());
            tracing::warn!(replica, "wrong password: its --database needs this gate's URL");
        }
    }

    /// Counts, logs and reports a deviation or a vote without agreement. Ignores other errors.
    pub(crate) fn report_disagreement(
        &self,
        sender: ReplicaId,
        session: &str,
        sql: &str,
        failure: &OperationError,
    ) {
        let sql = truncate_chars(sql, SQL_LOGGED_MAX);
        let (replica, reason) = match failure {
            OperationError::Deviation(reason) => (Some(sender.0), reason),
            OperationError::NoAgreement(reason) => (None, reason),
            _ => return,
        };
        match replica {
            Some(replica) => self.counters.deviations.add(replica),
            None => drop(self.counters.no_agreement.fetch_add(1, Ordering::Relaxed)),
        }
        tracing::warn!(replica = sender.0, session, sql, reason, "the instances disagree");
        let event = if replica.is_some() { "deviation" } else { "no-agreement" };
        self.audit_log.write(json!({
            "do": event, "session": session, "replica": sender.0, "sql": sql, "reason": reason,
        }));
        let (request, about, reason) = (session.to_owned(), sql.to_owned(), reason.clone());
        // Sending fails only if there is no subscriber.
        let _ = self.incidents.send(Incident { replica, request, about, reason });
    }
}
