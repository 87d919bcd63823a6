use super::*;
use crate::checkpoints::{PART_BYTES, TIMED_MAGIC};
use quorate_proof::sha256;
use quorate_types::FaultModel;
use std::collections::VecDeque;

const NAME: PieceName = PieceName { version: Digest([7; 32]), piece: Piece::Folder };
const TICK_MS: u64 = 250;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Supplier {
    Correct,
    Refusing(NoOffer),
    /// It offers the right file, and sends other bytes.
    OtherBytes,
    /// Likewise, and they look like a state that ends with times.
    OtherHead,
    FalseLength,
    /// It offers the right file, and sends nothing.
    Mute,
    Silent,
}
use Supplier::*;

/// The replica r3, whose peers r0 to r2 answer in that order. r4 is a learner.
struct Cluster {
    fetch: VersionFetch,
    suppliers: Vec<(ReplicaId, Supplier)>,
    piece: Vec<u8>,
    room: u64,
    now: u64,
    file: Vec<u8>,
    /// The length of the longest file that was written.
    longest: usize,
    adopted: Option<Offer>,
    first: Option<Digest>,
}

impl Cluster {
    fn new(suppliers: &[Supplier], length: u64) -> Self {
        Self {
            fetch: VersionFetch::new(Committee::new(4, FaultModel::Bft).unwrap()),
            suppliers: [0, 1, 2, 4].map(ReplicaId).into_iter().zip(suppliers.to_vec()).collect(),
            piece: vec![1; length as usize],
            room: u64::MAX,
            now: 0,
            file: Vec::new(),
            longest: 0,
            adopted: None,
            first: None,
        }
    }

    fn answer(&self, supplier: Supplier, message: VersionMessage) -> Option<VersionMessage> {
        let hash = sha256(&self.piece);
        let length = self.piece.len() as u64;
        match (message, supplier) {
            (_, Silent) | (VersionMessage::Ask { .. }, Mute) => None,
            (VersionMessage::Want(wanted), Refusing(reason)) => {
                Some(VersionMessage::Have(wanted, Err(reason)))
            }
            (VersionMessage::Want(wanted), _) => {
                let bytes = if supplier == FalseLength { u64::MAX } else { length };
                let (output, wait_ms) = if supplier == Correct { ("up", 9) } else { ("", 0) };
                let readiness = Readiness { output: Some(output.to_owned()), wait_ms };
                Some(VersionMessage::Have(wanted, Ok(Offer { hash, bytes, readiness })))
            }
            (VersionMessage::Ask { from, .. }, _) => {
                let mut bytes =
                    self.piece[from as usize..length.min(from + PART_BYTES) as usize].to_vec();
                if supplier == OtherBytes {
                    bytes.fill(2);
                } else if supplier == OtherHead && from == 0 {
                    bytes[..32].copy_from_slice(&[&TIMED_MAGIC[..], &9_u64.to_le_bytes()].concat());
                }
                Some(VersionMessage::Part { hash, length, from, bytes })
            }
            (other, _) => panic!("a fetcher sent {other:?}"),
        }
    }

    fn apply(&mut self, effect: VersionEffect) -> Option<VersionInput> {
        match effect {
            VersionEffect::Send(to, message) => {
                let (_peer, supplier) = self.suppliers.iter().find(|(peer, _)| *peer == to)?;
                let frame = self.answer(*supplier, message)?.frame();
                let answer = VersionMessage::from_frame(&frame).unwrap().unwrap();
                let is_part = matches!(answer, VersionMessage::Part { .. });
                assert_eq!(VersionMessage::is_part(&frame), is_part);
                return Some(VersionInput::Message(to, answer));
            }
            VersionEffect::NameFirst(version, readiness) => {
                assert_eq!(readiness.wait_ms, 9);
                self.first = Some(version);
            }
            VersionEffect::Write { from, bytes } => {
                assert!(from == 0 || from == self.file.len() as u64, "parts come in order");
                self.file.truncate(from as usize);
                self.file.extend(bytes);
                self.longest = self.longest.max(self.file.len());
            }
            VersionEffect::Adopt { offer, .. } => {
                let is_adopted = sha256(&self.file) == offer.hash;
                self.adopted = is_adopted.then_some(offer);
                return Some(VersionInput::Finished { is_adopted });
            }
        }
        None
    }

    /// Runs until something was stored, or for this long. Returns the progress.
    fn run(&mut self, wanted: Wanted, time_ms: u64) -> Option<FetchProgress> {
        let end = self.now + time_ms;
        while self.now < end && self.adopted.is_none() && self.first.is_none() {
            let up = self.suppliers.iter().map(|(peer, _)| *peer).collect();
            let tick = VersionInput::Tick { wanted: Some(wanted), up, room: self.room };
            let mut inputs = VecDeque::from([tick]);
            while let Some(input) = inputs.pop_front() {
                let mut effects = Vec::new();
                self.fetch.handle(self.now, input, &mut effects);
                inputs.extend(effects.into_iter().filter_map(|effect| self.apply(effect)));
            }
            self.now += TICK_MS;
        }
        self.fetch.progress(self.now)
    }
}

#[test]
fn a_byzantine_supplier_only_delays_a_piece_and_cannot_change_its_readiness() {
    for byzantine in [OtherBytes, OtherHead, FalseLength, Mute, Silent, Refusing(NoOffer::Lacks)] {
        for position in 0..3 {
            let mut suppliers = [Correct; 3];
            suppliers[position] = byzantine;
            let mut cluster = Cluster::new(&suppliers, 2 * PART_BYTES + 5);
            assert_eq!(cluster.run(Wanted::Piece(NAME), 10_000), None, "{suppliers:?}");
            assert!(cluster.file == cluster.piece, "{suppliers:?}");
            assert_eq!(cluster.longest, cluster.piece.len());
            let readiness = Readiness { output: Some("up".to_owned()), wait_ms: 9 };
            assert_eq!(cluster.adopted.unwrap().readiness, readiness, "{suppliers:?}");
        }
    }
}

#[test]
fn correct_suppliers_need_no_second_tick_even_for_an_empty_piece() {
    for length in [0, 1, PART_BYTES, 5 * PART_BYTES] {
        let mut cluster = Cluster::new(&[Correct; 3], length);
        assert_eq!(cluster.run(Wanted::Piece(NAME), TICK_MS), None, "{length}");
        assert_eq!(cluster.adopted.unwrap().bytes, length);
    }
}

#[test]
fn nothing_is_taken_from_fewer_than_f_plus_1_members_and_the_reason_is_named() {
    let refused = FetchProgress::Refused;
    let [lacks, private, unhashed] =
        [NoOffer::Lacks, NoOffer::NotShared, NoOffer::Unhashed].map(Refusing);
    for (suppliers, expected) in [
        (&[Correct, lacks, lacks, Correct][..], refused(NoOffer::Lacks)),
        (&[Correct, private, private], refused(NoOffer::NotShared)),
        (&[lacks, unhashed, unhashed], refused(NoOffer::Unhashed)),
        (&[Correct, FalseLength, lacks], FetchProgress::Differing),
        (&[Correct, Silent, lacks], FetchProgress::Asking),
        (&[], refused(NoOffer::Lacks)),
    ] {
        for wanted in [Wanted::Piece(NAME), Wanted::FirstName] {
            let mut cluster = Cluster::new(suppliers, 9);
            assert_eq!(cluster.run(wanted, 5_000), Some(expected), "{suppliers:?}");
            assert_eq!((cluster.longest, cluster.first), (0, None));
        }
    }
}

#[test]
fn the_first_version_is_the_one_that_f_plus_1_members_name() {
    let mut cluster = Cluster::new(&[FalseLength, Correct, Correct], 0);
    cluster.run(Wanted::FirstName, TICK_MS);
    assert_eq!(cluster.first, Some(sha256(b"")));
}

#[test]
fn a_fetch_waits_for_room_and_names_its_source() {
    let mut cluster = Cluster::new(&[Mute, Correct, Correct], 10);
    cluster.room = 29;
    assert_eq!(cluster.run(Wanted::Piece(NAME), 5_000), Some(FetchProgress::NoRoom(30)));
    cluster.room = 30;
    let receiving = FetchProgress::Receiving { source: ReplicaId(0), received: 0, bytes: 10 };
    assert_eq!(cluster.run(Wanted::Piece(NAME), 1_000), Some(receiving));
    assert_eq!(cluster.run(Wanted::Piece(NAME), 10_000), None);
}
