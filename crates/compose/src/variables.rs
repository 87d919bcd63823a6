//! Knows the variables that a Compose file can use, and which of them it has.

use crate::{
    interpolation::{Lookup, interpolate},
    project::read_file,
    tree::{Node, Place, Problem, Value, key_below},
};
use quorate_host::program::{Expansion, expanded_variables};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::Path,
};

/// How much text all references together may insert. Each line of a file could double it.
const INSERTED_BYTES_MAX: usize = 16 << 20;

/// The shell's variables, which win, and those of `.env`.
#[derive(Default)]
pub(crate) struct Variables {
    shell: BTreeMap<String, String>,
    of_file: BTreeMap<String, String>,
    inserted_bytes: usize,
    /// The names that were taken from the shell. Their values enter the version.
    pub(crate) taken_from_shell: BTreeSet<String>,
    /// The names that were used without being set.
    pub(crate) unset: BTreeSet<String>,
}

/// Shows no value.
impl fmt::Debug for Variables {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Variables").finish_non_exhaustive()
    }
}

/// The variables for one line of a file, which may also use those before it.
struct Scope<'a> {
    variables: &'a mut Variables,
    earlier: &'a BTreeMap<String, String>,
}

impl Variables {
    pub(crate) fn new(
        shell: BTreeMap<String, String>,
        env_file: Option<&Path>,
    ) -> Result<Self, Problem> {
        let mut variables = Self { shell, ..Self::default() };
        if let Some(path) = env_file {
            variables.of_file = variables.read_file(path)?;
        }
        Ok(variables)
    }

    /// Reads a file of variables, such as a service's `env_file`.
    pub(crate) fn read_file(&mut self, path: &Path) -> Result<BTreeMap<String, String>, Problem> {
        let values = expanded_variables(&read_file(path)?, self);
        values.map_err(|reason| Place::of(path).problem("", reason))
    }

    /// Interpolates all values of a tree, and none of its keys.
    pub(crate) fn interpolate(&mut self, node: &mut Node, key: &str, problems: &mut Vec<Problem>) {
        match &mut node.value {
            Value::Null => {}
            Value::Text(text) => match self.expand(text, &BTreeMap::new()) {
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

    /// Returns a variable whose value enters no version.
    pub(crate) fn setting(&self, name: &str) -> Option<&String> {
        self.shell.get(name).or_else(|| self.of_file.get(name))
    }

    pub(crate) fn get(&mut self, name: &str) -> Option<&String> {
        if self.shell.contains_key(name) {
            self.taken_from_shell.insert(name.to_owned());
        }
        self.setting(name)
    }
}

impl Expansion for Variables {
    fn expand(&mut self, text: &str, earlier: &BTreeMap<String, String>) -> Result<String, String> {
        interpolate(text, &mut Scope { variables: self, earlier })
    }

    fn inherit(&mut self, name: &str) -> Option<String> {
        self.get(name).cloned()
    }
}

impl Lookup for Scope<'_> {
    fn value(&mut self, name: &str) -> Result<Option<String>, String> {
        if self.variables.inserted_bytes > INSERTED_BYTES_MAX {
            return Err("the variables insert more than 16 MiB".to_owned());
        }
        let value = self.variables.get(name).or_else(|| self.earlier.get(name)).cloned();
        self.variables.inserted_bytes += value.as_ref().map_or(0, String::len);
        Ok(value)
    }

    fn on_unset(&mut self, name: &str) {
        self.variables.unset.insert(name.to_owned());
    }
}
