//! Finds where the links among a member's keys and data lead. Their targets hold its secrets too.

use crate::program::SecretFolders;
use quorate_sandbox::sandbox::access::resolve;
use quorate_system::lookup::LINKS_MAX;
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf, absolute},
};

/// The maximum number of entries that are searched below the key folders.
const ENTRIES_MAX: usize = 20_000;

impl SecretFolders {
    /// Returns the paths to close for a program whose private folder is `home`.
    pub(super) fn link_targets(&self, home: &Path) -> io::Result<BTreeSet<PathBuf>> {
        let home = resolve(absolute(home)?);
        let mut closed = BTreeSet::new();
        for link in self.data.iter().flat_map(entries).filter(|path| path.is_symlink()) {
            closed.extend(secret_paths(target_of(&link)?, &home));
        }
        let mut pending: Vec<_> = self.keys.iter().flat_map(entries).collect();
        for _ in 0..ENTRIES_MAX {
            let Some(path) = pending.pop() else { return Ok(closed) };
            if !path.is_symlink() {
                pending.extend(entries(&path));
                continue;
            }
            for target in secret_paths(target_of(&path)?, &home) {
                let is_data = self.data.iter().any(|data| target.starts_with(resolve(data)));
                if closed.insert(target.clone()) && !is_data && !target.starts_with(&home) {
                    pending.extend(entries(&target));
                }
            }
        }
        Err(io::Error::other(format!("the key folders lead to more than {ENTRIES_MAX} files")))
    }
}

/// Returns a link's target. A folder around the program's own may also hold its interpreter, so
/// only the files directly in such a folder count.
fn secret_paths(target: PathBuf, home: &Path) -> Vec<PathBuf> {
    if !home.starts_with(&target) {
        return vec![target];
    }
    entries(&target).filter(|path| path.is_file()).map(resolve).collect()
}

/// Resolves a link, even if its target is created only while the program runs.
fn target_of(link: &Path) -> io::Result<PathBuf> {
    let mut path = resolve(absolute(link)?);
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { break };
        path = resolve(path.with_file_name("").join(target));
    }
    Ok(path)
}

fn entries(folder: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).take(ENTRIES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    /// Returns what these links close.
    fn closed_by(links: &[(&str, &str)]) -> io::Result<Vec<String>> {
        let folder = tempfile::tempdir().unwrap();
        let root = resolve(folder.path());
        for name in ["keys/old", "data/program", "vault", "tools"] {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        fs::write(root.join("loose"), "").unwrap();
        for (link, target) in links {
            symlink(target, root.join(link)).unwrap();
        }
        let folders =
            SecretFolders { keys: vec![root.join("keys")], data: vec![root.join("data")] };
        let closed = folders.link_targets(&root.join("data/program"))?;
        Ok(closed
            .iter()
            .map(|path| path.strip_prefix(&root).unwrap().display().to_string())
            .collect())
    }

    #[test]
    fn links_below_the_keys_are_followed_through_folders_and_cycles_to_missing_files() {
        let links = [("keys/old/a", "../../vault"), ("vault/b", "../tools/b"), ("vault/c", ".")];
        assert_eq!(closed_by(&links).unwrap(), ["tools/b", "vault"]);
        assert_eq!(closed_by(&[("keys/a", "a")]).unwrap(), ["keys/a"]);
    }

    #[test]
    fn a_link_that_the_program_controls_closes_nothing() {
        let links = [("data/log", "../vault"), ("data/program/mine", "../../tools")];
        assert_eq!(closed_by(&links).unwrap(), ["vault"]);
    }

    #[test]
    fn a_target_around_the_programs_folder_closes_only_its_files() {
        assert_eq!(closed_by(&[("keys/up", "..")]).unwrap(), ["loose"]);
    }
}
