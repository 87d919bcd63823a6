//! Records a transaction in the audit log, before and after each of its operations.
//!
//! 1. The votes for an operation are written to the file before it runs.
//! 2. They are on disk before anything that a rollback would not undo: a commit, or a call of a
//!    function that is not harmless.
//! 3. The transaction's id is on disk before its commit, so that PostgreSQL can report the outcome
//!    of a commit whose reply was lost. If one message holds a whole transaction that sets modes or
//!    has more than queries, writes and `COPY`, the gate cannot query the id. If the reply is then
//!    lost, the logged outcome is `unknown`.
//! 4. Of the requests with the same `Idempotency-Key`, only the first may commit changes.

use super::{memory::TransactionId, signed::log_signatures};
use crate::gate::{
    core::Core,
    database::upstream::{Upstream, row_texts},
    run::owned::OwnedConnection,
    sql::{SqlForm, WRITING_FORMS, catalog::Risk},
    vote::{
        Decision, OperationError, OperationResult,
        operation::{Action, Batch, Outcome, Phase},
    },
    wire::{error_message, frames, put},
};
use serde_json::{Value, json};
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// Queries the transaction's id, if it changed anything, and the write-ahead log's position.
const XID_IF_ASSIGNED: &str = "SELECT xid::text, pg_catalog.pg_current_wal_flush_lsn() - '0/0' \
    FROM pg_catalog.pg_current_xact_id_if_assigned() AS xid WHERE xid IS NOT NULL";

/// The same query, but it assigns an id if the transaction has none.
const ASSIGN_XID: &str = "SELECT pg_catalog.pg_current_xact_id()::text, \
    pg_catalog.pg_current_wal_flush_lsn() - '0/0'";

/// How long the gate keeps asking an unreachable database for the outcome of a commit.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The audit log's state for the transaction on an owned connection.
#[derive(Debug, Default)]
pub(crate) struct AuditState {
    request: Arc<str>,
    transaction: usize,
    /// Whether the transaction may have changed something.
    has_changed: bool,
    /// The id in a `changes` line that has no outcome yet. Its number is empty if it is unknown.
    pending_xid: Option<TransactionId>,
    /// Whether this transaction has claimed its request's `Idempotency-Key`.
    has_claimed: bool,
    /// Whether the gate's query for the id began an implicit transaction.
    is_implicit: bool,
}

impl AuditState {
    pub(crate) fn begin(&mut self, request: &Arc<str>, transaction: usize) {
        *self = Self { request: Arc::clone(request), transaction, ..Self::default() };
    }

    fn line(&self, event: &str, mut line: Value) -> Value {
        line["do"] = event.into();
        line["session"] = (*self.request).into();
        line["transaction"] = self.transaction.into();
        line
    }
}

/// The steps that the audit log needs around one batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommitPlan {
    may_commit: bool,
    /// Whether to query the transaction's id directly after the batch.
    queries_xid: bool,
}

fn log_error(reason: String) -> OperationError {
    OperationError::Aborted(format!("the gate's audit log cannot be written: {reason}"))
}

impl Core {
    pub(crate) fn check_log(&self) -> OperationResult<()> {
        self.audit_log.check().map_err(log_error)
    }

    pub(crate) fn log_operation(&self, audit: &AuditState, decision: &Decision) {
        let Decision { position, operation, votes } = decision;
        let logged = operation.batch.logged();
        let prelude = operation.prelude.iter().filter(|_| position.step == 0);
        let begin: Vec<_> = prelude.flat_map(|it| it.logged()).map(|it| it.0).collect();
        let (sql, values) = logged.first().cloned().unwrap_or_default();
        let mut voters: Vec<u16> = votes.iter().map(|it| it.replica.0).collect();
        voters.sort_unstable();
        let mut line = json!({
            "operation": position.step, "sql": sql, "values": values, "voters": voters,
            "begin": Some(begin.join("; ")).filter(|it| !it.is_empty()),
        });
        if logged.len() > 1 {
            let more = logged[1..].iter().map(|it| json!({ "sql": it.0, "values": it.1 }));
            line["more"] = more.collect();
        }
        if let Some(signatures) = log_signatures(&audit.request, &logged, votes) {
            line["signatures"] = signatures;
        }
        self.audit_log.write(audit.line("operation", line));
    }

    /// Before a batch runs, logs the transaction's id, claims the `Idempotency-Key` and syncs the
    /// log, as far as this module's rules require.
    pub(crate) async fn prepare_commit(
        &self,
        owned: &mut OwnedConnection,
        batch: &Batch,
        risk: Risk,
    ) -> OperationResult<CommitPlan> {
        use SqlForm::{Ambiguous, Begin, Commit, Cursor, Other, Query, Rollback, Write};
        let (upstream, forms) = (&owned.pooled.upstream, batch.forms());
        let calls =
            risk >= Risk::Unknown && batch.has_form(&[Query, Cursor]) || risk > Risk::Unknown;
        let changes = calls || batch.has_form(WRITING_FORMS);
        // The status is stale until Sync: an earlier batch may have ended the transaction block.
        let is_in_block = upstream.status != b'I' && upstream.phase != Phase::Unsynced
            || forms.first() == Some(&Begin);
        let ends_copy = batch.0.iter().any(|it| matches!(it, Action::Copy { end: Some(_), .. }));
        let is_last = batch.is_synced() || ends_copy || forms.contains(&Other);
        let may_commit = !is_in_block && is_last
            || forms.iter().any(|it| matches!(it, Commit | Ambiguous))
            || forms.contains(&Rollback) && forms.len() > 1
            || ends_copy && upstream.phase == Phase::Copying { is_simple: true };
        owned.has_changed |= changes;
        owned.audit.has_changed |= changes;
        if owned.audit.has_changed && self.idempotency_keys.is_taken(&owned.audit.request) {
            return Err(OperationError::Repeated);
        }
        if may_commit && owned.audit.has_changed && owned.audit.pending_xid.is_none() {
            self.assign_xid(owned, batch, changes).await?;
        }
        let commits = may_commit && owned.audit.pending_xid.is_some();
        if commits && !owned.audit.has_claimed {
            self.idempotency_keys.claim(&owned.audit.request)?;
            owned.audit.has_claimed = true;
        }
        match commits || calls {
            true => self.audit_log.sync().await.map_err(log_error)?,
            false => self.check_log()?,
        }
        let is_plain = forms.iter().all(|it| matches!(it, Write | Query)) && batch.is_synced();
        Ok(CommitPlan {
            may_commit,
            queries_xid: changes && is_plain && !may_commit && owned.audit.pending_xid.is_none(),
        })
    }

    /// Queries and logs the id of the transaction that the batch is about to use. That query takes
    /// the transaction's snapshot, so it runs only if the batch would take the snapshot anyway.
    async fn assign_xid(
        &self,
        owned: &mut OwnedConnection,
        batch: &Batch,
        changes: bool,
    ) -> OperationResult<()> {
        use SqlForm::{Begin, Commit, Copy, Query, Write};
        let (upstream, forms) = (&mut owned.pooled.upstream, batch.forms());
        let rest = forms.strip_prefix(&[Begin]).unwrap_or(&forms);
        let rest = rest.strip_suffix(&[Commit]).unwrap_or(rest);
        let is_plain = rest.iter().all(|it| matches!(it, Write | Query | Copy))
            && !batch.any(|it| it.sets_modes)
            && !matches!(upstream.phase, Phase::Copying { .. });
        let is_failed = upstream.status == b'E' || upstream.has_failed;
        if is_failed && rest.is_empty() {
            return Ok(());
        }
        let mut row = Some(vec![String::new(); 2]);
        if is_plain && !is_failed {
            owned.audit.is_implicit = upstream.is_idle() && forms.first() != Some(&Begin);
            let sql = if changes { ASSIGN_XID } else { XID_IF_ASSIGNED };
            row = query_unsynced(upstream, sql).await?;
        }
        self.log_changes(owned, row);
        Ok(())
    }

    fn log_changes(&self, owned: &mut OwnedConnection, row: Option<Vec<String>>) {
        let Some(Ok([number, wal])) = row.map(<[String; 2]>::try_from) else { return };
        let (server, wal) = (owned.pooled.upstream.server_start.clone(), wal.parse().ok());
        let line = json!({ "xid": number, "server": server, "wal": wal });
        self.audit_log.write(owned.audit.line("changes", line));
        owned.audit.pending_xid = Some(TransactionId { number, server, wal });
    }

    /// Runs a batch, and logs the outcome of its transaction if that ends.
    pub(crate) async fn run_audited(
        &self,
        owned: &mut OwnedConnection,
        batch: &Arc<Batch>,
        plan: CommitPlan,
        cancelled: impl Future<Output = ()>,
    ) -> OperationResult<Outcome> {
        let upstream = &mut owned.pooled.upstream;
        let (was_failed, is_implicit) = (upstream.has_failed, &mut owned.audit.is_implicit);
        let result = async {
            upstream.put_batch(batch)?;
            if plan.queries_xid {
                upstream.put_internal(XID_IF_ASSIGNED, &[])?;
                put(&mut upstream.out, b'S', |_| {});
            }
            let mut outcome = upstream.complete(batch, cancelled).await?;
            let is_copying = matches!(outcome.phase, Phase::Copying { .. });
            if !is_copying && std::mem::take(is_implicit) && is_left_open(&outcome) {
                end_implicit(upstream, &mut outcome).await?;
            }
            let rows = match plan.queries_xid {
                // The query for the id fails if the batch failed.
                true if outcome.failed.is_some() => upstream.rows().await.unwrap_or_default(),
                true => upstream.rows().await?,
                false => Vec::new(),
            };
            Ok((outcome, rows.into_iter().next()))
        };
        let (outcome, row) = match result.await {
            Ok(result) => result,
            Err(error) if plan.may_commit => return self.recover(owned, batch, error).await,
            Err(error) => return Err(error.into()),
        };
        self.log_changes(owned, row);
        let forms = batch.forms();
        let is_end = |form: &SqlForm| matches!(form, SqlForm::Commit | SqlForm::Rollback);
        let ends = forms.iter().filter(|it| is_end(it)).count();
        let is_single_transaction = ends == 0 || ends == 1 && forms.last().is_some_and(is_end);
        if outcome.is_idle() || ends > 0 && outcome.failed.is_none() {
            let tags = outcome.parts.iter().flat_map(frames).filter(|it| it.tag() == b'C');
            let is_rollback = tags.last().is_some_and(|it| it.body().starts_with(b"ROLLBACK"));
            let is_committed = !is_rollback && !was_failed && outcome.failed.is_none();
            // A procedure may commit before it fails.
            let commits_inside = forms.contains(&SqlForm::Ambiguous)
                || batch.any(|it| it.has_form(&[SqlForm::Other]) && it.has(&["call", "do"]));
            let event = match is_committed {
                _ if !is_single_transaction || !is_committed && commits_inside => "finished",
                true => "committed",
                false => "aborted",
            };
            self.log_end(&mut owned.audit, event);
            owned.audit.has_changed &= !is_single_transaction;
        }
        Ok(outcome)
    }

    pub(crate) fn log_end(&self, audit: &mut AuditState, event: &str) {
        let has_claimed = std::mem::take(&mut audit.has_claimed);
        if event == "aborted" && has_claimed {
            self.idempotency_keys.release(&audit.request);
        }
        if let Some(xid) = audit.pending_xid.take() {
            self.audit_log.write(audit.line(event, json!({ "xid": xid.number })));
        }
    }

    /// Asks the database for the outcome of a batch that may have committed but has no reply.
    async fn recover(
        &self,
        owned: &mut OwnedConnection,
        batch: &Arc<Batch>,
        error: io::Error,
    ) -> OperationResult<Outcome> {
        let Some(xid) = owned.audit.pending_xid.clone() else { return Err(error.into()) };
        owned.pooled.upstream.close();
        let Ok(event) = self.settle(&xid).await else {
            // Log no outcome, so that the gate asks the database again at its next start.
            (owned.audit.pending_xid, owned.audit.has_claimed) = (None, false);
            return Err(error.into());
        };
        self.log_end(&mut owned.audit, event);
        match (event, batch.0.as_slice(), batch.forms().as_slice()) {
            ("committed", [Action::Query(_)], [SqlForm::Commit]) => {
                owned.custom = None;
                Ok(Outcome::completed(batch, "COMMIT"))
            }
            ("aborted", ..) => Err(error.into()),
            _ => Err(OperationError::Database(format!(
                "{error}; the transaction's outcome: {event}"
            ))),
        }
    }

    /// Returns the outcome of a commit whose reply is lost, as the audit log's `do` value.
    ///
    /// After a crash, the server reuses transaction ids that it had not persisted. So if the server
    /// has recovered since, and the id is not below the next id of its last checkpoint, the commit
    /// was lost. A new start time reveals a recovery. If only one server process crashed, the start
    /// time stays, but a later checkpoint that needs no redo reveals it.
    pub(crate) async fn settle(&self, xid: &TransactionId) -> io::Result<&'static str> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let Ok(number) = xid.number.parse::<u64>() else { return Ok("unknown") };
        let wal = xid.wal.unwrap_or(u64::MAX);
        loop {
            let status = async {
                let mut upstream = Upstream::connect(self.pool.database()).await?;
                let is_restarted = upstream.server_start != xid.server;
                let sql = format!(
                    "SELECT CASE WHEN ({is_restarted} \
                     OR redo_lsn = checkpoint_lsn AND redo_lsn - '0/0' >= {wal}) \
                     AND {number} >= split_part(next_xid, ':', 1)::int8 * 4294967296 \
                     + split_part(next_xid, ':', 2)::int8 THEN 'aborted' \
                     ELSE pg_catalog.pg_xact_status('{number}'::xid8) END \
                     FROM pg_catalog.pg_control_checkpoint()"
                );
                upstream.query_text(&sql).await
            };
            match status.await.map(Option::unwrap_or_default).as_deref() {
                Ok("committed") => return Ok("committed"),
                Ok("aborted") => return Ok("aborted"),
                Ok("") => return Ok("forgotten"),
                Err(error) if Instant::now() > deadline => {
                    return Err(io::Error::other(error.to_string()));
                }
                _ if Instant::now() > deadline => {
                    return Err(io::Error::other("an earlier transaction is still in progress"));
                }
                _ => sleep(Duration::from_millis(100)).await,
            }
        }
    }
}

/// Whether the implicit transaction that the gate's query for the id began is still open after the
/// driver's Query. Newer versions of PostgreSQL keep it open until Sync.
fn is_left_open(outcome: &Outcome) -> bool {
    outcome.phase == Phase::Ready && outcome.status == b'T'
}

/// Commits that implicit transaction, and makes the reply look like one in autocommit mode.
async fn end_implicit(upstream: &mut Upstream, outcome: &mut Outcome) -> io::Result<()> {
    // After a Query, a Sync commits only if another message comes before it.
    let batch = Arc::new(Batch(vec![Action::Define("quorate".to_owned()), Action::Sync]));
    let mut synced = upstream.run(&batch, std::future::pending()).await?;
    if synced.failed.is_some_and(|at| at + 1 < synced.parts.len()) {
        return Err(io::Error::other("it did not commit the statement"));
    }
    synced.parts.drain(..synced.parts.len() - 1);
    let Some(last) = outcome.parts.pop() else { return Ok(()) };
    let mut replies: Vec<_> = frames(&last).filter(|it| it.tag() != b'Z').collect();
    replies.pop_if(|it| it.tag() == b'C' && synced.failed.is_some());
    let all = replies.into_iter().chain(synced.parts.iter().flat_map(frames));
    outcome.failed = synced.failed.map(|_| outcome.parts.len());
    outcome.parts.push(all.map(|it| it.bytes().clone()).collect::<Vec<_>>().concat().into());
    outcome.status = synced.status;
    Ok(())
}

/// Runs a query without Sync, so that what follows runs in the same transaction.
async fn query_unsynced(upstream: &mut Upstream, sql: &str) -> io::Result<Option<Vec<String>>> {
    upstream.put_internal(sql, &[])?;
    put(&mut upstream.out, b'H', |_| {});
    upstream.send().await?;
    let (mut row, mut is_complete) = (None, false);
    loop {
        let frame = upstream.next().await?;
        match frame.tag() {
            b'D' => row = Some(row_texts(&frame)?),
            b'C' => is_complete = true,
            b'3' if is_complete => return Ok(row),
            b'E' => return Err(io::Error::other(error_message(&frame.body()))),
            _ => {}
        }
    }
}
