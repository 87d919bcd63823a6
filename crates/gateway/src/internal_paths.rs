//! Recognises the paths of a service that only its replica may call.

use quorate_proof::path::{is_ambiguous, lenient_segments, possible_segments};

/// Returns whether any server could resolve `path` to one of `internal_paths`.
#[must_use]
pub fn may_reach_internal_path(internal_paths: &[String], path: &str) -> bool {
    let has_last_segment = |internal: &String| {
        normalize(internal).last().is_none_or(|last| possible_segments(path).contains(last))
    };
    is_internal_path(internal_paths, path)
        || internal_paths.iter().any(has_last_segment) && is_ambiguous(path)
}

/// Returns whether `path` is one of `internal_paths`, apart from percent-encoding, case, dot
/// segments, and repeated or trailing slashes. Older logs replay through it, so it must not change.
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
    for part in lenient_segments(path) {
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
