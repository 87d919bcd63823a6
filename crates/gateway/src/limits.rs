//! Every bound of the gateway, with its default.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The lowest rate at which a large body may travel, in bytes per second.
const BYTES_PER_S_MIN: u64 = 32 << 10;

/// How long so many bytes may travel.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis((bytes as u64).saturating_mul(1000) / BYTES_PER_S_MIN)
}

/// What a gateway accepts, waits for and holds at most. Sizes in bytes, times in milliseconds.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Request line and header fields together: 414 when the target alone is too long, else 431.
    pub head_bytes_max: usize,
    /// Header lines of a request, 100 at most: 431.
    pub header_lines_max: usize,
    /// Content of a request, and of a response: 413 and 502. The same at all members. Where the
    /// chain's `rules` are 2, the default is the most: 33554432, with layer 2 8388608.
    pub body_bytes_max: usize,
    /// From the first byte of a request head to its last: 408. Also how long a fresh connection
    /// may stay silent.
    pub header_timeout_ms: u64,
    /// From the end of the head to the end of the body, plus one second for each 32 KiB that has
    /// come: 408. Also the longest pause within a body.
    pub body_timeout_ms: u64,
    /// How long a connection may stay idle between requests before it is closed.
    pub idle_timeout_ms: u64,
    /// How long a client may refuse to take bytes of an answer before it is cut off.
    pub write_timeout_ms: u64,
    /// How long a request may wait for its certificate: 504. The same key fetches the answer later.
    pub certify_timeout_ms: u64,
    /// How long open requests may go on after shutdown was asked for.
    pub shutdown_grace_ms: u64,
    /// Open connections; one more is answered 503 and closed.
    pub connections_max: usize,
    /// Requests in progress: 503.
    pub in_flight_max: usize,
    /// Requests in progress from one client address (IPv6: one /64): 429.
    pub in_flight_per_client_max: usize,
    /// Content of all requests in progress together: 503. Where the chain's `rules` are 2, the
    /// default is sixteen of the longest.
    pub in_flight_body_bytes_max: usize,
    /// Streams that one HTTP/2 connection may have open.
    pub streams_max: u32,
    /// The longest `Quorate-Proof` field sent when the client states no preference.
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
    /// [`Self::header_timeout_ms`] as a duration.
    #[must_use]
    pub fn header_timeout(&self) -> Duration {
        Duration::from_millis(self.header_timeout_ms)
    }

    /// [`Self::body_timeout_ms`] as a duration.
    #[must_use]
    pub fn body_timeout(&self) -> Duration {
        Duration::from_millis(self.body_timeout_ms)
    }

    /// How long after its head a body's next bytes must have come, if so many have come by now.
    /// Only bytes that came earn time, so a stated length alone holds nothing for longer.
    pub(crate) fn body_deadline(&self, received: usize, elapsed: Duration) -> Duration {
        self.body_timeout() + transfer_time(received).min(elapsed)
    }

    /// [`Self::idle_timeout_ms`] as a duration.
    #[must_use]
    pub fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.idle_timeout_ms)
    }

    /// [`Self::write_timeout_ms`] as a duration.
    #[must_use]
    pub fn write_timeout(&self) -> Duration {
        Duration::from_millis(self.write_timeout_ms)
    }

    /// [`Self::certify_timeout_ms`] as a duration.
    #[must_use]
    pub fn certify_timeout(&self) -> Duration {
        Duration::from_millis(self.certify_timeout_ms)
    }

    /// [`Self::shutdown_grace_ms`] as a duration.
    #[must_use]
    pub fn shutdown_grace(&self) -> Duration {
        Duration::from_millis(self.shutdown_grace_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many seconds a body of 32 MiB is given up, if it comes at this rate.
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
