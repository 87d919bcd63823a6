use super::*;
use quorate_config::ClusterPlan;
use quorate_crypto::ReplicaKeys;
use quorate_replica::checkpoints::signatures::{StateSignatures, statement};
use quorate_store::Store;
use std::{fs, path::PathBuf};

fn backed_up(home: &Path, text: &str) -> KeptStates {
    let replica = KeptStates::kept_for_test(&home.join("replica/program"), 9, text);
    let store = Store::at(home).states();
    store.put_state(&replica.open_states()[0]).unwrap();
    store
}

/// Returns a backup of the entries 5 to 19, and its state before entry 9.
fn backup(home: &Path, signers: usize) -> (BackupStates, PathBuf) {
    let created = quorate_config::init(&ClusterPlan::example(home)).unwrap();
    let configs: Vec<_> = created.configs.iter().map(|path| Config::load(path).unwrap()).collect();
    let store = backed_up(home, "tea");
    let (state, policy) = (store.offered()[0], configs[0].policy().clone());
    let sign = |config: &Config| {
        let keys = ReplicaKeys::read(&config.keys()).unwrap();
        (config.me(), keys.cosigner().cosign(&statement(&state, &policy)))
    };
    store
        .put_signatures(&state, &StateSignatures(configs[..signers].iter().map(sign).collect()))
        .unwrap();
    let contents =
        Contents { size: 20, policy, complete_from: 5, snapshot: Some(12), deployed: Vec::new() };
    (BackupStates::new(home, contents, "program"), store.state_path(state.next, &state.digest))
}

#[test]
fn a_signed_state_is_used_only_if_the_log_and_the_snapshot_continue_it() {
    let home = tempfile::tempdir().unwrap();
    let (mut states, _) = backup(home.path(), 2);
    assert_eq!(states.proven().unwrap().unwrap().state.next, Index(9));
    for (complete_from, snapshot, size) in
        [(10, Some(12), 20), (5, Some(6), 8), (5, None, 20), (5, Some(4), 20), (5, Some(21), 20)]
    {
        states.contents = Contents { complete_from, snapshot, size, ..states.contents };
        assert_eq!(states.proven().unwrap_err().code, "backup-lacks-state");
    }
    states.contents = Contents { complete_from: 0, size: 8, ..states.contents };
    assert!(states.proven().unwrap().is_none(), "a whole log is replayed");
}

#[test]
fn a_changed_state_is_refused_under_its_old_name_and_under_its_new_one() {
    let home = tempfile::tempdir().unwrap();
    let (states, path) = backup(home.path(), 2);
    let signatures = states.store.signatures(&states.store.offered()[0]);
    let other = backed_up(&home.path().join("other"), "gin");
    let changed = other.offered()[0];
    fs::copy(other.state_path(changed.next, &changed.digest), &path).unwrap();
    assert_eq!(states.proven().unwrap_err().code, "backup-damaged");
    assert_eq!(read_named(&path).unwrap_err().code, "backup-damaged");
    fs::rename(path, states.store.state_path(changed.next, &changed.digest)).unwrap();
    states.store.put_signatures(&changed, &signatures).unwrap();
    assert!(states.proven().unwrap_err().message.contains("invalid signatures"));
    assert_eq!(states.proven().unwrap_err().code, "backup-lacks-state");
}

#[test]
fn a_state_with_too_few_signers_needs_trust_and_must_fit_the_log() {
    let home = tempfile::tempdir().unwrap();
    let (mut states, path) = backup(home.path(), 1);
    assert!(states.check_reach().is_ok());
    assert!(states.proven().unwrap_err().message.contains("no signed state"));
    let file = read_named(&path).unwrap();
    assert!(states.check_fit(&file, Some(file.time)).is_ok());
    assert!(states.check_fit(&file, Some(UnixMillis(1))).is_err());
    states.contents.size = 8;
    assert!(states.check_fit(&file, Some(file.time)).is_err());
}
