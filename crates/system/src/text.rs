//! Reads and writes times, and makes a user's text safe for a terminal.

use jiff::{Timestamp, civil::DateTime, tz::Offset};
use quorate_types::UnixMillis;

const EXPECTED: &str =
    "expected a time such as 2027-01-09 or 2027-01-09T14:30, in UTC or with an offset";

/// Returns a time as `2027-01-09T14:30:00.000Z`.
#[must_use]
pub fn utc(time: UnixMillis) -> String {
    let exact = i64::try_from(time.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    exact.map_or_else(|| format!("{} ms", time.0), |time| format!("{time:.3}"))
}

/// Reads a time.
///
/// # Errors
/// What was expected.
pub fn first_moment(text: &str) -> Result<UnixMillis, &'static str> {
    let without_offset = || Offset::UTC.to_timestamp(text.parse::<DateTime>()?);
    let time = text.parse::<Timestamp>().or_else(|_error| without_offset()).or(Err(EXPECTED))?;
    Ok(UnixMillis(u64::try_from(time.as_millisecond()).unwrap_or(0)))
}

/// Reads a time, and returns the end of the day, hour, minute or second that it names.
///
/// # Errors
/// What was expected.
pub fn last_moment(text: &str) -> Result<UnixMillis, &'static str> {
    let clock = text.split_once(['T', 't', ' ']).map(|(_date, rest)| rest);
    let clock = clock.and_then(|rest| rest.split(['Z', 'z', '+', '-']).next());
    let length_ms = match clock.map(|clock| clock.bytes().filter(u8::is_ascii_digit).count()) {
        None => 86_400_000,
        Some(..=2) => 3_600_000,
        Some(3..=4) => 60_000,
        Some(5..=6) => 1_000,
        Some(_) => 1,
    };
    Ok(UnixMillis(first_moment(text)?.0 + length_ms - 1))
}

/// Escapes each character that could move the cursor, or change the direction of a line. Those in
/// `kept` stay.
#[must_use]
pub fn visible(text: &str, kept: &str) -> String {
    let steers = |next: char| {
        matches!(next, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}')
            || ('\u{2066}'..='\u{2069}').contains(&next)
    };
    let mut safe = String::with_capacity(text.len());
    for next in text.chars() {
        if (next.is_control() || steers(next)) && !kept.contains(next) {
            safe.extend(next.escape_default());
        } else {
            safe.push(next);
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, test_runner::RngSeed};

    #[test]
    fn a_time_names_all_that_it_leaves_open() {
        for (text, first, last) in [
            ("2027-01-09", "2027-01-09T00:00:00.000Z", "2027-01-09T23:59:59.999Z"),
            ("2027-01-09 14:30", "2027-01-09T14:30:00.000Z", "2027-01-09T14:30:59.999Z"),
            ("2027-01-09T14:30:05+02:00", "2027-01-09T12:30:05.000Z", "2027-01-09T12:30:05.999Z"),
            ("2027-01-09T14:30:05.250Z", "2027-01-09T14:30:05.250Z", "2027-01-09T14:30:05.250Z"),
        ] {
            let ends = [first_moment(text), last_moment(text)].map(|time| utc(time.unwrap()));
            assert_eq!(ends, [first, last]);
        }
        assert!(first_moment("yesterday").is_err() && first_moment("2027-02-30").is_err());
    }

    #[test]
    fn a_users_text_cannot_steer_a_terminal() {
        assert_eq!(visible("ä\n\x1b[2J\u{202e}\t", "\t"), "ä\\n\\u{1b}[2J\\u{202e}\t");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_printed_time_names_only_itself(ms in 0..200_000_000_000_000_u64) {
            let text = utc(UnixMillis(ms));
            prop_assert_eq!([first_moment(&text), last_moment(&text)], [Ok(UnixMillis(ms)); 2]);
        }
    }
}
