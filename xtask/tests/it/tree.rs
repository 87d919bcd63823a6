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

impl TextFile {
    /// Returns the numbered lines of a Rust source, without the items that `#[cfg(test)]` marks.
    /// A file of tests has no such lines.
    pub(crate) fn production_lines(&self) -> Vec<(usize, &str)> {
        if self.path.contains("/tests/") || self.path.ends_with("/tests.rs") {
            return Vec::new();
        }
        let (mut lines, mut kept) = ((1..).zip(self.text.lines()), Vec::new());
        while let Some((number, line)) = lines.next() {
            match line.strip_suffix("#[cfg(test)]").filter(|indent| indent.trim().is_empty()) {
                Some(indent) => skip_item(lines.by_ref().map(|(_, line)| line), indent),
                None => kept.push((number, line)),
            }
        }
        kept
    }

    /// Returns the numbered production lines without their comments.
    pub(crate) fn production_code(&self) -> impl Iterator<Item = (usize, &str)> {
        self.production_lines().into_iter().map(|(number, line)| (number, code(line)))
    }
}

/// Removes a line's comment. It also cuts a string that contains two slashes.
pub(crate) fn code(line: &str) -> &str {
    line.split("//").next().unwrap_or_default()
}

/// Consumes one item, field or statement. It relies on rustfmt, which closes a block at the
/// indentation at which the block began.
fn skip_item<'a>(lines: impl Iterator<Item = &'a str>, indent: &str) {
    let mut is_block = false;
    for line in lines.map(|line| code(line).trim_end()) {
        let outer = line.strip_prefix(indent).filter(|rest| !rest.starts_with(' '));
        let is_last = match outer {
            Some(rest) if is_block && !rest.starts_with(['}', ')', ']']) => false,
            Some(rest) => rest.ends_with([';', '}', ',']),
            None => !is_block && line.ends_with(';'),
        };
        if is_last {
            return;
        }
        is_block |= outer.is_some_and(|rest| rest.ends_with(['{', '(', '[']));
    }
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

#[test]
fn only_the_item_that_cfg_test_marks_is_skipped() {
    let items = [
        "mod tests;",
        "/// A comment,\n#[derive(Debug)]\nstruct A {}",
        "mod tests {\n    fn f() {\n        g();\n    }\n\n    use a;\n}",
        "fn f(\n    a: A,\n) -> B\nwhere\n    A: C,\n{\n    g();\n}",
        "self.f()\n    .g();",
        "field: u8,",
    ];
    for (item, indent) in items.iter().flat_map(|item| [(item, ""), (item, "    ")]) {
        let text = format!("before\n#[cfg(test)]\n{item}\nafter");
        let lines: Vec<_> = text.lines().map(|line| format!("{indent}{line}")).collect();
        let source = TextFile { path: "src/a.rs".to_owned(), text: lines.join("\n") };
        let expected = [(1, lines[0].as_str()), (lines.len(), lines[lines.len() - 1].as_str())];
        assert_eq!(source.production_lines(), expected, "{item}");
    }
}
