//! Decides when a run is over, and runs the final checks.

use crate::{
    checks::{
        check::{self, RunRecord},
        linearizability::{self, HiddenEffects, HistoryCounts},
        violation::{Check, Violation},
    },
    faults::adversary::Behaviour,
    reports::outcome::mix,
    world::{
        World,
        machine_id::MachineId,
        process::{Action, Process, StartOptions},
    },
};
use quorate_types::{Index, ReplicaId};
use std::sync::atomic::Ordering;

impl World {
    /// Returns whether a replica must recover, catch up and answer in the end. It must if it is not
    /// Byzantine and its clock is correct.
    pub(crate) fn must_serve(&self, replica: ReplicaId) -> bool {
        let roles = &self.plan.roles;
        !self.is_byzantine(replica)
            && !self.plan.loses(replica)
            && self.newest_cluster().id_of(replica).is_some()
            && (roles.clocks_fixed || !roles.clocks.contains_key(&replica))
    }

    /// Returns whether all clients are done and all serving replicas have the same stable state.
    pub(crate) fn is_settled(&self) -> bool {
        let idle =
            || self.clients.iter().all(|client| client.current.is_none() && client.remaining == 0);
        if self.now < self.plan.healed || !idle() || self.history.is_empty() {
            return false;
        }
        // After a power loss, acknowledged entries may have to be committed again from the votes.
        let acknowledged = self.history.iter().filter_map(|operation| operation.returned.as_ref());
        let needed = acknowledged.map(|returned| returned.index.0 + 1).max().unwrap_or(0);
        let mut common = None;
        for id in self.serving() {
            let Some(process) = &self.machines[id.position()].process else { return false };
            let status = process.replica().status();
            if !status.votes || status.stable != status.executed || process.log().size() < needed {
                return false;
            }
            // The state's digest is the hash of this record.
            let record = process.replica().execution().map(|execution| *execution.record());
            let is_last_epoch =
                record.is_none_or(|it| it.epoch.0 == self.plan.changes.len() as u64);
            if *common.get_or_insert(record) != record || !is_last_epoch {
                return false;
            }
        }
        // After one change, a correct member that was removed must be able to leave.
        let has_left = |id: MachineId| {
            self.newest_cluster().id_of(self.replica_of(id)).is_some()
                || self.plan.loses(self.replica_of(id))
                || !self.is_correct(id)
                || self.is_in_sibling(id)
                || self.machines[id.position()].process.is_none()
        };
        common.is_some() && (self.plan.changes.len() != 1 || self.layout.all().all(has_left))
    }

    /// Returns whether every replica that must serve is ready.
    pub(crate) fn all_ready(&self) -> bool {
        self.serving().all(|id| self.machines[id.position()].ready)
    }

    fn serving(&self) -> impl Iterator<Item = MachineId> + '_ {
        self.layout.all().filter(|&id| self.must_serve(self.replica_of(id)))
    }

    pub(crate) fn report_stuck(&mut self) {
        let open = self.clients.iter().filter(|client| client.current.is_some()).count();
        let mut states = Vec::new();
        for id in self.layout.all() {
            let machine = &self.machines[id.position()];
            let (replica, id) = (self.replica_of(id), self.name(id));
            let role = match (self.is_byzantine(replica), self.must_serve(replica)) {
                (true, _) => " (Byzantine replica)",
                _ if self.plan.loses(replica) => " (lost site)",
                _ if self.newest_cluster().id_of(replica).is_none() => " (no member)",
                (_, false) => " (wrong clock)",
                _ => "",
            };
            let Some(process) = &machine.process else {
                states.push(format!("{id}{role} is down"));
                continue;
            };
            let (status, engine) = (process.replica().status(), process.replica().engine());
            let (epoch, ready, committed) =
                (machine.cluster.epoch(), machine.ready, engine.committed());
            states.push(format!(
                "{id}{role}: epoch {epoch}, ready {ready}, committed {committed}, {status:?}, \
                 {engine:?}"
            ));
        }
        let phase = if self.probing { "after the probes" } else { "before the probes" };
        let states = states.join("; ");
        let calls = if self.are_calls_settled() { "" } else { ", and calls unsettled" };
        let reason = format!("stuck {phase}: {open} clients unanswered{calls}; {states}");
        self.fail(Check::Progress.broken(reason));
    }

    pub(crate) fn run_final_checks(&mut self) -> RunRecord {
        self.transport.count(&mut self.outcome.injected);
        let (mut logs, mut invented) = (Vec::new(), Vec::new());
        let (mut ends, mut states, mut damaged) = (Vec::new(), Vec::new(), Vec::new());
        for id in self.layout.all() {
            self.collect_disk_faults(id);
            let machine = &self.machines[id.position()];
            if let Some(adversary) = &machine.adversary {
                invented.extend_from_slice(adversary.invented());
                for (&name, &count) in adversary.injected() {
                    *self.outcome.injected.entry(name).or_default() += count;
                }
                continue;
            }
            let Some(process) = &machine.process else { continue };
            if !self.is_correct(id) {
                continue;
            }
            let (log, name) = (process.log(), self.name(id));
            if log.pruned_below() > 0 {
                self.outcome.count_checked("logs-pruned");
            }
            let items = log.verified_items().unwrap_or_else(|error| {
                damaged.push(Check::State.broken(format!("{name}: {error}")));
                (0..log.size()).map_while(|i| log.item(Index(i)).ok().flatten()).collect()
            });
            logs.push(self.reference_log.with_pruned_exchanges(items));
            self.outcome.views = self.outcome.views.max(process.replica().status().view.0);
            ends.extend(Process::state(process));
            states.extend(process.replica().certified_state());
        }
        match self.cluster.wrong_results.load(Ordering::Relaxed) {
            0 => {}
            count => _ = self.outcome.injected.insert(Behaviour::ExecuteWrongly.name(), count),
        }
        self.check_bounds();
        self.check_primary_kept();
        let (history, tuning) = (std::mem::take(&mut self.history), self.plan.tuning);
        let tolerance = self.instance_health.tolerance();
        let trace = RunRecord { logs, history, invented, tuning, tolerance };
        self.outcome.entries = trace.logs.iter().map(Vec::len).max().unwrap_or(0) as u64;
        if let Err(violation) = trace.check() {
            self.fail(violation);
        }
        let longest = trace.logs.iter().max_by_key(|log| log.len());
        match longest.map_or(0, |log| check::count_reexecuted(log)) {
            0 => {}
            count => *self.outcome.checked.entry("forgotten-and-repeated").or_default() += count,
        }
        if !tolerance.wrong_answers {
            self.check_history(&trace);
        }
        damaged.into_iter().for_each(|violation| self.fail(violation));
        match check::compare_states(&states) {
            Ok(compared) => *self.outcome.checked.entry("states-compared").or_default() += compared,
            Err(violation) => self.fail(violation),
        }
        if self.outcome.failures.is_empty() {
            self.check_restart(&trace);
        }
        for (slot, digest) in &ends {
            if ends.iter().any(|(other, state)| other == slot && state != digest) {
                self.fail(Check::State.broken(format!("two different states after slot {slot}")));
            }
            self.outcome.hash = mix(self.outcome.hash, slot.0 ^ u64::from(digest.0[0]));
        }
        trace
    }

    /// Checks that the clients' history is linearizable, independently of the log.
    fn check_history(&mut self, trace: &RunRecord) {
        if let Err(violation) = self.readers.check(trace) {
            self.fail(violation);
        }
        match linearizability::check(&trace.history, &HiddenEffects::of(trace)) {
            Ok(HistoryCounts { keys, operations, unanswered, too_long }) => {
                for (name, count) in [
                    ("histories", keys),
                    ("histories-operations", operations),
                    ("histories-unanswered", unanswered),
                    ("histories-too-long", too_long),
                ] {
                    *self.outcome.checked.entry(name).or_default() += count;
                }
            }
            Err(violation) => self.fail(violation),
        }
    }

    /// Checks that every correct replica can restart after a power loss, and has the same log then.
    fn check_restart(&mut self, trace: &RunRecord) {
        let seed = self.rng.draw();
        for id in self.layout.all() {
            let replica = self.replica_of(id);
            let Some(process) = &self.machines[id.position()].process else { continue };
            if !self.is_correct(id) {
                continue;
            }
            let (disk, mut actions) = (process.disk().crash(seed), Vec::new());
            let counter = self.cluster.counter(seed);
            let options = StartOptions {
                handover: None,
                later_counters: Vec::new(),
                disk,
                nonce: seed,
                skew_ms: 0,
                counter,
                watch: None,
            };
            let configured = &self.machines[id.position()].configured;
            let started = Process::start(configured, replica, options, self.now, &mut actions);
            let halted = actions.iter().find_map(|action| match action {
                Action::Halt(halt) => Some(halt.to_string()),
                _ => None,
            });
            let died = || "it crashed".to_owned();
            let started = started.map_err(|(halt, _)| halt.map_or_else(died, |it| it.to_string()));
            match (started, halted) {
                (Ok(process), None) => {
                    self.outcome.count_checked("restarts");
                    let log = process.log();
                    let items = log.items(Index(0)).into_iter().flatten().map_while(Result::ok);
                    let items = self.reference_log.with_pruned_exchanges(items.collect());
                    let before = trace.logs.first().into_iter().flatten();
                    let agreement = check::agree(items, before);
                    if let Err(Violation { check, reason }) = agreement {
                        self.fail(check.broken(format!("{replica} after a restart: {reason}")));
                    }
                }
                (Err(reason), _) | (_, Some(reason)) => {
                    self.fail(Check::Running.broken(format!("{replica} cannot restart: {reason}")));
                }
            }
        }
    }
}
