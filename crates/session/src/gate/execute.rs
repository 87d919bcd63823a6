//! Runs each operation that f + 1 instances voted for, once, on a connection of its request.

use super::{
    catalog::Risk,
    core::Core,
    operation::{Action, Batch, Operation, Outcome},
    requests::Request,
    slots::Slot,
    sql::{Effect, SqlForm},
    vote::{Ballot, Decision, OperationError, OperationResult, Task},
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
                if let Some(slot) = self.slots.claim(id).await {
                    self.abort(slot).await;
                }
            }
        }
    }

    /// Rolls back a slot's transaction, and takes the slot away from its request.
    pub(crate) async fn abort(&self, mut slot: Slot) {
        self.slots.remove(slot.id);
        self.log_end(&mut slot.audit, "aborted");
        // The custom settings that the transaction defined are not known.
        slot.pooled.upstream.must_discard |= slot.custom.is_some();
        slot.pooled.release().await;
    }

    async fn execute(&self, request: &Request, decision: &Decision) -> OperationResult<Outcome> {
        let mut slot = match decision.position.step {
            0 => self.begin(request, decision).await?,
            _ => {
                let id = request.ballot().slot(decision.position.transaction);
                let gone = "the transaction was open for too long, or its connection broke";
                let slot = self.slots.claim(id.unwrap_or(u64::MAX)).await;
                slot.ok_or_else(|| OperationError::Aborted(gone.to_owned()))?
            }
        };
        let outcome = self.run_step(&mut slot, request, decision).await;
        if outcome.is_ok() {
            self.slots.park(slot).await;
        } else {
            slot.pooled.upstream.must_discard = true;
            self.abort(slot).await;
        }
        outcome
    }

    /// Returns the slot for a new transaction.
    async fn begin(&self, request: &Request, decision: &Decision) -> OperationResult<Slot> {
        let Decision { position, operation, .. } = decision;
        // While the disk is full, a new transaction would only add to the unwritten lines.
        self.check_log()?;
        let mut slot = self.slots.claim(operation.slot.unwrap_or(u64::MAX)).await;
        if let Some(busy) = slot.take_if(|it| !it.pooled.upstream.is_idle()) {
            self.slots.park(busy).await;
        }
        if let Some(closed) = slot.take_if(|it| it.pooled.upstream.is_closed()) {
            self.slots.remove(closed.id);
        }
        let mut slot = match slot {
            Some(slot) => slot,
            None if operation.is_pinned && operation.slot.is_some() => {
                let reason = "the request lost its database connection, and with it temporary \
                              tables, locks and lastval(): it was idle for too long, or broke";
                return Err(OperationError::Aborted(reason.to_owned()));
            }
            None => {
                let taken = self.pool.take_or_reclaim(&operation.settings, || self.slots.reclaim());
                self.slots.add(taken.await?)
            }
        };
        slot.audit.begin(&request.name, position.transaction);
        Ok(slot)
    }

    async fn run_step(
        &self,
        slot: &mut Slot,
        request: &Request,
        decision: &Decision,
    ) -> OperationResult<Outcome> {
        let Decision { position, operation, .. } = decision;
        if position.step == 0 {
            self.replay_prelude(slot, operation).await?;
        }
        let batch = &operation.batch;
        let risk = self.track_state(slot, batch);
        self.counters.operations.fetch_add(1, Ordering::Relaxed);
        self.log_operation(&slot.audit, decision);
        let plan = self.prepare_commit(slot, batch, risk).await?;
        let cancelled = async {
            loop {
                let changed = request.changed.notified();
                if request.ballot().is_cancelled(*position) {
                    return;
                }
                changed.await;
            }
        };
        let mut outcome = self.run_audited(slot, batch, plan, cancelled).await?;
        outcome.slot = Some(slot.id);
        slot.has_portal |= batch.0.iter().any(|it| match it {
            Action::Bind { portal, .. } => portal.is_empty() && !batch.is_self_contained(),
            Action::Execute { portal, rows, .. } => portal.is_empty() && *rows > 0,
            _ => false,
        });
        if outcome.is_idle() {
            slot.has_portal = false;
            self.read_state(slot, &mut outcome).await?;
        }
        Ok(outcome)
    }

    /// Brings a slot to the state that the voters' transactions had before their first vote.
    async fn replay_prelude(&self, slot: &mut Slot, operation: &Operation) -> io::Result<()> {
        slot.pooled.upstream.apply(&operation.settings).await?;
        for batch in &operation.prelude {
            self.track_state(slot, batch);
            slot.pooled.upstream.run(batch, pending()).await?;
        }
        // After an error, PostgreSQL would skip the operation without a reply.
        let is_skipped = slot.pooled.upstream.has_failed && !operation.batch.forms().is_empty();
        match slot.pooled.upstream.status == operation.status && !is_skipped {
            true => Ok(()),
            false => Err(io::Error::other("could not replay the start of the transaction")),
        }
    }

    /// Records whether a batch may change the state of its connection. Returns its risk.
    fn track_state(&self, slot: &mut Slot, batch: &Batch) -> Risk {
        use SqlForm::{Ambiguous, Copy, Cursor, Other, Query, Session, Write};
        let catalog = self.catalog();
        let risk = batch.bound().map(|it| catalog.risk(it.0)).max().unwrap_or(Risk::Harmless);
        let has_triggers = !catalog.settings.is_empty() && batch.has_form(&[Write, Copy]);
        let computes = batch.any(|it| catalog.computes_settings(it));
        slot.pooled.upstream.must_discard |= computes;
        let may_change = risk >= Risk::Unknown && batch.has_form(&[Query])
            || computes
            || risk == Risk::UserDefined
            || has_triggers
            || batch.has_form(&[Session, Cursor, Other, Ambiguous])
            || batch.any(|it| {
                let is_lasting = |it: &String| it.contains("advisory") && !it.contains("xact");
                it.sets || it.has(&["pg_settings"]) || it.calls.iter().any(is_lasting)
            });
        if may_change {
            slot.pooled.upstream.track_custom_settings(batch, slot.custom.get_or_insert_default());
        }
        let discards =
            batch.any(|it| it.statements.iter().any(|it| it.effect == Effect::DiscardAll));
        slot.has_unknown_setting &= !discards;
        slot.has_unknown_setting |= computes || batch.any(|it| it.has(&["setseed"]));
        if batch.any(|it| it.has(&["create", "alter", "drop"]) && it.has(&["function", "view"])) {
            self.expire_catalog();
        }
        risk
    }

    /// Queries the state that a transaction left on its connection.
    async fn read_state(&self, slot: &mut Slot, outcome: &mut Outcome) -> io::Result<()> {
        let Some(mut custom) = slot.custom.take() else { return Ok(()) };
        let catalog = self.catalog();
        custom.extend(catalog.settings.iter().filter(|it| it.contains('.')).cloned());
        let mut state = slot.pooled.upstream.query_state(&custom).await?;
        state.leftovers.has_settings = slot.has_unknown_setting;
        slot.has_leftovers = !state.leftovers.is_empty();
        outcome.state = Some(state);
        Ok(())
    }
}
