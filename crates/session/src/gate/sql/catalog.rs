//! Uses PostgreSQL's catalog to decide which names are harmless: using them changes nothing.
//!
//! A function is harmless if it is built in or part of an extension, and is not volatile. An
//! extension's function with a text argument must be immutable. A user's function in SQL or
//! PL/pgSQL is never harmless: it may call anything, whatever it declares. Views, policies,
//! domains, operators and casts are harmless if everything that they call is.
//!
//! The gate caches the result for all names, and uses it to sort voted statements into reads and
//! changes. Before a statement runs without a vote, the gate queries its names again.

use super::{Script, SqlForm};
use crate::gate::{
    database::upstream::{Upstream, array_literal},
    vote::operation::Batch,
};
use std::{
    collections::{BTreeSet, HashSet},
    io,
};

/// Volatile functions that change nothing.
const HARMLESS: &str = "{random,random_normal,gen_random_uuid,uuidv4,uuidv7,clock_timestamp,\
    timeofday,pg_sleep,pg_is_in_recovery,pg_relation_size,pg_table_size,pg_indexes_size,\
    pg_total_relation_size,pg_database_size,system,bernoulli}";

/// Stable functions that assign a transaction id, or read relations that an argument names.
const NOT_HARMLESS: &str = "{txid_current,pg_current_xact_id,table_to_xml,schema_to_xml,\
    database_to_xml,table_to_xml_and_xmlschema,schema_to_xml_and_xmlschema,\
    database_to_xml_and_xmlschema}";

/// Keywords that may come before a parenthesis, and so look like function calls.
const KEYWORDS: &str = "all and any array as between by case cast coalesce decimal distinct else \
    except exists filter from greatest group having ilike in intersect join lateral least like \
    limit materialized not nullif offset on or over row select some then trim union using values \
    when where";

/// Functions that change nothing but the state of their connection.
const SESSION_FUNCTIONS: [&str; 2] = ["set_config", "pg_advisory_unlock_all"];

/// Operators that keywords such as `IN`, `LIKE` and `ORDER BY` stand for.
const IMPLIED_OPERATORS: [&str; 11] =
    ["=", "<>", "<", ">", "<=", ">=", "~~", "!~~", "~~*", "!~~*", "~"];

/// Catalogs that drivers read for their caches.
const LOOKUP_CATALOGS: &str = "pg_type pg_class pg_attribute pg_namespace pg_range pg_enum \
    pg_extension pg_index pg_constraint pg_proc pg_collation pg_settings pg_database \
    information_schema";

/// Functions that drivers call when they connect.
const CONSTANT_FUNCTIONS: &str = "version current_schema current_schemas current_database \
    current_setting pg_is_in_recovery to_regtype format_type cast set_config \
    pg_advisory_unlock_all";

/// Words whose value depends on the moment or on the connection.
const UNSTABLE_WORDS: &str = "now current_timestamp current_date current_time localtime \
    localtimestamp clock_timestamp statement_timestamp transaction_timestamp timeofday random \
    gen_random_uuid uuidv4 uuidv7 pg_sleep pg_locks pg_cursors pg_backend_pid age timestamp \
    timestamptz date time";

/// How much a text could change through the names that it uses, from least to most.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Risk {
    Harmless,
    /// It calls only harmless functions and [`SESSION_FUNCTIONS`].
    Session,
    /// It calls a name that the catalog did not have.
    Unknown,
    /// It calls a built-in function that may change something.
    BuiltIn,
    /// It may run code that a user added to the database.
    UserDefined,
}

/// The result of querying the catalog.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    harmless: HashSet<String>,
    built_in: HashSet<String>,
    user_defined: HashSet<String>,
    /// Functions that are not harmless and that the field syntax `a.f` can call as `f(a)`.
    field_functions: HashSet<String>,
    /// Relations and types that are not harmless.
    risky_objects: HashSet<String>,
    risky_operators: Vec<String>,
    has_risky_cast: bool,
    has_triggers: bool,
    tables: HashSet<String>,
    /// The settings that functions change.
    pub(crate) settings: BTreeSet<String>,
    /// Functions that change a setting whose name they compute, and their callers.
    setting_computers: HashSet<String>,
    /// Functions that run `LISTEN`, and their callers.
    listeners: HashSet<String>,
    /// Whether some function may change the schema or a setting.
    pub(crate) has_hidden_changes: bool,
    /// Relations that affect others through a rule, policy, trigger, child table or cascade.
    linked: HashSet<String>,
}

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

/// Whether a text contains one of these names. Also searches unparsed code, such as a `DO` block.
fn mentions(script: &Script, names: &HashSet<String>) -> bool {
    let code = if script.has_code() { script.text.to_lowercase() } else { String::new() };
    names.iter().any(|it| script.words.contains(it) || code.contains(&it.to_lowercase()))
}

impl Catalog {
    /// Queries the catalog for these names, or for all.
    pub(crate) async fn load(
        upstream: &mut Upstream,
        names: Option<BTreeSet<String>>,
    ) -> io::Result<Self> {
        let names = names.map(|it| array_literal(&it));
        if names.is_none() {
            upstream.put_internal(include_str!("effects.sql"), &[])?;
        }
        let values = [names.as_deref(), Some(HARMLESS), Some(NOT_HARMLESS)];
        let mut catalog = Self::default();
        for row in upstream.query(include_str!("catalog.sql"), &values).await? {
            let Ok([kind, name]) = <[String; 2]>::try_from(row) else { continue };
            match kind.as_str() {
                "h" => drop(catalog.harmless.insert(name)),
                "f" => drop(catalog.built_in.insert(name)),
                "u" => drop(catalog.user_defined.insert(name)),
                "a" => drop(catalog.field_functions.insert(name)),
                "r" => drop(catalog.risky_objects.insert(name)),
                "t" => drop(catalog.tables.insert(name)),
                "s" => drop(catalog.settings.insert(name)),
                "x" => drop(catalog.setting_computers.insert(name)),
                "e" => drop(catalog.listeners.insert(name)),
                "n" => catalog.has_hidden_changes = true,
                "g" => catalog.has_triggers = true,
                "l" => drop(catalog.linked.insert(name)),
                "o" => catalog.risky_operators.push(name),
                _ => catalog.has_risky_cast = true,
            }
        }
        Ok(catalog)
    }

    pub(crate) fn risk(&self, script: &Script) -> Risk {
        let reads = script.reads_tables();
        let is_used = |operator: &String| {
            script.operators.contains(operator)
                || reads && IMPLIED_OPERATORS.contains(&operator.as_str())
        };
        let is_risky_cast = self.has_risky_cast && script.words.len() > 1;
        if is_risky_cast
            || self.risky_operators.iter().any(is_used)
            || script.words.iter().any(|it| self.risky_objects.contains(it))
        {
            return Risk::UserDefined;
        }
        let fields = script.fields.iter().filter(|it| self.field_functions.contains(*it));
        let risks = script.calls.iter().chain(fields).map(|name| match name.as_str() {
            "" => Risk::UserDefined,
            name if self.user_defined.contains(name) => Risk::UserDefined,
            name if SESSION_FUNCTIONS.contains(&name) && !script.sets_unknown => Risk::Session,
            name if self.built_in.contains(name) => Risk::BuiltIn,
            name if self.harmless.contains(name) || self.tables.contains(name) => Risk::Harmless,
            name if is_in(KEYWORDS, name) => Risk::Harmless,
            _ => Risk::Unknown,
        });
        risks.max().unwrap_or(Risk::Harmless)
    }

    /// Whether a text may change a setting whose name the gate cannot know.
    pub(crate) fn computes_settings(&self, script: &Script) -> bool {
        script.sets_unknown || mentions(script, &self.setting_computers)
    }

    /// Whether a text calls a function that runs `LISTEN`.
    pub(crate) fn listens(&self, script: &Script) -> bool {
        !script.has(&["create", "alter", "drop"]) && mentions(script, &self.listeners)
    }

    /// Whether a text may run code, or use relations, that it does not name.
    fn reaches_further(&self, script: &Script) -> bool {
        script.has_form(&[SqlForm::Other, SqlForm::Ambiguous])
            || self.risk(script) == Risk::UserDefined
            || script.words.iter().any(|it| self.linked.contains(it))
    }

    /// Whether a text may fire a trigger, which can do anything to its connection.
    pub(crate) fn may_fire_trigger(&self, script: &Script) -> bool {
        self.has_triggers
            && script.has_form(&[SqlForm::Write, SqlForm::Copy])
            && self.reaches_further(script)
    }

    /// Whether a text's result may depend on a custom setting, or on the seed of `random()`.
    pub(crate) fn may_read_settings(&self, script: &Script) -> bool {
        script.has(&["current_setting", "show", "random", "random_normal"])
            || self.reaches_further(script)
    }

    /// Whether a read may see what a change wrote.
    pub(crate) fn may_overlap(&self, read: &Batch, change: &Batch) -> bool {
        let shares_table = |read: &Script| {
            let mut tables = read.words.iter().filter(|it| self.tables.contains(*it));
            tables.any(|table| change.any(|it| it.words.contains(table)))
        };
        read.any(Script::reads_tables)
            && (read.any(|it| shares_table(it) || self.reaches_further(it))
                || change.any(|it| self.reaches_further(it)))
    }

    /// Whether a query gives every instance the same result at any time: a ping, or a lookup for a
    /// driver's cache.
    pub(crate) fn is_lookup(&self, script: &Script) -> bool {
        let is_unstable = |it: &String| is_in(UNSTABLE_WORDS, it) || it.starts_with("pg_stat");
        if script.words.iter().any(is_unstable) {
            return false;
        }
        if !script.reads_tables() {
            return script.calls.iter().all(|it| is_in(CONSTANT_FUNCTIONS, it));
        }
        script.words.iter().any(|it| is_in(LOOKUP_CATALOGS, it))
            && !script.words.iter().any(|it| self.tables.contains(it))
    }
}
