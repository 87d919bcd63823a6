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
fn normalize(path: &str) -> Vec<String> {
    let mut parts = Vec::new();
    for part in quorate_proof::tenant::lenient_segments(path) {
        match part.as_str() {
            "." => {}
            ".." => _ = parts.pop(),
            _ => parts.push(part),
        }
    }
    parts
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
