//! Reports what the sandbox enforces on this system, and what it does not.

use super::{
    filter::Fallbacks,
    kernel::{ABI_PORTS, ABI_SCOPES, ABI_SOCKETS, ABI_TRUNCATION, KernelFeatures},
};
use crate::exceptions::SandboxExceptions;
use std::{io, sync::Once};
use tracing::warn;

/// What the sandbox does for one program on this system.
#[derive(Debug)]
pub struct Enforcement {
    /// The names of the protections that apply.
    pub enforced: Vec<String>,
    /// Those of the others, each with its consequence.
    pub not_enforced: Vec<(&'static str, &'static str)>,
    /// What the program cannot do, because it has no namespaces.
    pub restrictions: Vec<String>,
}

impl KernelFeatures {
    /// Returns the protections that apply to a program with these exceptions.
    pub fn status(&self, exceptions: &SandboxExceptions, has_own_network: bool) -> Enforcement {
        let fallbacks = Fallbacks::of(self, exceptions);
        let mut enforced = Vec::new();
        let mut not_enforced = Vec::new();
        for (name, is_enforced, reason) in self.protections(fallbacks, has_own_network) {
            if is_enforced {
                enforced.push(name.to_owned());
            } else {
                let reason = if self.has_landlock() { reason } else { NO_LANDLOCK };
                not_enforced.push((name, reason));
            }
        }
        let restrictions = [
            (fallbacks.file_modes, "chmod and chown have no effect"),
            (fallbacks.sockets, "the program cannot use Unix sockets"),
            (fallbacks.truncation, "the program cannot truncate a file by its path"),
        ];
        let restrictions = restrictions.into_iter().filter(|(applies, _)| *applies);
        Enforcement {
            enforced,
            not_enforced,
            restrictions: restrictions.map(|(_, text)| text.to_owned()).collect(),
        }
    }

    /// Returns each protection's name, whether it is enforced, and the consequence if it is not.
    fn protections(
        &self,
        fallbacks: Fallbacks,
        has_own_network: bool,
    ) -> [(&'static str, bool, &'static str); 8] {
        let abi = self.landlock;
        let mounts = self.has_mounts();
        let is_private = mounts && has_own_network;
        let signals = if fallbacks.signals {
            "seccomp protects only processes and threads that ran before the program; the rest \
             needs Linux 6.12 or namespaces"
        } else {
            "the program can signal every process of its user; needs Linux 6.12 or namespaces"
        };
        [
            ("files", abi > 0, NO_LANDLOCK),
            (
                "truncation",
                abi >= ABI_TRUNCATION || mounts || fallbacks.truncation,
                "the program can empty keys and logs; needs Linux 6.2, namespaces or seccomp",
            ),
            (
                "file-modes",
                mounts || fallbacks.file_modes,
                "the program can change the modes of keys and logs; needs namespaces",
            ),
            (
                "unix-sockets",
                abi >= ABI_SOCKETS || mounts || fallbacks.sockets,
                "the program can connect to every socket of its user; needs Linux 7.1 or \
                 namespaces",
            ),
            (
                "abstract-sockets",
                is_private || abi >= ABI_SCOPES || fallbacks.sockets,
                "the program can connect to sockets without a path; needs Linux 6.12",
            ),
            (
                "tcp-ports",
                is_private || abi >= ABI_PORTS && self.seccomp,
                "the program can connect to operations listeners and other instances; needs Linux \
                 6.7 and seccomp",
            ),
            ("signals", abi >= ABI_SCOPES || self.pids, signals),
            (
                "private-tmp",
                mounts,
                "/tmp is closed, so the program must use TMPDIR, and it shares /dev/shm and the \
                 terminals of its user; needs namespaces",
            ),
        ]
    }

    /// Refuses a system on which a stranger's program could reach its user's files or sockets.
    pub fn check_holds_stranger(&self, exceptions: &SandboxExceptions) -> io::Result<()> {
        let essential = ["files", "truncation", "file-modes", "unix-sockets"];
        let gaps = self.status(exceptions, false).not_enforced;
        match gaps.iter().find(|(name, _reason)| essential.contains(name)) {
            Some((_name, reason)) => {
                Err(io::Error::other(format!("nobody trusts it, and {reason}")))
            }
            None => Ok(()),
        }
    }

    /// Logs what is not enforced, once per process.
    pub fn warn_once(&self, exceptions: &SandboxExceptions, has_own_network: bool) {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            let status = self.status(exceptions, has_own_network);
            for (name, reason) in &status.not_enforced {
                warn!(code = "sandbox-gap", "the sandbox does not enforce {name}: {reason}");
            }
            for restriction in &status.restrictions {
                warn!(code = "sandbox-gap", "without namespaces, {restriction}");
            }
        });
    }
}

const NO_LANDLOCK: &str = "the program is not confined; needs Linux 5.13 with Landlock";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exceptions::Allowance;

    fn gaps(landlock: u8, mounts: bool, seccomp: bool, allow: &[Allowance]) -> String {
        let no_mounts = (!mounts).then(String::new);
        let kernel =
            KernelFeatures { landlock, seccomp, no_mounts, pids: mounts && landlock < ABI_SCOPES };
        let status =
            kernel.status(&SandboxExceptions { open: Vec::new(), allow: allow.to_vec() }, false);
        assert_eq!(status.enforced.len() + status.not_enforced.len(), 8);
        status.not_enforced.into_iter().map(|(name, _reason)| name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn every_gap_of_a_system_is_named() {
        assert_eq!(gaps(6, true, true, &[]), "");
        assert_eq!(gaps(2, true, true, &[]), "abstract-sockets tcp-ports");
        assert_eq!(gaps(9, false, true, &[]), "private-tmp");
        assert_eq!(gaps(2, false, true, &[]), "tcp-ports signals private-tmp");
        assert_eq!(gaps(9, true, false, &[]), "tcp-ports");
        assert_eq!(gaps(2, false, false, &[]).split(' ').count(), 7);
        assert_eq!(gaps(0, false, false, &[]).split(' ').count(), 8);
    }

    #[test]
    fn an_allowance_is_a_gap_only_where_nothing_else_closes_it() {
        let both = [Allowance::FileModes, Allowance::UnixSockets];
        assert_eq!(gaps(6, true, true, &both), "");
        assert_eq!(gaps(6, false, true, &both), "file-modes unix-sockets private-tmp");
        assert_eq!(gaps(9, false, true, &both), "file-modes private-tmp");
    }

    #[test]
    fn a_network_of_its_own_closes_ports_and_abstract_sockets_on_every_kernel() {
        let kernel = KernelFeatures { landlock: 1, seccomp: true, no_mounts: None, pids: true };
        assert_eq!(kernel.status(&SandboxExceptions::default(), true).not_enforced, []);
    }

    #[test]
    fn a_stranger_needs_landlock() {
        let refused = KernelFeatures::default().check_holds_stranger(&SandboxExceptions::default());
        assert!(refused.unwrap_err().to_string().contains("not confined"));
    }
}
