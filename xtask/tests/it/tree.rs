//! Reads the files of the repository.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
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

/// Runs `git grep` with an extended regular expression on the tracked text files that `pathspecs`
/// select. Returns the matching lines as `PATH:LINE:TEXT`.
pub(crate) fn grep(pattern: &str, pathspecs: &[&str]) -> Vec<String> {
    let mut git = Command::new("git");
    git.args(["grep", "--no-color", "-I", "-n", "-E"]).current_dir(root()).env("LC_ALL", "C");
    if !root().join(".git").exists() {
        git.args(["--no-index", "--exclude-standard"]);
    }
    let output = git.args(["-e", pattern, "--"]).args(pathspecs).output().unwrap();
    // Exit code 1 means that nothing matched.
    assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

/// Fails with one line for each violation of a rule.
pub(crate) fn assert_none(violations: Vec<String>, rule: &str) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}
