//! Knows the variables that a Compose file can use, and which of them it has.

use crate::{
    budget::{Budget, Size},
    env_file,
    interpolation::{Lookup, interpolate},
    item::PROBLEMS_MAX,
    tree::{Node, Place, Problem, Value, key_below},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::Path,
};

/// Docker always sets this variable, if need be from the folder's name.
pub(crate) const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

pub(crate) type Values = BTreeMap<String, String>;

/// The shell's variables, which win, and those of `.env`.
#[derive(Default)]
pub(crate) struct Variables {
    shell: Values,
    /// Those of the project's `.env` come first, and then those of each included file's.
    pub(crate) of_files: Vec<Values>,
    pub(crate) budget: Budget,
    /// The names that were taken from the shell. Their values enter the version.
    pub(crate) taken_from_shell: BTreeSet<String>,
    /// The names that were used without being set.
    pub(crate) unset: BTreeSet<String>,
    /// Whether [`PROJECT_NAME`] was asked for, although the project has no name.
    pub(crate) lacks_name: bool,
}

/// Shows no value.
impl fmt::Debug for Variables {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Variables").finish_non_exhaustive()
    }
}

/// The variables for one line of a file. Those of the project win, and then a service's own.
pub(crate) struct Scope<'a> {
    pub(crate) variables: &'a mut Variables,
    own: &'a Values,
    /// Those of the earlier lines and files.
    pub(crate) read: &'a mut Values,
}

impl Variables {
    pub(crate) fn new(shell: Values) -> Self {
        Self { shell, ..Self::default() }
    }

    /// Adds a file of variables to those that were `read` before. It can use a service's `own`.
    pub(crate) fn read_file(
        &mut self,
        (path, is_raw): (&Path, bool),
        own: &Values,
        read: &mut Values,
    ) -> Result<(), Problem> {
        let bytes = self.budget.read(path)?;
        let parsed = env_file::parse(&bytes, is_raw, &mut Scope { variables: self, own, read });
        parsed.map_err(|reason| Place::of(path).problem("", reason))
    }

    pub(crate) fn expand(&mut self, text: &str) -> Result<String, String> {
        Scope { variables: self, own: &Values::new(), read: &mut Values::new() }.expand(text)
    }

    /// Interpolates all values of a tree, and none of its keys.
    pub(crate) fn interpolate(&mut self, node: &mut Node, key: &str, problems: &mut Vec<Problem>) {
        if problems.len() >= PROBLEMS_MAX || self.budget.is_spent() {
            return;
        }
        match &mut node.value {
            Value::Null => {}
            Value::Text(text) => match self.expand(text) {
                Ok(expanded) => *text = expanded,
                Err(reason) => problems.push(node.place.problem(key, reason)),
            },
            Value::List(items) => {
                items.iter_mut().for_each(|item| self.interpolate(item, key, problems));
            }
            Value::Map(children) => {
                for (name, child) in children {
                    self.interpolate(child, &key_below(key, name), problems);
                }
            }
        }
    }

    pub(crate) fn forget_if_empty(&mut self, name: &str) {
        for values in self.of_files.iter_mut().chain([&mut self.shell]) {
            values.retain(|other, value| other != name || !value.is_empty());
        }
    }

    /// Returns a variable whose value enters no version.
    pub(crate) fn setting(&self, name: &str) -> Option<&String> {
        self.shell.get(name).or_else(|| self.of_files.iter().find_map(|file| file.get(name)))
    }

    /// Returns a copy of a variable's value, for the version.
    pub(crate) fn get(&mut self, name: &str) -> Result<Option<String>, &'static str> {
        if self.shell.contains_key(name) {
            self.taken_from_shell.insert(name.to_owned());
        }
        let length = self.setting(name).map(String::len);
        self.lacks_name |= name == PROJECT_NAME && length.is_none();
        self.budget.spend(Size { values: 0, bytes: length.unwrap_or(0) })?;
        Ok(self.setting(name).cloned())
    }
}

impl Scope<'_> {
    pub(crate) fn expand(&mut self, text: &str) -> Result<String, String> {
        interpolate(text, self)
    }

    /// Takes a line that has only a name.
    pub(crate) fn inherit(&mut self, name: &str) -> Result<(), String> {
        self.read.extend(self.variables.get(name)?.map(|value| (name.to_owned(), value)));
        Ok(())
    }
}

impl Lookup for Scope<'_> {
    fn value(&mut self, name: &str) -> Result<Option<String>, String> {
        if let Some(value) = self.variables.get(name)? {
            return Ok(Some(value));
        }
        let value = self.own.get(name).or_else(|| self.read.get(name));
        self.variables.budget.spend(Size { values: 0, bytes: value.map_or(0, String::len) })?;
        Ok(value.cloned())
    }

    fn on_unset(&mut self, name: &str) {
        self.variables.unset.insert(name.to_owned());
    }
}
