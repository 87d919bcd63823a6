//! Members that have moved, or that repair their folders with `join`.

use super::*;
use crate::joint::late::LateMember;
use std::fs;

impl Cluster {
    fn join(&self, name: &str, accepted: Option<&NextEpoch>) -> Result<Config, InitError> {
        let (program, service, counter_identity, credentials) = Default::default();
        let member = LateMember {
            dir: self.folders.dir(name),
            program,
            share_versions: None,
            service,
            counter_identity,
            credentials,
        };
        member.join(&self.reader.pinned_chain(), accepted, &|_| Ok(()))?;
        Ok(Config::load(&member.config_path())?)
    }
}

fn moved(address: &str) -> Change {
    Change::Renew { has_new_secret: false, public_urls: Vec::new(), address: Some(address.into()) }
}

#[test]
fn a_published_address_replaces_earlier_ones_but_not_an_operators_own() {
    let cluster = Cluster::of(4);
    let (first, path) =
        (cluster.reader.members()[0].address.clone(), cluster.folders.dir("m01/quorate.toml"));
    assert!(propose(&cluster.proposer, &moved("no port"), &ids(&[]), None).is_err());
    let cluster = cluster.after(|_| moved("new.example:1")).after(|_| RENEW);
    assert_eq!(cluster.join("m01", None).unwrap().members()[0].address, "new.example:1");
    fs::remove_file(cluster.folders.dir("m00/quorate.toml")).unwrap();
    assert_eq!(cluster.join("m00", None).unwrap().local_file().listen.replica.port(), 1);
    fs::write(&path, fs::read_to_string(&path).unwrap().replacen(&first, "tunnel:2", 1)).unwrap();
    assert_eq!(Config::load(&path).unwrap().members()[0].address, "tunnel:2");
}

#[test]
fn a_new_member_forgets_the_address_of_a_corrected_proposal() {
    let cluster = Cluster::of(4);
    let change = cluster.replace(2, "new");
    let mut wrong = cluster.draft(&change);
    wrong.first.members[3].address = "wrong.example:1".to_owned();
    cluster.join("new", Some(&cluster.assemble(wrong).unwrap())).unwrap();
    let joined = cluster.join("new", Some(&cluster.propose(&change))).unwrap();
    assert_eq!(joined.members()[3].address, cluster.reader.members()[3].address);
}

#[test]
fn a_proposal_with_a_new_member_warns_of_other_addresses_without_showing_them() {
    let cluster = Cluster::of(4);
    let mut file = cluster.reader.file().clone();
    file.addresses.insert(file.members[3].name.clone(), "private:1".to_owned());
    let reader = Config::check_either(file, cluster.reader.folder().to_owned()).unwrap();
    for (change, warns) in [(RENEW, false), (cluster.replace(2, "new"), true)] {
        let text = warnings(&reader, &check_next(&reader, &cluster.propose(&change)).unwrap(), &[])
            .concat();
        assert_eq!([text.contains("[addresses]"), text.contains("private")], [warns, false]);
    }
}

#[test]
fn a_rewritten_file_fits_the_members_own_data_and_no_other() {
    let cluster = Cluster::of(5).after(|_| Change::Remove(ids(&[2])));
    for (created_as, expected) in [(4, 4), (3, 2)] {
        let (folder, chain) = (cluster.folders.dir("m04"), cluster.reader.chain());
        let owner = quorate_ledger::Owner { chain, replica: ReplicaId(created_as) };
        let disk = quorate_ledger::FileDisk::open(folder.join("data/log")).unwrap();
        quorate_ledger::Log::open(disk, owner).unwrap();
        let config = cluster.join("m04", None).unwrap();
        assert_eq!([config.me().0, config.owner().replica.0], [2, expected]);
        fs::remove_dir_all(config.data())
            .and(fs::remove_file(folder.join("quorate.toml")))
            .unwrap();
    }
}

#[test]
fn keys_from_before_a_rotation_are_named_as_such() {
    let cluster = Cluster::of(4).after(|_| Change::Rotate);
    cluster.join("m00", None).unwrap();
    fs::remove_dir_all(cluster.proposer.next_keys()).unwrap();
    let is_named = || cluster.join("m00", None).unwrap_err().to_string().contains("were rotated");
    assert!(is_named());
    fs::remove_file(cluster.folders.dir("m00/quorate.toml")).unwrap();
    assert!(is_named());
}
