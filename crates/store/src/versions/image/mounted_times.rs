//! Gives each mounted file the time of the start at which it has last changed.
//!
//! Servers build an `ETag` from a file's time and length. A member that has fetched a state knows
//! no earlier version, so the state holds these times.

use super::own_files::OwnFile;
use quorate_proof::sha256;
use quorate_version::{Bundle, FileTree, Mount};
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The hash and the Unix milliseconds of each mounted entry, by `SERVICE:PATH`.
#[derive(Debug, Default)]
pub struct MountedTimes(BTreeMap<String, ([u8; 32], u64)>);

impl MountedTimes {
    /// Reads those of the state in a program's folder.
    pub(super) fn read(home: &Path) -> io::Result<Self> {
        let bytes = OwnFile::Mounts.read(home)?;
        Ok(Self(bytes.as_deref().map(borsh::from_slice).transpose()?.unwrap_or_default()))
    }

    /// Replaces them with those of a bundle. What has changed gets `time`.
    pub fn renew(home: &Path, bundle: &Bundle, time: SystemTime) -> io::Result<()> {
        let before = Self::read(home)?.0;
        let now_ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let mut pending = Vec::new();
        for service in &bundle.contents().services {
            for (target, mount) in &service.mounts {
                if let Mount::Files(position) = mount {
                    let tree = &bundle.contents().files[*position];
                    pending.push((Self::key_of(&service.name, target), tree));
                }
            }
        }
        let mut all = BTreeMap::new();
        while let Some((key, tree)) = pending.pop() {
            let hash = match tree {
                FileTree::File(bytes) | FileTree::Program(bytes) => sha256(bytes).0,
                FileTree::Folder(entries) => {
                    pending.extend(entries.iter().map(|(name, it)| (format!("{key}/{name}"), it)));
                    sha256(&borsh::to_vec(&Vec::from_iter(entries.keys()))?).0
                }
            };
            let kept = before.get(&key).filter(|(old, _time)| *old == hash);
            all.insert(key, kept.copied().unwrap_or((hash, now_ms)));
        }
        let bytes = if all.is_empty() { Vec::new() } else { borsh::to_vec(&all)? };
        OwnFile::Mounts.write(home, &bytes, time)
    }

    pub(super) fn key_of(service: &str, target: &str) -> String {
        format!("{service}:{target}")
    }

    /// Before edition 6, every entry has the time 0.
    pub(super) fn time_of(&self, key: &str) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0.get(key).map_or(0, |(_hash, time)| *time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_version::{fixtures::bundle, layout};
    use serde_json::json;

    #[test]
    fn only_an_entry_that_changes_gets_a_later_time() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(layout::work(home.path())).unwrap();
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let start = |page: &str, seconds| {
            let services = json!([{ "name": "web", "mounts": { "/site": { "files": 0 } } }]);
            let site = json!([{ "folder": { "page": { "file": page }, "logo": { "file": "" } } }]);
            MountedTimes::renew(home.path(), &bundle(services, site).unwrap(), at(seconds))
                .unwrap();
            let times = MountedTimes::read(home.path()).unwrap();
            ["web:/site", "web:/site/logo", "web:/site/page"].map(|key| times.time_of(key))
        };
        assert_eq!(start("AAAA", 1), [1, 1, 1].map(at));
        assert_eq!(start("AAAB", 2), [1, 1, 2].map(at));
        assert_eq!(start("AAAB", 3), [1, 1, 2].map(at));
    }
}
