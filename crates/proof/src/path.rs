//! Reads a path in the ways that servers do.
//!
//! Servers differ in what they decode, split and resolve, and in which order. For most paths, all
//! their readings have the same [lenient segments](lenient_segments). The others are
//! [ambiguous](is_ambiguous): a server may drop any of their segments, so a guard has to assume the
//! worst.

/// Returns whether servers may disagree about which segments a path has.
///
/// | path | one reading | because |
/// |---|---|---|
/// | `//x/a`, `/\x/a`, `/;/x/a` | `/a` | URL parsers take `x` for a host |
/// | `/x%2Fy/../a` | `/a` | dot segments are resolved before or after decoding, or never |
/// | `/a;x%2Fy` | `/a` | parameters are removed before or after decoding |
/// | `/a%3Fx`, `/a%0A` | `/a` | the decoded path is parsed again, or matched as a line |
#[must_use]
pub fn is_ambiguous(path: &str) -> bool {
    let decoded = percent_decode(path);
    let mut parameters = path.split('/').filter_map(|it| Some(it.split_once(';')?.1));
    matches!(decoded[..], [b'/' | b'\\', b'/' | b'\\' | b';', ..])
        || decoded.iter().any(|it| may_end_path(char::from(*it)))
        || parameters.any(|it| percent_decode(it).iter().any(|it| b"/\\".contains(it)))
        || lenient_segments(path).iter().any(|it| it == "." || it == "..")
}

/// Returns the lenient segments that a server might keep of an ambiguous path, in order.
#[must_use]
pub fn possible_segments(path: &str) -> Vec<String> {
    let mut segments = lenient_segments(path);
    segments.iter_mut().for_each(|it| it.truncate(it.find(may_end_path).unwrap_or(it.len())));
    segments
}

fn may_end_path(character: char) -> bool {
    character.is_ascii_control() || matches!(character, '?' | '#')
}

/// Splits a path as the most lenient server would: decoded, in lower case, also at backslashes, and
/// without parameters and empty segments.
#[must_use]
pub fn lenient_segments(path: &str) -> Vec<String> {
    let decoded = String::from_utf8_lossy(&percent_decode(path)).to_lowercase();
    let segments = decoded.split(['/', '\\']).filter_map(|it| it.split(';').next());
    segments.filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

/// An invalid escape stays as it is.
pub(crate) fn percent_decode(text: &str) -> Vec<u8> {
    percent_encoding::percent_decode_str(text).collect()
}
