use super::*;
use proptest::prelude::*;
use quorate_types::Wire as _;
use std::collections::BTreeSet;

const RECEIVER: ReplicaId = ReplicaId(0);
const SENDER: ReplicaId = ReplicaId(1);
const BYZANTINE: ReplicaId = ReplicaId(2);

/// Two correct replicas, and the messages in transit to them.
#[derive(Clone, Debug)]
struct Fixture {
    now: Time,
    replicas: [Bodies; 2],
    /// Each message with its sender and its receiver.
    in_transit: BTreeSet<(ReplicaId, ReplicaId, Message)>,
    delivered: Vec<(ReplicaId, Whole)>,
    blamed: BTreeSet<ReplicaId>,
    held: usize,
}

impl Fixture {
    fn new(piece_bytes: usize) -> Self {
        let replicas = [RECEIVER, SENDER].map(|me| Bodies { piece_bytes, ..Bodies::new(me, 3) });
        let in_transit = BTreeSet::new();
        let blamed = BTreeSet::new();
        Self { now: Time(0), replicas, in_transit, delivered: Vec::new(), blamed, held: 0 }
    }

    fn handle(&mut self, at: ReplicaId, input: Input) {
        let mut out = Vec::new();
        self.replicas[at.position()].handle(self.now, input, &mut out);
        for effect in out {
            match effect {
                Effect::Send(BYZANTINE, _) => {}
                Effect::Send(to, message) => _ = self.in_transit.insert((at, to, message)),
                Effect::Deliver(from, whole) => self.delivered.push((from, whole)),
                Effect::PeerHas(..) => self.held += 1,
                Effect::Malformed(peer) => _ = self.blamed.insert(peer),
            }
        }
    }

    fn receive(&mut self, from: ReplicaId, message: Message) {
        self.handle(RECEIVER, Input::Message(from, message));
    }

    fn pass(&mut self, time: Duration) {
        self.now = self.now.plus(time);
        [RECEIVER, SENDER].into_iter().for_each(|at| self.handle(at, Input::Tick));
    }

    /// Delivers all messages in transit. Returns their size in bytes.
    fn settle(&mut self) -> usize {
        let mut bytes = 0;
        while let Some((from, to, message)) = self.in_transit.pop_first() {
            bytes += message.to_wire().len();
            self.handle(to, Input::Message(from, message));
        }
        bytes
    }

    fn send(&mut self, message: &impl BorshSerialize) {
        let encoded = encode(message, |bytes| {
            let body = Body::new(Bytes::copy_from_slice(bytes));
            self.handle(SENDER, Input::Keep(body.clone()));
            Some(body.name())
        });
        let Encoded::Outline(outline) = encoded else { panic!("it has no large body") };
        self.in_transit.insert((SENDER, RECEIVER, Message::Outline(outline)));
    }
}

fn outline_of(name: Name) -> Message {
    Message::Outline(Outline { parts: vec![(Bytes::new(), name)], rest: Bytes::new() })
}

#[test]
fn a_message_without_a_large_body_keeps_its_wire_form() {
    let message = (7_u8, Bytes::from(vec![1; LARGE_BYTES]));
    let encoded = encode(&message, |_| None);
    assert!(matches!(encoded, Encoded::Plain(bytes) if bytes == message.to_wire()));
}

#[test]
fn a_body_crosses_a_link_once_in_however_many_messages() {
    let mut scene = Fixture::new(64 << 10);
    let [first, second] = [1, 2].map(|byte| Bytes::from(vec![byte; LARGE_BYTES + 3]));
    let body = Body::new(first.clone());
    scene.handle(SENDER, Input::Keep(body.clone()));
    scene.receive(SENDER, Message::Offer(body.name()));
    assert_eq!(scene.in_transit.len(), PIECES_AHEAD);
    assert_eq!((scene.settle() / LARGE_BYTES, scene.held), (1, 1));
    let message = (7_u8, first, "between".to_owned(), second, 9_u16);
    for carried in [LARGE_BYTES..LARGE_BYTES + 4_000, 0..200] {
        scene.send(&message);
        assert!(carried.contains(&scene.settle()));
        assert!(message == scene.delivered.pop().unwrap().1.decode().unwrap());
    }
}

#[test]
fn slow_pieces_are_asked_for_again_only_until_the_first_has_arrived() {
    let mut scene = Fixture::new(1);
    let body = Body::new(Bytes::from_static(b"slow"));
    scene.receive(SENDER, outline_of(body.name()));
    for offset in 0..4 {
        scene.in_transit.clear();
        (0..20).for_each(|_| scene.pass(TICK));
        assert_eq!(scene.in_transit.is_empty(), offset > 0);
        scene.receive(SENDER, Message::Piece(body.name(), offset, body.piece(offset, 1).unwrap()));
    }
    assert_eq!(scene.delivered.len(), 1);
}

/// The model has a body of two pieces, any order, any loss, timeouts, and three forged messages.
#[test]
fn in_every_state_only_the_right_body_arrives_and_it_still_can() {
    let body = Body::new(Bytes::from_static(b"ab"));
    let name = body.name();
    let piece = |at, bytes| Message::Piece(name, at, Bytes::from_static(bytes));
    let forgeries =
        [outline_of(name), piece(0, b"a"), piece(1, b"b"), piece(1, b"x"), Message::Gone(name)];
    let mut first = Fixture::new(1);
    first.handle(SENDER, Input::Keep(body.clone()));
    first.in_transit.insert((SENDER, RECEIVER, outline_of(name)));
    let mut ahead = vec![(first, 3, 2)];
    let mut seen = BTreeSet::new();
    let mut caught = false;
    while let Some((scene, forgeries_left, timeouts_left)) = ahead.pop() {
        if !seen.insert(quorate_proof::sha256(format!("{scene:?} {forgeries_left}").as_bytes())) {
            continue;
        }
        let mut calm = scene.clone();
        calm.receive(SENDER, outline_of(name));
        calm.pass(PIECE_TIMEOUT_MAX * TIMEOUTS_MAX);
        calm.handle(SENDER, Input::Keep(body.clone()));
        calm.settle();
        assert!(calm.delivered.iter().any(|(from, _)| *from == SENDER), "{scene:?}");
        assert!(calm.delivered.iter().all(|(_, it)| it.bodies()[0].bytes() == "ab"), "{scene:?}");
        assert!(!calm.blamed.contains(&SENDER), "{scene:?}");
        caught |= calm.blamed.contains(&BYZANTINE);
        if !scene.delivered.is_empty() {
            continue;
        }
        for in_transit in &scene.in_transit {
            let mut next = scene.clone();
            let (from, to, message) = next.in_transit.take(in_transit).unwrap();
            ahead.push((next.clone(), forgeries_left, timeouts_left));
            next.handle(to, Input::Message(from, message));
            ahead.push((next, forgeries_left, timeouts_left));
        }
        let forgeries = if forgeries_left > 0 { &forgeries[..] } else { &[] };
        for forgery in forgeries {
            let mut next = scene.clone();
            next.receive(BYZANTINE, forgery.clone());
            ahead.push((next, forgeries_left - 1, timeouts_left));
        }
        if timeouts_left > 0 {
            let mut next = scene;
            next.pass(PIECE_TIMEOUT);
            ahead.push((next, forgeries_left, timeouts_left - 1));
        }
    }
    assert!(caught && seen.len() > 1_000, "{} states", seen.len());
}

#[test]
fn a_peer_fills_only_its_own_share_and_only_for_a_while() {
    let mut scene = Fixture::new(8);
    let right = Body::new(Bytes::from_static(b"right"));
    scene.handle(SENDER, Input::Keep(right.clone()));
    scene.receive(SENDER, Message::Offer(right.name()));
    scene.settle();
    for number in 0..400_u64 {
        let junk = Body::new(number.to_wire().into());
        scene.receive(BYZANTINE, Message::Offer(junk.name()));
        if number < 200 {
            scene.receive(BYZANTINE, Message::Piece(junk.name(), 0, junk.bytes().clone()));
        }
    }
    let kept = |scene: &Fixture| {
        let it = &scene.replicas[0];
        (it.of_length(5).len(), it.of_length(8).len(), it.peers[2].waiting.len())
    };
    assert_eq!(kept(&scene), (1, MESSAGE_BYTES_MAX / LARGE_BYTES, WAITING_MAX));
    (0..4 * WAITING_MAX).for_each(|_| scene.pass(PIECE_TIMEOUT_MAX));
    assert_eq!(kept(&scene), (0, 0, 0));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_numbers_of_a_peer_break_anything(
        output in prop::collection::vec((0..5, 0..6_usize, 0..6_usize, 0..4_usize), 0..30),
    ) {
        let numbers = [0, 1, 2, 3, 1 << 32, u64::MAX];
        let mut scene = Fixture::new(2);
let body = Body::new(Bytes::from_static(b"abc"));
        scene.handle(RECEIVER, Input::Keep(body.clone()));
        for (kind, length, offset, bytes) in output {
            let name = Name { length: numbers[length], ..body.name() };
            scene.receive(BYZANTINE, match kind {
                0 => outline_of(name),
                1 => Message::Offer(name),
                2 => Message::Ask(name, numbers[offset]),
                3 => Message::Piece(name, numbers[offset], body.bytes().slice(..bytes)),
                _ => Message::Gone(name),
            });
        }
        prop_assert!(scene.delivered.iter().all(|(_, it)| it.bodies()[0].bytes() == "abc"));
    }
}
