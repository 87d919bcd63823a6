//! Normalizes text files that an editor has saved.
//!
//! People open, mail and save keys, policies and configuration files. An editor may add a
//! byte-order mark (BOM), convert the file to UTF-16 or to CRLF line endings, or add and remove
//! empty lines at the end. The meaning stays the same, but the bytes and their hash change.
//! [`plain_text`] restores the text that Quorate wrote.

use std::fmt;

/// Why bytes cannot be decoded as text.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TextError {
    /// The bytes are not UTF-8, and have no UTF-16 byte-order mark.
    Encoding {
        /// The offset of the first invalid byte.
        at: usize,
    },
    /// The UTF-16 is truncated, or has an unpaired surrogate.
    Utf16,
    /// The text contains zero bytes, as UTF-16 without a byte-order mark does.
    Zeros,
    /// The bytes are DER, the binary form of certificates and keys.
    Der,
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Encoding { at } => {
                write!(f, "not valid UTF-8 at byte {at}: save it as UTF-8")
            }
            Self::Utf16 => f.write_str("invalid UTF-16: save it as UTF-8"),
            Self::Zeros => {
                f.write_str("not UTF-8 text: it has zero bytes, as UTF-16 does; save it as UTF-8")
            }
            Self::Der => f.write_str(
                "binary (DER), not text: convert it to PEM with `openssl x509 -inform der`",
            ),
        }
    }
}

impl std::error::Error for TextError {}

/// Decodes a file in UTF-8, or in UTF-16 with a byte-order mark. The result has no byte-order mark
/// and no trailing empty lines, and every line ends in `\n`.
///
/// The text is built in one allocation, so that no partial copy of a secret stays in memory.
///
/// # Errors
/// [`TextError`] if the bytes are not text in one of these encodings.
pub fn plain_text(bytes: &[u8]) -> Result<String, TextError> {
    let mut lines = LineNormalizer::new(bytes.len() + bytes.len() / 2 + 1);
    match bytes {
        [0xff, 0xfe, rest @ ..] => lines.push_utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => lines.push_utf16(rest, u16::from_be_bytes)?,
        _ => {
            let rest = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let text = std::str::from_utf8(rest).map_err(|error| match bytes {
                [0x30, 0x80..=0xff, ..] => TextError::Der,
                _ => TextError::Encoding { at: bytes.len() - rest.len() + error.valid_up_to() },
            })?;
            text.chars().for_each(|character| lines.push(character));
        }
    }
    lines.finish()
}

/// Normalizes a PEM file like [`plain_text`]. A file that is not valid text is returned unchanged,
/// because CA bundles may have comments in any encoding.
///
/// # Errors
/// [`TextError::Der`] if the file is DER instead of PEM.
pub fn pem_text(bytes: &[u8]) -> Result<Vec<u8>, TextError> {
    match plain_text(bytes) {
        Ok(text) => Ok(text.into_bytes()),
        Err(TextError::Der) => Err(TextError::Der),
        Err(_) => Ok(bytes.to_vec()),
    }
}

/// Builds a text and converts its line endings to `\n`.
struct LineNormalizer {
    text: String,
    /// The carriage returns just read, which may belong to a line feed. A file that was converted
    /// twice has two before each line feed.
    pending_returns: usize,
}

impl LineNormalizer {
    fn new(capacity: usize) -> Self {
        Self { text: String::with_capacity(capacity), pending_returns: 0 }
    }

    fn push_utf16(&mut self, bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<(), TextError> {
        let (units, rest) = bytes.as_chunks::<2>();
        if !rest.is_empty() {
            return Err(TextError::Utf16);
        }
        for character in char::decode_utf16(units.iter().map(|pair| unit(*pair))) {
            self.push(character.map_err(|_| TextError::Utf16)?);
        }
        Ok(())
    }

    fn push(&mut self, character: char) {
        if character == '\r' {
            self.pending_returns += 1;
            return;
        }
        if character != '\n' {
            self.flush_returns();
        }
        self.pending_returns = 0;
        self.text.push(character);
    }

    /// Treats each carriage return without a line feed as a line ending, as old systems did.
    fn flush_returns(&mut self) {
        (0..self.pending_returns).for_each(|_| self.text.push('\n'));
    }

    fn finish(mut self) -> Result<String, TextError> {
        if self.text.contains('\0') {
            return Err(TextError::Zeros);
        }
        let length = self.text.trim_end_matches('\n').len();
        self.text.truncate(length);
        if length > 0 {
            self.text.push('\n');
        }
        Ok(self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn utf16(text: &str, mark: &[u8], bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        mark.iter().copied().chain(text.encode_utf16().flat_map(bytes)).collect()
    }

    proptest! {
        #[test]
        fn a_text_is_the_same_however_an_editor_saved_it(
            lines in proptest::collection::vec("[^\r\n\0\u{feff}]{0,12}", 1..6),
            last in "[a-zé€😀]{1,6}",
        ) {
            let text = format!("{}\n{last}\n", lines.join("\n"));
            let crlf = text.replace('\n', "\r\n");
            let marked = format!("\u{feff}{crlf}");
            for saved in [
                text.clone().into_bytes(),
                text.trim_end_matches('\n').into(),
                format!("{text}\n\n").into_bytes(),
                text.replace('\n', "\r").into_bytes(),
                crlf.replace('\r', "\r\r").into_bytes(),
                utf16(&crlf, &[0xff, 0xfe], u16::to_le_bytes),
                utf16(&text, &[0xfe, 0xff], u16::to_be_bytes),
                crlf.into_bytes(),
                marked.into_bytes(),
            ] {
                prop_assert_eq!(&plain_text(&saved).unwrap(), &text);
            }
        }

        #[test]
        fn arbitrary_bytes_give_normalized_text_or_an_error(
            bytes in proptest::collection::vec(any::<u8>(), 0..64),
        ) {
            if let Ok(text) = plain_text(&bytes) {
                prop_assert!(text.is_empty() || text.ends_with('\n'));
                prop_assert!(!text.contains(['\r', '\0']));
                let again = plain_text(text.as_bytes());
                prop_assert_eq!(again, Ok(text));
            }
        }
    }

    #[test]
    fn an_encoding_error_names_its_cause() {
        let message = |bytes: &[u8]| plain_text(bytes).unwrap_err().to_string();
        assert!(message(b"caf\xe9").contains("at byte 3"));
        assert!(message(b"\xff\xfea").contains("UTF-16"));
        assert!(message(b"a\0b\0").contains("UTF-16"));
        assert!(message(b"\x30\x82\x01\x00").contains("PEM"));
    }
}
