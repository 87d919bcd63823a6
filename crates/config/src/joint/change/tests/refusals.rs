//! One row for each refusal, with words that only it has.
//!
//! Two have no row, because they need a long history: a policy chain of 16 MiB, and a group's name
//! with too many digits.

use super::*;
use crate::config::{Layer2Membership, halves::Half};

type Row<'a> = (&'a str, &'a dyn Fn(&mut Draft));

impl Cluster {
    /// Checks that the reader refuses each edit of a valid proposal.
    #[track_caller]
    fn refuses(&self, change: &Change, rows: &[Row<'_>]) {
        let (valid, mut wrong) = (self.draft(change), Vec::new());
        for (words, edit) in rows {
            let mut draft = valid.clone();
            edit(&mut draft);
            match self.assemble(draft).map(|next| self.read(&next)) {
                Ok(Err(error)) if error.to_string().contains(words) => {}
                other => wrong.push(format!("{words}: {other:?}")),
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[track_caller]
    fn cannot_propose(&self, rows: &[(&str, Change)]) {
        for (words, change) in rows {
            let error = propose(&self.proposer, change, &ids(&[]), None).expect_err(words);
            assert!(error.to_string().contains(words), "{words}: {error}");
        }
    }

    fn entry(&self, id: u16) -> MemberFile {
        MemberFile {
            id,
            ..members::new_entry(&self.proposer, &self.newcomer(&format!("x{id}"))).unwrap()
        }
    }

    /// Edits the files of the proposer and of the reader.
    fn configured(self, edit: impl Fn(&mut ConfigFile)) -> Self {
        let [proposer, reader] = [self.proposer, self.reader].map(|config| {
            let mut file = config.file().clone();
            edit(&mut file);
            Config::check_either(file, config.folder().to_owned()).unwrap()
        });
        Self { proposer, reader, ..self }
    }
}

impl Draft {
    fn layer2(&mut self) -> &mut Layer2Membership {
        self.first.layer2.as_mut().unwrap()
    }

    fn halves(&mut self) -> [&mut MembershipConfig; 2] {
        [&mut self.first, self.second.as_mut().unwrap()]
    }
}

#[test]
fn a_config_that_misstates_the_cluster_is_refused() {
    Cluster::of(4).refuses(
        &RENEW,
        &[
            ("needs no recovery", &|draft| draft.kind = EpochKind::Recover),
            ("needs no recovery", &|draft| draft.first.recovers = Some("1".into())),
            ("wrong number of successors", &|draft| draft.kind = EpochKind::Split),
            ("`engine` is", &|draft| _ = draft.first.settings.remove("engine")),
            ("`other` is", &|draft| _ = draft.first.settings.insert("other".into(), 1.into())),
            ("restarts the program", &|draft| draft.first.restarts = true),
            ("not in order", &|draft| draft.first.members.swap(0, 1)),
            ("other current members", &|draft| draft.first.previous[2].vote = key(1)),
            ("other gateways", &|draft| draft.first.previous[2].gateway = "https://x".into()),
            ("must have shares", &|draft| {
                draft.first.members.iter_mut().for_each(|member| member.share = None)
            }),
            ("lost groups are malformed", &|draft| draft.first.lost = "x".into()),
            ("names no replacement", &|draft| draft.first.replacement = Some("x".into())),
            ("its request needs", &|draft| draft.first.secret = Some("0".repeat(2 << 20))),
        ],
    );
}

#[test]
fn a_policy_that_does_not_follow_from_a_readable_config_is_refused() {
    let cluster = Cluster::of(4);
    let (renewal, rotation) = (cluster.propose(&RENEW), cluster.propose(&Change::Rotate));
    for (words, config) in
        [("cannot read its config", "later = true"), ("epoch 1", &renewal.successors[0].config)]
    {
        let mut next = rotation.clone();
        let Successor { policy, config: own } = &mut next.successors[0];
        let line =
            MembershipLine::of(&quorate_proof::Policy::parse(policy).unwrap()).unwrap().unwrap();
        *policy = policy.replace(
            &line.text(),
            &MembershipLine { config: sha256(config.as_bytes()), ..line }.text(),
        );
        *own = config.to_owned();
        assert!(cluster.read(&next).unwrap_err().to_string().contains(words), "{words}");
    }
    assert!(
        cluster
            .decide(renewal)
            .read(&rotation)
            .unwrap_err()
            .to_string()
            .contains("follows another one")
    );
}

#[test]
fn public_urls_only_grow() {
    let cluster = Cluster::of(4).after(|_| add_url("https://a.example"));
    cluster.refuses(
        &RENEW,
        &[
            ("this replica's public URLs", &|draft| draft.first.public_urls.reverse()),
            ("this replica's public URLs", &|draft| draft.first.public_urls.clear()),
            ("the added URLs", &|draft| draft.first.added_urls.clear()),
            ("be listed once", &|draft| draft.first.added_urls.push("https://b.example".into())),
            ("is not http://HOST", &|draft| draft.first.added_urls.push("b".into())),
        ],
    );
    cluster.cannot_propose(&[("must be new", add_url("https://a.example"))]);
}

#[test]
fn members_that_endanger_the_next_epoch_are_refused() {
    let cluster = Cluster::of(4).after(|cluster| cluster.replace(3, "new"));
    let removed = &cluster.reader.membership().unwrap().previous[3];
    cluster.refuses(
        &cluster.replace(2, "other"),
        &[
            ("can join at once", &|draft| {
                draft.first.members.extend((4..8).map(|id| cluster.entry(id)))
            }),
            ("claims the place", &|draft| draft.first.members[2].renews = Some(key(1))),
            ("claims the place", &|draft| draft.first.members[1].name = "x.example/r".into()),
            ("once had", &|draft| draft.first.members[2].tls.clone_from(&removed.tls)),
            ("once had", &|draft| draft.first.members[1].vote = key(1)),
            ("too few members stay", &|draft| draft.first.members[3] = cluster.entry(3)),
            ("must form a quorum", &|draft| draft.exempt = ids(&[1, 2])),
        ],
    );
    cluster.refuses(&Change::Rotate, &[("cannot be exempt", &|draft| draft.exempt = ids(&[0]))]);
    let exempt = propose(&cluster.proposer, &RENEW, &ids(&[4]), None).unwrap_err();
    assert!(exempt.to_string().contains("no member of the next epoch"));
    cluster.cannot_propose(&[
        ("there is no member r4", cluster.replace(4, "other")),
        ("is a member already", cluster.replace(2, "m01")),
        ("no valid cluster", Change::Remove(ids(&[0, 1, 2, 3]))),
        ("made for the group g1", Change::Add(vec![create(&cluster.folders, "g", "g1")])),
        ("has no layer 2", Change::LayerVersion(2)),
        ("only a program with a common secret", NEW_SECRET),
        ("only the ordering group", lost(lost::Step::Close)),
        ("a split needs 8 members", Change::Split(Split::default())),
    ]);
}

#[test]
fn sites_stay_whole() {
    let cluster = Cluster::with_sites();
    cluster.refuses(
        &RENEW,
        &[("of each site can be exempt", &|draft| draft.exempt = ids(&[4, 5, 8, 9]))],
    );
    cluster.cannot_propose(&[
        ("all sites have one size", Change::Remove(ids(&[3]))),
        ("there is no site x", Change::Site { leaves: Some("x".into()), members: Vec::new() }),
    ]);
}

#[test]
fn counters_keep_their_identities() {
    let cluster =
        Cluster::with(&[""; 3], |plan| plan.engine = EngineKind::Hybster).configured(|file| {
            (file.counter_identities, file.counter_identity) =
                ([1, 2, 3].map(key).into(), Some("identity".into()));
        });
    cluster.refuses(
        &RENEW,
        &[("changes the counter identity", &|draft| {
            draft.first.members[2].counter_identity = Some(key(4))
        })],
    );
    cluster.cannot_propose(&[("needs the line counter_identity", cluster.replace(2, "new"))]);
    cluster.configured(|file| file.counter_socket = Some("socket".into())).propose(&RENEW);
}

#[test]
fn a_secret_changes_alone_and_never_returns() {
    let cluster = Cluster::with_program(4, None);
    cluster.refuses(
        &RENEW,
        &[("the first change must keep", &|draft| draft.first.secret = Some(key(1)))],
    );
    let cluster = cluster.after(|_| RENEW).after(|_| NEW_SECRET);
    cluster.refuses(
        &NEW_SECRET,
        &[
            ("secret must be new", &|draft| draft.first.secret = None),
            ("secret must be new", &|draft| {
                draft.first.secret = Some(cluster.reader.secrets().remove(0))
            }),
            ("members must stay the same", &|draft| draft.first.members[3] = cluster.entry(3)),
        ],
    );
}

#[test]
fn an_outbox_stays() {
    let cluster = Cluster::with_program(4, None).after(|_| Change::Outbox(destination("bank")));
    cluster.refuses(&RENEW, &[("drops the outbox", &|draft| draft.first.outbox = None)]);
    cluster.cannot_propose(&[("with an outbox cannot split", split())]);
}

#[test]
fn aggregate_keys_belong_to_their_members() {
    let cluster = Cluster::of(4);
    cluster.cannot_propose(&[
        ("`quorate member export` from", Change::Aggregate(Vec::new())),
        ("the key of no current member", Change::Aggregate(vec![cluster.newcomer("new")])),
    ]);
    let swap = |draft: &mut Draft| {
        let [one, other, ..] = &mut draft.first.members[..] else { unreachable!() };
        std::mem::swap(&mut one.aggregate, &mut other.aggregate);
    };
    cluster.refuses(&cluster.aggregate(), &[("org-m00.example/r0", &swap)]);
    let cluster = cluster.after(Cluster::aggregate);
    cluster.refuses(
        &RENEW,
        &[
            ("changes the aggregate key", &swap),
            ("drops the aggregate keys", &|draft| {
                draft.first.members.iter_mut().for_each(|member| member.aggregate = None)
            }),
        ],
    );
    cluster.cannot_propose(&[("has aggregate proofs already", cluster.aggregate())]);
}

#[test]
fn sequencers_change_one_at_a_time_and_never_return() {
    let cluster = Cluster::with_layer2()
        .after(|cluster| cluster.replace(3, "new"))
        .after(|cluster| cluster.sequencer(Some("s0"), "s2"));
    let leave = |name: &str| Change::Sequencer { leaves: Some(name.into()), member: None };
    cluster.cannot_propose(&[
        ("there is no sequencer s0", leave("s0")),
        ("needs two sequencers", leave("s1")),
        ("a higher version", Change::LayerVersion(1)),
        ("append the URL", add_url("https://a.example")),
    ]);
    let cluster = cluster.after(|cluster| cluster.sequencer(None, "s3"));
    let removed_key = cluster.reader.earlier_members().unwrap()[3].keys.tls;
    cluster.refuses(
        &cluster.sequencer(Some("s1"), "s4"),
        &[
            ("neither added nor dropped", &|draft| draft.first.layer2 = None),
            ("removed sequencers", &|draft| draft.layer2().keys[0].truncate(67)),
            ("removed sequencers", &|draft| draft.layer2().tables[2].tls = key(1)),
            ("only one sequencer can leave", &|draft| draft.layer2().remove(2)),
            ("a sequencer has a key", &|draft| {
                draft.layer2().tables[4].tls = removed_key.to_string()
            }),
            ("cannot change at once", &|draft| draft.first.members[3] = cluster.entry(3)),
            ("cannot change with layer 2", &|draft| {
                draft.first.public_urls.push("https://a".into())
            }),
        ],
    );
}

#[test]
fn sequencers_without_their_own_files_stay() {
    let cluster = Cluster::with_layer2().configured(|file| file.layer2_sequencers.clear());
    cluster.cannot_propose(&[("of `quorate dev`", cluster.sequencer(None, "new"))]);
    cluster.refuses(
        &RENEW,
        &[("of `quorate dev`", &|draft| draft.layer2().keys.push(format!("s2 {}", key(1))))],
    );
}

#[test]
fn a_split_only_divides_the_members() {
    let cluster = Cluster::with_program(12, None);
    let move_two = |draft: &mut Draft| {
        let [first, second] = draft.halves();
        second.members.extend(
            first.members.drain(4..).map(|member| MemberFile { id: member.id + 2, ..member }),
        );
    };
    let keys = Vec::from_iter(
        cluster.reader.members().iter().map(|member| (member.id.0, member.keys.cosign)),
    );
    let other_seed = seeds().find(|seed| {
        seed.halves(keys.clone(), |(_, key)| *key)[0].iter().any(|(id, _)| id % 2 == 1)
    });
    cluster.refuses(
        &split(),
        &[
            ("keep all members", &|draft| draft.first.members[3] = cluster.entry(3)),
            ("make both halves equal", &move_two),
            ("groups must keep", &|draft| draft.first.public_urls.push("https://a".into())),
            ("with an outbox cannot split", &|draft| draft.first.outbox = Some(destination("a"))),
            ("--request-field", &|draft| {
                for half in draft.halves() {
                    half.group.as_mut().unwrap().by = Some("header:x-shop".into());
                }
            }),
            ("halves differ", &|draft| draft.halves()[1].draw = seeds().next()),
            ("draws other halves", &|draft| {
                draft.halves().into_iter().for_each(|half| half.draw.clone_from(&other_seed))
            }),
        ],
    );
    let Change::Split(usual) = split() else { unreachable!() };
    cluster.cannot_propose(&[
        ("names its tenant", Change::Split(Split::default())),
        ("each half needs 4", Change::Split(Split { second: ids(&[1]), ..usual.clone() })),
        ("there is no member r12", Change::Split(Split { second: ids(&[12]), ..usual.clone() })),
        ("--request-field", Change::Split(Split { by: Some("header:x-shop".into()), ..usual })),
    ]);
}

fn seeds() -> impl Iterator<Item = Seed> {
    (0..=u8::MAX).map(|number| key(number).parse().unwrap())
}

#[test]
fn a_group_keeps_its_tenants_and_follows_its_draw() {
    let cluster = Cluster::with(&[["g0"; 4], ["g1"; 4]].concat(), |_| {});
    let (new, by) = (
        draw::read_candidate(&cluster.newcomer("new")).unwrap(),
        &cluster.reader.file().groups.as_ref().unwrap().by,
    );
    let other_seed =
        seeds().find(|seed| !seed.assigns(&new.keys.cosign, cluster.reader.policies().group()));
    let other_group = &cluster.reader.pinned_policy().parts()[1];
    let same_group = Half { own: "g0".into(), by: by.clone(), shared: Vec::new() };
    cluster.refuses(
        &cluster.replace(3, "new"),
        &[
            ("only a split changes", &|draft| draft.first.group = Some(same_group.clone())),
            ("once had", &|draft| {
                draft.first.members[3].log = other_group.logs()[0].key.to_string()
            }),
            ("does not assign", &|draft| draft.first.draw.clone_from(&other_seed)),
        ],
    );
    cluster.cannot_propose(&[("never change once", split())]);
}

#[test]
fn only_a_closed_group_of_this_chain_is_replaced() {
    let (ring, other) =
        (Cluster::with_ring(), Cluster::with(&[["g0"; 4], ["g1"; 4]].concat(), |_| {}));
    ring.cannot_propose(&[
        ("g0 is not closed", lost(lost::Step::Open)),
        ("the ordering group cannot split", split()),
    ]);
    let closed = ring.draft(&lost(lost::Step::Close)).first.lost;
    other.refuses(
        &RENEW,
        &[("only the ordering group", &|draft| draft.first.lost.clone_from(&closed))],
    );
    let (ring, foreign) = (ring.after(|_| lost(lost::Step::Close)), other.folders.dir("chain.txt"));
    std::fs::write(&foreign, other.complete(&other.recover(&other.backup(), &[])).text()).unwrap();
    ring.cannot_propose(&[
        ("closed already", lost(lost::Step::Close)),
        (
            "does not end in a recovery",
            lost(lost::Step::Replace(ring.folders.dir("m00/policy.txt"))),
        ),
        ("one of another chain", lost(lost::Step::Replace(foreign))),
    ]);
    let replaced = vec![(other.reader.policies().group(), Digest::ZERO)];
    let lines = quorate_proof::epochs::LostGroups { closed: Vec::new(), replaced }.policy_lines();
    ring.refuses(
        &RENEW,
        &[("list of replaced groups", &|draft| draft.first.lost.clone_from(&lines))],
    );
}

#[test]
fn a_recovery_replaces_a_group_only_once_and_rewinding_stays_allowed() {
    let mut ring = Cluster::with_ring().after(|_| lost(lost::Step::Close));
    let names = Vec::from_iter((0..10).map(|number| format!("m{number:02}")));
    let files = ring.folders.files(&Vec::from_iter(names.iter().map(String::as_str)));
    let plan = ClusterPlan { engine: EngineKind::Ring, ..ring.folders.plan("m04") };
    let member = Config::load(&join(&plan, &files).unwrap().config).unwrap();
    let (group, path) = (Cluster { proposer: member.clone(), reader: member, ..ring }, "chain.txt");
    let path = group.folders.dir(path);
    std::fs::write(&path, group.complete(&group.recover(&group.backup(), &[])).text()).unwrap();
    ring.folders = group.folders;
    let toggle: Row<'_> = ("and for good", &|draft| draft.first.rewinds ^= true);
    ring.refuses(&RENEW, &[toggle]);
    let ring =
        ring.after(|_| lost(lost::Step::Rewind(path.clone()))).after(|_| lost(lost::Step::Close));
    assert!(ring.reader.policy().text().contains("# quorate-rewinds/1\n"));
    ring.refuses(&RENEW, &[toggle]);
    ring.cannot_propose(&[("was used before", lost(lost::Step::Replace(path)))]);
}
