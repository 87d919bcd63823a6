//! Checkpoints of a service whose program the replicas run: what takes the place of old requests.
//!
//! At the same entries of the log, all instances are started anew with the files that they wrote
//! ([`quorate_host::program::states`]). Here replicas tell each other the hashes of what they hold
//! there. A state that f + 1 of them name is one that a correct replica holds, so the requests
//! before it may be pruned. A replica fetches the state from one of those who hold it if its
//! instance cannot get there by the log: it lacks such requests, after a lost disk or a long
//! absence, or its replay of them differs.
//!
//! Frames of a kind of their own carry this between nodes; the replicas' protocol knows nothing of
//! it. Replicas without the setting do not link with those who have it.

use crate::{link::Links, status::NodeStatus};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_config::Config;
use quorate_host::{
    InstanceFigures, Reset,
    program::{states::State, versions::Versions},
};
use quorate_ledger::{FileDisk, LogReader};
use quorate_types::{Index, ReplicaId, Wire};
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    task::spawn_blocking,
    time::{MissedTickBehavior, interval},
};
use tracing::{info, warn};

/// The first bytes of such a frame, which begins no message of a replica.
const MARK: &[u8] = b"quorate-state/1 ";

/// How often replicas say what they hold.
const PERIOD: Duration = Duration::from_secs(2);

/// How much of a state goes in one frame.
const PART_BYTES: u64 = 1 << 20;

/// The most states that one replica names: the newest, and those that are still needed.
const NAMED_MAX: usize = 8;

/// How many frames wait here; who asks more gets no answer, and asks again.
const WAITING_MAX: usize = 16;

/// How long a part is waited for, in periods, before another replica is asked.
const PATIENCE: u32 = 3;

#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
enum Word {
    /// What the sender holds.
    Holds(Vec<State>),
    /// Send a part of this state.
    Ask { state: State, from: u64 },
    /// A part of a state.
    Part { state: State, from: u64, bytes: Vec<u8> },
}

/// See the module.
pub(crate) struct Checkpoints {
    versions: Versions,
    /// How many replicas include a correct one.
    one_correct: usize,
    /// After how many entries there is one.
    every: u64,
    vouched: AtomicU64,
    words: Sender<(ReplicaId, Word)>,
    waiting: Mutex<Option<Receiver<(ReplicaId, Word)>>>,
}

/// A state that is being fetched.
#[derive(Debug)]
struct Fetch {
    state: State,
    source: ReplicaId,
    /// How much of it is here.
    here: u64,
    /// Since how many periods nothing came.
    silent: u32,
}

impl Checkpoints {
    /// Those of a replica's program; `None` where it has none.
    pub(crate) fn open(config: &Config) -> Option<Arc<Self>> {
        let Some(Reset::Program(plan)) = &config.instance()?.reset else { return None };
        let every = plan.checkpoint_entries?;
        Some(Self::new(Versions::beside(&plan.home), config.committee().one_correct(), every))
    }

    fn new(versions: Versions, one_correct: usize, every: u64) -> Arc<Self> {
        let (words, waiting) = channel(WAITING_MAX);
        let waiting = Mutex::new(Some(waiting));
        Arc::new(Self { versions, one_correct, every, vouched: AtomicU64::new(0), words, waiting })
    }

    /// Before which entry no request is needed any more.
    pub(crate) fn vouched(&self) -> u64 {
        self.vouched.load(Relaxed)
    }

    /// Whether replicas should hold a later state alike by now, after so many entries without one.
    pub(crate) fn is_overdue(&self, entries: u64) -> bool {
        entries > self.every.saturating_mul(3)
    }

    /// Takes a frame of this kind; `false` for any other.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        let Some(bytes) = frame.strip_prefix(MARK) else { return false };
        match Word::from_wire(bytes, frame.len()) {
            // Who is not heard says it again.
            Ok(word) => _ = self.words.try_send((from, word)),
            Err(error) => warn!(%from, %error, code = "state-malformed", "a frame is malformed"),
        }
        true
    }

    /// Compares states with the others, for as long as the process lives.
    pub(crate) async fn run(
        self: Arc<Self>,
        links: Links,
        log: LogReader<FileDisk>,
        status: Arc<NodeStatus>,
    ) {
        let waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(mut waiting) = waiting else { return };
        let mut talk = Talk::new(self);
        let mut period = interval(PERIOD);
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let said = tokio::select! {
                _ = period.tick() => {
                    let up = links.states().filter(|link| link.up).map(|link| link.peer).collect();
                    let blocked = status.instance().and_then(InstanceFigures::blocked_at);
                    let needed = blocked.map_or(0, |entry| entry.next().0);
                    talk.tick(up, needed.max(log.pruned())).await
                }
                Some((from, word)) = waiting.recv() => talk.hear(from, word).await,
            };
            for (to, word) in said {
                links.send(to, frame(&word));
            }
        }
    }
}

fn frame(word: &Word) -> Bytes {
    [MARK, &word.to_wire()].concat().into()
}

/// What is known of the others.
struct Talk {
    checkpoints: Arc<Checkpoints>,
    heard: BTreeMap<ReplicaId, Vec<State>>,
    fetch: Option<Fetch>,
    /// Who was asked last. The next time it is another one, if there is.
    asked: Option<ReplicaId>,
}

type Said = Vec<(ReplicaId, Word)>;

impl Talk {
    fn new(checkpoints: Arc<Checkpoints>) -> Self {
        Self { checkpoints, heard: BTreeMap::new(), fetch: None, asked: None }
    }

    /// Looks what changed; tells the replicas that are up what this one holds, and asks for what it
    /// lacks: a state that replaces the requests before entry `pruned`.
    async fn tick(&mut self, up: Vec<ReplicaId>, pruned: u64) -> Said {
        let own = self.in_background(|versions| {
            versions.pack_newest().map_err(io::Error::other)?;
            Ok(versions.states())
        });
        let own = own.await.unwrap_or_default();
        let vouched = own.iter().filter(|state| self.is_vouched(state, true)).map(|it| it.next);
        if let Some(vouched) = vouched.max() {
            self.checkpoints.vouched.fetch_max(vouched.0, Relaxed);
            let old =
                move |versions: &Versions| versions.keep_states(vouched).map_err(io::Error::other);
            self.in_background(old).await;
        }
        let newest = own.last().map_or(Index(1), |state| state.next);
        let mut said: Said = Vec::new();
        if newest.0 < pruned {
            said.extend(self.ask(&up, Index(pruned)));
        }
        let named: Vec<_> = own.into_iter().rev().take(NAMED_MAX).collect();
        said.extend(up.into_iter().map(|peer| (peer, Word::Holds(named.clone()))));
        said
    }

    /// Whether f + 1 replicas name a state, this one included if it holds it.
    fn is_vouched(&self, state: &State, own: bool) -> bool {
        let others = self.heard.values().filter(|held| held.contains(state)).count();
        others + usize::from(own) >= self.checkpoints.one_correct
    }

    /// Goes on fetching a state that replaces everything before an entry, or begins to.
    fn ask(&mut self, up: &[ReplicaId], pruned: Index) -> Option<(ReplicaId, Word)> {
        if let Some(fetch) = &mut self.fetch {
            fetch.silent += 1;
            if fetch.silent < PATIENCE && up.contains(&fetch.source) {
                return None;
            }
        }
        let before = self.fetch.take();
        let named = self.heard.values().flatten().filter(|state| state.next >= pruned);
        let state = *named.filter(|state| self.is_vouched(state, false)).max()?;
        let has = |peer: &&ReplicaId| self.heard.get(*peer).is_some_and(|it| it.contains(&state));
        let mut sources = up.iter().filter(has).copied();
        let first = sources.next()?;
        let source = [first].into_iter().chain(sources).find(|it| Some(*it) > self.asked);
        let source = source.unwrap_or(first);
        let here = before.filter(|fetch| fetch.state == state).map_or(0, |fetch| fetch.here);
        if here == 0 {
            info!(next = state.next.0, bytes = state.bytes, "the instance's state is fetched");
        }
        (self.fetch, self.asked) = (Some(Fetch { state, source, here, silent: 0 }), Some(source));
        Some((source, Word::Ask { state, from: here }))
    }

    async fn hear(&mut self, from: ReplicaId, word: Word) -> Said {
        match word {
            Word::Holds(mut states) => {
                states.truncate(NAMED_MAX);
                self.heard.insert(from, states);
                Vec::new()
            }
            Word::Ask { state, from: at } => {
                let part = move |versions: &Versions| versions.part(&state, at, PART_BYTES);
                let part = self.in_background(part).await;
                let part = part.map(|bytes| (from, Word::Part { state, from: at, bytes }));
                part.into_iter().collect()
            }
            Word::Part { state, from: at, bytes } => {
                let is_next = |it: &&mut Fetch| {
                    it.source == from && it.state == state && it.here == at && !bytes.is_empty()
                };
                let Some(fetch) = self.fetch.as_mut().filter(is_next) else { return Vec::new() };
                let length = bytes.len() as u64;
                (fetch.here, fetch.silent) = (at.saturating_add(length), 0);
                let here = fetch.here;
                let written = move |versions: &Versions| versions.fetched(at, &bytes);
                if self.in_background(written).await.is_none() {
                    self.fetch = None;
                    return Vec::new();
                }
                if here < state.bytes {
                    return vec![(from, Word::Ask { state, from: here })];
                }
                self.fetch = None;
                let adopt =
                    move |versions: &Versions| versions.adopt(&state).map_err(io::Error::other);
                match self.in_background(adopt).await {
                    Some(true) => info!(next = state.next.0, "the instance's state is here"),
                    Some(false) => warn!(
                        %from,
                        code = "state-forged",
                        "a replica sent another state than it named"
                    ),
                    None => {}
                }
                Vec::new()
            }
        }
    }

    /// Works with files elsewhere than where frames are heard.
    async fn in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Versions) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let versions = self.checkpoints.versions.clone();
        match spawn_blocking(move || work(&versions)).await {
            Ok(Ok(done)) => Some(done),
            // Another state may have taken the place of this one meanwhile.
            Ok(Err(error)) => {
                info!(%error, "a state of the instance is not there");
                None
            }
            Err(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proof::sha256;

    struct Scene {
        folders: Vec<tempfile::TempDir>,
        talks: Vec<Talk>,
    }

    impl Scene {
        /// Replicas of which the first ones hold a state, and the others nothing.
        fn new(texts: &[&str], n: usize) -> Self {
            let folders: Vec<_> = (0..n).map(|_| tempfile::tempdir().unwrap()).collect();
            let talks = folders.iter().enumerate().map(|(i, folder)| {
                let home = folder.path().join("program");
                let versions = match texts.get(i) {
                    Some(text) => Versions::kept_for_test(&home, 9, text),
                    None => Versions::beside(&home),
                };
                std::fs::create_dir_all(folder.path().join("versions")).unwrap();
                Talk::new(Checkpoints::new(versions, 2, 10))
            });
            Self { talks: talks.collect(), folders }
        }

        /// Lets all say what they have to, until nobody answers; `forge` may change what is said.
        async fn turn(&mut self, pruned: &[u64], forge: impl Fn(u16, &mut Word)) {
            let all: Vec<_> = (0..).map(ReplicaId).take(self.talks.len()).collect();
            let mut said = Vec::new();
            for (i, talk) in self.talks.iter_mut().enumerate() {
                let me = all[i];
                let up = all.iter().copied().filter(|it| *it != me).collect();
                let words = talk.tick(up, pruned[i]).await;
                said.extend(words.into_iter().map(|(to, word)| (me, to, word)));
            }
            while let Some((from, to, mut word)) = said.pop() {
                forge(from.0, &mut word);
                let answers = self.talks[to.position()].hear(from, word).await;
                said.extend(answers.into_iter().map(|(next, word)| (to, next, word)));
            }
        }

        fn vouched(&self) -> Vec<u64> {
            self.talks.iter().map(|talk| talk.checkpoints.vouched()).collect()
        }
    }

    #[tokio::test]
    async fn requests_are_needed_until_one_correct_replica_holds_what_they_led_to() {
        let mut scene = Scene::new(&["tea", "coffee", "tea"], 4);
        assert_eq!(scene.vouched(), [0; 4]);
        scene.turn(&[0; 4], |_, _| {}).await;
        scene.turn(&[0; 4], |_, _| {}).await;
        assert_eq!(scene.vouched(), [9, 0, 9, 0], "one stands alone, and one has none");
    }

    #[tokio::test]
    async fn a_replica_without_its_disk_fetches_what_the_others_hold_though_one_lies() {
        let mut scene = Scene::new(&["tea", "tea", "tea"], 4);
        let pruned = [9, 9, 9, 9];
        let forge = |from: u16, word: &mut Word| match word {
            Word::Part { bytes, .. } if from == 0 => bytes[30] ^= 1,
            _ => {}
        };
        for _ in 0..3 {
            scene.turn(&pruned, forge).await;
        }
        let versions = &scene.talks[3].checkpoints.versions;
        let state = versions.states();
        assert_eq!(state, scene.talks[1].checkpoints.versions.states());
        let kept = scene.folders[3].path().join("versions/kept-9/work/shop.db");
        assert_eq!(std::fs::read_to_string(kept).unwrap(), "tea");
    }

    #[test]
    fn other_frames_are_left_alone_and_malformed_ones_are_dropped() {
        let scene = Scene::new(&[], 1);
        let checkpoints = &scene.talks[0].checkpoints;
        assert!(!checkpoints.receive(ReplicaId(1), b"quorate-share/1 ?"));
        assert!(checkpoints.receive(ReplicaId(1), b"quorate-state/1 ?"));
        let state = State { next: Index(9), digest: sha256(b""), bytes: 7 };
        for word in [Word::Holds(vec![state]), Word::Ask { state, from: 3 }] {
            assert!(checkpoints.receive(ReplicaId(1), &frame(&word)));
        }
    }
}
