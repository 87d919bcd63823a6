//! Drives the [`PeerTable`] over the links: sends this replica's progress, and serves anchors.

use super::{
    anchor::Anchor,
    home::{Home, RPC_SOCKET},
    peers::{Message, PeerTable, Progress, Rejoin},
    rpc::Rpc,
};
use crate::peers::carrier::BodyCarrier;
use quorate_config::Config;
use quorate_system::locked;
use quorate_types::{ReplicaId, Time, Wire as _};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

/// How often progress and anchors are sent.
const SEND_INTERVAL: Duration = Duration::from_millis(500);

/// The longest message. An anchor takes about 1.5 kB per member.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// How often, and how many times, the peers' anchors are checked before the replica tries again.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CHECKS_MAX: u32 = 50;

/// Exchanges progress and anchors with the other replicas.
pub(super) struct ProgressExchange {
    carrier: Arc<BodyCarrier>,
    home: Arc<Home>,
    others: Vec<ReplicaId>,
    started: Instant,
    peers: Mutex<PeerTable>,
    /// The parts of its progress that only the supervisor knows.
    own: Mutex<Progress>,
}

impl ProgressExchange {
    /// Starts receiving the peers' messages.
    pub(super) fn new(config: &Config, carrier: Arc<BodyCarrier>, home: Arc<Home>) -> Arc<Self> {
        let others = config.committee().replicas().filter(|peer| *peer != config.me()).collect();
        let (peers, own) = (Mutex::new(PeerTable::new(config.committee())), Mutex::default());
        let exchange =
            Arc::new(Self { carrier, home, others, started: Instant::now(), peers, own });
        let weak = Arc::downgrade(&exchange);
        exchange.carrier.on_side_message(Box::new(move |from, bytes| {
            // A later release may send other kinds of message.
            let message = Message::from_wire(bytes, MESSAGE_BYTES_MAX);
            if let (Some(exchange), Ok(message)) = (weak.upgrade(), message) {
                exchange.peers(|peers, now| peers.receive(now, from, message));
            }
        }));
        exchange
    }

    /// Calls `access` with the locked table of peers and the current time.
    pub(super) fn peers<T>(&self, access: impl FnOnce(&mut PeerTable, Time) -> T) -> T {
        access(&mut locked(&self.peers), Time::default().plus(self.started.elapsed()))
    }

    pub(super) fn set_runs(&self, runs: bool) {
        locked(&self.own).runs = runs;
    }

    pub(super) fn set_rejoin(&self, rejoin: Option<Rejoin>) {
        locked(&self.own).rejoin = rejoin;
    }

    /// Sends this replica's progress until the process ends.
    pub(super) async fn announce(self: Arc<Self>, certified: watch::Receiver<u64>) {
        loop {
            let (heights, certified) = (self.home.heights.get(), *certified.borrow());
            let (base, committed) = (heights.base, heights.committed);
            let progress = Progress { base, committed, certified, ..*locked(&self.own) };
            let bytes = Message::Progress(progress).to_wire();
            self.others.iter().for_each(|peer| self.carrier.send_side_message(*peer, &bytes));
            sleep(SEND_INTERVAL).await;
        }
    }

    /// Sends anchors to the peers that request them, until the process ends.
    pub(super) async fn serve_anchors(self: Arc<Self>) {
        let mut rpc = Rpc::new(self.home.socket(RPC_SOCKET));
        loop {
            sleep(SEND_INTERVAL).await;
            let mut requesters = BTreeMap::<u64, Vec<ReplicaId>>::new();
            for (peer, height) in self.peers(|peers, now| peers.anchor_requests(now)) {
                requesters.entry(height).or_default().push(peer);
            }
            for (height, peers) in requesters {
                // A CometBFT that rejoined at this height has no block there.
                let own = || self.home.anchor().filter(|anchor| anchor.height == height);
                if let Some(anchor) = Anchor::fetch(&mut rpc, height).await.or_else(own) {
                    let bytes = Message::Anchor(height, anchor.to_json()).to_wire();
                    peers.into_iter().for_each(|peer| self.carrier.send_side_message(peer, &bytes));
                }
            }
        }
    }

    /// Asks the peers for the anchor at this height, for a few seconds.
    pub(super) async fn obtain_anchor(&self, height: u64) -> Option<Anchor> {
        self.peers(|peers, _| peers.want(Some(height)));
        self.set_rejoin(Some(Rejoin { height, lacks_anchor: true }));
        let mut anchor = None;
        for _ in 0..CHECKS_MAX {
            sleep(CHECK_INTERVAL).await;
            anchor = self.peers(|peers, _| peers.anchor().and_then(Anchor::from_json));
            if anchor.is_some() {
                break;
            }
        }
        self.peers(|peers, _| peers.want(None));
        self.set_rejoin(anchor.is_some().then_some(Rejoin { height, lacks_anchor: false }));
        anchor
    }
}
