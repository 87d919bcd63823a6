//! Splits SQL into tokens, as PostgreSQL's own scanner does.
//!
//! Where PostgreSQL's versions or settings split a text differently, the token is
//! [`TokenKind::Ambiguous`]. Such a text never runs without a vote, and no name in it is replaced.

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum TokenKind {
    /// A keyword or a plain name.
    Word,
    /// A name in double quotes.
    QuotedName,
    /// A string in quotes of any kind.
    StringLiteral,
    Number,
    /// A parameter such as `$1`.
    Parameter,
    Comment,
    /// Any other character.
    Symbol(u8),
    /// Text that PostgreSQL may split differently.
    Ambiguous,
}

/// A piece of SQL, with its start and its end in bytes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Token {
    pub(crate) kind: TokenKind,
    pub(crate) start: usize,
    pub(crate) end: usize,
}

/// Returns the tokens of a text, with comments and without white space.
pub(crate) fn tokenize(text: &str) -> Vec<Token> {
    let bytes = text.as_bytes();
    let (mut tokens, mut offset) = (Vec::new(), 0);
    while let Some(&first) = bytes.get(offset) {
        if first.is_ascii_whitespace() {
            offset += 1;
            continue;
        }
        let rest = &bytes[offset..];
        let (kind, length) = next_token(first, rest).unwrap_or((TokenKind::Ambiguous, rest.len()));
        tokens.push(Token { kind, start: offset, end: offset + length });
        offset += length;
        if kind == TokenKind::Ambiguous {
            break;
        }
    }
    tokens
}

/// Removes the tags of dollar quotes. They have no meaning, and some are random.
pub(crate) fn without_dollar_tags(text: &str) -> String {
    let (mut plain, mut offset) = (String::new(), 0);
    for token in if text.contains('$') { tokenize(text) } else { Vec::new() } {
        let quoted = text[token.start..token.end]
            .strip_prefix('$')
            .filter(|_| token.kind == TokenKind::StringLiteral);
        if let Some((tag, rest)) = quoted.and_then(|it| it.split_once('$')) {
            let inner = &rest[..rest.len() - tag.len() - 2];
            plain.push_str(&format!("{}\0{}:{inner}", &text[offset..token.start], inner.len()));
            offset = token.end;
        }
    }
    plain + &text[offset..]
}

/// Returns the first token's kind and length, or `None` if the rest of the text is ambiguous.
fn next_token(first: u8, rest: &[u8]) -> Option<(TokenKind, usize)> {
    let next = rest.get(1).copied().unwrap_or(0);
    Some(match first {
        b'-' if next == b'-' => (TokenKind::Comment, line_length(rest)),
        b'/' if next == b'*' => (TokenKind::Comment, comment_length(rest)?),
        b'\'' => (TokenKind::StringLiteral, string_length(rest, 1, false)?),
        b'e' | b'E' if next == b'\'' => (TokenKind::StringLiteral, string_length(rest, 2, true)?),
        b'u' | b'U' if next == b'&' => return None,
        b'"' => (TokenKind::QuotedName, name_length(rest)?),
        b'$' if next.is_ascii_digit() => (TokenKind::Parameter, parameter_length(rest)?),
        b'$' => (TokenKind::StringLiteral, dollar_quote_length(rest)?),
        b'0'..=b'9' => (TokenKind::Number, number_length(rest)?),
        _ if is_in_word(first) => (TokenKind::Word, length_until(rest, |byte| !is_in_word(byte))),
        // Only newer versions treat a vertical tab as white space.
        _ if first.is_ascii_control() => return None,
        _ => (TokenKind::Symbol(first), 1),
    })
}

pub(crate) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$' || !byte.is_ascii()
}

fn length_until(bytes: &[u8], ends: impl Fn(u8) -> bool) -> usize {
    bytes.iter().position(|&byte| ends(byte)).unwrap_or(bytes.len())
}

fn line_length(rest: &[u8]) -> usize {
    length_until(rest, |byte| matches!(byte, b'\n' | b'\r'))
}

/// A parameter ends after its digits, because `$1.f` calls `f($1)`.
fn parameter_length(rest: &[u8]) -> Option<usize> {
    let length = 1 + length_until(&rest[1..], |byte| !byte.is_ascii_digit());
    (!rest.get(length).copied().is_some_and(is_in_word)).then_some(length)
}

/// Letters directly after a number are a word, an error or more digits, depending on the version.
fn number_length(rest: &[u8]) -> Option<usize> {
    let mut offset = length_until(rest, |byte| !byte.is_ascii_digit() && byte != b'.');
    if matches!(rest.get(offset), Some(b'e' | b'E')) {
        offset += 1 + usize::from(matches!(rest.get(offset + 1), Some(b'+' | b'-')));
        offset += Some(length_until(&rest[offset..], |byte| !byte.is_ascii_digit()))
            .filter(|&it| it > 0)?;
    }
    (!rest.get(offset).copied().is_some_and(is_in_word)).then_some(offset)
}

/// Comments nest.
fn comment_length(rest: &[u8]) -> Option<usize> {
    let (mut depth, mut offset) = (1_usize, 2);
    while depth > 0 {
        match rest.get(offset..offset + 2)? {
            b"/*" => (depth, offset) = (depth + 1, offset + 2),
            b"*/" => (depth, offset) = (depth - 1, offset + 2),
            _ => offset += 1,
        }
    }
    Some(offset)
}

fn name_length(rest: &[u8]) -> Option<usize> {
    let mut offset = 1;
    loop {
        match (*rest.get(offset)?, rest.get(offset + 1)) {
            (b'"', Some(b'"')) => offset += 2,
            (b'"', _) => return Some(offset + 1),
            _ => offset += 1,
        }
    }
}

/// Returns the length of a string literal whose first character is at `offset`.
fn string_length(rest: &[u8], mut offset: usize, has_escapes: bool) -> Option<usize> {
    loop {
        match (*rest.get(offset)?, rest.get(offset + 1)) {
            // `standard_conforming_strings` decides whether this quote ends the string.
            (b'\\', Some(b'\'')) if !has_escapes => return None,
            (b'\\', _) | (b'\'', Some(b'\'')) => offset += 2,
            (b'\'', _) => match continuation_length(&rest[offset + 1..]) {
                Some(length) => offset += 1 + length,
                None => return Some(offset + 1),
            },
            _ => offset += 1,
        }
    }
}

/// A string continues after white space with a line break, followed by another quote.
fn continuation_length(rest: &[u8]) -> Option<usize> {
    let (mut offset, mut has_break) = (0, false);
    loop {
        match *rest.get(offset)? {
            b'\'' if has_break => return Some(offset + 1),
            b'-' if rest.get(offset + 1) == Some(&b'-') => offset += line_length(&rest[offset..]),
            b'\n' | b'\r' => (offset, has_break) = (offset + 1, true),
            byte if byte.is_ascii_whitespace() => offset += 1,
            _ => return None,
        }
    }
}

/// Returns the length of `$tag$ .. $tag$`.
fn dollar_quote_length(rest: &[u8]) -> Option<usize> {
    let length = 2 + length_until(&rest[1..], |byte| byte == b'$' || !is_in_word(byte));
    let (tag, inner) = rest.split_at_checked(length).filter(|it| it.0.ends_with(b"$"))?;
    let inner = std::str::from_utf8(inner).ok()?;
    Some(2 * length + inner.find(std::str::from_utf8(tag).ok()?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn quotes_comments_and_dollar_quotes_are_single_tokens() {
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
        let found: Vec<_> = tokenize(&text).iter().map(|it| &text[it.start..it.end]).collect();
        assert_eq!(found, [&pieces[..], &["x"]].concat());
    }

    #[test]
    fn text_that_settings_or_versions_read_differently_is_ambiguous() {
        for text in ["'a\\' b'", "1into", "U&\"a\"", "/* a", "'a", "$a$ b", "a\x0bb", "$1a"] {
            assert_eq!(tokenize(text).last().unwrap().kind, TokenKind::Ambiguous, "{text}");
        }
    }

    proptest! {
        #![proptest_config(crate::proptest_config(500))]

        #[test]
        fn tokens_cover_the_text_except_for_white_space(
            text in "[aeE$'\"/*\\- ;é1\n\r\\\\]{0,40}",
        ) {
            let mut end = 0;
            prop_assert_eq!(without_dollar_tags(&text).is_empty(), text.is_empty());
            for token in tokenize(&text) {
                prop_assert!(token.start >= end && token.end > token.start);
                prop_assert!(text[end..token.start].trim().is_empty());
                prop_assert!(text.is_char_boundary(token.end));
                end = token.end;
            }
            prop_assert!(text[end..].trim().is_empty());
        }
    }
}
