//! Supplies the records before the checkpoint to an instance that needs them.
//!
//! A program without checkpoints replays every request after a restart. The sequencer keeps none of
//! the old ones. It derives them from the replicas' log again, one page at a time, in a second
//! chain. A program with checkpoints also asks for the replicas' files, which end the replay.

use super::replay::Replay;
use crate::{
    chain::{Chain, ChainPoint},
    keys::{KeyTable, KeyWindow},
    message::BaseAnswer,
    port::{DerivedRecords, Effect},
    sequencer::{
        context::Context,
        reader::Reader,
        tail::{Tail, latest_time},
    },
    units::Position,
};
use quorate_service::State;
use quorate_types::Index;

/// Old records, while the instance is behind the checkpoint.
#[derive(Debug, Default)]
pub(super) struct History {
    page: Option<Page>,
}

/// The records that the instance executes next.
#[derive(Debug)]
struct Page {
    chain: Chain,
    /// The first unread entry.
    cursor: Index,
    is_reading: bool,
}

impl History {
    /// The chain that holds the instance's next record.
    pub(crate) fn chain<'a>(&'a self, tail: &'a Tail) -> &'a Chain {
        self.page.as_ref().map_or(tail.chain(), |page| &page.chain)
    }

    pub(super) fn begin(&mut self, tail: &Tail, base: &mut Reader, cx: &mut Context) {
        let keys = KeyTable::starting_at(KeyWindow::of(&cx.settings.policy), 0);
        let (executor, rules) = (tail.chain().executor.for_same_program(), tail.chain().rules);
        let mut chain = Chain::new(executor, rules, ChainPoint::START, State::new(), keys);
        chain.upgrade = tail.chain().upgrade;
        self.page = Some(Page { chain, cursor: Index(1), is_reading: false });
        if rules.checkpoint_positions.is_some() {
            base.read_state(tail.chain().start.next, cx);
        }
    }

    /// Returns whether the record at `next` is available, if it exists. Otherwise reads on.
    pub(super) fn prepare(
        &mut self,
        next: Position,
        replay: &mut Replay,
        tail: &mut Tail,
        base: &mut Reader,
        cx: &mut Context,
    ) -> bool {
        let start = tail.chain().start.next;
        if next >= start {
            let deployment = self.page.take().and_then(|it| it.chain.deployment_at(next));
            tail.note_deployment(next, deployment);
            return true;
        }
        if tail.closed_term().is_none() {
            // The layer's version is not known yet.
            return false;
        }
        if self.page.as_ref().is_none_or(|page| next < page.chain.start.next) {
            self.begin(tail, base, cx);
        }
        let Some(page) = &mut self.page else { return false };
        let tip = page.chain.tip();
        if next < tip.next {
            return true;
        }
        if !std::mem::replace(&mut page.is_reading, true) {
            page.chain.drop_before(tip);
            replay.forget_before(tip.next);
            cx.effects.push(Effect::ReadHistory(page.cursor));
        }
        false
    }

    pub(super) fn on_page(
        &mut self,
        derived: Vec<DerivedRecords>,
        next: Index,
        replay: &mut Replay,
        tail: &mut Tail,
    ) {
        let Some(mut page) = self.page.take() else { return };
        for DerivedRecords { entry, records, first, proof } in derived {
            if first > page.chain.tip().next {
                // The page was read for an earlier attempt. The replay must begin again.
                return;
            }
            let (count, latest) = (records.len() as u64, latest_time(proof.as_ref()));
            let known = usize::try_from(page.chain.tip().next - first).unwrap_or(usize::MAX);
            for (bytes, forced) in records.into_iter().skip(known) {
                page.chain.push_final(bytes, forced, latest);
            }
            let Some(proof) = proof else { continue };
            replay.note_batch(first, entry);
            match BaseAnswer::parse(&proof.answer) {
                Some(answer) => {
                    tail.mark_unconfirmed(answer.unconfirmed.into_iter().flatten().map(Position))
                }
                None => tail.mark_unconfirmed(first.until(first + count)),
            }
        }
        self.page = Some(Page { cursor: next, is_reading: false, ..page });
    }
}
