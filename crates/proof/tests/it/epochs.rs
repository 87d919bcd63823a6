//! Policy chains.

use crate::{
    oracles::policy_chain,
    sealed::{ORIGIN, Quorum},
    stable::cosign,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ed25519_dalek::SigningKey;
use proptest::{prelude::*, test_runner::RngSeed};
use quorate_proof::{
    Entry, EntryKind, EpochKind, EpochProof, Frontier, GroupId, GroupOrigin, MembershipLine,
    NextEpoch, Policy, PolicyChain, PolicyChainError, PolicyTree, Strict, Successor, engine_digest,
    group_policy, head_text, leaf_hash, sha256, sites_policy, state_digest,
};
use quorate_types::{
    Cosignature, Digest, Epoch, Head, Index, ReplicaId, Slot, StableCertificate, StateRecord,
    UnixMillis, Wire, text::plain_text,
};

mod split;

/// The members of an epoch. Each epoch replaces one more of the first four.
fn members(epoch: Epoch) -> Quorum {
    let mut quorum = Quorum::new(4);
    for replica in 0..u8::try_from(epoch.0).unwrap() {
        quorum.cosigners[usize::from(replica)] = SigningKey::from_bytes(&[50 + replica; 32]);
        quorum.logs[usize::from(replica)] = SigningKey::from_bytes(&[150 + replica; 32]);
    }
    quorum
}

fn proposal(chain: &PolicyChain, config: &str) -> NextEpoch {
    let line = MembershipLine {
        epoch: chain.epoch().next(),
        kind: EpochKind::Next,
        previous: chain.newest().digest(),
        config: sha256(config.as_bytes()),
        exempt: vec![ReplicaId(2)],
    };
    let policy = line.text() + &members(line.epoch).policy(3);
    NextEpoch { kind: line.kind, successors: vec![Successor { policy, config: config.to_owned() }] }
}

/// Ends the newest epoch after ten entries.
fn certify(chain: &PolicyChain, next: NextEpoch, signers: &[u16]) -> EpochProof {
    let epoch = chain.epoch();
    let size = 10 * chain.epoch().next().0;
    let (signing, policy) = match next.kind {
        EpochKind::Recover => (epoch.next(), next.digest()),
        _ => (epoch, chain.newest().digest()),
    };
    let record = StateRecord {
        slot: Slot(size / 2),
        next_index: Index(size),
        epoch,
        time: UnixMillis(1_763_658_000_000 + size),
        service: Digest([1; 32]),
        replay: Digest([2; 32]),
        engine: engine_digest(&policy, ""),
    };
    let state = state_digest(&record);
    let kind = EntryKind::Policy(next.digest());
    let entry = Entry { index: Index(size - 1), epoch, time: record.time, state, kind };
    let mut frontier = Frontier::new();
    (1..size).for_each(|number| frontier.push(leaf_hash(&number.to_be_bytes())));
    let path = frontier.append(&[entry.leaf()]).swap_remove(0);
    let head = Head { size, root: frontier.root() };
    let last_entry = entry.text();
    let mut certificate =
        StableCertificate { head, cosignatures: Vec::new(), last_entry, path, record };
    cosign(&members(signing), &mut certificate, signers);
    EpochProof { certificate, next }
}

/// A chain that has followed one change for each config, from the first policy.
fn chain(configs: &[&str]) -> PolicyChain {
    let mut chain = PolicyChain::parse(&members(Epoch(0)).policy(3), &Strict).unwrap();
    for config in configs {
        chain.push(certify(&chain, proposal(&chain, config), &[0, 1, 3]), &Strict).unwrap();
    }
    chain
}

#[test]
fn a_heads_size_selects_its_policy() {
    let chain = chain(&["a", "b"]);
    for (size, epoch) in [(1, 0), (10, 0), (11, 1), (20, 1), (21, 2)] {
        assert_eq!(Some(chain.covering(size)), chain.at(Epoch(epoch)), "{size}");
    }
    assert_eq!((chain.epoch(), chain.first_index()), (Epoch(2), Index(20)));
    assert_eq!((chain.at(Epoch(3)), chain.since(Epoch(2))), (None, None));
}

#[test]
fn every_changed_byte_of_a_saved_chain_is_refused() {
    let text = chain(&["a"]).text();
    for at in 0..text.len() {
        let mut bytes = text.clone().into_bytes();
        bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
        assert!(PolicyChain::parse(str::from_utf8(&bytes).unwrap(), &Strict).is_err(), "{at}");
    }
}

/// Proofs for the end of epoch 1 that are signed, but break one rule each.
fn invalid_proofs() -> Vec<(&'static str, EpochProof)> {
    let chain = chain(&["a"]);
    let good = proposal(&chain, "b");
    let edited = |from: &str, to: &str| {
        let mut next = good.clone();
        next.successors[0].policy = next.successors[0].policy.replacen(from, to, 1);
        certify(&chain, next, &[0, 1, 2])
    };
    let line = good.successors[0].policy.split_inclusive('\n').next().unwrap();
    let mut strangers = members(Epoch(2));
    let keys = strangers.policy(3);
    strangers.origin.name = "other.example".to_owned();
    let mut other_config = good.clone();
    other_config.successors[0].config.push('!');
    let mut removed_key = edited("", "");
    cosign(&members(Epoch(0)), &mut removed_key.certificate, &[0, 1, 2]);
    vec![
        ("no-quorum", certify(&chain, good.clone(), &[0, 1])),
        ("removed-key", removed_key),
        ("other-entry", EpochProof { next: proposal(&chain, "c"), ..edited("", "") }),
        ("other-config", certify(&chain, other_config, &[0, 1, 2])),
        ("other-previous", certify(&chain, proposal(&self::chain(&["z"]), "b"), &[0, 1, 2])),
        ("other-origin", edited(&keys, &strangers.policy(3))),
        ("skipped-epoch", edited("/1 2 ", "/1 3 ")),
        ("unknown-version", edited("/1 2 ", "/2 2 ")),
        ("unknown-kind", edited(" next ", " merge ")),
        ("unknown-exempt", edited(" r2\n", " r4\n")),
        ("no-line", edited(line, "")),
        ("two-lines", edited(line, &line.repeat(2))),
    ]
}

#[test]
fn a_proof_must_follow_the_newest_policy() {
    for (name, proof) in invalid_proofs() {
        let mut chain = chain(&["a"]);
        assert!(chain.push(proof, &Strict).is_err(), "{name}");
        assert_eq!(chain.epoch(), Epoch(1));
    }
    let unknown = format!("# quorate-membership/2 x\n{}", members(Epoch(0)).policy(3));
    assert_eq!(
        PolicyChain::of(Policy::parse(&unknown).unwrap()),
        Err(PolicyChainError::Membership)
    );
}

#[test]
fn any_policy_leads_to_the_whole_chain() {
    let whole = chain(&["a", "b", "c"]);
    for epoch in (0..=3).map(Epoch) {
        let mut known = PolicyChain::of(whole.at(epoch).unwrap().clone()).unwrap();
        known.merge(&whole).unwrap();
        known.merge(&chain(&["a"])).unwrap();
        assert_eq!(known.text(), whole.text());
    }
    let tail = whole.since(Epoch(1)).unwrap();
    assert_eq!(chain(&[]).merge(&tail), Err(PolicyChainError::Unrelated));
    assert_eq!(chain(&["z"]).merge(&tail), Err(PolicyChainError::Unrelated));
}

#[test]
fn a_fork_stops_only_those_who_relied_on_its_keys() {
    let mut followed = chain(&["a", "b"]);
    let rival = chain(&["a", "x", "y"]);
    assert_eq!(followed.merge(&rival), Err(PolicyChainError::Fork(Epoch(1))));
    let mut given = PolicyChain::parse(&followed.text(), &Strict).unwrap();
    assert_eq!(given.merge(&rival), Ok(()));
    assert_eq!(given.text(), chain(&["a", "b"]).text());

    let mut other_signers = chain(&[]);
    let proof = certify(&other_signers, proposal(&other_signers, "a"), &[1, 2, 3]);
    other_signers.push(proof, &Strict).unwrap();
    assert_eq!(other_signers.merge(&followed), Ok(()));
}

#[test]
fn a_chain_survives_an_editor_or_the_error_names_it() {
    let text = chain(&["a"]).text();
    let read = |file: String| PolicyChain::parse(&plain_text(file.as_bytes()).unwrap(), &Strict);
    assert_eq!(
        read(format!("\u{feff}{}", text.trim_end().replace('\n', "\r\n"))).unwrap().text(),
        text
    );
    let wrapped = (90..94).map(|at| format!("{}\n{}", &text[..at], &text[at..]));
    for file in wrapped.chain([format!("\n{text}"), text.replace('\n', " \n")]) {
        assert!(read(file).unwrap_err().to_string().contains("an editor"));
    }
}

/// The other verifiers read these files. `QUORATE_UPDATE=1` writes them.
#[test]
fn the_shared_vectors_are_current() {
    let valid = [("chain", &["a", "b", "c"][..]), ("fork", &["a", "x"])];
    let mut files =
        Vec::from(valid.map(|(name, configs)| (name.to_owned(), chain(configs).text())));
    files.push(("recover".to_owned(), recovered().text()));
    files.extend(group_vectors().into_iter().chain(site_vectors()).chain(split::vectors()));
    for (name, proof) in invalid_proofs() {
        files.push((format!("invalid-{name}"), appended(&chain(&["a"]).text(), ORIGIN, &proof)));
    }
    for (name, text) in files {
        let path = format!("{}/testdata/epochs/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("QUORATE_UPDATE").is_some() {
            std::fs::write(&path, &text).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), text, "{name}");
        assert_eq!(policy_chain(text.as_bytes()), !name.starts_with("invalid"), "{name}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(64)
    })]

    #[test]
    fn a_chain_is_read_as_it_was_written(configs in prop::collection::vec("(?s).{0,40}", 0..4)) {
        let text = chain(&configs.iter().map(String::as_str).collect::<Vec<_>>()).text();
        prop_assert_eq!(PolicyChain::parse(&text, &Strict).unwrap().text(), text);
    }

    #[test]
    fn only_a_prefix_of_a_chain_is_valid(from in 2..10_usize, to in 2..10_usize, junk in ".{0,9}") {
        let whole = chain(&["a", "b"]).text();
        let lines: Vec<_> = whole.split_inclusive('\n').collect();
        for middle in ["", &junk] {
            let text = [&lines[..from], &[middle], &lines[to..]].concat().concat();
            prop_assert!(!policy_chain(text.as_bytes()) || whole.starts_with(&text));
        }
    }
}

#[test]
fn a_fetched_text_counts_only_from_the_given_policy_on() {
    let whole = chain(&["a", "b", "c"]);
    for epoch in (0..3).map(Epoch) {
        let known = PolicyChain::of(whole.at(epoch).unwrap().clone()).unwrap();
        assert_eq!(
            known.parse_sequel(&whole.text(), &Strict).ok(),
            whole.since(epoch).map(Into::into)
        );
    }
    let stranger = PolicyChain::of(chain(&["z"]).newest().clone()).unwrap();
    assert!(stranger.parse_sequel(&whole.text(), &Strict).is_err());
}

#[test]
fn recorded_responses_verify_under_the_policy_of_their_epoch() {
    use quorate_proof::{parse_request, parse_response, verify, verify_read};
    let read = |name: &str| {
        std::fs::read(format!("{}/testdata/epochs/recorded/{name}", env!("CARGO_MANIFEST_DIR")))
            .unwrap()
    };
    let chain = PolicyChain::parse(str::from_utf8(&read("chain.txt")).unwrap(), &Strict).unwrap();
    let verifies = |kind, recorded, epoch| {
        let sent = parse_request(&read(&format!("{kind}-{recorded}/request.http"))).unwrap();
        let received =
            parse_response(&read(&format!("{kind}-{recorded}/response.http")), &sent.method)
                .unwrap();
        let policy = chain.at(Epoch(epoch)).unwrap();
        match kind {
            "read" => verify_read(policy, &Strict, &sent, &received).is_ok(),
            _ => verify(policy, &Strict, &sent, &received).is_ok(),
        }
    };
    for kind in ["read", "write"] {
        assert!((0..3).all(|it| verifies(kind, it, it)) && !verifies(kind, 2, 0), "{kind}");
    }
}

/// Epoch 2 of this chain begins with a recovery.
fn recovered() -> PolicyChain {
    let mut chain = chain(&["a"]);
    let mut next = NextEpoch { kind: EpochKind::Recover, ..proposal(&chain, "r") };
    next.successors[0].policy = next.successors[0].policy.replacen(" next ", " recover ", 1);
    chain.push(certify(&chain, next, &[0, 1, 3]), &Strict).unwrap();
    chain
}

#[test]
fn a_recovery_counts_only_if_the_user_gives_it() {
    let given = PolicyChain::parse(&recovered().text(), &Strict).unwrap();
    assert_eq!((given.epoch(), given.certifying(20)), (Epoch(2), given.newest()));
    for (known, expected) in [(&[][..], &["a"][..]), (&["a", "b"], &["a", "b"])] {
        let mut client = chain(known);
        assert_eq!(
            client.parse_sequel(&given.text(), &Strict).unwrap().chains()[0].epoch(),
            Epoch(1)
        );
        client.merge(&given).unwrap();
        assert_eq!(client.text(), chain(expected).text());
    }
}

/// Adds a proof to a text without checking it.
fn appended(text: &str, origin: &str, EpochProof { certificate, next }: &EpochProof) -> String {
    let lines = |it: &Successor| {
        format!("policy {}\nconfig {}\n", STANDARD.encode(&it.policy), STANDARD.encode(&it.config))
    };
    let kind = next.kind.word();
    let certificate = STANDARD.encode(certificate.to_wire());
    format!("{text}end {kind} {origin}\ncertificate {certificate}\n")
        + &String::from_iter(next.successors.iter().map(lines))
}

/// A proof that these members of a quorum have appointed the keys of `next`.
fn appoint(chain: &PolicyChain, next: &str, quorum: &Quorum, signers: &[u16]) -> EpochProof {
    let mut proposal = proposal(chain, "a");
    let policy = &mut proposal.successors[0].policy;
    policy.replace_range(policy.find('\n').unwrap() + 1.., next);
    certify_by(chain, proposal, quorum, signers)
}

fn certify_by(
    chain: &PolicyChain,
    proposal: NextEpoch,
    quorum: &Quorum,
    signers: &[u16],
) -> EpochProof {
    let mut proof = certify(chain, proposal, &[]);
    let StableCertificate { head, record, cosignatures, .. } = &mut proof.certificate;
    let text = head_text(chain.newest().origin_text(), head);
    let sign = |&id: &u16| Cosignature {
        replica: ReplicaId(id),
        signature: quorum.cosign(id.into(), &text, record.time.seconds()),
    };
    *cosignatures = signers.iter().map(sign).collect();
    proof
}

/// A bundle whose group g1 gets new members, by its own word and by that of g0.
fn group_vectors() -> [(String, String); 2] {
    let quorum = |first: usize| {
        let all = Quorum::new(12);
        Quorum {
            cosigners: all.cosigners[first..][..4].into(),
            logs: all.logs[first..][..4].into(),
            ..all
        }
    };
    let part = |name, first| {
        let origin = GroupOrigin { base: quorum(0).origin, group: GroupId::parse(name).unwrap() };
        "# quorate-rules/2\n# quorate-tenant/1 path /kv/{tenant}\n".to_owned()
            + &group_policy(&origin, &quorum(first).members(), 3)
    };
    let bundle =
        format!("quorate-groups/1\npolicy g0\n{}policy g1\n{}", part("g0", 0), part("g1", 4));
    let tree = PolicyTree::parse(&bundle, &Strict).unwrap();
    [("groups", 4), ("invalid-sibling", 0)].map(|(name, signers)| {
        let proof = appoint(&tree.chains()[1], &part("g1", 8), &quorum(signers), &[0, 1, 2]);
        (name.to_owned(), appended(&tree.text(), &format!("{ORIGIN}/g1"), &proof))
    })
}

#[test]
fn a_change_in_one_group_leaves_the_other_alone() {
    let [(_, text), _] = group_vectors();
    let changed = PolicyTree::parse(&text, &Strict).unwrap();
    let mut pinned = PolicyTree::of(changed.root().clone()).unwrap();
    let epochs = |text: &str| {
        Vec::from_iter(
            pinned
                .chains()
                .iter()
                .map(|it| it.parse_sequel(text, &Strict).unwrap().chains()[0].epoch().0),
        )
    };
    assert_eq!(epochs(&text), [0, 1]);
    assert_eq!(epochs(&changed.text_for(GroupId::parse("g0").unwrap())), [0, 0]);
    let mut newer = PolicyTree::of(changed.current().unwrap()).unwrap();
    assert_eq!((pinned.merge(&changed), newer.merge(&changed)), (Ok(()), Ok(())));
    assert_eq!([pinned.text(), newer.text()], [&*text; 2]);
}

/// Three sites get a new epoch, by the word of two of them and by that of one.
fn site_vectors() -> [(String, String); 2] {
    let quorum = Quorum::new(12);
    let policy =
        sites_policy(&quorum.origin, &quorum.members(), &["a", "b", "c"].map(String::from), 3);
    let chain = PolicyChain::parse(&policy, &Strict).unwrap();
    [("sites", &[0, 1, 2, 4, 5, 6][..]), ("invalid-one-site", &[0, 1, 2, 3, 4, 5, 8, 9])].map(
        |(name, signers)| {
            (
                name.to_owned(),
                appended(&chain.text(), ORIGIN, &appoint(&chain, &policy, &quorum, signers)),
            )
        },
    )
}

#[test]
fn a_stored_certificate_counts_only_up_to_the_end_of_its_epoch() {
    let changed = |known: &PolicyChain, epoch: u64, size: u64, later_ms: u64| {
        let mut certificate = known.end_of(Epoch(epoch)).unwrap().certificate.clone();
        let mut entry = Entry::parse(&certificate.last_entry).unwrap();
        let record = &mut certificate.record;
        record.next_index = Index(size);
        record.time = UnixMillis(record.time.0 + later_ms);
        entry.index = Index(size - 1);
        entry.time = record.time;
        entry.state = state_digest(record);
        let mut frontier = Frontier::new();
        (1..size).for_each(|_| frontier.push(Digest::ZERO));
        certificate.path = frontier.append(&[entry.leaf()]).swap_remove(0);
        certificate.head = Head { size, root: frontier.root() };
        certificate.last_entry = entry.text();
        cosign(&members(Epoch(epoch)), &mut certificate, &[0, 1, 3]);
        let end = known.verify_stored(&Strict, &certificate);
        end.map(|end| end.map(|end| end.index.0)).map_err(|error| error.code())
    };
    let known = chain(&["a", "b"]);
    assert_eq!(changed(&known, 1, 15, 0), Ok(Some(19)));
    assert_eq!(changed(&known, 1, 15, 1), Err("epoch-ended"));
    assert_eq!(changed(&known, 1, 20, 0), Err("epoch-ended"), "another head of the end's size");
    assert!(changed(&known, 1, 21, 0).is_err());
    for known in [known, recovered()] {
        assert_eq!(changed(&known, 0, 5, 0), Ok(Some(9)));
        assert!(known.proofs().all(|end| known.verify_stored(&Strict, &end.certificate).is_ok()));
    }
}
