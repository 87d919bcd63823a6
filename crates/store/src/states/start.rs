//! Finds the point in the log from which an instance starts.

use super::{
    KeptStates,
    dumps::DOUBTED_FOLDER,
    kept_layer::{self, KeptLayer},
    manifest::{Form, Manifest, read_manifest},
    packed::read_head,
};
use crate::states::install::InheritedFiles;
use quorate_replica::instance::FIRST_INDEX;
use quorate_rollup::units::Position;
use quorate_types::{Digest, Index, UnixMillis};
use quorate_version::{FilesError, Version, layout};
use std::{
    collections::BTreeSet,
    io::{self, Cursor},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// The manifest of a packed state ends before this offset.
const MANIFEST_END_MAX: u64 = 256;

/// The point in the log from which an instance starts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct StartPoint {
    /// Everything before this entry was executed.
    pub next: Index,
    /// The version that executes the following requests.
    pub version: Digest,
    /// The agreed time at this point, or `None` at genesis.
    pub time: Option<UnixMillis>,
    /// The state that earlier runs left, or `None` at genesis.
    pub(super) kept: Option<KeptState>,
}

impl StartPoint {
    /// Returns the start of the log, with this version.
    pub fn genesis(version: Digest) -> Self {
        Self { next: FIRST_INDEX, version, time: None, kept: None }
    }

    /// Returns the same point, at which another version starts.
    #[must_use]
    pub fn with_version(&self, version: Digest) -> Self {
        Self { version, ..self.clone() }
    }

    /// Returns the folder of its kept state, if it has one.
    pub fn kept_folder(&self) -> Option<&Path> {
        self.kept.as_ref().map(|kept| kept.folder.as_path())
    }

    /// Whether that state is a dump.
    pub fn is_dump(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.form == Form::Dump)
    }

    /// Reads the layer 2 at this point. Returns `None` at genesis.
    pub fn read_layer(&self) -> Result<Option<KeptLayer>, FilesError> {
        let read = |folder| KeptLayer::read(folder, self.next).map_err(FilesError::at(folder));
        self.kept.as_ref().map(|kept| read(&kept.folder)).transpose()
    }

    /// Returns the seed of a program that resumes here. With a layer 2 it names the position,
    /// because a sequencer does not know the entry.
    pub fn seed(&self) -> String {
        match self.kept.as_ref().and_then(|kept| kept.position) {
            Some(position) => format!("position {position}"),
            None => format!("entry {}", self.next),
        }
    }
}

/// The versions on both sides of the newest kept state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LastSwitch {
    /// Everything before this entry was executed.
    pub next: Index,
    /// The version that executes the following requests.
    pub running: Digest,
    /// The last version that executed a request. If none has, this is the first version.
    pub served: Digest,
}

/// The instance's files before an entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct KeptState {
    pub(super) folder: PathBuf,
    /// Tells the folder from one that replaces it.
    pub(super) inode: Option<u64>,
    pub(super) shipped: Option<Digest>,
    /// The position of the next record, on a chain with a layer 2.
    pub(super) position: Option<Position>,
    pub(super) form: Form,
}

impl KeptState {
    /// Describes a folder without a layer 2.
    pub(super) fn of(folder: PathBuf, &Manifest { shipped, form, .. }: &Manifest) -> Self {
        Self { inode: inode_of(&folder), folder, shipped, position: None, form }
    }
}

impl KeptStates {
    /// Returns the version that the configuration names, as far as it may still change.
    pub fn first_version(&self, configured: &Version) -> Result<Digest, FilesError> {
        self.versions().choose_first(configured, || self.has_kept_state())
    }

    /// Returns the point from which the instance starts: the newest kept state, or else genesis
    /// with the version that the configuration names.
    pub fn start_point(&self, configured: &Version) -> Result<StartPoint, FilesError> {
        let Some((manifest, folder)) = self.newest() else {
            return self.first_version(configured).map(StartPoint::genesis);
        };
        let Manifest { next, time, version, .. } = manifest;
        if !self.versions().is_complete(&version) {
            // After a lost disk, the configuration may name the missing version.
            self.first_version(configured)?;
            self.versions().derive(&version)?;
        }
        // One of a later release must not pass for a missing one.
        self.versions().check_rules(&version)?;
        let position = kept_layer::read_position(&folder, next).map_err(FilesError::at(&folder))?;
        let kept = Some(KeptState { position, ..KeptState::of(folder, &manifest) });
        Ok(StartPoint { next, version, time: Some(time), kept })
    }

    /// Whether the version that starts here, or a copy of it, has written this point's files.
    pub fn has_own_files(&self, start: &StartPoint) -> bool {
        let writer = start.kept.as_ref().and_then(|kept| kept.shipped);
        writer
            .is_some_and(|writer| self.versions().is_named_by(&start.version, &writer.to_string()))
    }

    /// Describes the newest kept state, or else genesis. Returns `None` before the first start.
    pub fn last_switch(&self) -> Option<LastSwitch> {
        let Some((Manifest { next, version, shipped, .. }, _folder)) = self.newest() else {
            let first = self.versions().stored_first()?;
            return Some(LastSwitch { next: FIRST_INDEX, running: first, served: first });
        };
        Some(LastSwitch {
            next,
            running: version,
            served: shipped.or(self.versions().stored_first())?,
        })
    }

    /// Like [`Self::start_point`], but reuses a kept state that is still the newest. So waiting for
    /// a missing version does not copy the configured files again and again.
    pub fn refresh_start_point(
        &self,
        previous: Option<StartPoint>,
        configured: &Version,
    ) -> Result<StartPoint, FilesError> {
        let current = previous.filter(|start| start.kept.is_some() && self.is_newest(start));
        current.map_or_else(|| self.start_point(configured), Ok)
    }

    /// Returns whether no state was kept or adopted since this point was read.
    pub fn is_newest(&self, start: &StartPoint) -> bool {
        let newest = self.newest().map(|(manifest, folder)| (manifest.next, folder));
        newest == start.kept.as_ref().map(|kept| (start.next, kept.folder.clone()))
            && !self.has_discarded(start)
    }

    /// Returns whether the state of this point was discarded, because it was damaged or a quorum
    /// contradicted it.
    pub fn has_discarded(&self, start: &StartPoint) -> bool {
        let Some(kept) = &start.kept else { return false };
        let is_gone = matches!(kept.folder.join("note").try_exists(), Ok(false));
        let is_replaced =
            inode_of(&kept.folder).zip(kept.inode).is_some_and(|(now, then)| now != then);
        is_replaced || is_gone && !self.has_reached(start.next)
    }

    /// Returns the files that a start from this point inherits, or `None` at genesis.
    pub fn inherited(&self, start: &StartPoint) -> Option<InheritedFiles> {
        let kept = start.kept.as_ref()?;
        let files = |version: &Digest| self.versions().folder(version).join("files");
        let once = self.versions().rules_of(&start.version)?.once;
        Some(InheritedFiles {
            once: if self.has_own_files(start) { None } else { once },
            kept: kept.folder.clone(),
            shipped: kept.shipped.as_ref().map(files),
            spare: Some(layout::spare(self.path())),
            loaders: (kept.form == Form::Dump)
                .then(|| self.scripts_of(&start.version).unwrap_or_default()),
        })
    }

    /// Returns the running version's interval, if it or the configuration has one, even 0.
    pub fn stated_interval(&self, configured: Option<u64>) -> Option<u64> {
        let rules =
            self.newest().and_then(|(manifest, _)| self.versions().rules_of(&manifest.version));
        rules.and_then(|rules| rules.checkpoint_entries).or(configured)
    }

    /// Whether all peers understand messages about states.
    pub fn announces_states(&self, configured: Option<u64>) -> bool {
        let running =
            self.newest().map(|(manifest, _)| manifest.version).or(self.versions().stored_first());
        let rules =
            running.and_then(|version| self.versions().rules_of(&version)).unwrap_or_default();
        rules.checkpoint_entries.or(configured).is_some()
            || rules.again.is_some()
            || rules.behaviour().announces_states
    }

    /// Returns the versions that kept states name. Fails if a manifest is unreadable.
    pub fn named_versions(&self) -> Result<BTreeSet<Digest>, FilesError> {
        let mut manifests = Vec::new();
        for folder in self.kept_folders().chain([self.path().join(DOUBTED_FOLDER)]) {
            match read_manifest(&folder) {
                Some(manifest) => manifests.push(manifest),
                None if matches!(folder.join("note").try_exists(), Ok(false)) => {}
                None => return Err(FilesError::at(&folder)(io::ErrorKind::InvalidData.into())),
            }
        }
        // A state that was fetched may have outlasted its folder.
        for state in self.offered() {
            let head = self.read_part(&state, 0, MANIFEST_END_MAX);
            let head = head.and_then(|bytes| read_head(&mut Cursor::new(bytes)));
            manifests.push(head.map_err(FilesError::at(self.path()))?.0);
        }
        let named =
            manifests.iter().flat_map(|manifest| [Some(manifest.version), manifest.shipped]);
        Ok(named.flatten().collect())
    }

    /// Whether files lie aside that only operators delete. They do not name their version.
    pub fn has_files_for_repair(&self) -> bool {
        let entries = std::fs::read_dir(self.home()).into_iter().flatten().flatten();
        entries
            .map(|entry| entry.file_name())
            .any(|name| name.to_string_lossy().starts_with("previous-"))
    }

    /// Whether the newest kept state belongs to a version that is missing here.
    pub fn lacks_running_version(&self) -> bool {
        self.newest().is_some_and(|(manifest, _)| !self.versions().contains(&manifest.version))
    }
}

fn inode_of(folder: &Path) -> Option<u64> {
    folder.metadata().ok().map(|metadata| metadata.ino())
}
