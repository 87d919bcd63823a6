use super::*;
use quorate_crypto::{Cosigner, ReplicaKeys};
use quorate_proof::{Policy, sha256};
use quorate_replica::checkpoints::signatures::{StateSignatures, statement};
use quorate_store::Store;
use quorate_types::FaultModel;

fn members() -> (Policy, Vec<Cosigner>) {
    let home = tempfile::tempdir().unwrap();
    let created = quorate_config::init(&quorate_config::ClusterPlan::example(home.path())).unwrap();
    let configs: Vec<_> = created.configs.iter().map(|path| Config::load(path).unwrap()).collect();
    let keys = configs.iter().map(|config| ReplicaKeys::read(&config.keys()).unwrap().cosigner());
    (configs[0].policy().clone(), keys.collect())
}

struct Cluster {
    policy: Policy,
    folders: Vec<tempfile::TempDir>,
    replicas: Vec<SyncDriver>,
}

impl Cluster {
    /// Creates `n` replicas, of which the first hold the states `texts` and the others nothing.
    fn new(texts: &[&str], n: usize) -> Self {
        let folders: Vec<_> = (0..n).map(|_| tempfile::tempdir().unwrap()).collect();
        let committee = Committee::new(4, FaultModel::Bft).unwrap();
        let (policy, keys) = members();
        let replicas = folders.iter().enumerate().map(|(i, folder)| {
            let home = folder.path().join("program");
            let states = match texts.get(i) {
                Some(text) => KeptStates::kept_for_test(&home, 9, text),
                None => Store::of_program(&home).states(),
            };
            std::fs::create_dir_all(folder.path().join("versions")).unwrap();
            let me = ReplicaId(i.try_into().unwrap());
            let signatures = SignatureCollector::new(me, policy.clone(), keys[i].clone());
            SyncDriver::new(Checkpoints::new(states, me, committee, Some(10), false), signatures)
        });
        Self { replicas: replicas.collect(), folders, policy }
    }

    /// Ticks every replica and delivers all messages. `forge` may change each message.
    async fn run_round(&mut self, pruned: &[u64], forge: impl Fn(u16, &mut StateMessage)) {
        let all: Vec<_> = (0..).map(ReplicaId).take(self.replicas.len()).collect();
        let mut outgoing = Vec::new();
        for (i, sync) in self.replicas.iter_mut().enumerate() {
            let me = all[i];
            let up = all.iter().copied().filter(|it| *it != me).collect();
            let messages = sync.tick(up, pruned[i], InstanceProgress::default()).await;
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
    // The states are announced, compared, and noted.
    for _ in 0..3 {
        cluster.run_round(&[0; 4], |_, _| {}).await;
    }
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
    let states = &cluster.replicas[3].checkpoints.states;
    let state = states.offered();
    assert_eq!(state, cluster.replicas[1].checkpoints.states.offered());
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

#[tokio::test]
async fn a_state_is_signed_once_another_member_has_sent_a_valid_signature() {
    let mut cluster = Cluster::new(&["tea", "coffee", "tea"], 3);
    let forge = |from: u16, message: &mut StateMessage| match message {
        StateMessage::Signed(signed) if from == 0 => signed[0].1.0[0] ^= 1,
        _ => {}
    };
    for _ in 0..2 {
        cluster.run_round(&[0; 3], forge).await;
    }
    let signers = cluster.replicas.iter().map(|replica| {
        let store = &replica.checkpoints.states;
        let state = store.offered()[0];
        store.signatures(&state).verify(&state, &cluster.policy)
    });
    assert_eq!(Vec::from_iter(signers), [Some(vec![ReplicaId(0), ReplicaId(2)]), None, None]);
}

#[test]
fn only_enough_distinct_members_of_the_same_policy_prove_a_state() {
    let ((policy, keys), state) =
        (members(), PackedState { next: Index(9), digest: sha256(b""), bytes: 7 });
    let signed_by = |signers: &[(u16, usize)]| {
        let sign = |(id, key): &(u16, usize)| {
            (ReplicaId(*id), keys[*key].cosign(&statement(&state, &policy)))
        };
        StateSignatures(signers.iter().map(sign).collect())
    };
    // These have one signer, one key twice, and a learner.
    for signers in [&[(0, 0)][..], &[(0, 0), (1, 0)], &[(0, 0), (4, 1)]] {
        assert_eq!(signed_by(signers).verify(&state, &policy), None, "{signers:?}");
    }
    let valid = signed_by(&[(0, 0), (3, 3)]);
    assert!(valid.verify(&state, &policy).is_some());
    assert_eq!(valid.verify(&PackedState { next: Index(8), ..state }, &policy), None);
    // Another epoch or group may have the same keys, but has another text.
    let other = Policy::parse(&format!("# later\n{}", policy.text())).unwrap();
    assert_eq!(valid.verify(&state, &other), None);
}

#[tokio::test]
async fn a_replica_that_knows_no_interval_announces_nothing_but_can_fetch() {
    let mut cluster = Cluster::new(&["tea", "tea", "tea"], 4);
    Arc::get_mut(&mut cluster.replicas[3].checkpoints).unwrap().configured_interval = None;
    let only_asks = |from: u16, message: &mut StateMessage| {
        assert!(from != 3 || matches!(message, StateMessage::Ask { .. }))
    };
    for _ in 0..3 {
        cluster.run_round(&[9; 4], only_asks).await;
    }
    assert_eq!(cluster.replicas[3].checkpoints.states.offered().len(), 1);
}

#[tokio::test]
async fn the_parts_of_a_fetch_that_has_ended_are_deleted() {
    let mut cluster = Cluster::new(&["tea"], 1);
    let store = cluster.replicas[0].checkpoints.states.clone();
    store.write_fetched_part(0, b"a deleted row").unwrap();
    let file = store.path().join("unfinished-state");
    assert!(file.exists());
    cluster.run_round(&[0], |_sender, _message| {}).await;
    assert!(!file.exists());
}
