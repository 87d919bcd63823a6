//! The one machine that every instance sees under the mechanism `turns`.
//!
//! Runtimes size their pools and heaps by the machine, and libraries choose their calls by the
//! kernel. Either would change the order of threads. Logs replay through these values.
//!
//! | what | value |
//! |---|---|
//! | processors | one, with the number 0, at 2 GHz, and without load |
//! | kernel | 5.13.0, without `rseq`, Landlock, or any later call |
//! | memory | the service's `mem_limit`, or else 4 GiB; half is free; no swap and no huge pages |
//! | stack | 8 MiB, which a program may raise without limit |
//! | a disk | ext4 or the overlay, with 1 TiB and 2^26 files; half of each is free |
//! | `/dev/shm` | the service's `shm_size`, or else half of the memory |
//!
//! `sandbox/machine_files.rs` has the files that say so, and `tracer/machine.rs` the calls. These
//! stay real: `/proc/uptime`, the files of each process in `/proc`, and the instruction `CPUID`.

use crate::messages::ContainerPlan;
use quorate_version::Behaviour;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;

pub(crate) const KERNEL_RELEASE: &str = "5.13.0";
pub(crate) const KERNEL_VERSION: &str = "#1 SMP";

/// That kernel may lack the calls from this number on. It is equal on all architectures.
pub(crate) const FIRST_MISSING_CALL: u32 = 443;

const MEMORY_BYTES: u64 = 4 << 30;
const STACK: Rlimit = Rlimit { current: Some(8 << 20), maximum: None };

/// What differs between the machines of two services.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Machine {
    pub(crate) memory_bytes: u64,
}

impl Machine {
    /// Returns `None` for a program that sees the real machine.
    pub(crate) fn of(behaviour: Behaviour, container: Option<&ContainerPlan>) -> Option<Self> {
        let limit = container.and_then(|container| container.memory_bytes_max);
        behaviour.takes_turns.then(|| Self { memory_bytes: limit.unwrap_or(MEMORY_BYTES) })
    }

    pub(crate) fn free_bytes(self) -> u64 {
        self.memory_bytes / 2
    }

    /// Returns the size that the kernel would give `/dev/shm`.
    pub(crate) fn shared_bytes(self) -> u64 {
        self.memory_bytes / 2
    }
}

/// Sets the limit for the stacks of the programs that this process starts.
pub(crate) fn limit_stack() -> io::Result<()> {
    Ok(setrlimit(Resource::Stack, STACK)?)
}

/// Returns why this process cannot show a program that machine, if it cannot.
#[must_use]
pub fn why_no_machine() -> Option<&'static str> {
    getrlimit(Resource::Stack).maximum.map(|_bytes| "the stack has a hard limit")
}
