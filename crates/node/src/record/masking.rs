//! Hides the credentials in an exchange. It goes by names, so it can miss one.

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use quorate_proof::{idempotency, passing::BOUND};
use quorate_types::{Exchange, Request, Response};
use regex::bytes::{Captures, Regex};
use serde_json::Value;
use std::{collections::BTreeSet, sync::LazyLock};

const MASK: &str = "***";

/// A name suggests a credential if it contains one of the first, or has one of the second as a
/// word.
const PARTS: &str =
    "passw passphrase secret token credential cookie csrf xsrf authorization session apikey";
const WORDS: &str = "pass pwd pw key auth otp totp pin sig signature jwt";

/// The name and the value of a part of `multipart/form-data`.
static PART: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?is-u)(form-data; *name="?([^";\r]*).*?\r\n\r\n).*?(\r\n--)"#;
    Regex::new(pattern).expect("it is a constant")
});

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
        || words.any(|word| WORDS.split(' ').any(|known| known == word))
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
        let kind = content_type.unwrap_or_default().to_ascii_lowercase();
        if let Ok(mut json) = serde_json::from_slice::<Value>(body) {
            return if self.json(&mut json) { json.to_string().into() } else { body.clone() };
        }
        if kind.starts_with("multipart/") {
            let mask = |part: &Captures<'_>| match self.hides(&String::from_utf8_lossy(&part[2])) {
                true => [&part[1], MASK.as_bytes(), &part[3]].concat(),
                false => part[0].to_vec(),
            };
            return PART.replace_all(body, mask).into_owned().into();
        }
        match str::from_utf8(body) {
            Ok(text) if kind.is_empty() || kind.contains("urlencoded") => self.pairs(text).into(),
            _ => body.clone(),
        }
    }

    fn fields(&mut self, fields: &[(String, String)]) -> Vec<(String, String)> {
        let mask = |(name, value): &(String, String)| match value.split_once('?') {
            _ if self.hides(name) => (name.clone(), MASK.to_owned()),
            Some((url, query)) => (name.clone(), format!("{url}?{}", self.pairs(query))),
            None => (name.clone(), value.clone()),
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
            (Some("multipart/form-data; boundary=b"), &parts("x\r\ny"), &parts(MASK)),
        ] {
            let found = Masker::default().body(&body.to_owned().into(), kind);
            assert!(str::from_utf8(&found).unwrap().contains(expected), "{found:?}");
        }
        let fields = [
            ("cookie", "a=x"),
            ("x-api-key", "x"),
            ("location", "/reset?id=7&token=x"),
            (BOUND, "cookie=:x:"),
        ];
        let fields =
            Masker::default().fields(&fields.map(|(name, value)| (name.into(), value.into())));
        let values = Vec::from_iter(fields.iter().map(|(_name, value)| value));
        assert_eq!(values, [MASK, MASK, "/reset?id=7&token=***"]);
    }
}
