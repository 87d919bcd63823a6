//! Formats the `Date` header from this machine's clock.
//!
//! hyper also writes one, but caches it until the next second is reached. If the clock is set back
//! by an hour, hyper would send the old date for an hour.

use http::HeaderValue;
use std::{
    cell::RefCell,
    time::{SystemTime, UNIX_EPOCH},
};

thread_local! {
    /// The last value that this thread formatted, with its Unix time in seconds.
    static CACHE: RefCell<Option<(u64, HeaderValue)>> = const { RefCell::new(None) };
}

/// Returns the `Date` for a response that is sent now.
pub(crate) fn now() -> HeaderValue {
    format_cached(SystemTime::now())
}

fn format_cached(time: SystemTime) -> HeaderValue {
    let second = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    CACHE.with_borrow_mut(|last| match last {
        Some((cached_second, value)) if *cached_second == second => value.clone(),
        _ => {
            let value = HeaderValue::try_from(httpdate::fmt_http_date(time));
            let value = value.unwrap_or(HeaderValue::from_static("Thu, 01 Jan 1970 00:00:00 GMT"));
            *last = Some((second, value.clone()));
            value
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_date_follows_a_clock_that_is_set_back() {
        let ahead = UNIX_EPOCH + Duration::from_secs(1_000_003_600);
        assert_eq!(format_cached(ahead), "Sun, 09 Sep 2001 02:46:40 GMT");
        assert_eq!(
            format_cached(ahead - Duration::from_secs(3600)),
            "Sun, 09 Sep 2001 01:46:40 GMT"
        );
    }
}
