//! Says what a version of a program is, and what that program sees. It starts no process.
//!
//! A [`Version`] is a command line with its [`Profile`], its files and its inputs, named by one
//! hash. The profile holds the rules under which it runs, and is written in front of the command
//! line. It names each input by a hash: a root or an image, variables, dump scripts and a
//! [`Bundle`].
//!
//! - **The hash covers the stored text,** so that text is never written again from a profile.
//! - **Old logs replay to the same answers.** Whatever a program can notice is fixed by its
//!   edition, and [`Behaviour`] lists all differences between editions.
//! - **[`FilesError`] is the one error** of all code that reads or writes a version's files. So a
//!   full disk is never taken for a bad input.
//!
//! | module | job |
//! |---|---|
//! | `version` | holds one version, and compares two |
//! | `rules` | reads, writes and changes a profile |
//! | `bundle`, `env_file`, `scripts` | define the formats of the inputs |
//! | `roots`, `owners`, `image_parts` | name a root, its files' owners, and what a sandbox mounts |
//! | `layout`, `subnet` | name an instance's folders, and the addresses in its network |
//! | `readiness`, `restart_policy` | decide when a program is ready, and whether it starts again |
//! | `protection` | holds the keys that protect a service |
//! | `body_rules`, `json`, `route` | replace values that cannot agree; name routes |
//! | `edition` | lists all differences between editions |
//! | `words`, `text`, `error` | split, parse and quote text; say why files cannot be used |

mod body_rules;
pub mod bundle;
pub mod edition;
pub mod env_file;
pub mod error;
#[cfg(any(test, feature = "fixtures"))]
#[allow(missing_docs)]
pub mod fixtures;
pub mod image_parts;
pub mod json;
pub mod layout;
pub mod owners;
pub mod protection;
pub mod readiness;
pub mod restart_policy;
pub mod roots;
pub mod route;
pub mod rules;
pub mod scripts;
pub mod subnet;
mod text;
mod version;
pub mod words;

pub use body_rules::{BodyRule, BodyRules};
pub use bundle::{Bundle, BundleContents, FileTree, Mount, Service, changes::VersionChanges};
pub use edition::Behaviour;
pub use env_file::EnvFile;
pub use error::FilesError;
pub use image_parts::FURTHER_FOLDER;
pub use json::canonical_json;
pub use readiness::Readiness;
pub use restart_policy::RestartPolicy;
pub use roots::RootId;
pub use rules::{
    change::{Change, ProfileChange},
    dumps::DumpRules,
    further::FurtherImage,
    mechanism::Mechanism,
    one_off::OneOff,
    preamble::ProfileError,
    profile::Profile,
    users::{Organisation, UserRules},
    volumes::ImageRules,
};
pub use scripts::DumpScript;
pub use text::{parse_digest, quote_for_shell};

pub use version::{Inputs, Version};
