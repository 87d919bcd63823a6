//! A recovery from a backup that is older than the last change.

use super::*;

fn recovered(cluster: &Cluster, recovery: &recovery::Recovery) -> Config {
    cluster.proposer.clone().with_tree(cluster.complete(recovery), None).unwrap()
}

#[test]
fn a_removed_sequencer_stays_removed() {
    let cluster = Cluster::with_layer2();
    let backup = cluster.backup();
    let cluster = cluster.after(|cluster| cluster.sequencer(Some("s0"), "new"));
    let recovery = cluster.recover(&backup, &[]);
    assert_eq!(recovery.carried_over()[0], "remove s0 org-m04.example/r0");
    assert_eq!(recovered(&cluster, &recovery).layer2_seats(), cluster.reader.layer2_seats());
}

#[test]
fn the_newest_destinations_stay_and_so_does_the_newest_secret_if_replays_allow_it() {
    let cluster = Cluster::with_program(4, Some(100));
    let in_epoch_0 = cluster.backup();
    let cluster = cluster.after(|_| Change::Outbox(destination("dropped")));
    let in_epoch_1 = cluster.backup();
    let cluster = cluster.after(|_| NEW_SECRET).after(|_| Change::Outbox(destination("bank")));
    let hashes = cluster.proposer.secrets();
    let folders =
        [0, 1].map(|number| cluster.proposer.secret_folder(&hashes[number], hashes.first()));
    let files = folders.each_ref().map(|folder| folder.join("common.key"));
    for (backup, given, used) in [(&in_epoch_1, 2, 1), (&in_epoch_1, 1, 0), (&in_epoch_0, 2, 0)] {
        let recovery = cluster.recover(backup, &files[..given]);
        assert_eq!(recovery.secret_warning().is_some(), used == 0);
        let after = recovered(&cluster, &recovery);
        assert_eq!(after.file().outbox.destinations, Some(destination("bank")));
        assert_eq!(after.secrets(), hashes[..=used]);
        let epochs = after.later_epochs().get();
        let (last, earlier) = epochs.split_last().unwrap();
        assert!(last.restarts && last.secret_dir == folders[used]);
        assert!(earlier.iter().all(|epoch| !epoch.restarts && epoch.secret_dir == folders[0]));
    }
}

#[test]
fn a_new_member_holds_calls_back_until_it_has_their_credentials() {
    let cluster = Cluster::with_program(4, None).after(|_| Change::Outbox(destination("bank")));
    let recovery =
        cluster.recover(&cluster.backup(), &[cluster.proposer.keys().join("common.key")]);
    let member = crate::joint::late::LateMember {
        dir: cluster.folders.dir("n0"),
        program: Some(program("shop {port}")),
        share_versions: None,
        service: None,
        counter_identity: None,
        credentials: vec!["bank".into(), "../keys/vote".into()],
    };
    member.join(&cluster.complete(&recovery), None, &|_| Ok(())).unwrap();
    let config = Config::load(&member.config_path()).unwrap();
    assert_eq!(config.file().outbox.headers, [("bank".into(), "bank.headers".into())].into());
    assert!(config.call_credentials("bank").is_err());
}

#[test]
fn only_a_member_that_fetches_versions_may_lack_the_first_one() {
    use crate::ShareVersions::{Both, Send};
    let cluster = Cluster::with_program(4, None);
    let recovery =
        cluster.recover(&cluster.backup(), &[cluster.proposer.keys().join("common.key")]);
    let mut member = crate::joint::late::LateMember {
        dir: cluster.folders.dir("n0"),
        program: Some(Default::default()),
        share_versions: None,
        service: None,
        counter_identity: None,
        credentials: Vec::new(),
    };
    for sharing in [None, Some(Send), Some(Both)] {
        member.share_versions = sharing;
        let joined = member.join(&cluster.complete(&recovery), None, &|_| panic!("no version"));
        assert_eq!(joined.is_ok(), sharing == Some(Both), "{joined:?}");
    }
    let config = Config::load(&member.config_path()).unwrap();
    assert!(!config.program().unwrap().version.is_named());
    assert_eq!(config.program().unwrap().rules(), cluster.proposer.program().unwrap().rules());
    let text = std::fs::read_to_string(member.config_path()).unwrap();
    std::fs::write(member.config_path(), text.replace("[copy]", "[copy]\nfiles = \"a\"")).unwrap();
    assert!(Config::load(&member.config_path()).unwrap_err().to_string().contains("copy.run"));
}

#[test]
fn a_secret_of_an_unknown_epoch_shows_that_the_policy_file_is_old() {
    let cluster = Cluster::with_program(4, None).after(|_| RENEW);
    let (old, hash) = (&cluster.proposer, cluster.draft(&NEW_SECRET).first.secret.unwrap());
    let files =
        ["common.key", &format!("secret-{hash}/common.key")].map(|name| old.keys().join(name));
    let refused =
        recovery::Recovery::new(old.clone(), old.policies(), &cluster.backup(), None, &[], &files);
    assert!(refused.err().unwrap().to_string().contains("get a newer old policy.txt"));
}

#[test]
fn a_stored_recovery_counts_unless_the_file_contradicts_it_and_a_merged_one_never_does() {
    let cluster = Cluster::with(&[["g0"; 4], ["g1"; 4]].concat(), |_| {});
    let tree = cluster.complete(&cluster.recover(&cluster.backup(), &[]));
    let recovery = &tree.chains()[0];
    let mut known = PolicyChain::clone(cluster.reader.policies());
    known.merge(recovery).unwrap();
    assert_eq!(known.end(), None, "peers and backups add to a stored chain in this way");

    let log = quorate_ledger::FileDisk::open(cluster.reader.data().join("log")).unwrap();
    quorate_ledger::policies::write(&log, recovery).unwrap();
    let path = cluster.folders.dir("m01/quorate.toml");
    assert_eq!(Config::load(&path).unwrap().policy(), recovery.newest());
    let cluster = cluster.after(|_| RENEW);
    std::fs::write(path.with_file_name("policy.txt"), cluster.reader.pinned_chain().text())
        .unwrap();
    assert_eq!(Config::load(&path).unwrap().policy(), cluster.reader.policy());
}

#[test]
fn an_old_members_own_settings_are_named() {
    let new = Cluster::with(&[""; 4], |_| {}).reader.local_file().clone();
    let mut old = new.clone();
    old.cors_origins = vec!["https://shop.example".to_owned()];
    old.members[0].gateway = "https://lost.example:7400".to_owned();
    old.aliases.push("lost.example:7400".to_owned());
    assert_eq!(recovery::settings_left_behind(&old, &new), ["cors_origins"]);
    old.aliases.push("www.shop.example".to_owned());
    assert_eq!(recovery::settings_left_behind(&old, &new), ["aliases", "cors_origins"]);
}
