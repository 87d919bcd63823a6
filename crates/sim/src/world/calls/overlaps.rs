//! Checks that no two attempts of a call overlap, as far as turns promise that.

use crate::{
    checks::violation::Check,
    world::{World, machine_id::MachineId},
};
use quorate_proof::call::CallName;
use quorate_types::Time;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Attempts {
    /// The attempts of each call that may still last.
    running: BTreeMap<CallName, Vec<Attempt>>,
    /// The machines that were in touch when a sender planned a call's turns.
    planned_with: BTreeMap<CallName, BTreeMap<MachineId, Vec<MachineId>>>,
}

struct Attempt {
    sender: MachineId,
    end: Time,
}

impl Attempts {
    /// Notes a sender's step, in which it has planned the turns of its new calls.
    pub(super) fn note_plans<'a>(
        &mut self,
        sender: MachineId,
        listed: impl Iterator<Item = &'a CallName>,
        in_touch: &[MachineId],
    ) {
        for name in listed {
            let plans = self.planned_with.entry(name.clone()).or_default();
            plans.entry(sender).or_insert_with(|| in_touch.to_vec());
        }
    }

    /// Notes an attempt, and returns the senders of those that it overlaps.
    fn begin(&mut self, name: &CallName, now: Time, attempt: Attempt) -> Vec<MachineId> {
        let running = self.running.entry(name.clone()).or_default();
        running.retain(|earlier| now < earlier.end);
        let overlapped = running.iter().map(|earlier| earlier.sender).collect();
        running.push(attempt);
        overlapped
    }

    /// Whether two senders have given turns to the same other machines. They have not if one of
    /// those came or went between the moments at which they saw the call.
    fn agree_about_others(&self, name: &CallName, senders: [MachineId; 2]) -> bool {
        let [one, other] = senders.map(|sender| {
            let in_touch = self.planned_with.get(name)?.get(&sender)?;
            Some(Vec::from_iter(in_touch.iter().filter(|machine| !senders.contains(machine))))
        });
        one == other
    }
}

impl World {
    /// Notes an attempt that lasts until `end`, and checks that it overlaps no earlier one.
    pub(super) fn check_alone(&mut self, sender: MachineId, name: &CallName, end: Time) {
        let overlapped = self.calls.attempts.begin(name, self.now, Attempt { sender, end });
        if !self.keeps_turns(sender) {
            return;
        }
        self.outcome.count_checked("calls-alone");
        let must_not_overlap = |other: &MachineId| {
            self.keeps_turns(*other)
                && self.calls.attempts.agree_about_others(name, [sender, *other])
        };
        if let Some(other) = overlapped.into_iter().find(must_not_overlap) {
            let reason = format!("its attempt of {name} overlaps that of {}", self.name(other));
            self.report(sender, Err(Check::Calls.broken(reason)));
        }
    }

    /// Whether a machine is correct, has a correct clock, and has never stopped. A replica stores
    /// no turns, and its peers skip it while it is down.
    fn keeps_turns(&self, id: MachineId) -> bool {
        let machine = &self.machines[id.position()];
        let replica = self.replica_of(id);
        machine.incarnation == 1
            && machine.process.is_some()
            && !self.is_byzantine(replica)
            && !self.plan.roles.clocks.contains_key(&replica)
    }
}
