//! The operator's exceptions from the sandbox.

use serde::{Deserialize, Serialize, de::IntoDeserializer as _};
use std::{env, io, path::PathBuf};

/// The variable with more paths, separated by colons. It also works without a `quorate.toml`.
const OPEN: &str = "QUORATE_PROGRAM_OPEN";

/// The variable with more allowances, separated by commas.
const ALLOW: &str = "QUORATE_PROGRAM_ALLOW";

/// The operator's exceptions from the sandbox.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct SandboxExceptions {
    /// Files and folders that the program may read, and sockets that it may connect to.
    pub open: Vec<PathBuf>,
    /// What the program may do even if the system cannot limit that to the program's folder.
    pub allow: Vec<Allowance>,
}

/// Who has chosen a program's command line and files.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum Author {
    /// This machine's operator, so the sandbox opens the paths that they name.
    #[default]
    Operator,
    /// Somebody else. They open no path, and the program reaches no server.
    Stranger,
    /// The operator, for a rehearsal. The program gets its paths, but reaches no other process.
    Rehearser,
}

/// Something that a system without namespaces can only allow or forbid as a whole.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Allowance {
    /// Changing the modes, owners and extended attributes of files.
    FileModes,
    /// Using Unix sockets.
    UnixSockets,
}

impl SandboxExceptions {
    /// Returns these exceptions together with those in the environment of this process.
    pub fn with_environment(&self) -> io::Result<Self> {
        let text = |name| env::var_os(name).unwrap_or_default().to_string_lossy().into_owned();
        self.with(&text(OPEN), &text(ALLOW)).map_err(io::Error::other)
    }

    fn with(&self, open: &str, allow: &str) -> Result<Self, String> {
        let mut all = self.clone();
        for path in open.split(':').filter(|path| !path.is_empty()) {
            if !path.starts_with('/') {
                return Err(format!("{OPEN}: `{path}` is not an absolute path"));
            }
            all.open.push(path.into());
        }
        for word in allow.split(',').map(str::trim).filter(|word| !word.is_empty()) {
            let to_error = |error: serde::de::value::Error| format!("{ALLOW}: {error}");
            all.allow.push(Allowance::deserialize(word.into_deserializer()).map_err(to_error)?);
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_adds_exceptions_and_invalid_values_are_named() {
        let configured = SandboxExceptions { open: vec!["/a".into()], allow: Vec::new() };
        let all = configured.with("/b::/c d", "unix-sockets, file-modes").unwrap();
        assert_eq!(all.open, ["/a", "/b", "/c d"].map(PathBuf::from));
        assert_eq!(all.allow, [Allowance::UnixSockets, Allowance::FileModes]);
        assert!(configured.with("b", "").unwrap_err().contains("`b` is not an absolute path"));
        assert!(configured.with("", "chmod").unwrap_err().contains("`file-modes`"));
    }
}
