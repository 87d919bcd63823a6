//! The two forms of an `Idempotency-Key`: a quoted string (RFC 8941), or the same text without
//! quotes, as many clients send it.
//!
//! Both forms are the same key. An exchange holds the form that the client sent, because a verifier
//! rebuilds the exchange from the client's request. To compare keys, use [`quoted_form`].

use crate::request_check::quoted_string;
use quorate_types::Request;
use std::borrow::Cow;

/// The header's name, in lower case.
pub const HEADER: &str = "idempotency-key";

/// A client begins a key with this to say that nobody can guess it. Whoever has that key then gets
/// its response.
pub const SECRET_PREFIX: &str = "secret-";

/// Whether a key, in either form, begins with [`SECRET_PREFIX`].
#[must_use]
pub fn is_secret(value: &str) -> bool {
    value.strip_prefix('"').unwrap_or(value).starts_with(SECRET_PREFIX)
}

/// Whether a value is a key without quotes: printable ASCII without spaces, `"` and `\`.
#[must_use]
pub fn is_bare(value: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'"' && byte != b'\\';
    !value.is_empty() && value.bytes().all(is_plain)
}

/// Whether a request has a key without quotes.
#[must_use]
pub fn has_bare_key(request: &Request) -> bool {
    request.field(HEADER).is_some_and(is_bare)
}

/// Returns the key's text without its quotes, or `None` if the value is not a key in either form.
pub(crate) fn key_text(value: &str) -> Option<&str> {
    if is_bare(value) { Some(value) } else { quoted_string(value) }
}

/// Returns the form in which keys are compared. Only a key without quotes is changed.
#[must_use]
pub fn quoted_form(value: &str) -> Cow<'_, str> {
    if is_bare(value) { format!("\"{value}\"").into() } else { value.into() }
}

/// Returns the same key in its other form, if it has one.
#[must_use]
pub fn other_form(value: &str) -> Option<String> {
    if is_bare(value) {
        return Some(quoted_form(value).into_owned());
    }
    quoted_string(value).filter(|text| is_bare(text)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_every_short_key_compare_equal_and_a_quoted_key_never_changes() {
        const ALPHABET: [char; 7] = ['a', '-', '"', '\\', ' ', ',', 'é'];
        for length in 0..=5 {
            for number in 0..7_usize.pow(length) {
                let value: String =
                    (0..length).map(|at| ALPHABET[number / 7_usize.pow(at) % 7]).collect();
                let quoted = quoted_form(&value);
                assert_eq!(quoted_string(&quoted), key_text(&value), "{value}");
                assert!(quoted_string(&value).is_none() || quoted == value, "{value}");
                if let Some(other) = other_form(&value) {
                    assert_eq!(quoted_form(&other), quoted);
                    assert_eq!(other_form(&other), Some(value));
                }
            }
        }
    }
}
