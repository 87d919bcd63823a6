//! Words, names and texts of SQL, with their places.
//!
//! Nobody's safety rests on this. What one replica alone asks for runs in a read-only transaction,
//! whatever is read here; all else runs as f + 1 replicas wrote it.

/// What a token is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    /// A keyword or a plain name.
    Word,
    /// A name in double quotes.
    Name,
    /// A text in quotes of any kind.
    Text,
    /// A number.
    Number,
    /// `$1`.
    Parameter,
    /// A comment.
    Comment,
    /// Any other character.
    Mark(u8),
}

/// A piece of SQL.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Token {
    pub(super) kind: Kind,
    /// Where it begins, in bytes.
    pub(super) from: usize,
    /// Where it ends.
    pub(super) to: usize,
}

/// The tokens of a text, comments included, white space not.
pub(super) fn tokens(text: &str) -> Vec<Token> {
    let bytes = text.as_bytes();
    let (mut tokens, mut at) = (Vec::with_capacity(text.len() / 5 + 2), 0);
    while let Some(&first) = bytes.get(at) {
        if first.is_ascii_whitespace() {
            at += 1;
            continue;
        }
        let (kind, length) = token(&bytes[at..]);
        let to = (at + length).min(bytes.len());
        tokens.push(Token { kind, from: at, to });
        at = to;
    }
    tokens
}

/// The first token of some bytes that do not begin with white space, and its length.
fn token(rest: &[u8]) -> (Kind, usize) {
    let next = rest.get(1).copied().unwrap_or(0);
    match rest[0] {
        b'-' if next == b'-' => (Kind::Comment, until(rest, |byte| byte == b'\n')),
        b'/' if next == b'*' => (Kind::Comment, comment(rest)),
        b'\'' => (Kind::Text, quoted(rest, 0, b'\'', false)),
        b'e' | b'E' if next == b'\'' => (Kind::Text, quoted(rest, 1, b'\'', true)),
        b'b' | b'B' | b'x' | b'X' | b'n' | b'N' if next == b'\'' => {
            (Kind::Text, quoted(rest, 1, b'\'', false))
        }
        b'"' => (Kind::Name, quoted(rest, 0, b'"', false)),
        b'$' if next.is_ascii_digit() => {
            (Kind::Parameter, 1 + until(&rest[1..], |byte| !byte.is_ascii_digit()))
        }
        b'$' => dollars(rest).map_or((Kind::Mark(b'$'), 1), |length| (Kind::Text, length)),
        first if first.is_ascii_digit() => {
            (Kind::Number, until(rest, |byte| !byte.is_ascii_alphanumeric() && byte != b'.'))
        }
        first if is_in_word(first) => (Kind::Word, until(rest, |byte| !is_in_word(byte))),
        first => (Kind::Mark(first), 1),
    }
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$' || !byte.is_ascii()
}

fn until(bytes: &[u8], ends: impl Fn(u8) -> bool) -> usize {
    bytes.iter().position(|&byte| ends(byte)).unwrap_or(bytes.len())
}

/// Comments hold comments.
fn comment(rest: &[u8]) -> usize {
    let (mut depth, mut at) = (0_usize, 0);
    while let Some(pair) = rest.get(at..at + 2) {
        match pair {
            b"/*" => depth += 1,
            b"*/" => depth -= 1,
            _ => {
                at += 1;
                continue;
            }
        }
        at += 2;
        if depth == 0 {
            return at;
        }
    }
    rest.len()
}

/// A quote within is written twice, or behind a backslash where that is one.
fn quoted(rest: &[u8], start: usize, quote: u8, has_backslashes: bool) -> usize {
    let mut at = start + 1;
    while let Some(&byte) = rest.get(at) {
        if has_backslashes && byte == b'\\' {
            at += 2;
        } else if byte != quote {
            at += 1;
        } else if rest.get(at + 1) == Some(&quote) {
            at += 2;
        } else {
            return at + 1;
        }
    }
    rest.len()
}

/// `$tag$ .. $tag$`.
fn dollars(rest: &[u8]) -> Option<usize> {
    let length = 2 + rest[1..].iter().position(|&byte| byte == b'$')?;
    let (tag, inner) = rest.split_at(length);
    let is_tag = tag[1..length - 1].iter().all(|&byte| is_in_word(byte));
    if !is_tag {
        return None;
    }
    let end = inner.windows(tag.len()).position(|window| window == tag);
    Some(end.map_or(rest.len(), |end| length + end + tag.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn texts(text: &str) -> Vec<&str> {
        tokens(text).iter().map(|token| &text[token.from..token.to]).collect()
    }

    #[test]
    fn quotes_comments_and_dollars_hide_what_is_within() {
        let text = "a'b;''c'\"d;\"\"e\" /* /* ; */ x */ $t$ ; $$ $t$ E'\\';' $1 -- ;\n.5";
        let expected = [
            "a",
            "'b;''c'",
            "\"d;\"\"e\"",
            "/* /* ; */ x */",
            "$t$ ; $$ $t$",
            "E'\\';'",
            "$1",
            "-- ;",
            ".",
            "5",
        ];
        assert_eq!(texts(text), expected);
    }

    proptest! {
        #![proptest_config(crate::seeded(500))]

        #[test]
        fn tokens_are_pieces_of_the_text_and_only_blanks_lie_between(
            text in "[a$'\"/*\\- ;é1\n]{0,40}",
        ) {
            let mut end = 0;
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
