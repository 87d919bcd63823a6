//! Tests of queueing, ordering, clogs, cuts and capacity.

use super::*;
use crate::world::network::Bandwidth;
use std::collections::BTreeMap;

const MS: u64 = 1_000_000;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Returns a network with a delay of 10 ms on every link.
fn plain() -> Network {
    Network::even(ms(10), Duration::ZERO)
}

/// Returns limits of 1 MB/s out of a node, and 2 MB/s into it.
fn narrow() -> Bandwidth {
    Bandwidth { up: 8_000_000, down: 16_000_000, inside: None, overseas: None, site: None }
}

/// A message's number, link and length.
type TestMessage = (usize, (usize, usize), u64);

/// An event loop around a transport.
struct Harness {
    transport: Transport,
    queue: BTreeMap<(Time, usize), (TestMessage, Stage)>,
    events: usize,
    sent: usize,
    received: Vec<(usize, u64)>,
}

impl Harness {
    fn new(network: Network) -> Self {
        let transport = Transport::new(network, 4, &mut Rng::new(7));
        Self { transport, queue: BTreeMap::new(), events: 0, sent: 0, received: Vec::new() }
    }

    /// Handles all earlier events, then sends a message.
    fn send(&mut self, at_ms: u64, link: (usize, usize), bytes: u64) {
        self.run_until(Time(at_ms * MS));
        let message = (self.sent, link, bytes);
        self.sent += 1;
        for hop in
            self.transport.send(Time(at_ms * MS), link.0, link.1, bytes).into_iter().flatten()
        {
            self.push(hop, message);
        }
    }

    fn push(&mut self, hop: Hop, message: TestMessage) {
        self.events += 1;
        self.queue.insert((hop.at, self.events), (message, hop.stage));
    }

    /// Returns the number and arrival time, in microseconds, of each received message.
    fn receive(&mut self) -> Vec<(usize, u64)> {
        self.run_until(Time(u64::MAX));
        std::mem::take(&mut self.received)
    }

    fn run_until(&mut self, until: Time) {
        while let Some(entry) = self.queue.first_entry()
            && entry.key().0 <= until
        {
            let ((now, _), (message, stage)) = entry.remove_entry();
            let (_, (from, to), bytes) = message;
            match self.transport.hop(now, from, to, bytes, stage) {
                Some(hop) => {
                    assert!(hop.at >= now, "{message:?} goes back in time");
                    self.push(hop, message);
                }
                None => self.received.push((message.0, now.0 / 1_000)),
            }
        }
    }

    fn counts(&self) -> Counts {
        let mut counts = Counts::new();
        self.transport.count(&mut counts);
        counts
    }
}

#[test]
fn without_bandwidth_and_clogs_a_message_takes_one_event() {
    let mut harness = Harness::new(plain());
    assert!(!harness.transport.limits_bandwidth());
    harness.send(1, (0, 1), 1 << 20);
    harness.send(1, (2, 1), 1 << 20);
    assert_eq!(harness.receive(), [(0, 11_000), (1, 11_000)]);
    assert_eq!(harness.events, 2);
    assert!(harness.counts().is_empty());
}

#[test]
fn messages_of_one_sender_leave_one_at_a_time() {
    let mut harness = Harness::new(Network { bandwidth: Some(narrow()), ..plain() });
    // Each takes 100 ms to leave. The third is sent long after the queue has emptied.
    harness.send(0, (0, 1), 100_000);
    harness.send(0, (0, 2), 100_000);
    harness.send(1_000, (0, 3), 100_000);
    assert_eq!(harness.receive(), [(0, 110_000), (1, 210_000), (2, 1_110_000)]);
}

#[test]
fn a_receiver_takes_messages_one_at_a_time_from_all_senders() {
    let mut harness = Harness::new(Network { bandwidth: Some(narrow()), ..plain() });
    (0..3).for_each(|from| harness.send(0, (from, 3), 100_000));
    // All arrive at 110 ms; each but the first takes 50 ms more.
    assert_eq!(harness.receive(), [(0, 110_000), (1, 160_000), (2, 210_000)]);
    assert_eq!(harness.counts(), Counts::from([("queue-wait", 2)]));
}

#[test]
fn a_distant_message_does_not_delay_a_later_one_from_nearby() {
    let region = |name| Region::named(name).unwrap();
    let regions = vec![region("southeastasia"), region("eastus"), region("eastus")];
    let delay = Delay::Regions { regions, jitter_permille: 0 };
    let mut harness = Harness::new(Network { delay, bandwidth: Some(narrow()), ..plain() });
    harness.send(0, (0, 2), 1_000);
    harness.send(50, (1, 2), 1_000);
    assert_eq!(harness.receive(), [(1, 51_300), (0, 112_250)]);
}

#[test]
fn a_pair_and_a_site_have_caps_of_their_own() {
    let region = |name| Region::named(name).unwrap();
    let (east, asia) = (region("eastus"), region("southeastasia"));
    let delay = Delay::Regions { regions: vec![east, east, asia, asia], jitter_permille: 0 };
    let mut bandwidth =
        Bandwidth { up: 8_000_000_000, down: 8_000_000_000, site: None, ..Bandwidth::azure(1) };
    let network = Network { delay, bandwidth: Some(bandwidth.clone()), ..plain() };
    // A megabyte takes 1 ms to leave the node, and 20 ms per pair between America and Asia.
    let mut harness = Harness::new(network.clone());
    [(0, 2), (0, 2), (0, 3), (1, 2)].into_iter().for_each(|link| harness.send(0, link, 1_000_000));
    let far = 111_250;
    let expected = [(3, 20_000), (0, 20_000), (2, 22_000), (1, 40_000)];
    let mut received = harness.receive();
    received.iter_mut().for_each(|(_, at)| *at -= far);
    received.sort_unstable();
    let mut expected = expected.to_vec();
    expected[0].1 += 1_000; // Two reach node 2 at once, so one waits.
    expected.sort_unstable();
    assert_eq!(received, expected);
    // Both nodes share one exit, where each message takes 10 ms, in order of arrival.
    bandwidth.site = Some(800_000_000);
    (bandwidth.inside, bandwidth.overseas) = (None, None);
    let mut harness = Harness::new(Network { bandwidth: Some(bandwidth), ..network });
    harness.send(0, (0, 2), 1_000_000);
    harness.send(0, (1, 3), 1_000_000);
    harness.send(0, (0, 1), 1_000_000);
    let inside = 300;
    assert_eq!(harness.receive(), [(2, 2_000 + inside), (0, 11_000 + far), (1, 21_000 + far)]);
}

#[test]
fn throughput_into_a_node_is_its_bandwidth() {
    let mut harness = Harness::new(Network { bandwidth: Some(narrow()), ..plain() });
    for round in 0..100 {
        (0..3).for_each(|from| harness.send(round, (from, 3), 10_000));
    }
    let received = harness.receive();
    assert_eq!(received.len(), 300);
    let last = received.last().unwrap().1;
    // Receiving 3 MB takes 1.5 s. The first message arrives after 20 ms without waiting.
    assert_eq!(last, 20_000 + 299 * 5_000);
}

#[test]
fn a_link_that_keeps_order_never_reorders_and_others_do() {
    let order = |in_order| {
        let network = Network { in_order, ..Network::even(ms(1), ms(50)) };
        let mut harness = Harness::new(network);
        (0..200).for_each(|at| harness.send(at, (0, 1), 0));
        let received = harness.receive();
        assert_eq!(received.len(), 200);
        received.is_sorted_by_key(|(number, _)| *number)
    };
    assert!(order(true));
    assert!(!order(false));
}

#[test]
fn a_link_without_jitter_keeps_order_by_itself() {
    let mut harness = Harness::new(plain());
    (0..200).for_each(|number| harness.send(number / 50, (0, 1), 0));
    assert!(harness.receive().is_sorted_by_key(|(number, _)| *number));
}

#[test]
fn clogged_messages_arrive_in_order_when_the_clog_ends() {
    for in_order in [true, false] {
        let network = Network {
            in_order,
            clog_permille: 100,
            clog_max: ms(300),
            bandwidth: Some(narrow()),
            ..plain()
        };
        let mut harness = Harness::new(network);
        (0..300).for_each(|number| harness.send(number * 3, (0, 1), 1));
        let clogs = harness.counts()["clog"];
        let received = harness.receive();
        assert_eq!(received.len(), 300, "nothing is lost");
        assert!(clogs > 2, "{clogs}");
        assert!(received.is_sorted_by_key(|(number, _)| *number), "{received:?}");
        let waited = received.iter().map(|&(number, at)| at / 1_000 - number as u64 * 3).max();
        assert!((50..=310).contains(&waited.unwrap()), "{waited:?}");
    }
}

#[test]
fn a_full_link_drops_messages_until_it_has_room() {
    let mut harness = Harness::new(Network { capacity: Some(3), ..plain() });
    (0..5).for_each(|_| harness.send(0, (0, 1), 0));
    harness.send(0, (1, 0), 0);
    assert_eq!(
        harness.receive().iter().map(|(number, _)| *number).collect::<Vec<_>>(),
        [0, 1, 2, 5]
    );
    harness.send(20, (0, 1), 0);
    assert_eq!(harness.receive(), [(6, 30_000)]);
    assert_eq!(harness.counts(), Counts::from([("queue-full", 2)]));
}

#[test]
fn a_cut_affects_one_direction_and_cuts_add_up() {
    let mut harness = Harness::new(plain());
    harness.send(0, (0, 1), 0);
    harness.transport.cut(0, 1);
    harness.transport.cut(0, 1);
    harness.transport.restore(0, 1);
    assert_eq!(harness.transport.cuts().collect::<Vec<_>>(), [(0, 1)]);
    harness.send(1, (0, 1), 0);
    harness.send(1, (1, 0), 0);
    harness.transport.restore(0, 1);
    harness.send(2, (0, 1), 0);
    assert_eq!(harness.receive(), [(0, 10_000), (2, 11_000), (3, 12_000)]);
    assert_eq!(harness.counts(), Counts::from([("cut-message", 1)]));
    harness.transport.cut(2, 3);
    harness.transport.heal();
    assert_eq!(harness.transport.cuts().count(), 0);
}

#[test]
fn loss_and_duplication_occur_at_the_configured_rates() {
    let network = Network { loss_permille: 300, replay_permille: 500, ..plain() };
    let mut harness = Harness::new(network);
    (0..10_000).for_each(|number| harness.send(number, (0, 1), 0));
    let counts = harness.counts();
    assert!((2_800..3_200).contains(&counts["loss"]), "{counts:?}");
    assert!((3_300..3_700).contains(&counts["replay"]), "{counts:?}: half of what is not lost");
    assert_eq!(harness.receive().len() as u64, 10_000 - counts["loss"] + counts["replay"]);
    harness.transport.heal();
    (0..1_000).for_each(|number| harness.send(20_000 + number, (0, 1), 0));
    assert_eq!(harness.receive().len(), 1_000);
    assert_eq!(harness.counts(), counts);
}

#[test]
fn arrival_times_depend_on_the_seed_and_not_on_other_faults() {
    let run = |network: Network| {
        let mut harness = Harness::new(network);
        (0..1_000).for_each(|number| harness.send(number, (0, 1), 100));
        harness.receive()
    };
    let harsh = Network {
        delay: Delay::Tail { least: ms(5), mean: ms(60) },
        loss_permille: 100,
        ..plain()
    };
    assert_eq!(run(harsh.clone()), run(harsh.clone()));
    let all: BTreeMap<_, _> =
        run(Network { loss_permille: 0, ..harsh.clone() }).into_iter().collect();
    for (number, at) in run(harsh) {
        assert_eq!(all[&number], at);
    }
}

#[test]
fn tail_delays_are_exponential_with_the_given_mean() {
    let mut rng = Rng::new(3);
    let count = 200_000;
    let mut over = [0_u32; 4];
    let mut sum = 0.0;
    for _ in 0..count {
        let drawn = tail(&mut rng, ms(10)).as_secs_f64() * 100.0;
        sum += drawn;
        (0..4)
            .filter(|&times| drawn > f64::from(times))
            .for_each(|times| over[times as usize] += 1);
    }
    let mean = sum / f64::from(count);
    assert!((0.98..1.02).contains(&mean), "{mean}");
    for (times, expected) in [(1, 0.3679), (2, 0.1353), (3, 0.0498)] {
        let share = f64::from(over[times]) / f64::from(count);
        assert!((share - expected).abs() < 0.005, "{share} beyond {times} means");
    }
}
