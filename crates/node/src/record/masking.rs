//! Hides the credentials in an exchange. It goes by names, so it can miss one.

use bytes::Bytes;
use memchr::memmem;
use percent_encoding::percent_decode_str;
use quorate_proof::{idempotency, passing::BOUND};
use quorate_types::{Exchange, Request, Response};
use regex::bytes::{Captures, Regex};
use serde_json::Value;
use std::{collections::BTreeSet, sync::LazyLock};

const MASK: &str = "***";

/// A name suggests a credential if it contains a part, or has a word or its plural.
const PARTS: &str = "passw passphrase passcode pwd secret token credential cookie csrf xsrf \
                     authoriz authentic session apikey privatekey accesskey sshkey";
const WORDS: &str = "pass pw key auth otp totp pin sig signature jwt";

/// The name in the head of a part of `multipart/form-data`.
static PART_NAME: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"(?i-u)form-data; *name="?([^";\r]*)"#));

/// A name with a plain value, in a text that is nearly JSON.
static MEMBER: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"(?s-u)"([^"]*)"\s*:\s*(?:"(?:[^"\\]|\\.)*"?|[^\s,{}\[\]]+)"#));

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("it is a constant")
}

fn is_secret(name: &str) -> bool {
    let mut spaced = String::new();
    let mut previous = ' ';
    for next in name.chars() {
        if next.is_uppercase() && previous.is_lowercase() {
            spaced.push(' ');
        }
        spaced.push(next.to_ascii_lowercase());
        previous = next;
    }
    let mut words = spaced.split(|next: char| !next.is_ascii_alphabetic());
    let lower = name.to_ascii_lowercase();
    PARTS.split(' ').any(|part| lower.contains(part))
        || words
            .any(|word| WORDS.split(' ').any(|known| [known, &format!("{known}s")].contains(&word)))
}

/// Masks values, and notes their names.
#[derive(Default)]
struct Masker(BTreeSet<String>);

impl Masker {
    fn hides(&mut self, name: &str) -> bool {
        let is_secret = is_secret(name);
        self.0.extend(is_secret.then(|| name.to_owned()));
        is_secret
    }

    fn pairs(&mut self, text: &str) -> String {
        let mut masked = String::with_capacity(text.len());
        for pair in text.split_inclusive('&') {
            let decoded = |name| percent_decode_str(name).decode_utf8_lossy();
            match pair.split_once('=') {
                Some((name, value)) if self.hides(decoded(name).trim_start_matches('?')) => {
                    masked.extend([name, "=", MASK, if value.ends_with('&') { "&" } else { "" }]);
                }
                _ => masked.push_str(pair),
            }
        }
        masked
    }

    /// Masks a URL's query and its fragment.
    fn url(&mut self, url: &str) -> String {
        let Some(start) = url.find(['?', '#']) else { return url.to_owned() };
        let parts = Vec::from_iter(url[start..].split('#').map(|part| self.pairs(part)));
        format!("{}{}", &url[..start], parts.join("#"))
    }

    /// Returns whether it has changed anything.
    fn json(&mut self, value: &mut Value) -> bool {
        let mut has_changed = false;
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| has_changed |= self.json(item)),
            Value::Object(children) => {
                for (name, child) in children {
                    if self.hides(name) {
                        *child = MASK.into();
                        has_changed = true;
                    }
                    has_changed |= self.json(child);
                }
            }
            _ => {}
        }
        has_changed
    }

    fn body(&mut self, body: &Bytes, content_type: Option<&str>) -> Bytes {
        let content_type = content_type.unwrap_or_default();
        match content_type.split_once("boundary=").and_then(|(_kind, rest)| rest.split(';').next())
        {
            Some(boundary) => self.parts(body, boundary.trim_matches([' ', '"'])).into(),
            None => self.plain_body(body, content_type),
        }
    }

    fn plain_body(&mut self, body: &Bytes, content_type: &str) -> Bytes {
        if let Ok(mut json) = serde_json::from_slice::<Value>(body) {
            return if self.json(&mut json) { json.to_string().into() } else { body.clone() };
        }
        let mask = |member: &Captures<'_>| match String::from_utf8_lossy(&member[1]) {
            name if self.hides(&name) => format!(r#""{name}":"{MASK}""#).into_bytes(),
            _ => member[0].to_vec(),
        };
        let body = Bytes::from(MEMBER.replace_all(body, mask).into_owned());
        if !content_type.is_empty() && !content_type.to_ascii_lowercase().contains("urlencoded") {
            return body;
        }
        let text = String::from_utf8_lossy(&body);
        let masked = self.pairs(&text);
        if masked == text { body } else { masked.into() }
    }

    fn parts(&mut self, body: &Bytes, boundary: &str) -> Vec<u8> {
        let delimiter = format!("\r\n--{boundary}");
        let ends = memmem::find_iter(body, &delimiter).chain([body.len()]);
        let mut masked = Vec::with_capacity(body.len());
        let mut start = 0;
        for end in ends {
            let part = body.slice(start..end);
            start = end;
            let head_end =
                memmem::find(&part, b"\r\n\r\n").map_or(part.len(), |position| position + 4);
            let (head, value) = (&part[..head_end], part.slice(head_end..));
            masked.extend(head);
            match PART_NAME.captures(head) {
                Some(name) if self.hides(&String::from_utf8_lossy(&name[1])) => {
                    masked.extend(MASK.bytes())
                }
                _ => masked.extend(self.plain_body(&value, "text/plain")),
            }
        }
        masked
    }

    fn fields(&mut self, fields: &[(String, String)]) -> Vec<(String, String)> {
        let mask = |(name, value): &(String, String)| {
            (name.clone(), if self.hides(name) { MASK.to_owned() } else { self.url(value) })
        };
        fields.iter().filter(|(name, _value)| name != BOUND).map(mask).collect()
    }

    fn exchange(&mut self, Exchange { request, response }: &Exchange) -> Exchange {
        let request = Request {
            query: self.pairs(&request.query),
            fields: self.fields(&request.fields),
            body: self.body(&request.body, request.field("content-type")),
            ..Request::clone(request)
        };
        let response = Response {
            status: response.status,
            fields: self.fields(&response.fields),
            body: self.body(&response.body, response.field("content-type")),
        };
        Exchange { request: request.into(), response }
    }
}

/// Masks a URL's query.
pub(super) fn masked_query(query: &str) -> String {
    Masker::default().pairs(query)
}

/// Joins a command's words, without the values of `--password=VALUE` and `--password VALUE`.
pub(super) fn masked_command(words: &[String]) -> String {
    let previous = [""].into_iter().chain(words.iter().map(String::as_str));
    let mask = |(previous, word): (&str, &String)| match word.split_once('=') {
        _ if previous.starts_with('-') && !previous.contains('=') && is_secret(previous) => {
            MASK.to_owned()
        }
        Some((name, _value)) if is_secret(name) => format!("{name}={MASK}"),
        _ => word.clone(),
    };
    Vec::from_iter(previous.zip(words).map(mask)).join(" ")
}

/// Returns an exchange without its credentials, and without its headers' digests, with which a
/// reader could test guesses. It proves nothing any more.
#[must_use]
pub fn masked(exchange: &Exchange) -> Exchange {
    Masker::default().exchange(exchange)
}

/// Returns the names of an exchange's credentials. Its idempotency key opens only its response.
pub(super) fn credentials_in(exchange: &Exchange) -> BTreeSet<String> {
    let mut masker = Masker::default();
    masker.exchange(exchange);
    masker.0.remove(idempotency::HEADER);
    masker.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_is_masked_wherever_its_name_suggests_one() {
        let part = |name: &str, value: &str| {
            format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
        };
        let parts = |secret| format!("{}{}--b--", part("note", "tea"), part("user[pwd]", secret));
        for (kind, body, expected) in [
            (None, "author=ana&pass%77ord=x&_csrf=x", "author=ana&pass%77ord=***&_csrf=***"),
            (None, r#"[{"keyword": "a", "user": {"apiKey": 7}}]"#, r#""apiKey":"***""#),
            (None, r#"{ "passenger": "ana" }"#, r#"{ "passenger": "ana" }"#),
            (Some("multipart/form-data; boundary=b"), &parts("x\r\n-----y"), &parts(MASK)),
            (
                Some("multipart/mixed; boundary=\"b\""),
                &part("a", r#"{"otp":1}"#),
                r#"{"otp":"***"}"#,
            ),
            (
                Some("application/json"),
                "\u{feff}{\"api_keys\": \"a\\\"b\"}\n{}",
                r#"{"api_keys":"***"}"#,
            ),
        ] {
            let found = Masker::default().body(&body.to_owned().into(), kind);
            assert!(str::from_utf8(&found).unwrap().contains(expected), "{found:?}");
        }
        let fields = [
            ("cookie", "a=x"),
            ("x-api-key", "x"),
            ("location", "/reset?id=7&token=x"),
            ("referer", "/a?b=1#access_token=x"),
            (BOUND, "cookie=:x:"),
        ];
        let fields =
            Masker::default().fields(&fields.map(|(name, value)| (name.into(), value.into())));
        let values = Vec::from_iter(fields.iter().map(|(_name, value)| value));
        assert_eq!(values, [MASK, MASK, "/reset?id=7&token=***", "/a?b=1#access_token=***"]);
        let words = ["add", "--password", "x", "--token=x", "ana"].map(String::from);
        assert_eq!(masked_command(&words), "add --password *** --token=*** ana");
    }
}
