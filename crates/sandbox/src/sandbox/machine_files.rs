//! Covers the files from which a program learns about its processors, its memory and its kernel.

use super::{
    mounts::{NEW, below, bind, mount_tmpfs},
    network::files::write_fixed,
};
use crate::machine::{KERNEL_RELEASE, KERNEL_VERSION, Machine};
use quorate_system::entries::set_time;
use std::{fs, io, path::Path, time::SystemTime};

/// The features of x86-64-v3, and those for AES.
const FEATURES: &str = "fpu tsc cx8 cmov clflush mmx fxsr sse sse2 syscall rdtscp lm pni pclmulqdq \
    ssse3 fma cx16 sse4_1 sse4_2 movbe popcnt aes xsave avx f16c lahf_lm abm bmi1 avx2 bmi2";

/// A file's path, and its lines.
type Text = (&'static str, String);

/// Covers them in the new root, which has its `/proc` and its `/sys` by now.
pub(super) fn cover(machine: Machine) -> io::Result<()> {
    for (name, text) in of_proc(machine) {
        let source = Path::new("/").join(format!("machine-{}", name.replace('/', "-")));
        write_fixed(&source, &format!("{text}\n"))?;
        bind(&source, &below(NEW, Path::new("/proc")).join(name))?;
    }
    for (folder, files) in of_sys(machine) {
        let folder = below(NEW, Path::new(folder));
        // Without `/sys`, nothing needs a cover.
        if folder.is_dir() {
            fill(&folder, &files)?;
        }
    }
    Ok(())
}

/// Replaces all entries of a folder.
fn fill(folder: &Path, files: &[Text]) -> io::Result<()> {
    mount_tmpfs(folder, c"mode=755")?;
    for (name, text) in files {
        let path = folder.join(name);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        write_fixed(&path, &format!("{text}\n"))?;
        let mut folders = path.ancestors().skip(1).take_while(|above| above.starts_with(folder));
        folders.try_for_each(|above| set_time(above, SystemTime::UNIX_EPOCH))?;
    }
    Ok(())
}

fn of_proc(machine: Machine) -> [Text; 7] {
    let processor = format!(
        "processor\t: 0\nmodel name\t: x86-64-v3\ncpu MHz\t\t: 2000.000\nphysical id\t: 0\n\
         siblings\t: 1\ncore id\t\t: 0\ncpu cores\t: 1\nflags\t\t: {FEATURES}\n"
    );
    // `ps` refuses a boot at the time 0.
    let counters = "cpu  0 0 0 0 0 0 0 0 0 0\ncpu0 0 0 0 0 0 0 0 0 0 0\nintr 0\nctxt 0\nbtime 1\n\
        processes 1\nprocs_running 1\nprocs_blocked 0\nsoftirq 0";
    [
        ("cpuinfo", processor),
        ("stat", counters.to_owned()),
        ("loadavg", "0.00 0.00 0.00 1/1 1".to_owned()),
        ("meminfo", describe_memory(machine)),
        ("version", format!("Linux version {KERNEL_RELEASE} {KERNEL_VERSION}")),
        ("sys/kernel/osrelease", KERNEL_RELEASE.to_owned()),
        ("sys/kernel/version", KERNEL_VERSION.to_owned()),
    ]
}

fn describe_memory(machine: Machine) -> String {
    let free = machine.free_bytes();
    let sizes = [("MemTotal", machine.memory_bytes), ("MemFree", free), ("MemAvailable", free)];
    let empty = "Buffers Cached SwapCached Active Inactive SwapTotal SwapFree Shmem Slab";
    let sizes = sizes.into_iter().chain(empty.split(' ').map(|name| (name, 0)));
    let line =
        |(name, bytes): (&str, u64)| format!("{:16}{:8} kB\n", format!("{name}:"), bytes >> 10);
    String::from_iter(sizes.map(line)) + "HugePages_Total:       0\nHugepagesize:       2048 kB"
}

/// Returns each folder with all of its files. Like a kernel without NUMA, it has no nodes.
fn of_sys(machine: Machine) -> [(&'static str, Vec<Text>); 3] {
    let texts = |all: &[(&'static str, &str)]| {
        Vec::from_iter(all.iter().map(|(name, text)| (*name, (*text).to_owned())))
    };
    let processors = [
        ("cpu/online", "0"),
        ("cpu/possible", "0"),
        ("cpu/present", "0"),
        ("cpu/kernel_max", "0"),
        ("cpu/cpu0/topology/core_id", "0"),
        ("cpu/cpu0/topology/physical_package_id", "0"),
        ("cpu/cpu0/topology/thread_siblings", "1"),
        ("cpu/cpu0/topology/thread_siblings_list", "0"),
    ];
    let used = machine.memory_bytes - machine.free_bytes();
    let limits = [
        ("cgroup.controllers", "cpu memory"),
        ("cpu.max", "max 100000"),
        ("memory.max", &machine.memory_bytes.to_string()),
        ("memory.current", &used.to_string()),
    ];
    let pages = [("mm/transparent_hugepage/enabled", "always madvise [never]")];
    [
        ("/sys/devices/system", texts(&processors)),
        ("/sys/fs/cgroup", texts(&limits)),
        ("/sys/kernel", texts(&pages)),
    ]
}
