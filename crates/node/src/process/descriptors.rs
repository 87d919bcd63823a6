//! Raises the limit on file descriptors, and divides them between the replica and its clients.
//!
//! Clients that hold connections open must not use up the descriptors that a replica needs for its
//! peers and its disk. So it reserves some, and refuses connections (503) beyond the rest.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// Reserved for files, listeners, the runtime, the peers' handshakes and a service instance.
const RESERVED: usize = 160;

/// Reserved per peer: a link in each direction, and replacements while they are dialled again.
const PER_PEER: usize = 4;

/// How many connections each listener may hold open.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ConnectionLimits {
    pub(crate) gateway: usize,
    pub(crate) operations: usize,
    /// What is left for connections to other groups.
    pub(crate) outgoing: usize,
}

/// Raises the soft limit to the hard limit.
pub(crate) fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        warn!(%error, "the limit on open files cannot be raised");
    }
}

/// Limits `connections_max` so that a replica in a cluster of `n` keeps enough descriptors, also
/// for its `outgoing` connections to other groups.
pub(crate) fn connection_limits(
    n: usize,
    outgoing: usize,
    connections_max: usize,
) -> ConnectionLimits {
    let Some(limit) = getrlimit(Resource::Nofile).current else {
        return ConnectionLimits {
            gateway: connections_max,
            operations: connections_max,
            outgoing: usize::MAX,
        };
    };
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let allowed = split_limit(limit - outgoing.min(limit / 2), n, connections_max);
    if allowed.gateway < connections_max {
        warn!(
            limit,
            connections_max,
            clients = allowed.gateway,
            code = "descriptors-few",
            "fewer clients than configured: the limit of open files is too low"
        );
    }
    ConnectionLimits { outgoing: allowed.outgoing + outgoing.min(limit / 2), ..allowed }
}

fn split_limit(limit: usize, n: usize, connections_max: usize) -> ConnectionLimits {
    let reserved = RESERVED + PER_PEER * n;
    // Clients get at least a quarter, because a replica that serves nobody is useless.
    let available = limit.saturating_sub(reserved).max(limit / 4);
    let operations = (available / 8).max(1);
    let gateway = connections_max.min((available - operations.min(available)).max(1));
    let operations = connections_max.min(operations);
    ConnectionLimits {
        gateway,
        operations,
        outgoing: available.saturating_sub(gateway + operations),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_descriptors_that_the_replica_can_spare() {
        let of = |limit, n| {
            let allowed = split_limit(limit, n, 8_192);
            (allowed.gateway, allowed.operations)
        };
        assert_eq!(of(1 << 20, 4), (8_192, 8_192));
        assert_eq!(of(16_384, 4), (8_192, 2_026));
        assert_eq!(of(1_024, 4), (742, 106));
        assert_eq!(of(256, 4), (70, 10));
        assert_eq!(of(1, 4), (1, 1));
        for limit in [300, 1_024, 4_096] {
            let allowed = split_limit(limit, 13, 8_192);
            assert!(limit - allowed.gateway - allowed.operations >= 212, "{limit}");
        }
    }
}
