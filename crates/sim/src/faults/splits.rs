//! Plans in which a group splits. A run has one log, so it follows one half.

use super::{
    members::{Change, renew},
    plan::Plan,
};
use crate::world::rng::Rng;
use quorate_protocol::EngineKind;
use quorate_types::{ReplicaId, Time};
use std::{collections::BTreeSet, time::Duration};

const SPLITS_STREAM: u64 = 0x73_706c_6974;

/// Every second member goes to the other half.
pub(crate) fn split(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = renew(seed, replicas.or(Some(8)));
    plan.changes[0].sibling = (1..plan.n).step_by(2).map(ReplicaId).collect();
    plan
}

impl Plan {
    pub(crate) fn splits(&self) -> bool {
        self.changes.iter().any(|it| !it.sibling.is_empty())
    }

    /// Adds one split or two. A group that is too small doubles first, and a half may renew.
    pub(crate) fn with_splits(mut self) -> Self {
        let mut rng = Rng::new(self.seed ^ SPLITS_STREAM);
        let mut members = Vec::from_iter((0..self.n).map(ReplicaId));
        let is_ring = self.engine == EngineKind::Ring;
        for _ in 0..1 + u8::from(rng.permille(150)) {
            if members.len() < if is_ring { 6 } else { 8 } {
                let adds: BTreeSet<_> =
                    (self.layout().members()..).map(ReplicaId).take(members.len()).collect();
                members.extend(&adds);
                self.push_change(Change { adds, ..Change::default() }, &mut rng);
            }
            // The halves share the faulty members. A correct first member stays in this one, for
            // those who were offline.
            members.sort_by_cached_key(|it| {
                (!self.roles.faulty.contains(it), it.0 >= self.n, rng.draw())
            });
            // Under `ring`, a faulty member could be this half's only holder of the end state.
            let sibling: BTreeSet<_> =
                members.iter().copied().skip((!is_ring).into()).step_by(2).collect();
            members.retain(|it| !sibling.contains(it));
            self.push_change(Change { sibling, ..Change::default() }, &mut rng);
        }
        if rng.permille(200) {
            self.push_change(Change::default(), &mut rng);
        }
        Self { has_readers: rng.permille(400), ..self }
    }

    fn push_change(&mut self, change: Change, rng: &mut Rng) {
        self.end = self.end.plus(self.end.since(self.healed) / 2);
        self.changes.push(Change {
            at: Time(rng.below(self.healed.0 / 2)),
            joins_after: Duration::from_millis(rng.below(500)),
            without: self.exempt_members(),
            at_end_slot: self.draw_sudden_faults(rng),
            at_proof: self.draw_sudden_faults(rng),
            ..change
        });
    }
}
