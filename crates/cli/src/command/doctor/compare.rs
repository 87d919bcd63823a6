//! Compares two responses that should be equal: status, headers and body.

use super::{cause::Cause, durations};
use quorate_types::Response;
use quorate_version::canonical_json;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The maximum number of differences that are reported for one response.
const DIFFERENCES_MAX: usize = 64;

/// The maximum number of characters that are shown of a value.
const VALUE_CHARS_MAX: usize = 60;

/// One difference between two responses.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Difference {
    pub(super) location: Location,
    pub(super) cause: Cause,
    /// Each instance's value at that location, shortened.
    pub(super) values: [String; 2],
}

/// A part of a response.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Location {
    /// The whole response, which is missing.
    Response,
    /// The status code.
    Status,
    /// The covered header with this name.
    Header(String),
    /// The value at this path in a JSON body, such as `$.items[2].created_at`.
    Json(String),
    /// Any other body, starting at this offset.
    Byte(usize),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Response => f.write_str("the answer"),
            Self::Status => f.write_str("the status"),
            Self::Header(name) => f.write_str(name),
            Self::Json(path) => f.write_str(path),
            Self::Byte(offset) => write!(f, "the body at byte {offset}"),
        }
    }
}

impl Location {
    /// Replaces array indices by `*`, so that a difference in every element is reported once.
    pub(super) fn without_indices(&self) -> Self {
        let Self::Json(path) = self else { return self.clone() };
        let mut out = String::with_capacity(path.len());
        let mut pieces = path.split('[');
        out.push_str(pieces.next().unwrap_or_default());
        for piece in pieces {
            out.push('[');
            match piece.split_once(']') {
                Some((position, rest)) if position.bytes().all(|byte| byte.is_ascii_digit()) => {
                    out.push_str("*]");
                    out.push_str(rest);
                }
                _ => out.push_str(piece),
            }
        }
        Self::Json(out)
    }
}

/// The response of an instance, or the reason why there is none.
pub(super) type CallResult = Result<Response, String>;

/// Returns the differences between two results. `ports` lets it recognise the instances' addresses.
pub(super) fn compare(a: &CallResult, b: &CallResult, ports: [u16; 2]) -> Vec<Difference> {
    let (Ok(a), Ok(b)) = (a, b) else {
        let describe = |result: &CallResult| match result {
            Ok(response) => format!("status {}", response.status),
            Err(reason) => shorten(reason),
        };
        // A missing response always counts as a difference, even if both are missing.
        return vec![Difference {
            location: Location::Response,
            cause: Cause::Silence,
            values: [describe(a), describe(b)],
        }];
    };
    if a.status != b.status {
        // All other differences follow from this one, and would suggest useless options.
        let is_starting = [a.status, b.status].contains(&503);
        return vec![Difference {
            location: Location::Status,
            cause: if is_starting { Cause::NotReady } else { Cause::Unknown },
            values: [a.status.to_string(), b.status.to_string()],
        }];
    }
    let mut differences = Vec::new();
    compare_headers(a, b, ports, &mut differences);
    compare_bodies(a, b, ports, &mut differences);
    differences.truncate(DIFFERENCES_MAX);
    differences
}

fn compare_headers(a: &Response, b: &Response, ports: [u16; 2], out: &mut Vec<Difference>) {
    let by_name = |response: &Response| {
        let mut headers: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, value) in &response.fields {
            headers.entry(name.clone()).or_default().push(value.clone());
        }
        headers
    };
    let (a, b) = (by_name(a), by_name(b));
    for name in BTreeSet::from_iter(a.keys().chain(b.keys())) {
        let (a, b) = (a.get(name), b.get(name));
        if a == b {
            continue;
        }
        let text = |values: Option<&Vec<String>>| values.map(|values| values.join(" | "));
        let cause = match (text(a), text(b)) {
            _ if name == "set-cookie" => Cause::Session,
            _ if durations::is_name(name) => Cause::Duration,
            (Some(a), Some(b)) => Cause::from_texts(&a, &b, ports),
            _ => Cause::Unknown,
        };
        let describe = |values| text(values).map_or("absent".to_owned(), |text| shorten(&text));
        let location = Location::Header(name.clone());
        out.push(Difference { location, cause, values: [describe(a), describe(b)] });
    }
}

fn compare_bodies(a: &Response, b: &Response, ports: [u16; 2], out: &mut Vec<Difference>) {
    if a.body == b.body {
        return;
    }
    let json = |response: &Response| serde_json::from_slice::<Value>(&response.body).ok();
    if let (Some(x), Some(y)) = (json(a), json(b)) {
        let before = out.len();
        compare_json("$", &x, &y, ports, out);
        let is_same_value =
            canonical_json(&a.body).is_some_and(|a| Some(a) == canonical_json(&b.body));
        // If the values are equal, the formatting differs: of the document, a number or a string.
        let cause = if is_same_value { Cause::Spelling } else { Cause::Unknown };
        if out.len() > before {
            return;
        }
        let location = Location::Json("$".to_owned());
        out.push(Difference { location, cause, values: [text(&a.body, 0), text(&b.body, 0)] });
        return;
    }
    let offset = a.body.iter().zip(&b.body).take_while(|(a, b)| a == b).count();
    let from = offset.saturating_sub(10);
    let values = [text(&a.body, from), text(&b.body, from)];
    let lines = |body: &[u8]| {
        let mut lines: Vec<Vec<u8>> =
            body.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
        lines.sort_unstable();
        lines
    };
    let cause = if lines(&a.body) == lines(&b.body) {
        Cause::Order
    } else if durations::is_at(&a.body, offset) && durations::is_at(&b.body, offset) {
        Cause::Duration
    } else {
        let [a, b] = [word_at(&a.body, offset), word_at(&b.body, offset)];
        Cause::from_texts(&a, &b, ports)
    };
    out.push(Difference { location: Location::Byte(offset), cause, values });
}

fn compare_json(path: &str, a: &Value, b: &Value, ports: [u16; 2], out: &mut Vec<Difference>) {
    if out.len() >= DIFFERENCES_MAX || a == b {
        return;
    }
    let cause = match (a, b) {
        (Value::Object(x), Value::Object(y)) => {
            for name in BTreeSet::from_iter(x.keys().chain(y.keys())) {
                let path = format!("{path}{}", path_segment(name));
                match (x.get(name), y.get(name)) {
                    (Some(x), Some(y)) => compare_json(&path, x, y, ports, out),
                    (x, y) => {
                        let describe = |value: Option<&Value>| {
                            value.map_or("absent".to_owned(), |value| shorten(&value.to_string()))
                        };
                        out.push(Difference {
                            location: Location::Json(path),
                            cause: Cause::Unknown,
                            values: [describe(x), describe(y)],
                        });
                    }
                }
            }
            return;
        }
        (Value::Array(x), Value::Array(y)) if is_reordered(x, y) => Cause::Order,
        (Value::Array(x), Value::Array(y)) if x.len() == y.len() => {
            for (position, (x, y)) in x.iter().zip(y).enumerate() {
                compare_json(&format!("{path}[{position}]"), x, y, ports, out);
            }
            return;
        }
        _ if durations::is_value(path, a) && durations::is_value(path, b) => Cause::Duration,
        _ => Cause::from_scalars(a, b, ports),
    };
    let values = [shorten(&a.to_string()), shorten(&b.to_string())];
    out.push(Difference { location: Location::Json(path.to_owned()), cause, values });
}

/// Whether two arrays hold the same elements.
fn is_reordered(a: &[Value], b: &[Value]) -> bool {
    let sorted = |values: &[Value]| {
        let mut texts: Vec<String> = values.iter().map(Value::to_string).collect();
        texts.sort_unstable();
        texts
    };
    a.len() == b.len() && sorted(a) == sorted(b)
}

/// Formats a member's name for a path: `.name`, or `["a name"]` if it is not an identifier.
fn path_segment(name: &str) -> String {
    let is_identifier = |name: &str| {
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && name.bytes().next().is_some_and(|first| !first.is_ascii_digit())
    };
    if is_identifier(name) { format!(".{name}") } else { format!("[{}]", Value::from(name)) }
}

/// Returns the word that contains the byte at `offset`.
fn word_at(body: &[u8], offset: usize) -> String {
    let is_word_byte = |byte: &u8| !byte.is_ascii_whitespace() && !b"<>\"'(),;".contains(byte);
    let offset = offset.min(body.len());
    let before = body[..offset].iter().rev().take_while(|byte| is_word_byte(byte)).count();
    let after = body[offset..].iter().take_while(|byte| is_word_byte(byte)).count();
    String::from_utf8_lossy(&body[offset - before..offset + after]).into_owned()
}

fn text(body: &[u8], from: usize) -> String {
    shorten(&String::from_utf8_lossy(&body[from.min(body.len())..]))
}

/// Shortens a value, and replaces control characters so that it fits on one line.
fn shorten(text: &str) -> String {
    let mut out: String =
        text.chars().take(VALUE_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
    if text.chars().nth(VALUE_CHARS_MAX).is_some() {
        out.push_str("..");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_status_hides_the_rest_and_a_503_means_that_the_program_still_starts() {
        let page = Ok(Response::new(200).with_field("etag", "1").with_body("text/plain", "tea"));
        for (status, cause) in [(404, Cause::Unknown), (503, Cause::NotReady)] {
            let found = compare(&page, &Ok(Response::new(status)), [0; 2]);
            assert_eq!(Vec::from_iter(found.iter().map(|it| it.cause)), [cause]);
        }
    }

    const PORTS: [u16; 2] = [9000, 9001];

    fn json(body: &str) -> CallResult {
        Ok(Response::new(200).with_body("application/json", body.to_owned()))
    }

    fn locations(a: &CallResult, b: &CallResult) -> Vec<(String, Cause)> {
        let differences = compare(a, b, PORTS).into_iter();
        differences.map(|it| (it.location.to_string(), it.cause)).collect()
    }

    #[test]
    fn equal_responses_have_no_differences() {
        assert_eq!(locations(&json("{\"a\":1}"), &json("{\"a\":1}")), []);
    }

    #[test]
    fn a_json_difference_is_located_by_its_path() {
        let a = "{\"items\":[{\"at\":\"2026-01-01\"},{\"at\":\"2026-01-01\"}],\"a b\":1,\"n\":0}";
        let b = "{\"items\":[{\"at\":\"2026-01-01\"},{\"at\":\"2026-01-02\"}],\"a b\":2}";
        let expected = [
            ("$[\"a b\"]".to_owned(), Cause::Unknown),
            ("$.items[1].at".to_owned(), Cause::Time),
            ("$.n".to_owned(), Cause::Unknown),
        ];
        assert_eq!(locations(&json(a), &json(b)), expected);
        let location = Location::Json("$.items[1][\"a[0]\"].at[22]".to_owned());
        assert_eq!(location.without_indices().to_string(), "$.items[*][\"a[*]\"].at[*]");
    }

    #[test]
    fn order_and_formatting_are_distinguished_from_different_values() {
        let differences = |a, b| locations(&json(a), &json(b));
        assert_eq!(
            differences("{\"t\":[1,2]}", "{\"t\":[2,1]}"),
            [("$.t".to_owned(), Cause::Order)]
        );
        let reformatted = [("$".to_owned(), Cause::Spelling)];
        assert_eq!(differences("{\"a\":1,\"b\":2}", "{\"b\":2, \"a\":1}"), reformatted);
        // Canonical JSON does not change how a string is escaped.
        assert_eq!(differences("\"a\"", "\"\\u0061\""), [("$".to_owned(), Cause::Unknown)]);
        assert_eq!(differences("[1]", "[1,2]"), [("$".to_owned(), Cause::Unknown)]);
    }

    #[test]
    fn headers_text_bodies_and_missing_responses_are_compared() {
        let plain = |status, body: &str, etag: &str| -> CallResult {
            let response = Response::new(status).with_body("text/plain", body.to_owned());
            Ok(response.with_field("etag", etag))
        };
        let a = plain(200, "hello 2026-01-31 world", "\"12345678\"");
        let b = plain(200, "hello 2026-02-01 world", "\"12345679\"");
        let expected =
            [("etag".to_owned(), Cause::Random), ("the body at byte 12".to_owned(), Cause::Time)];
        assert_eq!(locations(&a, &b), expected);
        assert_eq!(locations(&a, &Err("timed out".to_owned()))[0].1, Cause::Silence);
        let silent: CallResult = Err("timed out".to_owned());
        assert_eq!(locations(&silent, &silent)[0].0, "the answer");
        let cookie = |value| Ok(Response::new(200).with_field("set-cookie", value));
        let expected = [("set-cookie".to_owned(), Cause::Session)];
        assert_eq!(locations(&cookie("s=1"), &cookie("s=2")), expected);
        let (a, b) = (plain(200, "x\ny", "\"1\""), plain(200, "y\nx", "\"1\""));
        assert_eq!(locations(&a, &b)[0].1, Cause::Order);
    }
}
