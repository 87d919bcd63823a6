//! The mechanisms that give all instances of a program equal surroundings.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The port on which every traced program believes that it listens.
pub const AGREED_PORT: u16 = 40_000;

/// The path at which every program with namespaces finds its private folder.
pub const AGREED_HOME: &str = "/quorate";

/// Where an image finds the program that replaces its process 1 during a stop.
pub const REAPER_PATH: &str = "/quorate/reaper";

const APPARMOR_SWITCH: &str = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns";

/// One way to make the instances of a program agree.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mechanism {
    /// A tracer answers system calls: time, randomness, the port and the attributes of files.
    Trace,
    /// The program has the same process ids, host name and paths everywhere. From edition 5 on, it
    /// also has a network of its own.
    Namespaces,
    /// The kernel does not randomise the program's addresses, which makes exploits easier.
    FixedAddresses,
    /// The program's TCP connections reach only its own ports, and its gate.
    Offline,
    /// An agent gives Java's generators and sets agreed seeds.
    Java,
    /// The tracer edits Go's runtime in memory, so that expiry checks and the order of maps agree.
    Go,
    /// A request waits until all threads have finished the last one's work.
    Settle,
    /// All clocks show the log's time, and timers fire by it.
    Timers,
    /// The program sees one machine, whichever it runs on, and TCP waits for no timer of its own.
    /// Its threads are meant to take turns, but still race. So no command offers it.
    Turns,
}

impl Mechanism {
    /// The mechanisms of a new chain.
    pub const DEFAULT: [Self; 2] = [Self::Trace, Self::Namespaces];

    /// The mechanisms that edit a language's runtime. They need [`Self::Trace`].
    pub const RUNTIMES: [Self; 2] = [Self::Java, Self::Go];

    /// Those that commands and settings can name.
    const OFFERED: [Self; 8] = [
        Self::Trace,
        Self::Namespaces,
        Self::FixedAddresses,
        Self::Offline,
        Self::Java,
        Self::Go,
        Self::Settle,
        Self::Timers,
    ];

    /// Returns the name for `--agree`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Trace => "trace",
            Self::Namespaces => "namespaces",
            Self::FixedAddresses => "fixed-addresses",
            Self::Offline => "offline",
            Self::Java => "java",
            Self::Go => "go",
            Self::Settle => "settle",
            Self::Timers => "timers",
            Self::Turns => "turns",
        }
    }

    /// Returns the mechanism with this name, in any letter case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::OFFERED.into_iter().find(|it| it.name().eq_ignore_ascii_case(name))
    }

    /// Returns every set of mechanisms.
    pub fn combinations() -> impl Iterator<Item = BTreeSet<Self>> {
        let chosen =
            |bits: u8| Self::OFFERED.into_iter().filter(move |it| bits >> *it as u8 & 1 == 1);
        let all = (0..=u8::MAX).map(move |bits| BTreeSet::from_iter(chosen(bits)));
        all.filter(|set| Self::complete(set.clone()) == *set)
    }

    /// Adds the mechanisms that others include.
    #[must_use]
    pub fn complete(mut all: BTreeSet<Self>) -> BTreeSet<Self> {
        all.extend(all.contains(&Self::Turns).then_some(Self::Timers));
        // A wait for another machine would look like rest.
        if all.contains(&Self::Timers) {
            all.extend([Self::Settle, Self::Offline]);
        }
        all
    }

    /// Returns what a program loses without the mechanism.
    #[must_use]
    pub fn loss(self) -> &'static str {
        match self {
            Self::Trace => {
                "ports and file attributes differ between instances, and so do clocks and \
                 randomness outside Python and Node"
            }
            Self::Namespaces => {
                "process ids, paths and host names differ between instances, every user of the \
                 machine can reach the program, and every instance repeats its outside calls"
            }
            Self::FixedAddresses => "memory addresses differ between instances",
            Self::Offline => "every instance repeats the program's outside calls",
            Self::Java => "Java's session ids and generators differ between instances",
            Self::Go => "Go's expiry checks and the order of its maps differ between instances",
            Self::Settle => "work after a response races with the next request",
            Self::Timers => "timers fire between other requests in each instance and replay",
            Self::Turns => "each instance sees the processors and the memory of its own machine",
        }
    }

    /// Returns how to make a machine offer the mechanism.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Trace | Self::Java | Self::Go => {
                "use x86-64, set kernel.yama.ptrace_scope to at most 1, and allow ptrace and \
                 process_vm_* in the container or unit"
            }
            Self::Namespaces
                if std::fs::read(APPARMOR_SWITCH).is_ok_and(|value| value == b"1\n") =>
            {
                "install the AppArmor profile examples/deploy/apparmor/quorate, because \
                 kernel.apparmor_restrict_unprivileged_userns is 1"
            }
            Self::Namespaces => {
                "enable Landlock, allow user, mount, PID and UTS namespaces and sethostname in the \
                 kernel, container or unit, and leave /proc unmasked, without \
                 ProtectKernelTunables="
            }
            Self::FixedAddresses => "allow the system call personality in the container or unit",
            Self::Offline => "use Linux 6.7 or later, with Landlock",
            Self::Settle => "use a kernel with CONFIG_SCHED_INFO, _PROC_CHILDREN and _KALLSYMS",
            Self::Timers => "use a kernel with CONFIG_CHECKPOINT_RESTORE",
            Self::Turns => {
                "lift the hard limit on the stack, in a unit with LimitSTACK=8M:infinity"
            }
        }
    }
}
