//! The hashes that the machine's files had while one version ran. This file decides what counts as
//! changed. No hash of a version covers the record, so it may only cause warnings.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, Index, Wire as _};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

/// The record in a version's folder.
pub const RECORD_FILE: &str = "system";

const FILES_MAX: usize = 8_192;
const HASHES_MAX: usize = 8;
const BYTES_MAX: usize = 64 << 20;

/// What a file is like now. One that is gone has the default.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Sighting {
    /// The hash of the file's contents.
    pub hash: Option<Digest>,
    /// Its inode, length and time of change. While they stay, it need not be read again.
    pub stamp: (u64, u64, i64, i64),
}

#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
struct History {
    last: Sighting,
    /// Each earlier hash, with the entry from which it no longer applies.
    earlier: Vec<(Option<Digest>, Index)>,
}

/// The machine's files that a version has used.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Default, Eq, PartialEq)]
pub struct SystemRecord {
    /// The latest entry from which the version has started.
    newest_start: Index,
    files: BTreeMap<String, History>,
}

/// Looks at a file, given its last sighting. Returns `None` if the program may not read it.
pub(crate) type Look<'a> = &'a dyn Fn(&str, Sighting) -> Option<Sighting>;

impl SystemRecord {
    /// A missing or damaged record is empty.
    pub fn read(path: &Path) -> Self {
        let mut bytes = Vec::new();
        if path.is_file() {
            let _ = File::open(path)
                .and_then(|file| file.take(BYTES_MAX as u64).read_to_end(&mut bytes));
        }
        Self::from_wire(&bytes, BYTES_MAX)
            .ok()
            .filter(|record| record.files.len() <= FILES_MAX)
            .unwrap_or_default()
    }

    /// Records a file that the program has opened.
    pub fn add(&mut self, path: &str, look: Look<'_>) {
        if self.files.len() < FILES_MAX
            && !self.files.contains_key(path)
            && let Some(last @ Sighting { hash: Some(_), .. }) = look(path, Sighting::default())
        {
            self.files.insert(path.to_owned(), History { last, earlier: Vec::new() });
        }
    }

    /// Looks at all files again. Returns those that have changed for the requests from `start` on.
    pub fn start_at(&mut self, start: Index, look: Look<'_>) -> Vec<String> {
        // After a new checkpoint, no request has seen the earlier files.
        let from = start.max(Index(self.newest_start.0.saturating_add(1)));
        self.newest_start = self.newest_start.max(start);
        let mut changed = Vec::new();
        for (path, History { last, earlier }) in &mut self.files {
            let Some(now) = look(path, *last) else { continue };
            if now.hash != last.hash {
                earlier.truncate(HASHES_MAX - 1);
                earlier.push((last.hash, from));
            }
            *last = now;
            if earlier.iter().any(|(_, until)| *until > start) {
                changed.push(path.clone());
            }
        }
        changed
    }
}

/// Copies the record from one folder of a version to another.
pub(crate) fn copy_record(from: &Path, to: &Path) -> io::Result<()> {
    let record = SystemRecord::read(&from.join(RECORD_FILE));
    if record == SystemRecord::default() {
        Ok(())
    } else {
        fs::write(to.join(RECORD_FILE), record.to_wire())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_until_the_next_checkpoint_and_forever_for_an_audit() {
        let with = |hash: u8| {
            move |path: &str, _| {
                (path != "key")
                    .then_some(Sighting { hash: Some(Digest([hash; 32])), ..Sighting::default() })
            }
        };
        let mut record = SystemRecord::default();
        record.start_at(Index(1), &with(1));
        ["zone", "key"].into_iter().for_each(|path| record.add(path, &with(1)));
        for (start, hash, is_changed) in [
            (1, 1, false),
            (1, 2, true),
            (1, 2, true),
            (50, 2, false),
            (90, 3, false),
            (90, 3, false),
            (1, 3, true),
        ] {
            let expected: &[&str] = if is_changed { &["zone"] } else { &[] };
            assert_eq!(record.start_at(Index(start), &with(hash)), expected, "{start} {hash}");
        }
    }
}
