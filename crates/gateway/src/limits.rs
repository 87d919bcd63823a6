//! The gateway's limits and timeouts, with their defaults.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The highest configurable number of header lines. hyper reserves space for this many.
pub const HEADER_LINES_MAX: usize = 100;

/// The header that counts the hops of a request between groups.
pub(crate) const HOPS: &str = "quorate-forwarded";
/// How many lines a request with [`HOPS`] may have beyond the limit. Routers add them.
pub(crate) const ROUTER_LINES: usize = 8;
/// The same allowance in bytes.
pub(crate) const ROUTER_BYTES: usize = 1024;

/// The minimum transfer rate for a large body.
const BYTES_PER_S_MIN: u64 = 32 << 10;

/// Returns how long this many bytes take at the minimum rate.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis((bytes as u64).saturating_mul(1000) / BYTES_PER_S_MIN)
}

/// The limits and timeouts of a gateway. Sizes are in bytes, and times in milliseconds.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// The maximum size of the request line and headers together. A larger head gets 431, or 414 if
    /// the target is the cause.
    pub head_bytes_max: usize,
    /// The maximum number of header lines, up to 100. A request with more gets 431.
    pub header_lines_max: usize,
    /// The maximum size of a request body (413) or response body (502). It must be equal on all
    /// replicas. The default is also the highest value. With layer 2, the default is 8388608, and
    /// new chains state 33554432. With `rules = 1`, it is 1 MiB.
    pub body_bytes_max: usize,
    /// The timeout from the first byte of a request head to its last (408). It also limits how long
    /// a new connection may stay silent.
    pub header_timeout_ms: u64,
    /// The timeout from the end of the head to the end of the body (408). Each 32 KiB received adds
    /// one second. It also limits each pause within a body.
    pub body_timeout_ms: u64,
    /// How long a connection may be idle between requests before the gateway closes it.
    pub idle_timeout_ms: u64,
    /// How long a client may accept no bytes of a response before the gateway disconnects it.
    pub write_timeout_ms: u64,
    /// How long a request may wait for its certificate (504). A retry with the same key gets the
    /// response later. Time in which the instances work or restart does not count.
    pub certify_timeout_ms: u64,
    /// How long open requests may continue after a shutdown begins.
    pub shutdown_grace_ms: u64,
    /// The maximum number of open connections. A further one replaces one of the address that has
    /// the most, or gets 503 if its own address has about as many. Half as many requests may wait
    /// for a larger head, and those do not count as in progress.
    pub connections_max: usize,
    /// The maximum number of requests in progress (503).
    pub in_flight_max: usize,
    /// The maximum number of requests in progress per client address, or per /64 for IPv6 (429).
    pub in_flight_per_client_max: usize,
    /// The maximum total size of the request bodies in progress (503), at least `body_bytes_max`.
    /// Unsent responses above 64 KiB may take as much again (504).
    /// The default is 16 times `body_bytes_max`, but between 64 and 256 MiB. With `rules = 1`, it
    /// is 64 MiB.
    pub in_flight_body_bytes_max: usize,
    /// The maximum number of open streams per HTTP/2 connection.
    pub streams_max: u32,
    /// The maximum size of the `Quorate-Proof` header if the client states no preference.
    pub inline_proof_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            head_bytes_max: 16 << 10,
            header_lines_max: 100,
            body_bytes_max: 1 << 20,
            header_timeout_ms: 10_000,
            body_timeout_ms: 30_000,
            idle_timeout_ms: 60_000,
            write_timeout_ms: 30_000,
            certify_timeout_ms: 10_000,
            shutdown_grace_ms: 5_000,
            connections_max: 8_192,
            in_flight_max: 4_096,
            in_flight_per_client_max: 1_024,
            in_flight_body_bytes_max: 64 << 20,
            streams_max: 256,
            inline_proof_bytes_max: 3 << 10,
        }
    }
}

impl Limits {
    /// Returns the part of a limit that requests for other groups may use.
    pub fn forwarded_share(limit: usize) -> usize {
        limit - limit / 4
    }

    /// Returns how many requests may wait for a larger head. Other requests keep half of the
    /// connections.
    pub(crate) fn waits_max(&self) -> usize {
        (self.connections_max / 2).max(1)
    }

    /// Returns [`Self::header_timeout_ms`] as a duration.
    pub fn header_timeout(&self) -> Duration {
        Duration::from_millis(self.header_timeout_ms)
    }

    /// Returns the deadline for a body's next bytes, measured from the end of the head. Only
    /// received bytes extend it, so a client gains no time by declaring a large length.
    pub(crate) fn body_deadline(&self, received: usize, elapsed: Duration) -> Duration {
        Duration::from_millis(self.body_timeout_ms) + transfer_time(received).min(elapsed)
    }

    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.idle_timeout_ms)
    }

    pub(crate) fn write_timeout(&self) -> Duration {
        Duration::from_millis(self.write_timeout_ms)
    }

    /// Returns [`Self::certify_timeout_ms`] as a duration.
    pub fn certify_timeout(&self) -> Duration {
        Duration::from_millis(self.certify_timeout_ms)
    }

    /// Returns how long a request with a body of this size may wait for its certificate. A large
    /// body must first reach the other replicas, so it gets one more second per MiB.
    pub fn certify_timeout_for(&self, body_bytes: usize) -> Duration {
        self.certify_timeout() + Duration::from_secs((body_bytes >> 20) as u64)
    }

    /// Returns [`Self::shutdown_grace_ms`] as a duration.
    pub fn shutdown_grace(&self) -> Duration {
        Duration::from_millis(self.shutdown_grace_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many seconds a body of 32 MiB times out at this rate, if it does.
    fn timed_out_after_s(rate: impl Fn(u64) -> usize) -> Option<u64> {
        let (limits, mut received) = (Limits::default(), 0);
        let mut allowed = limits.body_deadline(0, Duration::ZERO);
        for second in 1.. {
            let now = Duration::from_secs(second);
            if now > allowed {
                return Some(second);
            }
            received += rate(second);
            if received >= 32 << 20 {
                break;
            }
            if rate(second) > 0 {
                allowed = limits.body_deadline(received, now);
            }
        }
        None
    }

    #[test]
    fn the_largest_body_may_arrive_slowly_but_must_not_trickle_or_stall() {
        assert_eq!(timed_out_after_s(|_| 700 << 10), None);
        assert_eq!(timed_out_after_s(|_| 32 << 10), None);
        assert_eq!(timed_out_after_s(|_| 10), Some(31));
        assert_eq!(timed_out_after_s(|second| if second == 1 { 31 << 20 } else { 0 }), Some(32));
    }
}
