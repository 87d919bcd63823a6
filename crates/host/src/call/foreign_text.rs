//! Encodes or names the response headers that are not ASCII, which no proof can bind.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use quorate_system::locked;
use quorate_types::Response;
use regex::Regex;
use std::{
    collections::BTreeSet,
    sync::{LazyLock, Mutex},
};
use tracing::warn;

/// A service chooses the names, so only this many are logged.
const NAMES_MAX: usize = 32;

static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Matches each parameter of a header. The groups are its name, and its value with or without
/// quotes.
static PARAMETER: LazyLock<Option<Regex>> = LazyLock::new(|| {
    Regex::new(r#";[ \t]*([^=;" \t]+)[ \t]*=[ \t]*(?:"((?:[^"\\]|\\.)*)"|([^;]*))"#).ok()
});

/// The bytes that `filename*` encodes (RFC 8187).
const IN_FILE_NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// Percent-encodes such values, as browsers do with `Location`. Each character stands for a byte.
pub(super) fn encode_headers(response: &mut Response) {
    for (name, value) in &mut response.fields {
        // The program would get another cookie back than it has set.
        if value.is_ascii() || name == "set-cookie" {
            continue;
        }
        let mut encoded = percent_encode(&bytes_of(value), &AsciiSet::EMPTY).to_string();
        if name == "content-disposition"
            && let Some(file_name) = foreign_file_name(value)
        {
            let file_name = percent_encode(file_name.as_bytes(), IN_FILE_NAME);
            encoded = format!("{}; filename*=UTF-8''{file_name}", encoded.trim_end_matches(';'));
        }
        *value = encoded;
    }
}

fn bytes_of(latin1: &str) -> Vec<u8> {
    latin1.chars().filter_map(|character| u8::try_from(character).ok()).collect()
}

/// Returns a `filename` that the encoding changes, unless the header has a `filename*`.
fn foreign_file_name(disposition: &str) -> Option<String> {
    let parameters = Vec::from_iter(PARAMETER.as_ref()?.captures_iter(disposition));
    let named = |name| parameters.iter().find(|parameter| parameter[1].eq_ignore_ascii_case(name));
    if named("filename*").is_some() {
        return None;
    }
    let parameter = named("filename")?;
    let name = match parameter.get(2) {
        Some(quoted) => quoted.as_str().replace("\\\"", "\"").replace("\\\\", "\\"),
        None => parameter.get(3)?.as_str().trim_ascii_end().to_owned(),
    };
    // Browsers read a name as UTF-8 if they can, and otherwise as Latin-1.
    (!name.is_ascii()).then(|| String::from_utf8(bytes_of(&name)).unwrap_or(name))
}

/// Returns a warning for each such header of an instance's response. It quotes no value.
pub fn header_warnings(response: &Response) -> impl Iterator<Item = String> {
    let foreign = response.fields.iter().filter(|(_, value)| !value.is_ascii());
    foreign.map(|(name, _)| {
        format!(
            "the service's header {name} is not ASCII, so clients get the response without it, or \
             a 502; percent-encode its value"
        )
    })
}

/// Logs each of those warnings once per process.
pub(crate) fn log_header_warnings(response: &Response) {
    for warning in header_warnings(response) {
        let mut logged = locked(&LOGGED);
        if logged.len() < NAMES_MAX && logged.insert(warning.clone()) {
            warn!(code = "header-not-ascii", "{warning}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encoded(name: &str, value: &[u8]) -> String {
        let value = value.iter().copied().map(char::from).collect();
        let mut response =
            Response { fields: vec![(name.to_owned(), value)], ..Response::new(200) };
        encode_headers(&mut response);
        response.fields.remove(0).1
    }

    #[test]
    fn a_foreign_value_is_encoded_unless_it_is_a_cookie() {
        assert_eq!(encoded("location", "/caf\u{e9}?a=%20 b".as_bytes()), "/caf%C3%A9?a=%20 b");
        assert_eq!(encoded("x-columns", b"a\t\xe9"), "a\t%E9");
        assert_eq!(encoded("set-cookie", b"city=Z\xfcrich"), "city=Z\u{fc}rich");
    }

    #[test]
    fn a_foreign_file_name_also_gets_the_form_that_browsers_decode() {
        for (value, added) in [
            (&b"attachment; filename=\"\xc3\xa9 a;b.txt\""[..], "%C3%A9%20a%3Bb.txt"),
            (b"attachment;FileName = \xe9.txt ; size=1", "%C3%A9.txt"),
            (b"inline; filename=\"\xe9\\\"; filename*=x\";", "%C3%A9%22%3B%20filename%2A%3Dx"),
            (b"attachment; filename=\"\xe9\"; filename*=UTF-8''x", "x"),
        ] {
            let encoded = encoded("content-disposition", value);
            assert!(encoded.ends_with(&format!("; filename*=UTF-8''{added}")), "{encoded}");
            assert!(
                encoded.matches("UTF-8''").count() == 1 && !encoded.contains(";;"),
                "{encoded}"
            );
        }
        let other = b"form-data; name=\"\xe9\"; filename=a.txt";
        assert_eq!(
            encoded("content-disposition", other),
            "form-data; name=\"%E9\"; filename=a.txt"
        );
    }

    proptest! {
        #![proptest_config(crate::rehearsal::tests::seeded())]

        #[test]
        fn any_attachment_stays_one_and_becomes_ascii(name in "[ -~\t\u{80}-\u{ff}]{0,24}") {
            let value = bytes_of(&format!("attachment; filename=\"{name}"));
            let encoded = encoded("content-disposition", &value);
            prop_assert!(encoded.is_ascii() && encoded.starts_with("attachment; filename="));
        }
    }

    #[test]
    fn a_warning_names_the_header_and_not_its_value() {
        let fields = [("etag", "1"), ("set-cookie", "city=Z\u{fc}rich")];
        let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let warnings = Vec::from_iter(header_warnings(&Response { fields, ..Response::new(200) }));
        assert!(
            matches!(&warnings[..], [one] if one.contains("set-cookie") && !one.contains("city"))
        );
    }
}
