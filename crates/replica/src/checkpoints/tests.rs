mod cluster;

use super::*;
use quorate_types::{Committee, FaultModel, ReplicaId};

const TIMEOUT_MS: u64 = 1_000;
const STATE: PackedState =
    PackedState { next: Index(9), digest: Digest([7; 32]), bytes: PART_BYTES + 1 };

/// Returns a fetcher to which these replicas have announced [`STATE`].
fn fetcher(holders: &[u16]) -> Fetcher {
    let mut fetcher = Fetcher::new(Committee::new(4, FaultModel::Bft).unwrap(), TIMEOUT_MS);
    for holder in holders {
        step(&mut fetcher, 0, FetchInput::Announced(ReplicaId(*holder), vec![STATE]));
    }
    fetcher
}

/// Handles an input, and returns its last effect.
fn step(fetcher: &mut Fetcher, now: u64, input: FetchInput) -> Option<FetchEffect> {
    let mut effects = Vec::new();
    fetcher.handle(now, input, &mut effects);
    effects.pop()
}

fn need(needed: u64) -> FetchInput {
    FetchInput::Need { needed: Index(needed), up: (0..4).map(ReplicaId).collect() }
}

fn part(sender: u16, from: u64, bytes: u64) -> FetchInput {
    let bytes = vec![0; usize::try_from(bytes).unwrap()];
    FetchInput::Part { sender: ReplicaId(sender), state: STATE, from, bytes }
}

fn ask(to: u16, from: u64) -> Option<FetchEffect> {
    Some(FetchEffect::Ask { to: ReplicaId(to), state: STATE, from })
}

#[test]
fn only_a_useful_state_that_a_correct_replica_holds_is_fetched() {
    assert_eq!(step(&mut fetcher(&[2]), 0, need(9)), None);
    assert_eq!(step(&mut fetcher(&[2, 9]), 0, need(9)), None, "r9 is no member");
    assert_eq!(step(&mut fetcher(&[2, 3]), 0, need(10)), None);
    assert_eq!(step(&mut fetcher(&[2, 3]), 0, need(9)), ask(2, 0));
}

#[test]
fn a_source_that_sends_single_bytes_is_replaced_in_time() {
    let mut fetcher = fetcher(&[0, 1]);
    assert_eq!(step(&mut fetcher, 0, need(9)), ask(0, 0));
    for sent in 0..3 {
        assert_eq!(step(&mut fetcher, 300 * sent, part(0, sent, 1)), ask(0, sent + 1));
    }
    assert_eq!(step(&mut fetcher, TIMEOUT_MS, need(9)), ask(1, 3));
}

#[test]
fn parts_that_were_not_asked_for_are_not_written() {
    let mut fetcher = fetcher(&[0, 1]);
    step(&mut fetcher, 0, need(9));
    for wrong in [part(1, 0, 5), part(0, 1, 5), part(0, 0, 0), part(0, 0, PART_BYTES + 1)] {
        assert_eq!(step(&mut fetcher, 1, wrong), None);
    }
}

#[test]
fn a_peer_that_spoils_the_first_part_and_falls_silent_cannot_do_so_again() {
    let mut fetcher = fetcher(&[0, 1]);
    step(&mut fetcher, 0, need(9));
    step(&mut fetcher, 0, part(0, 0, PART_BYTES));
    assert_eq!(step(&mut fetcher, TIMEOUT_MS, need(9)), ask(1, PART_BYTES));
    let adopt = step(&mut fetcher, TIMEOUT_MS, part(1, PART_BYTES, 1));
    assert_eq!(adopt, Some(FetchEffect::Adopt { state: STATE, sender: None }), "nobody is blamed");
    assert_eq!(step(&mut fetcher, 100 * TIMEOUT_MS, need(9)), None, "the file is being checked");
    step(&mut fetcher, 100 * TIMEOUT_MS, FetchInput::Finished { is_adopted: false });
    assert_eq!(step(&mut fetcher, 100 * TIMEOUT_MS, need(9)), ask(1, 0));
}

#[test]
fn frames_keep_their_released_bytes() {
    let state = [&9_u64.to_le_bytes()[..], &[7; 32], &STATE.bytes.to_le_bytes()].concat();
    let from = 3_u64.to_le_bytes();
    for (message, bytes) in [
        (StateMessage::Holds(vec![STATE]), [&[0, 1, 0, 0, 0][..], &state].concat()),
        (StateMessage::Ask { state: STATE, from: 3 }, [&[1][..], &state, &from].concat()),
        (
            StateMessage::Part { state: STATE, from: 3, bytes: vec![5] },
            [&[2][..], &state, &from, &[1, 0, 0, 0, 5]].concat(),
        ),
    ] {
        let frame = [&b"quorate-state/1 "[..], &bytes].concat();
        assert_eq!(message.frame(), frame);
        assert_eq!(StateMessage::from_frame(&frame), Some(Ok(message)));
    }
}

#[test]
fn a_byzantine_source_cannot_choose_the_time_of_a_file() {
    let state = PackedState { bytes: (HEAD_BYTES + FileTime::BYTES) as u64, ..STATE };
    let time = |seconds| FileTime::new(seconds, 5).0.to_vec();
    let from = HEAD_BYTES as u64;
    let part =
        |sender, from, bytes| FetchInput::Part { sender: ReplicaId(sender), state, from, bytes };
    for (lie, agreed) in [(-7, 100), (i64::MAX, 101)] {
        let mut fetcher = fetcher(&[]);
        let mut out = Vec::new();
        for holder in 0..3 {
            step(&mut fetcher, 0, FetchInput::Announced(ReplicaId(holder), vec![state]));
        }
        step(&mut fetcher, 0, need(9));
        let file = [&TIMED_MAGIC[..], &1_u64.to_le_bytes(), &time(lie)].concat();
        let asked = step(&mut fetcher, 0, part(0, 0, file));
        assert_eq!(asked, Some(FetchEffect::Ask { to: ReplicaId(2), state, from }));
        for (sender, seconds) in [(0, lie), (0, lie), (9, lie), (1, 100)] {
            assert_eq!(step(&mut fetcher, 0, part(sender, from, time(seconds))), None);
        }
        fetcher.handle(0, part(2, from, time(101)), &mut out);
        assert_eq!(out[0], FetchEffect::Write { from, bytes: time(agreed) });
        assert!(fetcher.is_adopting());
        assert_eq!(FileTime::new(lie, 5).parts(), (lie, 5));
    }
}

#[test]
fn a_fetch_continues_after_all_links_were_down() {
    let mut fetcher = fetcher(&[0, 1]);
    step(&mut fetcher, 0, need(9));
    step(&mut fetcher, 0, part(0, 0, PART_BYTES));
    step(&mut fetcher, TIMEOUT_MS, FetchInput::Need { needed: Index(9), up: Vec::new() });
    assert_eq!(step(&mut fetcher, 2 * TIMEOUT_MS, need(9)), ask(1, PART_BYTES));
}
