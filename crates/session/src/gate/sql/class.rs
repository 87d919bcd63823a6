//! Classifies a batch by the forms of its statements and the cached catalog.

use super::{
    SqlForm,
    catalog::{Catalog, Risk},
};
use crate::gate::vote::operation::{Action, Batch};

/// The kind of a batch.
#[derive(Clone, Copy)]
pub(crate) struct BatchClass {
    /// It changes only its connection's state, as `BEGIN` and `SET` do.
    pub(crate) is_session: bool,
    /// It has only queries.
    pub(crate) is_query: bool,
    /// All its queries are lookups: they give every instance the same result at any time.
    pub(crate) is_lookup: bool,
    pub(crate) risk: Risk,
    /// It calls a function that may change the schema or a setting.
    pub(crate) hides_change: bool,
    /// It may fire a trigger that does so.
    pub(crate) triggers_change: bool,
}

impl BatchClass {
    pub(crate) fn of(batch: &Batch, catalog: &Catalog) -> Self {
        use SqlForm::{Begin, Commit, Query, Rollback, Savepoint, Session, Show};
        let risk = batch.bound().map(|it| catalog.risk(it.0)).max().unwrap_or(Risk::Harmless);
        let all = |forms: &[SqlForm]| {
            !batch.any(|it| it.statements.iter().any(|it| !forms.contains(&it.form)))
        };
        let is_lookup = !batch.any(|it| it.has_form(&[Query]) && !catalog.is_lookup(it));
        let is_plain = |it: &Action| !matches!(it, Action::Fail | Action::Define(_));
        let is_query = all(&[Query, Show])
            && batch.0.iter().all(is_plain)
            && batch.0.iter().any(|it| it.sql().is_some())
            && !batch.any(|it| it.sets || it.has(&["pg_advisory_unlock_all"]));
        let is_session = all(&[Begin, Commit, Rollback, Savepoint, Session, Show, Query])
            && !is_query
            && is_lookup
            && risk <= Risk::Session
            && !batch.any(|it| it.reads_tables() || it.sets_unknown)
            && !batch.0.iter().any(|it| matches!(it, Action::Copy { .. }));
        let hides_change = risk == Risk::UserDefined && catalog.has_hidden_changes;
        let may_set = catalog.has_hidden_changes || !catalog.settings.is_empty();
        let triggers_change = may_set && batch.any(|it| catalog.may_fire_trigger(it));
        Self { is_session, is_query, is_lookup, risk, hides_change, triggers_change }
    }

    pub(crate) fn changes_no_data(self) -> bool {
        (self.is_query || self.is_session) && self.risk <= Risk::Session
    }
}
