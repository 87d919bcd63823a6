//! Byzantine behaviour that an operator injects, in development clusters only.
//!
//! Faults change what the replica sends, signs and serves, outside the replica itself. The replica
//! stays correct, and does not know of them.

use crate::{link::Links, tasks};
use bytes::Bytes;
use quorate_config::Config;
use quorate_gateway::Fault;
use quorate_system::locked;
use quorate_types::{Proven, ReplicaId};
use std::{
    collections::VecDeque,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// How many old messages are kept to be sent again.
const REPLAYED_MAX: usize = 256;

/// How many messages may be delayed, for all peers together.
const DELAYED_MAX: usize = 65_536;

/// The fault that is currently injected.
pub(crate) struct Faults {
    network: Network,
    /// Avoids taking the lock for every message while no fault is set.
    active: AtomicBool,
    state: Mutex<State>,
    delayed: mpsc::Sender<Delayed>,
    /// The replicas in other sites.
    remote: Vec<ReplicaId>,
}

#[derive(Default)]
struct State {
    fault: Option<Fault>,
    sent: VecDeque<(ReplicaId, Bytes)>,
    served: Option<Proven>,
}

struct Delayed {
    due: Instant,
    to: ReplicaId,
    bytes: Bytes,
}

/// Starts a task that passes on frames, in order, when they are due.
fn delay_line(send: impl Fn(ReplicaId, Bytes) + Send + 'static) -> mpsc::Sender<Delayed> {
    let (delayed, mut receiver) = mpsc::channel(DELAYED_MAX);
    tasks::spawn(async move {
        while let Some(Delayed { due, to, bytes }) = receiver.recv().await {
            tokio::time::sleep_until(due.into()).await;
            send(to, bytes);
        }
    });
    delayed
}

/// The links, with the delay of `wan_delay_ms`.
#[derive(Clone)]
struct Network {
    links: Links,
    wan_peers: Vec<u16>,
    wan_delay: Option<Duration>,
    delayed: mpsc::Sender<Delayed>,
}

impl Network {
    fn send(&self, to: ReplicaId, bytes: Bytes) {
        match self.wan_delay.filter(|_| self.wan_peers.contains(&to.0)) {
            Some(delay) => {
                drop(self.delayed.try_send(Delayed { due: Instant::now() + delay, to, bytes }))
            }
            None => self.links.send(to, bytes),
        }
    }
}

impl Faults {
    /// Starts without a fault.
    pub(crate) fn new(links: Links, config: &Config) -> Self {
        let network = Network {
            links: links.clone(),
            wan_peers: config.file().wan_peers.clone(),
            wan_delay: config.file().wan_delay_ms.map(Duration::from_millis),
            delayed: delay_line(move |to, bytes| links.send(to, bytes)),
        };
        let committee = config.committee();
        Self {
            network: network.clone(),
            active: AtomicBool::new(false),
            state: Mutex::default(),
            delayed: delay_line(move |to, bytes| network.send(to, bytes)),
            remote: committee
                .replicas()
                .filter(|it| committee.are_apart(config.me(), *it))
                .collect(),
        }
    }

    /// Sets or clears the fault. `Replay` serves the response `old`, or else the next response.
    pub(crate) fn set(&self, fault: Option<Fault>, old: Option<Proven>) {
        *locked(&self.state) = State { fault, served: old, ..State::default() };
        self.active.store(fault.is_some(), Ordering::Release);
        let is_cut = fault == Some(Fault::Cut);
        self.network.links.set_blocked(if is_cut { self.remote.clone() } else { Vec::new() });
    }

    pub(crate) fn fault(&self) -> Option<Fault> {
        self.active.load(Ordering::Acquire).then(|| locked(&self.state).fault).flatten()
    }

    /// Sends a frame, or drops, delays or adds an old one as the fault requires.
    pub(crate) fn send(&self, to: ReplicaId, bytes: Bytes) {
        match self.fault() {
            Some(Fault::Mute) => {}
            Some(Fault::Cut | Fault::DropWan) if self.remote.contains(&to) => {}
            Some(Fault::Delay { ms }) => {
                let due = Instant::now() + Duration::from_millis(ms);
                // A frame that does not fit is lost, as on a bad network.
                let _ = self.delayed.try_send(Delayed { due, to, bytes });
            }
            Some(Fault::Replay) => {
                let mut state = locked(&self.state);
                state.sent.push_back((to, bytes.clone()));
                if state.sent.len() > REPLAYED_MAX {
                    state.sent.pop_front();
                }
                let old = state.sent.front().cloned();
                drop(state);
                self.network.send(to, bytes);
                if let Some((to, bytes)) = old {
                    self.network.send(to, bytes);
                }
            }
            Some(Fault::CorruptResponses | Fault::Equivocate | Fault::Cut | Fault::DropWan)
            | None => self.network.send(to, bytes),
        }
    }

    /// Corrupts a response, or replaces it with an old one, as the fault requires.
    pub(crate) fn serve(&self, proven: Proven) -> Proven {
        let mut state = locked(&self.state);
        match state.fault {
            Some(Fault::CorruptResponses) => corrupt(proven),
            Some(Fault::Replay) => state.served.get_or_insert(proven).clone(),
            _ => proven,
        }
    }
}

/// Changes the body, or the status if the body is empty.
fn corrupt(mut proven: Proven) -> Proven {
    let mut body = proven.response.body.to_vec();
    match body.first_mut() {
        Some(byte) => *byte ^= 1,
        None => proven.response.status = if proven.response.status == 200 { 201 } else { 200 },
    }
    proven.response.body = body.into();
    proven
}
