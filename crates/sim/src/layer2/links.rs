//! The sequencers' links. Each is reliable and ordered between an up and a down event.
//!
//! A link that fails loses the messages in flight, and its ends notice that only after a while.

use super::run::{Event, Run};
use quorate_rollup::{
    base::{
        server::ServerInput,
        wire::{FromReplica, ToReplica},
    },
    node::NodeInput,
    port::PeerMessage,
};
use quorate_types::{ReplicaId, Time};
use std::time::Duration;

/// The longest time until the ends of a failed link notice it.
const NOTICE_MS_MAX: u64 = 800;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum LinkId {
    Peers,
    Base(u8, ReplicaId),
}

/// A message with its link and direction.
#[derive(Debug)]
pub(super) enum Message {
    /// A message for this sequencer.
    Peer(u8, PeerMessage),
    ToReplica(u8, ReplicaId, ToReplica),
    FromReplica(u8, ReplicaId, FromReplica),
}

#[derive(Debug, Default)]
pub(super) struct Link {
    /// The incarnations of the processes at its ends, while it works.
    connected: Option<[u64; 2]>,
    /// The incarnations that last saw it come up, until they see it go down.
    announced: Option<[u64; 2]>,
    /// Grows with each change, so that events from before it are dropped.
    generation: u64,
    pub(super) cuts: u32,
    pub(super) slowdowns: u32,
    /// The arrival of the last message, in each direction.
    arrivals: [Time; 2],
}

impl Message {
    fn route(&self) -> (LinkId, usize) {
        match *self {
            Self::Peer(to, _) => (LinkId::Peers, to.into()),
            Self::ToReplica(id, replica, _) => (LinkId::Base(id, replica), 0),
            Self::FromReplica(id, replica, _) => (LinkId::Base(id, replica), 1),
        }
    }
}

impl Run {
    pub(super) fn link(&mut self, id: LinkId) -> &mut Link {
        self.links.entry(id).or_default()
    }

    pub(super) fn send(&mut self, message: Message) {
        let (id, direction) = message.route();
        let link = self.links.entry(id).or_default();
        if link.connected.is_none() || link.announced != link.connected {
            return;
        }
        let delay_ms_max = match id {
            _ if link.slowdowns > 0 => 700,
            LinkId::Peers => 3,
            LinkId::Base(..) => 12,
        };
        let delay = Duration::from_millis(self.rng.range(1, delay_ms_max));
        let at = link.arrivals[direction].max(self.base.now.plus(delay));
        link.arrivals[direction] = at;
        let generation = link.generation;
        self.schedule_at(at, Event::Deliver { generation, message });
    }

    pub(super) fn deliver(&mut self, generation: u64, message: Message) {
        if self.link(message.route().0).generation != generation {
            return;
        }
        self.trace_message(&message);
        match message {
            Message::Peer(to, message) => self.on_peer_message(to, message),
            Message::ToReplica(id, replica, message) => {
                self.serve(replica, ServerInput::Message(id, message));
            }
            Message::FromReplica(id, replica, message) => {
                self.input(id, NodeInput::Replica(replica, message));
            }
        }
    }

    /// Connects and disconnects links after a start, a crash or a cut.
    pub(super) fn update_links(&mut self) {
        let replicas = self.base.cluster.committee.replicas();
        let to_base = replicas.flat_map(|replica| [0, 1].map(|id| LinkId::Base(id, replica)));
        for id in to_base.chain([LinkId::Peers]).collect::<Vec<_>>() {
            let [one, other] = self.ends(id);
            let link = self.link(id);
            let connected = one.zip(other).map(<[u64; 2]>::from).filter(|_| link.cuts == 0);
            if connected == link.connected {
                continue;
            }
            (link.connected, link.generation) = (connected, link.generation + 1);
            link.arrivals = Default::default();
            let generation = link.generation;
            let notice_ms = if connected.is_some() { 0 } else { self.rng.below(NOTICE_MS_MAX) };
            self.schedule(notice_ms, Event::LinkChanged { id, generation });
        }
    }

    /// Tells the ends of a link that its last connection has ended, and that a new one is up.
    pub(super) fn announce_link(&mut self, id: LinkId, generation: u64) {
        let link = self.link(id);
        if link.generation != generation {
            return;
        }
        let (connected, ended) = (link.connected, link.announced.take());
        ended.into_iter().for_each(|ends| self.tell_ends(id, ends, false));
        self.link(id).announced = connected;
        connected.into_iter().for_each(|ends| self.tell_ends(id, ends, true));
    }

    fn tell_ends(&mut self, id: LinkId, incarnations: [u64; 2], is_up: bool) {
        for end in [0, 1] {
            if self.ends(id)[usize::from(end)] != Some(incarnations[usize::from(end)]) {
                continue;
            }
            match (id, end) {
                (LinkId::Peers, _) => self.input(end, NodeInput::PeerLink(is_up)),
                (LinkId::Base(id, replica), 0) => {
                    self.input(id, NodeInput::ReplicaLink(replica, is_up));
                }
                (LinkId::Base(id, replica), _) => self.serve(replica, ServerInput::Link(id, is_up)),
            }
        }
    }

    /// Returns the incarnation of the process at each end, if one runs.
    fn ends(&self, id: LinkId) -> [Option<u64>; 2] {
        let sequencer = |id: u8| self.sequencers[usize::from(id)].running_incarnation();
        match id {
            LinkId::Peers => [0, 1].map(sequencer),
            LinkId::Base(id, replica) => {
                [sequencer(id), self.replicas[replica.position()].incarnation]
            }
        }
    }
}
