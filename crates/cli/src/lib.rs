//! Quorate's command line as a library. The `quorate` binary uses it, and so does any program that
//! provides a service in Rust.
//!
//! | module | job |
//! |---|---|
//! | `program` | turns a program's arguments into an exit code |
//! | `command` | defines the commands, one file each; no command imports another |
//! | `help` | groups the commands by task |
//! | `arguments`, `setup`, `wait` | parse the arguments that several commands take |
//! | `runtime` | runs asynchronous code, and waits for signals |
//! | `console`, `log` | write results and events, as text or JSON |
//! | `notices`, `optimisation` | print what the tracer or an audit notices, and that a build is slow |
//! | `failure` | defines exit codes, and errors with a code and a hint |
//! | `files`, `keys` | read and write files and clients' keys |
//! | `own_member`, `saved_member` | find the member of `$QUORATE_CONFIG`, and read a saved one |
//! | `trust`, `verdict` | choose the policy to trust, and describe a verified exchange |
//! | `http`, `status`, `operations` | send plain and operator requests, and fetch a status |
//! | `groups` | has the options for groups, selects one's policy, and asks for their status |
//! | `sites` | describes the sites in a status |
//! | `audit_report` | prints what the crate `quorate-audit` has checked |
//! | `policies`, `members` | follow changes of members, and fetch the proposals for one |
//! | `first_version` | compares a new member's first version with the cluster's |
//! | `tolerance` | has the arguments for how an executed request may differ from the sent one |
//! | `stored_logs` | tests the commands that read stored logs |
//! | `session` | holds what the commands of the session tier share |
//!
//! A command is a struct of arguments with `run(self, &Console) -> Result<Exit, Failure>`. One that
//! needs the program's services also takes the [`Program`]. Results go to standard output, and
//! notes and errors to standard error. `print!` and similar macros are forbidden, because they
//! panic on a closed pipe.

#![deny(clippy::print_stdout, clippy::print_stderr)]
// Other systems get only the commands that verify, which leave parts of shared modules unused.
#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports))]

mod arguments;
#[cfg(target_os = "linux")]
mod audit_report;
#[cfg_attr(not(target_os = "linux"), path = "command/verifying.rs")]
mod command;
mod console;
mod exchange_text;
mod failure;
mod files;
#[cfg(target_os = "linux")]
mod first_version;
#[cfg_attr(not(target_os = "linux"), path = "groups/choice.rs")]
mod groups;
pub mod help;
mod http;
mod keys;
mod log;
#[cfg(target_os = "linux")]
mod members;
#[cfg(target_os = "linux")]
mod notices;
#[cfg(target_os = "linux")]
mod operations;
mod optimisation;
#[cfg(target_os = "linux")]
mod output_text;
#[cfg(target_os = "linux")]
mod own_member;
mod policies;
mod program;
mod runtime;
#[cfg(target_os = "linux")]
mod saved_member;
#[cfg(target_os = "linux")]
mod session;
#[cfg(target_os = "linux")]
mod setup;
mod silence;
#[cfg(target_os = "linux")]
mod sites;
#[cfg(target_os = "linux")]
mod status;
#[cfg(all(test, target_os = "linux"))]
mod stored_logs;
mod tolerance;
mod trust;
mod verdict;
mod wait;

use console::Console;
use failure::{Exit, Failure};
pub use program::Program;
