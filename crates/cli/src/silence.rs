//! Tells the user what a command is doing whenever it has printed nothing for a while.

use indicatif::{ProgressBar, WeakProgressBar};
use std::time::{Duration, Instant};

const SILENCE_MAX: Duration = Duration::from_secs(8);

/// What a command is doing, and when it has last said anything.
pub(crate) struct Activity {
    /// `None` while it serves, or waits for its user.
    phase: Option<(String, Instant)>,
    /// What has happened last within that phase.
    pub(crate) detail: Option<String>,
    bar: WeakProgressBar,
    last_output: Instant,
}

/// Formats a time as `1 min 30 s`.
pub(crate) fn length(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..60 => format!("{seconds} s"),
        seconds => format!("{} min {} s", seconds / 60, seconds % 60),
    }
}

impl std::fmt::Debug for Activity {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Activity").field("phase", &self.phase).finish_non_exhaustive()
    }
}

impl Activity {
    pub(crate) fn new(now: Instant) -> Self {
        Self { phase: None, detail: None, bar: WeakProgressBar::new(), last_output: now }
    }

    /// The phase that is running already keeps its time.
    pub(crate) fn begin(&mut self, phase: Option<String>, now: Instant) {
        if self.phase.is_none() {
            self.last_output = now;
        }
        if self.phase.as_ref().map(|(name, _began)| name) != phase.as_ref() {
            self.phase = phase.map(|name| (name, now));
        }
    }

    pub(crate) fn on_output(&mut self, now: Instant) {
        self.last_output = now;
    }

    pub(crate) fn on_bar(&mut self, bar: &ProgressBar) {
        self.bar = bar.downgrade();
    }

    /// Returns the note that is due. A bar counts as output only if a terminal shows it.
    pub(crate) fn note_at(&self, now: Instant) -> Option<String> {
        let (phase, began) = self.phase.as_ref()?;
        let bar = self.bar.upgrade().filter(|bar| !bar.is_finished());
        if now < self.last_output + SILENCE_MAX || bar.as_ref().is_some_and(|it| !it.is_hidden()) {
            return None;
        }
        let percent = bar.and_then(|bar| (bar.position() * 100).checked_div(bar.length()?));
        let detail = self.detail.clone().or(percent.map(|percent| format!("{percent} %")));
        let detail = detail.map(|detail| format!(": {detail}")).unwrap_or_default();
        Some(format!("still {phase} ({}){detail}", length(now - *began)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_phase_is_named_after_eight_silent_seconds_even_beside_a_hidden_bar() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut activity = Activity::new(start);
        assert_eq!(activity.note_at(at(60)), None);
        activity.begin(Some("packing".to_owned()), at(60));
        assert_eq!(activity.note_at(at(67)), None);
        assert_eq!(activity.note_at(at(68)).unwrap(), "still packing (8 s)");
        activity.on_output(at(145));
        activity.begin(Some("packing".to_owned()), at(146));
        assert_eq!(activity.note_at(at(152)), None);
        let bar = ProgressBar::hidden().with_position(1);
        bar.set_length(4);
        activity.on_bar(&bar);
        assert_eq!(activity.note_at(at(153)).unwrap(), "still packing (1 min 33 s): 25 %");
        activity.begin(None, at(154));
        assert_eq!(activity.note_at(at(999)), None);
    }
}
