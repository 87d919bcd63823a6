//! Runs what f + 1 instances voted for, once, on a connection of its request.

use super::{
    catalog::Risk,
    core::Core,
    operation::{Action, Batch, Operation, Outcome},
    requests::Request,
    slots::Slot,
    sql::{Effect, Form},
    vote::{Position, Task, Trouble, Vote},
};
use std::{
    future::pending,
    io,
    sync::{Arc, atomic::Ordering},
};

pub(super) fn lost(error: &io::Error) -> Trouble {
    match error.kind() {
        io::ErrorKind::FileTooLarge => {
            Trouble::Full("the result is longer than 64 MiB: ask for less, or use a cursor")
        }
        _ => Trouble::Database(error.to_string()),
    }
}

impl Core {
    /// Changes a request's ballot, wakes those who wait, and starts what was decided.
    pub(crate) fn change<T>(
        self: &Arc<Self>,
        request: &Arc<Request>,
        change: impl FnOnce(&mut super::vote::Ballot) -> T,
    ) -> T {
        let (result, tasks) = {
            let mut ballot = request.touch();
            (change(&mut ballot), ballot.advance())
        };
        request.changed.notify_waiters();
        for task in tasks {
            // A task goes on when the instance that decided it is gone.
            tokio::spawn(Arc::clone(self).perform(Arc::clone(request), task));
        }
        result
    }

    async fn perform(self: Arc<Self>, request: Arc<Request>, task: Task) {
        match task {
            Task::Execute(position, operation, votes) => {
                let outcome = Box::pin(self.execute(&request, position, &operation, &votes)).await;
                if let Err(trouble) = &outcome {
                    tracing::warn!(session = %request.name, ?trouble, "an operation failed");
                }
                self.change(&request, |ballot| ballot.settle(position, outcome.map(Arc::new)));
            }
            Task::Abort(id) => {
                if let Some(slot) = self.slots.claim(id).await {
                    self.abort(slot).await;
                }
            }
        }
    }

    /// Rolls back a slot's transaction, and takes the slot from its request.
    pub(crate) async fn abort(&self, mut slot: Slot) {
        self.slots.remove(slot.id);
        self.log_aborted(&mut slot.audit);
        // The custom settings that the transaction defined are not known.
        slot.taken.upstream.is_spent |= slot.custom.is_some();
        slot.taken.release().await;
    }

    async fn execute(
        &self,
        request: &Request,
        position: Position,
        operation: &Operation,
        votes: &[Vote],
    ) -> Result<Outcome, Trouble> {
        let mut slot = match position.step {
            0 => self.begin(request, position, operation).await?,
            _ => {
                let id = request.ballot().slot(position.transaction);
                let gone = "the transaction was open for too long, or its connection broke";
                let slot = self.slots.claim(id.unwrap_or(u64::MAX)).await;
                slot.ok_or_else(|| Trouble::Aborted(gone.to_owned()))?
            }
        };
        match self.step(&mut slot, (request, position), operation, votes).await {
            Ok(outcome) => {
                self.slots.park(slot).await;
                Ok(outcome)
            }
            Err(trouble) => {
                slot.taken.upstream.is_spent = true;
                self.abort(slot).await;
                Err(trouble)
            }
        }
    }

    /// The slot for a new transaction.
    async fn begin(
        &self,
        request: &Request,
        position: Position,
        operation: &Operation,
    ) -> Result<Slot, Trouble> {
        // No new transaction adds to the lines that wait for a full disk.
        self.check_log()?;
        let mut slot = self.slots.claim(operation.slot.unwrap_or(u64::MAX)).await;
        if let Some(busy) = slot.take_if(|it| !it.taken.upstream.is_idle()) {
            self.slots.park(busy).await;
        }
        if let Some(closed) = slot.take_if(|it| it.taken.upstream.is_closed()) {
            self.slots.remove(closed.id);
        }
        let mut slot = match slot {
            Some(slot) => slot,
            None if operation.is_pinned && operation.slot.is_some() => {
                let reason = "the request lost its database connection, and with it temporary \
                              tables, locks and lastval(): it was idle for too long, or broke";
                return Err(Trouble::Aborted(reason.to_owned()));
            }
            None => {
                let taken = self.pool.take_or_reclaim(&operation.settings, || self.slots.reclaim());
                self.slots.add(taken.await.map_err(|error| lost(&error))?)
            }
        };
        slot.audit.begin(&request.name, position.transaction);
        Ok(slot)
    }

    async fn step(
        &self,
        slot: &mut Slot,
        (request, position): (&Request, Position),
        operation: &Operation,
        votes: &[Vote],
    ) -> Result<Outcome, Trouble> {
        if position.step == 0 {
            self.replay(slot, operation).await.map_err(|error| lost(&error))?;
        }
        let batch = &operation.batch;
        let risk = self.note(slot, batch);
        self.counters.operations.fetch_add(1, Ordering::Relaxed);
        self.log_operation(&slot.audit, position, operation, votes);
        let plan = self.before(slot, batch, risk).await?;
        let cancelled = async {
            loop {
                let changed = request.changed.notified();
                if request.ballot().is_cancelled(position) {
                    return;
                }
                changed.await;
            }
        };
        let mut outcome = self.run_audited(slot, batch, plan, cancelled).await?;
        outcome.slot = Some(slot.id);
        slot.has_portal |= batch.0.iter().any(|it| match it {
            Action::Bind { portal, .. } => portal.is_empty() && !batch.is_closed(),
            Action::Execute { portal, rows, .. } => portal.is_empty() && *rows > 0,
            _ => false,
        });
        if outcome.is_idle() {
            slot.has_portal = false;
            self.learn(slot, &mut outcome).await.map_err(|error| lost(&error))?;
        }
        Ok(outcome)
    }

    /// Brings a slot to where the voters' transactions were before their first vote.
    async fn replay(&self, slot: &mut Slot, operation: &Operation) -> io::Result<()> {
        slot.taken.upstream.apply(&operation.settings).await?;
        for batch in &operation.prelude {
            self.note(slot, batch);
            slot.taken.upstream.run(batch, pending()).await?;
        }
        // After an error, PostgreSQL would skip the operation without a reply.
        let is_skipped = slot.taken.upstream.has_failed && !operation.batch.forms().is_empty();
        match slot.taken.upstream.status == operation.status && !is_skipped {
            true => Ok(()),
            false => Err(io::Error::other("the start of the transaction could not be repeated")),
        }
    }

    /// Notes whether a batch may change the state of its connection.
    fn note(&self, slot: &mut Slot, batch: &Batch) -> Risk {
        let catalog = self.catalog();
        let risk = batch.bound().map(|it| catalog.risk(it.0)).max().unwrap_or(Risk::Harmless);
        let has_triggers =
            !catalog.settings.is_empty() && batch.has_form(&[Form::Write, Form::Copy]);
        let computes = batch.any(|it| catalog.computes_settings(it));
        slot.taken.upstream.is_spent |= computes;
        let may_change = risk >= Risk::Unknown && batch.has_form(&[Form::Query])
            || computes
            || risk == Risk::Added
            || has_triggers
            || batch.has_form(&[Form::Session, Form::Cursor, Form::Other, Form::Unsure])
            || batch.any(|it| {
                let is_lasting = |it: &String| it.contains("advisory") && !it.contains("xact");
                it.sets || it.has(&["pg_settings"]) || it.calls.iter().any(is_lasting)
            });
        if may_change {
            slot.taken.upstream.note(batch, slot.custom.get_or_insert_default());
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

    /// Asks for the state that a transaction left on its connection.
    async fn learn(&self, slot: &mut Slot, outcome: &mut Outcome) -> io::Result<()> {
        let Some(mut custom) = slot.custom.take() else { return Ok(()) };
        let catalog = self.catalog();
        custom.extend(catalog.settings.iter().filter(|it| it.contains('.')).cloned());
        let mut state = slot.taken.upstream.state(&custom).await?;
        state.leftovers.has_settings = slot.has_unknown_setting;
        slot.has_leftovers = !state.leftovers.is_empty();
        outcome.state = Some(state);
        Ok(())
    }
}
