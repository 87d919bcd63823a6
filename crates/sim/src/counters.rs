//! What befalls trusted counters.

use crate::{
    cluster::Size,
    machine_id::MachineId,
    plan::{Fault, Plan},
    process::locked,
    rng::Rng,
    world::{Event, World},
};
use quorate_crypto::Counter;
use quorate_types::Time;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// One trouble of a counter.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CounterTrouble {
    /// It ends, and so does its replica. The next one has another key.
    Restart,
    /// Its memory is saved, and put back a while later: over itself, or over its successor.
    RollBack,
    /// The replica's twin gets a copy of its memory and of the disk. That this never happens is
    /// what the engines trust, so no swarm draws it.
    Copy,
}

impl CounterTrouble {
    /// How people call it.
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
    /// Draws a plan in which any counter restarts, and those of faulty replicas roll back. Nobody
    /// lies or loses a disk: new keys take the reports of all.
    #[must_use]
    pub fn draw_counters(seed: u64, size: Size) -> Self {
        let mut plan = Self::draw_disks(seed, size);
        plan.faults.retain(|(_, fault)| fault.keeps_disks());
        plan.cast.clocks_mended = true;
        let mut rng = Rng::new(seed.rotate_left(37));
        let all: Vec<_> = (0..plan.n).map(MachineId).collect();
        let faulty: Vec<_> = plan.cast.faulty.iter().copied().map(MachineId::first).collect();
        for _ in 0..rng.range(2, 6) {
            let (trouble, among) = match rng.permille(500) {
                true => (CounterTrouble::Restart, &all),
                false => (CounterTrouble::RollBack, &faulty),
            };
            let at = rng.pick(among).copied().unwrap_or_default();
            let lasting = Duration::from_millis(rng.range(50, 3_000));
            plan.faults
                .push((Time(rng.below(plan.healed.0)), Fault::Counter { at, trouble, lasting }));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }
}

impl World {
    pub(crate) fn trouble_counter(
        &mut self,
        at: MachineId,
        trouble: CounterTrouble,
        lasting: Duration,
    ) {
        self.outcome.inject(trouble.name());
        let then = self.now.plus(lasting).min(self.plan.healed.max(self.now));
        let memory = Box::new(locked(&self.machines[at.position()].counter).copy_of_memory());
        match trouble {
            CounterTrouble::Restart => {
                self.kill(at, false);
                self.machines[at.position()].lose_counter(at, &self.cluster);
                self.schedule(then, Event::Start { at });
            }
            CounterTrouble::RollBack => self.schedule(then, Event::PutBack { at, memory }),
            CounterTrouble::Copy => {
                let Some(twin) = self.seating.of(self.who(at)).find(|it| *it != at) else { return };
                self.kill(twin, false);
                self.machines[twin.position()].disk = self.machines[at.position()].disk.fork();
                *locked(&self.machines[twin.position()].counter) = *memory;
                self.schedule(then, Event::Start { at: twin });
            }
        }
    }

    /// A replica notices nothing of it, unless it is another counter than it started with.
    pub(crate) fn put_back(&mut self, at: MachineId, memory: Counter) {
        let key = memory.key();
        let replaced =
            std::mem::replace(&mut *locked(&self.machines[at.position()].counter), memory);
        if replaced.key() != key {
            self.kill(at, false);
            self.schedule(self.now, Event::Start { at });
        }
    }
}
