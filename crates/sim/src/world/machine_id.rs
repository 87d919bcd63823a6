//! Machines, and which replica runs on each. A twinned replica runs on two machines with one key.

use quorate_types::ReplicaId;
use std::{collections::BTreeSet, fmt};

/// Identifies a machine. The first n belong to the replicas, in order. The twins' follow.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct MachineId(pub u16);

impl MachineId {
    /// Returns the index in lists of all machines.
    #[must_use]
    pub fn position(self) -> usize {
        self.0.into()
    }

    /// Returns the first machine of a replica.
    #[must_use]
    pub fn first(replica: ReplicaId) -> Self {
        Self(replica.0)
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "machine {}", self.0)
    }
}

/// Maps machines to replicas.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct MachineLayout {
    n: u16,
    twins: Vec<ReplicaId>,
    /// The machines after the twins, for new members. The plan numbers those from `n` on.
    spares: u16,
}

impl MachineLayout {
    /// Creates one machine for each of `n` replicas, and a second for each twinned replica.
    #[must_use]
    pub fn new(n: u16, twins: &BTreeSet<ReplicaId>) -> Self {
        Self { n, twins: twins.iter().copied().collect(), spares: 0 }
    }

    pub(crate) fn with_spares(self, spares: u16) -> Self {
        Self { spares, ..self }
    }

    /// The number of members, first and new.
    pub(crate) fn members(&self) -> u16 {
        self.n + self.spares
    }

    fn twin_count(&self) -> u16 {
        // Each replica has at most one twin.
        u16::try_from(self.twins.len()).unwrap_or(self.n)
    }

    /// Returns all machines.
    pub fn all(&self) -> impl Iterator<Item = MachineId> + use<> {
        (0..self.members().saturating_add(self.twin_count())).map(MachineId)
    }

    /// Returns the replica of a machine, which must be one of [`MachineLayout::all`].
    #[must_use]
    pub fn replica_of(&self, id: MachineId) -> ReplicaId {
        match id.0.checked_sub(self.n) {
            None => ReplicaId(id.0),
            Some(twin) => self
                .twins
                .get(usize::from(twin))
                .copied()
                .unwrap_or_else(|| ReplicaId(id.0 - self.twin_count())),
        }
    }

    /// Returns the one or two machines of a replica.
    pub fn machines_of(&self, replica: ReplicaId) -> impl Iterator<Item = MachineId> + use<> {
        let twin = self.twins.iter().position(|&twin| twin == replica);
        let second =
            twin.and_then(|position| Some(MachineId(self.n + u16::try_from(position).ok()?)));
        let skipped = if replica.0 < self.n { 0 } else { self.twin_count() };
        std::iter::once(MachineId(replica.0 + skipped)).chain(second)
    }

    /// Returns the replica's name, with a prime for the second machine of a twinned replica.
    #[must_use]
    pub fn name(&self, id: MachineId) -> String {
        let replica = self.replica_of(id);
        if self.machines_of(replica).next() == Some(id) {
            replica.to_string()
        } else {
            format!("{replica}'")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_twinned_replica_has_two_machines_and_the_others_have_one() {
        let layout = MachineLayout::new(4, &BTreeSet::from([ReplicaId(2)]));
        assert_eq!(layout.all().count(), 5);
        assert_eq!(
            layout.machines_of(ReplicaId(2)).collect::<Vec<_>>(),
            [MachineId(2), MachineId(4)]
        );
        assert_eq!(layout.machines_of(ReplicaId(3)).collect::<Vec<_>>(), [MachineId(3)]);
        assert_eq!(
            (layout.replica_of(MachineId(4)), layout.name(MachineId(4))),
            (ReplicaId(2), "r2'".to_owned())
        );
    }
}
