//! Runs statements without a vote.
//!
//! They run on the instance's private connections, under the read-only login if there is one. Three
//! checks keep a statement from changing the database: its form, the catalog's entry for every name
//! in it, and the [guard](super::guard). A read of tables is never `SERIALIZABLE`, so it cannot
//! abort another transaction, and the gate ends it if another connection waits for its locks.

use super::{
    guard::{Guard, GuardOptions, run_guarded},
    pieces::{controls_transaction, needs_guard, splits_exactly},
};
use crate::gate::{
    database::{pool::PooledConnection, settings::Settings, upstream::Upstream},
    driver::connection::Connection,
    sql::{
        Script, SqlForm, WRITING_FORMS,
        catalog::{Catalog, Risk},
        class::BatchClass,
    },
    vote::operation::{Action, Batch, Outcome, Phase},
};
use std::{
    collections::BTreeSet,
    future::pending,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::timeout;

/// How long a statement without a vote may run.
const RUN_TIMEOUT: Duration = Duration::from_secs(30);

/// A private connection that a driver's connection holds until its transaction ends.
pub(crate) struct PrivateConnection {
    pooled: PooledConnection,
    is_reader: bool,
    custom: Option<BTreeSet<String>>,
    guard: Guard,
}

/// Whether a batch has no statement that writes, or that could switch off read-only mode.
pub(crate) fn stays_read_only(batch: &Batch, may_begin: bool) -> bool {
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
    pub(crate) async fn release_private(&mut self) {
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
    pub(crate) async fn take_private(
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
        GuardOptions { lowers_isolation, is_late: false }
    }

    /// Runs a batch on a new private connection, outside of the driver's transaction.
    pub(crate) async fn run_separately(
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
        !splits_exactly(batch)
            || batch.any(names_mode)
            || batch.any(shows_guard)
            || is_unsynced && !is_open
    }

    /// Whether a batch may run without a vote. Queries the catalog again for its names.
    pub(crate) async fn is_harmless(&self, batch: &Batch, is_lookup: bool) -> io::Result<bool> {
        let is_lowered = self.transaction.is_serializable
            && (self.transaction.has_read_unvoted || batch.any(Script::reads_tables));
        let shows_level = |it: &Script| {
            it.has_form(&[SqlForm::Query, SqlForm::Show])
                && it.text.to_lowercase().contains("isolation")
                || it.has_form(&[SqlForm::Show]) && it.has(&["all"])
        };
        // Without a vote, the query would show the level to which the gate lowered the isolation.
        if is_lowered && batch.any(shows_level)
            || self.request.is_some() && batch.any(shows_guard)
            || self.shows_login(batch)
        {
            return Ok(false);
        }
        let cached = self.core.catalog();
        let is_ping = |it: &Script| {
            let has_names = it.reads_tables() || !it.calls.is_empty() || !it.fields.is_empty();
            !has_names && cached.risk(it) == Risk::Harmless
        };
        if !batch.any(|it| !is_ping(it)) {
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
    pub(crate) async fn run_private(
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

    /// Reads on a private connection that has replayed the start of the driver's transaction.
    pub(crate) async fn read_on_private(
        &mut self,
        batch: &Arc<Batch>,
        is_late: bool,
    ) -> Option<Outcome> {
        let mut private = self.acquire_private(batch).await.ok()?;
        if private.pooled.upstream.phase != Phase::Ready {
            return None;
        }
        let options = GuardOptions { is_late, ..self.guard_options(batch) };
        let interrupt = async { drop(timeout(RUN_TIMEOUT, self.cancel.requested()).await) };
        let outcome = private.run(&with_sync(batch), options, interrupt).await.ok()?;
        self.private = Some(private);
        // At `REPEATABLE READ` and above, later reads need the same snapshot.
        let transaction = &self.transaction;
        if !(transaction.is_isolated && transaction.voted.is_none() && outcome.status == b'T') {
            self.release_private().await;
        }
        Some(outcome)
    }
}

/// Appends a Sync to a batch that has none.
pub(crate) fn with_sync(batch: &Arc<Batch>) -> Arc<Batch> {
    match batch.is_synced() {
        true => Arc::clone(batch),
        false => Arc::new(Batch(batch.0.iter().cloned().chain([Action::Sync]).collect())),
    }
}

pub(crate) fn without_sync(mut outcome: Outcome, batch: &Arc<Batch>) -> Outcome {
    outcome.parts.truncate(outcome.parts.len() - usize::from(!batch.is_synced()));
    Outcome { batch: Arc::clone(batch), ..outcome }
}

/// Whether a text may show the settings under which the gate runs a read without a vote.
fn shows_guard(script: &Script) -> bool {
    script.has(&["pg_settings", "pg_show_all_settings"])
}
