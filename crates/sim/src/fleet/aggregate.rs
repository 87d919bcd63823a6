//! A model of `ring` groups, from link queues and the table of costs. Nothing in it is fitted.
//!
//! A leader sends one copy of a block after another, in the order of the ring. The poll follows the
//! copies. Its last voter posts it, and relays the record. All groups post at the same moment,
//! which is the worst case. Routing between groups is left out.

use super::{
    FleetConfig,
    machine::{ENTRY_COST, FSYNC},
};
use crate::world::{
    cost::{Costs, Operation, Work},
    network::transmission,
};
use std::time::Duration;

/// Approximate sizes on the wire: a request without its body, a vote, and a record with its proof.
const REQUEST_BYTES: u64 = 160;
const BALLOT_BYTES: u64 = 66;
const RECORD_BYTES: u64 = 2_500;
/// The messages on the way through the ordering group: request, forward, three phases, cosignature
/// and response.
const ORDER_HOPS: u32 = 7;

/// What a run would show.
#[derive(Clone, Copy, Debug)]
pub struct Estimate {
    /// The full blocks that all groups order in a second, under full load.
    pub blocks_per_s: f64,
    /// The time from proposing a lone block until three quarters of its group have executed it.
    pub block_delay: Duration,
}

fn cost(operations: &[(Operation, u64)]) -> Duration {
    let mut work = Work::default();
    operations.iter().for_each(|it| work.add(it.0, it.1));
    Costs::measured().of(&work)
}

/// Estimates a run of the engine `ring`.
#[must_use]
pub fn estimate(config: &FleetConfig) -> Estimate {
    use Operation::{Execute, HashByte, Sign, Step, Verify, VerifyBatched, VerifyStrict};
    let (n, groups) =
        (u32::from(config.replicas.max(3)), config.groups.map_or(1, |it| it.count.into()));
    // Both counts leave out the leader.
    let (voters, receivers) = (n / 2, (3 * n).div_ceil(4) - 1);
    let (link, send) = (config.distance(1), |bytes| transmission(bytes, config.bits_per_s));
    let (requests, votes) =
        (u32::try_from(config.batch).unwrap_or(u32::MAX), u64::from(voters) + 1);
    let (block, poll) =
        (u64::from(requests) * (config.payload as u64 + REQUEST_BYTES), votes * BALLOT_BYTES);

    let judge = cost(&[(HashByte, block), (Verify, 1), (Step, 1)]);
    let execute = (ENTRY_COST + cost(&[(Execute, 1)])) * requests + cost(&[(Sign, 2)]);
    let holds = |position: u32| send(block) * position + link + judge + FSYNC;
    let hop = link + send(poll / 2) + cost(&[(VerifyBatched, votes / 2), (Sign, 1), (Step, 1)]);
    let polled = holds(voters).max(holds(1) + hop * (voters - 1));

    let slot = cost(&[(Verify, 5), (VerifyStrict, 2), (Sign, 4), (Step, 9)]);
    let post = (send(poll) * 3).max(cost(&[(VerifyBatched, votes)]) + slot + ENTRY_COST);
    let ordered =
        polled + link * ORDER_HOPS + FSYNC * 3 + send(poll + RECORD_BYTES) + post * groups;
    let record = cost(&[(VerifyStrict, 4), (Step, 1)]);
    let told = ordered + send(poll + RECORD_BYTES) * receivers + link + record * 2 + FSYNC;

    let thread = judge + record + execute + cost(&[(VerifyStrict, votes), (Step, votes)]);
    let slowest = (send(block) * (n - 1)).max(thread).max(post * groups);
    Estimate {
        blocks_per_s: f64::from(groups) / slowest.as_secs_f64(),
        block_delay: told.max(holds(receivers)) + execute,
    }
}
