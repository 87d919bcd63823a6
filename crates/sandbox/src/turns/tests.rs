use super::*;
use Event::{Born, Due, Ended, Ready, Runs, Signalled, StillWaits, Waits, Yields};
use proptest::prelude::*;

const WORD: Key = Key::Private(0, 0x1000);
const FUTEX: Event = Waits(Wait::Futex(WORD, !0), None);
const OUTSIDE: Event = Waits(Wait::Outside, None);
const LOCK: Event = Waits(Wait::Lock, None);

fn name(age: u64) -> ThreadName {
    ThreadName { image: 0, age }
}

fn wakes(key: Key, count_max: u32) -> Event {
    Event::Wakes { key, bits: !0, count_max }
}

/// The schedules of an instance's images, and their common count of events.
struct Instance {
    schedules: Vec<Schedule>,
    now: Moment,
}

impl Instance {
    fn new(schedule_count: usize) -> Self {
        Self {
            schedules: (0..schedule_count).map(|_| Schedule::default()).collect(),
            now: Moment(0),
        }
    }

    fn on(&mut self, thread: ThreadName, event: Event) -> u32 {
        self.now.0 += 1;
        let own = usize::from(thread.image) % self.schedules.len();
        if matches!(event, Waits(..) | Yields | Ended) {
            let others = self.schedules.iter_mut().enumerate().filter(|(at, _)| *at != own);
            others.for_each(|(_at, other)| other.on_progress(self.now));
        }
        self.schedules[own].on(thread, event, self.now)
    }

    fn begin_turn(&mut self) -> Option<(ThreadName, Reason)> {
        let all = self.schedules.iter().filter_map(|schedule| schedule.best(self.now));
        let (rank, reason) = all.min_by_key(|(rank, _reason)| *rank)?;
        self.on(rank.thread, Runs);
        Some((rank.thread, reason))
    }
}

#[test]
fn each_rule_chooses_its_thread() {
    use Reason::{Free, Woken};
    let on_bits = |bits| Waits(Wait::Futex(WORD, bits), None);
    let held = Waits(Wait::Held, None);
    let two_bits = Event::Wakes { key: WORD, bits: 2, count_max: 9 };
    let check = |rule: &str, events: &[(u64, Event)], expected: &[(u64, Reason)]| {
        let mut instance = Instance::new(1);
        for (age, event) in events {
            instance.on(name(*age), *event);
        }
        let turns = std::iter::from_fn(|| instance.begin_turn());
        assert_eq!(Vec::from_iter(turns.map(|(it, reason)| (it.age, reason))), expected, "{rule}");
    };
    check("the last one first", &[(0, Born), (1, Born)], &[(1, Free), (0, Free)]);
    let three = [(3, FUTEX), (2, FUTEX), (1, FUTEX), (0, wakes(WORD, 2))];
    check("the longest waits end, and the oldest runs", &three, &[(2, Woken), (3, Woken)]);
    check("another key", &[(1, FUTEX), (0, wakes(Key::Shared(0, 0x1000), 1))], &[]);
    check("bits", &[(1, on_bits(1)), (2, on_bits(3)), (0, two_bits)], &[(2, Woken)]);
    let late = [(1, FUTEX), (0, wakes(WORD, 1)), (1, Signalled), (1, Due)];
    check("a wake stays", &late, &[(1, Woken)]);
    let early = [(1, FUTEX), (2, FUTEX), (1, Due), (0, wakes(WORD, 1))];
    check("a wake skips who has left", &early, &[(2, Woken), (1, Reason::Due)]);
    let dead = [(1, FUTEX), (2, FUTEX), (1, Ended), (0, wakes(WORD, 1))];
    check("a wake skips who has ended", &dead, &[(2, Woken)]);
    let signals = [(1, held), (2, OUTSIDE), (1, Signalled), (2, Signalled)];
    check("a held thread ignores signals", &signals, &[(2, Reason::Signalled)]);
    check("a held thread is released", &[(1, held), (1, Ready)], &[(1, Reason::Ready)]);
    let yields = [(0, Born), (3, LOCK), (2, Yields), (1, Yields)];
    check("yields, then locks", &yields, &[(0, Free), (2, Free), (1, Free), (3, Reason::Ready)]);
    check("a failed attempt frees no lock", &[(0, LOCK), (1, StillWaits(Wait::Lock, None))], &[]);
    let retry = [(0, LOCK), (1, Ended), (0, Signalled)];
    check("a signal precedes another attempt", &retry, &[(0, Reason::Signalled)]);
    check("an end frees a lock", &[(0, LOCK), (1, Ended)], &[(0, Reason::Ready)]);
}

#[test]
fn a_deadline_lasts_as_long_as_its_wait() {
    let mut instance = Instance::new(1);
    for (age, seconds) in [(0, 2), (3, 1), (2, 1), (1, 1), (4, 1)] {
        instance.on(name(age), Waits(Wait::Outside, Some(Duration::from_secs(seconds))));
    }
    instance.on(name(1), Ready);
    instance.on(name(4), Ended);
    let ages = instance.schedules[0].deadlines().map(|(_deadline, thread)| thread.age);
    assert_eq!(Vec::from_iter(ages), [2, 3, 0]);
}

#[test]
fn two_threads_that_wake_each_other_starve_nobody() {
    for passed_over in [Born, Yields, LOCK] {
        let mut instance = Instance::new(1);
        instance.on(name(9), passed_over);
        instance.on(name(0), FUTEX);
        instance.on(name(1), Born);
        while let Some((thread, _reason)) = instance.begin_turn().filter(|it| it.0 != name(9)) {
            assert_eq!(instance.on(thread, wakes(WORD, 1)), 1);
            instance.on(thread, FUTEX);
            assert!(instance.now.0 < STARVATION + 9, "{passed_over:?}");
        }
        assert!(instance.now.0 > STARVATION, "{passed_over:?}");
    }
}

/// One step of a thread in [`simulate`].
#[derive(Clone, Copy, Debug)]
enum Step {
    /// It takes one of its image's mutexes, yields, and releases that.
    Mutex(u64),
    /// Likewise with the one lock of all images.
    Lock,
    /// It signals a thread of its image.
    Signal(u64),
}

fn steps() -> impl Strategy<Value = Vec<Vec<Step>>> {
    let mutex = (0..3_u64).prop_map(Step::Mutex);
    let step =
        prop_oneof![3 => mutex, 1 => Just(Step::Lock), 1 => (0..4_u64).prop_map(Step::Signal)];
    prop::collection::vec(prop::collection::vec(step, 0..12), 1..12)
}

/// Runs threads in three images until all rest. Returns their turns, and how many have not ended.
/// `address_of` places a mutex.
fn simulate(
    scripts: &[Vec<Step>],
    schedule_count: usize,
    address_of: impl Fn(u64) -> u64,
) -> (Vec<(ThreadName, Reason)>, usize) {
    let mut instance = Instance::new(schedule_count);
    let names = (0..).map(|at: u64| ThreadName { image: (at % 3) as u8, age: at / 3 });
    let mut left = BTreeMap::from_iter(names.zip(scripts.iter().map(Vec::as_slice)));
    left.keys().for_each(|thread| _ = instance.on(*thread, Born));
    let mut holders = BTreeMap::new();
    let mut at_lock = BTreeSet::new();
    let mut turns = Vec::new();
    while let Some((thread, reason)) = instance.begin_turn() {
        turns.push((thread, reason));
        assert!(turns.len() < 100_000, "the threads never rest");
        let script = left.get_mut(&thread).unwrap();
        let is_retry = at_lock.remove(&thread);
        let end = loop {
            let key = match script.first() {
                None => break Ended,
                Some(Step::Signal(age)) => {
                    instance.on(ThreadName { age: *age, ..thread }, Signalled);
                    *script = &script[1..];
                    continue;
                }
                Some(Step::Mutex(at)) => Some(Key::Private(thread.image.into(), address_of(*at))),
                Some(Step::Lock) => None,
            };
            match (holders.get(&key), key) {
                (None, _) => {
                    holders.insert(key, thread);
                    break Yields;
                }
                (Some(holder), _) if *holder == thread => {
                    holders.remove(&key);
                    key.into_iter().for_each(|key| _ = instance.on(thread, wakes(key, 1)));
                    *script = &script[1..];
                }
                (Some(_), Some(key)) => break Waits(Wait::Futex(key, !0), None),
                (Some(_), None) => {
                    at_lock.insert(thread);
                    break if is_retry { StillWaits(Wait::Lock, None) } else { LOCK };
                }
            }
        };
        instance.on(thread, end);
        left.retain(|other, _script| *other != thread || end != Ended);
    }
    assert!(!left.is_empty() || instance.schedules.iter().all(|it| it.threads.is_empty()));
    (turns, left.len())
}

proptest! {
    #[test]
    fn no_wake_is_lost(scripts in steps()) {
        prop_assert_eq!(simulate(&scripts, 1, |at| at).1, 0);
    }

    #[test]
    fn addresses_choose_no_turn(scripts in steps(), shift: u64) {
        prop_assert_eq!(simulate(&scripts, 1, |at| at), simulate(&scripts, 1, |at| !at ^ shift));
    }

    #[test]
    fn a_schedule_for_each_image_gives_the_turns_of_a_single_one(scripts in steps()) {
        prop_assert_eq!(simulate(&scripts, 1, |at| at), simulate(&scripts, 3, |at| at));
    }
}
