//! The wall clock.

use quorate_types::UnixMillis;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the current time, or 0 if the clock is set to before 1970.
pub fn wall_clock() -> UnixMillis {
    UnixMillis(u64::try_from(since_epoch().as_millis()).unwrap_or(u64::MAX))
}

/// Returns the time since 1970, or zero if the clock is set to before then.
pub fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
