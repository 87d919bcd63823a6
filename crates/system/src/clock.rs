//! The wall clock.

use quorate_types::UnixMillis;
use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the current time, or 0 if the clock is set to before 1970.
pub fn wall_clock() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
