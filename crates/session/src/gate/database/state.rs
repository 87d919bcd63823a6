//! Queries the state of a database connection, and applies a driver's settings to another one.

use super::{
    settings::Settings,
    upstream::{RESET_SETTINGS, Upstream, array_literal},
};
use crate::gate::vote::operation::Batch;
use std::{collections::BTreeSet, io, sync::Arc};

/// How many custom settings a connection may have.
const CUSTOM_MAX: usize = 1_000;

/// How often the query is tried, since the program's `statement_timeout` applies to it.
const TRIES_MAX: usize = 3;

/// Queries the state. To compare a custom setting with its default, it resets the setting locally.
const STATE: &str = "\
    SELECT 's', pg_catalog.lower(name), setting FROM pg_catalog.pg_settings \
    WHERE source = 'session' AND setting <> reset_val AND name NOT LIKE 'transaction\\_%' \
    OR source = 'session' AND name = 'transaction_timeout' \
    UNION ALL SELECT 'r', 'role', pg_catalog.current_setting('role') \
    UNION ALL SELECT 'u', 'session_authorization', session_user::text \
    UNION ALL SELECT CASE WHEN value = pg_catalog.set_config(name, NULL, true) THEN 'd' ELSE 'c' \
    END, name, value FROM (SELECT name, pg_catalog.current_setting(name, true) AS value \
    FROM pg_catalog.unnest($1::text[]) AS name OFFSET 0) AS custom WHERE value IS NOT NULL \
    UNION ALL SELECT 't', relname::text, (pg_catalog.pg_relation_size(oid) > 0)::text \
    FROM pg_catalog.pg_class WHERE pg_catalog.pg_my_temp_schema() <> 0 \
    AND relnamespace = pg_catalog.pg_my_temp_schema() AND relkind <> 'i' \
    UNION ALL SELECT 't', proname::text, 'false' FROM pg_catalog.pg_proc \
    WHERE pg_catalog.pg_my_temp_schema() <> 0 AND pronamespace = pg_catalog.pg_my_temp_schema() \
    UNION ALL SELECT 't', typname::text, 'false' FROM pg_catalog.pg_type \
    WHERE pg_catalog.pg_my_temp_schema() <> 0 AND typnamespace = pg_catalog.pg_my_temp_schema() \
    AND typtype IN ('d', 'e', 'r') \
    UNION ALL SELECT 'l', '', '' FROM pg_catalog.pg_locks \
    WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid() \
    UNION ALL SELECT 'n', name, '' FROM pg_catalog.pg_cursors WHERE is_holdable \
    UNION ALL SELECT 'n', name, '' FROM pg_catalog.pg_prepared_statements WHERE from_sql";

/// State that the gate cannot copy to another database connection, and that ends with its request.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct LocalState {
    /// Temporary objects, and whether each may hold rows.
    pub(crate) temporary: Vec<(String, bool)>,
    pub(crate) has_locks: bool,
    /// Whether it has cursors `WITH HOLD`, or statements from `PREPARE`.
    pub(crate) has_names: bool,
    /// Whether it has a setting whose name the gate does not know.
    pub(crate) has_settings: bool,
}

impl LocalState {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The state of a connection between two transactions.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionState {
    pub(crate) settings: Arc<Settings>,
    pub(crate) leftovers: LocalState,
}

impl Upstream {
    /// Records the custom settings that a batch may define, for [`Self::query_state`] and the pool.
    pub(crate) fn track_custom_settings(&mut self, batch: &Batch, custom: &mut BTreeSet<String>) {
        for (script, values) in batch.bound() {
            custom.extend(script.custom_settings(values));
            self.must_discard |= script.sets_unknown || script.has(&["setseed", "seed", "load"]);
        }
        if custom.len() > CUSTOM_MAX {
            custom.clear();
            self.must_discard = true;
        }
    }

    /// Queries the state, between two transactions.
    pub(crate) async fn query_state(
        &mut self,
        custom: &BTreeSet<String>,
    ) -> io::Result<ConnectionState> {
        let names = custom.union(&self.settings.defined).take(CUSTOM_MAX).cloned().collect();
        let names = array_literal(&names);
        let mut rows = Err(io::ErrorKind::InvalidInput.into());
        for _ in 0..TRIES_MAX {
            self.put_internal("UNLISTEN *", &[])?;
            rows = self.query(STATE, &[Some(&names)]).await;
            if !rows.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::InvalidInput) {
                break;
            }
        }
        let startup = self.settings.startup.clone();
        let (mut settings, mut leftovers) =
            (Settings { startup, ..Settings::default() }, LocalState::default());
        for row in rows? {
            let [kind, name, value]: [String; 3] = row.try_into().unwrap_or_default();
            if matches!(kind.as_str(), "c" | "d") {
                settings.defined.insert(name.clone());
            }
            match kind.as_str() {
                "r" if value == self.role => {}
                "u" if value == self.database.user => {}
                "s" | "c" | "r" | "u" => drop(settings.values.insert(name, value)),
                "t" => leftovers.temporary.push((name, value == "true")),
                "l" => leftovers.has_locks = true,
                "n" => leftovers.has_names = true,
                _ => {}
            }
        }
        self.settings = Arc::new(settings);
        Ok(ConnectionState { settings: Arc::clone(&self.settings), leftovers })
    }

    /// Gives an idle connection these settings.
    pub(crate) async fn apply(&mut self, settings: &Settings) -> io::Result<()> {
        let current = Arc::clone(&self.settings);
        let is_uncertain = std::mem::take(&mut self.may_lack_settings);
        if current.values == settings.values
            && current.defined.is_superset(&settings.defined)
            && !is_uncertain
        {
            return Ok(());
        }
        if !current.values.is_empty() {
            RESET_SETTINGS.split("; ").try_for_each(|sql| self.put_internal(sql, &[]))?;
        }
        let defined =
            settings.defined.iter().filter(|it| is_uncertain || !current.defined.contains(*it));
        let defined = defined.map(|name| (name, None));
        let mut values: Vec<_> = settings.values.iter().map(|it| (it.0, Some(&**it.1))).collect();
        // Set the role last: it may lack the right to change the other settings.
        values.sort_by_key(|it| (it.0 == "role", it.0 == "session_authorization"));
        for (name, value) in defined.chain(values) {
            self.put_internal("SELECT pg_catalog.set_config($1, $2, false)", &[Some(name), value])?;
        }
        let current = Arc::make_mut(&mut self.settings);
        current.defined.extend(settings.defined.iter().cloned());
        current.values.clone_from(&settings.values);
        self.sync().await.map(drop)
    }
}
