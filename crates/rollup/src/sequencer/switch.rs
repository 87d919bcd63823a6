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
    units::Position,
};

impl Sequencer {
    /// Has the instance keep its files at the switch that it has reached.
    pub(super) fn switch_if_final(&mut self, next: Position) {
        let chain = self.instance_chain();
        let Some(point) = chain.point(next).filter(|_| next <= self.tail.settled()) else { return };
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
            || self.tail.chain().switch_after(self.tail.settled()).is_some()
        {
            return;
        }
        let oldest =
            waiting.iter().map(|it| it.entry).find(|entry| !self.tail.chain().has_forced(*entry));
        if let Some((entry, request)) =
            oldest.and_then(|it| self.instance.deployments.remove_entry(&it))
            && self.admits_forced(entry)
        {
            self.order(
                Source::Forced(entry),
                request,
                self.tail.next_time(&self.base, &self.cx),
                None,
            );
        }
    }

    /// Moves the chain's checkpoint forward if it can, and saves it.
    pub(super) fn advance_checkpoint(&mut self) {
        let needed = self.instance.executed.unwrap_or(self.instance.kept);
        if self.tail.drop_final(needed, self.instance.kept, &self.cx) {
            self.instance.replay.forget_before(needed.min(self.tail.chain().start.next));
            self.cx.effects.push(Effect::Checkpoint(Box::new(self.tail.checkpoint(&self.base))));
        }
    }
}
