//! Tells an operator which requests of a layer 2 batch an instance answers differently.
//!
//! The log holds only the hashes of a batch's responses. So the instance's own response is all that
//! can be shown, and the client that sent the request has the other one.

use crate::status::full_disk::is_server_error;
use quorate_rollup::message::BaseAnswer;
use quorate_types::{Call, Response};
use std::collections::BTreeSet;

/// How many requests of a batch are described.
const DESCRIBED_MAX: usize = 20;

/// How many characters of a path, and bytes of a body, are shown.
const PATH_CHARS_MAX: usize = 120;
const BODY_BYTES_MAX: usize = 200;

/// The answers that the instance gave for the last entry.
#[derive(Debug, Default)]
pub(crate) struct BatchAnswers {
    /// An excerpt of each, by position.
    excerpts: Vec<(u64, String)>,
    has_server_error: bool,
}

impl BatchAnswers {
    pub(crate) fn clear(&mut self) {
        self.excerpts.clear();
        self.has_server_error = false;
    }

    pub(crate) fn has_server_error(&self) -> bool {
        self.has_server_error
    }

    pub(crate) fn add(&mut self, call: &Call, answer: &Response) {
        let method = &call.request.method;
        let path = &call.request.path;
        let bytes = answer.body.len();
        let shown = String::from_utf8_lossy(&answer.body[..bytes.min(BODY_BYTES_MAX)]);
        let status = answer.status;
        let request = format!("{method} {path:.PATH_CHARS_MAX$}");
        let excerpt = format!("{request} got {status} with {bytes} bytes {shown:?}");
        self.excerpts.push((call.index.0, excerpt));
        self.has_server_error |= is_server_error(answer);
    }

    /// Returns one line per request that only the log or only the replay confirms. If there is
    /// none, a forced request differs, and every request is described.
    pub(crate) fn describe(&self, logged: &Response, replayed: &Response) -> String {
        let differing = &unconfirmed(logged) ^ &unconfirmed(replayed);
        let is_shown = |position: &u64| differing.is_empty() || differing.contains(position);
        let shown =
            self.excerpts.iter().filter(|(position, _)| is_shown(position)).take(DESCRIBED_MAX);
        shown.map(|(position, text)| format!("\n  position {position}: {text}")).collect()
    }
}

fn unconfirmed(response: &Response) -> BTreeSet<u64> {
    let answer = BaseAnswer::parse(&String::from_utf8_lossy(&response.body));
    answer.and_then(|it| it.unconfirmed).into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Digest, Index, Request, Salt, UnixMillis};

    fn batch(unconfirmed: &[u64]) -> Response {
        let unconfirmed = Some(unconfirmed.to_vec());
        let answer = BaseAnswer { first: 7, count: 3, unconfirmed, ..BaseAnswer::default() };
        Response::new(200).with_body("text/plain", answer.text())
    }

    fn call(position: u64) -> Call {
        let request = Request {
            method: "POST".to_owned(),
            path: format!("/orders/{position}"),
            query: "?".to_owned(),
            fields: Vec::new(),
            body: "".into(),
            salt: Salt([0; 16]),
            signature: None,
        };
        let index = Index(position);
        let time = UnixMillis(0);
        let seed = Digest::ZERO;
        Call { index, time, seed, request: request.into() }
    }

    #[test]
    fn a_server_error_counts_until_the_next_batch() {
        let mut answers = BatchAnswers::default();
        for (status, expected) in [(200, false), (404, false), (500, true), (200, true)] {
            answers.add(&call(7), &Response::new(status));
            assert_eq!(answers.has_server_error(), expected);
        }
        answers.clear();
        assert!(!answers.has_server_error());
    }

    #[test]
    fn the_requests_that_differ_are_shown_with_the_instances_response() {
        let mut answers = BatchAnswers::default();
        for (position, body) in [(7, "tea"), (8, "milk\nentry 9"), (9, &"x".repeat(999))] {
            let answer = Response::new(201).with_body("text/plain", body.to_owned());
            answers.add(&call(position), &answer);
        }
        assert_eq!(
            answers.describe(&batch(&[7]), &batch(&[7, 8])),
            "\n  position 8: POST /orders/8 got 201 with 12 bytes \"milk\\nentry 9\""
        );
        let all = answers.describe(&batch(&[]), &batch(&[]));
        assert_eq!(all.matches("position").count(), 3);
        assert_eq!(all.matches('x').count(), BODY_BYTES_MAX);
    }
}
