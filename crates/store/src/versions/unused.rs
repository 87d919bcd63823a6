//! Deletes the versions that nothing has needed for a week, and then the inputs that no version
//! names. Variables and shipped data may be secret, and images are large.
//!
//! ```text
//! DATA/versions/VERSION/unused    the time since which nothing needs it
//! DATA/versions/VERSION/decided   the last entry that is known to have decided it
//! ```
//!
//! Whoever adds or copies versions holds a [`StoreLock`], because an input precedes its version,
//! and a backup runs in another process.

use super::ProgramVersions;
use quorate_system::{
    entries::remove_written,
    files::{ignore_not_found, make_folder, rename, write},
};
use quorate_types::{Digest, Index, UnixMillis};
use quorate_version::{FilesError, Profile, parse_digest};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

const UNUSED_FILE: &str = "unused";
const DECIDED_FILE: &str = "decided";

const UNUSED_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;

/// Keeps the versions of a store from being deleted.
#[derive(Debug)]
pub struct StoreLock(File);

impl Drop for StoreLock {
    fn drop(&mut self) {
        // Closing is not enough while a starting child still shares the descriptor.
        let _ = self.0.unlock();
    }
}

fn read_number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.parse().ok()
}

impl ProgramVersions {
    /// Takes that lock for adding versions.
    pub fn lock(&self) -> Result<StoreLock, FilesError> {
        let locked = make_folder(self.path()).and_then(|()| self.lock_existing());
        locked.map_err(FilesError::at(self.path()))
    }

    pub(super) fn lock_existing(&self) -> io::Result<StoreLock> {
        let lock = StoreLock(File::open(self.path())?);
        lock.0.lock_shared().and(Ok(lock))
    }

    /// Gives a version another week, because it is needed or was supplied again.
    pub(super) fn unmark_unused(&self, version: &Digest) -> io::Result<()> {
        let path = self.folder(version).join(UNUSED_FILE);
        if path.exists() { ignore_not_found(fs::remove_file(path)) } else { Ok(()) }
    }

    /// Marks and deletes what is unused, unless somebody has the lock. Returns what is deleted.
    /// The `needed` and the `decided` ones stay, and so do the first and the last two that ran.
    pub fn delete_unused(
        &self,
        needed: &BTreeSet<Digest>,
        decided: &BTreeMap<Index, Digest>,
        now: UnixMillis,
    ) -> Result<Vec<Digest>, FilesError> {
        let lock = StoreLock(File::open(self.path()).map_err(FilesError::at(self.path()))?);
        if lock.0.try_lock().is_err() {
            return Ok(Vec::new());
        }
        let sweep = || {
            // A line that cannot be read may name any input.
            let mut rules = self.all_rules()?;
            let mut kept = needed.clone();
            kept.extend(decided.values());
            kept.extend(self.stored_first());
            kept.extend(self.last_decided(decided)?);
            let overdue = self.mark_unused(&kept, now)?;
            for version in &overdue {
                self.fix_first()?;
                self.remove_durably(&self.folder(version))?;
                rules.remove(version);
            }
            self.delete_inputs_besides(rules.values()).and(Ok(overdue))
        };
        sweep().map_err(FilesError::at(self.path()))
    }

    fn all_rules(&self) -> io::Result<BTreeMap<Digest, Profile>> {
        let mut all = BTreeMap::new();
        for (version, folder) in hashed_entries(self.path())? {
            all.insert(version, super::read_version(&folder)?.profile().clone());
        }
        Ok(all)
    }

    /// Notes decisions, which the log will drop. Returns the running version and its predecessor.
    fn last_decided(&self, decided: &BTreeMap<Index, Digest>) -> io::Result<Vec<Digest>> {
        let path_of = |version: &Digest| self.folder(version).join(DECIDED_FILE);
        for (entry, version) in decided {
            if self.contains(version) && read_number(&path_of(version)) < Some(entry.0) {
                write(&path_of(version), entry.to_string())?;
            }
        }
        let with_entry = |version: Digest| Some((read_number(&path_of(&version))?, version));
        let noted = BTreeSet::from_iter(self.all().into_iter().filter_map(with_entry));
        let again_of = |version: &Digest| self.rules_of(version).map(|rules| rules.again);
        let mut last = Vec::new();
        for (_entry, version) in noted.into_iter().rev() {
            // Only the copy of `deploy --again` changes that rule, and it is the same program.
            let is_predecessor =
                last.last().is_some_and(|next| again_of(next) == again_of(&version));
            last.push(version);
            if is_predecessor {
                break;
            }
        }
        Ok(last)
    }

    /// Returns the versions that have had their mark for long enough.
    fn mark_unused(&self, kept: &BTreeSet<Digest>, now: UnixMillis) -> io::Result<Vec<Digest>> {
        let mut overdue = Vec::new();
        for version in self.all() {
            let mark = self.folder(&version).join(UNUSED_FILE);
            if kept.contains(&version) {
                self.unmark_unused(&version)?;
                continue;
            }
            match read_number(&mark).and_then(|since| now.0.checked_sub(since)) {
                Some(UNUSED_MS_MAX..) => overdue.push(version),
                Some(_) => {}
                None => write(&mark, now.0.to_string())?,
            }
        }
        Ok(overdue)
    }

    fn delete_inputs_besides<'a>(&self, all: impl Iterator<Item = &'a Profile>) -> io::Result<()> {
        let mut named = BTreeSet::new();
        for rules in all {
            named.extend(rules.root_ids().flat_map(|root| root.stored_names()));
            named.extend(rules.env_file_hash());
            named.extend(rules.bundle_hash());
            named.extend(rules.scripts());
        }
        let inputs = match hashed_entries(&self.roots().path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            listed => listed?,
        };
        let mut unnamed = inputs.into_iter().filter(|(hash, _path)| !named.contains(hash));
        unnamed.try_for_each(|(_hash, path)| self.remove_durably(&path))
    }

    /// No crash may leave a part of it under its name.
    fn remove_durably(&self, path: &Path) -> io::Result<()> {
        let moved = self.store.unfinished_folder()?;
        rename(path, &moved)?;
        fs::remove_file(&moved).or_else(|_is_folder| remove_written(&moved))
    }
}

/// Lists the entries of a folder whose names are a hash, with or without an extension.
fn hashed_entries(folder: &Path) -> io::Result<Vec<(Digest, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let hash = path.file_stem().and_then(|stem| parse_digest(stem.to_str()?));
        found.extend(hash.map(|hash| (hash, path)));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::tests::Fixture;
    use quorate_version::EnvFile;

    const WEEK: u64 = UNUSED_MS_MAX;

    /// Stores a version with its own variables.
    fn add(fixture: &Fixture, name: &str) -> Digest {
        let path = fixture.plan.version.files.as_ref().unwrap().with_file_name("shop.env");
        fs::write(&path, format!("NAME={name}")).unwrap();
        let variables = EnvFile::read(&path).unwrap();
        fixture.states.versions().add_env_file(&variables.hash(), &variables).unwrap();
        let env_file = Some(variables.hash().to_string());
        fixture.add(&Profile { env_file, ..Profile::NEWEST }.join("run"))
    }

    fn sweep(fixture: &Fixture, needed: &[Digest], now: u64) -> Vec<Digest> {
        let needed = needed.iter().copied().collect();
        fixture.states.versions().delete_unused(&needed, &BTreeMap::new(), UnixMillis(now)).unwrap()
    }

    #[test]
    fn a_version_goes_with_its_variables_a_week_after_the_log_has_dropped_its_decision() {
        let fixture = Fixture::new(&[]);
        let versions = fixture.states.versions();
        let first = fixture.states.first_version(&fixture.plan.version).unwrap();
        let [old, previous, running, accepted] = ["a", "b", "c", "d"].map(|it| add(&fixture, it));
        let (copy, _is_new) = versions.add_again(&running).unwrap();
        let decided = [5, 6, 70, 80].map(Index).into_iter().zip([old, previous, running, copy]);
        let decided = decided.collect();
        for now in [0, WEEK] {
            let deleted = versions.delete_unused(&[accepted].into(), &decided, UnixMillis(now));
            assert_eq!(deleted, Ok(Vec::new()));
        }
        for now in [2 * WEEK, 3 * WEEK - 1] {
            assert_eq!(sweep(&fixture, &[accepted], now), []);
        }
        assert_eq!(sweep(&fixture, &[accepted], 3 * WEEK), [old]);
        assert!([first, previous, running, accepted].iter().all(|it| versions.is_complete(it)));
        assert_eq!(fs::read_dir(versions.roots().path()).unwrap().count(), 3);
    }

    #[test]
    fn a_version_that_is_needed_or_supplied_again_gets_another_week() {
        let fixture = Fixture::new(&[]);
        let version = add(&fixture, "a");
        sweep(&fixture, &[], 0);
        add(&fixture, "a");
        assert_eq!(sweep(&fixture, &[], WEEK), []);
        assert_eq!(sweep(&fixture, &[version], 2 * WEEK), []);
        assert_eq!(sweep(&fixture, &[], 3 * WEEK), []);
        assert_eq!(sweep(&fixture, &[], 4 * WEEK), [version]);
    }

    #[test]
    fn nothing_goes_while_the_store_is_locked_or_a_line_is_unreadable() {
        let fixture = Fixture::new(&[]);
        let versions = fixture.states.versions();
        let [version, other] = ["a", "b"].map(|name| add(&fixture, name));
        sweep(&fixture, &[other], 0);
        let lock = versions.lock().unwrap();
        assert_eq!(sweep(&fixture, &[other], WEEK), []);
        drop(lock);
        fs::remove_file(versions.folder(&other).join("line")).unwrap();
        versions.delete_unused(&[other].into(), &BTreeMap::new(), UnixMillis(WEEK)).unwrap_err();
        assert!(versions.is_complete(&version));
        assert_eq!(fs::read_dir(versions.roots().path()).unwrap().count(), 2);
    }

    #[test]
    fn edited_files_do_not_become_the_first_version_once_the_only_other_one_is_gone() {
        let fixture = Fixture::new(&[("app", "one")]);
        let first = fixture.states.first_version(&fixture.plan.version).unwrap();
        fixture.write(&[("app", "two")]);
        let withdrawn = fixture.add("run");
        sweep(&fixture, &[], 0);
        assert_eq!(sweep(&fixture, &[], WEEK), [withdrawn]);
        assert_eq!(fixture.states.first_version(&fixture.plan.version), Ok(first));
    }
}
