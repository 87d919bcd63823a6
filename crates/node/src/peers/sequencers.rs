//! Collects what the replica's server for sequencers must know: the messages on their links, new
//! certificates, and snapshots.

use crate::link::duplex::{Duplex, Incoming, LinkEvent, REPLICA_QUEUE_BYTES};
use quorate_rollup::base::{
    server::ServerInput,
    wire::{FromReplica, ToReplica},
};
use quorate_types::PublicKey;
use std::sync::mpsc::{Receiver, Sender, channel};

/// An event for the server. Their number is bounded by the budgets of the links, by the server's
/// own limit on work in progress, and by the pace of the replica.
pub(crate) enum ServerEvent {
    Link(u8, LinkEvent<ToReplica, FromReplica>),
    Input(ServerInput),
}

/// Passes events to the server. It never blocks.
#[derive(Clone)]
pub(crate) struct ServerFeed(Sender<ServerEvent>);

impl ServerFeed {
    pub(crate) fn new() -> (Self, Receiver<ServerEvent>) {
        let (sender, events) = channel();
        (Self(sender), events)
    }

    pub(crate) fn send(&self, input: ServerInput) {
        // The server ends only with its epoch.
        let _ = self.0.send(ServerEvent::Input(input));
    }

    /// Starts the replica's end of the link with each sequencer.
    pub(crate) fn links(&self, keys: &[PublicKey]) -> Vec<(PublicKey, Incoming)> {
        let link = |(number, key): (u8, &PublicKey)| {
            let events = self.0.clone();
            let deliver = move |event| _ = events.send(ServerEvent::Link(number, event));
            (*key, Duplex::new(format!("s{number}"), REPLICA_QUEUE_BYTES, deliver).accept())
        };
        (0..=u8::MAX).zip(keys).map(link).collect()
    }
}
