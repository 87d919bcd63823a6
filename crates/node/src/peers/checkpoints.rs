//! Compares and fetches the checkpoints of a service's program, which replace old requests.
//!
//! At the same entries of the log, all instances restart from the files that they wrote
//! ([`quorate_host::program::states`]). Replicas then announce the hashes of those states. If f + 1
//! of them announce a state, a correct replica holds it, so the requests before it may be pruned. A
//! replica fetches a state from one of its holders if its instance cannot reach that state from the
//! log: it lacks the requests after a lost disk or a long absence, or its replay differs.
//!
//! These messages have their own kind of frame, which the replicas' protocol never sees. Replicas
//! without the checkpoint setting do not link with replicas that have it.

use crate::{link::Links, status::NodeStatus};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_config::Config;
use quorate_host::{
    InstanceMetrics, ResetMethod,
    program::{states::PackedState, versions::ProgramVersions},
};
use quorate_ledger::{FileDisk, LogReader};
use quorate_system::locked;
use quorate_types::{Committee, Index, ReplicaId, Wire};
use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    task::spawn_blocking,
    time::{MissedTickBehavior, interval},
};
use tracing::{info, warn};

/// The prefix of these frames. No message of a replica begins with it.
const PREFIX: &[u8] = b"quorate-state/1 ";

/// How often replicas announce their states.
const PERIOD: Duration = Duration::from_secs(2);

/// The most bytes of a state in one frame.
const PART_BYTES: u64 = 1 << 20;

/// The most states that one replica announces: the newest, and those that are still needed.
const ANNOUNCED_MAX: usize = 8;

/// How many frames may wait. Further ones are dropped, and their senders repeat them.
const WAITING_MAX: usize = 16;

/// How many periods a replica waits for a part before it asks another peer.
const TIMEOUT_PERIODS: u32 = 3;

#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
enum StateMessage {
    /// The states that the sender holds.
    Holds(Vec<PackedState>),
    /// A request for a part of a state.
    Ask { state: PackedState, from: u64 },
    /// A part of a state.
    Part { state: PackedState, from: u64, bytes: Vec<u8> },
}

/// Tracks which checkpoint a correct replica is known to hold.
pub(crate) struct Checkpoints {
    versions: ProgramVersions,
    committee: Committee,
    /// The number of entries between two checkpoints.
    spacing: u64,
    vouched: AtomicU64,
    /// Whether `vouched` reflects the announcements of a quorum. It does not just after a start.
    has_compared: AtomicBool,
    messages: Sender<(ReplicaId, StateMessage)>,
    waiting: Mutex<Option<Receiver<(ReplicaId, StateMessage)>>>,
}

/// A state that is being fetched.
#[derive(Debug)]
struct Fetch {
    state: PackedState,
    source: ReplicaId,
    /// The bytes received so far.
    received: u64,
    /// The periods since the last part arrived.
    silent_periods: u32,
}

impl Checkpoints {
    /// Returns `None` unless the replica runs a program with checkpoints.
    pub(crate) fn open(config: &Config) -> Option<Arc<Self>> {
        let Some(ResetMethod::Program(plan)) = &config.instance()?.reset else { return None };
        let versions = ProgramVersions::beside(&plan.home);
        Some(Self::new(versions, config.committee(), plan.checkpoint_entries?))
    }

    fn new(versions: ProgramVersions, committee: Committee, spacing: u64) -> Arc<Self> {
        let (messages, waiting) = channel(WAITING_MAX);
        let waiting = Mutex::new(Some(waiting));
        let (vouched, has_compared) = Default::default();
        Arc::new(Self { versions, committee, spacing, vouched, has_compared, messages, waiting })
    }

    /// Returns the entry before which no request is needed any more.
    pub(crate) fn vouched(&self) -> u64 {
        self.vouched.load(SeqCst)
    }

    /// Returns the entry from which requests are needed, if a log of this size should have a later
    /// checkpoint. A checkpoint was vouched for at `pruned`, possibly before the last restart.
    pub(crate) fn overdue_since(&self, pruned: u64, size: u64) -> Option<u64> {
        let since = self.has_compared.load(SeqCst).then(|| self.vouched().max(pruned))?;
        (size.saturating_sub(since) > self.spacing.saturating_mul(3)).then_some(since)
    }

    /// Handles a frame about checkpoints. Returns `false` for any other frame.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        let Some(bytes) = frame.strip_prefix(PREFIX) else { return false };
        match StateMessage::from_wire(bytes, frame.len()) {
            // The sender repeats a message that is dropped.
            Ok(message) => _ = self.messages.try_send((from, message)),
            Err(error) => warn!(%from, %error, code = "state-malformed", "a frame is malformed"),
        }
        true
    }

    /// Compares states with the peers until the process ends.
    pub(crate) async fn run(
        self: Arc<Self>,
        links: Links,
        log: LogReader<FileDisk>,
        status: Arc<NodeStatus>,
    ) {
        let waiting = locked(&self.waiting).take();
        let Some(mut waiting) = waiting else { return };
        let mut sync = CheckpointSync::new(self);
        let mut period = interval(PERIOD);
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let outgoing = tokio::select! {
                _ = period.tick() => {
                    let up = links.states().filter(|link| link.up).map(|link| link.peer).collect();
                    let blocked = status.instance().and_then(InstanceMetrics::blocked_at);
                    let needed = blocked.map_or(0, |entry| entry.next().0);
                    sync.tick(up, needed.max(log.pruned_below())).await
                }
                Some((from, message)) = waiting.recv() => sync.handle(from, message).await,
            };
            for (to, message) in outgoing {
                links.send(to, frame(&message));
            }
        }
    }
}

fn frame(message: &StateMessage) -> Bytes {
    [PREFIX, &message.to_wire()].concat().into()
}

/// The states that peers have announced, and the fetch in progress.
struct CheckpointSync {
    checkpoints: Arc<Checkpoints>,
    announced: BTreeMap<ReplicaId, Vec<PackedState>>,
    fetch: Option<Fetch>,
    /// The peer that was asked last. The next request goes to another one, if possible.
    last_source: Option<ReplicaId>,
}

type Outgoing = Vec<(ReplicaId, StateMessage)>;

impl CheckpointSync {
    fn new(checkpoints: Arc<Checkpoints>) -> Self {
        Self { checkpoints, announced: BTreeMap::new(), fetch: None, last_source: None }
    }

    /// Announces this replica's states to the peers that are up. If it has no state that replaces
    /// the requests before entry `pruned`, it also requests one.
    async fn tick(&mut self, up: Vec<ReplicaId>, pruned: u64) -> Outgoing {
        let own = self.in_background(|versions| versions.pack_newest().map(|()| versions.states()));
        let own = own.await.unwrap_or_default();
        let vouched = own.iter().filter(|state| self.is_vouched(state, true)).map(|it| it.next);
        if let Some(vouched) = vouched.max() {
            self.checkpoints.vouched.fetch_max(vouched.0, SeqCst);
            self.in_background(move |versions| versions.prune_states(vouched)).await;
        }
        let has_quorum = self.announced.len() + 1 >= self.checkpoints.committee.quorum();
        self.checkpoints.has_compared.store(has_quorum, SeqCst);
        let newest = own.last().map_or(Index(1), |state| state.next);
        let mut outgoing: Outgoing = Vec::new();
        if newest.0 < pruned {
            outgoing.extend(self.request_part(&up, Index(pruned)));
        }
        let announced: Vec<_> = own.into_iter().rev().take(ANNOUNCED_MAX).collect();
        outgoing.extend(up.into_iter().map(|peer| (peer, StateMessage::Holds(announced.clone()))));
        outgoing
    }

    /// Whether f + 1 replicas announce a state, this one included if it holds it.
    fn is_vouched(&self, state: &PackedState, own: bool) -> bool {
        let others = self.announced.values().filter(|held| held.contains(state)).count();
        others + usize::from(own) >= self.checkpoints.committee.one_correct()
    }

    /// Begins or continues to fetch a state that replaces the requests before entry `pruned`.
    fn request_part(
        &mut self,
        up: &[ReplicaId],
        pruned: Index,
    ) -> Option<(ReplicaId, StateMessage)> {
        if let Some(fetch) = &mut self.fetch {
            fetch.silent_periods += 1;
            if fetch.silent_periods < TIMEOUT_PERIODS && up.contains(&fetch.source) {
                return None;
            }
        }
        let previous = self.fetch.take();
        let announced = self.announced.values().flatten().filter(|state| state.next >= pruned);
        let state = *announced.filter(|state| self.is_vouched(state, false)).max()?;
        let has =
            |peer: &&ReplicaId| self.announced.get(*peer).is_some_and(|it| it.contains(&state));
        let sources = || up.iter().filter(has).copied();
        let source = sources().find(|it| Some(*it) > self.last_source).or(sources().next())?;
        let received =
            previous.filter(|fetch| fetch.state == state).map_or(0, |fetch| fetch.received);
        if received == 0 {
            info!(next = state.next.0, bytes = state.bytes, "fetching the instance's state");
        }
        self.fetch = Some(Fetch { state, source, received, silent_periods: 0 });
        self.last_source = Some(source);
        Some((source, StateMessage::Ask { state, from: received }))
    }

    async fn handle(&mut self, from: ReplicaId, message: StateMessage) -> Outgoing {
        match message {
            StateMessage::Holds(mut states) => {
                states.truncate(ANNOUNCED_MAX);
                self.announced.insert(from, states);
                Vec::new()
            }
            StateMessage::Ask { state, from: at } => {
                let part = self.in_background(move |it| it.read_part(&state, at, PART_BYTES)).await;
                let part = part.map(|bytes| (from, StateMessage::Part { state, from: at, bytes }));
                part.into_iter().collect()
            }
            StateMessage::Part { state, from: at, bytes } => {
                let is_next = |it: &&mut Fetch| {
                    it.source == from && it.state == state && it.received == at && !bytes.is_empty()
                };
                let Some(fetch) = self.fetch.as_mut().filter(is_next) else { return Vec::new() };
                let length = bytes.len() as u64;
                (fetch.received, fetch.silent_periods) = (at.saturating_add(length), 0);
                let received = fetch.received;
                if self.in_background(move |it| it.write_fetched_part(at, &bytes)).await.is_none() {
                    self.fetch = None;
                    return Vec::new();
                }
                if received < state.bytes {
                    return vec![(from, StateMessage::Ask { state, from: received })];
                }
                self.fetch = None;
                match self.in_background(move |versions| versions.adopt_fetched(&state)).await {
                    Some(true) => info!(next = state.next.0, "fetched the instance's state"),
                    Some(false) => warn!(
                        %from,
                        code = "state-forged",
                        "a replica sent a different state than it announced"
                    ),
                    None => {}
                }
                Vec::new()
            }
        }
    }

    /// Runs file operations outside the task that handles frames.
    async fn in_background<T: Send + 'static, E: Display + Send + 'static>(
        &self,
        work: impl FnOnce(&ProgramVersions) -> Result<T, E> + Send + 'static,
    ) -> Option<T> {
        let versions = self.checkpoints.versions.clone();
        let result = spawn_blocking(move || work(&versions)).await.ok()?;
        // Another state may have replaced this one meanwhile.
        result.inspect_err(|error| info!(%error, "an instance's state is unavailable")).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proof::sha256;
    use quorate_types::FaultModel;

    struct Cluster {
        folders: Vec<tempfile::TempDir>,
        replicas: Vec<CheckpointSync>,
    }

    impl Cluster {
        /// Creates `n` replicas, of which the first hold the states `texts` and the others nothing.
        fn new(texts: &[&str], n: usize) -> Self {
            let folders: Vec<_> = (0..n).map(|_| tempfile::tempdir().unwrap()).collect();
            let committee = Committee::new(4, FaultModel::Bft).unwrap();
            let replicas = folders.iter().enumerate().map(|(i, folder)| {
                let home = folder.path().join("program");
                let versions = match texts.get(i) {
                    Some(text) => ProgramVersions::kept_for_test(&home, 9, text),
                    None => ProgramVersions::beside(&home),
                };
                std::fs::create_dir_all(folder.path().join("versions")).unwrap();
                CheckpointSync::new(Checkpoints::new(versions, committee, 10))
            });
            Self { replicas: replicas.collect(), folders }
        }

        /// Ticks every replica and delivers all messages. `forge` may change each message.
        async fn run_round(&mut self, pruned: &[u64], forge: impl Fn(u16, &mut StateMessage)) {
            let all: Vec<_> = (0..).map(ReplicaId).take(self.replicas.len()).collect();
            let mut outgoing = Vec::new();
            for (i, sync) in self.replicas.iter_mut().enumerate() {
                let me = all[i];
                let up = all.iter().copied().filter(|it| *it != me).collect();
                let messages = sync.tick(up, pruned[i]).await;
                outgoing.extend(messages.into_iter().map(|(to, message)| (me, to, message)));
            }
            while let Some((from, to, mut message)) = outgoing.pop() {
                forge(from.0, &mut message);
                let answers = self.replicas[to.position()].handle(from, message).await;
                outgoing.extend(answers.into_iter().map(|(next, message)| (to, next, message)));
            }
        }

        fn vouched(&self) -> Vec<u64> {
            self.replicas.iter().map(|sync| sync.checkpoints.vouched()).collect()
        }
    }

    #[tokio::test]
    async fn requests_are_needed_until_a_correct_replica_holds_their_checkpoint() {
        let mut cluster = Cluster::new(&["tea", "coffee", "tea"], 4);
        assert_eq!(cluster.vouched(), [0; 4]);
        cluster.run_round(&[0; 4], |_, _| {}).await;
        cluster.run_round(&[0; 4], |_, _| {}).await;
        assert_eq!(cluster.vouched(), [9, 0, 9, 0], "one state is unique, and one is missing");
    }

    #[tokio::test]
    async fn no_checkpoint_is_overdue_before_the_states_of_a_quorum_were_compared() {
        let mut cluster = Cluster::new(&["tea", "coffee", "milk"], 4);
        for expected in [None, None, Some(5)] {
            for sync in &cluster.replicas {
                assert_eq!(sync.checkpoints.overdue_since(5, 36), expected);
                assert_eq!(sync.checkpoints.overdue_since(5, 35), None, "it is not late yet");
            }
            // The first round announces the states, and the second compares them.
            cluster.run_round(&[0; 4], |_, _| {}).await;
        }
        assert_eq!(cluster.vouched(), [0; 4], "all states differ");
    }

    #[tokio::test]
    async fn a_replica_without_its_disk_fetches_a_checkpoint_despite_a_byzantine_peer() {
        let mut cluster = Cluster::new(&["tea", "tea", "tea"], 4);
        let pruned = [9, 9, 9, 9];
        let forge = |from: u16, message: &mut StateMessage| match message {
            StateMessage::Part { bytes, .. } if from == 0 => bytes[30] ^= 1,
            _ => {}
        };
        for _ in 0..3 {
            cluster.run_round(&pruned, forge).await;
        }
        let versions = &cluster.replicas[3].checkpoints.versions;
        let state = versions.states();
        assert_eq!(state, cluster.replicas[1].checkpoints.versions.states());
        let kept = cluster.folders[3].path().join("versions/kept-9/work/shop.db");
        assert_eq!(std::fs::read_to_string(kept).unwrap(), "tea");
    }

    #[test]
    fn other_frames_are_left_alone_and_malformed_ones_are_dropped() {
        let cluster = Cluster::new(&[], 1);
        let checkpoints = &cluster.replicas[0].checkpoints;
        assert!(!checkpoints.receive(ReplicaId(1), b"quorate-share/1 ?"));
        assert!(checkpoints.receive(ReplicaId(1), b"quorate-state/1 ?"));
        let state = PackedState { next: Index(9), digest: sha256(b""), bytes: 7 };
        for message in [StateMessage::Holds(vec![state]), StateMessage::Ask { state, from: 3 }] {
            assert!(checkpoints.receive(ReplicaId(1), &frame(&message)));
        }
    }
}
