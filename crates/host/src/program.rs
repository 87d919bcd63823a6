//! Starts, watches and stops the program that a replica runs as its instance of the service.
//!
//! The replica owns the process and its folder. To reset the instance, it restarts the program in a
//! fresh folder.
//!
//! The program runs in a sandbox, below a guard process that kills everything that the program
//! started. So nothing outlives a replica that was killed.
//!
//! Each module uses only those after it.
//!
//! | module | job |
//! |---|---|
//! | `running` | starts, watches and stops it; [`Program`] is its handle |
//! | `output_files` | lists the files with its output |
//! | [`report`], `system` | warn of its rules, and of changes to the machine's files |
//! | [`states`] | keeps, offers, fetches, backs up and deletes its data at checkpoints |
//! | `confinement` | derives a plan's sandbox and variables, and checks the machine |
//! | [`versions`] | stores its code by hash, with roots, images and variables |
//! | `store_folder` | holds versions and states, and what is unfinished or damaged |
//! | `plan`, `address`, `error` | say what to run, where it listens, and why it fails |
//! | `mail_spool` | keeps its mail for the sender |
//! | `people` | decides as whom a request reaches it, under the rule `users` |
//! | `files` | recreates its folder, and lists, hashes and copies files |

mod address;
pub(crate) mod confinement;
pub(crate) mod error;
pub(crate) mod files;
mod mail_spool;
mod output_files;
pub(crate) mod people;
mod plan;
pub mod report;
mod running;
pub mod states;
mod store_folder;
mod system;
pub mod versions;

pub use address::InstanceAddress;
pub use confinement::machine;
pub use error::{ProgramError, ScriptFailure};
pub use files::check_implied_folder;
pub use files::reserve::make_room;
pub use mail_spool::{MailSpool, SpooledMail};
pub use output_files::OutputFiles;
pub use people::DOCTOR;
pub use plan::{ProgramPlan, Saving, SecretFolders};
pub(crate) use running::{ClockView, Health, Pace, Timeline, VersionRules};
pub use running::{
    Program, SETTLE_FACTOR,
    one_off::OneOffResult,
    output::{ProgramOutput, rotated_path},
    reachable::watch_external,
};
pub use system::SystemChanges;
pub(crate) use versions::image::{
    changes::{Content, Listing, Overlay},
    own_files::OwnFile,
};
pub use versions::linked::copy_portably;
