//! Parses the kinds of argument that several commands take.

use crate::{Failure, files};
use quorate_client::{Endpoint, Url};
use std::time::Duration;

/// Parses a URL.
pub(crate) fn parse_url(text: &str) -> Result<Url, Failure> {
    if files::is_path(text) {
        return Err(Failure::usage("url-authority", format!("`{text}` is a path, not a URL"))
            .hint("this argument takes a URL, such as http://127.0.0.1:7400"));
    }
    Url::parse(text).map_err(|error| Failure::usage(error.code(), &error))
}

/// Parses URLs, and returns their endpoints.
pub(crate) fn parse_endpoints(urls: &[String]) -> Result<Vec<Endpoint>, Failure> {
    urls.iter().map(|url| Ok(parse_url(url)?.endpoint)).collect()
}

/// Parses the URL of a service instance, which must not use TLS.
pub(crate) fn parse_instance_url(text: &str) -> Result<Url, Failure> {
    let url = parse_url(text)?;
    if url.endpoint.is_by_tls() {
        let message = format!("`{text}` is not an http:// URL: instances are called without TLS");
        return Err(Failure::usage("url-scheme", message));
    }
    Ok(url)
}

/// Parses a replica's name, such as `r0`.
pub(crate) fn parse_replica(text: &str) -> Result<u16, String> {
    let number = text.strip_prefix('r').unwrap_or(text).parse();
    number.map_err(|_| "a replica is named r0, r1 and so on".to_owned())
}

/// Parses `10s`, `500ms`, `2m`, or a number of seconds.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let end = text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let scale = match unit {
        "us" => 1e-6,
        "ms" => 1e-3,
        "s" | "" => 1.0,
        "m" | "min" => 60.0,
        "h" => 3600.0,
        _ => return Err(format!("`{unit}` is not a unit of time; use us, ms, s, m or h")),
    };
    let number: f64 = number.trim().parse().map_err(|_| format!("`{text}` is not a duration"))?;
    Duration::try_from_secs_f64(number * scale).map_err(|_| format!("`{text}` is not a duration"))
}
