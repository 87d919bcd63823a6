//! The calls between replicas and their service instances.

use crate::{
    checks::violation::Check,
    world::{
        Event, World,
        instance::{CallResult, ProcessLog, SimulatedInstance},
        machine::Input,
        machine_id::MachineId,
        process::{Process, ReadCalls},
    },
};
use quorate_replica::{Comparison, instance::Hint};
use quorate_types::{Call, Index, ReplicaId, Slot};

fn log_of(process: &Process) -> ProcessLog {
    ProcessLog { reader: process.log(), rules: process.replica().config().into() }
}

impl World {
    /// Passes a slot's calls to the machine's instance, and schedules its answers.
    pub(crate) fn call_instance(&mut self, id: MachineId, slot: Slot, calls: &[Call]) {
        let machine = &mut self.machines[id.position()];
        let (Some(instance), Some(process)) = (&mut machine.instance, &machine.process) else {
            return;
        };
        let result = instance.call(self.now, slot, calls, &log_of(process));
        self.on_call_result(id, slot, result);
    }

    /// Ends the wait of the machine's instance for partners.
    pub(crate) fn resume_instance(&mut self, id: MachineId, slot: Slot, may_execute: bool) {
        let machine = &mut self.machines[id.position()];
        if let (Some(instance), Some(process)) = (&mut machine.instance, &machine.process)
            && let Some(result) = instance.resume(self.now, slot, may_execute, &log_of(process))
        {
            self.on_call_result(id, slot, result);
        }
    }

    fn on_call_result(&mut self, id: MachineId, slot: Slot, result: CallResult) {
        for name in result.injected {
            self.outcome.count_injected(name);
        }
        match result.had_implied_state.filter(|_| self.is_correct(id)) {
            Some(true) => self.outcome.count_checked("copies-in-step"),
            Some(false) => {
                let reason =
                    format!("{}'s instance begins slot {slot} in a wrong state", self.name(id));
                self.fail(Check::Instances.broken(reason));
            }
            None => {}
        }
        if result.restore_failed {
            self.outcome.count_injected("copy-unfed");
            self.instance_health.mark_unrestored(self.layout.replica_of(id));
            self.reference_log.set_tolerance(self.instance_health.tolerance());
        }
        let input = match result.returned {
            Some(back) => Input::Returned(back),
            None => Input::Answered { slot, answers: result.answers },
        };
        let incarnation = self.machines[id.position()].incarnation;
        self.schedule(result.at, Event::Input { id, incarnation, input });
    }

    /// Lets the machine's instance execute the calls that follow its last ones.
    pub(crate) fn call_instance_ahead(&mut self, id: MachineId, hint: Hint) {
        let machine = &mut self.machines[id.position()];
        if let (Some(instance), Some(process)) = (&mut machine.instance, &machine.process) {
            for name in instance.call_ahead(self.now, hint, &log_of(process)) {
                self.outcome.count_injected(name);
            }
        }
    }

    /// Compares each instance that is in step with a fresh replay of its log.
    pub(crate) fn check_replays(&mut self) {
        let correct: Vec<_> = self.layout.all().filter(|id| self.is_correct(*id)).collect();
        for id in correct {
            let machine = &mut self.machines[id.position()];
            let (Some(instance), Some(process)) = (&mut machine.instance, &machine.process) else {
                continue;
            };
            match instance.survives_restart(&log_of(process)) {
                Some(true) => self.outcome.count_checked("copies-replayed"),
                Some(false) => {
                    let reason = format!("no replay reaches the state of {}", self.name(id));
                    self.fail(Check::Instances.broken(reason));
                }
                None => {}
            }
        }
    }

    /// Answers reads from a new instance that replays the log. Slots go on in the meantime.
    pub(crate) fn call_read_instance(&mut self, id: MachineId, batch: ReadCalls) {
        let machine = &self.machines[id.position()];
        let Some(log) = machine.process.as_ref().map(log_of) else { return };
        let numbered = batch.calls.into_iter().zip(batch.size..);
        let calls: Vec<_> = numbered.map(|(call, at)| Call { index: Index(at), ..call }).collect();
        let mut instance = SimulatedInstance::new(None, false, self.rng.fork());
        let result = instance.call(self.now, Slot(0), &calls, &log);
        let input = Input::ReadsAnswered { id: batch.id, answers: result.answers };
        self.schedule(result.at, Event::Input { id, incarnation: machine.incarnation, input });
        self.outcome.count_checked("reads-at-instances");
    }

    /// Tells the machine's instance whether it matched a slot's outcome.
    pub(crate) fn on_agreed(&mut self, id: MachineId, slot: Slot, kept_up: &[bool]) {
        if let Some(instance) = &mut self.machines[id.position()].instance {
            instance.agreed(slot, kept_up);
        }
        self.outcome.count_checked("slots-agreed-on");
    }

    /// Checks a replica's judgement of an instance. While at most f instances are faulty, no
    /// correct replica may find a correct instance silent or different.
    pub(crate) fn on_heard(
        &mut self,
        id: MachineId,
        slot: Slot,
        owner: ReplicaId,
        heard: Comparison,
    ) {
        self.outcome.count_checked(match heard {
            Comparison::Agrees => "copies-that-agree",
            Comparison::Silent => "copies-that-are-silent",
            Comparison::Differs => "copies-that-differ",
        });
        let is_misjudged = heard != Comparison::Agrees
            && self.is_correct(id)
            && !self.instance_health.is_bad(owner)
            && !self.instance_health.tolerance().no_agreement;
        if is_misjudged {
            let reason =
                format!("{} rates {owner}'s instance as {heard:?} in slot {slot}", self.name(id));
            self.fail(Check::Instances.broken(reason));
        }
    }
}
