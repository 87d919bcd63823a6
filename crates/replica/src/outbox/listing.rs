//! Reads the response to a poll. A bad member is reported, and does not stop the other calls.

use quorate_types::{Response, UnixMillis};
use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use std::{collections::BTreeMap, fmt, marker::PhantomData};

/// How many of a destination's calls are delivered at a time. Every poll logs all of their IDs.
pub(super) const LISTED_MAX: usize = 128;

const FORM: &str = r#"{"calls": {"NAME": ["ID"]}, "wake": UNIX_MS}"#;

#[derive(Default)]
pub(super) struct Listing {
    /// Each destination's IDs, unchecked.
    calls: BTreeMap<String, Vec<String>>,
    pub(super) wake: Option<UnixMillis>,
    /// Whether `wake` counts at once, because jobs wait for the next poll.
    pub(super) again: bool,
    bad_member: Option<&'static str>,
}

impl Listing {
    /// The error is public, so it quotes nothing of the body.
    pub(super) fn parse(response: &Response) -> Result<Self, String> {
        if response.status != 200 {
            return Err(format!("the service answered a poll with {}", response.status));
        }
        let Members { calls, wake, again } =
            serde_json::from_slice(&response.body).map_err(|error| {
                let line = error.line();
                let column = error.column();
                format!("the response to a poll is not {FORM}: see line {line}, column {column}")
            })?;
        let mut listing = Self::default();
        match calls {
            Json::Object(lists) => lists.into_iter().for_each(|(name, ids)| listing.add(name, ids)),
            other => listing.expect_empty(&other, "`calls`"),
        }
        match wake {
            // Many languages compute times as floats.
            Json::Number(time) => listing.wake = Some(UnixMillis(time.ceil() as u64)),
            other => listing.expect_empty(&other, "`wake`"),
        }
        match again {
            Json::Boolean(again) => listing.again = again,
            other => listing.expect_empty(&other, "`again`"),
        }
        Ok(listing)
    }

    fn add(&mut self, name: String, ids: Json<Json>) {
        let Json::List(ids) = ids else { return self.expect_empty(&ids, "a list of IDs") };
        let texts = self.calls.entry(name).or_default();
        for id in ids {
            match id {
                Json::Text(id) => texts.push(id),
                _ => self.bad_member = Some("an ID"),
            }
        }
    }

    fn expect_empty<T>(&mut self, value: &Json<T>, member: &'static str) {
        if !matches!(value, Json::Empty) {
            self.bad_member = Some(member);
        }
    }

    /// Each call's destination and ID, unchecked.
    pub(super) fn calls(&self) -> impl Iterator<Item = (&str, &str)> {
        self.calls.iter().flat_map(|(name, ids)| ids.iter().map(move |id| (&**name, &**id)))
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.bad_member
            .map(|member| format!("{member} in the response to a poll does not fit {FORM}"))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Members {
    calls: Json<Json<Json>>,
    wake: Json,
    again: Json,
}

/// Any value. Only the start of a list takes memory.
#[derive(Default)]
enum Json<T = IgnoredAny> {
    /// Go writes an empty list as `null`, PHP an empty object as `[]`, and Lua the reverse.
    #[default]
    Empty,
    Boolean(bool),
    Number(f64),
    Text(String),
    List(Vec<T>),
    Object(BTreeMap<String, T>),
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Json<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor(PhantomData))
    }
}

struct JsonVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for JsonVisitor<T> {
    type Value = Json<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Json<T>, E> {
        Ok(Json::Empty)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json<T>, E> {
        Ok(Json::Boolean(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json<T>, E> {
        Ok(Json::Number(value as f64))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json<T>, E> {
        Ok(Json::Number(value as f64))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json<T>, E> {
        Ok(Json::Number(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json<T>, E> {
        Ok(Json::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Json<T>, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element()? {
            if items.len() < LISTED_MAX {
                items.push(item);
            }
        }
        Ok(if items.is_empty() { Json::Empty } else { Json::List(items) })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Json<T>, A::Error> {
        let mut members = BTreeMap::new();
        while let Some((name, value)) = object.next_entry()? {
            members.insert(name, value);
        }
        Ok(if members.is_empty() { Json::Empty } else { Json::Object(members) })
    }
}
