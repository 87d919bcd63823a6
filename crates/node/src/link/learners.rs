//! Links with learners, which exist only while a quorum accepts their proposal.

use super::{Outgoing, Peer};
use crate::tasks::Tasks;
use quorate_system::locked;
use quorate_types::{PublicKey, ReplicaId};
use std::{
    fmt,
    sync::{Arc, Mutex},
};

/// Both directions of a learner's link. Dropping it closes them.
pub(super) struct LearnerLink {
    pub(super) peer: Peer,
    pub(super) outgoing: Arc<Outgoing>,
    pub(super) tasks: Tasks,
}

impl Drop for LearnerLink {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

/// The admitted learners. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Learners(pub(super) Arc<Mutex<Vec<LearnerLink>>>);

impl Learners {
    pub(super) fn id_of(&self, key: &PublicKey) -> Option<ReplicaId> {
        locked(&self.0).iter().find(|it| it.peer.key == *key).map(|it| it.peer.id)
    }

    pub(super) fn get(&self, id: ReplicaId) -> Option<(Arc<Outgoing>, Tasks)> {
        locked(&self.0)
            .iter()
            .find(|it| it.peer.id == id)
            .map(|it| (it.outgoing.clone(), it.tasks.clone()))
    }
}

impl fmt::Debug for Learners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Learners")
    }
}

/// Closes all learners' links when it is dropped.
pub(super) struct ClearOnDrop(pub(super) Learners);

impl Drop for ClearOnDrop {
    fn drop(&mut self) {
        locked(&self.0.0).clear();
    }
}
