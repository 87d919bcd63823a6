//! Counts what processes and their descendants have used. Threads that have ended do not count.

use std::{
    fs,
    path::{Path, PathBuf},
};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) processor_us: f64,
    pub(super) switches: f64,
    /// How often the descendants waited, without Quorate's guards. Each stop by the tracer counts.
    pub(super) program_waits: f64,
    /// The processor time of the three parts of a replica that take turns.
    pub(super) program_us: f64,
    pub(super) guard_us: f64,
    pub(super) host_us: f64,
}

impl Usage {
    pub(super) fn of(roots: &[u32]) -> Self {
        let read = |folder: &Path, name| fs::read_to_string(folder.join(name)).unwrap_or_default();
        let number = |word: Option<&str>| word.and_then(|it| it.trim().parse().ok()).unwrap_or(0.0);
        let mut sum = Self::default();
        for (process, thread) in threads(roots) {
            let [times, status, name, command] =
                ["schedstat", "status", "comm", "cmdline"].map(|entry| read(&thread, entry));
            let field = |name| number(status.lines().find_map(|it| it.strip_prefix(name)));
            let waits = field("voluntary_ctxt_switches:");
            let used_us = number(times.split(' ').next()) / 1e3;
            sum.processor_us += used_us;
            sum.switches += waits + field("nonvoluntary_ctxt_switches:");
            if command.contains("run-program") {
                sum.guard_us += used_us;
            } else if !roots.contains(&process) {
                sum.program_us += used_us;
                sum.program_waits += waits;
            } else if name == "instance\n" {
                sum.host_us += used_us;
            }
        }
        sum
    }

    /// Returns the growth since `earlier`, for each of these requests.
    pub(super) fn per_request(self, earlier: Self, requests: u64) -> Self {
        let each = |of: fn(Self) -> f64| (of(self) - of(earlier)) / requests as f64;
        Self {
            processor_us: each(|it| it.processor_us),
            switches: each(|it| it.switches),
            program_waits: each(|it| it.program_waits),
            program_us: each(|usage| usage.program_us),
            guard_us: each(|usage| usage.guard_us),
            host_us: each(|usage| usage.host_us),
        }
    }
}

/// Returns the threads of processes and their descendants, each as its process and its folder.
pub(super) fn threads(roots: &[u32]) -> Vec<(u32, PathBuf)> {
    let (mut found, mut pending) = (Vec::new(), roots.to_vec());
    while let Some(process) = pending.pop() {
        for thread in fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten()
        {
            let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            pending.extend(children.split_whitespace().flat_map(str::parse::<u32>));
            found.push((process, thread.path()));
        }
    }
    found
}
