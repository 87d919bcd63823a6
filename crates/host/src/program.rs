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
//! | `confinement` | derives a plan's sandbox and variables, and checks the machine |
//! | `starts` | derives the plan of a start from what the store holds |
//! | `plan`, `address`, `error` | say what to run, where it listens, and why it fails |
//! | `people` | decides as whom a request reaches it, under the rule `users` |

mod address;
pub(crate) mod confinement;
pub(crate) mod error;
#[cfg(test)]
pub(crate) mod fixture;
mod output_files;
pub(crate) mod people;
mod plan;
pub mod report;
mod running;
mod starts;
mod system;

pub use address::InstanceAddress;
pub use confinement::machine;
pub use error::{ProgramError, ScriptFailure};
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
