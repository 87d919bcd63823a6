//! Four replicas that compare their states.

use super::*;

struct Member {
    sync: CheckpointSync,
    disk: StoredStates,
    is_silent: bool,
}

struct Cluster {
    members: Vec<Member>,
    now: u64,
}

fn started(id: u16) -> CheckpointSync {
    CheckpointSync::new(ReplicaId(id), Committee::new(4, FaultModel::Bft).unwrap())
}

fn state(next: u64, files: u8) -> PackedState {
    PackedState { next: Index(next), digest: Digest([files; 32]), bytes: 12 * PART_BYTES }
}

impl Cluster {
    fn new() -> Self {
        let member =
            |id| Member { sync: started(id), disk: StoredStates::default(), is_silent: false };
        Self { members: (0..4).map(member).collect(), now: 0 }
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
        for id in (0..4).map(ReplicaId) {
            let own = self.members[id.position()].disk.clone();
            let up = (0..4).map(ReplicaId).filter(|peer| *peer != id).collect();
            self.handle(id, SyncInput::Tick { own, up, needed: Index(0) });
        }
    }

    fn handle(&mut self, id: ReplicaId, input: SyncInput) {
        let mut effects = Vec::new();
        self.members[id.position()].sync.handle(self.now, input, &mut effects);
        for effect in effects {
            let Member { disk, is_silent, .. } = &mut self.members[id.position()];
            match effect {
                SyncEffect::Send(to, message) if !*is_silent => {
                    self.handle(to, SyncInput::Message(id, message))
                }
                SyncEffect::NoteVouched(state) => disk.vouched = Some(state),
                SyncEffect::Remove(state) => disk.all.retain(|other| *other != state),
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
fn a_silent_peer_does_not_suppress_the_warning() {
    let mut cluster = Cluster::new();
    cluster.members[3].is_silent = true;
    cluster.checkpoint(7, b"abcd");
    let expected = Dissent { next: Index(7), peers: vec![ReplicaId(1), ReplicaId(2)] };
    assert_eq!(cluster.members[0].sync.dissent(), Some(&expected));
}
