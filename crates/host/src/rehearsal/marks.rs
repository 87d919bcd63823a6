//! Finds the marks of a log: the words that clients wrote, and that no earlier response had.
//!
//! That leaves out the program's own words, and most tokens.

use super::{
    routes::route_of,
    values::values,
    words::{Word, WordFilter, words},
};
use quorate_types::{Exchange, Index, Request, Response};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};

const PER_REQUEST_MAX: usize = 16;

/// A long text must leave room for the other fields.
const PER_VALUE_MAX: usize = 4;

/// How much of a logged response is read.
const LOGGED_BYTES_MAX: usize = 256 << 10;

/// Where a word was written first.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct Mark {
    pub(super) entry: u64,
    /// Stands for the route and the name of the field.
    pub(super) field: Word,
}

#[derive(Debug, Default)]
pub(super) struct Marks(pub(super) HashMap<Word, Mark>);

impl Marks {
    /// Returns the marks in a response's body, apart from those that its request has too.
    pub(super) fn shown(&self, request: &Request, body: &[u8]) -> BTreeSet<Word> {
        let body = String::from_utf8_lossy(body);
        let mut shown = BTreeSet::from_iter(words(&body).filter(|word| self.0.contains_key(word)));
        if !shown.is_empty() {
            let values = values(request);
            let headers = request.fields.iter().map(|(_name, value)| value);
            for text in values.iter().map(|value| &value.text).chain(headers) {
                for word in words(text) {
                    shown.remove(&word);
                }
            }
            for word in words(&request.path) {
                shown.remove(&word);
            }
        }
        shown
    }
}

/// The marks of one exchange.
#[derive(Debug, Default)]
pub(super) struct FoundMarks {
    /// Those of other requests, in its response.
    pub(super) shown: BTreeSet<Word>,
    /// Its own, each with the name of its field.
    pub(super) written: Vec<(Word, String)>,
}

/// Reads exchanges in the order of the log.
pub(super) struct MarkSearch {
    answered: WordFilter,
    pub(super) marks: Marks,
}

impl MarkSearch {
    pub(super) fn new() -> Self {
        Self { answered: WordFilter::new(), marks: Marks::default() }
    }

    pub(super) fn add(&mut self, entry: Index, exchange: &Exchange) -> FoundMarks {
        let Exchange { request, response } = exchange;
        let body = &response.body[..response.body.len().min(LOGGED_BYTES_MAX)];
        let mut found = FoundMarks { shown: self.marks.shown(request, body), written: Vec::new() };
        if is_write(request) && has_succeeded(response) {
            found.written = self.add_written(entry, request);
        }
        let body = String::from_utf8_lossy(body);
        let headers = response.fields.iter().map(|(_name, value)| value.as_str());
        for word in headers.chain([&*body]).flat_map(words) {
            self.answered.insert(word);
        }
        found
    }

    fn add_written(&mut self, entry: Index, request: &Request) -> Vec<(Word, String)> {
        let route = route_of(&request.path);
        let mut written = Vec::new();
        for value in values(request) {
            let field = Word::of(&format!("{route} {}", value.name));
            let count_max = PER_REQUEST_MAX.min(written.len() + PER_VALUE_MAX);
            for word in words(&value.text) {
                if written.len() == count_max {
                    break;
                }
                if !self.answered.may_contain(word) && !self.marks.0.contains_key(&word) {
                    self.marks.0.insert(word, Mark { entry: entry.0, field });
                    written.push((word, value.name.clone()));
                }
            }
        }
        written
    }
}

/// Whether a request may change the program's data, according to its method.
#[must_use]
pub fn is_write(request: &Request) -> bool {
    !matches!(request.method.as_str(), "GET" | "HEAD" | "OPTIONS")
}

pub(super) fn has_succeeded(response: &Response) -> bool {
    response.status < 400
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rehearsal::tests::{exchange, request};

    #[test]
    fn only_a_new_word_of_a_successful_write_is_a_mark() {
        let mut search = MarkSearch::new();
        let shown = [
            exchange("GET /form", "", 200, "token a1b2c3, or choose green"),
            exchange("POST /teas", r#"{"name":"green oolong","token":"a1b2c3"}"#, 201, "oolong"),
            exchange("POST /teas", r#"{"name":"sencha"}"#, 400, ""),
            exchange("GET /teas?like=matcha", "", 200, "name: green oolong, sencha, matcha"),
        ]
        .map(|exchange| !search.add(Index(7), &exchange).shown.is_empty());
        assert_eq!(shown, [false, false, false, true]);
        assert_eq!(Vec::from_iter(search.marks.0.keys()), [&Word::of("oolong")]);
        for (line, count) in [("GET /teas", 1), ("GET /teas/oolong", 0), ("GET /?q=Oolong", 0)] {
            assert_eq!(search.marks.shown(&request(line, &[], ""), b"oolong").len(), count);
        }
    }

    #[test]
    fn a_long_request_gives_a_few_marks_of_each_field() {
        let text = |field| String::from_iter((0..9).map(|word| format!("word{field}x{word} ")));
        let body = serde_json::json!(Vec::from_iter((0..9).map(text))).to_string();
        let mut search = MarkSearch::new();
        search.add(Index(1), &exchange("PUT /page", &body, 204, ""));
        assert_eq!(search.marks.0.len(), PER_REQUEST_MAX);
        assert!(search.marks.0.contains_key(&Word::of("word3x3")));
    }
}
