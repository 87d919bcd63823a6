//! Reads the files of the repository.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// A file with its text.
pub(crate) struct TextFile {
    /// The path from the repository's root, separated by `/`.
    pub(crate) path: String,
    pub(crate) text: String,
}

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns all files whose name ends in `suffix`. It skips hidden directories, build output and
/// installed packages.
pub(crate) fn files(suffix: &str) -> Vec<TextFile> {
    let mut found = Vec::new();
    visit(&root(), &mut found);
    let path = |path: &Path| path.strip_prefix(root()).unwrap().to_str().unwrap().to_owned();
    let mut texts: Vec<TextFile> = found
        .iter()
        .filter(|found| found.to_str().is_some_and(|name| name.ends_with(suffix)))
        .map(|found| TextFile { path: path(found), text: fs::read_to_string(found).unwrap() })
        .collect();
    texts.sort_by(|one, other| one.path.cmp(&other.path));
    texts
}

fn visit(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap_or(".");
        match path.is_dir() {
            true if name.starts_with('.') => {}
            true if ["target", "node_modules", "venv"].contains(&name) => {}
            true => visit(&path, found),
            false => found.push(path),
        }
    }
}

/// Fails with one line for each violation of a rule.
pub(crate) fn assert_none(violations: Vec<String>, rule: &str) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}
