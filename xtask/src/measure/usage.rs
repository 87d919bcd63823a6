//! Counts what processes and their descendants have used. Threads that have ended do not count.

use std::{fs, path::Path};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) processor_us: f64,
    pub(super) switches: f64,
    /// How often the descendants waited, without Quorate's guards. Each stop by the tracer counts.
    pub(super) program_waits: f64,
}

impl Usage {
    pub(super) fn of(roots: &[u32]) -> Self {
        let read = |folder: &Path, name| fs::read_to_string(folder.join(name)).unwrap_or_default();
        let number = |word: Option<&str>| word.and_then(|it| it.trim().parse().ok()).unwrap_or(0.0);
        let (mut sum, mut pending) = (Self::default(), roots.to_vec());
        while let Some(process) = pending.pop() {
            for thread in
                fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten()
            {
                let [times, status, children, command] =
                    ["schedstat", "status", "children", "cmdline"]
                        .map(|it| read(&thread.path(), it));
                let field = |name| number(status.lines().find_map(|it| it.strip_prefix(name)));
                let waits = field("voluntary_ctxt_switches:");
                sum.processor_us += number(times.split(' ').next()) / 1e3;
                sum.switches += waits + field("nonvoluntary_ctxt_switches:");
                if !roots.contains(&process) && !command.contains("run-program") {
                    sum.program_waits += waits;
                }
                pending.extend(children.split_whitespace().flat_map(str::parse::<u32>));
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
        }
    }
}
