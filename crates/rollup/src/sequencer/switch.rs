//! Checkpoints and new versions of a program, at a sequencer (rule `switch-at-final-position`).
//!
//! An instance cannot undo a switch, so it waits there until the position is final. Meanwhile the
//! leader orders nothing, so no tail crosses a switch. The kept files then replace all earlier
//! records.

use super::{
    Role, Sequencer,
    instance::{Job, Source},
};
use crate::{
    port::{Effect, InstanceJob},
    record::Record,
    units::Position,
};

/// How many times the usual number of records the chain keeps for an instance that lags.
const LAG_FACTOR: u64 = 4;

impl Sequencer {
    /// Has the instance keep its files at the switch that it has reached.
    pub(super) fn switch_if_final(&mut self, next: Position) {
        let chain = self.instance_chain();
        let Some(point) = chain.point(next).filter(|_| next <= self.settled) else { return };
        let job =
            InstanceJob::Switch { next, time: point.time, version: chain.deployment_at(next) };
        self.instance.restore();
        self.start_job(Job::Switch, job);
    }

    /// Orders the oldest forced request if it is a deployment. That needs no instance, so a version
    /// that does not start can be replaced.
    pub(super) fn order_deployment(&mut self) {
        let (leads, waiting) = (self.role == Role::Leading, &self.base.layer().waiting);
        self.instance
            .deployments
            .retain(|entry, _| leads && waiting.iter().any(|it| it.entry == *entry));
        if self.instance.deployments.is_empty()
            || self.instance.is_ahead()
            || self.chain.switch_after(self.settled).is_some()
        {
            return;
        }
        let oldest = waiting.iter().map(|it| it.entry).find(|entry| !self.chain.has_forced(*entry));
        if let Some((entry, request)) =
            oldest.and_then(|it| self.instance.deployments.remove_entry(&it))
            && self.admits_forced(entry)
        {
            self.order(Source::Forced(entry), request, self.next_time(), None);
        }
    }

    /// Returns the first record in `first..next` for which the base layer would skip them all
    /// because of a switch, and the reason.
    pub(super) fn switch_defect(
        &self,
        first: Position,
        next: Position,
    ) -> Option<(Position, &'static str)> {
        let switch = self.chain.switch_after(first).filter(|switch| *switch <= next)?;
        if switch < next {
            return Some((switch, "they cross a switch of the program that is not final"));
        }
        self.chain.deployment_at(switch)?;
        let deployment = Record::forced_entry(&self.chain.record(switch - 1)?.bytes);
        let mut waiting = self.base.layer().waiting.iter().map(|forced| forced.entry);
        let oldest = waiting.find(|entry| !self.chain.has_forced_before(*entry, switch - 1));
        (oldest != deployment)
            .then_some((switch - 1, "a deployment overtakes an older forced request"))
    }

    /// Moves the chain's checkpoint forward if it can, and saves it.
    pub(super) fn advance_checkpoint(&mut self) {
        let (thresholds, start) = (self.cx.settings.thresholds, self.chain.start.next);
        let needed = self.instance.executed.unwrap_or(self.instance.kept);
        let has_advanced = match self.chain.rules.checkpoint_positions {
            _ if !self.chain.executor.is_program() => self.chain.settle(self.settled, &thresholds),
            Some(distance) => self.follow_kept_files(distance),
            None => {
                let waits = needed >= start && !self.chain.exceeds(LAG_FACTOR, &thresholds);
                self.chain.settle(
                    if waits { needed.min(self.settled) } else { self.settled },
                    &thresholds,
                )
            }
        };
        if has_advanced {
            self.instance.replay.forget_before(needed.min(self.chain.start.next));
            self.cx.effects.push(Effect::Checkpoint(Box::new(self.checkpoint())));
        }
    }

    /// Drops the records before the instance's files. An instance that lags far must fetch the
    /// replicas' files instead, so the checkpoint is always at a position for which they have some.
    fn follow_kept_files(&mut self, distance: u64) -> bool {
        let start = self.chain.start.next;
        let target = match self.settled.since(start) > distance.saturating_mul(LAG_FACTOR) {
            true => Position(self.settled.0 / distance * distance),
            false => self.instance.kept,
        };
        let point = self.chain.point(target).filter(|_| start < target && target <= self.settled);
        point.map(|point| self.chain.drop_before(point)).is_some()
    }
}
