//! Text in file names and command lines.

use quorate_types::Digest;

/// Parses a hash in the exact form that file names use.
pub fn parse_digest(text: &str) -> Option<Digest> {
    let digest = Digest(hex::FromHex::from_hex(text).ok()?);
    (digest.to_string() == text).then_some(digest)
}

/// Quotes a text for the shell. A plain one stays unquoted, because it may be inside quotes.
#[must_use]
pub fn quote_for_shell(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+@%,:=".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_with_spaces_is_quoted_for_the_shell() {
        assert_eq!(quote_for_shell("/srv/shop-1/data"), "/srv/shop-1/data");
        assert_eq!(quote_for_shell("/my files/it's"), r"'/my files/it'\''s'");
    }
}
