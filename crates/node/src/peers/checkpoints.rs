//! Drives the comparison of a program's checkpoints ([`quorate_replica::checkpoints`]) with links
//! and files ([`quorate_host::program::states`]).

use crate::{link::Links, status::NodeStatus};
use quorate_config::Config;
use quorate_host::{Compared, DEPLOY_MISSING, InstanceState};
use quorate_ledger::{FileDisk, LogReader};
use quorate_replica::checkpoints::{
    CheckpointSync, FetchEffect, InstanceProgress, MissingVersion, PART_BYTES, PERIOD_MS,
    PackedState, StateMessage, StoredStates, SyncEffect, SyncInput, Vouched,
    signatures::SignatureCollector,
};
use quorate_store::states::{KeptStates, LastSwitch};
use quorate_system::locked;
use quorate_types::{Committee, Index, ReplicaId};
use quorate_version::FilesError;
use std::{
    fmt::Display,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    task::{JoinHandle, spawn_blocking},
    time::{MissedTickBehavior, interval, timeout},
};
use tracing::{info, warn};

/// How many frames may wait. Further ones are dropped, and their senders repeat them.
const WAITING_MAX: usize = 64;

/// How long a period waits for a state's hash. A larger state is announced in a later period.
const HASH_WAIT: Duration = Duration::from_millis(250);

/// Tracks which checkpoint a correct replica is known to hold.
pub(crate) struct Checkpoints {
    states: KeptStates,
    me: ReplicaId,
    committee: Committee,
    configured_interval: Option<u64>,
    has_layer2: bool,
    vouched: Mutex<Vouched>,
    messages: Sender<SyncInput>,
    waiting: Mutex<Option<Receiver<SyncInput>>>,
}

impl Checkpoints {
    /// Returns `None` unless the replica runs a program. One that has lost its disk may need a
    /// state before it knows that the program has checkpoints.
    pub(crate) fn open(config: &Config) -> Option<Arc<Self>> {
        let (plan, has_layer2) = (config.program()?, !config.layer2().is_empty());
        let states = plan.store().states();
        Some(Self::new(
            states,
            config.me(),
            config.committee(),
            plan.checkpoint_entries,
            has_layer2,
        ))
    }

    /// Erases the states before an entry, as far as a vouched one replaces them.
    pub(crate) fn erase_before(&self, entry: u64) -> Result<(), FilesError> {
        self.states.erase_before(Index(entry.min(self.vouched())))
    }

    fn new(
        states: KeptStates,
        me: ReplicaId,
        committee: Committee,
        configured_interval: Option<u64>,
        has_layer2: bool,
    ) -> Arc<Self> {
        let (messages, waiting) = channel(WAITING_MAX);
        let waiting = Mutex::new(Some(waiting));
        Arc::new(Self {
            me,
            states,
            committee,
            configured_interval,
            has_layer2,
            vouched: Mutex::default(),
            messages,
            waiting,
        })
    }

    /// As [`KeptStates::stated_interval`].
    pub(crate) fn interval(&self) -> Option<u64> {
        self.states.stated_interval(self.configured_interval)
    }

    /// Whether the running version is known to have no interval.
    pub(crate) fn are_off(&self) -> bool {
        self.interval().unwrap_or(0) == 0 && !self.states.lacks_running_version()
    }

    /// Returns the entry before which no request is needed any more. That needs an interval.
    pub(crate) fn vouched(&self) -> u64 {
        if self.interval().is_some() { locked(&self.vouched).next.0 } else { 0 }
    }

    /// Returns the entry from which requests are needed, if a log of this size should have a later
    /// checkpoint. A checkpoint was vouched for at `pruned`, possibly before the last restart.
    pub(crate) fn overdue_since(&self, pruned: u64, size: u64) -> Option<u64> {
        // Layer 2 counts requests instead of entries, and votes may come late or be held back.
        let needs_votes =
            |last: LastSwitch| self.states.versions().needs_checkpoint_votes(&last.running);
        let is_regular = !self.has_layer2 && !self.states.last_switch().is_some_and(needs_votes);
        let spacing = if is_regular { self.interval()? } else { 0 };
        let since = locked(&self.vouched).overdue_since(spacing, pruned, size)?;
        // The newest state may not have been compared yet.
        let later = || self.states.offered().iter().filter(|it| it.next.0 > since).count();
        (spacing > 0 || later() > 1).then_some(since)
    }

    /// Handles a frame about checkpoints. Returns `false` for any other frame.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        let Some(decoded) = StateMessage::from_frame(frame) else { return false };
        match decoded {
            // The sender repeats a message that is dropped.
            Ok(message) => _ = self.messages.try_send(SyncInput::Message(from, message)),
            Err(error) => warn!(%from, %error, code = "state-malformed", "a frame is malformed"),
        }
        true
    }

    /// Keeps a state that a sequencer is fetching.
    pub(crate) fn keep_for(&self, sequencer: u8, state: PackedState) {
        // The sequencer asks again in the next period.
        let _ = self.messages.try_send(SyncInput::SequencerAsked(sequencer, state));
    }

    fn progress(&self, status: &NodeStatus, log_end: Index) -> Option<InstanceProgress> {
        let instance = status.instance()?;
        let executed = match instance.state() {
            InstanceState::InStep { next } | InstanceState::Restoring { next } => Some(next),
            InstanceState::Stopped | InstanceState::Fenced => None,
        };
        let decided = status.latest().replica.and_then(|replica| replica.deployments.version);
        let missing = if instance.problem().is_none_or(|problem| problem.code != DEPLOY_MISSING) {
            None
        } else if decided == instance.version() || decided.is_none() && self.states.has_kept_state()
        {
            Some(MissingVersion::Running)
        } else {
            Some(MissingVersion::Replaced)
        };
        Some(InstanceProgress {
            next: executed.max(self.states.kept_entry()).unwrap_or_default(),
            log_end,
            interval: self.interval().filter(|entries| *entries > 0 && !self.has_layer2),
            missing,
            blocked_at: instance.blocked_at(),
            follows_quorum_from: self.states.follows_quorum_from(),
        })
    }

    /// Compares states with the peers until the process ends.
    pub(crate) async fn run(
        self: Arc<Self>,
        links: Links,
        log: LogReader<FileDisk>,
        status: Arc<NodeStatus>,
        signatures: SignatureCollector,
    ) {
        let waiting = locked(&self.waiting).take();
        let Some(mut waiting) = waiting else { return };
        let mut sync = SyncDriver::new(self, signatures);
        let mut period = interval(Duration::from_millis(PERIOD_MS));
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let outgoing = tokio::select! {
                _ = period.tick() => {
                    let members = links.states().filter(|link| link.up).map(|link| link.peer);
                    let learners = links.linked_learners().into_iter().map(|it| it.id);
                    let up = members.chain(learners).collect();
                    let instance = sync.checkpoints.progress(&status, Index(log.size()));
                    sync.tick(up, log.pruned_below(), instance.unwrap_or_default()).await
                }
                Some(input) = waiting.recv() => sync.handle(input).await,
            };
            if let Some(instance) = status.instance() {
                instance.checkpoints.publish(sync.compared());
            }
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
    signatures: SignatureCollector,
    /// The states whose signatures were stored in this epoch.
    signed: Vec<PackedState>,
    hashing: Option<JoinHandle<()>>,
    newest: Option<PackedState>,
    adopted: Index,
    started_at: Instant,
}

type Outgoing = Vec<(ReplicaId, StateMessage)>;

impl SyncDriver {
    fn new(checkpoints: Arc<Checkpoints>, signatures: SignatureCollector) -> Self {
        let sync = CheckpointSync::new(checkpoints.me, checkpoints.committee);
        Self {
            checkpoints,
            sync,
            signatures,
            signed: Vec::new(),
            hashing: None,
            newest: None,
            adopted: Index(0),
            started_at: Instant::now(),
        }
    }

    /// Packs the newest state, and begins a period.
    async fn tick(
        &mut self,
        up: Vec<ReplicaId>,
        pruned: u64,
        instance: InstanceProgress,
    ) -> Outgoing {
        let announces =
            self.checkpoints.states.announces_states(self.checkpoints.configured_interval);
        if announces {
            self.hash_newest().await;
        }
        let (store, pruned_below) = (&self.checkpoints.states, Index(pruned));
        let own = StoredStates { all: store.offered(), vouched: store.vouched(), pruned_below };
        // Signatures come first, so that a state is signed before it replaces an older one.
        let mut outgoing = self.signatures.tick(&own.all, &up);
        self.store_signatures(&own.all).await;
        self.newest = own.all.last().copied();
        outgoing.extend(self.handle(SyncInput::Tick { own, up, instance }).await);
        if !self.sync.is_fetching() {
            self.in_background(KeptStates::discard_fetched).await;
        }
        // Peers may not understand announcements, but one that has sent any can be asked.
        outgoing.retain(|(_, message)| announces || matches!(message, StateMessage::Ask { .. }));
        outgoing
    }

    /// Begins to hash the newest state, unless one is being hashed. Peers are served meanwhile.
    async fn hash_newest(&mut self) {
        if self.hashing.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let states = self.checkpoints.states.clone();
        let task = self.hashing.insert(spawn_blocking(move || {
            if let Err(error) = states.pack_newest() {
                warn!(%error, code = error.code(), "the newest checkpoint was not hashed");
            }
        }));
        let _ = timeout(HASH_WAIT, task).await;
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn compared(&self) -> Compared {
        Compared {
            newest: self.newest,
            pauses_replay: self.sync.pauses_replay(self.now()),
            adopted: self.adopted,
            vouched: self.sync.vouched(),
            dissent: self.sync.dissent().cloned(),
        }
    }

    async fn store_signatures(&mut self, own: &[PackedState]) {
        for state in own.iter().copied() {
            if !self.signed.contains(&state)
                && let Some(signatures) = self.signatures.collect(&state)
            {
                let stored =
                    self.in_background(move |store| store.put_signatures(&state, &signatures));
                if stored.await.is_some() {
                    self.signed.retain(|signed| own.contains(signed));
                    self.signed.push(state);
                }
            }
        }
    }

    async fn handle(&mut self, input: SyncInput) -> Outgoing {
        if let SyncInput::Message(peer, StateMessage::Signed(signed)) = &input {
            self.signatures.on_signed(*peer, signed);
        }
        let (mut next, mut outgoing) = (Some(input), Vec::new());
        while let Some(input) = next.take() {
            let mut effects = Vec::new();
            self.sync.handle(self.now(), input, &mut effects);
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
    async fn apply(&mut self, effect: SyncEffect, outgoing: &mut Outgoing) -> Option<bool> {
        match effect {
            SyncEffect::Send(to, message) => outgoing.push((to, message)),
            SyncEffect::SendPart { to, state, from } => {
                let part = self.in_background(move |it| it.read_part(&state, from, PART_BYTES));
                let bytes = part.await?;
                outgoing.push((to, StateMessage::Part { state, from, bytes }));
            }
            SyncEffect::NoteVouched(state) => {
                self.in_background(move |store| store.note_vouched(&state)).await?
            }
            SyncEffect::Remove(state) => {
                self.in_background(move |store| store.remove_state(&state)).await?
            }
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

    async fn adopt(&mut self, state: PackedState, sender: Option<ReplicaId>) -> bool {
        let adopt = if self.sync.overrules(&state) {
            KeptStates::replace_with_fetched
        } else {
            KeptStates::adopt_fetched
        };
        let is_adopted = self.in_background(move |states| adopt(states, &state)).await;
        match is_adopted {
            Some(true) => {
                info!(next = state.next.0, "fetched the instance's state");
                self.adopted = state.next;
            }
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
        work: impl FnOnce(&KeptStates) -> Result<T, E> + Send + 'static,
    ) -> Option<T> {
        let states = self.checkpoints.states.clone();
        // The previous epoch's last operation may still be running.
        static FILES: Mutex<()> = Mutex::new(());
        let result = spawn_blocking(move || {
            let _alone = locked(&FILES);
            work(&states)
        })
        .await
        .ok()?;
        // Another state may have replaced this one meanwhile.
        result.inspect_err(|error| info!(%error, "an instance's state is unavailable")).ok()
    }
}

#[cfg(test)]
mod tests;
