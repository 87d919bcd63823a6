//! Faults of trusted counters.

use crate::{
    faults::plan::{Fault, Plan},
    world::{
        Event, World, cluster::CommitteeSize, machine_id::MachineId, process::locked, rng::Rng,
    },
};
use quorate_crypto::Counter;
use quorate_types::Time;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A fault of a trusted counter.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CounterFault {
    /// The counter and its replica restart. The new counter has another key.
    Restart,
    /// The counter's memory is saved, and later restored over the counter or its successor.
    RollBack,
    /// The replica's twin gets a copy of the counter's memory and of the disk. The engines trust
    /// that this never happens, so no swarm draws it.
    Copy,
}

impl CounterFault {
    /// Returns the name under which it is counted.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Restart => "counter-restart",
            Self::RollBack => "counter-roll-back",
            Self::Copy => "counter-copy",
        }
    }
}

impl Plan {
    /// Draws a plan in which any counter may restart, and those of faulty replicas may roll back.
    /// No replica is Byzantine or loses its disk, because accepting new keys needs all replicas.
    #[must_use]
    pub fn draw_counters(seed: u64, size: CommitteeSize) -> Self {
        let mut plan = Self::draw_disks(seed, size);
        plan.faults.retain(|(_, fault)| fault.keeps_disks());
        plan.roles.clocks_fixed = true;
        let mut rng = Rng::new(seed.rotate_left(37));
        let all: Vec<_> = (0..plan.n).map(MachineId).collect();
        let faulty: Vec<_> = plan.roles.faulty.iter().copied().map(MachineId::first).collect();
        for _ in 0..rng.range(2, 6) {
            let (kind, candidates) = match rng.permille(500) {
                true => (CounterFault::Restart, &all),
                false => (CounterFault::RollBack, &faulty),
            };
            let at = rng.pick(candidates).copied().unwrap_or_default();
            let duration = Duration::from_millis(rng.range(50, 3_000));
            plan.faults
                .push((Time(rng.below(plan.healed.0)), Fault::Counter { at, kind, duration }));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }
}

impl World {
    pub(crate) fn inject_counter_fault(
        &mut self,
        id: MachineId,
        kind: CounterFault,
        duration: Duration,
    ) {
        self.outcome.count_injected(kind.name());
        let until = self.now.plus(duration).min(self.plan.healed.max(self.now));
        let memory = Box::new(locked(&self.machines[id.position()].counter).copy_of_memory());
        match kind {
            CounterFault::Restart => {
                self.kill(id, false);
                self.machines[id.position()].lose_counter(id, &self.cluster);
                self.schedule(until, Event::Start { id });
            }
            CounterFault::RollBack => self.schedule(until, Event::RollBackCounter { id, memory }),
            CounterFault::Copy => {
                let Some(twin) = self.layout.machines_of(self.replica_of(id)).find(|it| *it != id)
                else {
                    return;
                };
                self.kill(twin, false);
                self.machines[twin.position()].disk = self.machines[id.position()].disk.fork();
                *locked(&self.machines[twin.position()].counter) = *memory;
                self.schedule(until, Event::Start { id: twin });
            }
        }
    }

    /// Restores a counter's memory. The replica restarts only if this changes the counter's key.
    pub(crate) fn roll_back_counter(&mut self, id: MachineId, memory: Counter) {
        let key = memory.key();
        let replaced =
            std::mem::replace(&mut *locked(&self.machines[id.position()].counter), memory);
        if replaced.key() != key {
            self.kill(id, false);
            self.schedule(self.now, Event::Start { id });
        }
    }
}
