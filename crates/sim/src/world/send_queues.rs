//! Models a node's send queue, which drops a large frame while an equal one waits.

use super::{MachineId, PeerMessage};
use quorate_types::Time;
use std::{collections::BTreeMap, sync::Arc};

const UNIQUE_BYTES_MIN: u64 = 1 << 10;

/// The sender and the receiver.
type Link = (MachineId, MachineId);

/// The large messages on each link, with the time at which they leave it.
#[derive(Default)]
pub(super) struct SendQueues(BTreeMap<Link, Vec<(Time, Arc<PeerMessage>)>>);

impl SendQueues {
    pub(super) fn holds(&mut self, now: Time, link: Link, message: &Arc<PeerMessage>) -> bool {
        let Some(waiting) = self.0.get_mut(&link) else { return false };
        waiting.retain(|(until, _)| now < *until);
        waiting.iter().any(|(_, other)| other == message)
    }

    pub(super) fn add(&mut self, until: Time, link: Link, message: &Arc<PeerMessage>, bytes: u64) {
        if bytes >= UNIQUE_BYTES_MIN {
            self.0.entry(link).or_default().push((until, message.clone()));
        }
    }
}
