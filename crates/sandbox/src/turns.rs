//! Decides which thread of an instance runs next, under the mechanism `turns`. It has no I/O.
//!
//! One thread runs until it would wait. That is its *turn*. Only names and the order of events
//! choose the next one, never an address, a process id or real time. The first rule that fits
//! holds:
//!
//! 1. A thread that has been passed over for 20,000 events runs, and so nobody starves.
//! 2. The thread that was woken last runs. A query or a collection then acts like a subroutine.
//! 3. The thread that has yielded first runs.
//! 4. A thread tries its lock again, if another one has run since its last attempt.
//!
//! Ties go to the first image, and then to the oldest thread. If no rule fits, the threads *rest*.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[cfg(test)]
mod tests;

/// For how many events a thread may be passed over.
const STARVATION: u64 = 20_000;

/// Names a thread equally at all members.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ThreadName {
    /// The position of its image. The one that serves requests is first.
    pub image: u8,
    /// How many threads of that image have begun before it.
    pub age: u64,
}

impl ThreadName {
    const MIN: Self = Self { image: 0, age: 0 };
    const MAX: Self = Self { image: u8::MAX, age: u64::MAX };
}

/// How many events all images of an instance have had so far.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Moment(pub u64);

/// The place of a futex. Keys are compared only to find equal ones.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Key {
    /// The age of a process's first thread, and an address there.
    Private(u64, u64),
    /// The number of a mapped file, and an offset in it.
    Shared(u64, u64),
}

/// What a thread waits for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Wait {
    /// A wake at this futex, with one of these bits.
    Futex(Key, u32),
    /// A lock, of whose release nothing tells. Only another attempt finds that out.
    Lock,
    /// Something that [`Event::Ready`] reports, such as a descriptor or a child; or only time.
    Outside,
    /// Likewise, but no signal ends it. That is the end of a `vfork`, or of a job's stop.
    Held,
}

/// What happens to a thread.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Event {
    /// It begins, and can run.
    Born,
    /// Its turn begins.
    Runs,
    /// It ends its turn with a wait, which may have a deadline on the agreed clock.
    Waits(Wait, Option<Duration>),
    /// Likewise, but it has done nothing in that turn. So nobody tries a lock again.
    StillWaits(Wait, Option<Duration>),
    /// It ends its turn, and could go on.
    Yields,
    /// During its turn, it wakes waiters of a futex. Those that have waited longest are first.
    Wakes {
        /// The futex.
        key: Key,
        /// A waiter needs one of these.
        bits: u32,
        /// How many it wakes at most.
        count_max: u32,
    },
    /// What it waits for has happened.
    Ready,
    /// Its deadline has come.
    Due,
    /// It has a signal that ends a wait.
    Signalled,
    /// It has ended, in its turn or not.
    Ended,
}

/// Why a thread can run. That decides what its call returns.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Reason {
    /// It is in no call that waits.
    Free,
    /// A wake at its futex has counted it.
    Woken,
    /// Its call may succeed now.
    Ready,
    /// Its call has timed out.
    Due,
    /// A signal interrupts its call.
    Signalled,
}

/// The rule by which a thread can run, in the module's order.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Claim {
    Starved(Moment),
    Woken(Reverse<Moment>),
    Yielded(Moment),
    Retries(Moment),
}

/// The lowest rank runs first, also among the ranks of several schedules.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Rank {
    claim: Claim,
    /// The thread that has it.
    pub thread: ThreadName,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Running,
    Runnable { since: Moment, claim: Claim, reason: Reason },
    Waiting { since: Moment, wait: Wait, deadline: Option<Duration> },
}

/// The threads of one image. No operation looks at a thread that goes on waiting for another key.
#[derive(Debug, Default)]
pub struct Schedule {
    threads: BTreeMap<ThreadName, State>,
    /// The runnable threads, twice.
    by_rank: BTreeMap<Rank, Reason>,
    by_moment: BTreeMap<(Moment, ThreadName), Reason>,
    /// The waiting ones. Each waiter of a futex has its bits.
    by_key: BTreeMap<(Key, Moment, ThreadName), u32>,
    by_deadline: BTreeSet<(Duration, ThreadName)>,
    at_locks: BTreeSet<ThreadName>,
}

impl Schedule {
    /// Takes an event of a thread. Returns how many threads it has woken at a futex.
    pub fn on(&mut self, thread: ThreadName, event: Event, now: Moment) -> u32 {
        match event {
            Event::Born => self.set(thread, Some(woken(Reason::Free, now))),
            Event::Runs => self.set(thread, Some(State::Running)),
            Event::Waits(wait, deadline) => {
                self.on_progress(now);
                self.set(thread, Some(State::Waiting { since: now, wait, deadline }));
            }
            Event::StillWaits(wait, deadline) => {
                self.set(thread, Some(State::Waiting { since: now, wait, deadline }));
            }
            Event::Yields => {
                self.on_progress(now);
                let (claim, reason) = (Claim::Yielded(now), Reason::Free);
                self.set(thread, Some(State::Runnable { since: now, claim, reason }));
            }
            Event::Wakes { key, bits, count_max } => return self.wake(key, bits, count_max, now),
            Event::Ready => self.end_wait(thread, Reason::Ready, now),
            Event::Due => self.end_wait(thread, Reason::Due, now),
            Event::Signalled => self.end_wait(thread, Reason::Signalled, now),
            Event::Ended => {
                self.set(thread, None);
                self.on_progress(now);
            }
        }
        0
    }

    /// Notes that a thread has done something, which may have released a lock. This must be called
    /// for the turns of other images.
    pub fn on_progress(&mut self, now: Moment) {
        for thread in std::mem::take(&mut self.at_locks) {
            let (claim, reason) = (Claim::Retries(now), Reason::Ready);
            self.set(thread, Some(State::Runnable { since: now, claim, reason }));
        }
    }

    /// Returns the thread that should run next, or `None` if all rest.
    #[must_use]
    pub fn best(&self, now: Moment) -> Option<(Rank, Reason)> {
        let (&(since, thread), reason) = self.by_moment.first_key_value()?;
        if now.0.saturating_sub(since.0) >= STARVATION {
            return Some((Rank { claim: Claim::Starved(since), thread }, *reason));
        }
        self.by_rank.first_key_value().map(|(rank, reason)| (*rank, *reason))
    }

    /// Returns the waits that have a deadline, with the earliest first, and then the oldest thread.
    pub fn deadlines(&self) -> impl Iterator<Item = (Duration, ThreadName)> {
        self.by_deadline.iter().copied()
    }

    fn wake(&mut self, key: Key, bits: u32, count_max: u32, now: Moment) -> u32 {
        let first = (key, Moment(0), ThreadName::MIN);
        let last = (key, Moment(u64::MAX), ThreadName::MAX);
        let waiters = self.by_key.range(first..=last);
        let waiters = waiters.filter(|(_waiter, own)| *own & bits != 0).take(count_max as usize);
        let chosen = Vec::from_iter(waiters.map(|((_key, _since, thread), _bits)| *thread));
        for thread in &chosen {
            self.set(*thread, Some(woken(Reason::Woken, now)));
        }
        chosen.len() as u32
    }

    /// The first reason stays, so a signal cannot take away a wake that was counted.
    fn end_wait(&mut self, thread: ThreadName, reason: Reason, now: Moment) {
        let ends = match self.threads.get(&thread) {
            Some(State::Waiting { wait, .. }) => *wait != Wait::Held || reason == Reason::Ready,
            // Its attempt may fail, and it would then wait on.
            Some(State::Runnable { claim: Claim::Retries(_), .. }) => reason == Reason::Signalled,
            _ => false,
        };
        if ends {
            self.set(thread, Some(woken(reason, now)));
        }
    }

    /// Changes a thread's state, and all indexes with it.
    fn set(&mut self, thread: ThreadName, state: Option<State>) {
        match self.threads.remove(&thread) {
            Some(State::Runnable { since, claim, .. }) => {
                self.by_rank.remove(&Rank { claim, thread });
                self.by_moment.remove(&(since, thread));
            }
            Some(State::Waiting { since, wait, deadline }) => {
                if let Wait::Futex(key, _bits) = wait {
                    self.by_key.remove(&(key, since, thread));
                }
                if let Some(deadline) = deadline {
                    self.by_deadline.remove(&(deadline, thread));
                }
                self.at_locks.remove(&thread);
            }
            Some(State::Running) | None => {}
        }
        match state {
            Some(State::Runnable { since, claim, reason }) => {
                self.by_rank.insert(Rank { claim, thread }, reason);
                self.by_moment.insert((since, thread), reason);
            }
            Some(State::Waiting { since, wait, deadline }) => {
                if let Wait::Futex(key, bits) = wait {
                    self.by_key.insert((key, since, thread), bits);
                }
                self.by_deadline.extend(deadline.map(|deadline| (deadline, thread)));
                self.at_locks.extend((wait == Wait::Lock).then_some(thread));
            }
            Some(State::Running) | None => {}
        }
        self.threads.extend(state.map(|state| (thread, state)));
    }
}

fn woken(reason: Reason, now: Moment) -> State {
    State::Runnable { since: now, claim: Claim::Woken(Reverse(now)), reason }
}
