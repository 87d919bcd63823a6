//! What an organisation's proxy signs for one of its people, and the replicas pass to the program.
//!
//! Logs replay through these rules, so another one needs another edition.

use crate::{as_sent::Tolerance, passing::CREDENTIALS};

/// The request header in which an organisation names one of its people.
pub const SIGNED_USER: &str = "signed-user";

/// What a name consists of, for messages.
pub const NAME_RULE: &str = "a name has 1 to 100 letters, digits or characters of ._@+-";

/// The headers that reach every program. None of them says who sends a request.
const PASSED: [&str; 12] = [
    "accept",
    "accept-language",
    "cache-control",
    "content-type",
    "idempotency-key",
    "origin",
    "range",
    "referer",
    "x-csrf-token",
    "x-csrftoken",
    "x-requested-with",
    "x-xsrf-token",
];
const PASSED_PREFIXES: [&str; 3] = ["hx-", "if-", "sec-fetch-"];

/// Whether this may be a person's name, as [`NAME_RULE`] says.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._@+-".contains(&byte);
    (1..=100).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Whether a header passes without being listed. `name` must be in lower case.
#[must_use]
pub fn always_passes(name: &str) -> bool {
    PASSED.contains(&name) || PASSED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Checks a further header that operators let pass. `identifying` is the header that names people.
/// Both must be in lower case.
///
/// # Errors
/// Why it cannot pass.
pub fn check_further_header(name: &str, identifying: &str) -> Result<(), String> {
    // Many servers read `_` as `-`.
    let [plain, identifying] = [name, identifying].map(|name| name.replace('_', "-"));
    if plain == identifying || plain == SIGNED_USER || CREDENTIALS.contains(&&*plain) {
        return Err(format!("the header {name:?} identifies people, so it must not pass"));
    }
    if !Tolerance::default().is_essential(name, "text") {
        return Err(format!("the header {name:?} cannot pass, because no client signs it"));
    }
    Ok(())
}

/// Returns what a browser sends back for a `Set-Cookie`, as `NAME=VALUE`.
///
/// It is `None` if a server could read a further cookie in it, or across it and its neighbour. Some
/// servers split at a comma or a space, but a further cookie needs a `=` too.
#[must_use]
pub fn cookie_of(set_cookie: &str) -> Option<String> {
    let (name, value) = set_cookie.split(';').next()?.split_once('=')?;
    let [name, value] = [name, value].map(|text| text.trim_matches([' ', '\t']));
    let unquoted = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let inner = unquoted.unwrap_or(value);
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b",\"".contains(&byte);
    let may_split = !inner.contains('=');
    let is_whole = !name.is_empty()
        && name.bytes().all(is_plain)
        && inner.bytes().all(|byte| is_plain(byte) || may_split && b", ".contains(&byte))
        && !inner.ends_with('\\');
    is_whole.then(|| format!("{name}={value}"))
}

/// Like [`cookie_of`], but `None` for every cookie with a comma or a space, as in edition 5.
#[must_use]
pub fn plain_cookie_of(set_cookie: &str) -> Option<String> {
    cookie_of(set_cookie).filter(|cookie| !cookie.contains([',', ' ']))
}

/// Splits the value of `Cookie` into its pairs.
pub fn cookies_in(header: &str) -> impl Iterator<Item = &str> {
    header.split(';').map(|pair| pair.trim_matches([' ', '\t']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cookie_that_hides_no_other_is_taken() {
        for (line, expected) in [
            ("sid=a1; Path=/; HttpOnly", Some("sid=a1")),
            (" sid = a=1 ", Some("sid=a=1")),
            ("sid=\"a\\054b\"", Some("sid=\"a\\054b\"")),
            ("sid=; Max-Age=0", Some("sid=")),
            ("cart=1,2", Some("cart=1,2")),
            ("city=New York; Path=/", Some("city=New York")),
            ("theme=a sid=1", None),
            ("theme=a,sid=1", None),
            ("theme=a\tsid=1", None),
            ("theme=\"a; sid=1", None),
            ("theme=\"sid=1", None),
            ("theme=\"a\\\"", None),
            ("=sid=1", None),
            ("sid; a=1", None),
        ] {
            assert_eq!(cookie_of(line).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn every_short_cookie_that_is_taken_is_read_back_as_itself() {
        const ALPHABET: [char; 7] = ['a', '=', ';', '"', '\\', ' ', ','];
        for number in 0..7_usize.pow(6) {
            let line: String = (0..6).map(|at| ALPHABET[number / 7_usize.pow(at) % 7]).collect();
            let Some(pair) = cookie_of(&line) else { continue };
            assert_eq!(Vec::from_iter(cookies_in(&format!("{pair}; b=1"))), [&pair, "b=1"]);
            assert!(pair.matches('"').count() % 2 == 0, "{line}");
            assert!(!pair.split([' ', ',']).skip(1).any(|piece| piece.contains('=')), "{line}");
            assert_eq!(plain_cookie_of(&line).is_some(), !pair.contains([' ', ',']), "{line}");
        }
    }

    #[test]
    fn no_credential_and_no_unsigned_header_can_be_listed() {
        assert_eq!(check_further_header("x-page-size", "remote-user"), Ok(()));
        for name in ["remote-user", "remote_user", "cookie", "authorization", "signed-user"] {
            let reason = check_further_header(name, "remote_user").unwrap_err();
            assert!(reason.contains("identifies") && !always_passes(name), "{name}");
        }
        for name in ["user-agent", "x-forwarded-user", "host", "quorate-signer", "a_b", "a b", ""] {
            assert!(check_further_header(name, "remote-user").unwrap_err().contains("signs"));
        }
    }
}
