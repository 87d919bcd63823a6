//! Reads the response to a poll.

use quorate_types::{Response, UnixMillis};
use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, SeqAccess, Visitor},
};
use std::{collections::BTreeMap, fmt};

/// How many of a destination's calls are delivered at a time.
pub(super) const LISTED_MAX: usize = 64;

#[derive(Deserialize)]
pub(super) struct Listing {
    calls: Option<BTreeMap<String, FirstIds>>,
    /// Many languages compute times as floats.
    wake: Option<f64>,
}

impl Listing {
    /// The error is public, so it quotes nothing of the body.
    pub(super) fn parse(response: &Response) -> Result<Self, String> {
        if response.status != 200 {
            return Err(format!("the service answered a poll with {}", response.status));
        }
        let expected = r#"{"calls": {"NAME": ["ID"]}, "wake": UNIX_MS}"#;
        serde_json::from_slice(&response.body).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            format!("the response to a poll is not {expected}: see line {line}, column {column}")
        })
    }

    /// Each call's destination and ID, unchecked.
    pub(super) fn calls(&self) -> impl Iterator<Item = (&str, &str)> {
        let lists = self.calls.iter().flatten();
        lists.flat_map(|(name, ids)| ids.0.iter().map(move |id| (&**name, &**id)))
    }

    pub(super) fn wake(&self) -> Option<UnixMillis> {
        self.wake.map(|it| UnixMillis(it.ceil() as u64))
    }
}

/// The start of a list. Its rest takes no memory.
struct FirstIds(Vec<String>);

impl<'de> Deserialize<'de> for FirstIds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for FirstIds {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of IDs")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Self, A::Error> {
        while self.0.len() < LISTED_MAX {
            let Some(id) = list.next_element()? else { return Ok(self) };
            self.0.push(id);
        }
        IgnoredAny.visit_seq(list).map(|_| self)
    }
}
