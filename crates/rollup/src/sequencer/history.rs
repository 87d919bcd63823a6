//! Supplies the records before the checkpoint to an instance that needs them.
//!
//! A program without checkpoints replays every request after a restart. The sequencer keeps none of
//! the old ones. It derives them from the replicas' log again, one page at a time, in a second
//! chain. A program with checkpoints also asks for the replicas' files, which end the replay.

use super::{Sequencer, tail::latest_time};
use crate::{
    chain::{Chain, ChainPoint},
    keys::{KeyTable, KeyWindow},
    message::BaseAnswer,
    port::{DerivedRecords, Effect},
    units::Position,
};
use quorate_service::State;
use quorate_types::Index;

/// The records that the instance executes next.
#[derive(Debug)]
pub(super) struct History {
    chain: Chain,
    /// The first unread entry.
    cursor: Index,
    is_reading: bool,
}

impl Sequencer {
    /// The chain that holds the instance's next record.
    pub(super) fn instance_chain(&self) -> &Chain {
        self.history.as_ref().map_or(self.tail.chain(), |history| &history.chain)
    }

    /// Returns whether the record at `next` is available, if it exists. Otherwise reads on.
    pub(super) fn prepare_history(&mut self, next: Position) -> bool {
        let start = self.tail.chain().start.next;
        if next >= start {
            let deployment = self.history.take().and_then(|it| it.chain.deployment_at(next));
            self.tail.note_deployment(next, deployment);
            return true;
        }
        if self.tail.closed_term().is_none() {
            // The layer's version is not known yet.
            return false;
        }
        if self.history.as_ref().is_none_or(|history| next < history.chain.start.next) {
            self.begin_history();
        }
        let Some(history) = &mut self.history else { return false };
        let tip = history.chain.tip();
        if next < tip.next {
            return true;
        }
        if !std::mem::replace(&mut history.is_reading, true) {
            history.chain.drop_before(tip);
            self.instance.replay.forget_before(tip.next);
            self.cx.effects.push(Effect::ReadHistory(history.cursor));
        }
        false
    }

    fn begin_history(&mut self) {
        let keys = KeyTable::starting_at(KeyWindow::of(&self.cx.settings.policy), 0);
        let (executor, rules) =
            (self.tail.chain().executor.for_same_program(), self.tail.chain().rules);
        let mut chain = Chain::new(executor, rules, ChainPoint::START, State::new(), keys);
        chain.upgrade = self.tail.chain().upgrade;
        self.history = Some(History { chain, cursor: Index(1), is_reading: false });
        if rules.checkpoint_positions.is_some() {
            self.base.read_state(self.tail.chain().start.next, &mut self.cx);
        }
    }

    pub(super) fn on_history(&mut self, derived: Vec<DerivedRecords>, next: Index) {
        let Some(mut history) = self.history.take() else { return };
        for DerivedRecords { entry, records, first, proof } in derived {
            if first > history.chain.tip().next {
                // The page was read for an earlier attempt. The replay must begin again.
                return;
            }
            let (count, latest) = (records.len() as u64, latest_time(proof.as_ref()));
            let known = usize::try_from(history.chain.tip().next - first).unwrap_or(usize::MAX);
            for (bytes, forced) in records.into_iter().skip(known) {
                history.chain.push_final(bytes, forced, latest);
            }
            let Some(proof) = proof else { continue };
            self.instance.replay.note_batch(first, entry);
            match BaseAnswer::parse(&proof.answer) {
                Some(answer) => self
                    .tail
                    .mark_unconfirmed(answer.unconfirmed.into_iter().flatten().map(Position)),
                None => self.tail.mark_unconfirmed(first.until(first + count)),
            }
        }
        self.history = Some(History { cursor: next, is_reading: false, ..history });
    }
}
