//! What a replica and a guard share under the mechanism `timers`. The program has none of it.
//!
//! The replica writes the time into a file, and orders timers through a pipe. The guard writes the
//! pending deadlines into that file before it sleeps. So they are complete whenever all rests.

use super::messages::TimerPaths;
use rustix::{
    fs::{MemfdFlags, memfd_create},
    io::ioctl_fionbio,
};
use std::{
    fs::File,
    io::{self, PipeReader, PipeWriter, Read as _, Write as _},
    os::{
        fd::{AsFd, AsRawFd as _},
        unix::fs::FileExt as _,
    },
    path::PathBuf,
    time::Duration,
};

/// The report begins with the number of orders that were served, whether time must stand still,
/// and the number of deadlines.
const REPORT_AT: u64 = 24;
const DEADLINES_AT: u64 = REPORT_AT + 24;

/// Only so many of the earliest deadlines are reported.
const DEADLINES_MAX: usize = 4_096;

/// What the monotonic clock shows when a program starts.
const FIRST_UPTIME: Duration = Duration::from_secs(86_400);

/// The time of all of a program's clocks. Each value counts from the Unix epoch.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct LoggedTime {
    /// The time of the program's clocks.
    pub now: Duration,
    /// The time of the files that are written now.
    pub of_files: Duration,
    /// The agreed time of the program's start.
    pub start: Duration,
}

impl LoggedTime {
    /// Returns what the wall clock is ahead of the monotonic one, in nanoseconds and modulo 2^64.
    pub fn boot_ns(self) -> u64 {
        nanoseconds(self.start).wrapping_sub(nanoseconds(FIRST_UPTIME))
    }

    #[cfg(target_arch = "x86_64")]
    pub(crate) fn to_monotonic(self, wall: Duration) -> Duration {
        (wall + FIRST_UPTIME).saturating_sub(self.start)
    }

    #[cfg(target_arch = "x86_64")]
    pub(crate) fn to_wall(self, monotonic: Duration) -> Duration {
        (monotonic + self.start).saturating_sub(FIRST_UPTIME)
    }
}

/// Which one timer fires.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TimerOrder {
    /// That of the oldest thread among those with this deadline.
    At(Duration),
    /// That of the youngest thread among those that are overdue. So a worker gives a sign of life
    /// before its supervisor looks for one.
    Overdue,
}

/// What the tracer has done with its orders.
#[derive(Debug, Default, Eq, PartialEq)]
pub struct TimerReport {
    /// Whether the guard has served all orders.
    pub is_current: bool,
    /// Whether no image's timer may fire, because the guard is about to send a signal.
    pub is_held: bool,
    /// In ascending order.
    pub deadlines: Vec<Duration>,
}

/// The replica's side.
#[derive(Debug)]
pub struct TimerFile {
    file: File,
    orders: PipeWriter,
    /// The guard opens this end.
    reader: PipeReader,
    order_count: u64,
}

impl TimerFile {
    /// Creates the file of one start.
    pub fn create() -> io::Result<Self> {
        let file = File::from(memfd_create("timers", MemfdFlags::CLOEXEC)?);
        file.set_len(DEADLINES_AT + 8 * DEADLINES_MAX as u64)?;
        let (reader, orders) = io::pipe()?;
        ioctl_fionbio(&orders, true)?;
        Ok(Self { file, orders, reader, order_count: 0 })
    }

    /// Returns the paths at which the guard opens it.
    pub fn paths(&self) -> TimerPaths {
        TimerPaths { file: path_of(&self.file), orders: path_of(&self.reader) }
    }

    /// Sets the program's clocks.
    pub fn show(&self, time: LoggedTime) -> io::Result<()> {
        let words = [time.now, time.of_files, time.start].map(nanoseconds);
        self.file.write_all_at(words.map(u64::to_ne_bytes).as_flattened(), 0)
    }

    /// Sends the tracer an order.
    pub fn order(&mut self, order: TimerOrder) -> io::Result<()> {
        let word = match order {
            TimerOrder::At(deadline) => nanoseconds(deadline),
            TimerOrder::Overdue => 0,
        };
        self.orders.write_all(&word.to_ne_bytes())?;
        self.order_count += 1;
        Ok(())
    }

    /// Reads the tracer's last report.
    pub fn report(&self) -> io::Result<TimerReport> {
        let [served, held, count] = read_words(&self.file, REPORT_AT)?;
        let mut words = vec![[0; 8]; DEADLINES_MAX.min(count as usize)];
        self.file.read_exact_at(words.as_flattened_mut(), DEADLINES_AT)?;
        let deadlines = words.into_iter().map(u64::from_ne_bytes).map(Duration::from_nanos);
        Ok(TimerReport {
            is_current: served == self.order_count,
            is_held: held != 0,
            deadlines: deadlines.collect(),
        })
    }
}

/// The guard's side.
#[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "only a tracer uses it"))]
pub(crate) struct OpenedTimerFile {
    file: File,
    pub(crate) orders: File,
    served_count: u64,
}

#[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "only a tracer uses it"))]
impl OpenedTimerFile {
    pub(crate) fn open(paths: &TimerPaths) -> io::Result<Self> {
        // With a writer of its own, the pipe never ends.
        let open = |path| File::options().read(true).write(true).open(path);
        let orders = open(&paths.orders)?;
        ioctl_fionbio(&orders, true)?;
        Ok(Self { file: open(&paths.file)?, orders, served_count: 0 })
    }

    pub(crate) fn time(&self) -> Option<LoggedTime> {
        let [now, of_files, start] = read_words(&self.file, 0).ok()?.map(Duration::from_nanos);
        Some(LoggedTime { now, of_files, start })
    }

    pub(crate) fn take_order(&mut self) -> Option<TimerOrder> {
        let mut word = [0; 8];
        self.orders.read_exact(&mut word).ok()?;
        self.served_count += 1;
        Some(match u64::from_ne_bytes(word) {
            0 => TimerOrder::Overdue,
            deadline => TimerOrder::At(Duration::from_nanos(deadline)),
        })
    }

    pub(crate) fn report(&self, mut deadlines: Vec<Duration>, is_held: bool) -> io::Result<()> {
        deadlines.sort_unstable();
        deadlines.dedup();
        deadlines.truncate(DEADLINES_MAX);
        let head = [self.served_count, is_held.into(), deadlines.len() as u64];
        let words = head.into_iter().chain(deadlines.into_iter().map(nanoseconds));
        self.file.write_all_at(&Vec::from_iter(words.flat_map(u64::to_ne_bytes)), REPORT_AT)
    }
}

/// Returns the path by which a child opens one of this process's files.
pub(crate) fn path_of(file: impl AsFd) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_fd().as_raw_fd()).into()
}

pub(crate) fn nanoseconds(time: Duration) -> u64 {
    time.as_nanos().try_into().unwrap_or(u64::MAX)
}

fn read_words<const N: usize>(file: &File, offset: u64) -> io::Result<[u64; N]> {
    let mut words = [[0; 8]; N];
    file.read_exact_at(words.as_flattened_mut(), offset)?;
    Ok(words.map(u64::from_ne_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_current_only_once_the_guard_has_served_all_orders() {
        let [early, late] = [5, 7].map(Duration::from_millis);
        let mut replica = TimerFile::create().unwrap();
        let mut guard = OpenedTimerFile::open(&replica.paths()).unwrap();
        for order in [TimerOrder::At(early), TimerOrder::Overdue] {
            replica.order(order).unwrap();
            assert!(!replica.report().unwrap().is_current);
            assert_eq!([guard.take_order(), guard.take_order()], [Some(order), None]);
            guard.report(vec![late, early, late], true).unwrap();
            let expected =
                TimerReport { is_current: true, is_held: true, deadlines: vec![early, late] };
            assert_eq!(replica.report().unwrap(), expected);
        }
    }
}
