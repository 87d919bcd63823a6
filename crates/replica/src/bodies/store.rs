//! A cache of recently seen bodies. A replica fetches a dropped body again if it needs it.

use super::{Body, LARGE_BYTES, MESSAGE_BYTES_MAX, Name};
use quorate_types::{ReplicaId, Time};
use std::{collections::BTreeMap, time::Duration};

/// A body is dropped if no message has named it for this long.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(20);

/// Charges each body to the replica that supplied it, so that no peer evicts another peer's bodies.
#[derive(Clone, Debug)]
pub(super) struct Store {
    me: ReplicaId,
    kept: BTreeMap<Name, Kept>,
}

#[derive(Clone, Debug)]
struct Kept {
    body: Body,
    of: ReplicaId,
    used: Time,
}

impl Store {
    pub(super) fn new(me: ReplicaId) -> Self {
        Self { me, kept: BTreeMap::new() }
    }

    pub(super) fn bodies(&self) -> impl Iterator<Item = &Body> {
        self.kept.values().map(|kept| &kept.body)
    }

    pub(super) fn find(&mut self, now: Time, name: &Name) -> Option<Body> {
        let kept = self.kept.get_mut(name)?;
        kept.used = now;
        Some(kept.body.clone())
    }

    /// Keeps a body in a replica's share, and drops that share's oldest bodies that no longer fit.
    pub(super) fn keep(&mut self, now: Time, of: ReplicaId, body: Body) {
        let name = body.name();
        self.kept.insert(name, Kept { body, of, used: now });
        // Several peers may be fetching the bodies that this replica named.
        let share = MESSAGE_BYTES_MAX * if of == self.me { 2 } else { 1 };
        let weight = |name: Name| name.length().max(LARGE_BYTES);
        let others = self.kept.iter().filter(|(other, kept)| kept.of == of && **other != name);
        let mut others: Vec<_> = others.map(|(other, kept)| (kept.used, *other)).collect();
        others.sort_unstable();
        let mut bytes = weight(name);
        for (_, other) in others.into_iter().rev() {
            bytes += weight(other);
            if bytes > share {
                self.kept.remove(&other);
            }
        }
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.kept.retain(|_, kept| now.since(kept.used) < UNUSED_TIMEOUT);
    }
}
