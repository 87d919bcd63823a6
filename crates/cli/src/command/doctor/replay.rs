//! Reads the requests that both instances receive.
//!
//! # Format
//!
//! The doctor's `--record` and `--replay` files have one JSON object per line. A request has
//! `path`, and optionally `method`, `headers`, `body` or `body_base64`, `time` in Unix
//! milliseconds, and the recorded `status`. A recording begins with a line of `recorded_at`,
//! `host`, `secret`, `hash_seed` and `edition`, which is 4 if it is missing, and `runtimes` if the
//! doctor added `java` or `go`. No cluster uses that secret. A request's seed depends on its
//! position, so removing a line invalidates the cookies and ids that later requests created.

use crate::{Failure, files::read_text};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::Method;
use quorate_proof::{ChainRules, Coverage, PublicUrl, passing::FieldRules, public_url::FORWARDED};
use quorate_types::{Call, Digest, Index, Request, Salt, UnixMillis};
use quorate_version::Mechanism;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::{Deserializer, Value};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    iter::repeat_n,
    path::Path,
    sync::Arc,
};

/// The maximum number of requests in a file.
const REQUESTS_MAX: usize = 100_000;

const FILE_BYTES_MAX: u64 = 256 << 20;

/// One line of a replay file.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Line {
    #[serde(default = "default_method")]
    pub(super) method: String,
    /// The path, including the query.
    pub(super) path: String,
    #[serde(default)]
    pub(super) headers: BTreeMap<String, String>,
    /// A string is sent unchanged, any other value as JSON, exactly as it is written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) body: Option<Value>,
    /// A body that is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) body_base64: Option<String>,
    /// The agreed time at which the request was recorded.
    pub(super) time: Option<u64>,
    /// The status of its response then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) status: Option<u16>,
}

impl Line {
    /// Replaces a JSON body with its text in the line. A parsed one has lost digits and order.
    fn keep_body_as(&mut self, written: &str) {
        if matches!(self.body, None | Some(Value::Null | Value::String(_))) {
            return;
        }
        let Some(text) = member_text(written, "body") else { return };
        self.body = Some(text.into());
        if !self.headers.keys().any(|name| name.eq_ignore_ascii_case("content-type")) {
            self.headers.insert("content-type".to_owned(), "application/json".to_owned());
        }
    }
}

/// Returns the text of a member of a valid JSON object.
fn member_text<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    // Each value follows one `{`, `:` or `,`.
    let split_value = |text: &'a str| {
        let text = text.trim_start().get(1..)?.trim_start();
        let mut values = Deserializer::from_str(text).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        text.split_at_checked(values.byte_offset())
    };
    let mut rest = object;
    loop {
        let (key, after_key) = split_value(rest)?;
        let (value, after_value) = split_value(after_key)?;
        if serde_json::from_str::<String>(key).ok()? == name {
            return Some(value);
        }
        rest = after_value;
    }
}

/// The first line of a recording. Its cookies and ids are valid only under these values.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Recording {
    pub(super) recorded_at: u64,
    pub(super) host: String,
    /// The secret of the doctor's instances, which no cluster uses.
    pub(super) secret: String,
    pub(super) hash_seed: u32,
    /// The mechanisms that the doctor added for the program's runtimes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) runtimes: BTreeSet<Mechanism>,
    /// The program's edition. A recording of 0.8.0 names none, and has [`UNNAMED_EDITION`].
    pub(super) edition: Option<u8>,
}

pub(super) const UNNAMED_EDITION: u8 = 4;

/// The requests of one check.
#[derive(Default)]
pub(super) struct Replay {
    pub(super) requests: Vec<Arc<Request>>,
    times: Vec<Option<u64>>,
    pub(super) statuses: Vec<Option<u16>>,
    pub(super) recording: Option<Recording>,
}

impl Replay {
    /// Returns the positions of the requests in the order in which they are sent. A recording has
    /// no repeats, which would change the seeds and use up its tokens.
    pub(super) fn schedule(&self) -> Vec<usize> {
        let times = |request: &Request| match request.method.as_str() {
            "GET" | "HEAD" if self.recording.is_none() => REPEATS,
            _ => 1,
        };
        let numbered = self.requests.iter().enumerate();
        numbered.flat_map(|(position, request)| repeat_n(position, times(request))).collect()
    }

    /// Returns the calls that every instance gets.
    pub(super) fn calls(&self, mut time: UnixMillis) -> Vec<Call> {
        let calls = (1..).zip(self.schedule()).map(|(index, at)| {
            time.0 = self.times.get(at).copied().flatten().unwrap_or(time.0.saturating_add(1));
            call(index, time, Arc::clone(&self.requests[at]))
        });
        calls.collect()
    }
}

/// Returns a call whose seed depends only on its index.
pub(super) fn call(index: u64, time: UnixMillis, request: Arc<Request>) -> Call {
    let mut seed = [0x5e; 32];
    seed[24..].copy_from_slice(&index.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    Call { index: Index(index), time, seed: Digest(seed), request }
}

fn default_method() -> String {
    "GET".to_owned()
}

/// Reads the requests of a replay file, in order.
pub(super) fn read(path: &Path, coverage: &Coverage) -> Result<Replay, Failure> {
    let length = fs::metadata(path).map_err(|error| Failure::file(path, &error))?.len();
    if length > FILE_BYTES_MAX {
        let message = format!("{}: longer than {FILE_BYTES_MAX} bytes", path.display());
        return Err(Failure::usage("replay-malformed", message));
    }
    let text = read_text(path)?;
    let replay = parse(&text, coverage).map_err(|reason| {
        Failure::usage("replay-malformed", format!("{}: {reason}", path.display()))
            .hint("write lines like {\"method\": \"POST\", \"path\": \"/orders\", \"body\": {..}}")
    })?;
    if replay.requests.is_empty() {
        let message = format!("{} contains no request", path.display());
        return Err(Failure::usage("replay-malformed", message));
    }
    Ok(replay)
}

/// The number of times that each GET or HEAD request is sent. One try is not enough, because two
/// random orders are sometimes equal by chance.
const REPEATS: usize = 8;

/// Returns the requests to send if there is no replay file.
pub(super) fn probes() -> Replay {
    let line = |method: &str, path: &str, body: Option<Value>| Line {
        method: method.to_owned(),
        path: path.to_owned(),
        body,
        ..Line::default()
    };
    let lines = [
        line("GET", "/", None),
        line("HEAD", "/", None),
        line("GET", "/nothing/is?here=", None),
        line("POST", "/nothing/is/here", Some(Value::Object(serde_json::Map::new()))),
        line("GET", "/", None),
    ];
    let coverage = Coverage::default();
    Replay {
        requests: lines.map(|line| request(line, &coverage).into()).into(),
        ..Replay::default()
    }
}

fn parse(text: &str, coverage: &Coverage) -> Result<Replay, String> {
    let mut replay = Replay::default();
    for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let number = number + 1;
        if replay.requests.is_empty()
            && let Ok(recording) = serde_json::from_str(line)
        {
            replay.recording = Some(recording);
            continue;
        }
        if replay.requests.len() == REQUESTS_MAX {
            return Err(format!("line {number}: more than {REQUESTS_MAX} requests"));
        }
        let written = line;
        let mut line: Line =
            serde_json::from_str(written).map_err(|error| format!("line {number}: {error}"))?;
        line.keep_body_as(written);
        let method = Method::from_bytes(line.method.as_bytes());
        if method.is_err()
            || method.is_ok_and(|method| [Method::TRACE, Method::CONNECT].contains(&method))
        {
            return Err(format!("line {number}: a gateway would refuse this method"));
        }
        if !line.path.starts_with('/') {
            return Err(format!("line {number}: the path must begin with a slash"));
        }
        if line
            .body_base64
            .as_ref()
            .is_some_and(|it| line.body.is_some() || BASE64_STANDARD.decode(it).is_err())
        {
            return Err(format!("line {number}: body_base64 must be base64, and the only body"));
        }
        replay.times.push(line.time);
        replay.statuses.push(line.status);
        replay.requests.push(request(line, coverage).into());
    }
    Ok(replay)
}

/// Builds the request that a gateway would order.
pub(super) fn request(line: Line, coverage: &Coverage) -> Request {
    let (path, query) = line.path.split_once('?').unwrap_or((&line.path, ""));
    let mut headers: BTreeMap<String, String> = line
        .headers
        .into_iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let body = match line.body {
        None | Some(Value::Null) => Bytes::from(
            BASE64_STANDARD.decode(line.body_base64.unwrap_or_default()).unwrap_or_default(),
        ),
        Some(Value::String(text)) => text.into(),
        Some(value) => {
            headers.entry("content-type".to_owned()).or_insert("application/json".to_owned());
            value.to_string().into()
        }
    };
    let mut fields: Vec<_> =
        coverage.request_fields().filter_map(|name| headers.remove_entry(name)).collect();
    let rules = FieldRules { chain: ChainRules::NEWEST, coverage };
    let forwarded = headers.remove_entry(FORWARDED);
    fields.extend(forwarded.filter(|(_name, value)| PublicUrl::of_forwarded(value).is_some()));
    fields.extend(headers.into_iter().filter(|it| rules.is_further(&it.0)));
    Request {
        method: line.method,
        path: path.to_owned(),
        query: format!("?{query}"),
        fields,
        body,
        salt: Salt([0; 16]),
        signature: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_becomes_the_request_that_a_gateway_would_order() {
        let text = "\n{\"path\":\"/a?b=1\",\"headers\":{\"ACCEPT\":\" x/y \",\"X-Own\":\"1\"}}\n\
                    {\"method\":\"POST\",\"path\":\"/\",\"body\":{\"n\":1}}\n\
                    {\"method\":\"PUT\",\"path\":\"/\",\"body\":\"text\"}\n";
        let coverage = Coverage { request: vec!["x-own".to_owned()], response: Vec::new() };
        assert!(
            parse(text, &coverage).unwrap().requests[0]
                .fields
                .contains(&("x-own".into(), "1".into()))
        );
        let requests = parse(text, &Coverage::default()).unwrap().requests;
        assert_eq!(requests.len(), 3);
        assert_eq!(requests[0].method, "GET");
        assert_eq!((requests[0].path.as_str(), requests[0].query.as_str()), ("/a", "?b=1"));
        assert_eq!(
            requests[0].fields,
            [("accept".into(), "x/y".into()), ("x-own".into(), "1".into())]
        );
        assert_eq!(&requests[1].body[..], b"{\"n\":1}");
        assert_eq!(requests[1].fields[0].1, "application/json");
        assert_eq!((&requests[2].body[..], requests[2].fields.len()), (&b"text"[..], 0));
        assert_eq!(requests[2].query, "?");
    }

    #[test]
    fn a_json_body_is_sent_as_it_is_written() {
        for body in [r#"{"to": "a,\"body\":", "amount": 25000000000000000001}"#, "1.50", "[ ]"] {
            let line = format!(r#" {{ "headers": {{"body": "x"}}, "body" : {body}, "path": "/"}}"#);
            assert_eq!(parse(&line, &Coverage::default()).unwrap().requests[0].body, body);
        }
    }

    #[test]
    fn an_error_names_the_invalid_line() {
        let methods =
            ["TRACE", "CONNECT", "A B"].map(|name| format!(r#"{{"method":"{name}","path":"/"}}"#));
        let others =
            ["{\"path\":\"/\",\"more\":1}", "{\"method\":\"GET\"}", "GET /", "{\"path\":\"x\"}"];
        for invalid in methods.iter().map(String::as_str).chain(others) {
            let text = format!("{{\"path\":\"/\"}}\n{invalid}");
            let reason = parse(&text, &Coverage::default()).err().unwrap();
            assert!(reason.starts_with("line 2: "), "{reason}");
        }
    }
}
