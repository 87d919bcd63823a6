//! A version's environment variables, which may be secrets.
//!
//! Only their hash is part of the version's command line. It covers one canonical text, so comments
//! and line endings do not change the version. That text is itself a valid file.
//!
//! ```text
//! DATA/versions/roots/HASH.env   the canonical text, with mode 0600
//! ```

mod parse;
#[cfg(test)]
mod tests;

use crate::error::FilesError;
use quorate_proof::sha256;
use quorate_system::files::write_private;
use quorate_types::Digest;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

/// The most bytes of a file, and of its canonical text.
const FILE_BYTES_MAX: usize = 1 << 20;
const TEXT_BYTES_MAX: usize = 32 << 10;

/// The variables of a file in the format of Docker or dotenv.
#[derive(Clone, Eq)]
pub struct EnvFile {
    /// Where they were read.
    pub path: PathBuf,
    /// The values, by their names.
    pub variables: BTreeMap<String, String>,
    /// The names of those in which a shell would expand something.
    with_references: BTreeSet<String>,
}

/// How a value was quoted does not make the variables other ones.
impl PartialEq for EnvFile {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path && self.variables == other.variables
    }
}

impl fmt::Debug for EnvFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnvFile").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Returns the refusal of the variables in this file.
pub fn refusal(path: &Path, reason: impl ToString) -> FilesError {
    FilesError::EnvFile { path: path.to_owned(), reason: reason.to_string() }
}

impl EnvFile {
    /// Reads a file. An error names a line, but never quotes it.
    pub fn read(path: &Path) -> Result<Self, FilesError> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| refusal(path, error))?;
        Self::parse(&bytes, &std::path::absolute(path).map_err(|error| refusal(path, error))?)
    }

    pub(crate) fn parse(bytes: &[u8], path: &Path) -> Result<Self, FilesError> {
        if bytes.len() > FILE_BYTES_MAX {
            return Err(refusal(path, format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20)));
        }
        let parse::Variables { values: variables, with_references } =
            parse::variables(bytes).map_err(|reason| refusal(path, reason))?;
        let file = Self { path: path.to_owned(), variables, with_references };
        if file.text().len() > TEXT_BYTES_MAX {
            let reason = format!("its variables have more than {} KiB", TEXT_BYTES_MAX >> 10);
            return Err(refusal(path, reason));
        }
        Ok(file)
    }

    /// Says which variables a program may not get as they were meant. It quotes no value.
    #[must_use]
    pub fn doubts(&self, has_shell: bool) -> Vec<String> {
        let references = self.with_references.iter().map(|name| {
            format!(
                "the `$` in {name} is not expanded; write the value out, or put it in single quotes"
            )
        });
        let is_unusual =
            |name: &&String| name.contains(['.', '-']) || name.starts_with(char::is_numeric);
        let dropped = if has_shell {
            Vec::from_iter(self.variables.keys().filter(is_unusual))
        } else {
            Vec::new()
        };
        let dropped = dropped.into_iter().map(|name| {
            format!("the shell that starts the program may drop {name}; rename it, or use an image")
        });
        references.chain(dropped).collect()
    }

    /// Returns the canonical text. Stored versions depend on it, so it must never change.
    fn text(&self) -> String {
        let mut text = String::new();
        for (name, value) in &self.variables {
            text.extend([name, "=\""]);
            for next in value.chars() {
                match parse::ESCAPES.iter().find(|(_, meaning)| *meaning == next) {
                    Some((letter, _)) => text.extend(['\\', *letter]),
                    None => text.push(next),
                }
            }
            text.push_str("\"\n");
        }
        text
    }

    /// Returns the SHA-256 of that text.
    #[must_use]
    pub fn hash(&self) -> Digest {
        sha256(self.text().as_bytes())
    }

    /// Writes that text to a file that only its owner can read.
    pub fn write(&self, to: &Path) -> io::Result<()> {
        write_private(to, self.text())
    }

    /// Refuses variables with another hash.
    pub fn check_hash(&self, hash: &Digest) -> Result<(), FilesError> {
        if self.hash() == *hash {
            return Ok(());
        }
        let reason = format!("its variables do not have the hash {hash}; restore the original");
        Err(refusal(&self.path, reason))
    }
}
