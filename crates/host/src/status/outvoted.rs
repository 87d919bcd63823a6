//! Records how the instance has differed from the agreed answers. Its restore would leave no trace.

use quorate_gateway::ProgramWarning;
use quorate_replica::difference::Difference;
use quorate_system::{files::write_private, locked};
use std::{fs, path::Path, sync::Mutex};
use tracing::warn;

/// The file in the data folder. It quotes responses, so an erasure empties it.
const FILE: &str = "outvoted.txt";

const DIFFERENCES_MAX: usize = 20;

/// The newest such difference since the replica's start.
#[derive(Debug, Default)]
pub struct Outvoted(Mutex<Option<String>>);

impl Outvoted {
    pub(crate) fn record(&self, data: &Path, difference: &Difference) {
        let Difference { entry, summary, detail, .. } = difference;
        *locked(&self.0) = Some(format!("at entry {entry}, with {summary}"));
        let path = data.join(FILE);
        let earlier = fs::read_to_string(&path).unwrap_or_default();
        let newest = format!("entry {entry}: {}", detail.replace('\n', " "));
        let lines = Vec::from_iter(earlier.lines().chain([&*newest]));
        let kept = &lines[lines.len().saturating_sub(DIFFERENCES_MAX)..];
        if let Err(error) = write_private(&path, kept.join("\n") + "\n") {
            warn!(%error, path = %path.display(), "the difference was not written");
        }
    }

    /// Returns a warning that quotes no request or response.
    pub fn warning(&self) -> Option<ProgramWarning> {
        let newest = locked(&self.0).clone()?;
        let reason =
            format!("the instance was last outvoted {newest}; data/{FILE} has both answers");
        Some(ProgramWarning { code: "copy-differs".to_owned(), reason })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::difference::Parts;
    use quorate_types::Index;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn the_last_differences_are_private_and_the_status_shows_only_a_summary() {
        let data = tempfile::tempdir().unwrap();
        let outvoted = Outvoted::default();
        assert_eq!(outvoted.warning(), None);
        for entry in (1..=25).map(Index) {
            let difference = Difference {
                entry,
                method: "GET".to_owned(),
                parts: Parts::BODY,
                summary: "another body".to_owned(),
                detail: "SECRET\nlines".to_owned(),
                loses_write: false,
                status: Some(200),
            };
            outvoted.record(data.path(), &difference);
        }
        let path = data.path().join(FILE);
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("entry 6: SECRET") && text.lines().count() == 20, "{text}");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let reason = outvoted.warning().unwrap().reason;
        assert!(reason.contains("entry 25, with another body") && !reason.contains("SECRET"));
    }
}
