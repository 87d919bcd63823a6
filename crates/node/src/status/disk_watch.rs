//! Notices a disk that refuses writes, or that does not answer at all. It only reports.

use quorate_system::locked;
use std::{
    io::Write as _,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

/// A disk counts as stalled once a write has taken this long.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// An idle replica writes nothing, so it tests its disk this often.
const TEST_PERIOD: Duration = Duration::from_secs(5);

/// The state of the disk that holds the data folder.
#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    is_full: AtomicBool,
    has_written: AtomicBool,
    /// When each write in progress began.
    writes: Mutex<Vec<Instant>>,
}

impl DiskWatch {
    /// Runs a write, and counts its time.
    pub(crate) fn time<T>(&self, write: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        locked(&self.writes).push(began);
        let result = write();
        let mut writes = locked(&self.writes);
        if let Some(position) = writes.iter().position(|other| *other == began) {
            writes.swap_remove(position);
        }
        self.has_written.store(true, Relaxed);
        result
    }

    /// Returns for how long a write has waited, if that is too long.
    pub(crate) fn stalled_for(&self, now: Instant) -> Option<Duration> {
        let waited = now.saturating_duration_since(*locked(&self.writes).iter().min()?);
        (waited >= STALLED_AFTER).then_some(waited)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Records whether the disk refuses writes. Returns whether it did before.
    pub(crate) fn set_full(&self, is_full: bool) -> bool {
        self.is_full.swap(is_full, Relaxed)
    }

    /// Starts a thread that syncs a nameless file in the folder whenever nothing else was written.
    /// It ends with the last other user of this value.
    pub(crate) fn test_when_idle(self: &Arc<Self>, folder: PathBuf) -> std::io::Result<()> {
        let watch = Arc::downgrade(self);
        let test = move || {
            let mut file = tempfile::tempfile_in(&folder)?;
            file.write_all(&[0])?;
            file.sync_data()
        };
        thread::Builder::new().name("disk-test".into()).spawn(move || {
            loop {
                thread::sleep(TEST_PERIOD);
                let Some(watch) = watch.upgrade() else { return };
                if !watch.has_written.load(Relaxed) {
                    // An error is an answer. The replica's own writes decide whether it matters.
                    let _ = watch.time(&test);
                }
                watch.has_written.store(false, Relaxed);
            }
        })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_stalled_from_ten_seconds_until_its_oldest_write_returns() {
        let watch = DiskWatch::default();
        let is_stalled_in =
            |seconds| watch.stalled_for(Instant::now() + Duration::from_secs(seconds)).is_some();
        watch.time(|| {
            watch.time(|| assert!(is_stalled_in(10)));
            assert_eq!([0, 10].map(is_stalled_in), [false, true]);
        });
        assert!(!is_stalled_in(3_600));
    }
}
