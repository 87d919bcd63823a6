//! Repairs saved exchanges that a text editor has changed.
//!
//! `request.http` and `response.http` have CRLF line endings and a body that is hashed byte for
//! byte. An editor may change both silently. [`restored`] undoes what it can. That is safe, because
//! the result is verified like any other file.

use crate::text::number;
use std::{borrow::Cow, fmt};

/// A change that an editor made to a file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Edit {
    /// The editor converted the file to UTF-16.
    Utf16,
    /// The editor added a byte-order mark (BOM).
    Mark,
    /// The editor changed the line endings.
    LineEnds,
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Utf16 => "in UTF-16",
            Self::Mark => "with a byte-order mark",
            Self::LineEnds => "with line endings other than CRLF",
        })
    }
}

/// Returns a best guess at the file's original bytes, with the change that an editor made. Returns
/// `None` if the file shows no such change.
#[must_use]
pub fn restored(file: &[u8]) -> Option<(Vec<u8>, Edit)> {
    let (bytes, edit) = decode(file);
    let Some((lines, body)) = split_head(&bytes) else {
        return edit.map(|edit| (bytes.to_vec(), edit));
    };
    let mut original = lines.join(&b"\r\n"[..]);
    original.extend_from_slice(b"\r\n\r\n");
    original.extend_from_slice(&restore_body(body, content_length(&lines)));
    if original == file {
        return None;
    }
    Some((original, edit.unwrap_or(Edit::LineEnds)))
}

/// Converts the file to UTF-8 without a byte-order mark.
fn decode(file: &[u8]) -> (Cow<'_, [u8]>, Option<Edit>) {
    let text = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks::<2>().0.iter().map(|pair| unit(*pair)).collect();
        (Cow::Owned(String::from_utf16_lossy(&units).into_bytes()), Some(Edit::Utf16))
    };
    match file {
        [0xff, 0xfe, rest @ ..] => text(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => text(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => (Cow::Borrowed(rest), Some(Edit::Mark)),
        _ => (Cow::Borrowed(file), None),
    }
}

/// Splits a message into its head's lines, without their line endings, and its body.
fn split_head(bytes: &[u8]) -> Option<(Vec<&[u8]>, &[u8])> {
    let mut lines = Vec::new();
    let mut rest = bytes;
    loop {
        let end = rest.iter().position(|&byte| byte == b'\n')?;
        let (line, after) = rest.split_at_checked(end)?;
        rest = after.get(1..).unwrap_or_default();
        match trim_returns(line) {
            [] => return Some((lines, rest)),
            line => lines.push(line),
        }
    }
}

fn trim_returns(mut line: &[u8]) -> &[u8] {
    while let Some(rest) = line.strip_suffix(b"\r") {
        line = rest;
    }
    line
}

fn content_length(lines: &[&[u8]]) -> Option<u64> {
    lines.iter().find_map(|line| {
        let (name, value) = std::str::from_utf8(line).ok()?.split_once(':')?;
        name.eq_ignore_ascii_case("content-length").then(|| number(value.trim()))?
    })
}

/// Restores the line endings that give the body its declared length, if any do.
fn restore_body(body: &[u8], length: Option<u64>) -> Cow<'_, [u8]> {
    let fits = |body: &[u8]| u64::try_from(body.len()).ok() == length.or(Some(0));
    if fits(body) {
        return Cow::Borrowed(body);
    }
    let lines: Vec<&[u8]> = body.split(|&byte| byte == b'\n').map(trim_returns).collect();
    let ends: [&[u8]; 2] = [b"\n", b"\r\n"];
    let joined = ends.map(|end| (lines.join(end), end));
    // Try the same number of line endings, then a dropped last one, then an added last one.
    let original = joined.iter().map(|(body, _)| body.clone());
    let dropped = joined.iter().map(|(body, end)| [&body[..], *end].concat());
    let added = joined.iter().filter_map(|(body, end)| Some(body.strip_suffix(*end)?.into()));
    if let Some(found) = original.chain(dropped).chain(added).find(|body| fits(body)) {
        return Cow::Owned(found);
    }
    // The editor may have appended empty lines.
    let length = usize::try_from(length.unwrap_or(0)).unwrap_or(usize::MAX);
    match body.split_at_checked(length) {
        Some((kept, extra)) if extra.iter().all(u8::is_ascii_whitespace) => Cow::Borrowed(kept),
        _ => Cow::Borrowed(body),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const HEAD: &str = "HTTP/1.1 200 OK\r\nQuorate-Index: 5\r\nContent-Length: ";

    fn utf16(text: &str) -> Vec<u8> {
        [0xff, 0xfe].into_iter().chain(text.encode_utf16().flat_map(u16::to_le_bytes)).collect()
    }

    proptest! {
        #[test]
        fn an_editors_changes_to_an_exchange_are_undone(
            lines in proptest::collection::vec("[a-z {}é]{1,8}", 1..4),
            end in prop_oneof![Just("\n"), Just("\r\n")],
            ends in any::<bool>(),
        ) {
            let body = lines.join(end) + if ends { end } else { "" };
            let file = format!("{HEAD}{}\r\n\r\n{body}", body.len());
            prop_assert_eq!(restored(file.as_bytes()), None);
            let lf = file.replace("\r\n", "\n");
            let crlf = lf.replace('\n', "\r\n");
            for (saved, edit) in [
                (lf.clone().into_bytes(), Edit::LineEnds),
                (format!("\u{feff}{file}").into_bytes(), Edit::Mark),
                (format!("\u{feff}{crlf}").into_bytes(), Edit::Mark),
                (format!("{file}\n\n  \n").into_bytes(), Edit::LineEnds),
                (utf16(&crlf), Edit::Utf16),
                (utf16(&lf), Edit::Utf16),
            ] {
                let (bytes, found) = restored(&saved).unwrap();
                prop_assert_eq!(found, edit);
                prop_assert_eq!(String::from_utf8(bytes).unwrap(), file.clone());
            }
        }

        #[test]
        fn arbitrary_bytes_cause_no_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..64),
        ) {
            let _ = restored(&bytes);
        }
    }
}
