//! How an instance's answer in a replay differs from the answer in the log.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Exchange, Index, Response};
use std::{fmt, ops::BitOr, str::FromStr};

/// How many bytes of a body or a header's value are shown on each side of the first difference.
const SHOWN_BYTES: usize = 40;

/// How many characters of a path are shown.
const PATH_CHARS_MAX: usize = 120;

/// The header that lists the other headers. It changes whenever one of them comes or goes.
const COVERS_HEADER: &str = "quorate-covers";

/// A set of the parts of an answer. As text it is a list such as `headers,body`.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Parts(u8);

impl Parts {
    /// The status code.
    pub const STATUS: Self = Self(1);
    /// Any covered header.
    pub const HEADERS: Self = Self(2);
    /// The body.
    pub const BODY: Self = Self(4);
    /// The whole answer: the instance crashes or times out at the request.
    pub const NO_ANSWER: Self = Self(8);

    const NAMED: [(Self, &'static str); 4] = [
        (Self::STATUS, "status"),
        (Self::HEADERS, "headers"),
        (Self::BODY, "body"),
        (Self::NO_ANSWER, "no-answer"),
    ];

    /// Whether all of the other parts are among these.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of the parts.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMED.into_iter().filter(move |(part, _)| self.contains(*part)).map(|(_, name)| name)
    }

    /// Whether the set has at least one part, and only parts that this build knows.
    pub(crate) fn is_valid(self) -> bool {
        (1..16).contains(&self.0)
    }
}

impl BitOr for Parts {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Display for Parts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().collect::<Vec<_>>().join(","))
    }
}

impl FromStr for Parts {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.split(',').try_fold(Self::default(), |parts, name| {
            let known = Self::NAMED.into_iter().find(|(_, known)| *known == name);
            let unknown = || format!("`{name}` is not one of status, headers, body, no-answer");
            known.map(|(part, _)| parts | part).ok_or_else(unknown)
        })
    }
}

/// One entry of the log that an instance answered differently.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Difference {
    /// The entry.
    pub entry: Index,
    /// The method of its request.
    pub method: String,
    /// The parts of the answer that differ.
    pub parts: Parts,
    /// What differs, without any path, header value or body: anybody may read it.
    pub summary: String,
    /// The request's path and excerpts of both answers, which only operators may read.
    pub detail: String,
    /// Whether a write that succeeded in the log has failed in the replay.
    pub loses_write: bool,
    /// The status in the replay, if there was an answer.
    pub status: Option<u16>,
}

impl Difference {
    /// Compares the answer in the log with the one that [`crate::differing_answer`] returns.
    #[must_use]
    pub fn between(entry: Index, logged: &Exchange, answer: &Response) -> Self {
        let old = &logged.response;
        let mut parts = Parts::default();
        let mut summary = Vec::new();
        let mut detail = Vec::new();
        if old.status != answer.status {
            parts = parts | Parts::STATUS;
            summary.push(format!("status {} instead of {}", answer.status, old.status));
            detail.extend(summary.last().cloned());
        }
        if old.fields != answer.fields {
            parts = parts | Parts::HEADERS;
            let name = differing_header(old, answer);
            summary.push(format!("a different `{name}` header"));
            let (_, shown) = excerpts(&values(answer, name), &values(old, name));
            detail.push(format!("`{name}` {shown}"));
        }
        if old.body != answer.body {
            parts = parts | Parts::BODY;
            let (offset, shown) = excerpts(&answer.body, &old.body);
            summary.push(format!("a body that differs from byte {offset} on"));
            detail.push(format!("body {shown}"));
        }
        let difference = Self::new(entry, logged, parts, summary.join(", "), &detail.join("; "));
        let loses_write = difference.loses_write && answer.status >= 400;
        Self { loses_write, status: Some(answer.status), ..difference }
    }

    /// The instance gives no answer to a request that the log has an answer to.
    #[must_use]
    pub fn unanswered(entry: Index, logged: &Exchange, reason: &str) -> Self {
        let summary = format!("no answer instead of status {}", logged.response.status);
        Self::new(entry, logged, Parts::NO_ANSWER, summary, reason)
    }

    fn new(entry: Index, logged: &Exchange, parts: Parts, summary: String, detail: &str) -> Self {
        let method = logged.request.method.clone();
        let path: String = logged.request.path.chars().take(PATH_CHARS_MAX).collect();
        let loses_write =
            !crate::instance::is_read_only(&logged.request) && logged.response.status < 400;
        Self {
            entry,
            parts,
            summary,
            loses_write,
            status: None,
            detail: format!("{method} {path}: {detail}"),
            method,
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} ({}) with {}", self.entry, self.method, self.summary)
    }
}

/// The first header whose values differ.
fn differing_header<'a>(one: &'a Response, other: &'a Response) -> &'a str {
    let mut names = one.fields.iter().chain(&other.fields).map(|(name, _)| name.as_str());
    names
        .find(|name| *name != COVERS_HEADER && values(one, name) != values(other, name))
        .unwrap_or(COVERS_HEADER)
}

fn values(response: &Response, name: &str) -> Vec<u8> {
    let named = response.fields.iter().filter(|(it, _)| it == name);
    named.map(|(_, value)| value.as_str()).collect::<Vec<_>>().join("\n").into_bytes()
}

/// The offset of the first differing byte, and the text around it in both.
fn excerpts(new: &[u8], old: &[u8]) -> (usize, String) {
    let offset = new.iter().zip(old).take_while(|(new, old)| new == old).count();
    let around = |bytes: &[u8]| {
        let end = offset.saturating_add(SHOWN_BYTES).min(bytes.len());
        let shown = bytes.get(offset.saturating_sub(SHOWN_BYTES)..end).unwrap_or_default();
        String::from_utf8_lossy(shown).into_owned()
    };
    (offset, format!("{:?} instead of {:?}", around(new), around(old)))
}
