//! Tells how long requests have to wait for a checkpoint or a deployment. All instances restart at
//! the same position, so none answers meanwhile.

use quorate_system::locked;
use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

/// An instance counts as switching until its first slot is agreed, but at most this long after its
/// restart. It does so a little longer, for the other requests that waited.
const FIRST_SLOT_TIME: Duration = Duration::from_secs(30);
const BACKLOG_TIME: Duration = Duration::from_secs(5);

/// The times of the last switch.
#[derive(Debug, Default)]
pub struct SwitchTime(Mutex<Option<Ends>>);

/// Each is a deadline until it has happened.
#[derive(Clone, Copy, Debug)]
struct Ends {
    /// When this instance runs again.
    own: Instant,
    /// When enough instances do.
    all: Instant,
    /// The start of the pause, while that lasts.
    paused_at: Option<Instant>,
    last_pause: Duration,
    is_extended: bool,
}

impl SwitchTime {
    /// Returns when the last switch ended, or when it will at the latest.
    pub fn end(&self) -> Option<Instant> {
        locked(&self.0).map(|it| it.all)
    }

    /// Whether this instance is switching, or has just done so.
    pub fn is_recent(&self) -> bool {
        locked(&self.0)
            .is_some_and(|it| (it.own + FIRST_SLOT_TIME).min(it.all).elapsed() < BACKLOG_TIME)
    }

    pub(crate) fn begin(&self, limit: Duration) {
        let deadline = Instant::now() + limit;
        let paused_at = Some(Instant::now());
        let last_pause = self.last_pause();
        *locked(&self.0) =
            Some(Ends { own: deadline, all: deadline, paused_at, last_pause, is_extended: false });
    }

    /// Gives a switch that is in progress more time.
    pub(crate) fn extend(&self, more: Duration) {
        if let Some(ends) = locked(&self.0).as_mut().filter(|ends| ends.paused_at.is_some())
            && ends.all > Instant::now()
            && !std::mem::replace(&mut ends.is_extended, true)
        {
            ends.own += more;
            ends.all += more;
        }
    }

    /// Ends and returns the pause, because the program runs again. A replay may still follow.
    pub(crate) fn on_started(&self) -> Option<Duration> {
        let mut ends = locked(&self.0);
        let ends = ends.as_mut()?;
        ends.last_pause = ends.paused_at.take()?.elapsed();
        Some(ends.last_pause)
    }

    pub(crate) fn last_pause(&self) -> Duration {
        locked(&self.0).map(|ends| ends.last_pause).unwrap_or_default()
    }

    pub(crate) fn on_restarted(&self) {
        locked(&self.0).iter_mut().for_each(|it| it.own = it.own.min(Instant::now()));
    }

    pub(crate) fn on_agreed(&self) {
        locked(&self.0).iter_mut().for_each(|it| it.all = it.all.min(Instant::now()));
    }
}
