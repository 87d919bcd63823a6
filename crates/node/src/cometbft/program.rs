//! Finds the CometBFT program, and checks its version.

use super::build_info::module_version;
use std::{
    env,
    fs::File,
    io,
    path::{Path, PathBuf},
    process::Command,
};
use thiserror::Error;

/// The environment variable that names the program.
pub const VARIABLE: &str = "QUORATE_COMETBFT";

/// The command that installs the program.
const INSTALL: &str = "go install github.com/cometbft/cometbft/cmd/cometbft@v0.38.27";

const NAME: &str = "cometbft";

const MODULE: &str = "github.com/cometbft/cometbft";

/// The lowest supported release of 0.38. In earlier ones a single validator can halt the chain
/// (GHSA-xhmq-g59g-c4cv).
const PATCH_MIN: u32 = 27;

/// Both 0.38.26 and 0.38.27 print this number.
const PATCH_AMBIGUOUS: u32 = 26;

/// The reason why no usable CometBFT was found.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum MissingProgram {
    /// No program was found.
    #[error("the engine needs the program cometbft, which is not installed; install it: {INSTALL}")]
    Absent,
    /// The program does not run.
    #[error("{} does not run: {reason}; install it: {INSTALL}", path.display())]
    Broken {
        /// The program.
        path: PathBuf,
        /// The system's error.
        reason: String,
    },
    /// The program's version is not supported.
    #[error("{} is version {found}; install 0.38.27 or a newer 0.38: {INSTALL}", path.display())]
    Version {
        /// The program.
        path: PathBuf,
        /// The version that it reports.
        found: String,
    },
}

impl MissingProgram {
    /// Returns a stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Absent => "cometbft-missing",
            Self::Broken { .. } => "cometbft-broken",
            Self::Version { .. } => "cometbft-version",
        }
    }
}

/// Finds CometBFT: at `named`, at the path in [`VARIABLE`], on `PATH`, or where Go installs
/// programs, in that order.
pub fn find(named: Option<&Path>) -> Result<PathBuf, MissingProgram> {
    let named = named.map(Path::to_owned).or_else(|| env::var_os(VARIABLE).map(PathBuf::from));
    let search = || search_folders().map(|folder| folder.join(NAME)).find(|path| path.is_file());
    let path = named.or_else(search).ok_or(MissingProgram::Absent)?;
    // The replica starts it in another folder.
    let path = std::path::absolute(&path).unwrap_or(path);
    let broken = |reason: String| MissingProgram::Broken { path: path.clone(), reason };
    let output = Command::new(&path).arg("version").output();
    let output = output.map_err(|error: io::Error| broken(error.to_string()))?;
    let found = String::from_utf8_lossy(&output.stdout).trim().chars().take(40).collect::<String>();
    if !output.status.success() {
        return Err(broken(format!("`version` ended with {}", output.status)));
    }
    let found = match patch(&found) {
        Some(PATCH_AMBIGUOUS) => built_version(&path).map_err(|error| broken(error.to_string()))?,
        _ => found,
    };
    if is_supported(&found) { Ok(path) } else { Err(MissingProgram::Version { path, found }) }
}

/// Returns the version in Go's build information, which distinguishes 0.38.26 from 0.38.27.
fn built_version(path: &Path) -> io::Result<String> {
    let built = module_version(File::open(path)?, MODULE)?.filter(|it| patch(it).is_some());
    let unknown = "0.38.26 by its output, and has no Go build information with a release";
    Ok(built.unwrap_or_else(|| unknown.to_owned()))
}

fn search_folders() -> impl Iterator<Item = PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let go = env::var_os("GOBIN").map(PathBuf::from);
    let home = || env::var_os("HOME").map(|home| PathBuf::from(home).join("go"));
    let workspace = env::var_os("GOPATH").map(PathBuf::from).or_else(home);
    let go = go.into_iter().chain(workspace.map(|path| path.join("bin")));
    env::split_paths(&path).collect::<Vec<_>>().into_iter().chain(go)
}

fn is_supported(version: &str) -> bool {
    // A suffix after `-` marks a commit before that release.
    let is_preview = version.split('+').next().is_some_and(|it| it.contains('-'));
    patch(version).is_some_and(|patch| patch >= PATCH_MIN + u32::from(is_preview))
}

/// Returns the patch number of a version of 0.38.
fn patch(version: &str) -> Option<u32> {
    let patch = version.trim_start_matches('v').strip_prefix("0.38.")?;
    patch.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_with_the_same_interface_are_supported() {
        for good in ["0.38.27", "v0.38.100", "0.38.27+a1b2c3", "v0.38.28-0.2026-a1b2c3"] {
            assert!(is_supported(good), "{good}");
        }
        for bad in ["0.38.25", "0.37.26", "1.0.1", "0.38.", "0.38.x", "", "0.38.99999999999"] {
            assert!(!is_supported(bad), "{bad}");
        }
        assert!(!is_supported("0.38.26") && !is_supported("v0.38.27-0.2026-a1b2c3"));
    }

    #[test]
    fn build_information_tells_the_two_releases_that_print_the_same_version_apart() {
        let folder = tempfile::tempdir().unwrap();
        let is_accepted = |built: &str| {
            let path = folder.path().join(NAME);
            let table =
                super::super::build_info::tests::table(&format!("mod\t{MODULE}\t{built}\n"));
            std::fs::write(&path, table).unwrap();
            is_supported(&built_version(&path).unwrap())
        };
        assert_eq!(["v0.38.26", "v0.38.27", "(devel)"].map(is_accepted), [false, true, false]);
    }

    #[test]
    fn the_error_for_an_unusable_program_has_the_install_command() {
        let error = find(Some(Path::new("/nowhere/cometbft"))).unwrap_err();
        assert_eq!(error.code(), "cometbft-broken");
        assert!(error.to_string().ends_with(INSTALL), "{error}");
        let error = find(Some(Path::new("/bin/false"))).unwrap_err();
        assert_eq!(error.code(), "cometbft-broken");
        // This program prints no version.
        let error = find(Some(Path::new("/bin/true"))).unwrap_err();
        assert_eq!(error.code(), "cometbft-version");
    }
}
