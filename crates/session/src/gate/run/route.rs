//! Decides where a batch runs.
//!
//! | the batch | where it runs |
//! |---|---|
//! | only names the request, or deallocates a driver's statement | on a private connection, outside the transaction |
//! | is refused because the transaction has failed | on a private connection in a failed transaction |
//! | only changes its connection, before the transaction's first vote | on a private connection; it becomes the prelude of that vote |
//! | is harmless, outside of a request | on a private connection |
//! | is a lookup or a Describe, before the first vote | without a vote; if that fails, it is voted on |
//! | is any other read | it is voted on; if no equal vote comes, [`read`](super::read) places it |
//! | is anything else | it is voted on; outside of a request it is refused |

use super::{
    read::LoneRead,
    transaction::{TransactionModes, failed_transaction},
    wait::Answer,
};
use crate::gate::{
    database::settings::APPLICATION,
    driver::{
        connection::{Connection, Disconnect},
        handshake::check_encoding,
    },
    sql::{Effect, Namespace, Script, SqlForm, catalog::Risk, class::BatchClass},
    vote::{
        OperationError, Position, Vote,
        operation::{Action, Batch, Operation, Outcome, Phase},
        requests::Request,
    },
    wire::{BodyReader, REFUSED_RETRY, error, frames, put_parameter},
};
use bytes::Bytes;
use std::sync::Arc;

const AGREEMENT_HINT: &str = "values that a program generates, such as times and ids, must be \
    agreed on, or come from a database default";

/// An outcome and whether the unnamed portal is lost with its connection, or an error of the gate.
pub(crate) type Routed = Result<Result<(Arc<Outcome>, bool), Bytes>, Disconnect>;

impl Connection {
    fn classify(&self, batch: &Batch) -> BatchClass {
        BatchClass::of(batch, &self.core.catalog())
    }

    fn modes(&self) -> TransactionModes {
        TransactionModes::new(&self.settings, &self.core.modes)
    }

    pub(crate) async fn route(&mut self, batch: &Arc<Batch>) -> Routed {
        let class = self.classify(batch);
        if self.transaction.note_modes(&self.modes(), batch) {
            self.release_private().await;
        }
        if let Some(outcome) = self.answer_directly(batch, class).await {
            return Ok(outcome.map(|it| (it, true)));
        }
        let is_unvoted = self.transaction.voted.is_none();
        let is_refused = self.transaction.refuses(batch);
        if is_refused && !is_unvoted {
            let outcome = self.answer_separately(batch, &failed_transaction()).await;
            return Ok(outcome.map(|it| (it, true)));
        }
        let is_local = class.is_session && batch.is_self_contained() && self.leftovers.is_empty();
        if is_unvoted && (is_local || is_refused || self.request.is_none()) {
            return self.route_private(batch, class, is_refused).await;
        }
        let is_synced = batch.is_synced();
        let is_read = class.is_query
            && batch.is_self_contained()
            && self.transaction.status != b'E'
            && match self.transaction.phase {
                Phase::Ready => is_synced,
                _ => !is_synced && batch.only_prepares(),
            };
        let is_idle = self.transaction.is_idle();
        let is_before_votes = is_unvoted && (self.owned_id.is_none() || !is_idle);
        let fixes_snapshot = !batch.has_form(&[SqlForm::Show])
            && self.transaction.is_isolated
            && !is_idle
            && !batch.only_prepares();
        let has_limit = batch.0.iter().any(|it| matches!(it, Action::Execute { rows: 2.., .. }));
        if is_read
            && class.is_lookup
            && class.risk <= Risk::Unknown
            && is_before_votes
            && !fixes_snapshot
            && !has_limit
            && let Some(read) = self.read_unvoted(batch, class, false).await
            && (read.outcome.failed.is_none()
                || self.transaction.is_idle()
                    && self.leftovers.is_empty()
                    && !self.core.has_reader())
        {
            return Ok(Ok(self.finish_unvoted_read(read, class).await));
        }
        self.vote(batch, class, is_read).await
    }

    /// Answers a batch that needs neither the transaction's connection nor a wait for votes.
    async fn answer_directly(
        &mut self,
        batch: &Arc<Batch>,
        class: BatchClass,
    ) -> Option<Result<Arc<Outcome>, Bytes>> {
        let (status, forms) = (self.transaction.status, batch.forms());
        let is_ready = self.transaction.phase == Phase::Ready;
        let is_simple = matches!(batch.0[..], [Action::Query(_)]);
        if is_simple
            && forms == [SqlForm::Begin]
            && self.transaction.is_idle()
            && self.private.is_none()
        {
            let outcome = self.core.cached_begin(batch)?;
            self.transaction.status = outcome.status;
            self.transaction.remember(batch);
            return Some(Ok(outcome));
        }
        if is_simple
            && is_ready
            && let Some(tag) = self.end_read_only(batch, &forms)
        {
            return Some(Ok(Arc::new(Outcome::completed(batch, tag))));
        }
        let is_naming = batch.bound().next().is_some_and(|it| it.0.only_names_the_request(it.1));
        let deallocates =
            |it: &Script| it.statements.iter().any(|it| matches!(it.effect, Effect::Deallocate(_)));
        let has_aliases = self.names.aliases.keys().any(|it| it.0 == Namespace::Statement);
        let defines = batch.0.iter().any(|it| matches!(it, Action::Define(_)));
        // A driver evicts a prepared statement from its own cache.
        let is_eviction = batch.any(deallocates)
            && status != b'E'
            && !has_aliases
            && (defines || batch.any(|it| it.names.is_empty()));
        let is_one = forms.len() == 1 && class.is_session && batch.is_self_contained();
        if !is_one || !(is_naming || is_eviction) || !is_ready && batch.is_synced() && !is_simple {
            return None;
        }
        // DEALLOCATE takes the transaction's snapshot.
        if is_eviction && status == b'T' {
            self.transaction.note_private_query();
        }
        if is_naming && is_simple && forms == [SqlForm::Session] {
            let tag = if batch.any(|it| it.has(&["reset"])) { "RESET" } else { "SET" };
            return Some(Ok(self.with_driver_status(Outcome::completed(batch, tag), batch)));
        }
        Some(self.answer_separately(batch, &[]).await)
    }

    /// Runs a batch outside of the transaction, on a connection that has run `before`.
    async fn answer_separately(
        &mut self,
        batch: &Arc<Batch>,
        before: &[Arc<Batch>],
    ) -> Result<Arc<Outcome>, Bytes> {
        match self.run_separately(batch, before).await {
            Ok(outcome) => Ok(self.with_driver_status(outcome, batch)),
            Err(cause) => Err(self.fail(batch, &cause.into()).await),
        }
    }

    /// Ends a transaction that only read, without waiting for votes: the reply is always the same.
    /// Returns the reply's tag, or `None` if the batch is not such a `COMMIT` or `ROLLBACK`.
    fn end_read_only(&mut self, batch: &Arc<Batch>, forms: &[SqlForm]) -> Option<&'static str> {
        let transaction = &self.transaction;
        let tag = match batch.first_statement().to_ascii_uppercase().as_str() {
            "COMMIT" if transaction.status == b'T' => "COMMIT",
            "ROLLBACK" if transaction.status == b'T' => "ROLLBACK",
            _ => return None,
        };
        let is_plain = forms.len() == 1
            && !(transaction.has_changed || transaction.is_opaque || transaction.is_serializable)
            && transaction.history.iter().all(|it| it.forms() == [SqlForm::Begin])
            && self.private.is_none();
        if !is_plain {
            return None;
        }
        if let Some((request, position)) = self.transaction.voted.clone() {
            let operation = Arc::new(Operation::of(batch));
            let signatures = self.signed.check().ok()?;
            let (replica, position) = (self.replica, Some(position));
            let vote = Vote { replica, position, operation, counts: true, signatures };
            self.core.update_ballot(&request, |ballot| ballot.submit(vote, true)).ok()?;
        }
        self.transaction.status = b'I';
        Some(tag)
    }

    /// Puts the driver's transaction status and phase into an outcome from another connection.
    pub(crate) fn with_driver_status(&self, mut outcome: Outcome, batch: &Batch) -> Arc<Outcome> {
        let (status, phase) = (self.transaction.status, self.transaction.phase);
        let status = if outcome.failed.is_some() && status == b'T' { b'E' } else { status };
        if let Some(last) = outcome.parts.last_mut().filter(|_| batch.is_synced()) {
            *last = [&last[..last.len().saturating_sub(1)], &[status]].concat().into();
        }
        Arc::new(Outcome { status, phase, ..outcome })
    }

    async fn route_private(
        &mut self,
        batch: &Arc<Batch>,
        class: BatchClass,
        is_refused: bool,
    ) -> Routed {
        let is_begin = batch.forms() == [SqlForm::Begin] && self.transaction.is_idle();
        let outcome = match self.run_private(batch, class, is_refused).await {
            Ok(Some(outcome)) => Arc::new(outcome),
            Ok(None) if self.request.is_some() => {
                return Box::pin(self.vote(batch, class, false)).await;
            }
            Ok(None) => {
                let message = "the statement belongs to no request, so instances cannot vote on it";
                let hint = "run it directly on the database, as for migrations; a program that \
                            Quorate does not start names its request with \
                            set_config('quorate.session', .., false)";
                self.break_transaction(batch).await;
                return Ok(Err(error("ERROR", "QU001", message, hint)));
            }
            Err(cause) => return Ok(Err(self.fail(batch, &cause.into()).await)),
        };
        if is_begin {
            self.core.cache_begin(&outcome);
        }
        if class.is_session {
            self.transaction.remember(batch);
        } else if outcome.failed.is_some() && !is_refused {
            self.transaction.remember_failure(&outcome);
        } else if !is_refused {
            if batch.takes_snapshot() {
                self.transaction.note_private_query();
            }
            self.transaction.is_opaque |= !class.is_query || !batch.is_self_contained();
        }
        self.adopt_state(&outcome)?;
        Ok(Ok((outcome, false)))
    }

    /// Adopts the status and the state that PostgreSQL reported.
    fn adopt_state(&mut self, outcome: &Outcome) -> Result<(), Disconnect> {
        self.transaction.status = outcome.status;
        if let Some(state) = &outcome.state {
            let before = std::mem::replace(&mut self.settings, Arc::clone(&state.settings));
            if self.settings.startup != before.startup {
                // The voters had different application names, so the batch ran without one.
                let settings = Arc::make_mut(&mut self.settings);
                settings.startup.clone_from(&before.startup);
                let name = before.values.get(APPLICATION).cloned();
                settings.values.extend(name.map(|it| (APPLICATION.to_owned(), it)));
            }
            if outcome.owned_id.is_some() {
                self.leftovers.clone_from(&state.leftovers);
            }
        }
        let statuses =
            outcome.parts.last().into_iter().flat_map(frames).filter(|it| it.tag() == b'S');
        for mut parts in statuses.map(|it| BodyReader(it.body())) {
            if let (Ok("client_encoding"), Ok(value)) = (parts.text().as_deref(), parts.text()) {
                check_encoding(&value).map_err(|it| Disconnect::Fatal(it.0))?;
            }
        }
        Ok(())
    }

    async fn finish_unvoted_read(
        &mut self,
        LoneRead { outcome, is_detached, .. }: LoneRead,
        class: BatchClass,
    ) -> (Arc<Outcome>, bool) {
        let transaction = &mut self.transaction;
        if outcome.batch.takes_snapshot() {
            transaction.note_private_query();
        }
        transaction.has_left_snapshot |= is_detached && !class.is_lookup;
        if let Some((request, at)) = transaction.voted.as_ref().filter(|_| !class.is_lookup) {
            request.ballot().pin(self.replica, at.transaction);
        }
        if outcome.failed.is_none() {
            return (outcome, true);
        }
        if transaction.voted.is_some() || transaction.status != b'T' {
            self.break_transaction(&outcome.batch).await;
            return (outcome, true);
        }
        // Fail the transaction in PostgreSQL too, so that savepoints and settings behave normally.
        self.release_private().await;
        let (fail, mut outcome) =
            (Arc::new(Batch(vec![Action::Fail, Action::Sync])), (*outcome).clone());
        let failed = self.route_private(&fail, self.classify(&fail), false).await;
        if let (Ok(Ok((failed, _))), Some(last)) = (failed, outcome.parts.last_mut()) {
            let before = frames(last).filter(|it| !matches!(it.tag(), b'S' | b'Z'));
            let ready = failed.parts.last().into_iter().flat_map(frames);
            *last = before.chain(ready).flat_map(|it| it.bytes().to_vec()).collect();
        }
        (Arc::new(outcome), true)
    }

    fn operation(&self, batch: &Arc<Batch>, is_read: bool) -> Operation {
        let (batch, settings) = (Arc::clone(batch), Arc::clone(&self.settings));
        let is_first = self.transaction.voted.is_none();
        let prelude = if is_first { self.transaction.history.clone() } else { Vec::new() };
        Operation {
            has_default_begin: prelude.first().is_some_and(|it| self.modes().match_begin(it)),
            prelude,
            status: self.transaction.status,
            owned_id: self.owned_id.as_ref().map(|it| it.0),
            is_pinned: !self.leftovers.is_empty()
                || batch.any(|it| it.has(&["lastval", "currval"])),
            batch,
            settings,
            is_read,
            is_isolated: self.transaction.is_isolated,
        }
    }

    async fn vote(&mut self, batch: &Arc<Batch>, class: BatchClass, is_read: bool) -> Routed {
        let hint = "connect through `quorate session` with this instance's --key";
        let signatures = self.signed.check().map_err(|it| Disconnect::fatal("28000", it, hint))?;
        self.core.requests.throttle(self.replica, batch.size()).await;
        let (request, at) = match self.transaction.voted.clone() {
            Some((request, at)) => (Ok(request), Some(at)),
            None if self.transaction.is_opaque => {
                let reason = "it used cursors or too many settings before its first vote";
                (Err(OperationError::Aborted(reason.to_owned())), None)
            }
            None => {
                let name = self.request.as_deref().unwrap_or_default();
                (self.core.requests.find_or_create(name, self.replica), None)
            }
        };
        let counts = !self.transaction.has_left_snapshot;
        if counts {
            self.release_private().await;
        }
        let operation = Arc::new(self.operation(batch, is_read && class.risk <= Risk::Unknown));
        let vote = Vote { replica: self.replica, position: at, operation, counts, signatures };
        let submitted = request
            .and_then(|it| Ok((self.core.update_ballot(&it, |it| it.submit(vote, false))?, it)));
        let (ticket, request) = match submitted {
            Ok(submitted) => submitted,
            Err(failure) => return Ok(Err(self.fail(batch, &failure).await)),
        };
        match self.wait(&request, ticket, batch, is_read.then_some(class)).await {
            Ok(Answer::Voted(position, outcome)) => {
                self.track_voted_step(&request, position, &outcome, class).await;
                self.adopt_state(&outcome)?;
                Ok(Ok((outcome, false)))
            }
            Ok(Answer::Lone(read)) => Ok(Ok(self.finish_unvoted_read(read, class).await)),
            Err(failure) => {
                let sql = batch.first_statement();
                self.core.report_disagreement(self.replica, &request.name, sql, &failure);
                let error = self.fail(batch, &failure).await;
                if self.core.idempotency_keys.had_effect_before(&request.name) {
                    put_parameter(&mut self.out, REFUSED_RETRY, &request.name);
                }
                let is_fatal = matches!(failure, OperationError::Deviation(_));
                if is_fatal { Err(Disconnect::Fatal(error)) } else { Ok(Err(error)) }
            }
        }
    }

    /// Records a step that ran after a vote, and the owned connection on which it ran.
    async fn track_voted_step(
        &mut self,
        request: &Arc<Request>,
        position: Position,
        outcome: &Outcome,
        class: BatchClass,
    ) {
        self.release_private().await;
        self.transaction.track_step(request, position, outcome, class);
        let is_read = class.changes_no_data();
        let has_state = outcome.state.as_ref().is_some_and(|it| !it.leftovers.is_empty());
        let is_other = self.owned_id.as_ref().map(|it| it.0) != outcome.owned_id;
        if is_other && (self.owned_id.is_none() || !is_read || has_state || !outcome.is_idle()) {
            self.leave_owned().await;
            self.owned_id = outcome.owned_id.map(|id| (id, Arc::clone(&request.name)));
        }
    }

    /// Leaves the transaction, and releases the private connection.
    pub(crate) async fn leave_transaction(&mut self) {
        self.release_private().await;
        if let Some((request, position)) = self.transaction.voted.take() {
            self.core.update_ballot(&request, |it| it.leave(self.replica, position));
        }
    }

    async fn break_transaction(&mut self, batch: &Batch) {
        self.leave_transaction().await;
        self.transaction.fail_at(batch);
    }

    async fn fail(&mut self, batch: &Batch, failure: &OperationError) -> Bytes {
        self.break_transaction(batch).await;
        if matches!(failure, OperationError::Aborted(_) | OperationError::Database(_)) {
            self.leave_owned().await;
        }
        failure.response()
    }
}

impl OperationError {
    /// Returns the ErrorResponse for the driver.
    fn response(&self) -> Bytes {
        let (code, message, hint) = match self {
            Self::Deviation(reason) => {
                let message = format!("the other instances sent a different operation: {reason}");
                return error("FATAL", "QU002", &message, AGREEMENT_HINT);
            }
            Self::NoAgreement(reason) => {
                let message = format!("no f + 1 instances sent the same operation: {reason}");
                ("QU003", message, AGREEMENT_HINT)
            }
            Self::Aborted(it) => ("QU004", format!("the gate aborted the transaction: {it}"), ""),
            Self::Repeated => {
                let message = "an earlier request with this Idempotency-Key changed the database";
                ("QU006", message.into(), "its changes remain, and this request makes none")
            }
            Self::Database(it) => ("08006", format!("the database: {it}"), "is the database up?"),
            Self::Limit(reason) => ("54000", (*reason).into(), ""),
            Self::Cancelled => ("57014", "canceling statement due to user request".into(), ""),
        };
        error("ERROR", code, &message, hint)
    }
}
