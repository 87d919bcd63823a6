//! Runs statements without a vote.
//!
//! They run on the instance's private connections, under the read-only login if there is one. Three
//! checks keep a statement from changing the database: its form, the catalog's entry for every name
//! in it, and the [guard](super::guard). A read of tables is never `SERIALIZABLE`, so it cannot
//! abort another transaction, and the gate ends it if another connection waits for its locks.
//!
//! A read inside a voted transaction has to see that transaction's writes. PostgreSQL's locks show
//! whether it reads a table that the transaction wrote. If so, the read borrows the owned
//! connection. It runs there inside a savepoint that is always rolled back, and is cancelled as
//! soon as a voted operation needs the connection.

use super::{
    catalog::{Catalog, Risk},
    class::BatchClass,
    connection::Connection,
    guard::{Guard, GuardOptions, OPEN_SAVEPOINT, OPEN_TRANSACTION, UNDO_SAVEPOINT, run_guarded},
    operation::{Action, Batch, Outcome, Phase},
    pieces::{controls_transaction, needs_guard, splits_exactly},
    pool::PooledConnection,
    settings::Settings,
    sql::{Namespace, Script, SqlForm, WRITING_FORMS},
    upstream::Upstream,
    vote::TransactionState,
};
use std::{
    collections::BTreeSet,
    future::pending,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::timeout;

/// How long a statement without a vote may run, and how long on a borrowed connection.
const RUN_TIMEOUT: Duration = Duration::from_secs(30);
const BORROW_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a row if process `$1` wrote to a relation that this one read, or changed the schema.
const OVERLAPS: &str = "WITH locks AS MATERIALIZED (SELECT * FROM pg_catalog.pg_locks) \
    SELECT FROM locks WHERE pid = $1::int AND mode NOT IN ('AccessShareLock', 'RowShareLock') \
    AND locktype = 'relation' AND (mode <> 'RowExclusiveLock' OR relation IN \
    (SELECT relation FROM locks WHERE pid = pg_catalog.pg_backend_pid()))";

/// A private connection that a driver's connection holds until its transaction ends.
pub(super) struct PrivateConnection {
    pooled: PooledConnection,
    is_reader: bool,
    custom: Option<BTreeSet<String>>,
    guard: Guard,
}

/// Whether a batch has no statement that writes, or that could switch off read-only mode.
fn stays_read_only(batch: &Batch, may_begin: bool) -> bool {
    use SqlForm::{Begin, Commit, Cursor, Query, Rollback, Session, Show};
    let forms = batch.forms();
    let rest = forms.strip_prefix(&[Begin]).filter(|_| may_begin).unwrap_or(&forms);
    let is_end = matches!(rest.last(), Some(Commit | Rollback)) && batch.is_synced();
    let rest = &rest[..rest.len() - usize::from(is_end)];
    let may_lift_guard = |it: &Script| {
        let text = it.text.to_ascii_lowercase();
        let is_control = it.sets || it.has_form(&[Begin, Commit, Rollback]);
        let words = ["write", "serializable", "chain", "characteristics", "all", "set_config"];
        text.contains("transaction_read_only")
            || is_control && (it.has(&words) || text.contains("transaction_"))
    };
    let is_allowed =
        |it: &Script| !it.has_form(&[SqlForm::Savepoint]) && !it.has_form(WRITING_FORMS);
    rest.iter().all(|it| matches!(it, Query | Show | Cursor | Session))
        && !batch.any(|it| may_lift_guard(it) || !is_allowed(it))
}

/// Whether the texts are safe from a change of `client_encoding`, which would make PostgreSQL split
/// non-ASCII text differently.
fn is_read_as_sent(batch: &Batch, upstream: &Upstream) -> bool {
    let texts = || batch.0.iter().filter_map(Action::sql);
    texts().all(|it| it.text.is_ascii())
        || upstream.phase == Phase::Ready && (texts().count() == 1 || !batch.any(|it| it.sets))
}

impl PrivateConnection {
    async fn run(
        &mut self,
        batch: &Arc<Batch>,
        options: GuardOptions,
        interrupt: impl Future<Output = ()>,
    ) -> io::Result<Outcome> {
        let upstream = &mut self.pooled.upstream;
        // Querying settings is slow, so skip it for a `RESET ALL` that has nothing to reset.
        let has_values = !upstream.settings.values.is_empty();
        if batch.any(|it| it.assigns || it.sets && has_values) {
            upstream.track_custom_settings(batch, self.custom.get_or_insert_default());
        }
        self.guard.run(upstream, batch, options, interrupt).await
    }

    /// Queries the settings after a transaction that may have changed them.
    async fn finish(&mut self, outcome: &mut Outcome) -> io::Result<()> {
        if let Some(custom) = self.custom.take_if(|_| outcome.is_idle()) {
            outcome.state = Some(self.pooled.upstream.query_state(&custom).await?);
        }
        Ok(())
    }
}

impl Connection {
    pub(super) async fn release_private(&mut self) {
        if let Some(mut private) = self.private.take() {
            // The next user must know the custom settings that this one may have defined.
            let upstream = &mut private.pooled.upstream;
            if let Some(custom) = private.custom.filter(|it| !it.is_empty()) {
                Arc::make_mut(&mut upstream.settings).defined.extend(custom);
                upstream.may_lack_settings = true;
            }
            private.pooled.release().await;
        }
    }

    /// Takes a connection from the instance's pool. Code runs under the read-only login, if any.
    pub(super) async fn take_private(
        &self,
        runs_code: bool,
        settings: &Settings,
    ) -> io::Result<PooledConnection> {
        let is_reader = runs_code && self.core.has_reader();
        let pool = self.core.private_pool(self.replica, is_reader);
        pool.take(&self.core.settings_for(settings, is_reader)).await
    }

    fn guard_options(&self, batch: &Batch) -> GuardOptions {
        let lowers_isolation = self.transaction.is_serializable && batch.any(Script::reads_tables);
        GuardOptions { lowers_isolation, keeps_locks: false }
    }

    /// Runs a batch on a new private connection, outside of the driver's transaction.
    pub(super) async fn run_separately(
        &mut self,
        batch: &Arc<Batch>,
        before: &[Arc<Batch>],
    ) -> io::Result<Outcome> {
        let mut pooled = match self.take_private(needs_guard(batch), &self.settings).await {
            // The read-only login may lack the driver's role, on which these replies do not depend.
            Err(_) if self.core.has_reader() => {
                self.take_private(true, &Settings::default()).await?
            }
            pooled => pooled?,
        };
        for batch in before {
            run_guarded(&mut pooled.upstream, batch).await?;
        }
        let outcome = run_guarded(&mut pooled.upstream, &with_sync(batch)).await?;
        pooled.release().await;
        Ok(without_sync(outcome, batch))
    }

    /// Returns a private connection in the state of the driver's transaction.
    async fn acquire_private(&mut self, batch: &Batch) -> io::Result<PrivateConnection> {
        let history = &self.transaction.history;
        let is_reader = self.core.has_reader()
            && (needs_guard(batch) || history.iter().any(|it| needs_guard(it)));
        self.transaction.has_read_unvoted |=
            batch.any(Script::reads_tables) && !self.transaction.refuses(batch);
        let held = self.private.as_mut();
        if held.is_some_and(|it| is_reader && !it.is_reader || it.pooled.upstream.is_closed()) {
            self.release_private().await;
            if self.transaction.is_opaque || self.transaction.is_isolated && !is_reader {
                return Err(io::Error::other("the transaction lost its connection"));
            }
        }
        if let Some(private) = self.private.take() {
            return Ok(private);
        }
        let pooled = self.take_private(is_reader, &self.settings).await?;
        let mut private =
            PrivateConnection { pooled, is_reader, custom: None, guard: Guard::default() };
        let mut status = b'I';
        for batch in &self.transaction.history {
            status = private.run(batch, GuardOptions::default(), pending()).await?.status;
        }
        match status == self.transaction.status {
            true => Ok(private),
            false => Err(io::Error::other("could not replay the start of the transaction")),
        }
    }

    /// Whether a query's result would show the read-only login.
    fn shows_login(&self, batch: &Batch) -> bool {
        let words = ["current_user", "session_user", "user", "current_role"];
        self.core.has_reader() && batch.any(|it| it.has_form(&[SqlForm::Query]) && it.has(&words))
    }

    /// Whether a batch would behave differently under the guard.
    fn may_notice_guard(&self, batch: &Batch) -> bool {
        let is_open = self.private.as_ref().is_some_and(|it| it.guard.is_open());
        let is_unsynced = self.transaction.phase != Phase::Ready;
        if !needs_guard(batch) {
            let follows_code = self.transaction.history.iter().any(|it| needs_guard(it));
            return is_unsynced && follows_code && controls_transaction(batch);
        }
        let names_mode = |it: &Script| it.text.to_ascii_lowercase().contains("transaction_");
        !splits_exactly(batch) || batch.any(names_mode) || is_unsynced && !is_open
    }

    /// Whether a batch may run without a vote. Queries the catalog again unless the cache suffices.
    async fn is_harmless(&self, batch: &Batch, is_lookup: bool) -> io::Result<bool> {
        let is_lowered = self.transaction.is_serializable
            && (self.transaction.has_read_unvoted || batch.any(Script::reads_tables));
        let shows_level = |it: &Script| {
            it.has_form(&[SqlForm::Query, SqlForm::Show])
                && it.text.to_lowercase().contains("isolation")
                || it.has_form(&[SqlForm::Show]) && it.has(&["all"])
        };
        // Without a vote, the query would show the level to which the gate lowered the isolation.
        if is_lowered && batch.any(shows_level) || self.shows_login(batch) {
            return Ok(false);
        }
        let cached = self.core.catalog();
        let is_plain = |it: &Script| !it.reads_tables() && cached.risk(it) <= Risk::Session;
        // If f + 1 instances have sent a read before, the cached catalog suffices for its names.
        let is_known = !batch.any(|it| cached.risk(it) > Risk::Harmless) && !self.core.has_reader();
        if !batch.any(|it| !is_plain(it)) || is_known && self.core.is_rare(batch) {
            return Ok(true);
        }
        let words = batch.bound().flat_map(|it| it.0.words.iter().cloned()).collect();
        let mut pooled = self.core.catalog_connection().await?;
        let catalog = Catalog::load(&mut pooled.upstream, Some(words)).await?;
        pooled.release().await;
        Ok(!batch.any(|it| {
            catalog.risk(it) > Risk::Unknown
                || it.sets_unknown
                || is_lookup && !catalog.is_lookup(it)
        }))
    }

    /// Runs a batch in the driver's own transaction. Returns `None` if it needs a vote.
    pub(super) async fn run_private(
        &mut self,
        batch: &Arc<Batch>,
        class: BatchClass,
        is_refused: bool,
    ) -> io::Result<Option<Outcome>> {
        let may_vote = self.request.is_some() && !is_refused;
        let is_allowed = if class.is_session {
            !(self.shows_login(batch) || may_vote && self.may_notice_guard(batch))
        } else {
            let is_plain = !batch.any(Script::reads_tables) && !batch.has_form(WRITING_FORMS);
            !is_refused
                && (is_plain || stays_read_only(batch, self.transaction.is_idle()))
                && self.is_harmless(batch, false).await?
        };
        if !is_allowed && !is_refused {
            return Ok(None);
        }
        // The read-only login may lack a right that the gate's login has.
        let votes_on_error = may_vote && self.core.has_reader() && needs_guard(batch);
        let mut private = match self.acquire_private(batch).await {
            Err(_) if votes_on_error => return Ok(None),
            private => private?,
        };
        if !is_read_as_sent(batch, &private.pooled.upstream) {
            return Ok(None);
        }
        self.core.counters.private.fetch_add(1, Ordering::Relaxed);
        let options = self.guard_options(batch);
        let interrupt = async { drop(timeout(RUN_TIMEOUT, self.cancel.requested()).await) };
        let mut outcome = private.run(batch, options, interrupt).await?;
        if may_vote && private.is_reader && outcome.failed.is_some() && !batch.forms().is_empty() {
            return Ok(None);
        }
        let has_cursors = self.request.is_none()
            && self.leftovers.is_empty()
            && self.names.aliases.values().any(|it| it.1);
        private.finish(&mut outcome).await?;
        if let Some(state) = outcome.state.as_mut().filter(|_| private.is_reader) {
            Arc::make_mut(&mut state.settings).startup.clone_from(&self.settings.startup);
        }
        self.private = Some(private);
        if outcome.is_idle() && !has_cursors {
            self.release_private().await;
        }
        Ok(Some(outcome))
    }

    /// Runs a read without a vote. Returns `None` if that is unsafe or could change its result.
    pub(super) async fn read_unvoted(
        &mut self,
        batch: &Arc<Batch>,
        class: BatchClass,
    ) -> Option<Arc<Outcome>> {
        if !stays_read_only(batch, false) || !self.is_harmless(batch, class.is_lookup).await.ok()? {
            return None;
        }
        let transaction = &self.transaction;
        let state = transaction.voted_state();
        let needs_owned = batch.0.iter().filter_map(Action::sql).any(|sql| {
            let is_listed =
                class.is_lookup && sql.script.reads_tables() && !sql.script.has(&["pg_type"]);
            self.leftovers.temporary.iter().any(|it| is_listed || sql.script.words.contains(&it.0))
                || self.leftovers.has_names && !sql.script.names.is_empty()
        });
        let is_pinned =
            needs_owned || self.leftovers.has_settings || transaction.is_opaque && state.is_some();
        // A Describe does not depend on data, so it may run elsewhere. Bind checks its columns.
        let mut names = batch.0.iter().filter_map(Action::sql).flat_map(|it| &it.script.names);
        let has_same_description = batch.only_prepares()
            && names.all(|it| it.space == Namespace::Savepoint)
            && !needs_owned
            && !self.leftovers.has_settings
            && !transaction.has_hidden_change;
        let is_lost =
            state == Some(TransactionState::Aborted) && transaction.has_changed && !class.is_lookup;
        let is_open = state == Some(TransactionState::Open);
        let in_snapshot = transaction.is_isolated && !class.is_lookup && is_open;
        let mut outcome = None;
        if is_pinned || in_snapshot {
            outcome = self.read_on_owned(batch, state).await;
        }
        if outcome.is_none() && is_pinned && has_same_description {
            let described = self.read_on_private(batch, state).await.ok().flatten();
            outcome = described.filter(|it| it.failed.is_none());
        }
        if outcome.is_none() && !is_pinned && !is_lost {
            outcome = self.read_on_private(batch, state).await.ok().flatten();
            if is_open && outcome.as_ref().is_none_or(|it| it.failed.is_some()) {
                outcome = self.read_on_owned(batch, state).await.or(outcome);
            }
        }
        self.core.counters.private.fetch_add(1, Ordering::Relaxed);
        Some(self.with_driver_status(without_sync(outcome?, batch), batch))
    }

    /// Reads on a private connection. Returns `None` if that may miss the transaction's writes.
    async fn read_on_private(
        &mut self,
        batch: &Arc<Batch>,
        state: Option<TransactionState>,
    ) -> io::Result<Option<Outcome>> {
        let reads = batch.any(Script::reads_tables);
        let mut private = self.acquire_private(batch).await?;
        if private.pooled.upstream.phase != Phase::Ready {
            return Ok(None);
        }
        let process = self.owned_id.as_ref().and_then(|it| self.core.owned.process(it.0));
        let is_checked =
            reads && self.transaction.has_changed && state == Some(TransactionState::Open);
        if is_checked && private.pooled.upstream.is_idle() {
            private.pooled.upstream.execute(&["BEGIN"]).await?;
        }
        if state == Some(TransactionState::Open) && private.pooled.upstream.status == b'T' {
            // Limit the wait for locks: the driver's own voted transaction may hold them.
            private.pooled.upstream.execute(&["SET LOCAL lock_timeout = 200"]).await?;
        }
        let options = GuardOptions { keeps_locks: is_checked, ..self.guard_options(batch) };
        let interrupt = async { drop(timeout(RUN_TIMEOUT, self.cancel.requested()).await) };
        let mut outcome = private.run(&with_sync(batch), options, interrupt).await?;
        let mut is_valid = true;
        if let Some(process) = process.filter(|_| is_checked && outcome.failed.is_none()) {
            let process = process.to_string();
            is_valid = private.pooled.upstream.query(OVERLAPS, &[Some(&process)]).await?.is_empty();
        }
        // If the transaction ended meanwhile, its locks are gone and the check proved nothing.
        let now = self.transaction.voted_state();
        is_valid &= !is_checked || now == state && process.is_some();
        // At `REPEATABLE READ` and above, keep the connection: later reads need the same snapshot.
        let is_kept = self.transaction.is_isolated && state.is_none() && outcome.status == b'T';
        if is_kept {
            private.finish(&mut outcome).await?;
        }
        self.private = Some(private);
        if !is_kept {
            self.release_private().await;
        }
        Ok(is_valid.then_some(outcome))
    }

    /// Borrows the request's owned connection for a read, and then rolls the read back.
    async fn read_on_owned(
        &self,
        batch: &Arc<Batch>,
        state: Option<TransactionState>,
    ) -> Option<Outcome> {
        let (transaction, only_prepares) = (&self.transaction, batch.only_prepares());
        let is_open = state == Some(TransactionState::Open) && transaction.has_voted_query;
        let has_settings = transaction.history.iter().any(|it| it.forms() != [SqlForm::Begin]);
        let may_borrow = !transaction.is_serializable && !self.core.has_reader();
        if !(is_open || state.is_none() && !has_settings) || !(only_prepares || may_borrow) {
            return None;
        }
        let id = self.owned_id.as_ref()?.0;
        let mut owned = self.core.owned.borrow(id, self.replica)?;
        let upstream = &mut owned.pooled.upstream;
        let (before, after): (&[&str], &[&str]) = match (upstream.status, upstream.phase) {
            (b'T', Phase::Ready) if is_open && (only_prepares || !owned.has_portal) => {
                (&OPEN_SAVEPOINT, &UNDO_SAVEPOINT)
            }
            (b'I', Phase::Ready)
                if !is_open && upstream.settings.values == self.settings.values =>
            {
                (&OPEN_TRANSACTION, &["ROLLBACK"])
            }
            _ => {
                self.core.owned.park(owned).await;
                return None;
            }
        };
        let mut is_interrupted = false;
        let result = async {
            upstream.execute(before).await?;
            let interrupt = async {
                let _ =
                    timeout(BORROW_TIMEOUT, self.core.owned.wait_for_claim(id, self.replica)).await;
                is_interrupted = true;
            };
            let outcome = upstream.run_bounded(&with_sync(batch), interrupt).await?;
            upstream.execute(after).await.map(|()| outcome)
        };
        let Ok(outcome) = result.await else {
            owned.pooled.upstream.must_discard = true;
            self.core.abort(owned).await;
            return None;
        };
        self.core.owned.park(owned).await;
        let outcome = outcome.filter(|it| !is_interrupted || it.failed.is_none())?;
        Some(Outcome { owned_id: Some(id), ..outcome })
    }
}

/// Appends a Sync to a batch that has none.
pub(super) fn with_sync(batch: &Arc<Batch>) -> Arc<Batch> {
    match batch.is_synced() {
        true => Arc::clone(batch),
        false => Arc::new(Batch(batch.0.iter().cloned().chain([Action::Sync]).collect())),
    }
}

fn without_sync(mut outcome: Outcome, batch: &Arc<Batch>) -> Outcome {
    outcome.parts.truncate(outcome.parts.len() - usize::from(!batch.is_synced()));
    Outcome { batch: Arc::clone(batch), ..outcome }
}
