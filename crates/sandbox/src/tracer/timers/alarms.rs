//! Serves the timers that send a signal. Those that count processor time stay with the kernel.

use super::{
    Caller,
    deadlines::Fraction,
    settings::{Exchange, Settings, Timer},
};
use crate::tracer::{Action, SystemCall, family::Family};
use quorate_system::ptrace::{TimerSignal, signal_process};
use std::{fs, num::NonZeroU32, time::Duration};

pub(super) fn handle(
    call: &SystemCall,
    caller: &mut Caller,
    settings: &mut Settings,
    family: &mut Family,
) -> Option<Action> {
    if !super::TIMER_CALLS.contains(&call.number) {
        return None;
    }
    let process = family.process_of(call.thread)?;
    let [first, second, third, fourth, ..] = call.arguments;
    let alarm = Timer::Alarm { process };
    let named = Timer::Named { process, id: first as i32 };
    let of_alarm = |new_at, old_at| {
        let fraction = Fraction::Microseconds;
        Exchange { timer: alarm, fraction, clock: None, new_at, old_at }
    };
    let is_real = first as i32 == libc::ITIMER_REAL;
    match call.number {
        libc::SYS_alarm => Some(Action::Return(set_alarm(alarm, first as u32, caller, settings))),
        libc::SYS_getitimer if is_real => settings.exchange(&of_alarm(0, second), caller),
        libc::SYS_setitimer if is_real => {
            let action = settings.exchange(&of_alarm(second, third), caller)?;
            if second == 0 {
                settings.remove(alarm);
            }
            Some(action)
        }
        libc::SYS_timer_gettime | libc::SYS_timer_settime => {
            let clock = Described::find(process, first as i32)?.clock;
            caller.time.on(clock)?;
            let is_setting = call.number == libc::SYS_timer_settime;
            let exchange = Exchange {
                timer: named,
                fraction: Fraction::Nanoseconds,
                clock: (second as i32 & libc::TIMER_ABSTIME != 0).then_some(clock),
                new_at: if is_setting { third } else { 0 },
                old_at: if is_setting { fourth } else { second },
            };
            settings.exchange(&exchange, caller)
        }
        libc::SYS_timer_delete => {
            settings.remove(named);
            Some(Action::Changed)
        }
        _ => None,
    }
}

/// Returns the seconds that the last alarm had left.
fn set_alarm(alarm: Timer, seconds: u32, caller: &mut Caller, settings: &mut Settings) -> u64 {
    let [rest, _interval] = settings.rest(alarm, caller.time.own);
    settings.remove(alarm);
    if seconds > 0 {
        let exact = caller.time.own + Duration::from_secs(seconds.into());
        settings.set(alarm, exact, Duration::ZERO, caller);
    }
    (rest + Duration::from_millis(500)).as_secs().max((!rest.is_zero()).into())
}

/// Sends a timer's signal, for this many turns.
pub(super) fn fire(timer: Timer, turns: u64) -> Option<()> {
    match timer {
        Timer::Alarm { process } => {
            signal_process(NonZeroU32::new(process.cast_unsigned())?, libc::SIGALRM).ok()
        }
        Timer::Named { process, id } => {
            let Some(signal) = Described::find(process, id)?.signal else { return Some(()) };
            signal.send(process, id, (turns - 1).try_into().unwrap_or(i32::MAX)).ok()
        }
        Timer::Pipe { .. } => None,
    }
}

/// What the kernel says about a timer of `timer_create`.
#[derive(Debug, Eq, PartialEq)]
struct Described {
    clock: i32,
    signal: Option<TimerSignal>,
}

impl Described {
    fn find(process: i32, id: i32) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{process}/timers")).ok()?, id)
    }

    fn parse(list: &str, id: i32) -> Option<Self> {
        let head = format!("ID: {id}");
        let mut lines = list.lines().skip_while(|line| *line != head).skip(1);
        let (signal, value) = lines.next()?.strip_prefix("signal: ")?.split_once('/')?;
        let (kind, target) = lines.next()?.strip_prefix("notify: ")?.split_once('/')?;
        let signal = TimerSignal {
            signal: signal.parse().ok()?,
            value: u64::from_str_radix(value, 16).ok()?,
            thread: target.strip_prefix("tid.").and_then(|thread| thread.parse().ok()),
        };
        let clock = lines.next()?.strip_prefix("ClockID: ")?.parse().ok()?;
        Some(Self { clock, signal: (kind != "none").then_some(signal) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_is_found_in_the_kernels_list() {
        let list = "ID: 11\nsignal: 0/0000000000000000\nnotify: none/pid.7\nClockID: -6\n\
                    ID: 1\nsignal: 32/00000000000000ff\nnotify: signal/tid.8\nClockID: 1\n";
        let signal = Some(TimerSignal { signal: 32, value: 255, thread: Some(8) });
        assert_eq!(Described::parse(list, 1), Some(Described { clock: 1, signal }));
        assert_eq!(Described::parse(list, 11), Some(Described { clock: -6, signal: None }));
        assert_eq!(Described::parse(list, 2), None);
    }
}
