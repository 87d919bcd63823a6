//! A tree of texts, in which each node knows where it was written.

use std::{collections::BTreeMap, fmt, path::Path, sync::Arc};

/// A line of a file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Place {
    /// The file, as the user has named it.
    pub file: Arc<Path>,
    /// It is 0 for the file as a whole.
    pub line: usize,
}

impl Place {
    pub(crate) fn of(file: &Path) -> Self {
        Self { file: file.into(), line: 0 }
    }

    pub(crate) fn at(&self, line: usize) -> Self {
        Self { file: Arc::clone(&self.file), line }
    }

    pub(crate) fn problem(&self, key: &str, reason: impl ToString) -> Problem {
        Problem { place: self.clone(), key: key.to_owned(), reason: reason.to_string() }
    }
}

/// What is wrong with a file. It quotes no value, because any may be a password.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Problem {
    /// Where it is.
    pub place: Place,
    /// The keys that lead there, as in `services.db.image`. It may be empty.
    pub key: String,
    /// The cause, and what to do.
    pub reason: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.place.file.display())?;
        if self.place.line > 0 {
            write!(out, ", line {}", self.place.line)?;
        }
        if !self.key.is_empty() {
            write!(out, ", {}", self.key.escape_debug())?;
        }
        write!(out, ": {}", self.reason)
    }
}

/// Returns the keys that lead to a child.
pub(crate) fn key_below(parent: &str, name: &str) -> String {
    if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") }
}

/// What a node holds.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    /// An unquoted `null` or `~`, or nothing.
    Null,
    /// Any other scalar, as it was written. So `1.10` and `no` stay what they are.
    Text(String),
    /// A sequence.
    List(Vec<Node>),
    /// A mapping. The order of its keys means nothing.
    Map(BTreeMap<String, Node>),
}

/// How a node treats the one that an earlier file has under its key.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Layering {
    Merge,
    /// The tag `!override`.
    Override,
    /// The tag `!reset`.
    Reset,
}

/// A value with its place. Below a mapping, that is the line of its key.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) place: Place,
    pub(crate) value: Value,
    pub(crate) layering: Layering,
    /// Whether it is a scalar without quotes or variables, to which Docker may give a type.
    pub(crate) is_plain: bool,
}

impl Node {
    pub(crate) fn new(place: Place, value: Value) -> Self {
        Self { place, value, layering: Layering::Merge, is_plain: false }
    }

    /// Returns a mapping with these children.
    pub(crate) fn map(place: &Place, children: impl IntoIterator<Item = (String, Self)>) -> Self {
        Self::new(place.clone(), Value::Map(children.into_iter().collect()))
    }

    /// Returns the child under a key, if this is a mapping that has it.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let Value::Map(children) = &self.value else { return None };
        children.get(key)
    }

    /// Returns its text, if it is a scalar.
    pub(crate) fn text(&self) -> Option<&str> {
        let Value::Text(text) = &self.value else { return None };
        Some(text)
    }

    /// Returns the children of a mapping.
    pub(crate) fn children(&self) -> impl Iterator<Item = (&String, &Self)> {
        let children = if let Value::Map(children) = &self.value { Some(children) } else { None };
        children.into_iter().flatten()
    }

    /// Returns all texts in a scalar or in nested lists.
    pub(crate) fn texts(&self) -> Vec<String> {
        match &self.value {
            Value::Text(text) => vec![text.clone()],
            Value::List(items) => items.iter().flat_map(Self::texts).collect(),
            Value::Null | Value::Map(_) => Vec::new(),
        }
    }

    /// Removes the child under a key.
    pub(crate) fn take(&mut self, key: &str) -> Option<Self> {
        let Value::Map(children) = &mut self.value else { return None };
        children.remove(key)
    }

    /// Returns the nodes to which these keys lead. `*` stands for each child or item.
    pub(crate) fn find_mut(&mut self, keys: &[&str]) -> Vec<&mut Self> {
        let [first, rest @ ..] = keys else { return vec![self] };
        let next = match (&mut self.value, *first) {
            (Value::List(items), "*") => Vec::from_iter(items),
            (Value::Map(children), "*") => Vec::from_iter(children.values_mut()),
            (Value::Map(children), key) => Vec::from_iter(children.get_mut(key)),
            _ => Vec::new(),
        };
        next.into_iter().flat_map(|node| node.find_mut(rest)).collect()
    }

    pub(crate) fn children_mut(&mut self) -> impl Iterator<Item = (&String, &mut Self)> {
        let children =
            if let Value::Map(children) = &mut self.value { Some(children) } else { None };
        children.into_iter().flatten()
    }
}
