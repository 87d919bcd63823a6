//! Takes each Compose file through parsing, interpolation and merging.

use crate::{
    findings::FindingsFile,
    loader::Loader,
    sources::{ProjectFolder, plain_project_name},
    tree::{Node, Place, Problem},
    variables::{PROJECT_NAME, Values, Variables},
    yaml,
};
use std::path::{Path, PathBuf};

/// The merged files.
#[derive(Debug)]
pub(crate) struct Project {
    /// Their tree, in the long syntax.
    pub(crate) root: Node,
    /// The doctor's file, which lies below them.
    pub(crate) findings: FindingsFile,
    /// The variables that they could use.
    pub(crate) variables: Variables,
    /// Where their paths start.
    pub(crate) folder: ProjectFolder,
    /// A file that Docker would merge without being told, and that was not named.
    pub(crate) unread_override: Option<PathBuf>,
}

impl Project {
    /// Reads and merges files in their order. `env_file` replaces the `.env` beside the first.
    pub(crate) fn read(
        first: &Path,
        later: &[PathBuf],
        env_file: Option<&Path>,
        shell: Values,
    ) -> Result<Self, Vec<Problem>> {
        let default_env_file = first.with_file_name(".env");
        let mut variables = Variables::new(shell);
        let mut of_file = Values::new();
        if let Some(path) = env_file.or(default_env_file.is_file().then_some(&default_env_file)) {
            let read = variables.read_file((path, false), &Values::new(), &mut of_file);
            read.map_err(|problem| vec![problem])?;
        }
        variables.of_files.push(of_file);
        let path = first.with_extension("quorate.yaml");
        let mut problems = Vec::new();
        let mut parse =
            |path| yaml::read(path, &mut variables.budget).map_err(|it| problems.push(it)).ok();
        let earlier = if path.is_file() { parse(&*path) } else { None };
        let named = std::iter::once(first).chain(later.iter().map(PathBuf::as_path));
        let trees = Vec::from_iter(named.filter(|it| !same_file(it, &path)).filter_map(parse));
        name_project(&trees, &mut variables);
        let name = variables.setting(PROJECT_NAME).map(String::as_str);
        let folder = ProjectFolder::of(first, variables.setting("HOME"), name);
        let mut loader = Loader::new(&folder, &mut variables);
        problems.into_iter().for_each(|problem| loader.report.add(problem));
        let earlier = earlier.map(|tree| loader.prepare(tree));
        let mut own = Node::map(&Place::of(first), []);
        trees.into_iter().for_each(|tree| loader.lay(&mut own, tree, Path::new("")));
        loader.report.sorted_problems()?;
        let findings = FindingsFile { path, earlier, own };
        let unread_override = find_override(first, later);
        Ok(Self { root: findings.merged(), findings, variables, folder, unread_override })
    }
}

/// Sets the project's variable from the last `name`, unless the shell or `.env` has it.
fn name_project(trees: &[Node], variables: &mut Variables) {
    variables.forget_if_empty(PROJECT_NAME);
    if variables.setting(PROJECT_NAME).is_none()
        && let Some(written) = trees.iter().rev().find_map(|tree| tree.get("name")?.text())
        && let Ok(name) = variables.expand(written)
    {
        let name = Some(plain_project_name(&name)).filter(|name| !name.is_empty());
        variables.of_files[0].extend(name.map(|name| (PROJECT_NAME.to_owned(), name)));
    }
    // Docker has not set it either until now.
    variables.lacks_name = false;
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
