//! CometBFT as the ordering engine. A CometBFT process beside each replica decides the order, and
//! this engine follows its blocks.
//!
//! | CometBFT decides | Quorate decides |
//! |---|---|
//! | which batches are in which block, and in which order | which requests a batch holds |
//! | votes on blocks, proposers, rounds, and the record of each vote | which batches count |
//! | how a batch reaches all validators | execution, the log, certificates and state transfer |
//!
//! This engine has no messages. Replicas exchange only cosignatures, log pages and snapshots.
//!
//! # Rules
//!
//! - **Slot per command.** Each valid command of a block fills the next slot, with the block's
//!   time. An entry that is not a command, or that the replica refuses, fills none. That depends
//!   only on the block.
//! - **Certified position.** The position of the last slot in the blocks ([`BlockPosition`]) is
//!   replicated state, and is certified with the slot. The engine continues from there after a
//!   restart or a state transfer, and CometBFT delivers the blocks again.
//! - **Bounded lead.** The engine runs at most two windows ahead of the certified slot. It confirms
//!   a block when it has processed all of it, and CometBFT waits for that before the next block.
//!   The engine reports its [`Backlog`], so that validators keep room for an outcome that the first
//!   slot may need.
//! - **Own requests.** Each replica submits its own clients' requests to its own CometBFT. While
//!   that process is down or stalled, it forwards them to one other replica. Copies in every
//!   mempool would make blocks several times as long.
//! - **Resubmission.** The engine submits a command again until it is decided. CometBFT accepts the
//!   same bytes once while it remembers them, and a request that is ordered twice is executed once.
//! - **Outcome turns.** One replica proposes the outcomes of an external service, and the next one
//!   takes over after a timeout. Replicas need not agree on whose turn it is: a proposal out of
//!   turn costs one slot.
//! - **Chain per epoch.** Each epoch has its own blocks. An end slot has no position, and a no-op
//!   follows it before the first block, so that the new members certify a slot at once.
//! - **Pruned blocks.** CometBFT may have pruned the blocks that the log needs next. A block after
//!   such a gap waits until a state transfer has closed the gap.

use crate::{
    Effect, Input, Outbox, Protocol, Stable, Verdict,
    orderer::{Backlog, Block, FromOrderer, ToOrderer},
    wire::{self, Message, Tagged, digest_of},
};
use quorate_types::{
    Batch, Committee, Digest, Moment, QueueUsage, ReplicaId, Slot, StableCertificate, Time, View,
};
use std::{collections::BTreeMap, fmt, str::FromStr, sync::Arc, time::Duration};

/// How many windows the engine runs ahead of the certified slot. The replica keeps as many.
const WINDOWS_AHEAD_MAX: u64 = 2;

/// How often the engine checks for commands that wait too long.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// After this time the engine submits a command again.
const RESUBMIT_AFTER: Duration = Duration::from_secs(3);

/// After this time the requests go to another replica, while their clients still wait.
const GIVE_UP_AFTER: Duration = Duration::from_secs(7);

/// How long after the start requests wait for this replica's CometBFT, before another takes them.
const START_MAX: Duration = Duration::from_secs(3);

/// The log's position in the blocks. It follows the last entry of a certificate: `cometbft 17 2`
/// means after the second command of block 17.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct BlockPosition {
    /// The block's number; 0 before the first.
    pub block: u64,
    /// How many of its commands the engine has examined.
    pub commands: usize,
}

impl BlockPosition {
    /// The position after the slot of a certificate.
    fn of(certificate: &StableCertificate) -> Option<Self> {
        certificate.entry_and_engine().1.parse().ok()
    }
}

impl fmt::Display for BlockPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cometbft {} {}", self.block, self.commands)
    }
}

/// The text is not a [`BlockPosition`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct BlockPositionError;

impl FromStr for BlockPosition {
    type Err = BlockPositionError;

    /// Reads what [`fmt::Display`] writes, and nothing else.
    fn from_str(text: &str) -> Result<Self, BlockPositionError> {
        let numbers = text.strip_prefix("cometbft ").and_then(|it| it.split_once(' '));
        let (block, commands) = numbers.ok_or(BlockPositionError)?;
        let block = block.parse().map_err(|_| BlockPositionError)?;
        let position = Self { block, commands: commands.parse().map_err(|_| BlockPositionError)? };
        if position.to_string() == text { Ok(position) } else { Err(BlockPositionError) }
    }
}

/// The configuration of a [`CometBft`] engine.
#[derive(Clone, Copy, Debug)]
pub struct CometBftConfig {
    /// This replica.
    pub me: ReplicaId,
    /// The replicas that take part.
    pub committee: Committee,
    /// How many slots it runs ahead of the certified one.
    pub window: u64,
}

impl CometBftConfig {
    /// How many commands of this replica may be undecided. Together they take a quarter of the
    /// window, so that correct replicas rarely fill it.
    fn own_max(&self) -> usize {
        let share = usize::try_from(self.window / 4).unwrap_or(usize::MAX);
        share.checked_div(self.committee.n()).unwrap_or_default().max(1)
    }
}

/// A command that this replica wants to have ordered.
struct OwnCommand {
    batch: Batch,
    since: Time,
    submitted_at: Time,
}

/// The block that the engine is processing.
struct OpenBlock {
    block: Block<Batch>,
    /// How many of its commands the engine has examined.
    examined: usize,
}

/// The engine's only timer. It checks for commands that wait too long.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Timer;

type Out = Outbox<CometBft>;

/// One replica's engine.
pub struct CometBft {
    config: CometBftConfig,
    /// The last committed slot, and its position in the blocks.
    slot: Slot,
    position: BlockPosition,
    stable: Slot,
    /// The last slot whose outcome is committed.
    settled: Slot,
    /// The backlog as it was last reported.
    backlog: Backlog,
    /// The stable slot at the last `Forget`.
    forgot_at: Slot,
    /// The engine has processed all blocks through this one.
    processed: u64,
    open: Option<OpenBlock>,
    /// The command that the replica judges, and the digest that it was proposed under.
    judged: Option<(Digest, Arc<Batch>)>,
    own: BTreeMap<Digest, OwnCommand>,
    is_available: bool,
    /// The start time, until the engine has chosen a proposer for this replica's requests.
    undecided_since: Option<Time>,
    /// Whether CometBFT has decided no block since the engine gave up on a command.
    stuck: bool,
    /// Selects the replica that proposes outcomes.
    view: View,
    /// The replica that takes this one's requests.
    proposer: ReplicaId,
}

impl fmt::Debug for CometBft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CometBft({}, slot {}, {})", self.config.me, self.slot, self.position)
    }
}

impl CometBft {
    /// An engine that waits for [`Input::Start`].
    #[must_use]
    pub fn new(config: CometBftConfig) -> Self {
        Self {
            config,
            slot: Slot(0),
            position: BlockPosition::default(),
            stable: Slot(0),
            settled: Slot(0),
            backlog: Backlog::default(),
            forgot_at: Slot(0),
            processed: 0,
            open: None,
            judged: None,
            own: BTreeMap::new(),
            is_available: false,
            undecided_since: None,
            stuck: false,
            view: View(0),
            proposer: config.me,
        }
    }

    /// The last committed slot.
    #[must_use]
    pub fn committed(&self) -> Slot {
        self.slot
    }

    /// The view, whose primary proposes outcomes.
    #[must_use]
    pub fn view(&self) -> View {
        self.view
    }

    /// The size of each queue, with its bound. CometBFT bounds the length of a block.
    #[must_use]
    pub fn queue_usage(&self) -> Vec<QueueUsage> {
        let blocks = usize::from(self.open.is_some());
        let own = self.config.own_max().saturating_add(1) as u64;
        vec![
            QueueUsage::new("cometbft.own", self.own.len(), own),
            QueueUsage::new("cometbft.blocks", blocks, 1),
        ]
    }

    /// Checks the invariants behind the rules *slot per command*, *certified position*,
    /// *bounded lead* and *resubmission*.
    ///
    /// # Panics
    /// If an invariant is broken.
    pub fn check_invariants(&self) {
        let ahead_max = self.config.window.saturating_mul(WINDOWS_AHEAD_MAX);
        let ahead = self.slot.0.checked_sub(self.stable.0);
        assert!(ahead.is_some_and(|it| it <= ahead_max), "the last slot is outside the window");
        assert!(self.position.block <= self.processed.saturating_add(1), "the log skipped a block");
        let open = self.open.as_ref().map(|open| open.block.number);
        assert!(open.is_none_or(|it| it > self.processed), "a finished block is open again");
        assert!(self.judged.is_none() || open.is_some(), "a command without a block is judged");
        let own_max = self.config.own_max().saturating_add(1);
        assert!(self.own.len() <= own_max, "too many own commands are undecided");
    }

    /// Continues from a certified slot, if that is above the last committed one.
    fn skip_to(&mut self, stable: &Stable) {
        self.stable = self.stable.max(stable.slot);
        if stable.slot <= self.slot {
            return;
        }
        self.slot = stable.slot;
        self.position =
            stable.certificate.as_deref().and_then(BlockPosition::of).unwrap_or_default();
        // The slot may be in the middle of its block.
        self.processed = self.processed.max(self.position.block.saturating_sub(1));
        self.judged = None;
        if let Some(open) = &mut self.open {
            if open.block.number < self.position.block {
                self.open = None;
            } else if open.block.number == self.position.block {
                open.examined = open.examined.max(self.position.commands);
            }
        }
    }

    /// Commits the no-op that follows an end slot. Every member does, so it needs no block.
    fn open_epoch(&mut self, stable: &Stable, out: &mut Out) {
        let is_end =
            |it: &StableCertificate| it.slot() > Slot(0) && BlockPosition::of(it).is_none();
        if stable.certificate.as_deref().is_some_and(is_end) {
            self.slot = self.slot.next();
            let digest = digest_of::<Batch>(None);
            let state = Arc::from(self.position.to_string());
            out.push(Effect::Commit { slot: self.slot, digest, command: None, state, own: false });
        }
    }

    /// Lets the replica drop old records and sync its log, once per half window.
    fn forget(&mut self, out: &mut Out) {
        let window = self.config.window;
        if self.stable.0.saturating_sub(self.forgot_at.0) >= window.div_ceil(2) {
            self.forgot_at = self.stable;
            let below = Slot(self.stable.0.saturating_sub(window));
            out.push(Effect::Forget { below });
        }
    }

    fn on_block(&mut self, block: Block<Batch>, out: &mut Out) {
        if std::mem::take(&mut self.stuck) {
            self.choose_proposer(out);
        }
        if block.number <= self.processed {
            // State transfer was faster, or CometBFT starts again.
            let digests = block.commands.iter().flatten().map(|it| digest_of(Some(it.get())));
            digests.for_each(|digest| _ = self.own.remove(&digest));
            out.push(Effect::ToOrderer(ToOrderer::Processed { block: self.processed }));
            return;
        }
        if self.open.as_ref().is_some_and(|open| open.block.number == block.number) {
            return;
        }
        let known = if block.number == self.position.block { self.position.commands } else { 0 };
        self.open = Some(OpenBlock { block, examined: known });
        self.judged = None;
        self.judge_next(out);
    }

    /// Has the open block's next command judged, if the window has room. Confirms the block after
    /// its last command.
    fn judge_next(&mut self, out: &mut Out) {
        let is_next = |open: &&mut OpenBlock| open.block.number == self.processed.saturating_add(1);
        let open = self.open.as_mut().filter(is_next);
        if self.judged.is_some() {
            return;
        }
        let Some(open) = open else { return };
        while let Some(command) = open.block.commands.get(open.examined) {
            let Some(command) = command else {
                open.examined = open.examined.saturating_add(1);
                continue;
            };
            let ahead_max = self.config.window.saturating_mul(WINDOWS_AHEAD_MAX);
            if self.slot.0 >= self.stable.0.saturating_add(ahead_max) {
                return;
            }
            let digest = digest_of(Some(command.get()));
            let batch = Batch { time: open.block.time, items: command.get().items.clone() };
            let batch = Arc::new(batch);
            self.judged = Some((digest, batch.clone()));
            let slot = self.slot.next();
            let view = self.view;
            let proposal = Some(batch);
            let fresh = false;
            return out.push(Effect::Judge { instance: 0, slot, view, digest, proposal, fresh });
        }
        self.processed = open.block.number;
        self.open = None;
        self.report_backlog(out);
        out.push(Effect::ToOrderer(ToOrderer::Processed { block: self.processed }));
    }

    fn report_backlog(&mut self, out: &mut Out) {
        let slots = self.slot.0.saturating_sub(self.stable.0);
        let backlog = Backlog { slots, settled: self.settled.max(self.stable) };
        let own_max = self.own_max();
        if std::mem::replace(&mut self.backlog, backlog) != backlog {
            out.push(Effect::ToOrderer(ToOrderer::Backlog(backlog)));
        }
        if self.own_max() != own_max {
            self.report_room(out);
        }
    }

    /// When the window is full, requests wait in the mempools, and an outcome needs room beside
    /// them.
    fn own_max(&self) -> usize {
        let is_full = self.backlog.slots >= self.config.window;
        self.config.own_max().saturating_add(usize::from(is_full))
    }

    /// Handles the verdict on the command that the engine asked about.
    fn on_verdict(&mut self, slot: Slot, digest: Digest, verdict: Verdict, out: &mut Out) {
        let is_asked = self.judged.as_ref().is_some_and(|(asked, _)| *asked == digest);
        if !is_asked || slot != self.slot.next() {
            return;
        }
        let Some(open) = self.open.as_mut() else {
            return;
        };
        let Some((_, command)) = self.judged.take() else { return };
        open.examined = open.examined.saturating_add(1);
        let own = self.own.remove(&digest).is_some();
        if verdict == Verdict::Accepted {
            self.slot = slot;
            self.settled = self.settled.max(Backlog::settled_by(&command));
            self.position = BlockPosition { block: open.block.number, commands: open.examined };
            let state = Arc::from(self.position.to_string());
            let command = Some(command);
            out.push(Effect::Commit { slot, digest, command, state, own });
        }
        if own {
            self.report_room(out);
        }
        self.judge_next(out);
    }

    fn report_room(&self, out: &mut Out) {
        let room = match self.proposer == self.config.me {
            true => self.own_max().saturating_sub(self.own.len()),
            false => 0,
        };
        out.push(Effect::Room(u32::try_from(room).unwrap_or(u32::MAX)));
    }

    /// Tells the replica who the primary and the proposer are.
    fn enter(&self, out: &mut Out) {
        let view = self.view;
        let primary = self.config.committee.primary(self.view);
        out.push(Effect::Enter { view, primary, proposer: self.proposer });
        self.report_room(out);
    }

    /// Chooses the next other replica as the proposer.
    fn next_proposer(&mut self) {
        let me = self.config.me;
        let last = self.proposer;
        let others = || self.config.committee.replicas().filter(|replica| *replica != me);
        let next = others().find(|replica| *replica > last).or_else(|| others().next());
        self.proposer = next.unwrap_or(me);
    }

    /// Chooses this replica as the proposer if its CometBFT works, and another one otherwise.
    fn choose_proposer(&mut self, out: &mut Out) {
        self.proposer = self.config.me;
        self.undecided_since = None;
        if !self.is_available || self.stuck {
            self.next_proposer();
        }
        self.enter(out);
    }

    fn on_availability(&mut self, is_available: bool, out: &mut Out) {
        if self.is_available == is_available {
            return;
        }
        self.is_available = is_available;
        self.stuck = false;
        self.choose_proposer(out);
        if is_available {
            // A restarted CometBFT has lost its mempool.
            let orders = self.own.values().map(|own| ToOrderer::Order(own.batch.clone()));
            out.extend(orders.map(Effect::ToOrderer));
        }
    }

    fn propose(&mut self, now: Time, batch: Batch, out: &mut Out) {
        if self.proposer != self.config.me || self.own.len() >= self.own_max() {
            return out.push(Effect::Returned(batch));
        }
        let own = OwnCommand { batch: batch.clone(), since: now, submitted_at: now };
        self.own.insert(digest_of(Some(&batch)), own);
        out.push(Effect::ToOrderer(ToOrderer::Order(batch)));
    }

    /// Submits waiting commands again, and returns those that have timed out.
    fn on_timer(&mut self, now: Time, out: &mut Out) {
        if self.undecided_since.is_some_and(|start| now.since(start) >= START_MAX) {
            self.choose_proposer(out);
        }
        let late = |own: &OwnCommand| now.since(own.since) >= GIVE_UP_AFTER;
        let before = self.own.len();
        let given_up = self.own.values().filter(|own| late(own));
        out.extend(given_up.map(|own| Effect::Returned(own.batch.clone())));
        self.own.retain(|_, own| !late(own));
        if self.own.len() < before && self.is_available {
            self.stuck = true;
            self.choose_proposer(out);
        }
        for own in self.own.values_mut() {
            if self.is_available && now.since(own.submitted_at) >= RESUBMIT_AFTER {
                own.submitted_at = now;
                out.push(Effect::ToOrderer(ToOrderer::Order(own.batch.clone())));
            }
        }
        out.push(Effect::Timer { timer: Timer, after: Some(CHECK_INTERVAL) });
    }
}

impl Protocol for CometBft {
    type Command = Batch;
    type Message = Message<Batch>;
    type Record = Tagged<wire::Record<Batch>>;
    type Timer = Timer;

    fn votes(&self) -> bool {
        false
    }

    fn wants(&self, _: ReplicaId, _: &Self::Message) -> bool {
        false
    }

    fn handle(&mut self, at: Moment, input: Input<Self>, out: &mut Outbox<Self>) {
        match input {
            Input::Start { stable, .. } => {
                self.undecided_since = Some(at.now);
                self.skip_to(&stable);
                self.open_epoch(&stable, out);
                self.report_backlog(out);
                out.push(Effect::ToOrderer(ToOrderer::Processed { block: self.processed }));
                out.push(Effect::Timer { timer: Timer, after: Some(CHECK_INTERVAL) });
            }
            Input::Stable(stable) | Input::Installed(stable) => {
                let before = self.processed;
                self.skip_to(&stable);
                self.report_backlog(out);
                if self.processed > before {
                    out.push(Effect::ToOrderer(ToOrderer::Processed { block: self.processed }));
                }
                self.forget(out);
                self.judge_next(out);
            }
            Input::FromOrderer(FromOrderer::Available(is_up)) => self.on_availability(is_up, out),
            Input::FromOrderer(FromOrderer::Decided(block)) => self.on_block(block, out),
            Input::Verdict { slot, digest, verdict, .. } => {
                self.on_verdict(slot, digest, verdict, out)
            }
            Input::Propose(batch) => self.propose(at.now, batch, out),
            Input::Timer(_) => self.on_timer(at.now, out),
            Input::Suspect => {
                if self.proposer != self.config.me {
                    self.next_proposer();
                    self.enter(out);
                }
            }
            Input::SuspectPrimary => {
                self.view = self.view.next();
                self.enter(out);
            }
            // Replicas do not vote in this engine, and no empty slot needs filling.
            Input::Message { .. }
            | Input::Attested { .. }
            | Input::Change { .. }
            | Input::Fill { .. }
            | Input::Renew { .. }
            | Input::FromOrderer(FromOrderer::Record(_))
            | Input::RoundTrip(_)
            | Input::Reconnected(_)
            | Input::Missed(_) => {}
        }
        #[cfg(test)]
        self.check_invariants();
    }
}

#[cfg(test)]
mod tests;
