//! What the replica answers when its engine asks about a proposal.

use crate::replica::Replica;
use quorate_protocol::{Effect, Input, Protocol, Verdict};
use quorate_types::{Batch, Item, Moment, Slot};

impl<P: Protocol<Command = Batch>> Replica<P> {
    /// The verdict that an effect asks for; `None` where that is given later.
    pub(crate) fn judge(&mut self, at: Moment, asked: Effect<P>) -> Option<Input<P>> {
        match asked {
            Effect::Judge { instance, slot, view, digest, proposal, fresh } => {
                let batch = proposal.as_deref();
                let clock = batch.filter(|_| fresh).map(|it| self.batcher.clock_for(it, at.clock));
                let verdict = batch.map_or(Verdict::Accepted, |it| self.admission.judge(it, clock));
                let is_due =
                    instance != 0 || self.may_judge((slot, view, digest), batch, fresh, verdict);
                is_due.then_some(Input::Verdict { instance, slot, view, digest, verdict })
            }
            Effect::Vet { instance, slot, view, digest, proposal } => {
                let verdict = self.vet(at, instance, slot, proposal.as_deref());
                Some(Input::Verdict { instance, slot, view, digest, verdict })
            }
            _ => None,
        }
    }

    /// Whether a correct replica could have voted for it: as if it were fresh, but any time in the
    /// past will do. A lane's batch has neither a time nor a slot of the log.
    fn vet(&self, at: Moment, instance: u32, slot: Slot, batch: Option<&Batch>) -> Verdict {
        let settles = match batch.map(|batch| &batch.items[..]) {
            Some([Item::Outcome(outcome)]) => Some(outcome.slot),
            _ => None,
        };
        if instance == 0 && !self.has_place(slot, settles) {
            return Verdict::Untimely;
        }
        batch.map_or(Verdict::Accepted, |batch| {
            self.admission.judge(batch, (instance == 0).then(|| at.clock.min(batch.time)))
        })
    }
}
