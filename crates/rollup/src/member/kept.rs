//! What a member has on its disk, and how it goes on from that.

use super::{
    Member, Peer, Role, Settings, check::Sealing, instance::Instance, known::Known, offers::Offers,
    replay::Replay, upgrade::Progress,
};
use crate::{
    answers::{Answers, Sealed, Settled},
    chain::{Chain, Point},
    execute::Executor,
    keys::{Keys, SignedKey, Window},
    layer::{Layer, Upgrade},
    port::{Copied, Effect},
    record::chained,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::receipt::{BatchAnswer, BatchProof, Seal};
use quorate_service::State;
use quorate_types::{Index, Request, Signature, Wire as _};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

/// One write.
#[expect(clippy::large_enum_variant, reason = "each is written at once")]
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Kept {
    /// Records that this sequencer may have sealed: its own as leader, and all that a build
    /// without [`Kept::Taken`] wrote.
    Group(Box<Copied>),
    /// Who signed a seal.
    Seal(Seal, Vec<(u8, Signature)>),
    /// A batch is final; and the first entry of the base layer that was not read.
    Settled(Box<BatchProof>, Index),
    /// A record that the base layer executed behind this point.
    Base(Point, Bytes, Option<(Index, Request)>),
    /// The same, where it executed nothing since the record's time was too far ahead.
    Passed(Point, Bytes),
    /// The places from one to before another are final, and the instances agreed on no answer.
    Disputed(u64, u64),
    /// Records of the other sequencer. They count as checked once a [`Kept::Seal`] covers them.
    Taken(Box<Copied>),
    /// The base layer raised the version.
    Upgraded(Upgrade),
}

/// A final state, from which the writes after it lead on.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// How far it goes.
    pub at: Point,
    /// The service's state.
    pub state: State,
    /// The first block of the table of requests, and all blocks.
    pub keys: (u64, Vec<Bytes>),
    /// The first entry of the base layer that was not read, at the latest.
    pub cursor: Index,
    /// The newest batches before it, for final receipts.
    pub batches: Vec<Settled>,
    /// The upgrade of the layer, if one is known.
    pub upgrade: Option<Upgrade>,
    /// The keys of signed requests that are still remembered.
    pub signed: Vec<SignedKey>,
}

impl Checkpoint {
    /// The beginning.
    #[must_use]
    pub fn start() -> Self {
        let (at, state) = (Point::START, State::new());
        let (batches, upgrade, signed) = (Vec::new(), None, Vec::new());
        Self { at, state, keys: (0, Vec::new()), cursor: Index(1), batches, upgrade, signed }
    }
}

impl Member {
    /// A member that goes on from its disk.
    #[must_use]
    pub fn new(
        settings: Settings,
        executor: Executor,
        checkpoint: Checkpoint,
        kept: impl IntoIterator<Item = Kept>,
    ) -> Self {
        let Checkpoint { at, state, keys: (first, blocks), cursor, batches, upgrade, signed } =
            checkpoint;
        let mut keys = Keys::starting_at(Window::of(&settings.policy), first);
        keys.keep_for(at.next);
        blocks.iter().for_each(|block| keys.load(block));
        keys.rewind(at.next);
        keys.signed.load(signed);
        let mut chain = Chain::new(executor, at, state, keys);
        upgrade.into_iter().for_each(|upgrade| chain.set_upgrade(upgrade));
        let mut member = Self {
            answers: Answers::new(settings.thresholds, batches),
            instance: Instance::new(Replay::new(settings.start_timeout)),
            settings,
            role: Role::Looking(0),
            now: 0,
            chain,
            layer: Layer::default(),
            known: Known::default(),
            upgrade: Progress::default(),
            cursor,
            settled: at.next,
            peer: Peer::default(),
            open: 0,
            groups: VecDeque::new(),
            reading: None,
            differed: false,
            holds_on: false,
            tickets: BTreeMap::new(),
            seals: VecDeque::new(),
            ages: VecDeque::new(),
            written: 0,
            persisted: 0,
            post: None,
            posts: 0,
            post_after: 0,
            forced: BTreeSet::new(),
            offers: Offers::default(),
            sealing: Sealing::default(),
            spent: None,
            vouching: BTreeSet::new(),
            vouched: BTreeMap::new(),
            unsealed: None,
        };
        kept.into_iter().for_each(|kept| member.recall(kept));
        // Nothing of that was written now.
        member.written = 0;
        // Records that were replaced had been offered before the restart.
        member.offers = Offers::default();
        member
    }

    /// Begins: what the base layer executed comes first.
    pub fn start(&mut self, now: u64, out: &mut Vec<Effect>) {
        self.now = now;
        self.read_base(out);
    }

    fn recall(&mut self, kept: Kept) {
        match kept {
            Kept::Group(copied) => {
                let seal = copied.seal;
                self.recall_records(*copied);
                self.recall_checked(&seal);
            }
            Kept::Taken(copied) => self.recall_records(*copied),
            Kept::Seal(seal, by) => self.recall_seal(seal, by),
            Kept::Upgraded(upgrade) => self.switch_version(upgrade, &mut Vec::new()),
            Kept::Settled(proof, cursor) => {
                self.cursor = self.cursor.max(cursor);
                if let Some(answer) = BatchAnswer::parse(&proof.answer) {
                    let batch = (answer.first, answer.count, answer.outcomes);
                    self.settle(batch, *proof, &mut Vec::new());
                }
            }
            Kept::Disputed(first, next) => self.answers.unconfirm(first..next),
            Kept::Passed(before, bytes) => {
                self.take_back(before.next, &mut Vec::new());
                if self.chain.tip() == before {
                    self.chain.pass(bytes);
                }
            }
            Kept::Base(before, bytes, forced) => {
                self.take_back(before.next, &mut Vec::new());
                if self.chain.tip() == before {
                    self.chain.push(bytes, forced);
                }
            }
        }
    }

    fn recall_records(&mut self, copied: Copied) {
        let Some(copied) = self.behind_checkpoint(copied) else { return };
        // Records that were sealed again do not undo those behind them.
        if let Some(known) = self.known_part(&copied) {
            self.execute_copied(&copied, known.len());
            return;
        }
        self.take_back(copied.first, &mut Vec::new());
        if self.chain.tip().chain == copied.before {
            self.execute_copied(&copied, 0);
        }
    }

    /// Counts the records under a seal as checked. Whether it has those records.
    fn recall_checked(&mut self, seal: &Seal) -> bool {
        let has = self.chain.point(seal.next).is_some_and(|point| point.chain == seal.chain);
        if has {
            self.sealing.checked = self.sealing.checked.max(seal.next);
        }
        has
    }

    fn recall_seal(&mut self, seal: Seal, by: Vec<(u8, Signature)>) {
        if !self.recall_checked(&seal) {
            return;
        }
        let leaves = self.chain.links_between(seal.first, seal.next).map(|link| link.leaf);
        let sealed = Arc::new(Sealed { seal, leaves: leaves.collect(), by });
        // Without its first outcomes a seal makes no receipt, but it can still be posted.
        if seal.first >= self.chain.start().0.next {
            self.answers.seal(&sealed);
        }
        self.seals.push_back(sealed);
    }

    /// The part of a group that a checkpoint does not hold.
    fn behind_checkpoint(&self, mut copied: Copied) -> Option<Copied> {
        let start = self.chain.start().0;
        let held = usize::try_from(start.next.saturating_sub(copied.first)).ok()?;
        if held == 0 {
            return Some(copied);
        }
        if held >= copied.records.len() {
            return None;
        }
        let reached = copied.records.drain(..held).fold(copied.before, |at, it| chained(&at, &it));
        if reached != start.chain {
            // The group was taken back before the checkpoint was made.
            return None;
        }
        (copied.first, copied.before) = (start.next, start.chain);
        Some(copied)
    }

    /// Has something written with the next sync; `self.written` is its number.
    pub(super) fn persist(&mut self, kept: &Kept, out: &mut Vec<Effect>) {
        self.persist_as(kept, false, out);
    }

    /// The same; if it is urgent, the disk is synced at once.
    pub(super) fn persist_as(&mut self, kept: &Kept, urgent: bool, out: &mut Vec<Effect>) {
        self.written += 1;
        let (number, place) = (self.written, self.chain.tip().next);
        out.push(Effect::Persist { number, place, urgent, bytes: kept.to_wire().into() });
    }
}
