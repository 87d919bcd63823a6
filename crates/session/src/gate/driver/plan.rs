//! Turns a driver's messages into a [`Batch`], without I/O.
//!
//! The gate stores prepared statements itself, since each driver prepares and closes them according
//! to its own cache. Drivers also choose their own names for savepoints, portals, cursors and
//! `PREPARE` statements, so the gate replaces those with aliases that are equal for all instances.

use super::format::parameter_types;
use crate::gate::{
    database::settings::Settings,
    sql::{Effect, Namespace, Script, SqlForm, truncate_name},
    vote::operation::{Action, Batch, Sql},
    wire::{PgMessage, Value, error},
};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

/// How many statements, and how many names, a connection may keep.
const ENTRIES_MAX: usize = 10_000;

/// How many bytes of statements it may keep.
const STATEMENT_BYTES_MAX: usize = 64 << 20;

const CLOSE_COMPLETE: Bytes = Bytes::from_static(b"3\0\0\0\x04");

/// A statement that the driver prepared.
#[derive(Clone, Debug, Default)]
pub(crate) struct PreparedStatement {
    pub(crate) script: Arc<Script>,
    pub(crate) types: Vec<u32>,
    /// Its parameters and columns, as PostgreSQL described them at the Parse.
    pub(crate) description: Option<Bytes>,
    /// The settings at the Parse, if its text has a quoted literal.
    pub(crate) literal_settings: Option<Arc<Settings>>,
}

/// A portal that the driver bound.
#[derive(Clone, Debug)]
pub(crate) struct Portal {
    pub(crate) script: Arc<Script>,
    /// The formats that this instance wants, and the row description from the batch as it ran.
    pub(crate) formats: Vec<i16>,
    pub(crate) columns: Option<Bytes>,
    /// Whether it was bound on a database connection that the driver no longer uses.
    pub(crate) is_lost: bool,
}

/// One message of the driver, and the reply that answers it.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    /// The reply's index. The step runs only if no earlier reply has an error.
    pub(crate) part: usize,
    pub(crate) kind: StepKind,
}

#[derive(Clone, Debug)]
pub(crate) enum StepKind {
    /// The reply is forwarded unchanged.
    Plain,
    Query,
    Parse(String, PreparedStatement),
    /// A Parse that the gate then refuses. The driver gets its reply only if that is an error.
    Hidden,
    Bind {
        portal: String,
        statement: String,
        bound: Portal,
    },
    Describe(String),
    Execute(String, Arc<Script>),
    ClosePortal(String),
    CloseStatement(String),
    /// A reply that the gate already knows.
    Cached(Bytes),
    /// An error of the gate, which replaces the error of [`Action::Fail`].
    Refusal(Bytes),
}

/// How an instance's text differs from the one with aliases, to correct the positions in errors.
#[derive(Clone, Debug, Default)]
pub(crate) struct TextEdits {
    /// The number of characters before the part that is voted on.
    pub(crate) lead: usize,
    /// Where each alias ends, and how much longer the instance's name is.
    pub(crate) shifts: Vec<(usize, isize)>,
}

/// A batch, and how to answer the driver from its outcome.
#[derive(Debug, Default)]
pub(crate) struct BatchPlan {
    pub(crate) batch: Batch,
    pub(crate) steps: Vec<Step>,
    /// For each reply: its action, and the edits of that action's text.
    pub(crate) parts: Vec<(usize, TextEdits)>,
    /// The statements and portals that the batch creates or closes (`None`), if it does not fail.
    statements: HashMap<String, Option<PreparedStatement>>,
    portals: HashMap<String, Option<Arc<Script>>>,
    /// The statement that the last action prepared or bound, and the first of its replies.
    last: Option<(String, usize)>,
    /// The portal that the last action bound.
    bound: Option<String>,
    pub(crate) is_refused: bool,
}

/// The statements, portals and other names of a driver's connection.
#[derive(Debug, Default)]
pub(crate) struct DriverNames {
    pub(crate) statements: HashMap<String, PreparedStatement>,
    pub(crate) portals: HashMap<String, Portal>,
    /// The alias for each of the instance's names, and whether it outlives its transaction.
    pub(crate) aliases: BTreeMap<(Namespace, String), (String, bool)>,
    /// The names for which `PREPARE` has succeeded. An alias exists before that.
    pub(crate) prepared_in_sql: BTreeSet<String>,
}

impl DriverNames {
    /// Returns a name's alias. If there is none and `create` is set, assigns the next number, which
    /// is the same for all instances. `Some(true)` makes the alias outlive the transaction.
    fn substitute(&mut self, space: Namespace, name: &str, create: Option<bool>) -> Option<String> {
        let key = (space, truncate_name(name).to_owned());
        if let Some((alias, outlives_transaction)) = self.aliases.get_mut(&key) {
            *outlives_transaction |= create == Some(true);
            return Some(alias.clone());
        }
        let outlives_transaction = create.filter(|_| self.aliases.len() < ENTRIES_MAX)?;
        let letter = ["s", "c", "p"][space as usize];
        let count = self.aliases.keys().filter(|it| it.0 == space).count();
        let names = (count..).map(|number| format!("quorate_{letter}{number}"));
        let alias = names
            .take(ENTRIES_MAX + 1)
            .find(|alias| !self.aliases.values().any(|it| it.0 == *alias))?;
        self.aliases.insert(key, (alias.clone(), outlives_transaction));
        Some(alias)
    }

    fn portal(&mut self, name: &str, create: Option<bool>) -> String {
        let alias = (!name.is_empty()).then(|| self.substitute(Namespace::Portal, name, create));
        alias.flatten().unwrap_or_else(|| name.to_owned())
    }

    /// Returns why the gate refuses a text. It cannot put aliases into an ambiguous one.
    fn refusal(&self, script: &Script) -> Option<&'static str> {
        const USES: &str = "savepoint release rollback declare fetch move close current prepare \
                            execute deallocate";
        let has_aliases = |space| {
            self.aliases.keys().any(|it| it.0 == space)
                || script.names.iter().any(|it| it.space == space)
        };
        let has_statements = || self.statements.keys().any(|it| !it.is_empty());
        if script.has(&["pg_cursors"]) && has_aliases(Namespace::Portal)
            || script.has(&["pg_prepared_statements"])
                && (has_aliases(Namespace::Statement) || has_statements())
        {
            return Some("pg_cursors and pg_prepared_statements: they would not show your names");
        }
        if script.refused.is_some() || !script.has_form(&[SqlForm::Ambiguous]) {
            return script.refused;
        }
        let text = script.text.to_lowercase();
        let has = |word: &str| {
            let is_in_word = |it: char| it.is_alphanumeric() || it == '_';
            text.match_indices(word).any(|(offset, _)| {
                !text[..offset].ends_with(is_in_word)
                    && !text[offset + word.len()..].starts_with(is_in_word)
            })
        };
        let mut starts = text.split([';', '\n', '\r', '/']).map(str::trim_start);
        if starts
            .any(|it| ["listen", "unlisten"].iter().any(|word| it.starts_with(word) && has(word)))
        {
            return Some("LISTEN in one text with U& or \\': send it separately");
        }
        let is_needed = script.has(&["declare", "savepoint"])
            || USES.split(' ').any(has) && self.aliases.keys().any(|it| has(&it.1.to_lowercase()));
        is_needed.then_some(
            "a savepoint, cursor or statement name in one text with U& or \\': send it separately",
        )
    }

    fn is_prepared_in_sql(&self, name: &str) -> bool {
        self.prepared_in_sql.contains(truncate_name(name))
            && self.aliases.contains_key(&(Namespace::Statement, truncate_name(name).to_owned()))
    }

    pub(crate) fn end_transaction(&mut self) {
        self.portals.clear();
        self.aliases.retain(|_, it| it.1);
    }
}

impl BatchPlan {
    pub(crate) fn push(&mut self, action: Action, edits: &TextEdits) -> usize {
        let first = self.parts.len();
        self.parts
            .extend(action.reply_end_tags().iter().map(|_| (self.batch.0.len(), edits.clone())));
        self.batch.0.push(action);
        (self.last, self.bound) = (None, None);
        first
    }

    fn step(&mut self, part: usize, kind: StepKind) {
        self.steps.push(Step { part, kind });
    }

    pub(crate) fn push_plain(&mut self, action: Action, kind: StepKind) {
        let part = self.push(action, &TextEdits::default());
        self.step(part, kind);
    }

    pub(crate) fn refuse(&mut self, code: &str, message: &str, hint: &str) {
        if !std::mem::replace(&mut self.is_refused, true) {
            self.push_plain(Action::Fail, StepKind::Refusal(error("ERROR", code, message, hint)));
        }
    }

    pub(crate) fn refuse_feature(&mut self, what: &str) {
        self.refuse("0A000", "the gate does not support this", &format!("it refuses {what}"));
    }

    /// Returns a prepared statement, as it is after the messages in this batch.
    pub(crate) fn statement(&self, names: &DriverNames, name: &str) -> Option<PreparedStatement> {
        let name = truncate_name(name);
        self.statements.get(name).cloned().unwrap_or_else(|| names.statements.get(name).cloned())
    }

    fn duplicate_statement(&mut self, name: &str) {
        self.refuse("42P05", &format!("prepared statement \"{name}\" already exists"), "");
    }

    /// Refuses `PREPARE` and `EXECUTE` of a name from Parse, which the database never saw.
    fn check_statement_names(&mut self, names: &DriverNames, script: &Script) {
        for it in script.names.iter().filter(|it| it.space == Namespace::Statement) {
            let is_removed = script.statements.iter().any(|statement| match &statement.effect {
                Effect::Deallocate(name) => name.as_ref().is_none_or(|name| *name == it.name),
                _ => false,
            });
            match self.statement(names, &it.name).filter(|_| !is_removed) {
                Some(_) if it.is_new => self.duplicate_statement(&it.name),
                Some(_) => self.refuse_feature("EXECUTE of a statement that the driver prepared"),
                None => {}
            }
        }
    }

    fn missing_statement(&mut self, names: &DriverNames, name: &str) {
        if names.is_prepared_in_sql(name) {
            return self.refuse_feature("a driver's use of a statement from PREPARE: use EXECUTE");
        }
        let message = match name {
            "" => "unnamed prepared statement does not exist".to_owned(),
            _ => format!("prepared statement \"{name}\" does not exist"),
        };
        self.refuse("26000", &message, "");
    }

    /// Returns the text with aliases. `runs` is false for a text that is only described.
    fn sql(
        &mut self,
        names: &mut DriverNames,
        prepared: &PreparedStatement,
        runs: bool,
    ) -> (Sql, TextEdits) {
        let script = &prepared.script;
        let lead = script.text[..script.core.start].chars().count();
        let (mut text, mut offset, mut edits) =
            (String::new(), 0, TextEdits { lead, shifts: Vec::new() });
        let mut chars = 0;
        for (number, name) in script.names.iter().enumerate() {
            // Only a cursor can exist without the gate's knowledge: a function may have opened it.
            let create = (name.is_new || name.space == Namespace::Savepoint)
                .then_some(name.outlives_transaction);
            let mut alias = names.substitute(name.space, &name.name, create);
            if alias.is_none() && name.space == Namespace::Statement {
                let unknown = alias.insert(format!("quorate_d{number}")).clone();
                let removes = Effect::Deallocate(Some(name.name.clone()));
                let is_removed = runs && script.statements.iter().any(|it| it.effect == removes);
                if is_removed && self.statement(names, &name.name).is_some() {
                    self.push(Action::Define(unknown), &TextEdits::default());
                }
            }
            let Some(alias) = alias else { continue };
            text.push_str(&script.text[offset..name.span.start]);
            text.push_str(&alias);
            chars += script.text[offset..name.span.start].chars().count() + alias.len();
            offset = name.span.end;
            let longer = script.text[name.span.clone()].chars().count().cast_signed();
            edits.shifts.push((chars, longer - alias.len().cast_signed()));
        }
        text.push_str(&script.text[offset..]);
        let core = script.core.start..text.len() - (script.text.len() - script.core.end);
        let (types, script) = (prepared.types.clone(), Arc::clone(script));
        let inferred = prepared.description.as_ref().and_then(parameter_types);
        (Sql { text, core, inferred: inferred.filter(|it| *it != types), types, script }, edits)
    }

    pub(crate) fn query(&mut self, names: &mut DriverNames, script: Script) {
        names.statements.remove("");
        if let Some(what) = names.refusal(&script) {
            self.refuse_feature(what);
        }
        self.check_statement_names(names, &script);
        if self.is_refused {
            return self.push_plain(Action::Sync, StepKind::Plain);
        }
        let prepared =
            PreparedStatement { script: Arc::new(script), ..PreparedStatement::default() };
        let (sql, edits) = self.sql(names, &prepared, true);
        let part = self.push(Action::Query(sql), &edits);
        self.step(part, StepKind::Query);
    }

    /// Adds a message of the extended protocol. Returns the text if the message executes one.
    pub(crate) fn add(
        &mut self,
        names: &mut DriverNames,
        message: PgMessage,
    ) -> Option<Arc<Script>> {
        match message {
            PgMessage::Sync => self.push_plain(Action::Sync, StepKind::Plain),
            _ if self.is_refused => {}
            PgMessage::Invalid { code, reason, .. } => self.refuse(code, reason, ""),
            PgMessage::Parse { name, sql, types } => self.parse(names, &name, &sql, types),
            PgMessage::Bind { portal, statement, values, formats } => {
                self.bind(names, &portal, &statement, values, formats);
            }
            PgMessage::Describe { kind: b'S', name } => self.describe(names, &name),
            PgMessage::Close { kind: b'S', name } => {
                let name = truncate_name(&name).to_owned();
                self.statements.insert(name.clone(), None);
                self.last.take_if(|it| it.0 == name);
                self.step(self.parts.len(), StepKind::CloseStatement(name));
                self.step(self.parts.len(), StepKind::Cached(CLOSE_COMPLETE));
            }
            PgMessage::Describe { name, .. } if self.bound.as_ref() == Some(&name) => {
                self.step(self.parts.len() - 1, StepKind::Describe(name));
            }
            PgMessage::Describe { name, .. } => {
                self.portal(names, &name)?;
                let portal = names.portal(&name, None);
                self.push_plain(Action::Describe(portal), StepKind::Describe(name));
            }
            PgMessage::Execute { portal: name, rows } => {
                let script = self.portal(names, &name)?;
                let (portal, executed) = (names.portal(&name, None), Arc::clone(&script));
                let kind = StepKind::Execute(name, Arc::clone(&script));
                self.push_plain(Action::Execute { portal, rows, script: executed }, kind);
                return Some(script);
            }
            PgMessage::Close { name, .. } => self.close_portal(names, name),
            _ => {}
        }
        None
    }

    /// Returns a portal's statement. A portal that SQL or a function opened counts as a cursor.
    fn portal(&mut self, names: &DriverNames, name: &str) -> Option<Arc<Script>> {
        let kept = names.portals.get(name).filter(|_| !self.portals.contains_key(name));
        if kept.is_some_and(|it| it.is_lost) {
            let message = "the portal ran without a vote, and cannot be continued";
            self.refuse("0A000", message, "give the portal a name, or read all of its rows");
            return None;
        }
        let script = kept.map(|it| Arc::clone(&it.script));
        let script = script.or_else(|| self.portals.get(name).cloned().flatten());
        if script.is_none() && name.is_empty() {
            self.refuse("34000", "portal \"\" does not exist", "");
            return None;
        }
        Some(script.unwrap_or_else(|| Arc::new(Script::parse("FETCH"))))
    }

    fn close_portal(&mut self, names: &mut DriverNames, name: String) {
        let is_bound = self.portals.insert(name.clone(), None).flatten().is_some();
        let alias = names.portal(&name, None);
        let is_open = names.portals.get(&name).is_some_and(|it| !it.is_lost);
        // An unnamed portal that ran to its end needs no Close: the next Bind replaces it.
        let has_run = matches!(self.batch.0.last(), Some(Action::Execute { rows: 0, .. }));
        let is_complete = name.is_empty() && has_run && self.batch.is_self_contained();
        self.step(self.parts.len(), StepKind::ClosePortal(name.clone()));
        match !is_complete && (is_bound || is_open || alias != name) {
            true => self.push_plain(Action::Close(alias), StepKind::Plain),
            false => self.step(self.parts.len(), StepKind::Cached(CLOSE_COMPLETE)),
        }
    }

    fn parse(&mut self, names: &mut DriverNames, name: &str, text: &str, types: Vec<u32>) {
        let script = Arc::new(Script::parse(text));
        if let Some(what) = names.refusal(&script) {
            return self.refuse_feature(what);
        }
        let is_full = names.statements.len() + self.statements.len() >= ENTRIES_MAX
            || text.len() > STATEMENT_BYTES_MAX / ENTRIES_MAX
                && names.statements.values().map(|it| it.script.text.len()).sum::<usize>()
                    > STATEMENT_BYTES_MAX;
        if is_full && !name.is_empty() {
            let message = "the connection has too many prepared statements";
            return self.refuse("54000", message, "close statements that are no longer used");
        }
        let prepared = PreparedStatement { script, types, ..PreparedStatement::default() };
        let (sql, edits) = self.sql(names, &prepared, false);
        if name.is_empty() {
            self.step(self.parts.len(), StepKind::CloseStatement(String::new()));
        }
        let part = self.push(Action::Prepare(sql), &edits);
        if !name.is_empty()
            && (self.statement(names, name).is_some() || names.is_prepared_in_sql(name))
        {
            self.step(part, StepKind::Hidden);
            return self.duplicate_statement(name);
        }
        let name = truncate_name(name).to_owned();
        self.statements.insert(name.clone(), Some(prepared.clone()));
        self.step(part, StepKind::Parse(name.clone(), prepared));
        self.last = Some((name, part));
    }

    fn describe(&mut self, names: &mut DriverNames, name: &str) {
        if let Some((_, part)) = self.last.as_ref().filter(|it| it.0 == name) {
            return self.step(part + 1, StepKind::Plain);
        }
        let Some(prepared) = self.statement(names, name) else {
            return self.missing_statement(names, name);
        };
        // PostgreSQL describes a statement without columns even in a failed transaction.
        let has_no_columns = |it: &Bytes| it.ends_with(b"n\0\0\0\x04");
        if let Some(known) = prepared.description.clone().filter(has_no_columns) {
            return self.step(self.parts.len(), StepKind::Cached(known));
        }
        let (sql, edits) = self.sql(names, &prepared, false);
        let part = self.push(Action::Prepare(sql), &edits);
        self.step(part + 1, StepKind::Plain);
        self.last = Some((name.to_owned(), part));
    }

    fn bind(
        &mut self,
        names: &mut DriverNames,
        name: &str,
        statement: &str,
        values: Vec<Value>,
        formats: Vec<i16>,
    ) {
        let Some(prepared) = self.statement(names, statement) else {
            return self.missing_statement(names, statement);
        };
        if names.portals.len() + self.portals.len() >= ENTRIES_MAX {
            return self.refuse("54000", "the connection has too many portals", "");
        }
        if let Some(what) = names.refusal(&prepared.script) {
            return self.refuse_feature(what);
        }
        self.check_statement_names(names, &prepared.script);
        if self.is_refused {
            return;
        }
        let (sql, edits) = self.sql(names, &prepared, true);
        // Drop the Prepare, so that the batch is the same as if the statement had been cached.
        if self.bound.is_none()
            && let Some((_, part)) = self.last.take_if(|it| it.0 == statement)
        {
            self.batch.0.pop();
            self.parts.truncate(part);
        }
        let (script, portal) = (prepared.script, names.portal(name, Some(false)));
        self.portals.insert(name.to_owned(), Some(Arc::clone(&script)));
        let bound = Portal { script, formats: formats.clone(), columns: None, is_lost: false };
        let part = self.push(Action::Bind { portal, sql, values, formats }, &edits);
        let (portal, statement) = (name.to_owned(), statement.to_owned());
        (self.last, self.bound) = (Some((statement.clone(), part)), Some(portal.clone()));
        self.step(part + 2, StepKind::Bind { portal, statement, bound });
    }
}

/// Whether the batch has to end after this statement: it removes names that the next messages may
/// use, or it is a `BEGIN`, which belongs to the prelude.
pub(crate) fn ends_batch(script: &Script) -> bool {
    script.has_form(&[SqlForm::Begin])
        || script.statements.iter().any(|it| {
            matches!(it.effect, Effect::Deallocate(_) | Effect::DiscardAll | Effect::Close(_))
        })
}
