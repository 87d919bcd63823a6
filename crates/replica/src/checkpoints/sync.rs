//! Compares a replica's checkpoints with those of its peers, and fetches one that it lacks.
//!
//! At the same entries of the log, all instances restart from the files that they wrote. Replicas
//! then announce the hashes of those states. If f + 1 of them announce a state, a correct replica
//! holds it, so the requests before it may be pruned. A replica fetches a state from one of its
//! holders if its instance cannot reach that state from the log: it lacks the requests after a lost
//! disk or a long absence, or its replay differs. It also does so to skip a long replay, and to
//! replace a state that a quorum of other members contradicts.
//!
//! These messages have their own kind of frame, which the replicas' protocol never sees.

use super::{
    Dissent, FetchEffect, FetchInput, Fetcher, InstanceProgress, PackedState, Requester,
    StoredStates, dissent, retention::Leases, shortcut::Shortcut,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_types::{Committee, Index, ReplicaId, Signature, Tally, Wire as _, WireError};

/// How often [`SyncInput::Tick`] is due.
pub const PERIOD_MS: u64 = 2_000;

/// How long a replica waits for a part before it asks another peer, at first.
pub(super) const PART_TIMEOUT_MS: u64 = 3 * PERIOD_MS;

/// The most parts that a replica has in flight.
pub(super) const PARTS_MAX: usize = 4;

/// A checkpoint is overdue once the log has grown by this many times their spacing.
const OVERDUE_SPACINGS: u64 = 3;

/// The prefix of these frames. No message of a replica begins with it.
const PREFIX: &[u8] = b"quorate-state/1 ";

/// A message between replicas about their checkpoints.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum StateMessage {
    /// The states that the sender holds.
    Holds(Vec<PackedState>),
    /// A request for a part of a state.
    Ask {
        /// The state.
        state: PackedState,
        /// The part's offset.
        from: u64,
    },
    /// A part of a state.
    Part {
        /// The state.
        state: PackedState,
        /// The part's offset.
        from: u64,
        /// The part.
        bytes: Vec<u8>,
    },
    /// The sender's [signatures](super::signatures) on the states that it holds.
    Signed(Vec<(PackedState, Signature)>),
}

impl StateMessage {
    /// Whether a frame holds a [`Self::Part`].
    #[must_use]
    pub fn is_part(frame: &[u8]) -> bool {
        matches!(frame.strip_prefix(PREFIX), Some([2, ..]))
    }

    /// Returns the frame that carries the message.
    #[must_use]
    pub fn frame(&self) -> Bytes {
        [PREFIX, &self.to_wire()].concat().into()
    }

    /// Decodes a frame. Returns `None` if it is of another kind.
    #[must_use]
    pub fn from_frame(frame: &[u8]) -> Option<Result<Self, WireError>> {
        frame.strip_prefix(PREFIX).map(|bytes| Self::from_wire(bytes, bytes.len()))
    }
}

/// An event that a [`CheckpointSync`] handles.
#[derive(Debug)]
pub enum SyncInput {
    /// A period has passed.
    Tick {
        /// The states that this replica holds.
        own: StoredStates,
        /// The peers whose links are up.
        up: Vec<ReplicaId>,
        /// How far the instance has come.
        instance: InstanceProgress,
    },
    /// A sequencer has asked for a part of this state.
    SequencerAsked(u8, PackedState),
    /// A peer sent a message.
    Message(ReplicaId, StateMessage),
    /// As [`FetchInput::Finished`].
    Finished {
        /// Whether the file was complete and had the announced hash.
        is_adopted: bool,
    },
}

/// An action for the driver, which performs them in order.
#[derive(Debug, Eq, PartialEq)]
pub enum SyncEffect {
    /// Send a message.
    Send(ReplicaId, StateMessage),
    /// Read a part of a state, and send it if the state still exists.
    SendPart {
        /// The peer that asked.
        to: ReplicaId,
        /// The state.
        state: PackedState,
        /// The part's offset.
        from: u64,
    },
    /// Store that this state is vouched for, and say so in the next tick.
    NoteVouched(PackedState),
    /// Remove a state with its signatures.
    Remove(PackedState),
    /// Take a step of a fetch.
    Fetch(FetchEffect),
}

/// What a replica knows about the checkpoints that a correct replica holds.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Vouched {
    /// No request before this entry is needed any more.
    pub next: Index,
    /// Whether that reflects the announcements of a quorum. It does not just after a start.
    has_compared: bool,
}

impl Vouched {
    /// Whether a quorum has announced its states.
    #[must_use]
    pub fn has_compared(self) -> bool {
        self.has_compared
    }

    /// Returns the entry from which requests are needed, if a log of this size should have a later
    /// checkpoint. A checkpoint was vouched for at `pruned`, possibly before the last restart.
    #[must_use]
    pub fn overdue_since(self, spacing: u64, pruned: u64, size: u64) -> Option<u64> {
        let since = self.has_compared.then_some(self.next.0.max(pruned))?;
        (size.saturating_sub(since) > spacing.saturating_mul(OVERDUE_SPACINGS)).then_some(since)
    }
}

/// One replica's side of the comparison.
#[derive(Debug)]
pub struct CheckpointSync {
    me: ReplicaId,
    committee: Committee,
    fetcher: Fetcher,
    vouched: Vouched,
    dissent: Option<Dissent>,
    overruling: Option<PackedState>,
    leases: Leases,
    shortcut: Shortcut,
}

impl CheckpointSync {
    /// Creates a replica that has heard of no state yet.
    #[must_use]
    pub fn new(me: ReplicaId, committee: Committee) -> Self {
        let fetcher = Fetcher::new(committee, PART_TIMEOUT_MS).with_window(PARTS_MAX);
        Self {
            me,
            committee,
            fetcher,
            vouched: Vouched::default(),
            dissent: None,
            overruling: None,
            leases: Leases::new(committee),
            shortcut: Shortcut::default(),
        }
    }

    /// The result of the last comparison.
    #[must_use]
    pub fn vouched(&self) -> Vouched {
        self.vouched
    }

    /// The peers whose files differ from this replica's, if one of them is correct.
    #[must_use]
    pub fn dissent(&self) -> Option<&Dissent> {
        self.dissent.as_ref()
    }

    /// Whether this fetched state must replace the replica's own, from its entry on.
    #[must_use]
    pub fn overrules(&self, state: &PackedState) -> bool {
        self.overruling == Some(*state)
    }

    /// Whether the instance's replay should wait for a state that is on its way.
    #[must_use]
    pub fn pauses_replay(&self, now: u64) -> bool {
        self.shortcut.pauses_replay(now)
    }

    /// Whether a fetch is in progress. Otherwise the parts that were written are of no use.
    #[must_use]
    pub fn is_fetching(&self) -> bool {
        self.fetcher.is_fetching()
    }

    /// Handles one input. `now` is in milliseconds and never decreases.
    pub fn handle(&mut self, now: u64, input: SyncInput, out: &mut Vec<SyncEffect>) {
        let input = match input {
            SyncInput::Tick { own, up, instance } => {
                self.compare(now, &own, &up, out);
                let kept = own.all.last().map(|state| state.next);
                let shortcut = self.shortcut.needed(now, &instance, kept, &self.fetcher);
                let needed = shortcut
                    .max(instance.blocked_at.map(Index::next))
                    .unwrap_or_default()
                    .max(own.pruned_below);
                self.choose_overruling(now, &own, instance.follows_quorum_from);
                if let Some(state) = self.overruling {
                    FetchInput::NeedExactly { state, up }
                } else if kept.unwrap_or(Index(1)) < needed {
                    FetchInput::Need { needed, up }
                } else {
                    return;
                }
            }
            SyncInput::SequencerAsked(sequencer, state) => {
                return self.leases.renew(now, Requester::Sequencer(sequencer), state);
            }
            // Pruning and fetching do not depend on signatures.
            SyncInput::Message(_, StateMessage::Signed(_)) => return,
            // A learner vouches for nothing.
            SyncInput::Message(peer, StateMessage::Holds(_) | StateMessage::Part { .. })
                if !self.committee.contains(peer) =>
            {
                return;
            }
            SyncInput::Message(peer, StateMessage::Holds(states)) => {
                FetchInput::Announced(peer, states)
            }
            SyncInput::Message(to, StateMessage::Ask { state, from }) => {
                self.leases.renew(now, Requester::Replica(to), state);
                if from < state.bytes {
                    out.push(SyncEffect::SendPart { to, state, from });
                }
                return;
            }
            SyncInput::Message(sender, StateMessage::Part { state, from, bytes }) => {
                FetchInput::Part { sender, state, from, bytes }
            }
            SyncInput::Finished { is_adopted } => {
                if is_adopted {
                    self.shortcut.on_adopted();
                    // The next comparison shows whether any files still differ.
                    if self.overruling.take().is_some() {
                        self.dissent = None;
                    }
                }
                FetchInput::Finished { is_adopted }
            }
        };
        let mut effects = Vec::new();
        self.fetcher.handle(now, input, &mut effects);
        out.extend(effects.into_iter().map(SyncEffect::Fetch));
    }

    fn choose_overruling(&mut self, now: u64, own: &StoredStates, from: Option<Index>) {
        let before = self.overruling;
        self.overruling = dissent::overruling(before, own, &self.fetcher, self.committee)
            .filter(|state| from.is_some_and(|from| state.next >= from));
        if before.is_some() && before != self.overruling {
            // The replica would announce that state, and keep running on its own.
            self.fetcher.handle(now, FetchInput::Cancel, &mut Vec::new());
        }
    }

    /// Finds the newest of this replica's states that f + 1 replicas hold, and announces those that
    /// it keeps. Only a noted state counts, because a restart must not forget what pruning needs.
    fn compare(
        &mut self,
        now: u64,
        own: &StoredStates,
        up: &[ReplicaId],
        out: &mut Vec<SyncEffect>,
    ) {
        let mut needed = own.needed();
        needed.extend(self.leases.states(now));
        let noted = own.vouched.filter(|state| own.all.contains(state));
        self.vouched.next = noted.map(|state| state.next).unwrap_or_default();
        let is_vouched =
            |state: &&PackedState| self.fetcher.holders(state) + 1 >= self.committee.one_correct();
        if let Some(state) = own.all.iter().rfind(is_vouched)
            && state.next > self.vouched.next
        {
            out.push(SyncEffect::NoteVouched(*state));
            needed.push(*state);
        }
        self.vouched.has_compared =
            Tally::of(self.committee, self.fetcher.announcers().chain([self.me])).is_quorum();
        self.dissent =
            dissent::find(self.dissent.take(), &own.all, up, &self.fetcher, self.committee);
        let (kept, expired): (Vec<_>, Vec<_>) =
            own.all.iter().copied().rev().partition(|state| needed.contains(state));
        out.extend(expired.into_iter().map(SyncEffect::Remove));
        out.extend(
            up.iter().map(|peer| SyncEffect::Send(*peer, StateMessage::Holds(kept.clone()))),
        );
    }
}
