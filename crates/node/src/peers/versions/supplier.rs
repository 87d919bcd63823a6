//! Answers the peers' questions about versions, and sends them parts. It blocks on files.

use quorate_host::program::ProgramPlan;
use quorate_replica::checkpoints::versions::{NoOffer, Offer, PieceName, VersionMessage, Wanted};
use quorate_store::versions::{OpenPiece, ProgramVersions};
use quorate_system::locked;
use quorate_types::Digest;
use quorate_version::Readiness;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant},
};
use tracing::info;

/// A piece that nobody has fetched for this long is hashed again, as it may have been repaired.
const HASH_LIFETIME: Duration = Duration::from_secs(600);

/// A piece is hashed once, however many peers ask meanwhile.
type Hashed = Arc<OnceLock<Result<OpenPiece, NoOffer>>>;

pub(super) struct Supplier {
    versions: ProgramVersions,
    readiness: Readiness,
    may_send: bool,
    is_in_use: Box<dyn Fn(&Digest) -> bool + Send + Sync>,
    /// Pieces of versions that were in use when they were wanted, and when a part was last sent.
    offered: Mutex<BTreeMap<PieceName, (Hashed, Instant)>>,
}

impl Supplier {
    pub(super) fn new(
        plan: &ProgramPlan,
        may_send: bool,
        is_in_use: impl Fn(&Digest) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            versions: plan.store().versions(),
            readiness: plan.readiness.clone(),
            may_send,
            is_in_use: Box::new(is_in_use),
            offered: Mutex::default(),
        }
    }

    pub(super) fn answer(&self, message: &VersionMessage) -> Option<VersionMessage> {
        locked(&self.offered).retain(|_name, (_piece, used)| used.elapsed() < HASH_LIFETIME);
        match message {
            VersionMessage::Want(wanted) => Some(VersionMessage::Have(*wanted, self.offer(wanted))),
            VersionMessage::Ask { name, from } => self.part(name, *from),
            VersionMessage::Have(..) | VersionMessage::Part { .. } => None,
        }
    }

    fn offer(&self, wanted: &Wanted) -> Result<Offer, NoOffer> {
        if !self.may_send {
            return Err(NoOffer::NotShared);
        }
        let Wanted::Piece(name) = wanted else {
            let hash = self.versions.stored_first().ok_or(NoOffer::Lacks)?;
            let readiness = self.versions.offered_readiness(None, &self.readiness);
            return Ok(Offer { hash, bytes: 0, readiness });
        };
        if !(self.is_in_use)(&name.version) {
            return Err(NoOffer::Lacks);
        }
        let hashed = {
            let mut offered = locked(&self.offered);
            let begin = || (Hashed::default(), Instant::now());
            Arc::clone(&offered.entry(*name).or_insert_with(begin).0)
        };
        match hashed.get_or_init(|| self.versions.open_piece(name)) {
            Ok(OpenPiece { hash, bytes, .. }) => {
                let readiness =
                    self.versions.offered_readiness(Some(&name.version), &self.readiness);
                Ok(Offer { hash: *hash, bytes: *bytes, readiness })
            }
            Err(NoOffer::Lacks) => {
                // It may arrive, and a peer may have made the name up.
                locked(&self.offered).remove(name);
                Err(NoOffer::Lacks)
            }
            Err(reason) => Err(*reason),
        }
    }

    fn part(&self, name: &PieceName, from: u64) -> Option<VersionMessage> {
        let hashed = {
            let mut offered = locked(&self.offered);
            let (hashed, used) = offered.get_mut(name)?;
            *used = Instant::now();
            Arc::clone(hashed)
        };
        let piece = hashed.get()?.as_ref().ok()?;
        let read = piece.read_part(from);
        let bytes = read.inspect_err(|error| info!(%error, "a version is unavailable")).ok()?;
        Some(VersionMessage::Part { hash: piece.hash, length: piece.bytes, from, bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::checkpoints::versions::Piece;
    use quorate_store::Store;

    #[test]
    fn only_a_version_in_use_is_sent_and_only_if_the_operator_allows_that() {
        let folder = tempfile::tempdir().unwrap();
        let versions = Store::at(folder.path()).versions();
        let [decided, proposed] = ["one", "two"].map(|line| versions.add(line, None).unwrap().0);
        for (version, may_send, refusal) in [
            (decided, true, None),
            (proposed, true, Some(NoOffer::Lacks)),
            (decided, false, Some(NoOffer::NotShared)),
        ] {
            let supplier = Supplier {
                versions: versions.clone(),
                readiness: Readiness::default(),
                may_send,
                is_in_use: Box::new(move |version| *version == decided),
                offered: Mutex::default(),
            };
            let name = PieceName { version, piece: Piece::Folder };
            assert_eq!(supplier.offer(&Wanted::Piece(name)).err(), refusal);
            for from in [0, u64::MAX] {
                let part = supplier.answer(&VersionMessage::Ask { name, from });
                assert_eq!(part.is_some(), refusal.is_none());
            }
        }
    }
}
