//! File descriptors: how many the process may have, and who gets them.
//!
//! Clients that hold connections open must not take the descriptors by which a replica reaches its
//! peers and its disk. So it keeps some for itself, and has its listeners refuse connections (503)
//! before the others are used up.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// Files, listeners, the runtime's own, handshakes of peers, a service instance.
const RESERVED: usize = 160;

/// What a peer takes: links both ways, one of them twice while it is dialled anew.
const PER_PEER: usize = 4;

/// How many connections each listener may hold open.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ConnectionLimits {
    pub(crate) gateway: usize,
    pub(crate) operations: usize,
}

/// As many descriptors as the system allows.
pub(crate) fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        warn!(%error, "the limit of open files stays");
    }
}

/// The connections that leave this replica of `n` descriptors enough, of those that are asked for.
pub(crate) fn connection_limits(n: usize, connections_max: usize) -> ConnectionLimits {
    let Some(limit) = getrlimit(Resource::Nofile).current else {
        return ConnectionLimits { gateway: connections_max, operations: connections_max };
    };
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let connection_limits = split_limit(limit, n, connections_max);
    if connection_limits.gateway < connections_max {
        warn!(
            limit,
            connections_max,
            clients = connection_limits.gateway,
            code = "descriptors-few",
            "fewer clients than configured: the limit of open files is too low"
        );
    }
    connection_limits
}

fn split_limit(limit: usize, n: usize, connections_max: usize) -> ConnectionLimits {
    let reserved = RESERVED + PER_PEER * n;
    // Where that is nearly all, clients get a quarter: a replica that serves nobody is of no use.
    let available = limit.saturating_sub(reserved).max(limit / 4);
    let operations = (available / 8).max(1);
    ConnectionLimits {
        gateway: connections_max.min((available - operations.min(available)).max(1)),
        operations: connections_max.min(operations),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_descriptors_that_the_replica_can_spare() {
        let of = |limit, n| {
            let connection_limits = split_limit(limit, n, 8_192);
            (connection_limits.gateway, connection_limits.operations)
        };
        assert_eq!(of(1 << 20, 4), (8_192, 8_192));
        assert_eq!(of(16_384, 4), (8_192, 2_026));
        assert_eq!(of(1_024, 4), (742, 106));
        assert_eq!(of(256, 4), (70, 10));
        assert_eq!(of(1, 4), (1, 1));
        for limit in [300, 1_024, 4_096] {
            let connection_limits = split_limit(limit, 13, 8_192);
            assert!(
                limit - connection_limits.gateway - connection_limits.operations >= 212,
                "{limit}"
            );
        }
    }
}
