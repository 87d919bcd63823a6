//! What the instance held at a checkpoint, as a file that other replicas can fetch.
//!
//! Each replica makes such a file of the state that it kept last. Where f + 1 replicas name the
//! same hash, one of them at least is correct, and the state takes the place of all requests before
//! it. That one is kept until the next is as good, beside the newest.

use super::{
    FilesError,
    packed::{pack, unpack},
    versions::{KEPT, UNFINISHED, Versions, remove, sync_all},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_system::files::sync_parent;
use quorate_types::{Digest, Index};
use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
};

/// What the files' names begin with: `state-ENTRY-HASH`.
const STATE: &str = "state-";

/// The file that is being fetched.
const FETCHED: &str = "unfinished-state";

/// One of the files.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct State {
    /// The instance had executed everything before this entry.
    pub next: Index,
    /// The file's hash.
    pub digest: Digest,
    /// The file's length.
    pub bytes: u64,
}

impl Versions {
    /// The files that are here, the oldest first.
    pub fn states(&self) -> Vec<State> {
        let read = |name: &str| {
            let (next, digest) = name.strip_prefix(STATE)?.split_once('-')?;
            let (next, digest) = (Index(next.parse().ok()?), digest_of(digest)?);
            let bytes = fs::metadata(self.0.join(name)).ok()?.len();
            Some(State { next, digest, bytes })
        };
        let mut states: Vec<_> = self.names().filter_map(|name| read(&name)).collect();
        states.sort_unstable();
        states
    }

    /// Makes a file of the state that was kept last, unless there is one.
    ///
    /// # Errors
    /// [`FilesError`]; also where another state is kept meanwhile.
    pub fn pack_newest(&self) -> Result<(), FilesError> {
        let Some((note, folder)) = self.newest() else { return Ok(()) };
        if self.states().iter().any(|state| state.next >= note.next) {
            return Ok(());
        }
        let unfinished = self.0.join(format!("{UNFINISHED}pack"));
        let laid = note.laid.map(|version| self.folder(&version).join("files"));
        let digest = pack(&folder, &note, laid.as_deref(), &unfinished)?;
        self.name(&unfinished, note.next, &digest)
    }

    /// Where the file of a state is.
    fn path(&self, next: Index, digest: &Digest) -> PathBuf {
        self.0.join(format!("{STATE}{next}-{digest}"))
    }

    fn name(&self, file: &Path, next: Index, digest: &Digest) -> Result<(), FilesError> {
        let path = self.path(next, digest);
        let named = fs::rename(file, &path).and_then(|()| sync_parent(&path));
        named.map_err(FilesError::at(&path))
    }

    /// Removes the files that nobody needs: all but the newest and those from this entry on.
    pub fn keep_states(&self, from: Index) -> Result<(), FilesError> {
        let states = self.states();
        let newest = states.last().copied();
        for old in states.iter().filter(|it| it.next < from && Some(**it) != newest) {
            let path = self.path(old.next, &old.digest);
            fs::remove_file(&path).map_err(FilesError::at(&path))?;
        }
        Ok(())
    }

    /// A part of a file; empty at its end.
    pub fn part(&self, state: &State, from: u64, most: u64) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.path(state.next, &state.digest))?;
        file.seek(SeekFrom::Start(from))?;
        let mut part = Vec::new();
        file.take(most).read_to_end(&mut part)?;
        Ok(part)
    }

    /// Writes the next part of a file that is fetched.
    pub fn fetched(&self, from: u64, part: &[u8]) -> io::Result<()> {
        let mut open = fs::OpenOptions::new();
        let mut file =
            open.create(true).write(true).truncate(from == 0).open(self.0.join(FETCHED))?;
        file.seek(SeekFrom::Start(from))?;
        file.write_all(part)
    }

    /// Has the instance begin with a state whose file was fetched; `false` if that is another.
    ///
    /// # Errors
    /// [`FilesError`].
    pub fn adopt(&self, state: &State) -> Result<bool, FilesError> {
        let (file, folder) = (self.0.join(FETCHED), self.0.join(format!("{UNFINISHED}kept")));
        let wrong = FilesError::at(&file);
        if super::versions::content(&file).map_err(&wrong)? != state.digest {
            return Ok(false);
        }
        remove(&folder)?;
        fs::create_dir_all(&folder).map_err(&wrong)?;
        let note = unpack(&file, &folder)?;
        let to = self.0.join(format!("{KEPT}{}", note.next));
        remove(&to)?;
        File::open(&file).and_then(|file| file.sync_all()).map_err(&wrong)?;
        self.name(&file, note.next, &state.digest)?;
        super::versions::write_note(&folder, &note)?;
        sync_all(&folder).and_then(|()| fs::rename(&folder, &to)).map_err(&wrong)?;
        sync_parent(&to).map_err(&wrong)?;
        Ok(true)
    }
}

/// Reads a hash as it stands in a name.
fn digest_of(text: &str) -> Option<Digest> {
    let byte = |at: usize| u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..32).map(byte).collect();
    let digest = Digest(bytes?.try_into().ok()?);
    (digest.to_string() == text).then_some(digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(replica: &tempfile::TempDir, next: u64, text: &str) -> Versions {
        Versions::kept_for_test(&replica.path().join("program"), next, text)
    }

    #[test]
    fn a_state_goes_from_one_replica_to_another_in_parts() {
        let folders: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
        let has = kept(&folders[0], 9, "tea");
        let state = has.states()[0];
        assert_eq!(kept(&folders[1], 9, "tea").states(), [state]);
        let lacks = Versions::beside(&folders[2].path().join("program"));
        fs::create_dir_all(&lacks.0).unwrap();
        let mut from = 0;
        while from < state.bytes {
            let part = has.part(&state, from, 50).unwrap();
            lacks.fetched(from, &part).unwrap();
            from += part.len() as u64;
        }
        let another = State { digest: Digest([0; 32]), ..state };
        assert!(!lacks.adopt(&another).unwrap());
        assert!(lacks.adopt(&state).unwrap());
        assert_eq!(lacks.states(), [state], "which it can pass on");
        let (note, kept) = lacks.newest().unwrap();
        assert_eq!(note.next, Index(9));
        assert_eq!(fs::read_to_string(kept.join("work/shop.db")).unwrap(), "tea");
    }

    #[test]
    fn the_newest_file_stays_and_those_that_are_still_needed() {
        let folder = tempfile::tempdir().unwrap();
        for next in [5, 9, 12] {
            kept(&folder, next, "tea");
        }
        let versions = kept(&folder, 15, "coffee");
        let places = || versions.states().iter().map(|state| state.next.0).collect::<Vec<_>>();
        versions.keep_states(Index(9)).unwrap();
        assert_eq!(places(), [9, 12, 15]);
        versions.keep_states(Index(100)).unwrap();
        assert_eq!(places(), [15]);
    }
}
