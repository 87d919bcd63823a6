//! The keys of a Compose file that protect a service. They hold from edition 6 on.
//!
//! # Format
//!
//! A service of a bundle has them under `protection`, in this order, and each only if it is set.
//!
//! - **`capabilities`:** the names of all that it has, unless those are Docker's fourteen.
//! - **`groups`:** the names or ids of its first user's further groups.
//! - **`no_new_privileges`:** `true` if no file raises its rights.
//! - **`networks`:** by name, each with `internal` and `aliases`. Without this key, it is in the
//!   network `default`. An alias that no network lists holds in all of the service's networks.
//! - **`processes`, `memory_bytes`, `shared_bytes`:** its limits. The last is that of `/dev/shm`.
//! - **`mounts`:** by absolute target, each with `user`, `group`, `mode`, `bytes`, `executes` and
//!   `read_only`.

use crate::{bundle::Mount, rules::preamble::is_default};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Linux's capabilities, by their numbers.
const CAPABILITIES: &str = "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID \
    SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER \
    SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE \
    SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN \
    SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE";

/// The bits of those that Docker gives a container.
const OF_DOCKER: u64 = 0xa804_25fb;

/// The most groups, and the most networks, of one service.
const NAMES_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 64;

/// What keeps a service from doing harm.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Protection {
    /// Its capabilities, unless those are Docker's.
    #[serde(skip_serializing_if = "is_default")]
    pub capabilities: Option<BTreeSet<String>>,
    /// The further groups of its first user.
    #[serde(skip_serializing_if = "is_default")]
    pub groups: BTreeSet<String>,
    /// Whether no file raises its rights.
    #[serde(skip_serializing_if = "is_default")]
    pub no_new_privileges: bool,
    /// Its networks, by their names.
    #[serde(skip_serializing_if = "is_default")]
    pub networks: Networks,
    /// The most processes that it may have.
    #[serde(skip_serializing_if = "is_default")]
    pub processes: Option<u32>,
    /// The most memory that it should use.
    #[serde(skip_serializing_if = "is_default")]
    pub memory_bytes: Option<u64>,
    /// The size of its `/dev/shm`.
    #[serde(skip_serializing_if = "is_default")]
    pub shared_bytes: Option<u64>,
    /// The settings of its mounted files and temporary folders, by their absolute paths.
    #[serde(skip_serializing_if = "is_default")]
    pub mounts: BTreeMap<String, MountSettings>,
}

/// The networks of one service. If there are none, it is in that with the default name.
pub type Networks = BTreeMap<String, Network>;

/// A service's place in one network.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Network {
    /// Whether nothing leaves it.
    #[serde(skip_serializing_if = "is_default")]
    pub internal: bool,
    /// The names that the service has only here.
    #[serde(skip_serializing_if = "is_default")]
    pub aliases: BTreeSet<String>,
}

impl Network {
    /// The name of the network of a service that names none.
    pub const DEFAULT: &str = "default";
}

/// Who owns a mount, how large it is, and what it allows.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct MountSettings {
    /// The id of its user.
    #[serde(skip_serializing_if = "is_default")]
    pub user: Option<u32>,
    /// The id of its group.
    #[serde(skip_serializing_if = "is_default")]
    pub group: Option<u32>,
    /// Its permissions.
    #[serde(skip_serializing_if = "is_default")]
    pub mode: Option<u32>,
    /// The size of a temporary folder.
    #[serde(skip_serializing_if = "is_default")]
    pub bytes: Option<u64>,
    /// Whether the files in a temporary folder can be executed. They never raise rights.
    #[serde(skip_serializing_if = "is_default")]
    pub executes: bool,
    /// Whether nobody can write to a temporary folder.
    #[serde(skip_serializing_if = "is_default")]
    pub read_only: bool,
}

impl Protection {
    /// The most processes of a service that names no limit.
    pub const PROCESSES_MAX: u32 = 2_048;

    /// Returns the names of all capabilities, each with whether Docker gives it.
    pub fn known_capabilities() -> impl Iterator<Item = (&'static str, bool)> {
        CAPABILITIES.split(' ').zip(0..).map(|(name, number)| (name, OF_DOCKER >> number & 1 == 1))
    }

    /// Returns its capabilities, one in each bit.
    pub fn capability_bits(&self) -> u64 {
        let Some(own) = &self.capabilities else { return OF_DOCKER };
        let all = CAPABILITIES.split(' ').zip(0..);
        all.filter(|(name, _number)| own.contains(*name)).map(|(_name, number)| 1 << number).sum()
    }

    /// Returns the keys of a Compose file in which two services differ.
    pub(crate) fn differences(&self, other: &Self) -> [(&'static str, bool); 8] {
        [
            ("capabilities", self.capabilities != other.capabilities),
            ("group_add", self.groups != other.groups),
            ("no-new-privileges", self.no_new_privileges != other.no_new_privileges),
            ("networks", self.networks != other.networks),
            ("pids_limit", self.processes != other.processes),
            ("mem_limit", self.memory_bytes != other.memory_bytes),
            ("shm_size", self.shared_bytes != other.shared_bytes),
            ("owners or sizes of mounts", self.mounts != other.mounts),
        ]
    }

    /// Checks it for a service with these mounts.
    pub(crate) fn check(&self, mounts: &BTreeMap<String, Mount>) -> Result<(), String> {
        let is_known = |name: &String| CAPABILITIES.split(' ').any(|known| known == name);
        let aliases = self.networks.values().flat_map(|network| &network.aliases);
        let mut names = self.groups.iter().chain(self.networks.keys()).chain(aliases.clone());
        if [self.groups.len(), self.networks.len(), aliases.count()]
            .into_iter()
            .any(|it| it > NAMES_MAX)
            || names.any(|name| !(1..=NAME_BYTES_MAX).contains(&name.len()))
        {
            return Err(format!(
                "a service has at most {NAMES_MAX} groups, networks and aliases, with names of at \
                 most {NAME_BYTES_MAX} bytes"
            ));
        }
        let fits = |(target, settings): (&String, &MountSettings)| match mounts.get(target) {
            Some(Mount::Temporary) => settings.bytes != Some(0) && settings.mode <= Some(0o3777),
            _ if settings.mode > Some(0o1777) => false,
            Some(Mount::Files(_)) => {
                settings.bytes.is_none() && !settings.executes && !settings.read_only
            }
            Some(Mount::Volume { .. }) | None => false,
        };
        let limits = [self.processes.map(u64::from), self.memory_bytes, self.shared_bytes];
        let is_valid = self.capabilities.iter().flatten().all(is_known)
            && self.mounts.iter().all(fits)
            && !limits.contains(&Some(0));
        if is_valid { Ok(()) } else { Err("a capability, a limit or a mode is invalid".to_owned()) }
    }
}
