//! What all connections of the gate share.

use super::{
    cancel::Cancels,
    execute::Open,
    journal::Journal,
    operation::{Operation, Outcome, Settings, Stage, short},
    pool::{Pool, Taken},
    scope::{Place, Trouble, Verdict},
    sessions::{Session, Sessions},
    settings::Connected,
    upstream::{Database, Described},
};
use crate::{
    Incident,
    metrics::{PerReplica, write},
};
use quorate_types::{Committee, ReplicaId};
use serde_json::json;
use std::{
    collections::HashMap,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{sync::broadcast, time::timeout};

/// After this time a replica that waits alone is compared with what the others do.
const COMPARE_AFTER: Duration = Duration::from_secs(1);

/// How much of a statement is put on record that was not executed.
const SQL_SHOWN_MAX: usize = 1000;

/// How long what one replica reads for itself may take.
const PRIVATE_BEGIN: &str = "BEGIN READ ONLY; SET LOCAL statement_timeout = '30s'";

/// Transactions that are open at the database, by session and number.
pub(crate) type OpenTransactions = HashMap<(Arc<str>, usize), Open>;

/// Figures of a gate.
#[derive(Debug)]
pub struct Counters {
    /// Operations that were executed.
    pub operations: AtomicU64,
    /// Statements that a replica had for itself.
    pub private: AtomicU64,
    /// How often each replica asked for something else than the others.
    pub deviations: PerReplica,
    /// How often no f + 1 replicas agreed.
    pub no_agreement: AtomicU64,
}

impl Counters {
    pub(crate) fn new(replicas: usize) -> Self {
        let (operations, private, no_agreement) = Default::default();
        Self { operations, private, deviations: PerReplica::new(replicas), no_agreement }
    }

    /// For Prometheus.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = String::new();
        let plain = [
            ("quorate_gate_operations_total", "Operations executed.", &self.operations),
            ("quorate_gate_private_total", "Statements of one replica alone.", &self.private),
            ("quorate_gate_no_agreement_total", "Votes without f + 1.", &self.no_agreement),
        ];
        for (name, help, count) in plain {
            write(name, help, count, &mut text);
        }
        let help = "Operations that the others did not ask for.";
        self.deviations.write("quorate_gate_deviations_total", help, &mut text);
        text
    }
}

/// See the module.
pub(crate) struct Core {
    pub(crate) committee: Committee,
    pub(crate) database: Arc<Database>,
    pub(crate) journal: Journal,
    pub(crate) sessions: Sessions,
    pub(crate) pool: Pool,
    /// One a replica, so that none can have the connections of another.
    pub(crate) private: Vec<Pool>,
    /// The same for connections that listen, which are never put back.
    pub(crate) listeners: Vec<Pool>,
    pub(crate) open: Mutex<OpenTransactions>,
    pub(super) connected: Connected,
    pub(super) cancels: Cancels,
    /// Counts changes of tables.
    pub(crate) schema: AtomicU64,
    pub(crate) vote_timeout: Duration,
    pub(crate) counters: Arc<Counters>,
    pub(crate) incidents: broadcast::Sender<Incident>,
}

impl Core {
    pub(crate) fn open(&self) -> MutexGuard<'_, OpenTransactions> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for what comes of an operation that a replica voted for.
    pub(crate) async fn outcome(
        self: &Arc<Self>,
        session: &Arc<Session>,
        (place, verdict): (Place, Verdict),
        by: ReplicaId,
    ) -> Result<Arc<Outcome>, Arc<Trouble>> {
        match verdict {
            // Nobody cancels this when the replica that asked last is gone.
            Verdict::Execute => {
                Box::pin(Arc::clone(self).execute(Arc::clone(session), place)).await;
            }
            Verdict::Wait => {}
            Verdict::Refused(trouble @ Trouble::NoAgreement(_)) => {
                return Err(self.end_for_all(session, place, trouble).await);
            }
            Verdict::Refused(trouble) => return Err(trouble.into()),
        }
        let forgotten = || Arc::new(Trouble::Full("the session is forgotten"));
        let mut outcome = session.scope().outcome(place).ok_or_else(forgotten)?;
        let until = Instant::now() + self.vote_timeout;
        loop {
            let told = {
                let told = timeout(COMPARE_AFTER, outcome.wait_for(Option::is_some)).await;
                told.ok().map(|told| told.ok().and_then(|it| it.clone()))
            };
            let left = {
                let mut scope = session.scope();
                if let Some(trouble) = scope.outvoted(place, by) {
                    return Err(trouble.into());
                }
                if let Some(told) = told {
                    return told.ok_or_else(forgotten)?;
                }
                if let Some(trouble) = scope.stuck(place, by) {
                    scope.withdraw(place, by);
                    return Err(trouble.into());
                }
                if Instant::now() < until { None } else { scope.leave(place, by) }
            };
            match left {
                Some((trouble, true)) => {
                    return Err(self.end_for_all(session, place, trouble).await);
                }
                Some((trouble, false)) => return Err(trouble.into()),
                // An operation that was decided takes the time that the database needs.
                None => {}
            }
        }
    }

    /// No operation can be decided at this place any more: frees the transaction's locks, and tells
    /// all who wait.
    pub(super) async fn end_for_all(
        &self,
        session: &Session,
        place: Place,
        trouble: Trouble,
    ) -> Arc<Trouble> {
        self.abort(|key, _| key.0 == session.name && key.1 == place.transaction).await;
        let trouble = Arc::new(trouble);
        session.scope().settle(place, Err(Arc::clone(&trouble)));
        trouble
    }

    /// Executes what a replica reads for itself, and can change nothing.
    pub(crate) async fn privately(
        &self,
        by: ReplicaId,
        operation: &Operation,
    ) -> io::Result<Outcome> {
        self.counters.private.fetch_add(1, Ordering::Relaxed);
        let (pool, mut taken) = self.take_private(by, &operation.settings).await?;
        let upstream = &mut taken.upstream;
        upstream.put_certain(PRIVATE_BEGIN)?;
        let stage = upstream.put_operation(operation)?;
        upstream.put_plain("ROLLBACK")?;
        upstream.send_certain().await?;
        let outcome = upstream.outcome_of(operation, stage).await?;
        upstream.outcome(Stage::Parse).await?;
        pool.put(taken);
        Ok(outcome)
    }

    /// What a statement takes and gives.
    pub(crate) async fn describe(
        &self,
        by: ReplicaId,
        settings: &Arc<Settings>,
        (sql, types): (&str, &[u32]),
    ) -> io::Result<Described> {
        let (pool, mut taken) = self.take_private(by, settings).await?;
        let described = taken.upstream.describe(sql, types).await?;
        pool.put(taken);
        Ok(described)
    }

    /// The value that a setting gets, and all that the server tells of settings then; or its error.
    pub(crate) async fn set(
        &self,
        by: ReplicaId,
        settings: &Arc<Settings>,
        (name, value): (&str, Option<&str>),
    ) -> io::Result<Outcome> {
        let (pool, mut taken) = self.take_private(by, settings).await?;
        taken.upstream.put_set_config(name, value)?;
        taken.upstream.send().await?;
        let outcome = taken.upstream.outcome(Stage::Parse).await?;
        taken.upstream.forget_settings();
        pool.put(taken);
        Ok(outcome)
    }

    /// A replica's own connection to the database, with these settings.
    pub(crate) async fn take_private(
        &self,
        by: ReplicaId,
        settings: &Arc<Settings>,
    ) -> io::Result<(&Pool, Taken)> {
        let stranger = || io::Error::other("no such replica");
        let pool = self.private.get(by.position()).ok_or_else(stranger)?;
        let mut taken = pool.take(settings).await?;
        taken.upstream.put_settings(settings)?;
        taken.upstream.send_certain().await?;
        Ok((pool, taken))
    }

    /// Puts on record that a replica asked for something else than the others, or that no f + 1
    /// agreed.
    pub(crate) fn accuse(&self, by: ReplicaId, session: &str, sql: &str, trouble: &Trouble) {
        let sql = short(sql, SQL_SHOWN_MAX);
        let (replica, reason) = match trouble {
            Trouble::Differs(reason) => (Some(by.0), reason),
            Trouble::NoAgreement(reason) => (None, reason),
            _ => return,
        };
        let counters = &self.counters;
        match replica {
            Some(replica) => counters.deviations.add(replica),
            None => drop(counters.no_agreement.fetch_add(1, Ordering::Relaxed)),
        }
        tracing::warn!(replica = by.0, session, sql, reason, "replicas asked for different things");
        let what = if replica.is_some() { "deviation" } else { "no-agreement" };
        self.journal.write(json!({
            "do": what, "session": session, "replica": by.0, "sql": sql, "reason": reason,
        }));
        let (request, about, reason) = (session.to_owned(), sql.to_owned(), reason.clone());
        // Nobody may listen.
        let _ = self.incidents.send(Incident { replica, request, about, reason });
    }
}
