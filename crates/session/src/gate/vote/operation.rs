//! Operations, on which instances vote, and their outcomes.
//!
//! A [`Batch`] does not depend on what the driver has cached. It holds each statement's text, even
//! if the driver prepared it earlier, and the gate's aliases instead of the driver's names.

use crate::gate::{
    database::{settings::Settings, state::ConnectionState},
    sql::{Script, SqlForm, lexer::without_dollar_tags},
    wire::{Value, put, put_ready, put_text},
};
use crate::hash_part;
use bytes::{Bytes, BytesMut};
use quorate_types::Digest;
use sha2::{Digest as _, Sha256};
use std::{borrow::Cow, ops::Range, sync::Arc};

/// How many characters of a value an error message shows.
pub(crate) const DISPLAY_CHARS_MAX: usize = 80;

/// A statement and its values, as stored in the audit log.
pub(crate) type LoggedStatement = (String, Vec<Option<String>>);

/// A text in the form that is sent to PostgreSQL.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sql {
    pub(crate) text: String,
    /// The part that is voted on: the comments around it may differ between instances.
    pub(crate) core: Range<usize>,
    pub(crate) types: Vec<u32>,
    /// The parameter types that PostgreSQL inferred at the Parse. They hold even after a migration.
    pub(crate) inferred: Option<Vec<u32>>,
    pub(crate) script: Arc<Script>,
}

impl Sql {
    pub(crate) fn core(&self) -> &str {
        &self.text[self.core.clone()]
    }
}

/// One step of a batch. Each has a fixed number of replies: see [`Action::reply_end_tags`].
#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// A Query of the simple protocol.
    Query(Sql),
    /// Parse and Describe.
    Prepare(Sql),
    /// Parse, Describe, Bind, and Describe of the portal. The vote does not cover the formats.
    Bind { portal: String, sql: Sql, values: Vec<Value>, formats: Vec<i16> },
    /// Describes a portal.
    Describe(String),
    /// Fetches at most `rows` rows from a portal; 0 means all.
    Execute { portal: String, rows: i32, script: Arc<Script> },
    /// Closes a portal.
    Close(String),
    /// Prepares an empty statement for `DEALLOCATE` to remove: only the gate has the driver's one.
    Define(String),
    /// Provokes an error in PostgreSQL, so that a refusal by the gate also fails the transaction.
    Fail,
    /// Ends a group of messages.
    Sync,
    /// Data for `COPY`. The last chunk has the CopyDone or CopyFail message.
    Copy { data: Bytes, end: Option<Bytes> },
}

impl Action {
    /// Returns, for each of its replies, the message tags that can end that reply.
    pub(crate) fn reply_end_tags(&self) -> &'static [&'static [u8]] {
        match self {
            Self::Query(_) => &[b"ZG"],
            Self::Prepare(_) => &[b"1", b"Tn"],
            Self::Bind { .. } => &[b"1", b"Tn", b"2", b"Tn"],
            Self::Describe(_) => &[b"Tn"],
            Self::Execute { .. } => &[b"CIsG"],
            Self::Close(_) => &[b"3"],
            Self::Define(_) => &[b"3", b"1"],
            Self::Fail => &[b"1"],
            Self::Sync => &[b"Z"],
            Self::Copy { end: None, .. } => &[],
            Self::Copy { .. } => &[b"C"],
        }
    }

    pub(crate) fn sql(&self) -> Option<&Sql> {
        match self {
            Self::Query(sql) | Self::Prepare(sql) | Self::Bind { sql, .. } => Some(sql),
            _ => None,
        }
    }

    fn hash(&self, add: &mut impl FnMut(&[u8])) {
        if let Some(sql) = self.sql() {
            add(without_dollar_tags(sql.core()).as_bytes());
            add(&sql.types.iter().flat_map(|it| it.to_be_bytes()).collect::<Vec<_>>());
        }
        let (kind, name): (&[u8], &str) = match self {
            Self::Query(_) => (b"query", ""),
            Self::Prepare(_) => (b"prepare", ""),
            Self::Bind { portal, .. } => (b"bind", portal),
            Self::Describe(portal) => (b"describe", portal),
            Self::Execute { portal, .. } => (b"execute", portal),
            Self::Close(portal) => (b"close", portal),
            Self::Define(name) => (b"define", name),
            Self::Fail => (b"fail", ""),
            Self::Sync => (b"sync", ""),
            Self::Copy { .. } => (b"copy", ""),
        };
        add(kind);
        add(name.as_bytes());
        match self {
            Self::Bind { sql, values, .. } => {
                for (index, value) in values.iter().enumerate() {
                    let (format_tag, text) =
                        canonical_value(&sql.types, index, value).unwrap_or_default();
                    add(&[format_tag]);
                    add(&text);
                }
            }
            Self::Execute { rows, .. } => add(&rows.to_be_bytes()),
            Self::Copy { data, end } => {
                add(data);
                add(end.as_deref().unwrap_or_default());
            }
            _ => {}
        }
    }

    /// Drops the formats, comments and inferred types that differ in another voter's equal action.
    /// The vote does not cover them, and no single instance may choose them.
    fn merge(&mut self, other: &Self) {
        if let (Self::Bind { formats, .. }, Self::Bind { formats: theirs, .. }) =
            (&mut *self, other)
            && formats != theirs
        {
            formats.clear();
        }
        if let Self::Query(sql) | Self::Prepare(sql) | Self::Bind { sql, .. } = self
            && let Some(theirs) = other.sql()
        {
            sql.inferred.take_if(|it| Some(&*it) != theirs.inferred.as_ref());
            if sql.text != theirs.text {
                sql.text = sql.core().to_owned();
                sql.core = 0..sql.text.len();
            }
        }
    }
}

/// Messages that run together.
#[derive(Clone, Debug, Default)]
pub(crate) struct Batch(pub(crate) Vec<Action>);

impl Batch {
    pub(crate) fn query(text: &str) -> Self {
        let script = Arc::new(Script::parse(text));
        let (text, core) = (text.to_owned(), script.core.clone());
        Self(vec![Action::Query(Sql { text, core, types: Vec::new(), inferred: None, script })])
    }

    /// Returns the texts that it binds or runs, with their values.
    pub(crate) fn bound(&self) -> impl Iterator<Item = (&Script, &[Value])> {
        self.0.iter().filter_map(|action| match action {
            Action::Query(sql) => Some((&*sql.script, &[][..])),
            Action::Bind { sql, values, .. } => Some((&*sql.script, &values[..])),
            Action::Execute { script, .. } => Some((&**script, &[][..])),
            _ => None,
        })
    }

    pub(crate) fn any(&self, predicate: impl Fn(&Script) -> bool) -> bool {
        self.bound().any(|(script, _)| predicate(script))
    }

    pub(crate) fn has_form(&self, forms: &[SqlForm]) -> bool {
        self.any(|script| script.has_form(forms))
    }

    /// Returns the forms of the statements that it runs, in order.
    pub(crate) fn forms(&self) -> Vec<SqlForm> {
        let scripts = self.0.iter().filter_map(|action| match action {
            Action::Query(Sql { script, .. }) | Action::Execute { script, .. } => Some(script),
            _ => None,
        });
        scripts.flat_map(|it| &it.statements).map(|it| it.form).collect()
    }

    /// Whether PostgreSQL ends its reply with ReadyForQuery, unless a `COPY` begins.
    pub(crate) fn is_synced(&self) -> bool {
        matches!(self.0.last(), Some(Action::Sync | Action::Query(_)))
    }

    /// Whether PostgreSQL takes the transaction's snapshot to parse or run it.
    pub(crate) fn takes_snapshot(&self) -> bool {
        let mut scripts = self.0.iter().filter_map(Action::sql).map(|it| &it.script);
        scripts.any(|it| it.has_form(&[SqlForm::Query, SqlForm::Write]) || it.has(&["declare"]))
    }

    pub(crate) fn only_prepares(&self) -> bool {
        matches!(self.0.first(), Some(Action::Prepare(_)))
            && self.0.iter().all(|it| matches!(it, Action::Prepare(_) | Action::Sync))
    }

    /// Whether it executes each portal that it binds, and uses no named portal and no earlier one.
    pub(crate) fn is_self_contained(&self) -> bool {
        let mut is_bound = false;
        for action in &self.0 {
            match action {
                Action::Bind { portal, .. } if portal.is_empty() && !is_bound => is_bound = true,
                Action::Execute { portal, .. } if portal.is_empty() && is_bound => is_bound = false,
                Action::Query(_) | Action::Prepare(_) | Action::Define(_) => {}
                Action::Fail | Action::Sync => {}
                _ => return false,
            }
        }
        !is_bound
    }

    /// Returns its only statement, if that has no parameters and runs to its end. Drivers send such
    /// a statement as a Query until they have prepared it, so both ways are the same operation.
    pub(crate) fn single_statement(&self) -> Option<&Sql> {
        let sql = match &self.0[..] {
            [Action::Query(sql)] => sql,
            [Action::Bind { sql, values, .. }, Action::Execute { rows: 0, .. }, Action::Sync]
                if values.is_empty() && sql.types.is_empty() && self.is_self_contained() =>
            {
                sql
            }
            _ => return None,
        };
        let is_one = sql.script.statements.len() == 1;
        (is_one && !sql.script.has_form(&[SqlForm::Copy, SqlForm::Ambiguous])).then_some(sql)
    }

    pub(crate) fn digest(&self) -> Digest {
        let mut hash = Sha256::new_with_prefix("quorate-operation/2");
        if let Some(sql) = self.single_statement() {
            hash_part(&mut hash, without_dollar_tags(sql.core()).as_bytes());
            return Digest(hash.finalize().into());
        }
        for action in &self.0 {
            action.hash(&mut |part| hash_part(&mut hash, part));
            hash.update(u64::MAX.to_be_bytes());
        }
        Digest(hash.finalize().into())
    }

    /// Whether a batch with the same digest also has the same comments, formats and inferred types.
    pub(crate) fn is_identical(&self, other: &Self) -> bool {
        self.0.len() == other.0.len()
            && self.0.iter().zip(&other.0).all(|pair| {
                let has_formats = match pair {
                    (Action::Bind { formats: a, .. }, Action::Bind { formats: b, .. }) => a == b,
                    _ => true,
                };
                let [ours, theirs] =
                    [pair.0, pair.1].map(|it| it.sql().map(|it| (&it.text, &it.inferred)));
                has_formats && ours == theirs
            })
    }

    pub(crate) fn logged(&self) -> Vec<LoggedStatement> {
        let logged = self.0.iter().filter_map(|action| match action {
            Action::Query(sql) => Some((sql.text.clone(), Vec::new())),
            Action::Bind { sql, values, .. } => {
                Some((sql.text.clone(), display_values(&sql.types, values)))
            }
            Action::Copy { data, .. } => Some(logged_chunk(data)),
            _ => None,
        });
        logged.collect()
    }

    /// Returns its first statement, for logs and error messages.
    pub(crate) fn first_statement(&self) -> &str {
        self.0.iter().find_map(Action::sql).map_or("a message without a statement", Sql::core)
    }

    pub(crate) fn size(&self) -> usize {
        let size = |action: &Action| match action {
            Action::Bind { values, .. } => {
                values.iter().map(|it| 40 + it.bytes.as_ref().map_or(0, Bytes::len)).sum()
            }
            Action::Copy { data, .. } => data.len(),
            _ => 0,
        };
        self.0.iter().map(|it| 200 + size(it) + it.sql().map_or(0, |it| 3 * it.text.len())).sum()
    }

    /// Describes briefly how `other` differs. The audit log stores this text.
    fn difference(&self, other: &Self) -> String {
        let (ours, theirs) = (self.logged(), other.logged());
        for ((sql, values), (other_sql, other_values)) in ours.iter().zip(&theirs) {
            let (script, other_script) = (Script::parse(sql), Script::parse(other_sql));
            let (sql, other_sql) = (&sql[script.core], &other_sql[other_script.core]);
            if sql != other_sql {
                let (ours, theirs) = differing_excerpts(sql, other_sql);
                return format!("the statement has `{theirs}` where others have `{ours}`");
            }
            if let Some(index) = values.iter().zip(other_values).position(|(a, b)| a != b) {
                let text = |value: &Option<String>| match value {
                    Some(value) => format!("`{}`", truncate_chars(value, DISPLAY_CHARS_MAX)),
                    None => "NULL".to_owned(),
                };
                let column =
                    column_name(sql, index).map(|it| format!(" ({it})")).unwrap_or_default();
                let (ours, theirs) = (text(&values[index]), text(&other_values[index]));
                return format!("parameter {}{column} is {theirs}, elsewhere {ours}", index + 1);
            }
        }
        "the statements come in other messages, with other types or on another connection".into()
    }
}

fn merge(batch: &mut Arc<Batch>, other: &Batch) {
    if let (Some(sql), Some(theirs)) = (batch.single_statement(), other.single_statement())
        && batch.0.len() != other.0.len()
    {
        let mut query = Action::Query(sql.clone());
        query.merge(&Action::Query(theirs.clone()));
        *batch = Arc::new(Batch(vec![query]));
    } else if !batch.is_identical(other) {
        let pairs = Arc::make_mut(batch).0.iter_mut().zip(&other.0);
        pairs.for_each(|(ours, theirs)| ours.merge(theirs));
    }
}

/// A batch and its context: the settings, prelude and connection with which a transaction begins.
#[derive(Clone, Debug, Default)]
pub(crate) struct Operation {
    pub(crate) batch: Arc<Batch>,
    pub(crate) settings: Arc<Settings>,
    /// The batches of the transaction before its first vote, such as `BEGIN` and `SET LOCAL`.
    pub(crate) prelude: Vec<Arc<Batch>>,
    /// Whether the prelude starts with a `BEGIN` that keeps the default modes. A driver writes that
    /// in several ways, depending on what its pooled connection did before.
    pub(crate) has_default_begin: bool,
    /// The transaction's status after the prelude.
    pub(crate) status: u8,
    /// The id of the owned connection that the driver's connection used last.
    pub(crate) owned_id: Option<u64>,
    /// Whether the operation needs that connection's state. If so, the vote also covers its id.
    pub(crate) is_pinned: bool,
    /// Whether it is a read, which an instance with a warm cache may leave out.
    pub(crate) is_read: bool,
    /// Whether its transaction may keep one snapshot.
    pub(crate) is_isolated: bool,
}

impl Operation {
    /// Creates an operation without a context.
    pub(crate) fn of(batch: &Arc<Batch>) -> Self {
        Self { batch: Arc::clone(batch), ..Self::default() }
    }

    /// Returns a digest that is equal for transactions that begin in the same way.
    pub(crate) fn context(&self) -> Digest {
        let mut hash = Sha256::new_with_prefix("quorate-context/1");
        self.settings.voted().for_each(|part| hash_part(&mut hash, part.as_bytes()));
        hash.update(self.owned_id.filter(|_| self.is_pinned).unwrap_or(u64::MAX).to_be_bytes());
        self.voted_prelude().for_each(|(digest, _)| hash.update(digest.0));
        Digest(hash.finalize().into())
    }

    /// Returns the batches of the prelude, each with the digest that the vote covers.
    fn voted_prelude(&self) -> impl Iterator<Item = (Digest, &Batch)> {
        self.prelude.iter().enumerate().map(|(index, batch)| {
            let is_default_begin = index == 0 && self.has_default_begin;
            (if is_default_begin { Digest::ZERO } else { batch.digest() }, &**batch)
        })
    }

    /// Keeps only the details that another voter's equal operation has too.
    pub(crate) fn merge(&mut self, other: &Self) {
        merge(&mut self.batch, &other.batch);
        self.prelude.iter_mut().zip(&other.prelude).for_each(|(ours, theirs)| merge(ours, theirs));
        if self.settings != other.settings {
            Arc::make_mut(&mut self.settings).merge(&other.settings);
        }
        self.owned_id = self.owned_id.filter(|_| self.owned_id == other.owned_id);
        self.is_read &= other.is_read;
        self.is_isolated |= other.is_isolated;
    }

    /// Describes briefly how `other` differs. The audit log stores this text.
    pub(crate) fn difference(&self, other: &Self) -> String {
        if let Some(difference) = self.settings.difference(&other.settings) {
            return difference;
        }
        let mut batches = self.voted_prelude().zip(other.voted_prelude());
        match batches.find(|(ours, theirs)| ours.0 != theirs.0) {
            Some((ours, theirs)) => ours.1.difference(theirs.1),
            None => self.batch.difference(&other.batch),
        }
    }
}

/// Formats values for logs and error messages: text unchanged, anything else in hexadecimal.
pub(crate) fn display_values(types: &[u32], values: &[Value]) -> Vec<Option<String>> {
    let display = |(index, value)| {
        let (format_tag, text) = canonical_value(types, index, value)?;
        Some(match std::str::from_utf8(&text) {
            Ok(text) if format_tag == b't' => text.to_owned(),
            _ => format!("\\x{}", crate::auth::hex(&text)),
        })
    };
    values.iter().enumerate().map(display).collect()
}

/// Returns a chunk of `COPY` data in the form that is logged and signed.
pub(crate) fn logged_chunk(data: &Bytes) -> LoggedStatement {
    ("COPY data".to_owned(), display_values(&[], &[Value { format: 0, bytes: Some(data.clone()) }]))
}

/// Returns a value in the canonical form for its type, with `t` for text or `b` for binary.
fn canonical_value<'a>(
    types: &[u32],
    index: usize,
    value: &'a Value,
) -> Option<(u8, Cow<'a, [u8]>)> {
    let bytes = value.bytes.as_ref()?;
    if value.format == 0 {
        return Some((b't', Cow::Borrowed(bytes)));
    }
    let number = || {
        let sign = bytes.first().map_or(0, |&first| if first & 0x80 == 0 { 0 } else { -1_i64 });
        bytes.iter().fold(sign, |sum, &byte| sum << 8 | i64::from(byte)).to_string()
    };
    let text = match (types.get(index).copied().unwrap_or(0), bytes.len()) {
        (16, 1) => if bytes[0] == 0 { "f" } else { "t" }.to_owned(),
        (20, 8) | (21, 2) | (23, 4) => number(),
        // Texts are the same in both formats.
        (25 | 114 | 1042 | 1043, _) => return Some((b't', Cow::Borrowed(bytes))),
        _ => return Some((b'b', Cow::Borrowed(bytes))),
    };
    Some((b't', Cow::Owned(text.into_bytes())))
}

/// Returns an excerpt of each text, starting shortly before their first difference.
fn differing_excerpts<'a>(a: &'a str, b: &'a str) -> (&'a str, &'a str) {
    let same = a.char_indices().zip(b.chars()).find(|((_, a), b)| a != b);
    let index = same.map_or(a.len().min(b.len()), |((index, _), _)| index);
    let from = a[..index].char_indices().rev().nth(15).map_or(0, |(index, _)| index);
    (truncate_chars(&a[from..], DISPLAY_CHARS_MAX), truncate_chars(&b[from..], DISPLAY_CHARS_MAX))
}

pub(crate) fn truncate_chars(text: &str, chars_max: usize) -> &str {
    text.char_indices().nth(chars_max).map_or(text, |(index, _)| &text[..index])
}

/// Returns the column that a parameter fills in `INSERT INTO t (a, b) VALUES ($1, $2)`.
fn column_name(sql: &str, index: usize) -> Option<&str> {
    let (head, values) = sql.split_once('(')?.1.split_once(')')?;
    let parameter = format!("${}", index + 1);
    let position = values.split_once('(')?.1.split(')').next()?.split(',').position(|value| {
        let value = value.trim();
        value == parameter || value.starts_with(&format!("{parameter}:"))
    })?;
    head.split(',').nth(position).map(str::trim)
}

/// A connection's phase in the protocol.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Phase {
    /// PostgreSQL sent ReadyForQuery.
    #[default]
    Ready,
    /// PostgreSQL waits for Sync, and keeps a transaction open until then.
    Unsynced,
    /// PostgreSQL waits for `COPY` data. `is_simple` means that a Query began it, not an Execute.
    Copying { is_simple: bool },
}

/// PostgreSQL's replies to a batch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    /// The batch as it ran.
    pub(crate) batch: Arc<Batch>,
    /// The messages of each reply; empty for those that an error skipped.
    pub(crate) parts: Vec<Bytes>,
    /// The index of the first reply with an error.
    pub(crate) failed: Option<usize>,
    /// The last transaction status that PostgreSQL reported: `I`, `T` or `E`.
    pub(crate) status: u8,
    pub(crate) phase: Phase,
    /// The id of the owned connection on which the batch ran.
    pub(crate) owned_id: Option<u64>,
    /// The connection's state afterwards, if that may have changed.
    pub(crate) state: Option<ConnectionState>,
}

impl Outcome {
    /// Builds the outcome of a batch that the gate answers itself.
    pub(crate) fn local(batch: &Arc<Batch>, parts: Vec<Bytes>, status: u8, phase: Phase) -> Self {
        Self { batch: Arc::clone(batch), parts, status, phase, ..Self::default() }
    }

    /// Builds the reply to a Query that ends its transaction with this tag.
    pub(crate) fn completed(batch: &Arc<Batch>, tag: &str) -> Self {
        let mut part = BytesMut::new();
        put(&mut part, b'C', |out| put_text(out, tag));
        put_ready(&mut part, b'I');
        Self::local(batch, vec![part.freeze()], b'I', Phase::Ready)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.status == b'I' && self.phase == Phase::Ready
    }

    pub(crate) fn size(&self) -> usize {
        self.parts.iter().map(|it| 32 + it.len()).sum::<usize>() + 200
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(values: &[(i16, &'static [u8])]) -> Batch {
        let query = Batch::query("INSERT INTO orders (item, price) VALUES ($1, $2)");
        let sql = Sql { types: vec![25, 23], ..query.0[0].sql().unwrap().clone() };
        let value = |&(format, bytes)| Value { format, bytes: Some(Bytes::from_static(bytes)) };
        let values = values.iter().map(value).collect();
        Batch(vec![Action::Bind { portal: String::new(), sql, values, formats: Vec::new() }])
    }

    #[test]
    fn a_value_is_equal_in_all_its_formats() {
        let (text, binary) = (insert(&[(0, b"tea"), (0, b"-3")]), &[0xff, 0xff, 0xff, 0xfd]);
        assert_eq!(text.digest(), insert(&[(1, b"tea"), (1, binary)]).digest());
        assert_ne!(text.digest(), insert(&[(0, b"tea"), (0, b"3")]).digest());
        assert_ne!(text.digest(), insert(&[(0, b"te"), (0, b"a-3")]).digest());
    }

    #[test]
    fn a_difference_names_the_column() {
        let difference =
            insert(&[(0, b"tea"), (0, b"3")]).difference(&insert(&[(0, b"tea"), (0, b"4")]));
        assert_eq!(difference, "parameter 2 (price) is `4`, elsewhere `3`");
    }
}
