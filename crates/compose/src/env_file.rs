//! Reads a file of variables as Docker Compose does.
//!
//! | written | the value |
//! |---|---|
//! | `A=b $c # note`, `A: b $c` | `b `, and the value of `c`; a comment needs a space before it |
//! | `export A='b $c'` | everything between the quotes, also across lines; `\'` is a quote |
//! | `A="b\n$c"` | likewise, with references and the [`ESCAPES`] |
//! | `A` | that of the shell or of `.env`, if there is one |
//!
//! In the format `raw`, a value is the rest of its line.

use crate::{budget::Size, variables::Scope};
use quorate_types::{TextError, plain_text};

/// The letters that follow a backslash between double quotes, with their meanings.
const ESCAPES: [(char, &str); 10] = [
    ('a', "\x07"),
    ('b', "\x08"),
    ('f', "\x0c"),
    ('n', "\n"),
    ('r', "\r"),
    ('t', "\t"),
    ('v', "\x0b"),
    ('"', "\""),
    ('\\', "\\"),
    ('$', "$$"),
];

const BLANKS: [char; 2] = [' ', '\t'];

/// Adds a file's variables to a scope. An error has the line, and quotes no value.
pub(crate) fn parse(bytes: &[u8], is_raw: bool, scope: &mut Scope<'_>) -> Result<(), String> {
    // A comment may be in any encoding.
    let (text, is_lossy) = match plain_text(bytes) {
        Err(TextError::Encoding { .. }) => {
            (plain_text(String::from_utf8_lossy(bytes).as_bytes()), true)
        }
        text => (text, false),
    };
    let text = text.map_err(|error| error.to_string())?;
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let after = match rest.starts_with('#') {
            true => Ok(split_line(rest).1),
            false => assign(rest, is_raw, is_lossy, scope),
        };
        let number = || text[..text.len() - rest.len()].split('\n').count();
        rest = after.map_err(|reason| format!("line {}: {reason}", number()))?.trim_start();
    }
    Ok(())
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Sets the variable with which a text begins. Returns the text after it.
fn assign<'a>(
    text: &'a str,
    is_raw: bool,
    is_lossy: bool,
    scope: &mut Scope<'_>,
) -> Result<&'a str, String> {
    let (line, after_line) = split_line(text);
    let end = line.find(|next| next == '=' || next == ':' && !is_raw);
    let name = name_in(&line[..end.unwrap_or(line.len())], is_raw)?;
    scope.variables.budget.spend(Size::of_text(name))?;
    let Some(end) = end else { return scope.inherit(name).and(Ok(after_line)) };
    let (value, rest) = match is_raw {
        true => (line[end + 1..].to_owned(), after_line),
        false => value(text[end + 1..].trim_start_matches(BLANKS), scope)?,
    };
    if is_lossy && value.contains(char::REPLACEMENT_CHARACTER) {
        return Err("it is not UTF-8".to_owned());
    }
    scope.read.insert(name.to_owned(), value);
    Ok(rest)
}

fn name_in(text: &str, is_raw: bool) -> Result<&str, &'static str> {
    let name = match text.split_once(BLANKS) {
        _ if is_raw => text,
        Some(("export", name)) => name.trim_matches(BLANKS),
        _ => text.trim_end_matches(BLANKS),
    };
    let is_allowed = |next: char| next.is_alphanumeric() || "_.-[]".contains(next);
    if name.is_empty() || !name.chars().all(is_allowed) {
        return Err("a name consists of letters, digits, `_`, `.`, `-` and brackets");
    }
    Ok(name)
}

/// Returns a value, and the text after its line.
fn value<'a>(text: &'a str, scope: &mut Scope<'_>) -> Result<(String, &'a str), String> {
    let Some(quote) = text.chars().next().filter(|first| ['\'', '"'].contains(first)) else {
        let (line, rest) = split_line(text);
        let written = line.split(" #").next().unwrap_or_default();
        return Ok((scope.expand(written.trim_end())?, rest));
    };
    let (value, after) = quoted(&text[1..], quote).ok_or("its quote is never closed")?;
    let (trailing, rest) = split_line(after);
    if trailing.trim_start().starts_with(|next| next != '#') {
        return Err("text follows the closing quote; put the whole value in other quotes".into());
    }
    Ok((if quote == '"' { scope.expand(&value)? } else { value }, rest))
}

/// Returns the value, and the text after its closing quote.
fn quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut rest = text.chars();
    loop {
        let escaped = match rest.next()? {
            next if next == quote => return Some((value, rest.as_str())),
            '\\' => rest.next()?,
            next => {
                value.push(next);
                continue;
            }
        };
        let meaning = ESCAPES.iter().find(|(letter, _meaning)| *letter == escaped);
        let digits = rest.as_str().get(..3).filter(|it| escaped == '0' && !it.starts_with('+'));
        match (quote, meaning, digits.and_then(|it| u8::from_str_radix(it, 8).ok())) {
            _ if escaped == quote => value.push(quote),
            ('"', Some((_letter, meaning)), _) => value.push_str(meaning),
            ('"', _, Some(code)) => {
                value.push(code.into());
                rest.nth(2);
            }
            _ => value.extend(['\\', escaped]),
        }
    }
}
