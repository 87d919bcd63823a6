//! The tokens of SQL, cut as PostgreSQL's own scanner cuts them.
//!
//! Where versions of PostgreSQL or its settings cut a text differently, the token is
//! [`Kind::Unsure`]. Such a text never runs without a vote, and no name in it is replaced.

/// What a token is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    /// A keyword or a plain name.
    Word,
    /// A name in double quotes.
    Name,
    /// A string in quotes of any kind.
    Text,
    Number,
    /// `$1`.
    Parameter,
    Comment,
    /// Any other character.
    Mark(u8),
    /// Something that PostgreSQL may read in another way.
    Unsure,
}

/// A piece of SQL, with its start and its end in bytes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Token {
    pub(super) kind: Kind,
    pub(super) from: usize,
    pub(super) to: usize,
}

/// The tokens of a text, with comments and without white space.
pub(super) fn tokens(text: &str) -> Vec<Token> {
    let bytes = text.as_bytes();
    let (mut tokens, mut at) = (Vec::new(), 0);
    while let Some(&first) = bytes.get(at) {
        if first.is_ascii_whitespace() {
            at += 1;
            continue;
        }
        let rest = &bytes[at..];
        let (kind, length) = token(first, rest).unwrap_or((Kind::Unsure, rest.len()));
        tokens.push(Token { kind, from: at, to: at + length });
        at += length;
        if kind == Kind::Unsure {
            break;
        }
    }
    tokens
}

/// A text without the tags of its dollar quotes. They mean nothing, and some are random.
pub(super) fn without_tags(text: &str) -> String {
    let (mut plain, mut at) = (String::new(), 0);
    for token in if text.contains('$') { tokens(text) } else { Vec::new() } {
        let quoted =
            text[token.from..token.to].strip_prefix('$').filter(|_| token.kind == Kind::Text);
        if let Some((tag, rest)) = quoted.and_then(|it| it.split_once('$')) {
            let inner = &rest[..rest.len() - tag.len() - 2];
            plain.push_str(&format!("{}\0{}:{inner}", &text[at..token.from], inner.len()));
            at = token.to;
        }
    }
    plain + &text[at..]
}

/// The first token and its length. `None` makes the rest of the text unsure.
fn token(first: u8, rest: &[u8]) -> Option<(Kind, usize)> {
    let next = rest.get(1).copied().unwrap_or(0);
    Some(match first {
        b'-' if next == b'-' => (Kind::Comment, line(rest)),
        b'/' if next == b'*' => (Kind::Comment, comment(rest)?),
        b'\'' => (Kind::Text, string(rest, 1, false)?),
        b'e' | b'E' if next == b'\'' => (Kind::Text, string(rest, 2, true)?),
        b'u' | b'U' if next == b'&' => return None,
        b'"' => (Kind::Name, name(rest)?),
        b'$' if next.is_ascii_digit() => (Kind::Parameter, 1 + number(&rest[1..])?),
        b'$' => (Kind::Text, dollars(rest)?),
        b'0'..=b'9' => (Kind::Number, number(rest)?),
        _ if is_in_word(first) => (Kind::Word, until(rest, |byte| !is_in_word(byte))),
        // Only newer versions take a vertical tab for white space.
        _ if first.is_ascii_control() => return None,
        _ => (Kind::Mark(first), 1),
    })
}

pub(super) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$' || !byte.is_ascii()
}

fn until(bytes: &[u8], ends: impl Fn(u8) -> bool) -> usize {
    bytes.iter().position(|&byte| ends(byte)).unwrap_or(bytes.len())
}

fn line(rest: &[u8]) -> usize {
    until(rest, |byte| matches!(byte, b'\n' | b'\r'))
}

/// Letters directly after a number are a word, an error or more digits, depending on the version.
fn number(rest: &[u8]) -> Option<usize> {
    let mut at = until(rest, |byte| !byte.is_ascii_digit() && byte != b'.');
    if matches!(rest.get(at), Some(b'e' | b'E')) {
        at += 1 + usize::from(matches!(rest.get(at + 1), Some(b'+' | b'-')));
        at += Some(until(&rest[at..], |byte| !byte.is_ascii_digit())).filter(|&it| it > 0)?;
    }
    (!rest.get(at).copied().is_some_and(is_in_word)).then_some(at)
}

/// Comments nest.
fn comment(rest: &[u8]) -> Option<usize> {
    let (mut depth, mut at) = (1_usize, 2);
    while depth > 0 {
        match rest.get(at..at + 2)? {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
    Some(at)
}

fn name(rest: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match (*rest.get(at)?, rest.get(at + 1)) {
            (b'"', Some(b'"')) => at += 2,
            (b'"', _) => return Some(at + 1),
            _ => at += 1,
        }
    }
}

/// A string whose first character is at `at`.
fn string(rest: &[u8], mut at: usize, has_escapes: bool) -> Option<usize> {
    loop {
        match (*rest.get(at)?, rest.get(at + 1)) {
            // `standard_conforming_strings` decides whether this quote ends the string.
            (b'\\', Some(b'\'')) if !has_escapes => return None,
            (b'\\', _) | (b'\'', Some(b'\'')) => at += 2,
            (b'\'', _) => match continuation(&rest[at + 1..]) {
                Some(length) => at += 1 + length,
                None => return Some(at + 1),
            },
            _ => at += 1,
        }
    }
}

/// A string goes on after white space with a line break and another quote.
fn continuation(rest: &[u8]) -> Option<usize> {
    let (mut at, mut has_break) = (0, false);
    loop {
        match *rest.get(at)? {
            b'\'' if has_break => return Some(at + 1),
            b'-' if rest.get(at + 1) == Some(&b'-') => at += line(&rest[at..]),
            b'\n' | b'\r' => (at, has_break) = (at + 1, true),
            byte if byte.is_ascii_whitespace() => at += 1,
            _ => return None,
        }
    }
}

/// `$tag$ .. $tag$`.
fn dollars(rest: &[u8]) -> Option<usize> {
    let length = 2 + until(&rest[1..], |byte| byte == b'$' || !is_in_word(byte));
    let (tag, inner) = rest.split_at_checked(length).filter(|it| it.0.ends_with(b"$"))?;
    let inner = std::str::from_utf8(inner).ok()?;
    Some(2 * length + inner.find(std::str::from_utf8(tag).ok()?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn quotes_comments_and_dollars_hide_what_is_within() {
        let pieces = [
            "'b;''c'",
            "\"d;\"\"e\"",
            "/* /* ; */ x */",
            "$t$ ; $$ $t$",
            "E'a' --\n'\\';'",
            "1.5e-3",
            "-- ;",
        ];
        let text = pieces.join(" ") + "\rx";
        let found: Vec<_> = tokens(&text).iter().map(|it| &text[it.from..it.to]).collect();
        assert_eq!(found, [&pieces[..], &["x"]].concat());
    }

    #[test]
    fn what_settings_or_versions_read_differently_is_unsure() {
        for text in ["'a\\' b'", "1into", "U&\"a\"", "/* a", "'a", "$a$ b", "a\x0bb", "$1a"] {
            assert_eq!(tokens(text).last().unwrap().kind, Kind::Unsure, "{text}");
        }
    }

    proptest! {
        #![proptest_config(crate::seeded(500))]

        #[test]
        fn tokens_are_pieces_of_the_text_and_only_blanks_lie_between(
            text in "[aeE$'\"/*\\- ;é1\n\r\\\\]{0,40}",
        ) {
            let mut end = 0;
            prop_assert_eq!(without_tags(&text).is_empty(), text.is_empty());
            for token in tokens(&text) {
                prop_assert!(token.from >= end && token.to > token.from);
                prop_assert!(text[end..token.from].trim().is_empty());
                prop_assert!(text.is_char_boundary(token.to));
                end = token.to;
            }
            prop_assert!(text[end..].trim().is_empty());
        }
    }
}
