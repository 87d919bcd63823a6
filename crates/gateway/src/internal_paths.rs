//! Recognises the paths of a service that only its replica may call.

/// Returns whether a server could resolve `path` to one of `internal_paths`. The comparison ignores
/// percent-encoding, case, dot segments, and repeated or trailing slashes.
#[must_use]
pub fn is_internal_path(internal_paths: &[String], path: &str) -> bool {
    !internal_paths.is_empty() && {
        let path = normalize(path);
        internal_paths.iter().any(|internal| normalize(internal) == path)
    }
}

/// Normalises a path as the most lenient server would.
fn normalize(path: &str) -> String {
    let decoded = percent_decode(path).to_lowercase();
    let mut parts = Vec::new();
    for part in decoded.split(['/', '\\']) {
        match part.split(';').next().unwrap_or_default() {
            "" | "." => {}
            ".." => _ = parts.pop(),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

fn percent_decode(path: &str) -> String {
    let mut bytes = path.bytes();
    let mut decoded = Vec::with_capacity(path.len());
    while let Some(byte) = bytes.next() {
        let hex = |digit: Option<u8>| digit.and_then(|digit| char::from(digit).to_digit(16));
        let mut ahead = bytes.clone();
        match (byte, hex(ahead.next()), hex(ahead.next())) {
            (b'%', Some(high), Some(low)) => {
                decoded.push(u8::try_from(high * 16 + low).unwrap_or(b'%'));
                bytes = ahead;
            }
            _ => decoded.push(byte),
        }
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_internal_path_is_recognised_in_every_spelling() {
        let internal_paths = ["/admin/reset".to_owned()];
        for same in [
            "/admin/reset",
            "/admin//reset/",
            "/./x/../Admin/RESET",
            "/%61dmin%2Freset",
            "/admin/reset;a=1",
            "\\admin\\reset",
        ] {
            assert!(is_internal_path(&internal_paths, same), "{same}");
        }
        for other in ["/", "/admin", "/admin/reset/x", "/admin/%zzreset", "/reset"] {
            assert!(!is_internal_path(&internal_paths, other), "{other}");
        }
        assert!(!is_internal_path(&[], "/"));
    }
}
