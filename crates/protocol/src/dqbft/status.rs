//! Sends one `Status` message per replica for all its instances.
//!
//! Each instance sets its own status timer. This module aligns those timers to a common beat, and
//! bundles the statuses for the same recipients. That takes n(n-1) messages per beat instead of
//! n(n-1)(n+1).

use super::{Dqbft, LaneEffect, Message, Out, Timer};
use crate::{
    Effect, Input, To,
    ordering::{self, Voting},
    wire::{Body, Status},
};
use quorate_types::{Moment, Time};
use std::{collections::BTreeMap, time::Duration};

/// The instances' statuses that are due, and those that wait for the end of an input.
#[derive(Default)]
pub(super) struct Statuses {
    due: BTreeMap<u32, Time>,
    armed: Option<Time>,
    outgoing: Vec<(To, Vec<(u32, Status)>)>,
}

impl<V: Voting> Dqbft<V> {
    /// Holds back an instance's status or status timer, and returns any other effect.
    pub(super) fn intercept_status(
        &mut self,
        now: Time,
        instance: u32,
        effect: LaneEffect<V>,
        out: &mut Out<V>,
    ) -> Option<LaneEffect<V>> {
        match effect {
            Effect::Timer { timer: ordering::Timer::Status, after: Some(after) } => {
                // Retired lanes only answer.
                if instance == 0 || self.state.owner(instance).is_some() {
                    let due = next_tick(now, after);
                    self.statuses.due.insert(instance, due);
                    self.arm_status(now, due, out);
                }
            }
            Effect::Send { to, message: Message { instance, body: Body::Status(status) } } => {
                match self.statuses.outgoing.iter_mut().find(|(known, _)| *known == to) {
                    Some((_, statuses)) => statuses.push((instance, status)),
                    None => self.statuses.outgoing.push((to, vec![(instance, status)])),
                }
            }
            other => return Some(other),
        }
        None
    }

    fn arm_status(&mut self, now: Time, due: Time, out: &mut Out<V>) {
        if self.statuses.armed.is_none_or(|armed| armed > due) {
            self.statuses.armed = Some(due);
            out.push(Effect::Timer { timer: Timer::Status, after: Some(due.since(now)) });
        }
    }

    /// Fires the status timer of every instance that is due.
    pub(super) fn on_status_timer(&mut self, at: Moment, out: &mut Out<V>) {
        let beat = self.statuses.armed.take().map_or(at.now, |armed| armed.max(at.now));
        let all = std::mem::take(&mut self.statuses.due).into_iter();
        let (due, later): (BTreeMap<_, _>, _) = all.partition(|(_, due)| *due <= beat);
        self.statuses.due = later;
        if let Some(next) = self.statuses.due.values().min().copied() {
            self.arm_status(at.now, next, out);
        }
        for instance in due.into_keys() {
            self.dispatch(at, instance, Input::Timer(ordering::Timer::Status), out);
        }
    }

    /// Sends the statuses that were held back during one input.
    pub(super) fn send_statuses(&mut self, out: &mut Out<V>) {
        for (to, statuses) in std::mem::take(&mut self.statuses.outgoing) {
            out.send(to, Message { instance: 0, body: Body::Statuses(statuses.into()) });
        }
    }
}

/// The multiple of `interval` that is nearest to one interval from now.
fn next_tick(now: Time, interval: Duration) -> Time {
    let interval = Time(0).plus(interval).0;
    let latest = now.0.saturating_add(interval).saturating_add(interval / 2);
    Time(latest.saturating_sub(latest.checked_rem(interval).unwrap_or(0)))
}
