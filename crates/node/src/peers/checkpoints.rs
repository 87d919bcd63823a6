//! Drives the comparison of a program's checkpoints ([`quorate_replica::checkpoints`]) with links
//! and files ([`quorate_host::program::states`]).

use crate::{link::Links, status::NodeStatus};
use quorate_config::Config;
use quorate_host::{InstanceMetrics, ResetMethod, program::versions::ProgramVersions};
use quorate_ledger::{FileDisk, LogReader};
use quorate_replica::checkpoints::{
    CheckpointSync, FetchEffect, PART_BYTES, PERIOD_MS, PackedState, StateMessage, SyncEffect,
    SyncInput, Vouched,
};
use quorate_system::locked;
use quorate_types::{Committee, Index, ReplicaId};
use std::{
    fmt::Display,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    task::spawn_blocking,
    time::{MissedTickBehavior, interval},
};
use tracing::{info, warn};

/// How many frames may wait. Further ones are dropped, and their senders repeat them.
const WAITING_MAX: usize = 16;

/// Tracks which checkpoint a correct replica is known to hold.
pub(crate) struct Checkpoints {
    versions: ProgramVersions,
    me: ReplicaId,
    committee: Committee,
    /// The number of entries between two checkpoints, or 0 with layer 2, which counts requests.
    spacing: u64,
    vouched: Mutex<Vouched>,
    messages: Sender<(ReplicaId, StateMessage)>,
    waiting: Mutex<Option<Receiver<(ReplicaId, StateMessage)>>>,
}

impl Checkpoints {
    /// Returns `None` unless the replica runs a program with checkpoints.
    pub(crate) fn open(config: &Config) -> Option<Arc<Self>> {
        let Some(ResetMethod::Program(plan)) = &config.instance()?.reset else { return None };
        let versions = ProgramVersions::beside(&plan.home);
        let spacing =
            plan.checkpoint_entries.map(|it| if config.layer2().is_empty() { it } else { 0 })?;
        Some(Self::new(versions, config.me(), config.committee(), spacing))
    }

    fn new(
        versions: ProgramVersions,
        me: ReplicaId,
        committee: Committee,
        spacing: u64,
    ) -> Arc<Self> {
        let (messages, waiting) = channel(WAITING_MAX);
        let waiting = Mutex::new(Some(waiting));
        Arc::new(Self {
            me,
            versions,
            committee,
            spacing,
            vouched: Mutex::default(),
            messages,
            waiting,
        })
    }

    /// Returns the entry before which no request is needed any more.
    pub(crate) fn vouched(&self) -> u64 {
        locked(&self.vouched).next.0
    }

    /// Returns the entry from which requests are needed, if a log of this size should have a later
    /// checkpoint. A checkpoint was vouched for at `pruned`, possibly before the last restart.
    pub(crate) fn overdue_since(&self, pruned: u64, size: u64) -> Option<u64> {
        let since = locked(&self.vouched).overdue_since(self.spacing, pruned, size)?;
        // The newest state may not have been compared yet.
        let later = || self.versions.states().iter().filter(|it| it.next.0 > since).count();
        (self.spacing > 0 || later() > 1).then_some(since)
    }

    /// Handles a frame about checkpoints. Returns `false` for any other frame.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        let Some(decoded) = StateMessage::from_frame(frame) else { return false };
        match decoded {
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
        let mut sync = SyncDriver::new(self);
        let mut period = interval(Duration::from_millis(PERIOD_MS));
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let outgoing = tokio::select! {
                _ = period.tick() => {
                    let members = links.states().filter(|link| link.up).map(|link| link.peer);
                    let learners = links.linked_learners().into_iter().map(|it| it.id);
                    let up = members.chain(learners).collect();
                    let blocked = status.instance().and_then(InstanceMetrics::blocked_at);
                    let needed = blocked.map_or(0, |entry| entry.next().0);
                    sync.tick(up, needed.max(log.pruned_below())).await
                }
                Some((from, message)) = waiting.recv() => {
                    sync.handle(SyncInput::Message(from, message)).await
                }
            };
            for (to, message) in outgoing {
                links.send(to, message.frame());
            }
        }
    }
}

/// Performs the effects of a [`CheckpointSync`].
struct SyncDriver {
    checkpoints: Arc<Checkpoints>,
    sync: CheckpointSync,
    started_at: Instant,
}

type Outgoing = Vec<(ReplicaId, StateMessage)>;

impl SyncDriver {
    fn new(checkpoints: Arc<Checkpoints>) -> Self {
        let sync = CheckpointSync::new(checkpoints.me, checkpoints.committee);
        Self { checkpoints, sync, started_at: Instant::now() }
    }

    /// Packs the newest state, and begins a period. `needed` is as in [`SyncInput::Tick`].
    async fn tick(&mut self, up: Vec<ReplicaId>, needed: u64) -> Outgoing {
        let own = self.in_background(|versions| versions.pack_newest().map(|()| versions.states()));
        let own = own.await.unwrap_or_default();
        self.handle(SyncInput::Tick { own, up, needed: Index(needed) }).await
    }

    async fn handle(&mut self, input: SyncInput) -> Outgoing {
        let (mut next, mut outgoing) = (Some(input), Vec::new());
        while let Some(input) = next.take() {
            let now = u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
            let mut effects = Vec::new();
            self.sync.handle(now, input, &mut effects);
            *locked(&self.checkpoints.vouched) = self.sync.vouched();
            for effect in effects {
                if let Some(is_adopted) = self.apply(effect, &mut outgoing).await {
                    // The remaining effects belong to the fetch that has ended.
                    next = Some(SyncInput::Finished { is_adopted });
                    break;
                }
            }
        }
        outgoing
    }

    /// Performs an effect. If it ends the fetch, returns whether the state was adopted.
    async fn apply(&self, effect: SyncEffect, outgoing: &mut Outgoing) -> Option<bool> {
        match effect {
            SyncEffect::Send(to, message) => outgoing.push((to, message)),
            SyncEffect::SendPart { to, state, from } => {
                let part = self.in_background(move |it| it.read_part(&state, from, PART_BYTES));
                let bytes = part.await?;
                outgoing.push((to, StateMessage::Part { state, from, bytes }));
            }
            SyncEffect::Prune(next) => self.in_background(move |it| it.prune_states(next)).await?,
            SyncEffect::Fetch(FetchEffect::Began(state)) => {
                info!(next = state.next.0, bytes = state.bytes, "fetching the instance's state");
            }
            SyncEffect::Fetch(FetchEffect::Ask { to, state, from }) => {
                outgoing.push((to, StateMessage::Ask { state, from }));
            }
            SyncEffect::Fetch(FetchEffect::Write { from, bytes }) => {
                let written = self.in_background(move |it| it.write_fetched_part(from, &bytes));
                return written.await.is_none().then_some(false);
            }
            SyncEffect::Fetch(FetchEffect::Adopt { state, sender }) => {
                return Some(self.adopt(state, sender).await);
            }
        }
        None
    }

    async fn adopt(&self, state: PackedState, sender: Option<ReplicaId>) -> bool {
        let is_adopted = self.in_background(move |versions| versions.adopt_fetched(&state)).await;
        match is_adopted {
            Some(true) => info!(next = state.next.0, "fetched the instance's state"),
            Some(false) => warn!(
                from = sender.map(tracing::field::display),
                code = "state-forged",
                "a replica sent a different state than it announced"
            ),
            None => {}
        }
        is_adopted == Some(true)
    }

    /// Runs file operations outside the task that handles frames.
    async fn in_background<T: Send + 'static, E: Display + Send + 'static>(
        &self,
        work: impl FnOnce(&ProgramVersions) -> Result<T, E> + Send + 'static,
    ) -> Option<T> {
        let versions = self.checkpoints.versions.clone();
        // The previous epoch's last operation may still be running.
        static FILES: Mutex<()> = Mutex::new(());
        let result = spawn_blocking(move || {
            let _alone = locked(&FILES);
            work(&versions)
        })
        .await
        .ok()?;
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
        replicas: Vec<SyncDriver>,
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
                SyncDriver::new(Checkpoints::new(
                    versions,
                    ReplicaId(i.try_into().unwrap()),
                    committee,
                    10,
                ))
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
                let answers =
                    self.replicas[to.position()].handle(SyncInput::Message(from, message)).await;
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
            assert!(checkpoints.receive(ReplicaId(1), &message.frame()));
        }
    }
}
