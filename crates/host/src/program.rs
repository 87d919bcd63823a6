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
//! | `plan`, `address`, `port`, `error` | say what to run, where it listens, and why it fails |
//! | `sandbox` | limits what it can reach, and runs the processes around it |
//! | `tracer` | answers its system calls with agreed values |
//! | `clock_file`, `preload`, `request_starts` | give it those values without the tracer |
//! | `mail_spool`, `mail_file` | keep its mail for the sender; carry that from its network |
//! | `timer_file` | tells the tracer the time, and which timer fires |
//! | `messages`, `image_parts`, `owners`, `exceptions` | what sandbox and tracer are told |
//! | `people` | decides as whom a request reaches it, under the rule `users` |
//! | `rules` | names the rules under which a version runs |
//! | `subnet` | has the names and addresses in its own network |
//! | `notices` | what the tracer tells operators |
//! | `threads` | finds out whether it rests |
//! | `descendants`, `exits`, `process_status` | find, kill and examine its processes |
//! | `files` | recreates its folder, and lists, hashes and copies files |
//! | `edition` | lists all differences between editions |

mod address;
mod clock_file;
mod confinement;
mod descendants;
pub(crate) mod edition;
pub(crate) mod error;
mod exceptions;
mod exits;
pub(crate) mod files;
mod image_parts;
mod mail_file;
mod mail_spool;
mod messages;
mod notices;
mod output_files;
mod owners;
pub(crate) mod people;
mod plan;
mod port;
mod preload;
mod process_status;
pub mod report;
mod request_starts;
mod restart_policy;
pub(crate) mod rules;
mod running;
pub(crate) mod sandbox;
pub mod states;
mod store_folder;
mod subnet;
mod system;
mod threads;
mod timer_file;
#[cfg_attr(not(target_arch = "x86_64"), path = "program/tracer/unsupported.rs")]
mod tracer;
pub mod versions;

pub use crate::text::{parse_digest, quote_for_shell};
pub use address::InstanceAddress;
pub use descendants::parent_of;
pub use error::{ProgramError, ScriptFailure};
pub use exceptions::{Allowance, Author, SandboxExceptions};
pub use files::reserve::make_room;
pub use files::{FilesError, check_implied_folder, remove_written};
pub use image_parts::FURTHER_FOLDER;
pub use mail_spool::{MailSpool, SpooledMail};
pub use notices::{CALLS_UNDETECTED, MissingPorts, Notice, NoticeBoard, OUTSIDE_CALL};
pub use output_files::OutputFiles;
pub use people::DOCTOR;
pub use plan::{FurtherInputs, ProgramPlan, Saving, SecretFolders, readiness::Readiness};
pub use port::Port;
pub use restart_policy::RestartPolicy;
pub use rules::{
    change::{Change, ProfileChange},
    dumps::DumpRules,
    further::FurtherImage,
    mechanism::Mechanism,
    one_off::OneOff,
    preamble::{ProfileError, ProgramCommand},
    profile::Profile,
    users::{Organisation, UserRules},
    volumes::ImageRules,
};
pub(crate) use running::{ClockView, Health, Pace, Timeline, VersionRules};
pub use running::{
    Program, SETTLE_FACTOR,
    one_off::OneOffResult,
    output::{ProgramOutput, rotated_path},
};
pub use sandbox::{
    KernelFeatures, POSTGRES_SOCKETS,
    guard::{GUARD_COMMAND, guarded_command, run_program},
    port_range,
};
pub use system::SystemChanges;
pub(crate) use versions::image::{
    changes::{Content, Listing, Overlay},
    own_files::OwnFile,
};
pub use versions::{
    bundle::{Bundle, BundleContents, FileTree, Mount, Service, VersionChanges},
    env_file::EnvFile,
    image::further::check_ports,
    linked::copy_portably,
    root::{Image, ImageConfig, RootArchive, RootId},
    scripts::DumpScript,
};
