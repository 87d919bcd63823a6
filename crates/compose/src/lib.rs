//! Reads Compose files into one tree. Only commands do that, so no log depends on YAML.
//!
//! | module | job |
//! |---|---|
//! | this one | takes each file through the steps below |
//! | `yaml` | builds a file's tree, with aliases resolved |
//! | `variables` | knows the shell's variables and those of `.env` |
//! | `interpolation` | replaces `${NAME}` in a text |
//! | `long_syntax` | writes each short form out |
//! | `merge` | lays one file over another |
//! | `tree` | holds the result, and says where a problem is |

mod interpolation;
mod long_syntax;
mod merge;
mod tree;
mod variables;
mod yaml;

pub use tree::{Node, Place, Problem, Value};
pub use variables::Variables;

use std::{
    collections::BTreeMap,
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

/// The longest Compose file, or file of variables.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The merged files.
#[derive(Debug)]
pub struct Project {
    /// Their tree, in the long syntax.
    pub root: Node,
    /// The variables that they could use.
    pub variables: Variables,
    /// A file that Docker would merge without being told, and that was not named.
    pub unread_override: Option<PathBuf>,
}

impl Project {
    /// Reads and merges files in their order. `env_file` replaces the `.env` beside the first.
    ///
    /// # Errors
    /// The problems of all files.
    pub fn read(
        first: &Path,
        later: &[PathBuf],
        env_file: Option<&Path>,
        shell: BTreeMap<String, String>,
    ) -> Result<Self, Vec<Problem>> {
        let default_env_file = first.with_file_name(".env");
        let env_file = env_file.or(default_env_file.is_file().then_some(&default_env_file));
        let mut variables = Variables::new(shell, env_file).map_err(|problem| vec![problem])?;
        let mut problems = Vec::new();
        let mut root = Node::new(Place::of(first), Value::Map(BTreeMap::new()));
        for path in std::iter::once(first).chain(later.iter().map(PathBuf::as_path)) {
            match read_file(path).and_then(|bytes| yaml::parse(&bytes, Place::of(path))) {
                Ok(mut tree) => {
                    variables.interpolate(&mut tree, "", &mut problems);
                    long_syntax::write_out(&mut tree, &mut problems);
                    merge::lay_over(&mut root, tree, &[]);
                }
                Err(problem) => problems.push(problem),
            }
        }
        if !problems.is_empty() {
            return Err(problems);
        }
        Ok(Self { root, variables, unread_override: find_override(first, later) })
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, Problem> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read {
        Ok(length) if length as u64 <= FILE_BYTES_MAX => Ok(bytes),
        Ok(_) => Err(Place::of(path).problem("", "it is longer than 1 MiB")),
        Err(error) => Err(Place::of(path).problem("", error)),
    }
}

fn find_override(first: &Path, later: &[PathBuf]) -> Option<PathBuf> {
    let candidates = ["override.yaml", "override.yml"].map(|ending| first.with_extension(ending));
    let is_named = |path: &PathBuf| later.iter().any(|it| it.file_name() == path.file_name());
    candidates.into_iter().find(|path| path.is_file() && !is_named(path))
}

#[cfg(test)]
mod tests;
