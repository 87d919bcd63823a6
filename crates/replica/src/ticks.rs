//! Ticks: the requests that give an idle program the time, so that its timers fire.
//!
//! A tick is a [`probe`] whose salt has a fixed beginning, so every group and audit accepts it.
//! From edition 5 on, a replica answers it instead of its program:
//!
//! - With [`EARLY`], if the program's version is *on trial*: it has not written its state, and has
//!   had no call. That is no call either, so operators can still take a migration back.
//! - With [`PASSED`] under the mechanism `timers`, once the program's clock shows the tick's time.
//!
//! A Byzantine member can order ticks, as any client can send requests. It cannot withhold them,
//! and they move the time no further than other entries do.

use crate::reads::{is_start_probe, probe};
use quorate_types::{Exchange, Request, Salt, UnixMillis};
use std::time::Duration;

/// The status of a tick whose timers have fired.
pub const PASSED: u16 = 204;

/// The status of a tick that the program has not noticed.
pub const EARLY: u16 = 425;

const MARK: [u8; 8] = *b"tick/1\0\0";

const COMMAND_MARK: [u8; 8] = *b"exec/1\0\0";

/// How long a program must have had no call.
const PAUSE_MIN: Duration = Duration::from_secs(10);

/// The pause doubles after each tick without an answer, because that costs a restore.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Each replica waits this much longer than the one before it, so that usually only one orders.
const TURN: Duration = Duration::from_secs(1);

/// Returns a tick. It keeps half of this salt.
#[must_use]
pub fn tick(salt: Salt) -> Request {
    marked(MARK, salt)
}

/// Returns the probe that keeps the effect of an operators' command. The program gets it.
#[must_use]
pub fn probe_after_command(salt: Salt) -> Request {
    marked(COMMAND_MARK, salt)
}

/// Returns the probe that ends a trial because a timer is due. The program gets it, and it counts
/// for erasure like that after a command.
#[must_use]
pub fn probe_for_timers(salt: Salt) -> Request {
    probe_after_command(salt)
}

fn marked(mark: [u8; 8], mut salt: Salt) -> Request {
    salt.0[..mark.len()].copy_from_slice(&mark);
    probe(salt)
}

/// Whether a probe counts as a request for erasure, because a timer or a command can delete a row.
#[must_use]
pub fn may_delete_data(probe: &Request) -> bool {
    [MARK, COMMAND_MARK].iter().any(|mark| probe.salt.0.starts_with(mark))
}

/// Whether this is a tick.
#[must_use]
pub fn is_tick(request: &Request) -> bool {
    request.salt.0.starts_with(&MARK) && is_start_probe(request)
}

pub(crate) fn is_early(Exchange { request, response }: &Exchange) -> bool {
    response.status == EARLY && is_tick(request)
}

/// The clock of a program between two calls.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ProgramClock {
    /// What it shows.
    pub now: UnixMillis,
    /// When its next timer is due.
    pub deadline: Option<UnixMillis>,
}

/// Decides when a replica orders a tick. Its times count from any fixed moment.
#[derive(Debug)]
pub struct Ticker {
    delay: Duration,
    pause: Duration,
    /// What the program's clock has shown since `quiet_since`.
    shown: Option<UnixMillis>,
    quiet_since: Duration,
    due_since: Option<Duration>,
}

impl Ticker {
    /// Creates the ticker of the replica with this many others before it.
    #[must_use]
    pub fn new(rank: u32) -> Self {
        Self {
            delay: TURN * rank,
            pause: PAUSE_MIN,
            shown: None,
            quiet_since: Duration::ZERO,
            due_since: None,
        }
    }

    /// Returns whether to order a tick now. `clock` is `None` while the program cannot take one.
    ///
    /// The pause follows only `now`, so a wall clock that is ahead causes no more ticks.
    pub fn is_due(&mut self, now: Duration, wall: UnixMillis, clock: Option<ProgramClock>) -> bool {
        let shown = clock.map(|clock| clock.now);
        if self.shown != shown {
            self.shown = shown;
            self.quiet_since = now;
        }
        let has_passed = clock.and_then(|clock| clock.deadline).is_some_and(|due| due <= wall);
        let is_due = has_passed && now >= self.quiet_since + self.pause;
        self.due_since = is_due.then(|| self.due_since.unwrap_or(now));
        self.due_since.is_some_and(|since| now >= since + self.delay)
    }

    /// Notes that this replica's tick has ended.
    pub fn on_ordered(&mut self, now: Duration, is_answered: bool) {
        self.quiet_since = now;
        self.pause = if is_answered { PAUSE_MIN } else { PAUSE_MAX.min(self.pause * 2) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::was_called;
    use quorate_proof::ChainRules;
    use quorate_types::Response;

    /// Returns the seconds at which a replica orders ticks. `deadline` follows from the clock.
    fn ticks(rank: u32, deadline: fn(u64) -> Option<u64>, is_answered: bool) -> Vec<u64> {
        let at = |second| UnixMillis(second * 1000);
        let mut ticker = Ticker::new(rank);
        let mut shown = 0;
        let mut ticks = Vec::new();
        for second in 0..2_000 {
            let now = Duration::from_secs(second);
            let clock = ProgramClock { now: at(shown), deadline: deadline(shown).map(at) };
            if ticks.len() < 8 && ticker.is_due(now, at(second), Some(clock)) {
                ticker.on_ordered(now, is_answered);
                shown = if is_answered { second } else { shown };
                ticks.push(second);
            }
        }
        ticks
    }

    #[test]
    fn a_tick_needs_a_deadline_that_has_passed_and_a_pause() {
        assert!(ticks(0, |_shown| None, true).is_empty());
        assert_eq!(ticks(0, |shown| Some(shown + 1), true)[..3], [10, 21, 32]);
        assert_eq!(ticks(0, |shown| Some(shown + 900), true), [900, 1_800]);
        assert_eq!(ticks(2, |shown| Some(shown + 900), true), [902, 1_804]);
    }

    #[test]
    fn ticks_without_an_answer_become_rare() {
        assert_eq!(ticks(0, |_shown| Some(1), false), [10, 30, 70, 150, 310, 630, 1_230, 1_830]);
    }

    #[test]
    fn only_an_early_tick_is_no_call() {
        let salt = Salt([7; 16]);
        for (request, status, is_call) in
            [(tick(salt), EARLY, false), (tick(salt), PASSED, true), (probe(salt), EARLY, true)]
        {
            let exchange = Exchange { request: request.into(), response: Response::new(status) };
            assert_eq!(was_called(ChainRules::NEWEST, &exchange), is_call);
            assert!(!crate::answers::hides_call(ChainRules::NEWEST, &exchange));
        }
        assert!(!is_tick(&Request { path: "/".into(), ..tick(salt) }));
    }
}
