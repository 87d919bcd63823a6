//! Translates Compose files into a version. Only commands do that, so no log depends on YAML.
//!
//! Every key is honoured, known to be harmless, or refused. One refusal names all problems, before
//! any image is read, and quotes no value. `docs/reference/compose.md` has the rules.
//!
//! | module | job |
//! |---|---|
//! | `application` | adds the images to a draft, and orders its services |
//! | `packed` | writes an application to one file, and reads that |
//! | `findings` | merges and writes the doctor's file |
//! | `draft` | chooses the active services, and the one that gets the requests |
//! | `service`, `mounts`, `sources` | translate one service, its mounts, and the files in those |
//! | `environment`, `command` | give a service its variables; split its command |
//! | `protection` | reads the keys that protect it |
//! | `users` | reads the organisations that sign for their people |
//! | `keys`, `item` | say which keys are known, and collect problems and notes |
//! | `images`, `registry`, `reference` | find an image by its name, and keep a copy |
//! | `project`, `loader` | take each file through the steps below; resolve `include` and `extends` |
//! | `budget` | limits what all files expand to |
//! | `yaml` | builds a file's tree, with aliases resolved |
//! | `variables`, `env_file` | know the shell's variables and those of `.env`; read such a file |
//! | `interpolation` | replaces `${NAME}` in a text |
//! | `long_syntax` | writes each short form out |
//! | `merge` | lays one file over another |
//! | `tree` | holds the result, and says where a problem is |

mod application;
mod budget;
mod command;
mod draft;
mod env_file;
mod environment;
mod findings;
mod images;
mod interpolation;
mod item;
mod keys;
mod loader;
mod long_syntax;
mod merge;
mod mounts;
mod packed;
mod project;
mod protection;
mod reference;
mod registry;
mod service;
mod sources;
#[cfg(test)]
mod tests;
mod tree;
mod users;
mod variables;
mod yaml;

pub use application::Application;
pub use findings::{Finding, Findings, FindingsFile};
pub use tree::{Place, Problem};
pub use users::read_users;

use indicatif::ProgressBar;
use std::path::PathBuf;
use thiserror::Error;

/// The command that reads the files.
pub trait Caller: Sync {
    /// Returns the value of each variable of the shell.
    fn shell(&self) -> std::collections::BTreeMap<String, String>;

    /// Checks a key of `x-quorate` at the top, which stands for the option with this name.
    ///
    /// # Errors
    /// If there is no such option, or it does not take these values.
    fn check_option(&self, name: &str, values: &[String]) -> Result<(), String>;

    /// Tells the user something.
    fn note(&self, text: &str);

    /// Returns a bar for a download of this many bytes.
    fn progress_bar(&self, bytes: u64) -> ProgressBar;
}

/// Why files give no version.
#[derive(Clone, Debug, Error)]
pub enum Error {
    /// All that is wrong with them.
    #[error("{}", list(.0))]
    Problems(Vec<Problem>),
    /// A service's image cannot be had.
    #[error("the image of {service:?}: {reason}")]
    Image {
        /// The first service that has it.
        service: String,
        /// The cause, and what to do.
        reason: String,
    },
    /// A packed file cannot be read or written.
    #[error("{}: {reason}", path.display())]
    Packed {
        /// The file.
        path: PathBuf,
        /// The cause, and what to do.
        reason: String,
    },
}

fn list(problems: &[Problem]) -> String {
    let lines = Vec::from_iter(problems.iter().map(ToString::to_string));
    match &lines[..] {
        [line] => line.clone(),
        _ => format!("the Compose files have {} problems:\n  {}", lines.len(), lines.join("\n  ")),
    }
}

impl Error {
    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Problems(_) => "compose",
            Self::Image { .. } => "compose-image",
            Self::Packed { .. } => "compose-packed",
        }
    }
}
