//! What another member is shown for each kind of change.

use super::*;

impl Cluster {
    /// Compares the lines that are not indented, which leaves out the random keys.
    #[track_caller]
    fn shows(&self, change: &Change, expected: &[&str]) {
        let mut lines = self.read(&self.propose(change)).unwrap();
        lines.retain(|line| !line.starts_with(' '));
        assert_eq!(lines, expected);
    }
}

const KEEP: &str = "keep all members";

#[test]
fn changes_of_members_are_described() {
    let (cluster, serve) = (Cluster::of(5), "serve https://new.example:7400");
    cluster.shows(&RENEW, &[KEEP]);
    cluster.shows(&Change::Rotate, &["change r0 org-m00.example/r0"]);
    let remove = "remove r2 org-m02.example/r0";
    cluster.shows(&cluster.replace(2, "new"), &[remove, "add r2 org-new.example/r0", serve]);
    let tolerate = "tolerate 1 faulty of 6 members, instead of 1 of 5";
    cluster.shows(
        &Change::Add(vec![cluster.newcomer("new")]),
        &["add r5 org-new.example/r0", tolerate, serve],
    );
    let tolerate = "tolerate 1 faulty of 4 members, instead of 1 of 5";
    cluster.shows(
        &Change::Remove(ids(&[2])),
        &[remove, "renumber r4 org-m04.example/r0 as r2", tolerate],
    );
}

#[test]
fn changes_of_the_service_are_described() {
    let cluster = Cluster::with_program(4, None).after(|_| RENEW);
    cluster.shows(&add_url("https://www.example"), &[KEEP, "serve https://www.example"]);
    cluster.shows(
        &NEW_SECRET,
        &[KEEP, "use a new common secret from the next checkpoint or deployment on"],
    );
    cluster.shows(&cluster.aggregate(), &[KEEP, "offer aggregate proofs; a split would end them"]);
    let poll = "poll the service's outbox; the group can then never split";
    cluster.shows(
        &Change::Outbox(destination("bank")),
        &[KEEP, poll, "call bank at https://bank.example (single)"],
    );
}

#[test]
fn a_new_site_is_described() {
    let cluster = Cluster::with_sites();
    let members = ["n0", "n1", "n2", "n3"].map(|name| cluster.newcomer(name)).into();
    let lines = cluster
        .read(&cluster.propose(&Change::Site { leaves: Some("site-c".to_owned()), members }))
        .unwrap();
    let count = |start| lines.iter().filter(|line| line.starts_with(start)).count();
    assert_eq!(["remove r", "add r", "  site       site-c"].map(count), [4; 3]);
}

#[test]
fn changes_of_layer_2_are_described() {
    let cluster = Cluster::with_layer2();
    cluster.shows(
        &cluster.sequencer(Some("s0"), "new"),
        &["remove s0 org-m04.example/r0", "add s2 org-new.example/r0"],
    );
    let mut older = cluster.draft(&RENEW);
    older.first.layer2.as_mut().unwrap().rules = Some(1);
    let older = cluster.assemble(older).unwrap();
    cluster.decide(older).shows(&Change::LayerVersion(2), &["allow version 2 of layer 2"]);
}

#[test]
fn changes_of_groups_are_described() {
    let expected = [
        "split the group in two; this cannot be undone",
        "find the tenant by path:/kv/{tenant}",
        "g0 gets r0, r2, r4, r6",
        "g1 gets r1, r3, r5, r7",
    ];
    Cluster::of(8).shows(&Change::Split(Split::default()), &expected);
    let ring = Cluster::with_ring();
    ring.shows(&lost(lost::Step::Close), &["close g0: it orders nothing more"]);
    ring.after(|_| lost(lost::Step::Close)).shows(&lost(lost::Step::Open), &["open g0 again"]);
}

#[test]
fn a_split_warns_of_repeated_tokens_unless_the_program_restarts() {
    for (interval, restarts, cure) in [
        (Some(100), true, None),
        (None, true, Some("first add checkpoints")),
        (Some(100), false, Some("propose again")),
    ] {
        let cluster = Cluster::with_program(8, interval);
        let mut draft = cluster.draft(&split());
        draft
            .second
            .iter_mut()
            .chain([&mut draft.first])
            .for_each(|half| half.restarts &= restarts);
        let halves = check_next(&cluster.reader, &cluster.assemble(draft).unwrap()).unwrap();
        let text = warnings(&cluster.reader, &halves, &[]).concat();
        assert_eq!(text.contains(cure.unwrap_or("same tokens")), cure.is_some(), "{text}");
    }
}

#[test]
fn a_replacement_warns_of_an_organisation_with_two_members_and_of_an_empty_place() {
    let cluster = Cluster::of(4);
    let mut draft = Draft { exempt: ids(&[3]), ..cluster.draft(&cluster.replace(3, "new")) };
    draft.first.members[3].name = "org-m00.example/r1".into();
    let after = check_next(&cluster.reader, &cluster.assemble(draft).unwrap()).unwrap();
    let [linked, down] = [&[ReplicaId(3)][..], &[]]
        .map(|connected| warnings(&cluster.reader, &after, connected).concat());
    assert!(down.contains("org-m00.example has 2 members"));
    assert_eq!([linked, down].map(|text| text.contains("r3 still runs")), [true, false]);
}

#[test]
fn a_key_in_two_groups_gets_a_warning_and_leaves_their_chains_usable() {
    let first = Cluster::with(&[["g0"; 4], ["g1"; 4]].concat(), |_| {})
        .after(|cluster| cluster.replace(3, "new"));
    let files = first.folders.files(&["m00", "m01", "m02", "m03", "m04", "m05", "m06", "m07"]);
    let config = Config::load(&join(&first.folders.plan("m04"), &files).unwrap().config).unwrap();
    let mut known = quorate_proof::PolicyTree::clone(&first.reader.pinned_chain());
    let second = Cluster { proposer: config.clone(), reader: config, ..first };
    let next = second.propose(&second.replace(3, "new"));
    let warnings = shared_keys(&second.reader, &check_next(&second.reader, &next).unwrap(), &known);
    assert_eq!(warnings, ["org-new.example/r0 has a key of g0; each group needs its own"]);
    check_next(&second.reader.clone().with_tree(known.clone(), None).unwrap(), &next).unwrap();
    let second = second.decide(next);
    known.merge(&second.reader.pinned_chain()).unwrap();
    assert_eq!(known.current_for_file().unwrap_err().code(), "key-twice");

    let (current, mut certificate) = (known.current().unwrap(), second.backup());
    let cosigner = ReplicaKeys::read(&second.folders.dir("new/keys")).unwrap().cosigner();
    for (signed_for, counts) in current.parts().iter().zip([false, true]) {
        let message =
            cosignature_message(&head_text(signed_for.origin_text(), &certificate.head), 1);
        certificate.cosignatures[2] =
            Cosignature { replica: ReplicaId(3), signature: cosigner.cosign(&message) };
        assert_eq!(
            quorate_proof::verify_stable(&current.parts()[1], &Strict, &certificate).is_ok(),
            counts
        );
    }

    let pins = quorate_client::Pins::at(second.folders.dir("pins"));
    let endpoint = quorate_client::Url::parse("https://shop.example").unwrap().endpoint;
    pins.replace(&endpoint, known.root()).unwrap();
    pins.replace_with_chain(&endpoint, &known).unwrap();
    assert_eq!(pins.find(&endpoint).unwrap(), Some(current));
}

#[test]
fn a_linear_engine_splits_and_gives_up_its_aggregate_proofs() {
    let cluster = Cluster::with(&[""; 8], |plan| plan.engine = EngineKind::LinearPbft);
    let files = cluster.folders.files(&["m01", "m02", "m03", "m04", "m05", "m06", "m07"]);
    let cluster = cluster.after(|_| Change::Aggregate(files));
    let lines = cluster.read(&cluster.propose(&Change::Split(Split::default()))).unwrap();
    assert!(lines.contains(&"stop offering aggregate proofs".to_owned()), "{lines:?}");
    assert!(!lines.concat().contains("list the current"), "{lines:?}");
}
