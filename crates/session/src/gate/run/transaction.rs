//! Tracks the transaction of a driver's connection.

use crate::gate::{
    database::settings::{SettingValues, Settings},
    sql::{SqlForm, catalog::Risk, class::BatchClass},
    vote::{
        Position, TransactionState,
        operation::{Action, Batch, Outcome, Phase},
        requests::Request,
    },
};
use std::sync::Arc;

/// How many batches of a transaction, and how many bytes of them, are kept for replay.
const HISTORY_MAX: usize = 1_000;
const HISTORY_BYTES_MAX: usize = 16 << 20;

/// The settings that give a transaction its modes, unless `BEGIN` names others.
pub(crate) const MODES: [&str; 3] = [
    "default_transaction_isolation",
    "default_transaction_read_only",
    "default_transaction_deferrable",
];

/// The values of [`MODES`] on one connection, in lower case.
pub(crate) struct TransactionModes([String; 3]);

impl TransactionModes {
    /// A driver's own settings override the defaults of the database.
    pub(crate) fn new(settings: &Settings, database: &SettingValues) -> Self {
        Self(MODES.map(|name| {
            let sources = [&settings.values, &settings.startup, database];
            let value = sources.into_iter().find_map(|it| it.get(name));
            value.map(|it| it.to_ascii_lowercase()).unwrap_or_default()
        }))
    }

    /// Whether a batch is a `BEGIN` that names only these modes.
    pub(crate) fn match_begin(&self, batch: &Batch) -> bool {
        let Some(sql) = batch.single_statement() else { return false };
        let text = sql.core().to_ascii_lowercase().replace(',', " ");
        let text = text.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
        let starts = ["start transaction", "begin transaction", "begin work", "begin"];
        let Some(rest) = starts.iter().find_map(|it| text.strip_prefix(it)) else { return false };
        let [isolation, read_only, deferrable] = &self.0;
        let phrase = |value: &str, on, off| match value {
            "on" => on,
            "off" => off,
            _ => "",
        };
        let rest = rest.replace(&format!("isolation level {isolation}"), "");
        let rest = rest.replace(phrase(read_only, "read only", "read write"), "");
        rest.replace(phrase(deferrable, "deferrable", "not deferrable"), "").trim().is_empty()
    }
}

/// The state of a driver's connection since it was last idle.
#[derive(Debug)]
pub(crate) struct Transaction {
    pub(crate) status: u8,
    pub(crate) phase: Phase,
    /// Its request and the position of its next step; `None` before its first vote.
    pub(crate) voted: Option<(Arc<Request>, Position)>,
    /// Its batches that changed only connection state. The gate replays them on other connections.
    pub(crate) history: Vec<Arc<Batch>>,
    /// Whether it changed the connection or the schema in a way that `history` does not replay.
    pub(crate) is_opaque: bool,
    /// Whether that change may be a setting or DDL, which can alter what names and values mean.
    pub(crate) has_hidden_change: bool,
    /// Whether its isolation level may be `REPEATABLE READ` or `SERIALIZABLE`.
    pub(crate) is_isolated: bool,
    pub(crate) is_serializable: bool,
    pub(crate) has_changed: bool,
    pub(crate) has_failed: bool,
    pub(crate) has_voted_query: bool,
    /// The index in `history` at which a query without a vote took the transaction's snapshot.
    private_query: Option<usize>,
    /// Whether its private connection has read tables.
    pub(crate) has_read_unvoted: bool,
    /// Whether it had a detached read, so that its votes no longer count.
    pub(crate) has_left_snapshot: bool,
}

impl Default for Transaction {
    fn default() -> Self {
        Self {
            status: b'I',
            phase: Phase::Ready,
            voted: None,
            history: Vec::new(),
            is_opaque: false,
            has_hidden_change: false,
            is_isolated: false,
            is_serializable: false,
            has_changed: false,
            has_failed: false,
            has_voted_query: false,
            private_query: None,
            has_read_unvoted: false,
            has_left_snapshot: false,
        }
    }
}

/// Returns the batches that put a new connection into a failed transaction.
pub(crate) fn failed_transaction() -> [Arc<Batch>; 2] {
    [Batch::query("BEGIN"), Batch(vec![Action::Fail, Action::Sync])].map(Arc::new)
}

impl Transaction {
    pub(crate) fn is_idle(&self) -> bool {
        self.status == b'I' && self.phase == Phase::Ready
    }

    /// Returns its state at the database, from its first vote on.
    pub(crate) fn voted_state(&self) -> Option<TransactionState> {
        let (request, position) = self.voted.as_ref()?;
        Some(request.ballot().transaction_state(position.transaction))
    }

    pub(crate) fn is_open_at_database(&self) -> bool {
        self.voted_state() == Some(TransactionState::Open)
    }

    /// Whether the transaction has failed, so that PostgreSQL will execute nothing of a batch.
    pub(crate) fn refuses(&self, batch: &Batch) -> bool {
        // Only a Sync reports the status. A portal of an earlier batch could hold a ROLLBACK.
        self.status == b'E'
            && self.phase == Phase::Ready
            && batch.is_self_contained()
            && !batch
                .any(|it| it.statements.iter().any(crate::gate::sql::Statement::may_end_failure))
    }

    pub(crate) fn remember(&mut self, batch: &Arc<Batch>) {
        let bytes: usize = self.history.iter().chain([batch]).map(|it| it.size()).sum();
        let fits = self.history.len() < HISTORY_MAX && bytes <= HISTORY_BYTES_MAX;
        match fits && batch.is_self_contained() {
            true => self.history.push(Arc::clone(batch)),
            false => (self.is_opaque, self.has_hidden_change) = (true, true),
        }
    }

    /// Adds an error to the history, since it affects what a later `COMMIT AND CHAIN` keeps.
    pub(crate) fn remember_failure(&mut self, outcome: &Outcome) {
        let sync = (outcome.phase == Phase::Ready).then_some(Action::Sync);
        self.remember(&Arc::new(Batch([Action::Fail].into_iter().chain(sync).collect())));
    }

    /// Notes that a query took the snapshot. `history` omits it, as others may not have sent it.
    pub(crate) fn note_private_query(&mut self) {
        self.private_query.get_or_insert(self.history.len());
    }

    /// Records a query that came before the current `BEGIN`, without a Sync between them.
    pub(crate) fn note_query_before_begin(&mut self) {
        self.private_query = Some(self.history.len() + 1);
    }

    /// Records the isolation level that the transaction may have after a batch. Returns whether the
    /// history has changed, so that the caller has to replace the private connection.
    pub(crate) fn note_modes(&mut self, modes: &TransactionModes, batch: &Batch) -> bool {
        self.note_isolation(&modes.0[0]);
        let may_keep_snapshot = self.is_isolated && self.has_read_unvoted;
        for (script, _) in batch.bound().filter(|it| it.0.sets || it.0.sets_modes) {
            self.note_isolation(&script.text.to_ascii_lowercase());
        }
        let Some(index) = self.private_query.take_if(|_| batch.any(|it| it.sets_modes)) else {
            return false;
        };
        // PostgreSQL refuses to change modes after a query. Add one, so that a replay fails too.
        self.history.insert(index.min(self.history.len()), Arc::new(Batch::query("SELECT")));
        !may_keep_snapshot && !self.is_opaque
    }

    fn note_isolation(&mut self, level: &str) {
        self.is_serializable |= level.contains("serializable");
        self.is_isolated |= self.is_serializable || level.contains("repeatable");
    }

    /// Tracks a step that ran after a vote.
    pub(crate) fn track_step(
        &mut self,
        request: &Arc<Request>,
        position: Position,
        outcome: &Outcome,
        class: BatchClass,
    ) {
        use SqlForm::{
            Ambiguous, Begin, Commit, Cursor, Other, Query, Rollback, Savepoint, Session, Write,
        };
        let batch = &outcome.batch;
        let next = Position { step: position.step + 1, ..position };
        self.voted = (!outcome.is_idle()).then(|| (Arc::clone(request), next));
        self.has_voted_query |= outcome.failed.is_none() && batch.has_form(&[Query, Write]);
        // `AND CHAIN` may have started a new transaction, which has no snapshot yet.
        self.has_voted_query &= !batch.has_form(&[Commit, Rollback, Ambiguous]);
        self.has_changed |= !class.changes_no_data();
        if class.is_session && batch.is_self_contained() && outcome.failed.is_none() {
            return self.remember(batch);
        }
        if outcome.failed.is_some() {
            self.remember_failure(outcome);
        }
        self.has_hidden_change |= class.hides_change
            || batch.has_form(&[Session, Other, Ambiguous])
            || batch.any(|it| it.sets);
        // A function can change any setting, also one whose name it computes.
        self.is_opaque |= self.has_hidden_change
            || class.risk == Risk::UserDefined
            || class.triggers_change
            || batch.has_form(&[Begin, Commit, Rollback, Savepoint, Cursor]);
    }

    /// Handles an error of the gate: an open transaction fails, but only for this instance.
    pub(crate) fn fail_at(&mut self, batch: &Batch) {
        let ends = matches!(batch.forms()[..], [SqlForm::Commit | SqlForm::Rollback]);
        let is_open = self.status != b'I' && !ends
            || batch.forms().first() == Some(&SqlForm::Begin)
                && !batch.has_form(&[SqlForm::Commit]);
        *self = Self { phase: self.phase, ..Self::default() };
        if is_open {
            (self.status, self.history) = (b'E', failed_transaction().into());
        }
    }
}
