//! Reads variables as people write them for Docker or dotenv.
//!
//! | written | the value |
//! |---|---|
//! | `A=b c # note` | `b c`; a comment needs a space before it |
//! | `export A='b $c'` | everything between the quotes, also across lines |
//! | `A="b\n"` | likewise, with the [`ESCAPES`] |
//!
//! Those formats disagree on `A` alone and on `${A}`, so both are refused. They disagree on `$A`
//! too, but passwords look like that, so it only gets a warning.

use quorate_types::{TextError, plain_text};
use std::collections::{BTreeMap, BTreeSet};

/// The letters that follow a backslash between double quotes, with their meanings.
pub(super) const ESCAPES: [(char, char); 6] =
    [('n', '\n'), ('r', '\r'), ('t', '\t'), ('"', '"'), ('\\', '\\'), ('$', '$')];

const BLANKS: [char; 2] = [' ', '\t'];
const RESERVED_PREFIX: &str = "QUORATE_";
const NO_VALUE: &str = "expected NAME=VALUE; nothing is taken from this machine's environment";
const NOT_EXPANDED: &str =
    "${..} is not expanded; write the value out, or keep that text with single quotes";

/// A value, and the text after its line.
type Parsed<'a> = Result<(String, &'a str), &'static str>;

#[derive(Default)]
pub(super) struct Variables {
    pub(super) values: BTreeMap<String, String>,
    /// The names of those in which a shell would expand something.
    pub(super) with_references: BTreeSet<String>,
}

/// Returns the variables. Of two with the same name, the later one counts.
pub(super) fn variables(bytes: &[u8]) -> Result<Variables, String> {
    let text = decode(bytes)?;
    let mut variables = Variables::default();
    let mut rest = text.as_str();
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\n']);
        if rest.is_empty() {
            return Ok(variables);
        }
        let (line, after_line) = split_line(rest);
        if line.starts_with('#') {
            rest = after_line;
            continue;
        }
        let at_line = |reason: &str| on_line(&text.as_bytes()[..text.len() - rest.len()], reason);
        let end = line.find('=').ok_or_else(|| at_line(NO_VALUE))?;
        let name = name(&line[..end]).map_err(at_line)?;
        let after_name = &rest[end + 1..];
        let (value, after_value) = value(after_name).map_err(at_line)?;
        let written = after_name[..after_name.len() - after_value.len()].trim_start_matches(BLANKS);
        variables.with_references.remove(name);
        if !written.starts_with('\'') && has_reference(written) && has_reference(&value) {
            variables.with_references.insert(name.to_owned());
        }
        variables.values.insert(name.to_owned(), value);
        rest = after_value;
    }
}

/// Whether a text has `$NAME` or `$$` without a backslash before it.
fn has_reference(text: &str) -> bool {
    let begins_name = |next: char| next.is_ascii_alphabetic() || "_$".contains(next);
    text.match_indices('$')
        .any(|(at, _sign)| !text[..at].ends_with('\\') && text[at + 1..].starts_with(begins_name))
}

/// Adds the number of the line in which the text `before` ends.
fn on_line(before: &[u8], reason: &str) -> String {
    format!("line {}: {reason}", before.split(|byte| *byte == b'\n').count())
}

fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = plain_text(bytes).map_err(|error| match error {
        TextError::Encoding { at } => on_line(&bytes[..at], "it is not UTF-8"),
        other => other.to_string(),
    })?;
    match text.find(|next: char| next.is_ascii_control() && !['\n', '\t'].contains(&next)) {
        Some(at) => Err(on_line(&text.as_bytes()[..at], "it has a control character")),
        None => Ok(text),
    }
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Returns the name in the text before an equals sign.
fn name(text: &str) -> Result<&str, &'static str> {
    let name = match text.trim_matches(BLANKS).split_once(BLANKS) {
        Some(("export", name)) => name.trim_matches(BLANKS),
        _ => text.trim_matches(BLANKS),
    };
    let is_allowed = |next: char| next.is_ascii_alphanumeric() || "_.-".contains(next);
    if name.is_empty() || !name.chars().all(is_allowed) {
        return Err("a name consists of letters, digits, `_`, `.` and `-`");
    }
    if name.starts_with(RESERVED_PREFIX) {
        return Err("the names that begin with QUORATE_ are reserved");
    }
    Ok(name)
}

fn value(text: &str) -> Parsed<'_> {
    let trimmed = text.trim_start_matches(BLANKS);
    let (value, after) = if let Some(quoted) = trimmed.strip_prefix('\'') {
        let (value, after) = quoted.split_once('\'').ok_or("its quote is never closed")?;
        (value.to_owned(), after)
    } else if let Some(quoted) = trimmed.strip_prefix('"') {
        double_quoted(quoted)?
    } else {
        return unquoted(text);
    };
    let (trailing, rest) = split_line(after);
    let trailing = trailing.trim_start_matches(BLANKS);
    if !trailing.is_empty() && !trailing.starts_with('#') {
        return Err("text follows the closing quote; put the whole value in the other quotes");
    }
    Ok((value, rest))
}

fn unquoted(text: &str) -> Parsed<'_> {
    let (line, rest) = split_line(text);
    let comment = [" #", "\t#"].into_iter().filter_map(|start| line.find(start)).min();
    let value = line[..comment.unwrap_or(line.len())].trim_matches(BLANKS);
    if value.contains("${") { Err(NOT_EXPANDED) } else { Ok((value.to_owned(), rest)) }
}

/// Returns the value, and the text after its closing quote.
fn double_quoted(text: &str) -> Parsed<'_> {
    let mut value = String::new();
    let mut rest = text.chars();
    while let Some(next) = rest.next() {
        let escape = ESCAPES.iter().find(|(letter, _)| rest.as_str().starts_with(*letter));
        match (next, escape) {
            ('"', _) => return Ok((value, rest.as_str())),
            ('$', _) if rest.as_str().starts_with('{') => return Err(NOT_EXPANDED),
            ('\\', Some((_, meaning))) => {
                value.push(*meaning);
                rest.next();
            }
            _ => value.push(next),
        }
    }
    Err("its quote is never closed")
}
