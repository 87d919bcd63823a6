//! Fetches the commands that view-change messages name (rule `view-change-with-batches`).
//!
//! Only the leading site prepares a command, and that site may be lost. A faulty replica could then
//! block every view, by naming a command that nobody else has. So a new primary counts a message
//! only once it holds all of its commands above the stable slot.

use super::{State, is_remote, turn_timeout};
use crate::{
    To,
    wire::{Body, Command, Fetch, ViewChange},
};
use quorate_types::{
    Digest, ReplicaId, Slot, Time,
    bug::{Bug, seeded},
};
use std::collections::BTreeMap;

/// The missing commands, each with the number of requests for it, and the time of the last.
#[derive(Clone, Debug, Default)]
pub(super) struct MissingCommands(BTreeMap<(Slot, Digest), (usize, Time)>);

impl MissingCommands {
    pub(super) fn contains(&self, slot: Slot, digest: Digest) -> bool {
        self.0.contains_key(&(slot, digest))
    }

    pub(super) fn is_complete(&self, message: &ViewChange) -> bool {
        !message.prepared.iter().any(|it| self.contains(it.header.slot, it.header.digest))
            || seeded(Bug::ViewChangeWithoutBatch)
    }

    /// Finds the commands that are missing, and asks the replicas that name them, one at a time.
    pub(super) fn fetch<'a, C: Command>(
        &mut self,
        state: &mut State<C>,
        messages: impl Iterator<Item = &'a ViewChange>,
    ) {
        let mut holders = BTreeMap::<_, Vec<ReplicaId>>::new();
        let messages = state.is_next_primary().then_some(messages);
        for message in messages.into_iter().flatten() {
            for it in message.prepared.iter().map(|it| it.header) {
                if it.slot > state.window().known().slot && !state.has_command(it.slot, &it.digest)
                {
                    holders.entry((it.slot, it.digest)).or_default().push(message.signer);
                }
            }
        }
        self.0.retain(|command, _| holders.contains_key(command));
        let pause = turn_timeout(&state.config).checked_div(2).unwrap_or_default();
        for ((slot, digest), mut holders) in holders {
            holders.sort_by_key(|it| is_remote(&state.config, *it));
            let (requests, asked_at) = self.0.entry((slot, digest)).or_default();
            let holder = requests.checked_rem(holders.len()).and_then(|turn| holders.get(turn));
            if let Some(holder) = holder
                && (*requests == 0 || state.now.since(*asked_at) >= pause)
            {
                *requests = requests.saturating_add(1);
                *asked_at = state.now;
                state.send(To::One(*holder), Body::Fetch(Fetch { slot, digest }));
            }
        }
    }
}
