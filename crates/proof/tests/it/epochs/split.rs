//! Splits. Twelve keys become g0 and g1, g1 becomes g10 and g11, and g0 and g11 renew.

use super::*;
use quorate_proof::{Origin, epochs::LostGroups};
use quorate_types::FaultModel;
use std::ops::Range;

const RULES: &str = "# quorate-rules/2\n";

fn group(name: &str) -> GroupId {
    GroupId::parse(name).unwrap()
}

fn keys_of(name: &str) -> Range<usize> {
    match name {
        "g" => 0..12,
        "g0" => 0..4,
        "g1" => 4..12,
        "g10" => 4..8,
        _ => 8..12,
    }
}

fn quorum(keys: Range<usize>) -> Quorum {
    let all = Quorum::new(16);
    Quorum { cosigners: all.cosigners[keys.clone()].into(), logs: all.logs[keys].into(), ..all }
}

fn part_with(name: &str, keys: Range<usize>) -> String {
    let threshold = keys.len() * 3 / 4;
    let quorum = quorum(keys);
    let origin = GroupOrigin { base: quorum.origin.clone(), group: group(name) };
    format!(
        "{RULES}# quorate-tenant/1 path /kv/{{tenant}}\n{}",
        group_policy(&origin, &quorum.members(), threshold)
    )
}

fn part(name: &str) -> String {
    part_with(name, keys_of(name))
}

fn parse(text: &str) -> PolicyTree {
    PolicyTree::parse(text, &Strict).unwrap()
}

fn plain() -> String {
    parse(&(RULES.to_owned() + &quorum(keys_of("g")).policy(9))).text()
}

/// Appends the end of a group's epoch, signed by these keys.
fn end_by(text: &str, name: &str, kind: EpochKind, next: &[String], keys: Range<usize>) -> String {
    let tree = parse(text);
    let chain = tree.overlapping(group(name)).next().unwrap();
    let line = MembershipLine {
        epoch: chain.epoch().next(),
        kind,
        previous: chain.newest().digest(),
        config: sha256(b"a"),
        exempt: Vec::new(),
    };
    let successors = next
        .iter()
        .map(|it| Successor { policy: line.text() + it, config: "a".to_owned() })
        .collect();
    let signers = Vec::from_iter((0..).take(keys.len()));
    appended(
        text,
        chain.newest().origin_text(),
        &certify_by(chain, NextEpoch { kind, successors }, &quorum(keys), &signers),
    )
}

fn split(text: &str, name: &str) -> String {
    end_by(
        text,
        name,
        EpochKind::Split,
        &[0, 1].map(|bit| part(&format!("{name}{bit}"))),
        keys_of(name),
    )
}

fn renew(text: &str, name: &str) -> String {
    end_by(text, name, EpochKind::Next, &[part(name)], keys_of(name))
}

fn story(halves: &str) -> String {
    renew(&split(&renew(halves, "g0"), "g1"), "g11")
}

fn epochs(tree: &PolicyTree) -> String {
    Vec::from_iter(tree.chains().iter().map(|it| format!("{} {}", it.group(), it.epoch())))
        .join(", ")
}

pub(super) fn vectors() -> Vec<(String, String)> {
    let once = split(&plain(), "g");
    let bundle = format!("quorate-groups/1\npolicy g0\n{}policy g1\n{}", part("g0"), part("g1"));
    let first =
        |root: &str, halves: &[String]| end_by(root, "g", EpochKind::Split, halves, keys_of("g"));
    let second = |halves: &[String]| end_by(&once, "g1", EpochKind::Split, halves, keys_of("g1"));
    let without_rules = parse(&quorum(keys_of("g")).policy(9)).text();
    let files = [
        ("split", story(&once)),
        ("split-bundle", story(&parse(&bundle).text())),
        ("split-fork", renew(&once, "g1")),
        ("invalid-split-order", first(&plain(), &["g1", "g0"].map(part))),
        ("invalid-split-one-half", first(&plain(), &[part("g0")])),
        ("invalid-split-shared-key", first(&plain(), &[part("g0"), part_with("g1", 3..7)])),
        (
            "invalid-split-two-rules",
            first(&plain(), &[part("g0"), part("g1").replace("/kv/", "/a/")]),
        ),
        (
            "invalid-split-rules-1",
            first(&without_rules, &["g0", "g1"].map(|it| part(it).replace(RULES, ""))),
        ),
        ("invalid-split-new-rules", first(&without_rules, &["g0", "g1"].map(part))),
        (
            "invalid-split-other-tenants",
            second(&["g10", "g11"].map(|it| part(it).replace("/kv/", "/a/"))),
        ),
        ("invalid-split-other-group", second(&[part_with("g00", 4..8), part_with("g01", 8..12)])),
        ("invalid-split-sibling", end_by(&once, "g0", EpochKind::Next, &[part("g0")], 4..8)),
        ("invalid-split-unsorted", renew(&renew(&once, "g1"), "g0")),
    ];
    files
        .into_iter()
        .chain(lost_group(false))
        .chain([("lost-replaced-later", lost_group(true)[2].1.clone())])
        .map(|(name, text)| (name.to_owned(), text))
        .collect()
}

#[test]
fn the_first_policy_and_the_newest_bundle_lead_to_the_same_tree() {
    let text = story(&split(&plain(), "g"));
    let whole = parse(&text);
    assert_eq!((epochs(&whole), whole.text()), ("g0 2, g10 2, g11 3".to_owned(), text));
    for mut known in [parse(&plain()), parse(whole.current().unwrap().text())] {
        known.merge(&whole).unwrap();
        assert_eq!(known.text(), whole.text());
    }
    assert_eq!(epochs(&parse(&whole.text_for(group("g0")))), "g0 2, g1 1");
    assert_eq!(epochs(&parse(&whole.text_for(group("g1")))), "g0 1, g10 2, g11 3");
    assert_eq!(parse(&whole.chains()[1].text()), whole.chains()[1].clone().into());
}

#[test]
fn a_half_is_followed_without_regard_to_its_sibling() {
    let once = split(&plain(), "g");
    let mut known = parse(&plain());
    let mut follow = |name, text: &str| {
        let sequel = known.overlapping(group(name)).next().unwrap().parse_sequel(text, &Strict)?;
        known.merge(&sequel).map(|()| epochs(&known))
    };
    assert_eq!(follow("g", &renew(&once, "g1")).unwrap(), "g0 1, g1 2");
    assert_eq!(follow("g0", &story(&once)).unwrap(), "g0 2, g1 2");
    assert_eq!(follow("g1", &story(&once)), Err(PolicyChainError::Fork(Epoch(1))));
    let same = [parse(&plain()).root().text().to_owned()];
    let rival = end_by(&plain(), "g", EpochKind::Next, &same, keys_of("g"));
    assert_eq!(follow("g0", &rival), Err(PolicyChainError::Fork(Epoch(0))));
}

#[test]
fn a_member_goes_on_in_the_half_that_lists_it() {
    let tree = parse(&story(&split(&plain(), "g")));
    for (member, name) in [(0, "g0"), (4, "g10"), (11, "g11"), (15, "g0")] {
        let key = quorum(0..16).members()[member].1;
        assert_eq!(tree.for_member(GroupId::ROOT, &key).unwrap().group(), group(name));
    }
    assert_eq!((GroupId::ORDER.children(), group("g0000000000").children()), (None, None));
}

/// The group g under `ring`: its last split; a recovery and its renewal; and those once the
/// ordering group names them.
fn lost_group(is_rival_earlier: bool) -> [(&'static str, String); 3] {
    let ring = |name: &str, keys| {
        let quorum = quorum(keys);
        let model = if name == "order" { FaultModel::Bft } else { FaultModel::Hybrid };
        let origin =
            GroupOrigin { base: Origin { model, ..quorum.origin.clone() }, group: group(name) };
        format!(
            "{RULES}# quorate-tenant/1 path /kv/{{tenant}}\n{}",
            group_policy(&origin, &quorum.members(), quorum.logs.len() / 2 + 1)
        )
    };
    let first = parse(&format!(
        "quorate-groups/1\npolicy g\n{}policy order\n{}",
        ring("g", 0..6),
        ring("order", 12..16)
    ))
    .text();
    let rival = end_by(&first, "g", EpochKind::Split, &[ring("g0", 0..3), ring("g1", 3..6)], 0..6);
    let last = if is_rival_earlier {
        end_by(&first, "g", EpochKind::Next, &[ring("g", 0..6)], 0..6)
    } else {
        first
    };
    let recovered = end_by(&last, "g", EpochKind::Recover, &[ring("g", 6..9)], 6..9);
    let replaced = vec![(GroupId::ROOT, parse(&recovered).chains()[0].newest().digest())];
    let lines = LostGroups { closed: Vec::new(), replaced }.policy_lines();
    let renewed = end_by(&recovered, "g", EpochKind::Next, &[ring("g", 6..9)], 6..9);
    let named =
        end_by(&renewed, "order", EpochKind::Next, &[lines + &ring("order", 12..16)], 12..16);
    [("lost-rival", rival), ("lost-unnamed", renewed), ("lost-replaced", named)]
}

#[test]
fn the_ordering_group_replaces_a_lost_group_and_its_split() {
    let [rival, unnamed, named] = lost_group(false).map(|it| it.1);
    let [.., (_, later)] = lost_group(true);
    let mut followed = parse(&rival);
    let mut merged = parse(&rival);
    followed.follow(group("g0"), &later, &Strict).unwrap();
    merged.merge(&followed).unwrap();
    assert_eq!(merged.text(), later);
    for start in [parse(&rival), parse(parse(&rival).root().text())] {
        let mut followed = start.clone();
        let mut merged = start;
        let split = "g0 1, g1 1, order 0";
        for (text, expected) in
            [(&rival, split), (&unnamed, split), (&named, "g 2, order 1"), (&rival, "g 2, order 1")]
        {
            let _ = followed.follow(group("g1"), text, &Strict);
            merged.merge(&parse(text)).unwrap();
            assert_eq!([&followed, &merged].map(epochs), [expected; 2]);
        }
    }
}
