//! Executes what was agreed on, once, and tells all replicas what came of it.

use super::{
    core::Core,
    journal::Xid,
    operation::{Effect, Operation, Outcome, Stage},
    pool::Taken,
    scope::{Place, Trouble},
    sessions::Session,
    upstream::{Upstream, first_text},
};
use serde_json::json;
use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// Asks for the transaction's id, if it changed anything, and how far the write-ahead log is.
const ASK_XID: &str = "SELECT xid || ' ' || (pg_catalog.pg_current_wal_flush_lsn() - '0/0') \
    FROM pg_catalog.pg_current_xact_id_if_assigned() AS xid WHERE xid IS NOT NULL";

/// The same, for a transaction that gets its id now.
const TAKE_XID: &str = "SELECT pg_catalog.pg_current_xact_id() || ' ' \
    || (pg_catalog.pg_current_wal_flush_lsn() - '0/0')";

/// How long the gate asks a database that went away what became of a commit.
const SETTLE_MAX: Duration = Duration::from_secs(60);

/// A transaction that is open at the database.
pub(crate) struct Open {
    taken: Taken,
    /// Its id at the database, once it changed something.
    xid: Option<Xid>,
    /// When it was last used.
    pub(crate) touched: Instant,
}

fn lost(error: &io::Error) -> Trouble {
    Trouble::Database(error.to_string())
}

fn unlogged(reason: String) -> Trouble {
    Trouble::Aborted(format!("the gate's audit log cannot be written: {reason}"))
}

impl Core {
    /// Executes the operation at a place, of which f + 1 replicas asked for the same.
    pub(crate) async fn execute(self: Arc<Self>, session: Arc<Session>, place: Place) {
        let outcome = self.carry_out(&session, place).await;
        self.cancels.run(&session, place.transaction, None);
        if let Err(trouble) = &outcome {
            tracing::warn!(session = %session.name, ?trouble, "an operation was not executed");
        }
        session.scope().settle(place, outcome.map(Arc::new).map_err(Arc::new));
    }

    async fn carry_out(&self, session: &Session, place: Place) -> Result<Outcome, Trouble> {
        let agreed = session.scope().agreed(place);
        let Some((operation, voters)) = agreed else {
            return Err(Trouble::Aborted("nobody asked for it".to_owned()));
        };
        // No new transaction adds to the lines that wait for a full disk.
        if place.operation == 0 {
            self.journal.check().map_err(unlogged)?;
        }
        self.counters.operations.fetch_add(1, Ordering::Relaxed);
        if operation.effect == Effect::Schema {
            self.schema.fetch_add(1, Ordering::Relaxed);
        }
        self.journal.write(line(
            "operation",
            session,
            place,
            json!({
                "operation": place.operation,
                "sql": operation.sql,
                "values": operation.shown_values(),
                "begin": operation.begin,
                "voters": voters,
            }),
        ));
        let key = (Arc::clone(&session.name), place.transaction);
        if place.operation > 0 {
            let open = self.open().remove(&key);
            let gone = "the transaction was open for too long, or its connection broke";
            let open = open.ok_or_else(|| Trouble::Aborted(gone.to_owned()))?;
            return self.go_on(session, place, &operation, open).await;
        }
        let taken = self.pool.take(&operation.settings).await.map_err(|error| lost(&error))?;
        let mut open = Open { taken, xid: None, touched: Instant::now() };
        let upstream = &mut open.taken.upstream;
        self.renew(upstream).map_err(|error| lost(&error))?;
        match &operation.begin {
            Some(begin) => {
                let begun = upstream.put_settings(&operation.settings);
                begun.and_then(|()| upstream.put_certain(begin)).map_err(|error| lost(&error))?;
                self.go_on(session, place, &operation, open).await
            }
            None if operation.effect == Effect::Read => {
                self.journal.check().map_err(unlogged)?;
                self.cancels.run(session, place.transaction, Some(upstream.cancel_key));
                let outcome = read(upstream, &operation).await.map_err(|error| lost(&error))?;
                self.pool.put(open.taken);
                Ok(outcome)
            }
            None => self.alone(session, place, &operation, open).await,
        }
    }

    /// Statements that were prepared before tables changed may not fit any more.
    fn renew(&self, upstream: &mut Upstream) -> io::Result<()> {
        let schema = self.schema.load(Ordering::Relaxed);
        if upstream.schema != schema {
            upstream.schema = schema;
            upstream.forget_statements()?;
        }
        Ok(())
    }

    /// An operation of a transaction that is open.
    async fn go_on(
        &self,
        session: &Session,
        place: Place,
        operation: &Operation,
        mut open: Open,
    ) -> Result<Outcome, Trouble> {
        // Where this fails the connection is closed, and the transaction goes with it.
        match operation.effect {
            Effect::Rollback => {}
            Effect::Commit if open.xid.is_none() => self.journal.check().map_err(unlogged)?,
            Effect::Read => self.journal.check().map_err(unlogged)?,
            _ => self.journal.sync().await.map_err(unlogged)?,
        }
        let key = open.taken.upstream.cancel_key;
        self.cancels.run(session, place.transaction, Some(key));
        let outcome = match operation.effect {
            Effect::Commit => return self.commit(session, place, open).await,
            Effect::Rollback => {
                let upstream = &mut open.taken.upstream;
                let outcome = plain(upstream, "ROLLBACK").await.map_err(|error| lost(&error))?;
                self.end(session, place, &open, "aborted");
                self.pool.put(open.taken);
                return Ok(outcome);
            }
            Effect::Read => read(&mut open.taken.upstream, operation).await,
            Effect::Write | Effect::Schema => {
                self.write(session, place, operation, &mut open).await
            }
        };
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(error) => {
                // Without its connection it cannot be committed.
                self.end(session, place, &open, "aborted");
                return Err(lost(&error));
            }
        };
        open.touched = Instant::now();
        if outcome.status == b'I' {
            self.pool.put(open.taken);
        } else {
            self.open().insert((Arc::clone(&session.name), place.transaction), open);
        }
        Ok(outcome)
    }

    /// An operation that may change something: the transaction's id reaches the disk with the
    /// next votes, those for the commit at the latest.
    async fn write(
        &self,
        session: &Session,
        place: Place,
        operation: &Operation,
        open: &mut Open,
    ) -> io::Result<Outcome> {
        let upstream = &mut open.taken.upstream;
        upstream.put_settings(&operation.settings)?;
        let stage = upstream.put_operation(operation)?;
        let asks = open.xid.is_none();
        if asks {
            upstream.put_plain(ASK_XID)?;
        }
        upstream.send_certain().await?;
        let outcome = upstream.outcome_of(operation, stage).await?;
        if asks {
            // It fails where the operation did.
            let told = upstream.outcome(Stage::Parse).await?;
            self.note_xid(session, place, open, first_text(&told.rows).as_deref());
        }
        Ok(outcome)
    }

    fn note_xid(&self, session: &Session, place: Place, open: &mut Open, told: Option<&str>) {
        let Some((number, wal)) = told.and_then(|it| it.split_once(' ')) else { return };
        let (server, wal) = (open.taken.upstream.started.clone(), wal.parse().ok());
        let changes = json!({ "xid": number, "server": server, "wal": wal });
        self.journal.write(line("changes", session, place, changes));
        open.xid = Some(Xid { number: number.to_owned(), server, wal });
    }

    /// An operation that stands alone and may change something.
    async fn alone(
        &self,
        session: &Session,
        place: Place,
        operation: &Operation,
        mut open: Open,
    ) -> Result<Outcome, Trouble> {
        let upstream = &mut open.taken.upstream;
        let begun = upstream.put_settings(&operation.settings);
        begun.and_then(|()| upstream.put_certain("BEGIN")).map_err(|error| lost(&error))?;
        // The id comes first, so that one wait for the disk serves it and the votes.
        let told = plain(upstream, TAKE_XID).await.map_err(|error| lost(&error))?;
        self.note_xid(session, place, &mut open, first_text(&told.rows).as_deref());
        self.journal.sync().await.map_err(unlogged)?;
        self.cancels.run(session, place.transaction, Some(open.taken.upstream.cancel_key));
        let done = self.write(session, place, operation, &mut open).await;
        let mut outcome = done.map_err(|error| lost(&error))?;
        if outcome.stage == Stage::Done {
            let committed = self.commit(session, place, open).await?;
            if committed.stage != Stage::Done {
                return Ok(committed);
            }
        } else {
            let upstream = &mut open.taken.upstream;
            plain(upstream, "ROLLBACK").await.map_err(|error| lost(&error))?;
            self.end(session, place, &open, "aborted");
            self.pool.put(open.taken);
        }
        outcome.status = b'I';
        Ok(outcome)
    }

    /// Commits a transaction whose id and votes are on disk.
    /// Where the answer does not come the database is asked what became of it.
    async fn commit(
        &self,
        session: &Session,
        place: Place,
        mut open: Open,
    ) -> Result<Outcome, Trouble> {
        match plain(&mut open.taken.upstream, "COMMIT").await {
            Ok(outcome) => {
                let is_kept = outcome.end.get(5..11) == Some(b"COMMIT");
                let what = if is_kept { "committed" } else { "aborted" };
                self.end(session, place, &open, what);
                self.pool.put(open.taken);
                Ok(outcome)
            }
            Err(error) => {
                let Some(xid) = &open.xid else { return Err(lost(&error)) };
                let settled = self.settle(xid).await.map_err(|error| lost(&error))?;
                let is_kept = settled == Some(true);
                let what = if is_kept { "committed" } else { "aborted" };
                self.end(session, place, &open, what);
                if is_kept { Ok(Outcome::complete("COMMIT", b'I')) } else { Err(lost(&error)) }
            }
        }
    }

    fn end(&self, session: &Session, place: Place, open: &Open, what: &str) {
        if let Some(xid) = &open.xid {
            self.journal.write(line(what, session, place, json!({ "xid": xid.number })));
        }
    }

    /// What became of a transaction whose commit was not answered; `None` where the database forgot
    /// it.
    ///
    /// A server that crashed gives ids again that it had not written down. So one that it gave
    /// before its last start counts only if it lies below those that it went on with.
    /// Where only one of its processes crashed the time of its start stays. Then a later checkpoint
    /// that needs no redo shows the recovery.
    pub(crate) async fn settle(&self, xid: &Xid) -> io::Result<Option<bool>> {
        let until = Instant::now() + SETTLE_MAX;
        let number: u64 =
            xid.number.parse().map_err(|_| io::Error::other("its id is no number"))?;
        let wal = xid.wal.unwrap_or(u64::MAX);
        loop {
            let status = async {
                let mut upstream = Upstream::connect(&self.database).await?;
                let is_restarted = upstream.started != xid.server;
                let ask = format!(
                    "SELECT CASE WHEN ({is_restarted} \
                     OR redo_lsn = checkpoint_lsn AND redo_lsn - '0/0' >= {wal}) \
                     AND {number} >= split_part(next_xid, ':', 1)::int8 * 4294967296 \
                     + split_part(next_xid, ':', 2)::int8 THEN 'aborted' \
                     ELSE pg_catalog.pg_xact_status('{number}'::xid8) END \
                     FROM pg_catalog.pg_control_checkpoint()"
                );
                upstream.text(&ask).await
            };
            match status.await {
                Ok(Some(status)) if status == "committed" => return Ok(Some(true)),
                Ok(Some(status)) if status == "aborted" => return Ok(Some(false)),
                Ok(None) => return Ok(None),
                Err(error) if Instant::now() > until => return Err(error),
                _ if Instant::now() > until => {
                    return Err(io::Error::other("a transaction is still in progress there"));
                }
                _ => sleep(Duration::from_millis(100)).await,
            }
        }
    }

    /// Ends transactions that were not used for this long, or one of them now.
    pub(crate) async fn abort(&self, is_due: impl Fn(&(Arc<str>, usize), &Open) -> bool) {
        let due: Vec<_> = self.open().extract_if(|key, open| is_due(key, open)).collect();
        for ((session, transaction), mut open) in due {
            tracing::warn!(%session, transaction, "a transaction cannot go on, and is dropped");
            if let Some(xid) = &open.xid {
                let line = json!({
                    "do": "aborted", "session": &*session, "transaction": transaction,
                    "xid": xid.number,
                });
                self.journal.write(line);
            }
            if plain(&mut open.taken.upstream, "ROLLBACK").await.is_ok() {
                self.pool.put(open.taken);
            }
        }
    }
}

/// A line of the audit log about a transaction.
fn line(what: &str, session: &Session, place: Place, more: serde_json::Value) -> serde_json::Value {
    let mut line = json!({
        "do": what, "session": &*session.name, "transaction": place.transaction,
    });
    if let (Some(line), serde_json::Value::Object(more)) = (line.as_object_mut(), more) {
        line.extend(more);
    }
    line
}

/// An operation that only reads, in one way to the database and back.
pub(crate) async fn read(upstream: &mut Upstream, operation: &Operation) -> io::Result<Outcome> {
    upstream.put_settings(&operation.settings)?;
    let stage = upstream.put_operation(operation)?;
    upstream.send_certain().await?;
    upstream.outcome_of(operation, stage).await
}

/// A statement of the gate's own.
pub(crate) async fn plain(upstream: &mut Upstream, sql: &str) -> io::Result<Outcome> {
    upstream.put_plain(sql)?;
    upstream.send_certain().await?;
    upstream.outcome(Stage::Parse).await
}
