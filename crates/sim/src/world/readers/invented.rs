//! Lets a Byzantine replica ask for `current` reads at old slots.
//!
//! A correct replica must not sign one below a slot that it had cosigned before it was asked, also
//! across restarts. Otherwise such signatures could prove a stale read.

use super::request;
use crate::{
    checks::violation::Check,
    world::{World, cluster::Cluster, machine::Input, machine_id::MachineId, process::PeerMessage},
};
use quorate_replica::{
    Message,
    reads::{ReadBatch, ReadMessage, ReadReply},
};
use quorate_types::Slot;
use std::collections::{BTreeMap, BTreeSet};

/// No replica's own batches reach this id.
const FIRST_ID: u64 = 1 << 60;

#[derive(Default)]
pub(super) struct InventedReads {
    cosigned: BTreeMap<MachineId, Slot>,
    /// The ids of the batches that must get no signature.
    stale: BTreeSet<u64>,
}

impl World {
    /// Asks a machine for a read at its last executed slot, or at the one before.
    pub(crate) fn invent_read(&mut self, to: MachineId) {
        let byzantine = self
            .cluster_of(to)
            .committee
            .replicas()
            .find(|it| self.is_byzantine(self.holder_at(to, *it)));
        let Some(from) = byzantine.filter(|_| self.plan.has_readers && self.is_correct(to)) else {
            return;
        };
        let Some(process) = &self.machines[to.position()].process else { return };
        let slot = Slot(process.replica().status().executed.0.saturating_sub(self.rng.below(2)));
        self.attempts += 1;
        let last =
            process.replica().execution().map(|it| *it.record()).filter(|it| it.slot == slot);
        let is_end = last.is_some_and(|it| self.reference_log.ends_epoch(it.next_index));
        let (id, reads) = (FIRST_ID + self.attempts, &mut self.readers.invented);
        if is_end || reads.cosigned.get(&to).is_some_and(|cosigned| slot < *cosigned) {
            reads.stale.insert(id);
        }
        let (time, requests) = (Cluster::clock(self.now, 0), vec![request("/kv/k0", id).into()]);
        let batch = ReadBatch { id, is_current: true, slot, time, requests };
        let message = Message::Read(ReadMessage::Ask(batch)).into();
        self.outcome.count_injected("invented-read");
        self.submit_input(to, Input::Deliver { from, message });
    }

    pub(crate) fn observe_for_reads(&mut self, from: MachineId, message: &PeerMessage) {
        let reads = &mut self.readers.invented;
        match message {
            Message::Cosign(cosign) => {
                let highest = reads.cosigned.entry(from).or_default();
                *highest = cosign.slot.max(*highest);
            }
            Message::Read(ReadMessage::Reply(id, ReadReply::Signed(..)))
                if reads.stale.contains(id) =>
            {
                let reason = format!("{} signs a read of a stale state", self.name(from));
                self.fail(Check::Linearizability.broken(reason));
            }
            _ => {}
        }
    }
}
