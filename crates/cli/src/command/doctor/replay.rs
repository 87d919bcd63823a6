//! Reads the requests that both instances receive.

use crate::{Failure, files::read_text};
use bytes::Bytes;
use quorate_proof::Coverage;
use quorate_types::{Request, Salt};
use serde::Deserialize;
use serde_json::Value;
use std::{collections::BTreeMap, fs, iter::repeat_n, path::Path, sync::Arc};

/// The maximum number of requests in a file.
const REQUESTS_MAX: usize = 100_000;

const FILE_BYTES_MAX: u64 = 256 << 20;

/// One line of a replay file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    #[serde(default = "default_method")]
    method: String,
    /// The path, including the query.
    path: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// A string is sent unchanged, any other value as JSON.
    #[serde(default)]
    body: Option<Value>,
}

fn default_method() -> String {
    "GET".to_owned()
}

/// Reads the requests of a replay file, in order.
pub(super) fn read(path: &Path, coverage: &Coverage) -> Result<Vec<Request>, Failure> {
    let length = fs::metadata(path).map_err(|error| Failure::file(path, &error))?.len();
    if length > FILE_BYTES_MAX {
        let message = format!("{}: longer than {FILE_BYTES_MAX} bytes", path.display());
        return Err(Failure::usage("replay-malformed", message));
    }
    let text = read_text(path)?;
    let requests = parse(&text, coverage).map_err(|reason| {
        Failure::usage("replay-malformed", format!("{}: {reason}", path.display()))
            .hint("write lines like {\"method\": \"POST\", \"path\": \"/orders\", \"body\": {..}}")
    })?;
    if requests.is_empty() {
        let message = format!("{} contains no request", path.display());
        return Err(Failure::usage("replay-malformed", message));
    }
    Ok(requests)
}

/// The number of times that each GET or HEAD request is sent. One try is not enough, because two
/// random orders are sometimes equal by chance.
const REPEATS: usize = 8;

/// Returns the positions of the requests in the order in which they are sent, with repeats.
pub(super) fn schedule(requests: &[Arc<Request>]) -> Vec<usize> {
    let times = |request: &Request| match request.method.as_str() {
        "GET" | "HEAD" => REPEATS,
        _ => 1,
    };
    let numbered = requests.iter().enumerate();
    numbered.flat_map(|(position, request)| repeat_n(position, times(request))).collect()
}

/// Returns the requests to send if there is no replay file.
pub(super) fn probes() -> Vec<Request> {
    let line = |method: &str, path: &str, body: Option<Value>| Line {
        method: method.to_owned(),
        path: path.to_owned(),
        headers: BTreeMap::new(),
        body,
    };
    let lines = [
        line("GET", "/", None),
        line("HEAD", "/", None),
        line("GET", "/nothing/is?here=", None),
        line("POST", "/nothing/is/here", Some(Value::Object(serde_json::Map::new()))),
        line("GET", "/", None),
    ];
    let coverage = Coverage::default();
    lines.into_iter().map(|line| request(line, &coverage)).collect()
}

fn parse(text: &str, coverage: &Coverage) -> Result<Vec<Request>, String> {
    let mut requests = Vec::new();
    for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let number = number + 1;
        if requests.len() == REQUESTS_MAX {
            return Err(format!("line {number}: more than {REQUESTS_MAX} requests"));
        }
        let line: Line =
            serde_json::from_str(line).map_err(|error| format!("line {number}: {error}"))?;
        if !line.path.starts_with('/') {
            return Err(format!("line {number}: the path must begin with a slash"));
        }
        requests.push(request(line, coverage));
    }
    Ok(requests)
}

/// Builds the request that a gateway would order. Only covered headers reach the service.
fn request(line: Line, coverage: &Coverage) -> Request {
    let (path, query) = line.path.split_once('?').unwrap_or((&line.path, ""));
    let mut headers: BTreeMap<String, String> = line
        .headers
        .into_iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let body = match line.body {
        None | Some(Value::Null) => Bytes::new(),
        Some(Value::String(text)) => text.into(),
        Some(value) => {
            headers.entry("content-type".to_owned()).or_insert("application/json".to_owned());
            value.to_string().into()
        }
    };
    let fields = coverage.request_fields().filter_map(|name| headers.remove_entry(name)).collect();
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
        assert!(parse(text, &coverage).unwrap()[0].fields.contains(&("x-own".into(), "1".into())));
        let requests = parse(text, &Coverage::default()).unwrap();
        assert_eq!(requests.len(), 3);
        assert_eq!(requests[0].method, "GET");
        assert_eq!((requests[0].path.as_str(), requests[0].query.as_str()), ("/a", "?b=1"));
        assert_eq!(requests[0].fields, [("accept".to_owned(), "x/y".to_owned())]);
        assert_eq!(&requests[1].body[..], b"{\"n\":1}");
        assert_eq!(requests[1].fields[0].1, "application/json");
        assert_eq!((&requests[2].body[..], requests[2].fields.len()), (&b"text"[..], 0));
        assert_eq!(requests[2].query, "?");
    }

    #[test]
    fn an_error_names_the_invalid_line() {
        for invalid in
            ["{\"path\":\"/\",\"more\":1}", "{\"method\":\"GET\"}", "GET /", "{\"path\":\"x\"}"]
        {
            let text = format!("{{\"path\":\"/\"}}\n{invalid}");
            let reason = parse(&text, &Coverage::default()).unwrap_err();
            assert!(reason.starts_with("line 2: "), "{reason}");
        }
    }
}
