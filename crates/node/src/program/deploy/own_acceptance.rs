//! Finds this replica's latest acceptance of a version.
//!
//! The replicated state is not enough. Other replicas keep an acceptance that timed out, and may
//! order it after a rollback. So the replica records each acceptance before it submits it.

use quorate_replica::Deployments;
use quorate_types::{Acceptance, Digest, ReplicaId, Wire as _};
use std::{fs, io, path::Path};

const FILE: &str = "accepted-version";

/// An acceptance that counts for an undecided deployment, or may do so later.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnAcceptance {
    pub(super) serial: u64,
    /// Its version, if the replicated state has the acceptance.
    pub(super) logged: Option<Digest>,
}

impl OwnAcceptance {
    pub(super) fn record(data: &Path, acceptance: &Acceptance) -> io::Result<()> {
        quorate_system::files::write(&data.join(FILE), acceptance.to_wire())
    }

    pub(super) fn find(data: &Path, me: ReplicaId, deployments: &Deployments) -> Option<Self> {
        let bytes = fs::read(data.join(FILE)).unwrap_or_default();
        let signed = Acceptance::from_wire(&bytes, bytes.len()).ok();
        let signed = signed.filter(|it| it.replica == me && it.deployment > deployments.count);
        let signed = signed.map(|it| Self { serial: it.serial, logged: None });
        let logged = deployments.accepted.get(&me);
        let logged = logged.map(|it| Self { serial: it.serial, logged: Some(it.version) });
        signed.into_iter().chain(logged).max_by_key(|it| (it.serial, it.logged.is_some()))
    }

    pub(super) fn is_logged_for(self, version: Digest) -> bool {
        self.logged == Some(version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::deploy::Accepted;
    use quorate_types::Signature;

    #[test]
    fn an_acceptance_counts_from_its_signing_until_its_deployment_is_decided() {
        let (data, replica, version) =
            (tempfile::tempdir().unwrap(), ReplicaId(1), Digest([7; 32]));
        let find = |count, logged_serial: Option<u64>| {
            let accepted = logged_serial.map(|serial| (replica, Accepted { version, serial }));
            let accepted = accepted.into_iter().collect();
            let deployments = Deployments { count, accepted, ..Deployments::default() };
            let own = OwnAcceptance::find(data.path(), replica, &deployments);
            own.map(|it| (it.serial, it.is_logged_for(version)))
        };
        assert_eq!([find(0, None), find(0, Some(4))], [None, Some((4, true))]);
        let signature = Signature([0; 64]);
        let signed = Acceptance { replica, deployment: 1, version, serial: 5, signature };
        OwnAcceptance::record(data.path(), &signed).unwrap();
        assert_eq!([find(0, None), find(0, Some(4))], [Some((5, false)); 2]);
        assert_eq!([find(0, Some(5)), find(1, None)], [Some((5, true)), None]);
    }
}
