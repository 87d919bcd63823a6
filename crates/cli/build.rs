//! Determines which commit is being built, and how, for `version --verbose`. It never guesses.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let package = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    println!("cargo::rustc-env=QUORATE_COMMIT={}", describe_commit(&package));
    println!("cargo::rustc-env=QUORATE_OPT_LEVEL={}", env::var("OPT_LEVEL").unwrap_or_default());
    // Tests start the binary many times per second, and each start would relocate its tables.
    let is = |name, value| env::var(name).as_deref() == Ok(value);
    if is("PROFILE", "debug") && is("TARGET", "x86_64-unknown-linux-gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

/// Returns the commit, and where that information comes from.
fn describe_commit(package: &Path) -> String {
    if let Some(commit) = commit_from_package(package) {
        return format!("{commit}, as the package says");
    }
    let root = package.join("../..");
    if root.join(".git").exists() {
        // Otherwise every commit would trigger a new debug build.
        if env::var("PROFILE").is_ok_and(|profile| profile != "release") {
            return "not looked up in a debug build".to_owned();
        }
        return commit_from_repository(&root)
            .unwrap_or_else(|| "unknown: git gave no answer".to_owned());
    }
    match commit_from_archive(package) {
        Some(commit) => format!("{commit}, as the archive says"),
        None => "unknown: built from sources without a history".to_owned(),
    }
}

/// Reads the commit that `cargo package` recorded.
fn commit_from_package(package: &Path) -> Option<String> {
    let text = fs::read_to_string(package.join(".cargo_vcs_info.json")).ok()?;
    let changed = if text.contains("\"dirty\": true") { " with changes" } else { "" };
    Some(format!("{}{changed}", find_hash(&text)?))
}

/// Reads the commit that `git archive` substituted for a placeholder.
fn commit_from_archive(package: &Path) -> Option<String> {
    let text = fs::read_to_string(package.join("commit.txt")).ok()?;
    find_hash(&text).map(str::to_owned)
}

/// Asks git. The repository is this project's: a package that was copied into another project has
/// no `.git` two folders up.
fn commit_from_repository(root: &Path) -> Option<String> {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").arg("-C").arg(root).args(arguments).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| text.trim().to_owned())
    };
    let watched =
        ["HEAD", "refs", "packed-refs"].map(|name| git(&["rev-parse", "--git-path", name]));
    let sources = ["Cargo.toml", "Cargo.lock", "crates"].map(|name| Some(name.to_owned()));
    for path in watched.into_iter().chain(sources).flatten() {
        let path = root.join(path);
        if path.exists() {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    let changes =
        git(&["status", "--porcelain", "--untracked-files=no", "--", "Cargo.*", "crates"])?;
    let changed = if changes.is_empty() { "" } else { " with changes" };
    Some(format!("{}{changed}", git(&["rev-parse", "HEAD"])?))
}

/// Returns the first word of 40 hex digits.
fn find_hash(text: &str) -> Option<&str> {
    let is_hash = |word: &&str| word.len() == 40 && word.bytes().all(|it| it.is_ascii_hexdigit());
    text.split(|c: char| !c.is_ascii_alphanumeric()).find(is_hash)
}
