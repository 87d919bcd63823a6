//! Four replicas that compare their states.

use super::*;

struct Member {
    sync: CheckpointSync,
    disk: StoredStates,
    is_silent: bool,
    /// Otherwise the instance is in step.
    behind: Option<InstanceProgress>,
}

struct Cluster {
    members: Vec<Member>,
    now: u64,
    /// The parts on their way. One arrives in each period.
    parts: Vec<(ReplicaId, SyncInput)>,
    fetches: usize,
    adopted: usize,
}

fn started(id: u16) -> CheckpointSync {
    CheckpointSync::new(ReplicaId(id), Committee::new(4, FaultModel::Bft).unwrap())
}

fn state(next: u64, files: u8) -> PackedState {
    PackedState { next: Index(next), digest: Digest([files; 32]), bytes: 12 * PART_BYTES }
}

fn at(next: u64) -> InstanceProgress {
    InstanceProgress {
        next: Index(next),
        log_end: Index(1_000),
        interval: Some(10),
        ..InstanceProgress::default()
    }
}

impl Cluster {
    fn with_newcomer(instance: InstanceProgress) -> Self {
        let mut cluster = Self::new();
        cluster.members[3].behind = Some(instance);
        cluster.checkpoint(50, b"aaa");
        cluster
    }

    fn is_paused(&self) -> bool {
        self.members[3].sync.pauses_replay(self.now)
    }

    fn new() -> Self {
        let member = |id| Member {
            sync: started(id),
            disk: StoredStates::default(),
            is_silent: false,
            behind: None,
        };
        Self {
            members: (0..4).map(member).collect(),
            now: 0,
            parts: Vec::new(),
            fetches: 0,
            adopted: 0,
        }
    }

    /// Equal bytes in `files` stand for equal states.
    fn checkpoint(&mut self, next: u64, files: &[u8]) {
        for (member, files) in self.members.iter_mut().zip(files) {
            member.disk.all.push(state(next, *files));
        }
        (0..3).for_each(|_| self.period());
    }

    fn period(&mut self) {
        self.now += PERIOD_MS;
        if !self.parts.is_empty() {
            let (to, part) = self.parts.remove(0);
            self.handle(to, part);
        }
        for id in (0..4).map(ReplicaId) {
            let own = self.members[id.position()].disk.clone();
            let up = (0..4).map(ReplicaId).filter(|peer| *peer != id).collect();
            let instance = self.members[id.position()].behind.unwrap_or(at(1_000));
            self.handle(id, SyncInput::Tick { own, up, instance });
        }
    }

    fn handle(&mut self, id: ReplicaId, input: SyncInput) {
        let mut effects = Vec::new();
        self.members[id.position()].sync.handle(self.now, input, &mut effects);
        for effect in effects {
            let Member { sync, disk, is_silent, .. } = &mut self.members[id.position()];
            match effect {
                SyncEffect::Send(to, message) if !*is_silent => {
                    self.handle(to, SyncInput::Message(id, message))
                }
                SyncEffect::NoteVouched(state) => disk.vouched = Some(state),
                SyncEffect::Remove(state) => disk.all.retain(|other| *other != state),
                SyncEffect::SendPart { to, state, from }
                    if !*is_silent && disk.all.contains(&state) =>
                {
                    let bytes = vec![0; usize::try_from(PART_BYTES).unwrap()];
                    self.parts.push((
                        to,
                        SyncInput::Message(id, StateMessage::Part { state, from, bytes }),
                    ));
                }
                SyncEffect::Fetch(FetchEffect::Ask { to, state, from }) => {
                    self.handle(to, SyncInput::Message(id, StateMessage::Ask { state, from }))
                }
                SyncEffect::Fetch(FetchEffect::Began(_)) => self.fetches += 1,
                SyncEffect::Fetch(FetchEffect::Adopt { state, .. }) => {
                    disk.all.retain(|own| !sync.overrules(&state) || own.next < state.next);
                    disk.all.push(state);
                    self.adopted += 1;
                    self.handle(id, SyncInput::Finished { is_adopted: true });
                }
                _ => {}
            }
        }
    }

    fn warned(&self) -> Vec<usize> {
        (0..4).filter(|id| self.members[*id].sync.dissent().is_some()).collect()
    }
}

#[test]
fn a_replica_holds_at_most_three_states_and_always_the_one_that_pruning_relied_on() {
    for is_older_folder in [false, true] {
        let mut cluster = Cluster::new();
        for next in 1..=15 {
            let differs = (3..13).contains(&next);
            cluster.checkpoint(next, if differs { b"abcd" } else { b"aaaa" });
            for (id, Member { sync, disk, .. }) in (0..).zip(&mut cluster.members) {
                disk.pruned_below = disk.pruned_below.max(sync.vouched().next);
                let relied_on = state(if differs { 2 } else { next }, b'a');
                assert_eq!(disk.pruned_below, relied_on.next);
                assert!(disk.all.len() <= 3 && disk.all.contains(&relied_on), "{disk:?}");
                *sync = started(id);
                if is_older_folder {
                    disk.vouched = None;
                }
            }
        }
    }
}

#[test]
fn a_replica_warns_while_a_correct_peer_has_other_files() {
    for (files, warned) in [(b"aaab", &[3][..]), (b"aabb", &[0, 1, 2, 3]), (b"abcd", &[0, 1, 2, 3])]
    {
        let mut cluster = Cluster::new();
        cluster.checkpoint(1, files);
        assert_eq!(cluster.warned(), warned);
        cluster.checkpoint(2, b"aa");
        assert_eq!(cluster.warned(), warned, "the others may still differ");
        cluster.checkpoint(3, b"aaaa");
        assert!(cluster.warned().is_empty());
    }
}

#[test]
fn only_a_quorum_of_others_replaces_a_state_and_only_where_the_edition_allows_it() {
    for (files, from, expected) in
        [(b"aaab", 10, b'a'), (b"aaab", 11, b'b'), (b"aacb", 10, b'b'), (b"aabb", 10, b'b')]
    {
        let mut cluster = Cluster::new();
        for member in &mut cluster.members {
            member.behind =
                Some(InstanceProgress { follows_quorum_from: Some(Index(from)), ..at(1_000) });
        }
        cluster.checkpoint(10, files);
        (0..15).for_each(|_| cluster.period());
        assert_eq!(cluster.members[3].disk.all, [state(10, expected)]);
        assert_eq!(
            (cluster.fetches, cluster.warned().is_empty()),
            (usize::from(expected == b'a'), expected == b'a')
        );
    }
}

#[test]
fn a_replacement_outlasts_checkpoints_but_not_one_at_which_the_files_agree_again() {
    for (later, newest) in [(b"aaab", 10), (b"aaaa", 40)] {
        let mut cluster = Cluster::new();
        cluster.members[3].behind =
            Some(InstanceProgress { follows_quorum_from: Some(Index(0)), ..at(1_000) });
        cluster.checkpoint(10, b"aaab");
        [20, 30, 40].into_iter().for_each(|next| cluster.checkpoint(next, later));
        (0..4).for_each(|_| cluster.period());
        assert_eq!(cluster.adopted, usize::from(newest == 10));
        assert_eq!(
            (cluster.fetches, cluster.members[3].disk.all.iter().max()),
            (1, Some(&state(newest, b'a')))
        );
    }
}

#[test]
fn a_silent_peer_does_not_suppress_the_warning() {
    let mut cluster = Cluster::new();
    cluster.members[3].is_silent = true;
    cluster.checkpoint(7, b"abcd");
    let expected = Dissent { next: Index(7), peers: vec![ReplicaId(1), ReplicaId(2)] };
    assert_eq!(cluster.members[0].sync.dissent(), Some(&expected));
}

#[test]
fn a_fetch_outlasts_five_checkpoints_although_its_source_fails_and_asks_for_other_states() {
    let mut cluster = Cluster::with_newcomer(at(1));
    for next in (60..=150).step_by(10) {
        cluster.members[0].is_silent = next >= 80;
        for holder in [1, 2] {
            let ask = StateMessage::Ask { state: state(60, b'a'), from: 12 * PART_BYTES };
            cluster.handle(ReplicaId(holder), SyncInput::Message(ReplicaId(0), ask));
        }
        assert_eq!(cluster.is_paused(), cluster.members[3].disk.all.is_empty());
        cluster.checkpoint(next, b"aaa");
        assert!(cluster.members[1].disk.all.len() <= 5);
    }
    assert_eq!((cluster.fetches, &cluster.members[3].disk.all[..]), (1, &[state(50, b'a')][..]));
}

#[test]
fn a_holder_keeps_few_states_for_others_and_only_for_a_minute() {
    let mut cluster = Cluster::new();
    for next in 1..=6 {
        let state = state(next, b'a');
        let ask = StateMessage::Ask { state, from: state.bytes };
        let learner = ReplicaId(3 + u16::try_from(next).unwrap());
        let input = if next == 1 || next == 4 {
            SyncInput::SequencerAsked(0, state)
        } else {
            SyncInput::Message(learner, ask)
        };
        cluster.handle(ReplicaId(0), input);
        cluster.checkpoint(next, b"aaaa");
    }
    assert_eq!(
        cluster.members[0].disk.all,
        [2, 3, 5, 6].map(|next| state(next, b'a')),
        "learners come first"
    );
    (0..30).for_each(|_| cluster.period());
    assert_eq!(cluster.members[0].disk.all.len(), 2);
}

#[test]
fn an_instance_fetches_a_state_only_if_that_saves_a_long_replay_or_an_old_version() {
    let lacking = |next, missing| InstanceProgress { missing: Some(missing), ..at(next) };
    for (instance, fetches, is_paused) in [
        (at(40), 0, false),
        (at(39), 1, true),
        (lacking(45, MissingVersion::Replaced), 1, true),
        (lacking(1, MissingVersion::Running), 0, false),
        (InstanceProgress { log_end: Index(5), ..at(1) }, 0, true),
    ] {
        let cluster = Cluster::with_newcomer(instance);
        assert_eq!((cluster.fetches, cluster.is_paused()), (fetches, is_paused), "{instance:?}");
    }
}

#[test]
fn a_replay_goes_on_if_no_holder_answers() {
    let mut cluster = Cluster::with_newcomer(at(1));
    cluster.members.iter_mut().for_each(|member| member.is_silent = true);
    (0..=STALL_MS / PERIOD_MS).for_each(|_| cluster.period());
    assert!(!cluster.is_paused());
}

#[test]
fn more_parts_are_in_flight_while_answers_are_quick() {
    let mut window = window::Window::new(4);
    let mut now = 0;
    let asked = (0..).zip([9, 9, 9, 9, 600, 600, 600, 600]).map(|(part, delay)| {
        let count = std::iter::from_fn(|| window.next(now, part * PART_BYTES, u64::MAX)).count();
        now += delay;
        window.on_part(now);
        count
    });
    assert_eq!(Vec::from_iter(asked), [1, 2, 2, 2, 1, 0, 0, 0]);
}
