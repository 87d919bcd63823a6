use super::*;
use proptest::{prelude::*, sample::Index, test_runner::RngSeed};
use quorate_crypto::{Domain, MacKeyring, VoteKeys, VoteSigner};
use quorate_proof::{GroupId, Origin};
use quorate_protocol::{
    ring::rules::RingSettings,
    wire::{Ballot, Complaint, GroupRecord, Header, Phase, Prepared, RingRequest, Vote},
};
use quorate_service::{Drive, State};
use quorate_types::{
    Committee, Digest, FaultModel, PublicKey, ReplicaId, Request, Slot, View, Wire,
};

fn origin(group: &str) -> String {
    format!("shop.example/quorate/0123456789abcdef/ring/{group}")
}

fn rounds() -> Drive<Rounds> {
    Drive::new(service())
}

fn service() -> Rounds {
    let (keys, committee) = (MacKeyring::new(1), Committee::new(3, FaultModel::Hybrid).unwrap());
    let origin = Origin::parse("shop.example/quorate/0123456789abcdef/hybrid").unwrap();
    let settings = RingSettings { committee, window: 4, term_blocks: 1_000 };
    let groups = ["g0", "g1"].map(|it| crate::RingGroup {
        id: GroupId::parse(it).unwrap(),
        policy: Digest::ZERO,
        keys: VoteKeys::Mac(keys),
        settings,
    });
    Rounds::new(&keys.policy(&origin, committee).unwrap(), &groups).unwrap()
}

fn key(replica: ReplicaId) -> VoteSigner {
    VoteSigner::Mac { keyring: MacKeyring::new(1), replica }
}

fn poll(group: &str, height: u64) -> Request {
    let header = Header { view: View(0), slot: Slot(height), digest: Digest::ZERO };
    let ballot = |signer, phase| {
        let vote = Vote::sign(header, phase, signer, &key(signer), &Domain::new(&origin(group)), 0);
        Ballot { signer, signature: vote.signature }
    };
    let proposal = ballot(ReplicaId(0), Phase::PrePrepare);
    let poll = Prepared { header, proposal, prepares: vec![ballot(ReplicaId(1), Phase::Prepare)] };
    request(GroupId::parse(group).unwrap(), &RingRequest::Polls(vec![poll]))
}

fn listed(rounds: &mut Drive<Rounds>) -> Vec<Round> {
    serde_json::from_slice(&rounds.ask("GET", ROUNDS_PATH, "").body).unwrap()
}

#[test]
fn a_round_sorts_the_blocks_of_one_time_by_group_and_changes_the_seed() {
    let mut rounds = rounds();
    for (time, group, height) in
        [(0, "g1", 1), (0, "g0", 1), (0, "g1", 2), (1, "g0", 1), (2, "g0", 2)]
    {
        rounds.index = time;
        assert_eq!(rounds.send(&poll(group, height)).status, 200);
    }
    let [first, second] = listed(&mut rounds).try_into().unwrap();
    let blocks: Vec<_> = first.blocks.iter().map(|it| (it.group.as_str(), it.height)).collect();
    assert_eq!((blocks, second.blocks.len()), (vec![("g0", 1), ("g1", 1), ("g1", 2)], 1));
    assert_ne!(first.seed, second.seed);
}

#[test]
fn votes_for_another_group_or_by_another_member_change_nothing() {
    let mut rounds = rounds();
    let moved = Request { path: "/groups/g0/polls".to_owned(), ..poll("g1", 1) };
    let forged =
        Complaint::sign(View(0), ReplicaId(1), &key(ReplicaId(2)), &Domain::new(&origin("g0")));
    let forged = request(GroupId::parse("g0").unwrap(), &RingRequest::Complaint(forged));
    assert_eq!([moved, forged, poll("g", 1)].map(|it| rounds.send(&it).status), [400; 3]);
    assert!(rounds.state.is_empty());
}

#[test]
fn the_state_keeps_one_window_of_digests_and_256_rounds() {
    let mut rounds = rounds();
    let last = (1..=300).fold(None, |_, height| Some(rounds.send(&poll("g0", height)))).unwrap();
    let record = GroupRecord::from_wire(&last.body, 1_000).unwrap();
    assert_eq!((record.height, record.digests.len()), (Slot(300), 4));
    assert!(listed(&mut rounds).iter().map(|it| it.number).eq(44..300));
    assert_eq!(rounds.state.len(), 256 + 2);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn a_damaged_poll_is_never_ordered(at: Index, bit in 0..8_u8) {
        let (mut rounds, poll) = (rounds(), poll("g0", 1));
        let mut body = poll.body.to_vec();
        *at.get_mut(&mut body) ^= 1_u8 << bit;
        rounds.send(&Request { body: body.into(), ..poll });
        prop_assert_eq!(rounds.state.root(), State::new().root());
    }

    #[test]
    fn a_line_has_one_spelling(key: [u8; 32], window in 1_u64.., at: Index, extra: char) {
        let (policy, vote_keys) = (Digest(key), vec![PublicKey(key); 3]);
        let line = RingLine { group: GroupId::ROOT, policy, window, term_blocks: 1, vote_keys };
        let mut text = line.to_string();
        prop_assert_eq!(RingLine::parse(&text), Some(line.clone()));
        text.insert(at.index(text.len()), extra);
        prop_assert_ne!(RingLine::parse(&text), Some(line));
    }
}

#[test]
fn a_gateway_orders_only_empty_reads_and_the_votes_of_members() {
    let (post, read) = (poll("g0", 1), request(GroupId::parse("g0").unwrap(), &RingRequest::Read));
    let admits = |like: &Request, path: &str| {
        service().admit(&State::new(), &Request { path: path.into(), ..like.clone() }).is_ok()
    };
    assert!(admits(&post, &post.path) && admits(&read, &read.path) && admits(&read, ROUNDS_PATH));
    assert!(!admits(&post, "/anything") && !admits(&post, "/groups/g1/polls"));
    assert!(!admits(&Request { body: post.body, ..read }, ROUNDS_PATH));
}
