//! Which keys a rotation proposes, and which it installs.

use super::*;
use quorate_system::clock::wall_clock;
use std::fs;

fn rotate(cluster: &Cluster, accepted_at: UnixMillis) -> NextEpoch {
    let next = cluster.propose(&Change::Rotate);
    fs::create_dir_all(cluster.proposer.data()).unwrap();
    Accepted::write(&cluster.proposer, &next, accepted_at).unwrap();
    next
}

fn folders(config: &Config) -> Vec<String> {
    let names = fs::read_dir(config.keys())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with("next")).collect()
}

#[test]
fn keys_are_proposed_again_only_while_their_proposal_is_accepted() {
    let cluster = Cluster::of(4);
    let expired = rotate(&cluster, UnixMillis(0));
    let withdrawn = rotate(&cluster, wall_clock());
    assert_eq!(rotate(&cluster, wall_clock()), withdrawn);
    Accepted::remove(&cluster.proposer).unwrap();
    let replaced = rotate(&cluster, wall_clock());
    Accepted::write(&cluster.proposer, &cluster.propose(&RENEW), wall_clock()).unwrap();
    let overtaken = rotate(&cluster, wall_clock());
    let cluster = cluster.after(|_| RENEW);
    let all = [expired, withdrawn, replaced, overtaken, rotate(&cluster, wall_clock())];
    let keys =
        all.map(|next| MembershipConfig::of(&next.successors[0]).unwrap().members.remove(0).cosign);
    assert_eq!(BTreeSet::from(keys).len(), 5);
    rotation::erase(&cluster.proposer).unwrap();
    assert!(folders(&cluster.proposer).is_empty());
}

#[test]
fn an_earlier_rotation_that_is_decided_after_all_is_installed_through_a_crash() {
    let cluster = Cluster::of(4);
    let [_, decided, _] = [(); 3].map(|()| cluster.propose(&Change::Rotate));
    assert!(!rotation::install(&cluster.proposer).unwrap());
    assert_eq!(folders(&cluster.proposer).len(), 3);
    let cluster = cluster.decide(decided);
    let (config, keys) = (&cluster.proposer, cluster.proposer.keys());
    fs::rename(keys.join("next-0-2/vote.key"), keys.join("vote.key")).unwrap();
    assert!(rotation::install(config).unwrap());
    assert_eq!(ReplicaKeys::read(&keys).unwrap().public(), config.own_member().unwrap().keys);
    assert_eq!(folders(config), ["next"]);
}

#[test]
fn the_old_tls_key_outlasts_a_restart_but_not_the_next_change() {
    let cluster = Cluster::of(4);
    let old = fs::read(cluster.proposer.keys().join("tls.key")).unwrap();
    let cluster = cluster.after(|_| Change::Rotate);
    let kept = rotation::former_tls_key(&cluster.proposer);
    for _ in 0..2 {
        rotation::install(&cluster.proposer).unwrap();
        assert_eq!(fs::read(&kept).unwrap(), old);
    }
    let cluster = cluster.after(|_| RENEW);
    rotation::install(&cluster.proposer).unwrap();
    assert!(!kept.exists());
}
