//! Takes each Compose file through parsing, interpolation and merging.

use crate::{
    findings::FindingsFile,
    long_syntax, merge,
    tree::{Node, Place, Problem, Value},
    variables::Variables,
    yaml,
};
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
pub(crate) struct Project {
    /// Their tree, in the long syntax.
    pub(crate) root: Node,
    /// The doctor's file, which lies below them.
    pub(crate) findings: FindingsFile,
    /// The variables that they could use.
    pub(crate) variables: Variables,
    /// A file that Docker would merge without being told, and that was not named.
    pub(crate) unread_override: Option<PathBuf>,
}

impl Project {
    /// Reads and merges files in their order. `env_file` replaces the `.env` beside the first.
    pub(crate) fn read(
        first: &Path,
        later: &[PathBuf],
        env_file: Option<&Path>,
        shell: BTreeMap<String, String>,
    ) -> Result<Self, Vec<Problem>> {
        let default_env_file = first.with_file_name(".env");
        let env_file = env_file.or(default_env_file.is_file().then_some(&default_env_file));
        let mut variables = Variables::new(shell, env_file).map_err(|problem| vec![problem])?;
        let mut problems = Vec::new();
        let mut read = |path: &Path| {
            let parsed = read_file(path).and_then(|bytes| yaml::parse(&bytes, Place::of(path)));
            let mut tree = parsed.map_err(|problem| problems.push(problem)).ok()?;
            variables.interpolate(&mut tree, "", &mut problems);
            long_syntax::write_out(&mut tree, &mut problems);
            Some(tree)
        };
        let path = first.with_extension("quorate.yaml");
        let earlier = if path.is_file() { read(&path) } else { None };
        let is_findings = |named: &Path| same_file(named, &path);
        let mut own = Node::new(Place::of(first), Value::Map(BTreeMap::new()));
        for named in std::iter::once(first).chain(later.iter().map(PathBuf::as_path)) {
            if !is_findings(named)
                && let Some(tree) = read(named)
            {
                merge::lay_over(&mut own, tree, &[]);
            }
        }
        if !problems.is_empty() {
            return Err(problems);
        }
        let findings = FindingsFile { path, earlier, own };
        let unread_override = find_override(first, later);
        Ok(Self { root: findings.merged(), findings, variables, unread_override })
    }
}

pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>, Problem> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read {
        Ok(length) if length as u64 <= FILE_BYTES_MAX => Ok(bytes),
        Ok(_) => Err(Place::of(path).problem("", "it is longer than 1 MiB")),
        Err(error) => Err(Place::of(path).problem("", error)),
    }
}

fn same_file(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

fn find_override(first: &Path, later: &[PathBuf]) -> Option<PathBuf> {
    let candidates = ["override.yaml", "override.yml"].map(|ending| first.with_extension(ending));
    let is_named = |path: &PathBuf| later.iter().any(|it| it.file_name() == path.file_name());
    candidates.into_iter().find(|path| path.is_file() && !is_named(path))
}

#[cfg(test)]
mod tests;
