//! Facts about this machine and its processes, mostly from proc(5).

use crate::path_error;
use std::{
    fs,
    io::{self, Write as _},
    path::Path,
    time::{Duration, Instant},
};

pub(super) const MIB: f64 = (1 << 20) as f64;

/// Returns the number of cores and the processor's name.
pub(super) fn describe() -> String {
    let text = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = text.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    format!("{cores} cores, {}", model.map_or("unknown processor", |(_, model)| model))
}

/// The type and speed of a directory's file system.
#[derive(Debug)]
pub(super) struct Disk {
    pub(super) file_system: String,
    /// The median time to append and sync 4 KiB.
    pub(super) fsync_p50: Duration,
}

impl Disk {
    /// Measures the disk of `dir`, which must be an absolute path.
    pub(super) fn measure(dir: &Path) -> Result<Self, String> {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let file_system = file_system_of(&mounts, dir).unwrap_or("unknown").to_owned();
        Ok(Self { file_system, fsync_p50: fsync_p50(&dir.join("fsync")).map_err(path_error(dir))? })
    }

    pub(super) fn is_in_memory(&self) -> bool {
        matches!(self.file_system.as_str(), "tmpfs" | "ramfs")
    }
}

/// Returns the type of the innermost mount that holds `path`.
fn file_system_of<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.nth(1)?, fields.next()?))
    });
    // A later mount hides an earlier one at the same point, and `max_by_key` returns the last.
    let enclosing = mounts.filter(|(point, _)| path.starts_with(point));
    enclosing.max_by_key(|(point, _)| point.len()).map(|(_, file_system)| file_system)
}

fn fsync_p50(path: &Path) -> io::Result<Duration> {
    let (mut file, mut times) = (fs::File::create(path)?, Vec::new());
    for _ in 0..301 {
        let start = Instant::now();
        file.write_all(&[0x51; 4096])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    fs::remove_file(path)?;
    times.sort();
    Ok(times[times.len() / 2])
}

/// Returns a process's memory in MiB. `key` is `VmRSS` for the current use, `VmHWM` for the peak.
pub(super) fn memory_mib(pid: u32, key: &str) -> Result<f64, String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let value = status.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
    let kib = value.and_then(|value| value.trim().strip_suffix(" kB")?.parse::<f64>().ok());
    kib.map(|kib| kib / 1024.0).ok_or(format!("process {pid} has exited"))
}

/// Returns the processor time that a process has used so far, in user and kernel mode.
pub(super) fn processor_time(pid: u32) -> Result<Duration, String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    parse_processor_time(&stat).ok_or(format!("process {pid} has exited"))
}

/// The process's name may hold spaces and parentheses. A clock tick has 10 ms.
fn parse_processor_time(stat: &str) -> Option<Duration> {
    let ticks = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
    let ticks: Option<u64> = ticks.map(|it| it.parse::<u64>().ok()).sum();
    Some(Duration::from_millis(10 * ticks?))
}

/// Returns the total size of the files below a directory.
pub(super) fn dir_bytes(dir: &Path) -> f64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => dir_bytes(&entry.path()),
        Ok(metadata) => metadata.len() as f64,
        Err(_) => 0.0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().fold(0.0, |sum, entry| sum + size(entry))
}

/// The clock ticks of all cores since the machine started.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CpuTicks {
    idle: f64,
    total: f64,
}

impl CpuTicks {
    pub(super) fn now() -> Result<Self, String> {
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        Self::parse(&stat).ok_or_else(|| "cannot read the CPU times in /proc/stat".to_owned())
    }

    fn parse(stat: &str) -> Option<Self> {
        let line = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
        let ticks: Vec<f64> = line.split_whitespace().filter_map(|it| it.parse().ok()).collect();
        // These are `nice`, `idle` and `iowait`. Niced work yields to the benchmark.
        let idle = ticks.get(1)? + ticks.get(3)? + ticks.get(4)?;
        Some(Self { idle, total: ticks.iter().take(8).sum() })
    }

    /// Returns the fraction of the time since `earlier` in which the cores were busy.
    pub(super) fn busy_since(self, earlier: Self) -> f64 {
        1.0 - (self.idle - earlier.idle) / (self.total - earlier.total).max(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_decides_the_file_system() {
        let mounts = "/dev/a / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n/dev/b /tmp/x xfs rw 0 0\n";
        assert_eq!(file_system_of(mounts, Path::new("/home/x")), Some("ext4"));
        assert_eq!(file_system_of(mounts, Path::new("/tmp/y")), Some("tmpfs"));
        assert_eq!(file_system_of(mounts, Path::new("/tmp/x/y")), Some("xfs"));
        assert_eq!(file_system_of(mounts, Path::new("/tmpy")), Some("ext4"));
    }

    #[test]
    fn the_processor_time_of_a_process_excludes_that_of_its_children() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 0 0 0 120 30 500 600 20 0 4";
        assert_eq!(parse_processor_time(stat), Some(Duration::from_millis(1_500)));
        assert_eq!(parse_processor_time(""), None);
    }

    #[test]
    fn the_busy_fraction_is_computed_from_the_ticks_of_all_cores() {
        let earlier = CpuTicks::parse("cpu  95 5 50 800 50 0 0 0 7 0\ncpu0 1 1 1 1 1\n").unwrap();
        assert_eq!(earlier, CpuTicks { idle: 855.0, total: 1000.0 });
        assert!((CpuTicks { idle: 865.0, total: 1100.0 }.busy_since(earlier) - 0.9).abs() < 1e-9);
        assert_eq!(CpuTicks::parse("intr 5"), None);
    }
}
