//! Counts what a project's files, aliases, variables and `extends` expand to, against one limit.

use crate::tree::{Node, Place, Problem, Value};
use std::{fs::File, io::Read as _, ops::Add, path::Path};

const VALUES_MAX: usize = 100_000;
const BYTES_MAX: usize = 16 << 20;

/// The longest Compose file, or file of variables.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// What opening a file counts as.
const VALUES_PER_FILE: usize = 50;

const EXCEEDED: &str =
    "with all files, aliases and variables expanded, there are over 100,000 values or 16 MiB";

/// An amount of input. As a budget, it is all that was spent so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    pub(crate) values: usize,
    pub(crate) bytes: usize,
}

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { values: self.values + other.values, bytes: self.bytes + other.bytes }
    }
}

impl Size {
    pub(crate) fn of_text(text: &str) -> Self {
        Self { values: 1, bytes: text.len() }
    }

    pub(crate) fn of(node: &Node) -> Self {
        let own = Self::of_text(node.text().unwrap_or_default());
        match &node.value {
            Value::Null | Value::Text(_) => own,
            Value::List(items) => items.iter().map(Self::of).fold(own, Self::add),
            Value::Map(children) => {
                let sizes = children.iter().map(|(key, it)| Self::of_text(key) + Self::of(it));
                sizes.fold(own, Self::add)
            }
        }
    }
}

/// All input so far. Once that is too much, nothing more is read or copied.
#[derive(Debug, Default)]
pub(crate) struct Budget(Size);

impl Budget {
    pub(crate) fn spend(&mut self, size: Size) -> Result<(), &'static str> {
        self.0 = self.0 + size;
        if self.is_spent() { Err(EXCEEDED) } else { Ok(()) }
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.0.values > VALUES_MAX || self.0.bytes > BYTES_MAX
    }

    pub(crate) fn copy(&mut self, node: &Node) -> Result<Node, &'static str> {
        self.spend(Size::default())?;
        self.spend(Size::of(node)).map(|()| node.clone())
    }

    pub(crate) fn read(&mut self, path: &Path) -> Result<Vec<u8>, Problem> {
        let problem = |reason: &str| Place::of(path).problem("", reason);
        self.spend(Size { values: VALUES_PER_FILE, bytes: 0 }).map_err(problem)?;
        let mut bytes = Vec::new();
        let read =
            File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        if read.map_err(|error| problem(&error.to_string()))? as u64 > FILE_BYTES_MAX {
            return Err(problem(
                "it is longer than 1 MiB, and no packed file, unless a damaged one",
            ));
        }
        self.spend(Size { values: 0, bytes: bytes.len() }).map_err(problem).and(Ok(bytes))
    }
}
