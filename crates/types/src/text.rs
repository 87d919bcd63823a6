//! Text files as editors leave them.
//!
//! Keys, policies and configurations are read, mailed and saved again by people. An editor may put
//! a byte-order mark before a text, save it as UTF-16, end its lines as Windows does, or add and
//! drop empty lines at its end. None of that changes what the text says, but the bytes are others,
//! and so is their hash. [`plain_text`] gives back the text as Quorate wrote it.

use std::fmt;

/// Why bytes are no text.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TextError {
    /// Neither UTF-8 nor marked as UTF-16.
    Encoding {
        /// The first byte that is none of UTF-8.
        at: usize,
    },
    /// UTF-16 that breaks off, or has half a character.
    Utf16,
    /// Zero bytes, which UTF-16 without a mark has.
    Zeros,
    /// DER, the binary form of certificates and keys.
    Der,
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Encoding { at } => {
                write!(f, "not text in UTF-8, from byte {at} on: save it in that encoding")
            }
            Self::Utf16 => f.write_str("damaged text in UTF-16: save it as UTF-8"),
            Self::Zeros => f.write_str(
                "not text in UTF-8 but with zero bytes, as UTF-16 has them: save it as UTF-8",
            ),
            Self::Der => {
                f.write_str("binary (DER), not text: `openssl x509 -inform der` makes PEM of it")
            }
        }
    }
}

impl std::error::Error for TextError {}

/// The text of a file in UTF-8, or in UTF-16 with its mark: without a byte-order mark, with `\n` as
/// the end of each line and with one at the end of the last.
///
/// The text is built in one allocation, so that no half-grown copy of a secret stays behind.
///
/// # Errors
/// [`TextError`].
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

/// A PEM file as its readers take it. Lists of authorities may have comments in any encoding, which
/// are no matter.
///
/// # Errors
/// [`TextError::Der`].
pub fn pem_text(bytes: &[u8]) -> Result<Vec<u8>, TextError> {
    match plain_text(bytes) {
        Ok(text) => Ok(text.into_bytes()),
        Err(TextError::Der) => Err(TextError::Der),
        Err(_) => Ok(bytes.to_vec()),
    }
}

/// A text whose line ends become `\n`.
struct LineNormalizer {
    text: String,
    /// Carriage returns that were read and may belong to a line feed. A file that was converted
    /// twice has two before it.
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

    /// Carriage returns without a line feed ended lines once, on machines long gone.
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
        assert!(message(b"caf\xe9").contains("from byte 3 on"));
        assert!(message(b"\xff\xfea").contains("UTF-16"));
        assert!(message(b"a\0b\0").contains("UTF-16"));
        assert!(message(b"\x30\x82\x01\x00").contains("PEM"));
    }
}
