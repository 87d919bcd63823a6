//! An operation of a session: what replicas vote on.

use super::wire::{Value, put_complete};
use bytes::{Bytes, BytesMut};
use quorate_types::Digest;
use sha2::{Digest as _, Sha256};
use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

/// Settings of a connection that differ from the database's own, by their names in lower case.
pub(crate) type Settings = BTreeMap<String, String>;

/// How much of a value is shown to people.
const SHOWN_MAX: usize = 80;

/// What an operation may do to the database.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Effect {
    /// It reads.
    Read,
    /// It may change rows.
    Write,
    /// It may change tables, so that prepared statements have to be made again.
    Schema,
    /// It keeps what the transaction did.
    Commit,
    /// It drops it.
    Rollback,
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    /// How the transaction begins, where this is its first operation; `None` for one that stands
    /// alone, and for later ones.
    pub(crate) begin: Option<String>,
    /// The settings under which it is executed.
    pub(crate) settings: Arc<Settings>,
    /// The statement, with names of savepoints replaced.
    pub(crate) sql: String,
    /// The types of its parameters, as far as the program says them.
    pub(crate) types: Vec<u32>,
    /// Their values.
    pub(crate) values: Vec<Value>,
    /// In which formats the columns are wanted; no part of the vote.
    pub(crate) formats: Vec<i16>,
    /// No part of the vote either, since it follows from the statement.
    pub(crate) effect: Effect,
}

impl Operation {
    /// One without values, such as the end of a transaction.
    pub(crate) fn plain(sql: &str, settings: &Arc<Settings>, effect: Effect) -> Self {
        Self {
            begin: None,
            settings: Arc::clone(settings),
            sql: sql.to_owned(),
            types: Vec::new(),
            values: Vec::new(),
            formats: Vec::new(),
            effect,
        }
    }

    /// Bytes that it takes in memory, nearly.
    pub(crate) fn size(&self) -> usize {
        let values = self.values.iter().map(|it| 40 + it.bytes.as_ref().map_or(0, Bytes::len));
        300 + self.sql.len() + values.sum::<usize>()
    }

    /// Equal for equal operations alone.
    pub(crate) fn digest(&self) -> Digest {
        let mut hash = Sha256::new_with_prefix("quorate-operation/1");
        let mut add = |part: &[u8]| {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        };
        add(self.begin.as_deref().unwrap_or_default().as_bytes());
        add(&(self.settings.len() as u64).to_be_bytes());
        for (name, value) in &*self.settings {
            add(name.as_bytes());
            add(value.as_bytes());
        }
        add(self.sql.as_bytes());
        add(&(self.types.len() as u64).to_be_bytes());
        for kind in &self.types {
            add(&kind.to_be_bytes());
        }
        for (at, value) in self.values.iter().enumerate() {
            match one_form(self.kind(at), value) {
                None => add(b"null"),
                Some((mark, text)) => add(&[&[mark], &*text].concat()),
            }
        }
        Digest(hash.finalize().into())
    }

    fn kind(&self, at: usize) -> u32 {
        self.types.get(at).copied().unwrap_or(0)
    }

    /// Its values for people and logs: text as it is, all else in hexadecimal.
    pub(crate) fn shown_values(&self) -> Vec<Option<String>> {
        let shown = |(at, value)| {
            let (mark, text) = one_form(self.kind(at), value)?;
            Some(match std::str::from_utf8(&text) {
                Ok(text) if mark == b't' => text.to_owned(),
                _ => text.iter().fold("\\x".to_owned(), |hex, byte| hex + &format!("{byte:02x}")),
            })
        };
        self.values.iter().enumerate().map(shown).collect()
    }

    /// What another replica asked for instead, in a few words.
    pub(crate) fn difference(&self, other: &Self) -> String {
        if let Some(difference) = settings_difference(&self.settings, &other.settings) {
            return difference;
        }
        if self.sql != other.sql {
            let (ours, theirs) = apart(&self.sql, &other.sql);
            return format!("the statement has `{theirs}` where others have `{ours}`");
        }
        let (ours, theirs) = (self.shown_values(), other.shown_values());
        match ours.iter().zip(&theirs).position(|(a, b)| a != b) {
            Some(at) => {
                let text = |value: &Option<String>| {
                    value
                        .as_deref()
                        .map_or("NULL".to_owned(), |it| format!("`{}`", short(it, SHOWN_MAX)))
                };
                let column = column(&self.sql, at).map(|it| format!(" ({it})")).unwrap_or_default();
                let (ours, theirs) = (text(&ours[at]), text(&theirs[at]));
                format!("parameter {}{column} is {theirs}, elsewhere {ours}", at + 1)
            }
            None => "the transaction begins, or parameters are typed, in another way".to_owned(),
        }
    }
}

/// The first setting that a replica has otherwise, in a few words.
pub(crate) fn settings_difference(agreed: &Settings, own: &Settings) -> Option<String> {
    let name = own.keys().chain(agreed.keys()).find(|it| own.get(*it) != agreed.get(*it))?;
    let shown = |settings: &Settings| {
        settings
            .get(name)
            .map_or("the default".to_owned(), |it| format!("`{}`", short(it, SHOWN_MAX)))
    };
    Some(format!("the setting {name} is {}, elsewhere {}", shown(own), shown(agreed)))
}

/// A value in the one form for its type, and whether that is text.
fn one_form(kind: u32, value: &Value) -> Option<(u8, Cow<'_, [u8]>)> {
    let bytes = value.bytes.as_ref()?;
    if value.format == 0 {
        return Some((b't', Cow::Borrowed(bytes)));
    }
    let number = || {
        let sign = bytes.first().map_or(0, |&first| if first & 0x80 == 0 { 0 } else { -1_i64 });
        bytes.iter().fold(sign, |sum, &byte| sum << 8 | i64::from(byte)).to_string()
    };
    let text = match (kind, bytes.len()) {
        (16, 1) => if bytes[0] == 0 { "f" } else { "t" }.to_owned(),
        (20, 8) | (21, 2) | (23, 4) => number(),
        // Texts are the same in both formats.
        (25 | 114 | 1042 | 1043, _) => return Some((b't', Cow::Borrowed(bytes))),
        _ => return Some((b'b', Cow::Borrowed(bytes))),
    };
    Some((b't', Cow::Owned(text.into_bytes())))
}

/// Where two texts differ: a piece of each from there.
fn apart<'a>(a: &'a str, b: &'a str) -> (&'a str, &'a str) {
    let same = a.char_indices().zip(b.chars()).find(|((_, a), b)| a != b);
    let at = same.map_or(a.len().min(b.len()), |((at, _), _)| at);
    // A little before it shows where that is.
    let from = a[..at].char_indices().rev().nth(15).map_or(0, |(at, _)| at);
    (short(&a[from..], SHOWN_MAX), short(&b[from..], SHOWN_MAX))
}

pub(crate) fn short(text: &str, chars_max: usize) -> &str {
    text.char_indices().nth(chars_max).map_or(text, |(at, _)| &text[..at])
}

/// The column that an `INSERT INTO t (a, b) VALUES ($1, $2)` gives a value to.
fn column(sql: &str, at: usize) -> Option<&str> {
    let (head, values) = sql.split_once('(')?.1.split_once(')')?;
    let parameter = format!("${}", at + 1);
    let position = values.split_once('(')?.1.split(')').next()?.split(',').position(|value| {
        let value = value.trim();
        value == parameter || value.starts_with(&format!("{parameter}:"))
    })?;
    head.split(',').nth(position).map(str::trim)
}

/// What came of an operation. Each replica gets it in the form in which it asked.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    /// The message that describes the columns, where there are any.
    pub(crate) columns: Option<Bytes>,
    /// The messages with the rows.
    pub(crate) rows: Bytes,
    /// The message that ends it: completion, or an error.
    pub(crate) end: Bytes,
    /// Notices and changed settings, to be sent first.
    pub(crate) notices: Bytes,
    /// How far it came.
    pub(crate) stage: Stage,
    /// How the transaction stands after it: `I`, `T` or `E`.
    pub(crate) status: u8,
}

/// Where an error came.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Stage {
    /// The statement was refused.
    Parse,
    /// Its values were.
    Bind,
    /// Its execution failed.
    Execute,
    /// Nowhere.
    Done,
}

impl Outcome {
    /// What a statement without rows gives.
    pub(crate) fn complete(tag: &str, status: u8) -> Self {
        let mut end = BytesMut::new();
        put_complete(&mut end, tag);
        let (end, stage) = (end.freeze(), Stage::Done);
        let (rows, notices) = (Bytes::new(), Bytes::new());
        Self { columns: None, rows, end, notices, stage, status }
    }

    /// A statement that failed.
    pub(crate) fn failed(error: Bytes, status: u8) -> Self {
        Self { end: error, stage: Stage::Parse, ..Self::complete("", status) }
    }

    /// Bytes that it takes in memory, nearly.
    pub(crate) fn size(&self) -> usize {
        let columns = self.columns.as_ref().map_or(0, Bytes::len);
        200 + columns + self.rows.len() + self.end.len() + self.notices.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(values: &[(i16, &'static [u8])]) -> Operation {
        let settings = Arc::default();
        let sql = "INSERT INTO orders (item, price) VALUES ($1, $2)";
        let value = |&(format, bytes)| Value { format, bytes: Some(Bytes::from_static(bytes)) };
        Operation {
            types: vec![25, 23],
            values: values.iter().map(value).collect(),
            ..Operation::plain(sql, &settings, Effect::Write)
        }
    }

    #[test]
    fn a_value_is_equal_in_all_its_formats() {
        let (text, binary) = (insert(&[(0, b"tea"), (0, b"-3")]), &[0xff, 0xff, 0xff, 0xfd]);
        assert_eq!(text.digest(), insert(&[(1, b"tea"), (1, binary)]).digest());
        assert_ne!(text.digest(), insert(&[(0, b"tea"), (0, b"3")]).digest());
        assert_ne!(text.digest(), insert(&[(0, b"te"), (0, b"a-3")]).digest());
    }

    #[test]
    fn a_difference_names_setting_statement_or_column() {
        let ours = insert(&[(0, b"tea"), (0, b"3")]);
        let told = ours.difference(&insert(&[(0, b"tea"), (0, b"4")]));
        assert_eq!(told, "parameter 2 (price) is `4`, elsewhere `3`");
        let mut other = ours.clone();
        other.sql = "INSERT INTO orders (item, cost) VALUES ($1, $2)".to_owned();
        assert!(ours.difference(&other).contains("cost"), "{}", ours.difference(&other));
        other.settings = Arc::new(Settings::from([("timezone".to_owned(), "CET".to_owned())]));
        assert_eq!(ours.difference(&other), "the setting timezone is `CET`, elsewhere the default");
    }
}
