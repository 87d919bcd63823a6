//! Guesses why two values differ, and suggests a fix.

use quorate_system::clock::since_epoch;
use serde::Serialize;
use serde_json::Value;

/// The directory names and host names of the two instances.
pub(super) const INSTANCE_NAMES: [&str; 2] = ["first", "second"];

/// The likely cause of a difference, mostly guessed from the two values alone.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Cause {
    /// At least one instance did not respond.
    Silence,
    /// One instance has said that it is unavailable.
    NotReady,
    /// The same JSON value, formatted differently.
    Spelling,
    /// The same elements in a different order.
    Order,
    /// A date or a time of day.
    Time,
    /// How long something took.
    Duration,
    /// A random value.
    Random,
    /// Numbers that differ in their last digits.
    Rounding,
    /// The same digits and letters with different separators.
    Locale,
    /// The instance's own port.
    Address,
    /// The instance's directory or host name.
    Surroundings,
    /// A cookie that contains a signed or encrypted time or random number.
    Session,
    /// An earlier request to a read route changed something.
    ReadWrites,
    /// Only the instance that waited between requests differs.
    Pause,
    /// Only the instance that started slowly differs.
    SlowStart,
    /// Both of those differ.
    Timing,
    /// A read differs only until it is repeated.
    Background,
    /// None of these.
    Unknown,
}

// The advice for a difference that the checks of timing found.
const AFTER_PAUSE: &str = "\
    likely cause: a timer or a monotonic clock. Instance 1 waited between requests, which a \
    replay does not, so a restart would fail. Fix: add `timers` to --agree, or switch off \
    background jobs and check expiry by the wall clock";
const AFTER_SLOW_START: &str = "\
    likely cause: a timer or a race during the start. Instance 1 started slowly, so a restart on \
    a busy machine would fail. Fix: finish starting before listening, or use --ready-output, and \
    keep nothing that depends on how long the start took";
const AFTER_BOTH: &str = "\
    likely cause: a timer, a monotonic clock or racing threads. It showed after a pause and \
    after a slow start, so a restart would fail. Fix: add `timers` to --agree, or switch off \
    background jobs and measure time by the wall clock";

// The advice for a program whose clock and randomness agree already.
const TRACED_TIME: &str = "\
    likely cause: a clock that a background thread caches, a timer, or RDTSC. Fix: read the \
    system's clock during the request, or add `timers` to --agree";
const TRACED_RANDOM: &str = "\
    likely cause: a generator that does not ask the system: one in each of several workers or \
    threads, one that is seeded from an address, RDRAND, or a static copy of OpenSSL. Fix: if it \
    has several workers, run one; otherwise see \"What cannot agree\" in docs/tasks/determinism.md";

impl Cause {
    /// Returns the likely cause and its fix as one line, without a final full stop.
    pub(super) fn advice(self, is_traced: bool) -> &'static str {
        match self {
            Self::Time if is_traced => TRACED_TIME,
            Self::Random | Self::Session if is_traced => TRACED_RANDOM,
            Self::Silence => {
                "likely cause: the instance crashed, was too slow or sent an invalid response. \
                 Fix: check its output and its response time"
            }
            Self::NotReady => {
                "likely cause: the program listens before it has started. Fix: pass the text that \
                 it prints once it is ready as --ready-output"
            }
            Self::Spelling => {
                "likely cause: equal JSON, formatted differently. Fix: set `canonical_json`, or \
                 write object members sorted by key"
            }
            Self::Order => {
                "likely cause: a set or map, whose order differs in each process. Fix: sort the \
                 elements"
            }
            Self::Time => {
                "likely cause: the local clock. Fix: take the time from the request's \
                 Quorate-Time header (Unix milliseconds), and format it in UTC"
            }
            Self::Duration => {
                "likely cause: a measured duration. Fix: switch it off in the program, or remove \
                 it with --replace-text, --replace-json or --volatile-field"
            }
            Self::Random => {
                "likely cause: a random value. Fix: derive ids from the request's Quorate-Index, \
                 and tokens from Quorate-Seed; before edition 5 or as a service by URL, mix in a \
                 secret that all instances share"
            }
            Self::Rounding => {
                "likely cause: floating-point rounding. Fix: use integers, or add floats in a \
                 fixed order on one thread"
            }
            Self::Locale => {
                "likely cause: the instance's locale. Fix: format with an explicit locale, or set \
                 LC_ALL=C.UTF-8 for all instances"
            }
            Self::Address => {
                "likely cause: the instance's own address. Fix: use a relative URL, or take the \
                 host name from the Host header"
            }
            Self::Surroundings => {
                "likely cause: the instance's folder or host name. Fix: leave it out of the \
                 response"
            }
            Self::Session => {
                "likely cause: a session id or an expiry time in a cookie. Fix: see the section \
                 on cookies in docs/tasks/determinism.md"
            }
            Self::ReadWrites => {
                "cause: an earlier request to a read route wrote, or drew from a random \
                 generator; instance 1 did not get it. Fix: remove that route from --read-route"
            }
            Self::Pause => AFTER_PAUSE,
            Self::SlowStart => AFTER_SLOW_START,
            Self::Timing => AFTER_BOTH,
            Self::Background => {
                "likely cause: work after an earlier response, because a repeated read agreed. \
                 Fix: finish each write before its response"
            }
            Self::Unknown => {
                "unknown cause: something differs between the processes. Fix: check the common \
                 causes in docs/tasks/determinism.md"
            }
        }
    }

    /// Guesses why two strings differ. `ports` holds each instance's port, if it is known.
    pub(super) fn from_texts(a: &str, b: &str, ports: [u16; 2]) -> Self {
        if let (Ok(a), Ok(b)) = (a.parse(), b.parse()) {
            return Self::from_numbers(a, b);
        }
        let same_without = |x: &str, y: &str| a.replace(x, "") == b.replace(y, "");
        if same_without(&ports[0].to_string(), &ports[1].to_string()) {
            Self::Address
        } else if same_without(INSTANCE_NAMES[0], INSTANCE_NAMES[1]) {
            Self::Surroundings
        } else if looks_like_a_time(a) && looks_like_a_time(b) {
            Self::Time
        } else if alphanumeric(a) == alphanumeric(b) && a.bytes().any(|byte| byte.is_ascii_digit())
        {
            Self::Locale
        } else if looks_random(a) && looks_random(b) {
            Self::Random
        } else {
            Self::Unknown
        }
    }

    /// Guesses why two JSON values differ. Only two strings or two numbers allow a guess.
    pub(super) fn from_scalars(a: &Value, b: &Value, ports: [u16; 2]) -> Self {
        match (a, b) {
            (Value::String(a), Value::String(b)) => Self::from_texts(a, b, ports),
            (Value::Number(a), Value::Number(b)) => {
                let float = |number: &serde_json::Number| number.as_f64().unwrap_or(f64::NAN);
                Self::from_numbers(float(a), float(b))
            }
            _ => Self::Unknown,
        }
    }

    fn from_numbers(a: f64, b: f64) -> Self {
        let now = since_epoch().as_secs_f64();
        // A timestamp in any unit from seconds to nanoseconds, within two days of now.
        let is_now = |value: f64| {
            [1.0, 1e3, 1e6, 1e9].iter().any(|unit| (value / unit - now).abs() < 172_800.0)
        };
        let is_long_fraction =
            |value: f64| value > 0.0 && value < 1.0 && value.to_string().len() > 12;
        if is_now(a) && is_now(b) {
            Self::Time
        } else if (a - b).abs() <= 1e-9 * a.abs().max(b.abs()) {
            Self::Rounding
        } else if is_long_fraction(a) && is_long_fraction(b) {
            Self::Random
        } else {
            Self::Unknown
        }
    }
}

/// Returns only the letters and digits of a text.
fn alphanumeric(text: &str) -> String {
    text.chars().filter(|c| c.is_alphanumeric()).collect()
}

/// Whether a text contains a date (`2026-01-31`, `31.1.2026`, `Jan 31`) or a time (`23:59`).
fn looks_like_a_time(text: &str) -> bool {
    const MONTHS_AND_DAYS: [&str; 19] = [
        "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec", "mon",
        "tue", "wed", "thu", "fri", "sat", "sun",
    ];
    let lower = text.to_ascii_lowercase();
    let mut words = lower.split(|c: char| !c.is_ascii_alphanumeric());
    let has_digits = lower.bytes().any(|byte| byte.is_ascii_digit());
    let is_name = |word: &str| word.get(..3).is_some_and(|start| MONTHS_AND_DAYS.contains(&start));
    text.len() <= 64
        && has_digits
        && (words.any(is_name)
            || has_digits_around(text, b'-')
            || has_digits_around(text, b':')
            || (text.len() <= 10 && ['.', '/'].iter().any(|it| text.matches(*it).count() == 2)))
}

/// Whether the separator occurs with two digits on each side.
fn has_digits_around(text: &str, separator: u8) -> bool {
    let is_digit = |byte: &u8| byte.is_ascii_digit();
    // The groups of a UUID can look like a date.
    !is_uuid(text)
        && text.as_bytes().windows(5).any(|window| {
            let [a, b, middle, c, d] = window else { return false };
            *middle == separator && [a, b, c, d].into_iter().all(is_digit)
        })
}

fn is_uuid(text: &str) -> bool {
    let groups: Vec<&str> = text.split('-').collect();
    groups.iter().map(|group| group.len()).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

/// Whether a text is a single token that is long enough to be generated.
fn looks_random(text: &str) -> bool {
    let word = text.trim_matches('"');
    let is_token_char = |c: char| c.is_ascii_alphanumeric() || "-_+/=.".contains(c);
    word.len() >= 8 && word.chars().all(is_token_char)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn texts(a: &str, b: &str) -> Cause {
        Cause::from_texts(a, b, [9000, 9001])
    }

    #[test]
    fn times_are_detected_in_many_formats() {
        for (a, b) in [
            ("2026-01-31T23:59:00Z", "2026-01-31T23:59:02Z"),
            ("Sat, 31 Jan 2026 23:59:00 GMT", "Sat, 31 Jan 2026 23:59:02 GMT"),
            ("23:59", "00:00"),
            ("31.1.2026", "1.2.2026"),
            ("1/31/2026", "2/1/2026"),
        ] {
            assert_eq!(texts(a, b), Cause::Time, "{a}");
        }
        let now = since_epoch();
        let millis = u64::try_from(now.as_millis()).unwrap();
        assert_eq!(Cause::from_scalars(&json!(millis), &json!(millis + 7), [0, 1]), Cause::Time);
        let seconds = now.as_secs_f64();
        assert_eq!(
            Cause::from_scalars(&json!(seconds), &json!(seconds + 1.5), [0, 1]),
            Cause::Time
        );
        assert_eq!(Cause::from_scalars(&json!(3), &json!(4), [0, 1]), Cause::Unknown);
    }

    #[test]
    fn random_values_are_detected() {
        let uuids =
            ("8a5b1111-22c1-4f2c-9f1a-0123456789ab", "8a5b1111-22c1-4f2c-9f1a-0123456789ac");
        assert_eq!(texts(uuids.0, uuids.1), Cause::Random);
        assert_eq!(texts("\"9f86d081884c\"", "\"60303ae22b99\""), Cause::Random);
        let a = json!(0.123_456_789_012_345);
        let b = json!(0.987_654_321_012_345);
        assert_eq!(Cause::from_scalars(&a, &b, [0, 1]), Cause::Random);
        assert_eq!(texts("yes", "no"), Cause::Unknown);
    }

    #[test]
    fn rounding_locales_and_addresses_are_detected() {
        let a = json!(0.1 + 0.2);
        let b = json!(0.3);
        assert_eq!(Cause::from_scalars(&a, &b, [0, 1]), Cause::Rounding);
        assert_eq!(texts("1,234.50", "1.234,50"), Cause::Locale);
        assert_eq!(texts("/tmp/x/first/f", "/tmp/x/second/f"), Cause::Surroundings);
        assert_eq!(texts("a1", "b1"), Cause::Unknown);
        assert_eq!(texts("http://h:9000/orders/1", "http://h:9001/orders/1"), Cause::Address);
    }

    #[test]
    fn advice_has_no_full_stop_and_no_double_space() {
        for cause in [Cause::Silence, Cause::Spelling, Cause::Order, Cause::Time, Cause::Random] {
            assert!(
                !cause.advice(false).ends_with('.') && !cause.advice(false).contains("  "),
                "{cause:?}"
            );
        }
    }
}
