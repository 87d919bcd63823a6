//! Stores evidence against replicas on disk, because it may be needed long after this process ends.
//!
//! Each accused replica and charge has one file in the data folder, such as
//! `evidence/r2-wrong-result.json`, which `quorate verify --evidence` reads. The first piece of
//! each kind is kept, because it shows how the fault began. An operator acknowledges it with an
//! empty `r2-wrong-result.json.ack`: the evidence stays, but is no longer reported as new. A
//! further offence is then stored as `r2-wrong-result.2.json`. So there is at most one file per
//! replica and charge, plus one per acknowledgement.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_gateway::DivergentReplica;
use quorate_proof::PolicyChain;
use quorate_protocol::Accusation;
use quorate_system::{
    files::{make_folder, write},
    locked,
};
use quorate_types::Epoch;
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    sync::Mutex,
};
use tracing::warn;

const FOLDER: &str = "evidence";
/// This exceeds the number of charges against a committee of 64 replicas.
const FILES_MAX: usize = 1_024;
/// A charge's messages are at most two certificates, and base64 adds a third.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// A piece of evidence in a data folder.
#[derive(Clone, Debug)]
pub struct EvidenceFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The accused replica, and the evidence that others can verify.
    pub divergent: DivergentReplica,
    /// Whether an operator has acknowledged it.
    pub acknowledged: bool,
}

impl EvidenceFile {
    /// Returns the charge against the replica.
    #[must_use]
    pub fn charge(&self) -> &str {
        self.divergent.evidence["charge"].as_str().unwrap_or("unknown")
    }

    /// Acknowledges the evidence, so that the replica no longer reports it as new.
    pub fn acknowledge(&self) -> io::Result<()> {
        write(&ack_path(&self.path), "")
    }
}

/// Reads all evidence in a data folder, sorted by replica and charge. Skips an unreadable file with
/// a warning, because it proves nothing.
///
/// # Errors
/// If the data folder cannot be read. A folder without evidence is not an error.
pub fn evidence_in(data: &Path) -> io::Result<Vec<EvidenceFile>> {
    fs::read_dir(data)?;
    let mut found = Vec::new();
    for path in files(&data.join(FOLDER)) {
        match read(&path) {
            Ok(divergent) => {
                let acknowledged = ack_path(&path).exists();
                found.push(EvidenceFile { path, divergent, acknowledged });
            }
            Err(error) => warn!(path = %path.display(), %error, "evidence cannot be read"),
        }
    }
    Ok(found)
}

/// The evidence that this replica holds.
#[derive(Debug)]
pub(crate) struct Evidence {
    epoch: Epoch,
    folder: PathBuf,
    /// The evidence by file name.
    items: Mutex<BTreeMap<String, Item>>,
}

#[derive(Clone, Debug)]
struct Item {
    divergent: DivergentReplica,
    /// Whether it was written to the disk.
    saved: bool,
}

/// The amount of evidence, for metrics.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct EvidenceCounts {
    /// Replicas against which there is evidence, acknowledged or not.
    pub(crate) convicted: usize,
    /// Pieces that nobody acknowledged.
    pub(crate) unacknowledged: usize,
    /// Pieces that could not be written, and are lost when this process ends.
    pub(crate) unsaved: usize,
}

impl Evidence {
    /// Loads the evidence in a data folder.
    pub(crate) fn open(data: &Path) -> Self {
        let found = evidence_in(data).unwrap_or_default().into_iter().filter_map(|file| {
            let name = file.path.file_name()?.to_str()?.to_owned();
            Some((name, Item { divergent: file.divergent, saved: true }))
        });
        Self { epoch: Epoch(0), folder: data.join(FOLDER), items: Mutex::new(found.collect()) }
    }

    /// Continues in a chain's newest epoch. Evidence against a removed member stays on the disk,
    /// but does not mark the next holder of its id. Other evidence follows its member, and names
    /// the id that the member had then.
    pub(crate) fn under(
        self,
        policies: &PolicyChain,
        id_now: impl Fn(quorate_types::PublicKey) -> Option<u16>,
    ) -> Self {
        locked(&self.items).retain(|_, Item { divergent, .. }| {
            let holder = |epoch| policies.at(epoch)?.witnesses().get(usize::from(divergent.id));
            let accused = holder(Epoch(divergent.evidence["epoch"].as_u64().unwrap_or(0)));
            if accused == holder(policies.epoch()) {
                return true;
            }
            let Some(id) = accused.and_then(|accused| id_now(accused.key)) else { return false };
            if id != divergent.id
                && let Some(evidence) = divergent.evidence.as_object_mut()
            {
                evidence.insert("id".to_owned(), std::mem::replace(&mut divergent.id, id).into());
            }
            true
        });
        Self { epoch: policies.epoch(), ..self }
    }

    /// Stores an accusation, unless one of its kind is still unacknowledged. Ignores an accusation
    /// without transferable signatures, which nobody else could verify.
    pub(crate) fn keep(&self, accusation: &Accusation) {
        let Accusation { replica, charge, evidence } = accusation;
        if evidence.is_empty() {
            return;
        }
        let stem = match self.epoch {
            Epoch(0) => format!("{replica}-{charge}"),
            epoch => format!("{replica}-{charge}-epoch-{epoch}"),
        };
        let file_name = |nth: usize| match nth {
            1 => format!("{stem}.json"),
            nth => format!("{stem}.{nth}.json"),
        };
        let mut items = locked(&self.items);
        let before = (1..).take_while(|nth| items.contains_key(&file_name(*nth))).count();
        let is_unacknowledged = |nth: usize| !self.is_acknowledged(&file_name(nth));
        if items.len() >= FILES_MAX || (before > 0 && is_unacknowledged(before)) {
            return;
        }
        let messages: Vec<_> = evidence.iter().map(|bytes| STANDARD.encode(bytes)).collect();
        let mut evidence = json!({ "charge": charge, "messages": messages });
        if self.epoch > Epoch(0) {
            evidence["epoch"] = self.epoch.0.into();
        }
        let divergent = DivergentReplica { id: replica.0, evidence };
        // The same messages prove no further offence.
        if (1..=before).any(|nth| items[&file_name(nth)].divergent == divergent) {
            return;
        }
        let name = file_name(before + 1);
        let written = self.write(&name, &divergent);
        if let Err(error) = &written {
            warn!(name, %error, "evidence could not be written; it is kept until the process ends");
        }
        items.insert(name, Item { divergent, saved: written.is_ok() });
    }

    /// Returns the unacknowledged evidence and the acknowledged evidence.
    pub(crate) fn all(&self) -> (Vec<DivergentReplica>, Vec<DivergentReplica>) {
        let items = locked(&self.items);
        let (acknowledged, unacknowledged): (Vec<_>, Vec<_>) =
            items.iter().partition(|(name, _)| self.is_acknowledged(name));
        let divergent = |items: Vec<(&String, &Item)>| {
            items.into_iter().map(|(_, item)| item.divergent.clone()).collect()
        };
        (divergent(unacknowledged), divergent(acknowledged))
    }

    pub(crate) fn counts(&self) -> EvidenceCounts {
        let items = locked(&self.items);
        let convicted: BTreeSet<u16> = items.values().map(|item| item.divergent.id).collect();
        EvidenceCounts {
            convicted: convicted.len(),
            unacknowledged: items.keys().filter(|name| !self.is_acknowledged(name)).count(),
            unsaved: items.values().filter(|item| !item.saved).count(),
        }
    }

    /// Checks the disk each time, because the operator's command is another process.
    fn is_acknowledged(&self, name: &str) -> bool {
        ack_path(&self.folder.join(name)).exists()
    }

    fn write(&self, name: &str, divergent: &DivergentReplica) -> io::Result<()> {
        make_folder(&self.folder)?;
        write(&self.folder.join(name), serde_json::to_vec_pretty(divergent)?)
    }
}

/// Returns the path of the file that acknowledges a piece of evidence.
fn ack_path(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".ack");
    name.into()
}

/// Lists the complete files in the folder, which need not exist.
fn files(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(folder) else { return Vec::new() };
    let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
    let json = paths.filter(|path| path.extension().is_some_and(|it| it == "json"));
    let mut files: Vec<_> = json.take(FILES_MAX).collect();
    files.sort_unstable();
    files
}

fn read(path: &Path) -> io::Result<DivergentReplica> {
    if fs::metadata(path)?.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("the file is too large"));
    }
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::ReplicaId;

    fn accusation(replica: u16, charge: &'static str, evidence: &[&[u8]]) -> Accusation {
        let evidence = evidence.iter().map(|bytes| bytes.to_vec()).collect();
        Accusation { replica: ReplicaId(replica), charge, evidence }
    }

    #[test]
    fn the_first_of_a_kind_is_kept_and_outlives_the_process() {
        let folder = tempfile::tempdir().unwrap();
        let evidence = Evidence::open(folder.path());
        assert_eq!(evidence.all(), (vec![], vec![]));
        evidence.keep(&accusation(2, "wrong-result", &[b"first"]));
        evidence.keep(&accusation(2, "wrong-result", &[b"second"]));
        evidence.keep(&accusation(2, "equivocation", &[b"a", b"b"]));
        evidence.keep(&accusation(1, "malformed", &[]));
        let (all, _) = evidence.all();
        assert_eq!(all.iter().map(|it| it.id).collect::<Vec<_>>(), [2, 2]);
        assert_eq!(all[1].evidence["messages"][0], STANDARD.encode("first"));
        assert_eq!(Evidence::open(folder.path()).all().0, all);
    }

    #[test]
    fn acknowledged_evidence_is_kept_and_a_further_offence_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let evidence = Evidence::open(folder.path());
        evidence.keep(&accusation(2, "wrong-result", &[b"first"]));
        evidence_in(folder.path()).unwrap()[0].acknowledge().unwrap();
        let (unacknowledged, acknowledged) = evidence.all();
        assert_eq!((unacknowledged.len(), acknowledged.len()), (0, 1));
        evidence.keep(&accusation(2, "wrong-result", &[b"first"]));
        assert_eq!(evidence.all().0.len(), 0, "the same evidence is not new");
        evidence.keep(&accusation(2, "wrong-result", &[b"second"]));
        evidence.keep(&accusation(2, "wrong-result", &[b"third"]));
        let (unacknowledged, acknowledged) = Evidence::open(folder.path()).all();
        assert_eq!(
            unacknowledged.iter().map(|it| &it.evidence["messages"][0]).collect::<Vec<_>>(),
            [&STANDARD.encode("second")]
        );
        assert_eq!(acknowledged.len(), 1);
        let counts = EvidenceCounts { convicted: 1, unacknowledged: 1, unsaved: 0 };
        assert_eq!(evidence.counts(), counts);
    }

    #[test]
    fn evidence_that_cannot_be_written_is_counted() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FOLDER), "no folder").unwrap();
        let evidence = Evidence::open(folder.path());
        evidence.keep(&accusation(2, "wrong-result", &[b"first"]));
        assert_eq!((evidence.all().0.len(), evidence.counts().unsaved), (1, 1));
    }

    #[test]
    fn files_that_are_not_evidence_are_skipped() {
        let folder = tempfile::tempdir().unwrap();
        Evidence::open(folder.path()).keep(&accusation(2, "wrong-result", &[b"first"]));
        let inside = folder.path().join(FOLDER);
        fs::write(inside.join("r3-wrong-result.json"), b"{\"id\":3").unwrap();
        fs::write(inside.join("r1-wrong-result.json.new"), b"cut off").unwrap();
        let (all, _) = Evidence::open(folder.path()).all();
        assert_eq!(all.iter().map(|it| it.id).collect::<Vec<_>>(), [2]);
    }
}
