//! Sends one `Status` message per replica for all its instances.
//!
//! Each instance sets its own status timer. This module aligns those timers to a common beat, and
//! bundles the statuses for the same recipients. That takes n(n-1) messages per beat instead of
//! n(n-1)(n+1).

use super::{Dqbft, LaneEngine, OrderEngine, Out, Timer};
use crate::{Effect, Input, To};
use quorate_types::{Moment, Time};
use std::{collections::BTreeMap, time::Duration};

/// The instances' statuses that are due, and those that wait for the end of an input.
pub(super) struct Statuses<M> {
    due: BTreeMap<u32, Time>,
    armed: Option<Time>,
    outgoing: Vec<(To, Vec<M>)>,
}

impl<M> Default for Statuses<M> {
    fn default() -> Self {
        Self { due: BTreeMap::new(), armed: None, outgoing: Vec::new() }
    }
}

impl<D: LaneEngine, O: OrderEngine<D>> Dqbft<D, O> {
    /// Holds back an instance's status or status timer, and returns any other effect.
    pub(super) fn intercept_status(
        &mut self,
        now: Time,
        (instance, effect): (u32, Effect<D>),
        out: &mut Out<D, O>,
    ) -> Option<Effect<D>> {
        match effect {
            Effect::Timer { timer, after: Some(after) } if timer == D::STATUS => {
                // Retired lanes only answer.
                if instance == 0 || self.state.owner(instance).is_some() {
                    let due = next_beat(now, after);
                    self.statuses.due.insert(instance, due);
                    self.arm_status(now, due, out);
                }
            }
            Effect::Send { to, message } if D::is_status(&message) => {
                match self.statuses.outgoing.iter_mut().find(|(known, _)| *known == to) {
                    Some((_, statuses)) => statuses.push(message),
                    None => self.statuses.outgoing.push((to, vec![message])),
                }
            }
            other => return Some(other),
        }
        None
    }

    fn arm_status(&mut self, now: Time, due: Time, out: &mut Out<D, O>) {
        if self.statuses.armed.is_none_or(|armed| armed > due) {
            self.statuses.armed = Some(due);
            out.push(Effect::Timer { timer: Timer::Status, after: Some(due.since(now)) });
        }
    }

    /// Fires the status timer of every instance that is due.
    pub(super) fn on_status_timer(&mut self, at: Moment, out: &mut Out<D, O>) {
        let beat = self.statuses.armed.take().map_or(at.now, |armed| armed.max(at.now));
        let all = std::mem::take(&mut self.statuses.due).into_iter();
        let (due, later): (BTreeMap<_, _>, _) = all.partition(|(_, due)| *due <= beat);
        self.statuses.due = later;
        if let Some(next) = self.statuses.due.values().min().copied() {
            self.arm_status(at.now, next, out);
        }
        for instance in due.into_keys() {
            self.dispatch(at, instance, Input::Timer(D::STATUS), out);
        }
    }

    /// Sends the statuses that were held back during one input.
    pub(super) fn send_statuses(&mut self, out: &mut Out<D, O>) {
        for (to, statuses) in std::mem::take(&mut self.statuses.outgoing) {
            out.send(to, D::bundle(statuses));
        }
    }
}

/// The multiple of `interval` that is nearest to one interval from now.
fn next_beat(now: Time, interval: Duration) -> Time {
    let interval = Time(0).plus(interval).0;
    let latest = now.0.saturating_add(interval).saturating_add(interval / 2);
    Time(latest.saturating_sub(latest.checked_rem(interval).unwrap_or(0)))
}
