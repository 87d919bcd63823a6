//! Canonical text forms of numbers, base64, digests and tokens.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_types::{Digest, Salt};

/// Appends standard base64 with padding.
pub(crate) fn push_base64(out: &mut String, bytes: &[u8]) {
    // Most inputs are digests, for which `encode_string` spends its time on clearing a buffer.
    let mut buffer = [0; 48];
    let short = STANDARD.encode_slice(bytes, &mut buffer).ok();
    match short.and_then(|length| str::from_utf8(&buffer[..length]).ok()) {
        Some(text) => out.push_str(text),
        None => STANDARD.encode_string(bytes, out),
    }
}

/// Encodes bytes as standard base64 with padding.
pub(crate) fn base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Decodes canonical base64: the standard alphabet, with padding and zero pad bits.
pub(crate) fn base64_bytes(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

/// The size limit of [`base64_array`]. The largest arrays are signatures, with 64 bytes.
const ARRAY_BYTES_MAX: usize = 96;

/// Decodes base64 of exactly `N` bytes.
pub(crate) fn base64_array<const N: usize>(text: &str) -> Option<[u8; N]> {
    const { assert!(N <= ARRAY_BYTES_MAX) };
    if text.len() != N.div_ceil(3) * 4 {
        return None;
    }
    let mut bytes = [0; ARRAY_BYTES_MAX];
    let length = STANDARD.decode_slice(text, &mut bytes).ok()?;
    bytes.get(..length)?.try_into().ok()
}

/// Appends `sha-256=:..:`, an RFC 9530 dictionary of one member.
pub(crate) fn push_digest(out: &mut String, digest: &Digest) {
    out.push_str("sha-256=:");
    push_base64(out, &digest.0);
    out.push(':');
}

/// Formats a digest as `sha-256=:..:`, for `Content-Digest` (RFC 9530) and `Quorate-State`.
#[must_use]
pub fn digest_value(digest: &Digest) -> String {
    let mut out = String::with_capacity(54);
    push_digest(&mut out, digest);
    out
}

/// Formats a salt as an RFC 8941 byte sequence, `:..:`, for `Quorate-Salt`.
#[must_use]
pub fn salt_value(salt: &Salt) -> String {
    let mut out = String::with_capacity(26);
    push_byte_sequence(&mut out, &salt.0);
    out
}

/// Appends `:..:`, an RFC 8941 byte sequence.
pub(crate) fn push_byte_sequence(out: &mut String, bytes: &[u8]) {
    out.push(':');
    push_base64(out, bytes);
    out.push(':');
}

/// Returns the text between the colons of a byte sequence.
pub(crate) fn byte_sequence(text: &str) -> Option<&str> {
    text.strip_prefix(':')?.strip_suffix(':')
}

/// Decodes a byte sequence that holds UTF-8 text.
pub(crate) fn byte_sequence_text(value: &str) -> Option<String> {
    String::from_utf8(base64_bytes(byte_sequence(value)?)?).ok()
}

/// Parses `sha-256=:..:`.
pub(crate) fn parse_digest(text: &str) -> Option<Digest> {
    base64_array(byte_sequence(text.strip_prefix("sha-256=")?)?).map(Digest)
}

/// Appends a number in decimal, without allocating.
pub(crate) fn push_number(out: &mut String, mut number: u64) {
    let mut digits = [b'0'; 20];
    let mut start = digits.len();
    loop {
        start -= 1;
        digits[start] = b'0' + u8::try_from(number % 10).unwrap_or(0);
        number /= 10;
        if number == 0 {
            break;
        }
    }
    out.push_str(std::str::from_utf8(&digits[start..]).unwrap_or_default());
}

/// Parses a decimal number below 2^63 that has no leading zeros, sign or whitespace.
pub(crate) fn number(text: &str) -> Option<u64> {
    let bytes = text.as_bytes();
    let is_canonical =
        bytes.iter().all(u8::is_ascii_digit) && (bytes.first() != Some(&b'0') || bytes == b"0");
    // 2^63 - 1 has nineteen digits, and every nineteen-digit number fits in a u64.
    if !is_canonical || bytes.is_empty() || bytes.len() > 19 {
        return None;
    }
    text.parse().ok().filter(|&number: &u64| number < 1 << 63)
}

/// Whether the text is a token (RFC 9110 section 5.6.2), such as a method or a header name.
pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(is_token_byte)
}

fn is_token_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

/// Whether the text is a lower-case header name, as HTTP/2 and signature bases require.
pub(crate) fn is_lower_token(text: &str) -> bool {
    is_token(text) && !text.bytes().any(|byte| byte.is_ascii_uppercase())
}

/// Removes the surrounding whitespace (SP and HTAB), which is not part of an HTTP header's value.
pub(crate) fn trimmed(value: &str) -> &str {
    value.trim_matches([' ', '\t'])
}

/// Whether an exchange can hold this value: trimmed ASCII with no control character except HTAB.
pub(crate) fn is_covered_value(value: &str) -> bool {
    let is_blank = |byte: Option<&u8>| matches!(byte, Some(b' ' | b'\t'));
    let bytes = value.as_bytes();
    bytes.iter().all(|byte| *byte == b'\t' || (b' '..=b'~').contains(byte))
        && !is_blank(bytes.first())
        && !is_blank(bytes.last())
}

/// Whether this is a C2SP key name: not empty, with no whitespace, `+` or control character.
pub(crate) fn is_key_name(name: &str) -> bool {
    !name.is_empty() && !name.chars().any(|c| c.is_whitespace() || c < ' ' || c == '+')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_canonical_and_below_two_to_the_63() {
        for valid in [0, 1, 9, 10, 617, (1 << 63) - 1] {
            let mut text = String::new();
            push_number(&mut text, valid);
            assert_eq!(text, valid.to_string());
            assert_eq!(number(&text), Some(valid));
        }
        for invalid in ["", "00", "01", "+1", "-1", " 1", "1 ", "1_0", "0x1", "9223372036854775808"]
        {
            assert_eq!(number(invalid), None, "{invalid:?}");
        }
        assert_eq!(number("18446744073709551616"), None);
        let mut largest = String::new();
        push_number(&mut largest, u64::MAX);
        assert_eq!(largest, u64::MAX.to_string());
    }

    #[test]
    fn base64_must_be_canonical() {
        assert_eq!(base64_bytes("AAE="), Some(vec![0, 1]));
        for invalid in ["AAE", "AAF=", "AAE==", "AA E=", "AAE=\n", "AAE=AAE=", "A", "__8="] {
            assert_eq!(base64_bytes(invalid), None, "{invalid:?}");
        }
        assert_eq!(base64_array::<2>("AAECAwQF"), None);
    }
}
