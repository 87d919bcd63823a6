//! Detects which sandbox mechanisms this system offers.
//!
//! Versions are unreliable: containers, service managers and security modules forbid what the
//! kernel has, and some kill a process for trying. So a child process probes each mechanism once.

use super::{
    access::AccessList,
    filter::{self, Fallbacks, UserCalls},
    guard::{ProcessRole, fix_addresses},
    mounts,
    network::{NetworkPlan, namespaces::Namespaces},
    overlay,
    supervisor::wait_for_tracer,
};
use crate::tracer;
use landlock::{
    ABI, Access as _, AccessFs, LandlockStatus, Ruleset, RulesetAttr as _, RulesetCreated,
};
use quorate_version::Behaviour;
use rustix::{process::Signal, thread::CapabilitySet};
use serde::{Deserialize, Serialize};
use std::{
    env, io,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::Stdio,
    sync::{Mutex, OnceLock},
};

/// The variable that makes the sandbox use fewer mechanisms, to test a program for another system.
const LIMIT: &str = "QUORATE_SANDBOX_LIMIT";

/// The first Landlock ABIs that cover truncation, TCP ports, signals with abstract sockets, and
/// sockets with a path.
pub(super) const ABI_TRUNCATION: u8 = 3;
pub(super) const ABI_PORTS: u8 = 4;
pub(super) const ABI_SCOPES: u8 = 6;
pub(super) const ABI_SOCKETS: u8 = 9;

/// The sandbox mechanisms that this system offers.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct KernelFeatures {
    /// The Landlock ABI, or 0 without Landlock.
    pub landlock: u8,
    /// Whether a process may filter its system calls.
    pub seccomp: bool,
    /// Why a program gets no mount namespace, if it gets none.
    pub(super) no_mounts: Option<String>,
    /// Whether a program gets a PID namespace. It needs one only if Landlock cannot limit signals.
    pub(super) pids: bool,
}

/// A mechanism that a child process tries.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub enum Probe {
    /// Rules of Landlock.
    Landlock,
    /// A filter of seccomp.
    Seccomp,
    /// The guard's half of the namespaces, and then `Mounts` in a child.
    Namespaces {
        /// Whether it also has process ids of its own.
        pids: bool,
    },
    /// A root of its own.
    Mounts {
        /// Whether it also has process ids of its own.
        pids: bool,
    },
    /// The namespaces that give instances equal surroundings.
    EqualNamespaces {
        /// Whether it runs as the agreed user.
        maps_user: bool,
    },
    /// The steps of an image's guard, init and process 1, each in a child of the last.
    Image,
    /// Init's part of those steps.
    ImageInit,
    /// The overlay of an image.
    Overlay,
    /// The guard's half of tracing, and `Traced` in a child.
    Trace,
    /// The child's half of tracing.
    Traced,
    /// Memory addresses that are not random.
    FixedAddresses,
    /// The network of an older edition's rehearsal, and one of its own.
    Seal {
        /// Whether it runs as the agreed user.
        maps_user: bool,
    },
    /// A network of its own.
    Network,
}

/// The mechanisms that [`LIMIT`] allows.
#[derive(Debug, Eq, PartialEq)]
struct Limit {
    landlock: u8,
    namespaces: bool,
}

impl KernelFeatures {
    /// With `namespaces`, a program needs its own process ids, or it does not start.
    pub fn requiring_pids(self, is_required: bool) -> Self {
        Self { pids: self.pids || is_required, ..self }
    }

    /// Detects the mechanisms once. The first call takes a few milliseconds.
    ///
    /// # Errors
    /// If a probe could not run. That never counts as a missing mechanism.
    pub fn get() -> io::Result<&'static Self> {
        static FOUND: OnceLock<KernelFeatures> = OnceLock::new();
        static PROBING: Mutex<()> = Mutex::new(());
        let _guard = quorate_system::locked(&PROBING);
        if let Some(kernel) = FOUND.get() {
            return Ok(kernel);
        }
        let limit = Limit::parse(&env::var(LIMIT).unwrap_or_default()).map_err(io::Error::other)?;
        let kernel = Self::detect(&limit)?;
        Ok(FOUND.get_or_init(|| kernel))
    }

    fn detect(limit: &Limit) -> io::Result<Self> {
        let landlock = Probe::Landlock.run_in_child()?.ok().and_then(|abi| abi.parse().ok());
        let landlock = landlock.unwrap_or(0).min(limit.landlock);
        if landlock == 0 {
            return Ok(Self { no_mounts: Some("no Landlock".to_owned()), ..Self::default() });
        }
        let seccomp = Probe::Seccomp.run_in_child()?.is_ok();
        let namespaces = |pids| match limit.namespaces {
            true => Probe::Namespaces { pids }.run_in_child(),
            false => Ok(Err(format!("{LIMIT} forbids them"))),
        };
        let pids = landlock < ABI_SCOPES && namespaces(true)?.is_ok();
        let no_mounts = if pids { None } else { namespaces(false)?.err() };
        Ok(Self { landlock, seccomp, no_mounts, pids })
    }

    /// Whether Landlock can restrict TCP ports.
    pub fn limits_ports(&self) -> bool {
        self.landlock >= ABI_PORTS
    }

    /// Returns whether a program's access to files can be restricted at all.
    pub fn has_landlock(&self) -> bool {
        self.landlock > 0
    }

    /// Says why a program cannot have a root of its own.
    pub fn why_no_mounts(&self) -> Option<&str> {
        self.no_mounts.as_deref()
    }

    /// Whether it can have one.
    pub fn has_mounts(&self) -> bool {
        self.no_mounts.is_none()
    }
}

impl Probe {
    /// Runs the probe in a child. The inner result is its output, or why the system refused.
    pub fn run_in_child(self) -> io::Result<Result<String, String>> {
        self.run_in_child_at(None)
    }

    /// Like [`Self::run_in_child`], with another current folder.
    pub fn run_in_child_at(self, folder: Option<&Path>) -> io::Result<Result<String, String>> {
        let mut command = ProcessRole::Probe(self).command()?;
        if let Some(folder) = folder {
            command.current_dir(folder);
        }
        let output = command.stdin(Stdio::null()).output().map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => io::Error::other(
                "no process can start, because the limit on tasks is reached; raise TasksMax= or \
                 `ulimit -u`, or end the program's processes with `quorate deploy --again`",
            ),
            _ => error,
        })?;
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        match output.status.signal() {
            None if output.status.success() => Ok(Ok(text)),
            None => Ok(Err(text)),
            Some(signal) if signal == Signal::SYS.as_raw() => {
                Ok(Err("a system call filter forbids them".to_owned()))
            }
            Some(_) => {
                Err(io::Error::other(format!("a sandbox probe ended with {}", output.status)))
            }
        }
    }

    /// Runs the probe in this process, which is unusable afterwards.
    pub(crate) fn run(self) -> io::Result<String> {
        match self {
            Self::Landlock => landlock_abi().map(|abi| abi.to_string()),
            Self::Seccomp => {
                filter::compile(Fallbacks::default(), Behaviour::default(), UserCalls::Real)?
                    .iter()
                    .try_for_each(filter::apply)?;
                Ok(String::new())
            }
            Self::Namespaces { pids } => {
                mounts::prepare(pids, false, CapabilitySet::empty())?;
                Self::Mounts { pids }.run_in_child()?.map_err(io::Error::other)
            }
            Self::EqualNamespaces { maps_user } => {
                mounts::prepare(true, maps_user, CapabilitySet::empty())?;
                mounts::name_host(None)?;
                Self::Mounts { pids: true }.run_in_child()?.map_err(io::Error::other)
            }
            Self::Image => {
                mounts::prepare(false, true, overlay::CAPABILITY)?;
                Self::ImageInit.run_in_child()?.map_err(io::Error::other)
            }
            Self::ImageInit => {
                mounts::prepare_process_one()?;
                Self::Overlay.run_in_child()?.map_err(io::Error::other)
            }
            Self::Overlay => overlay::probe().map(|()| String::new()),
            Self::Trace => {
                tracer::probe(ProcessRole::Probe(Self::Traced).command()?).map(|()| String::new())
            }
            Self::Traced => {
                wait_for_tracer().and_then(|()| tracer::check_from_inside()).map(|()| String::new())
            }
            Self::FixedAddresses => fix_addresses().map(|()| String::new()),
            Self::Seal { maps_user } => {
                Namespaces::create(&NetworkPlan::Shared { maps_user }).and(Ok(String::new()))
            }
            Self::Network => {
                Namespaces::create(&NetworkPlan::Own(Box::default())).and(Ok(String::new()))
            }
            Self::Mounts { pids } => mounts::enter(&mut AccessList::of_system()?, None, None, pids)
                .map(|()| String::new()),
        }
    }
}

fn landlock_abi() -> io::Result<i32> {
    let rules = Ruleset::default().handle_access(AccessFs::from_all(ABI::V1));
    let status = rules.and_then(Ruleset::create).and_then(RulesetCreated::restrict_self);
    Ok(match status.map_err(io::Error::other)?.landlock {
        LandlockStatus::Available { effective_abi, kernel_abi } => {
            kernel_abi.unwrap_or(effective_abi as i32)
        }
        LandlockStatus::NotEnabled | LandlockStatus::NotImplemented => 0,
    })
}

impl Limit {
    fn parse(text: &str) -> Result<Self, String> {
        let mut limit = Self { landlock: u8::MAX, namespaces: true };
        for word in text.split(',').map(str::trim).filter(|word| !word.is_empty()) {
            match word.strip_prefix("landlock=").map(str::parse) {
                Some(Ok(abi)) => limit.landlock = limit.landlock.min(abi),
                None if word == "no-namespaces" => limit.namespaces = false,
                _ => Err(format!("{LIMIT}: `{word}` is not `landlock=N` or `no-namespaces`"))?,
            }
        }
        Ok(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_parsed_and_invalid_values_are_named() {
        assert_eq!(Limit::parse(""), Ok(Limit { landlock: u8::MAX, namespaces: true }));
        let both = Limit::parse("landlock=2, no-namespaces");
        assert_eq!(both, Ok(Limit { landlock: 2, namespaces: false }));
        for invalid in ["landlock=", "landlock=-1", "landlock=256", "namespaces"] {
            assert!(Limit::parse(invalid).unwrap_err().contains(invalid));
        }
    }
}
