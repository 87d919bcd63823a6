//! Makes a program's output safe for a terminal. Its users may have chosen parts of it.

/// Returns the text without escape sequences, and without control characters except for lines.
pub(crate) fn printable(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let plain = anstream::adapter::strip_str(&text).to_string();
    plain.replace(|character: char| character.is_control() && !"\n\t".contains(character), "")
}

#[cfg(test)]
mod tests {
    #[test]
    fn colours_titles_and_returns_go_and_letters_stay() {
        let text = "\x1b[31mgr\u{fc}n\x1b[0m\t\x1b]0;title\x07a\rb\u{9b}\n";
        assert_eq!(super::printable(text.as_bytes()), "gr\u{fc}n\tab\n");
    }
}
