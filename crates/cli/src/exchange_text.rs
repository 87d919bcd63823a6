//! Prints an exchange as HTTP, so that a user's text stays text.

use quorate_system::text::visible;
use quorate_types::Exchange;
use std::fmt::Write as _;

/// Returns the request and the response, each after an empty line.
pub(crate) fn exchange_text(Exchange { request, response }: &Exchange) -> String {
    let query = if request.query == "?" { "" } else { &request.query };
    let request_line = format!("{} {}{query} HTTP/1.1", request.method, request.path);
    let status_line = format!("HTTP/1.1 {}", response.status);
    let request = message_text(&request_line, &request.fields, &request.body);
    format!("{request}\n{}", message_text(&status_line, &response.fields, &response.body))
}

/// Each line of a body has a margin, so that none can pose as a header or as the response.
fn message_text(first: &str, fields: &[(String, String)], body: &[u8]) -> String {
    let mut text = format!("\n{}", visible(first, ""));
    for (name, value) in fields {
        let _ = write!(text, "\n{}", visible(&format!("{name}: {value}"), ""));
    }
    match str::from_utf8(body) {
        Ok(body) => body.lines().for_each(|line| _ = write!(text, "\n| {}", visible(line, "\t"))),
        Err(_binary) => _ = write!(text, "\n({} bytes; --output json has them)", body.len()),
    }
    text
}
