//! Confines a program's processes, and gives them agreed time and randomness.
//!
//! A program runs below a *guard*: the running binary, started again with [`GUARD_COMMAND`], which
//! calls [`run_program`]. The guard builds the sandbox, traces the program, and stops it in order.
//! It gets a job with plain paths and flags, then messages through a pipe, and some mapped files.
//! It returns each [`Notice`], and whether the program has saved its data.
//!
//! - **Nothing outlives its replica.** When the pipe closes, the guard kills everything below it.
//! - **The sandbox is the security boundary,** and the tracer is none.
//! - **It knows an edition's `Behaviour`, but no `Profile`,** and nothing of logs or replicas.
//! - **Logs replay through the tracer's values,** so those never change within an edition.
//!
//! | module | job |
//! |---|---|
//! | `sandbox` | limits what a program can reach, and runs the processes around it |
//! | `tracer` | answers its system calls with agreed values |
//! | `turns` | decides which of its threads runs next |
//! | `machine` | describes the machine that all instances see |
//! | `clock_file`, `preload`, `request_starts` | give it those values without the tracer |
//! | `timer_file` | tells the tracer the time, and which timer fires |
//! | `mail_file` | carries its mail from its network |
//! | `messages`, `exceptions` | what sandbox and tracer are told |
//! | `notices` | what the tracer tells operators |
//! | `port`, `listener` | claim its port, and list its sockets |
//! | `threads` | finds out whether it rests |
//! | `descendants`, `exits`, `process_status` | find, kill and examine its processes |
//!
//! `build.rs` compiles the C code that runs inside a program, from the folders beside `src`.

mod clock_file;
pub mod descendants;
mod exceptions;
mod exits;
pub mod listener;
mod machine;
mod mail_file;
mod messages;
mod notices;
mod port;
pub mod preload;
mod process_status;
mod request_starts;
pub mod sandbox;
pub mod threads;
mod timer_file;
#[cfg_attr(not(target_arch = "x86_64"), path = "tracer/unsupported.rs")]
mod tracer;
pub mod turns;

pub use clock_file::ClockFile;
pub use descendants::{IDLE_SAMPLES, SAMPLE_PERIOD, parent_of};
pub use exceptions::{Allowance, Author, SandboxExceptions};
pub use listener::{Listener, TCP, UDP};
pub use machine::why_no_machine;
pub use mail_file::{MailFile, WrittenMail};
pub use messages::{
    ContainerPlan, GuardMessage, MountClaim, NOT_CONFINED, TimerPaths, TracedProgram,
};
pub use notices::{
    CALLS_UNDETECTED, Notice, NoticeBoard, Notices, OUTSIDE_CALL, network::MissingPorts,
};
pub use port::{ExposedPorts, Port, ProgramPorts};
pub use request_starts::{REQUEST_STEP, STEADY_OFFSET};
pub use sandbox::{
    Sandbox,
    access::{AccessList, INHERITED, POSTGRES_SOCKETS},
    guard::{GUARD_COMMAND, GuardedJob, ProcessRole, guarded_command, run_program},
    kernel::{KernelFeatures, Probe},
    network::{NetworkPlace, NetworkPlan, inside::Inside},
    rules::port_range,
    stop::Stopped,
};
pub use threads::{Obstacle, Threads};
pub use timer_file::{LoggedTime, TimerFile, TimerOrder, TimerReport};
pub use tracer::is_go;
