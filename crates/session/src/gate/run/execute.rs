//! Runs each operation that f + 1 instances voted for, once, on a connection of its request.

use super::owned::OwnedConnection;
use crate::gate::{
    core::Core,
    sql::{Effect, SqlForm, catalog::Risk},
    vote::{
        Ballot, Decision, OperationError, OperationResult, Task,
        operation::{Action, Batch, Operation, Outcome},
        requests::Request,
    },
};
use std::{
    future::pending,
    io,
    sync::{Arc, atomic::Ordering},
};

impl From<io::Error> for OperationError {
    fn from(error: io::Error) -> Self {
        let too_long = "the result is longer than 64 MiB: select fewer rows, or use a cursor";
        match error.kind() {
            io::ErrorKind::FileTooLarge => Self::Limit(too_long),
            _ => Self::Database(error.to_string()),
        }
    }
}

impl Core {
    /// Updates a request's ballot, wakes the waiting connections, and starts the decided tasks.
    pub(crate) fn update_ballot<T>(
        self: &Arc<Self>,
        request: &Arc<Request>,
        update: impl FnOnce(&mut Ballot) -> T,
    ) -> T {
        let (result, tasks) = {
            let mut ballot = request.touch();
            (update(&mut ballot), ballot.advance())
        };
        request.changed.notify_waiters();
        for task in tasks {
            // The task continues even if the instance that completed the vote disconnects.
            tokio::spawn(Arc::clone(self).run_task(Arc::clone(request), task));
        }
        result
    }

    async fn run_task(self: Arc<Self>, request: Arc<Request>, task: Task) {
        match task {
            Task::Execute(decision) => {
                let outcome = Box::pin(self.execute(&request, &decision)).await.map(Arc::new);
                if let Err(failure) = &outcome {
                    let session = &request.name;
                    tracing::warn!(%session, trouble = ?failure, "an operation failed");
                }
                self.update_ballot(&request, |it| it.record_outcome(decision.position, outcome));
            }
            Task::Abort(id) => {
                if let Some(owned) = self.owned.claim(id).await {
                    self.abort(owned).await;
                }
            }
        }
    }

    /// Rolls back an owned connection's transaction, and returns the connection to the pool.
    pub(crate) async fn abort(&self, mut owned: OwnedConnection) {
        self.owned.remove(owned.id);
        self.log_end(&mut owned.audit, "aborted");
        // Close the connection if the transaction may have defined unknown custom settings.
        owned.pooled.upstream.must_discard |= owned.custom.is_some();
        owned.pooled.release().await;
    }

    async fn execute(&self, request: &Request, decision: &Decision) -> OperationResult<Outcome> {
        let mut owned = match decision.position.step {
            0 => self.begin(request, decision).await?,
            _ => {
                let id = request.ballot().owned_id(decision.position.transaction);
                let gone = "the transaction was open for too long, or its connection broke";
                let owned = self.owned.claim(id.unwrap_or(u64::MAX)).await;
                owned.ok_or_else(|| OperationError::Aborted(gone.to_owned()))?
            }
        };
        let outcome = self.run_step(&mut owned, request, decision).await;
        if outcome.is_ok() {
            self.owned.park(owned).await;
        } else {
            owned.pooled.upstream.must_discard = true;
            self.abort(owned).await;
        }
        outcome
    }

    /// Returns the owned connection for a new transaction: the voters' last one, or a new one.
    async fn begin(
        &self,
        request: &Request,
        decision: &Decision,
    ) -> OperationResult<OwnedConnection> {
        let Decision { position, operation, .. } = decision;
        // While the disk is full, a new transaction would only add to the unwritten lines.
        self.check_log()?;
        let mut owned = self.owned.claim(operation.owned_id.unwrap_or(u64::MAX)).await;
        if let Some(busy) = owned.take_if(|it| !it.pooled.upstream.is_idle()) {
            self.owned.park(busy).await;
        }
        if let Some(closed) = owned.take_if(|it| it.pooled.upstream.is_closed()) {
            self.owned.remove(closed.id);
        }
        let mut owned = match owned {
            Some(owned) => owned,
            None if operation.is_pinned && operation.owned_id.is_some() => {
                let reason = "the request lost its database connection, and with it temporary \
                              tables, locks and lastval(): it was idle for too long, or broke";
                return Err(OperationError::Aborted(reason.to_owned()));
            }
            None => {
                let taken = self.pool.take_or_reclaim(&operation.settings, || self.owned.reclaim());
                self.owned.add(taken.await?)
            }
        };
        owned.audit.begin(&request.name, position.transaction);
        Ok(owned)
    }

    async fn run_step(
        &self,
        owned: &mut OwnedConnection,
        request: &Request,
        decision: &Decision,
    ) -> OperationResult<Outcome> {
        let Decision { position, operation, .. } = decision;
        if position.step == 0 {
            self.replay_prelude(owned, operation).await?;
        }
        let batch = &operation.batch;
        let risk = self.track_state(owned, batch);
        self.counters.operations.fetch_add(1, Ordering::Relaxed);
        self.log_operation(&owned.audit, decision);
        let plan = self.prepare_commit(owned, batch, risk).await?;
        let cancelled = async {
            loop {
                let changed = request.changed.notified();
                if request.ballot().is_cancelled(*position) {
                    return;
                }
                changed.await;
            }
        };
        let mut outcome = self.run_audited(owned, batch, plan, cancelled).await?;
        outcome.owned_id = Some(owned.id);
        owned.has_portal |= batch.0.iter().any(|it| match it {
            Action::Bind { portal, .. } => portal.is_empty() && !batch.is_self_contained(),
            Action::Execute { portal, rows, .. } => portal.is_empty() && *rows > 0,
            _ => false,
        });
        if outcome.is_idle() {
            owned.has_portal = false;
            self.read_state(owned, &mut outcome).await?;
        }
        Ok(outcome)
    }

    /// Applies the voters' settings to an owned connection, and runs their prelude on it.
    async fn replay_prelude(
        &self,
        owned: &mut OwnedConnection,
        operation: &Operation,
    ) -> io::Result<()> {
        owned.pooled.upstream.apply(&operation.settings).await?;
        for batch in &operation.prelude {
            self.track_state(owned, batch);
            owned.pooled.upstream.run(batch, pending()).await?;
        }
        // After an error, PostgreSQL would skip the operation without a reply.
        let is_skipped = owned.pooled.upstream.has_failed && !operation.batch.forms().is_empty();
        match owned.pooled.upstream.status == operation.status && !is_skipped {
            true => Ok(()),
            false => Err(io::Error::other("could not replay the start of the transaction")),
        }
    }

    /// Records whether a batch may change the state of its connection. Returns its risk.
    fn track_state(&self, owned: &mut OwnedConnection, batch: &Batch) -> Risk {
        use SqlForm::{Ambiguous, Copy, Cursor, Other, Query, Session, Write};
        let catalog = self.catalog();
        let risk = batch.bound().map(|it| catalog.risk(it.0)).max().unwrap_or(Risk::Harmless);
        let has_triggers = !catalog.settings.is_empty() && batch.has_form(&[Write, Copy]);
        let computes = batch.any(|it| catalog.computes_settings(it));
        owned.pooled.upstream.must_discard |= computes;
        let may_change = risk >= Risk::Unknown && batch.has_form(&[Query])
            || computes
            || risk == Risk::UserDefined
            || has_triggers
            || batch.any(|it| catalog.may_fire_trigger(it))
            || batch.has_form(&[Session, Cursor, Other, Ambiguous])
            || batch.any(|it| {
                let is_lasting = |it: &String| it.contains("advisory") && !it.contains("xact");
                it.sets || it.has(&["pg_settings"]) || it.calls.iter().any(is_lasting)
            });
        if may_change {
            owned
                .pooled
                .upstream
                .track_custom_settings(batch, owned.custom.get_or_insert_default());
        }
        let discards =
            batch.any(|it| it.statements.iter().any(|it| it.effect == Effect::DiscardAll));
        owned.has_unknown_setting &= !discards;
        owned.has_unknown_setting |= computes || batch.any(|it| it.has(&["setseed"]));
        if batch.any(|it| it.has(&["create", "alter", "drop"]) && it.has(&["function", "view"])) {
            self.expire_catalog();
        }
        risk
    }

    /// Queries the state that a transaction left on its connection.
    async fn read_state(
        &self,
        owned: &mut OwnedConnection,
        outcome: &mut Outcome,
    ) -> io::Result<()> {
        let Some(mut custom) = owned.custom.take() else { return Ok(()) };
        let catalog = self.catalog();
        custom.extend(catalog.settings.iter().filter(|it| it.contains('.')).cloned());
        let mut state = owned.pooled.upstream.query_state(&custom).await?;
        state.leftovers.has_settings = owned.has_unknown_setting;
        owned.has_leftovers = !state.leftovers.is_empty();
        outcome.state = Some(state);
        Ok(())
    }
}
