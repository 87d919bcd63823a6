//! Where processes run. A replica is a key; a seat is a machine on which a process with that key
//! runs. A twinned replica has two.

use quorate_types::ReplicaId;
use std::{collections::BTreeSet, fmt};

/// A machine. The first n are the replicas', in their order; the second ones of twins follow.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct MachineId(pub u16);

impl MachineId {
    /// Its place in lists of all seats.
    #[must_use]
    pub fn position(self) -> usize {
        self.0.into()
    }

    /// The first seat of a replica.
    #[must_use]
    pub fn first(replica: ReplicaId) -> Self {
        Self(replica.0)
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seat {}", self.0)
    }
}

/// Who sits where.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct MachineLayout {
    n: u16,
    twins: Vec<ReplicaId>,
}

impl MachineLayout {
    /// One seat for each of `n` replicas, and one more for each that is twinned.
    #[must_use]
    pub fn new(n: u16, twins: &BTreeSet<ReplicaId>) -> Self {
        Self { n, twins: twins.iter().copied().collect() }
    }

    /// All seats.
    pub fn all(&self) -> impl Iterator<Item = MachineId> + use<> {
        // At most one twin for each replica.
        let twins = u16::try_from(self.twins.len()).unwrap_or(self.n);
        (0..self.n.saturating_add(twins)).map(MachineId)
    }

    /// Whose seat it is. There is no other seat than those of [`MachineLayout::all`].
    #[must_use]
    pub fn replica_of(&self, machine_id: MachineId) -> ReplicaId {
        match machine_id.0.checked_sub(self.n) {
            None => ReplicaId(machine_id.0),
            Some(twin) => self.twins.get(usize::from(twin)).copied().unwrap_or_default(),
        }
    }

    /// A replica's seats: one, or two.
    pub fn machines_of(&self, replica: ReplicaId) -> impl Iterator<Item = MachineId> + use<> {
        let twin = self.twins.iter().position(|&twin| twin == replica);
        let second =
            twin.and_then(|position| Some(MachineId(self.n + u16::try_from(position).ok()?)));
        std::iter::once(MachineId::first(replica)).chain(second)
    }

    /// How the seat is called: its replica, with a prime on the second machine of a twin.
    #[must_use]
    pub fn name(&self, machine_id: MachineId) -> String {
        let replica = self.replica_of(machine_id);
        if MachineId::first(replica) == machine_id {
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
