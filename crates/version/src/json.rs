//! Canonicalizes JSON, so that the order of an object's members does not matter.
//!
//! Numbers and strings are copied byte for byte, so no precision is lost and no escape changes.
//! Only the order of members and the whitespace between tokens change.

use bytes::Bytes;
use serde::de::IgnoredAny;
use std::{collections::BTreeMap, ops::Range};

/// The maximum nesting depth of objects and arrays.
const DEPTH_MAX: usize = 64;

/// Returns the text without whitespace, and with the members of each object sorted by name.
///
/// Returns `None` if the text is not JSON, has a duplicate member, or is nested too deeply.
#[must_use]
pub fn canonical_json(text: &[u8]) -> Option<Bytes> {
    let text = std::str::from_utf8(text).ok()?;
    serde_json::from_str::<IgnoredAny>(text).ok()?;
    let mut out = Vec::with_capacity(text.len());
    let mut scanner = Scanner { rest: text };
    scanner.value(&mut out, 0)?;
    Some(out.into())
}

/// Returns where the numbers, strings and literals at a path are. The name `*` matches any member
/// or element. Returns `None` if the text is not JSON.
pub(crate) fn find_scalars(text: &[u8], path: &[String]) -> Option<Vec<Range<usize>>> {
    let text = std::str::from_utf8(text).ok()?;
    serde_json::from_str::<IgnoredAny>(text).ok()?;
    let mut found = Vec::new();
    Scanner { rest: text }.search(Some(path), 0, &mut |token, rest| {
        found.push(text.len() - rest - token..text.len() - rest);
    })?;
    Some(found)
}

/// The unread part of a text that is known to be valid JSON.
struct Scanner<'a> {
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    fn value(&mut self, out: &mut Vec<u8>, depth: usize) -> Option<()> {
        match self.peek()? {
            _ if depth > DEPTH_MAX => None,
            b'{' => self.object(out, depth),
            b'[' => self.array(out, depth),
            _ => {
                out.extend_from_slice(self.token()?.as_bytes());
                Some(())
            }
        }
    }

    fn object(&mut self, out: &mut Vec<u8>, depth: usize) -> Option<()> {
        let mut members = BTreeMap::new();
        self.skip(1)?;
        while self.peek()? != b'}' {
            let raw = self.token()?;
            // Names are compared after unescaping.
            let name: String = serde_json::from_str(raw).ok()?;
            let mut member = raw.as_bytes().to_vec();
            member.push(b':');
            self.peek()?;
            self.skip(1)?;
            self.value(&mut member, depth + 1)?;
            if members.insert(name, member).is_some() {
                return None;
            }
            if self.peek()? == b',' {
                self.skip(1)?;
            }
        }
        self.skip(1)?;
        out.push(b'{');
        out.extend(members.into_values().collect::<Vec<_>>().join(&b','));
        out.push(b'}');
        Some(())
    }

    fn array(&mut self, out: &mut Vec<u8>, depth: usize) -> Option<()> {
        self.skip(1)?;
        out.push(b'[');
        while self.peek()? != b']' {
            self.value(out, depth + 1)?;
            if self.peek()? == b',' {
                self.skip(1)?;
                out.push(b',');
            }
        }
        self.skip(1)?;
        out.push(b']');
        Some(())
    }

    /// Consumes a value. Reports the length of each scalar at `path`, and of the text after it.
    fn search(
        &mut self,
        path: Option<&[String]>,
        depth: usize,
        found: &mut impl FnMut(usize, usize),
    ) -> Option<()> {
        if depth > DEPTH_MAX {
            return None;
        }
        let first = self.peek()?;
        if !matches!(first, b'{' | b'[') {
            let token = self.token()?;
            if path.is_some_and(<[_]>::is_empty) {
                found(token.len(), self.rest.len());
            }
            return Some(());
        }
        self.skip(1)?;
        for index in 0_usize.. {
            match self.peek()? {
                b'}' | b']' => break,
                b',' => self.skip(1)?,
                _ => {}
            }
            let mut name = index.to_string();
            if first == b'{' {
                name = serde_json::from_str(self.token()?).ok()?;
                self.peek().and_then(|_| self.skip(1))?;
            }
            let below = path.and_then(<[_]>::split_first).filter(|it| *it.0 == name || it.0 == "*");
            self.search(below.map(|it| it.1), depth + 1, found)?;
        }
        self.skip(1)
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\n', '\r']);
        self.rest.bytes().next()
    }

    fn skip(&mut self, bytes: usize) -> Option<()> {
        self.rest = self.rest.get(bytes..)?;
        Some(())
    }

    /// Consumes a string, a number or a literal, and returns it unchanged.
    fn token(&mut self) -> Option<&'a str> {
        let length = match self.peek()? {
            b'"' => string_length(self.rest)?,
            _ => {
                let is_end =
                    |c: char| matches!(c, ',' | ']' | '}' | ':' | ' ' | '\t' | '\n' | '\r');
                self.rest.find(is_end).unwrap_or(self.rest.len())
            }
        };
        let (token, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(token)
    }
}

/// Returns the length in bytes of the string that starts a text, including its quotes.
fn string_length(text: &str) -> Option<usize> {
    let mut bytes = text.bytes().enumerate().skip(1);
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next()?,
            b'"' => return Some(at + 1),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(json: &str) -> Option<String> {
        canonical_json(json.as_bytes()).map(|bytes| String::from_utf8(bytes.to_vec()).unwrap())
    }

    #[test]
    fn members_are_sorted_at_every_depth_and_whitespace_is_removed() {
        let json = " { \"b\" : [ { \"z\":1, \"a\" : null } , true ],\n\t\"a\":{} , \"\":[] } ";
        assert_eq!(
            text(json).as_deref(),
            Some("{\"\":[],\"a\":{},\"b\":[{\"a\":null,\"z\":1},true]}")
        );
        assert_eq!(text(" \"x, y\" ").as_deref(), Some("\"x, y\""));
        assert_eq!(text("[ 1 , 2 ]").as_deref(), Some("[1,2]"));
    }

    #[test]
    fn numbers_and_strings_keep_their_spelling() {
        let json = "{\"n\":[1.0,1e400,12345678901234567890123,-0],\"s\":\"\\u0061\\\"]}\\\\\"}";
        assert_eq!(text(json).as_deref(), Some(json));
        // Names are sorted after unescaping.
        assert_eq!(text("{\"b\":1,\"\\u0061\":2}").as_deref(), Some("{\"\\u0061\":2,\"b\":1}"));
    }

    #[test]
    fn invalid_ambiguous_or_too_deep_json_is_rejected() {
        let deep = |depth| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(text(&deep(DEPTH_MAX)).is_some());
        assert_eq!(text(&deep(DEPTH_MAX + 2)), None);
        assert_eq!(text(&deep(100_000)), None);
        for invalid in
            ["{\"a\":1,\"a\":2}", "{\"a\":1,\"\\u0061\":2}", "{", "", "[1,]", "1 2", "{a:1}"]
        {
            assert_eq!(text(invalid), None, "{invalid}");
        }
        assert_eq!(canonical_json(b"\"\xff\""), None);
    }
}
