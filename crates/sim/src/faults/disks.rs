//! Disk faults, and what an operator does about them.
//!
//! When its disk fails, a process stops or refuses to start, and gives the reason. The operator
//! starts it again. A disk that corrupts data silently makes its replica faulty, even though the
//! replica follows the protocol. The operator eventually notices, wipes the disk, and lets the
//! replica rejoin.

use crate::{
    checks::violation::Check,
    faults::watch::CrashWatch,
    world::{
        CrashPlan, Event, World,
        halt::Halt,
        machine_id::MachineId,
        process::{DiskWork, Process},
        rng::Rng,
    },
};
use quorate_ledger::{MemoryDisk, memory_disk};
use quorate_types::ReplicaId;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

/// How long a process waits before it retries on a full disk, as in production.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The longest time a slow disk takes to read, in nanoseconds.
const READ_NS_MAX: u64 = 100_000_000;
/// The longest time a slow disk takes to write, in nanoseconds.
const WRITE_NS_MAX: u64 = 1_000_000_000;
/// The faults that corrupt data silently. Only faulty replicas have them.
const SILENT_FAULTS: [&str; 5] =
    ["disk-lost-write", "disk-forgotten-write", "disk-misdirected", "disk-rot", "fsync-ignored"];

/// A fault of a disk.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFault {
    /// The disk is almost full.
    Full {
        /// The remaining space, in bytes.
        room: u64,
    },
    /// Nothing can be written.
    ReadOnly,
    /// Every operation is slow.
    Slow,
    /// One operation fails, or silently does the wrong thing.
    #[serde(rename = "strikes")]
    FailsOnce {
        /// What happens to it.
        #[serde(with = "crate::faults::plain")]
        fault: memory_disk::InjectedFault,
        /// The number of operations of the same kind that succeed first.
        after: u64,
    },
    /// The disk acknowledges fsyncs without performing them.
    IgnoresSyncs,
    /// Bits flip in durable data.
    Rots {
        /// The number of bits.
        bits: u64,
    },
}

impl DiskFault {
    /// Draws a fault that any disk may have.
    #[must_use]
    pub fn draw(rng: &mut Rng) -> Self {
        let fails = |fault, after| Self::FailsOnce { fault, after };
        match rng.below(8) {
            0 | 1 => Self::Full { room: rng.below(6_000) },
            2 => Self::ReadOnly,
            3 => fails(memory_disk::InjectedFault::SyncError, rng.below(20)),
            4 => fails(memory_disk::InjectedFault::WriteError, rng.below(60)),
            5 => fails(memory_disk::InjectedFault::ReadError, rng.below(30)),
            _ => Self::Slow,
        }
    }

    /// Draws a silent fault, which only a faulty replica's disk may have.
    #[must_use]
    pub fn draw_silent(rng: &mut Rng) -> Self {
        let after = rng.below(40);
        match rng.below(6) {
            0 => Self::FailsOnce { fault: memory_disk::InjectedFault::LostWrite, after },
            1 => Self::FailsOnce { fault: memory_disk::InjectedFault::ForgottenWrite, after },
            2 => Self::FailsOnce { fault: memory_disk::InjectedFault::MisdirectedWrite, after },
            3 => Self::IgnoresSyncs,
            _ => Self::Rots { bits: rng.range(1, 6) },
        }
    }

    /// Returns whether the fault corrupts data without reporting an error.
    #[must_use]
    pub fn is_silent(self) -> bool {
        match self {
            Self::FailsOnce { fault, .. } => SILENT_FAULTS.contains(&fault.name()),
            Self::Rots { .. } | Self::IgnoresSyncs => true,
            Self::Full { .. } | Self::ReadOnly | Self::Slow => false,
        }
    }

    /// Returns whether the fault lasts for a while.
    #[must_use]
    pub fn lasts(self) -> bool {
        !matches!(self, Self::FailsOnce { .. } | Self::Rots { .. })
    }
}

impl std::fmt::Display for DiskFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Full { room } => write!(f, "only {room} bytes free"),
            Self::ReadOnly => f.write_str("read-only"),
            Self::Slow => f.write_str("slow"),
            Self::FailsOnce { fault, after } => {
                write!(f, "{} after {after} operations", fault.name())
            }
            Self::IgnoresSyncs => f.write_str("ignores fsyncs"),
            Self::Rots { bits } => write!(f, "{bits} flipped bits"),
        }
    }
}

/// The fault state of one machine's disk.
#[derive(Debug, Default)]
pub(crate) struct DiskState {
    lasting_fault: Option<DiskFault>,
    /// Whether an operation has failed or was refused since the process started.
    failed: bool,
    /// Whether a silent fault has occurred.
    corrupted: bool,
    /// Whether the delay for reading a slow disk at start has already been applied.
    read: bool,
}

impl DiskState {
    pub(crate) fn is_delayed(&self) -> bool {
        self.lasting_fault == Some(DiskFault::Slow)
    }
}

/// The fault state that concerns all disks.
#[derive(Debug)]
pub(crate) struct DiskFaultState {
    rng: Rng,
    /// Machines whose disks may corrupt data, from the moment that such a fault is injected.
    untrusted: BTreeSet<MachineId>,
    /// The untrusted disks that an operator is about to wipe.
    wipe_scheduled: BTreeSet<MachineId>,
    /// The replicas that have ever had an untrusted disk.
    ever_untrusted: BTreeSet<ReplicaId>,
    crash_plan: Option<CrashPlan>,
}

impl DiskFaultState {
    pub(crate) fn new(rng: Rng) -> Self {
        let (untrusted, wipe_scheduled) = (BTreeSet::new(), BTreeSet::new());
        Self { rng, untrusted, wipe_scheduled, ever_untrusted: BTreeSet::new(), crash_plan: None }
    }

    /// Returns whether the disk may corrupt data. The checks expect nothing of its replica then.
    pub(crate) fn is_untrusted(&self, id: MachineId) -> bool {
        self.untrusted.contains(&id)
    }

    /// Returns whether a replica may have contradicted itself because of a silent disk fault.
    pub(crate) fn was_ever_untrusted(&self, replica: ReplicaId) -> bool {
        self.ever_untrusted.contains(&replica)
    }

    fn milliseconds(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.rng.range(low, high))
    }
}

impl World {
    // --- disk faults ---------------------------------------------------------------------------

    pub(crate) fn inject_disk_fault(&mut self, id: MachineId, kind: DiskFault, duration: Duration) {
        let replica = self.replica_of(id);
        if kind.is_silent() {
            self.disks.untrusted.insert(id);
            self.disks.ever_untrusted.insert(replica);
        }
        let seed = self.disks.rng.draw();
        let machine = &mut self.machines[id.position()];
        match kind {
            DiskFault::FailsOnce { fault, after } => machine.disk.inject_after(after, fault),
            DiskFault::Rots { bits } => (0..bits).for_each(|bit| {
                machine.disk.flip_random_bit(seed.wrapping_add(bit));
            }),
            DiskFault::Full { .. }
            | DiskFault::ReadOnly
            | DiskFault::Slow
            | DiskFault::IgnoresSyncs => {
                self.end_disk_fault(id);
                let machine = &mut self.machines[id.position()];
                machine.disk_state.lasting_fault = Some(kind);
                let until = self.now.plus(duration).min(self.plan.healed.max(self.now));
                self.schedule(until, Event::EndDiskFault { id });
                self.apply_lasting_fault(id);
            }
        }
    }

    /// Applies the lasting fault to the machine's disk, which may be a new one.
    fn apply_lasting_fault(&mut self, id: MachineId) {
        let machine = &mut self.machines[id.position()];
        match machine.disk_state.lasting_fault {
            Some(DiskFault::Full { room }) => machine.disk.limit_space(Some(room)),
            Some(DiskFault::ReadOnly) => machine.disk.set_read_only(true),
            Some(DiskFault::IgnoresSyncs) => machine.disk.ignore_syncs(true),
            Some(DiskFault::Slow) => {
                self.outcome.count_injected("disk-slow");
                if let Some(process) = &mut machine.process {
                    process.set_slow_disk(true);
                }
            }
            _ => {}
        }
    }

    /// Ends the lasting fault.
    pub(crate) fn end_disk_fault(&mut self, id: MachineId) {
        let machine = &mut self.machines[id.position()];
        machine.disk_state.lasting_fault = None;
        machine.disk.limit_space(None);
        machine.disk.set_read_only(false);
        machine.disk.ignore_syncs(false);
        if let Some(process) = &mut machine.process {
            process.set_slow_disk(false);
        }
    }

    /// Ends all disk faults, and wipes the disks that corrupted data.
    pub(crate) fn heal_disks(&mut self) {
        for id in self.layout.all() {
            self.collect_disk_faults(id);
            self.end_disk_fault(id);
            let machine = &mut self.machines[id.position()];
            machine.disk.heal();
            if machine.disk_state.corrupted {
                self.wipe_disk(id);
            }
        }
        self.disks.untrusted.clear();
        // The checks have not seen what these replicas appended, and will now see them cosign it.
        self.layout.all().for_each(|id| self.check_unseen_entries(id));
    }

    /// Draws the duration of a disk operation.
    pub(crate) fn disk_time(&mut self, id: MachineId, work: DiskWork) -> Duration {
        let slow = self.machines[id.position()].disk_state.is_delayed();
        let rng = &mut self.disks.rng;
        let max = u64::try_from(self.plan.fsync_max.as_nanos()).unwrap_or(1);
        let sync = rng.below(max) + 1;
        let writing = match slow {
            true => rng.range(0, WRITE_NS_MAX),
            false => 0,
        };
        match work {
            DiskWork::Write => Duration::from_nanos(rng.below(writing)),
            DiskWork::Sync => Duration::from_nanos(sync + rng.below(writing)),
            DiskWork::Wait => RETRY_PAUSE,
        }
    }

    /// Draws the time to read a page.
    pub(crate) fn read_time(&mut self, id: MachineId) -> Duration {
        match self.machines[id.position()].disk_state.is_delayed() {
            true => Duration::from_nanos(self.disks.rng.below(READ_NS_MAX)),
            false => Duration::ZERO,
        }
    }

    /// Postpones a start while a slow disk is being read. Returns whether it did.
    pub(crate) fn delays_start(&mut self, id: MachineId) -> bool {
        let machine = &mut self.machines[id.position()];
        if !machine.disk_state.is_delayed() || machine.disk_state.read {
            return false;
        }
        machine.disk_state.read = true;
        let delay = self.read_time(id) + self.disk_time(id, DiskWork::Sync);
        self.schedule(self.now.plus(delay), Event::Start { id });
        true
    }

    /// Counts the faults that actually occurred on a disk.
    pub(crate) fn collect_disk_faults(&mut self, id: MachineId) {
        let machine = &mut self.machines[id.position()];
        for (name, count) in machine.disk.take_fault_counts() {
            *self.outcome.injected.entry(name).or_default() += count;
            machine.disk_state.corrupted |= SILENT_FAULTS.contains(&name);
            machine.disk_state.failed |= name != "disk-torn";
        }
    }

    /// Returns whether an operation has failed or was refused since the process started.
    pub(crate) fn disk_failed(&mut self, id: MachineId) -> bool {
        self.collect_disk_faults(id);
        self.machines[id.position()].disk_state.failed
    }

    // --- crashes and restarts ------------------------------------------------------------------

    /// Crashes a process. With `power`, its machine also loses power.
    pub(crate) fn kill(&mut self, id: MachineId, power: bool) {
        self.take_down(id, power);
    }

    /// Does the same, and returns what the process held in memory.
    pub(crate) fn take_down(&mut self, id: MachineId, power: bool) -> Option<Process> {
        let [seed, snapshot_writes, front_writes] = [(); 3].map(|()| self.disks.rng.draw());
        let replica = self.replica_of(id);
        let machine = &mut self.machines[id.position()];
        let mut ended = machine.process.take();
        if let Some(process) = &mut ended {
            machine.watch = process.take_watch();
            process.die(snapshot_writes, front_writes);
        }
        self.collect_disk_faults(id);
        let machine = &mut self.machines[id.position()];
        machine.disk = if power { machine.disk.crash(seed) } else { machine.disk.fork() };
        if power && (self.plan.roles.is_byzantine(replica) || self.plan.all_can_report()) {
            machine.lose_counter(id, &self.cluster);
        }
        self.collect_disk_faults(id);
        self.clear_process(id);
        ended
    }

    /// Crashes a process and empties its disk.
    pub(crate) fn lose_disk(&mut self, id: MachineId) {
        self.collect_disk_faults(id);
        let machine = &mut self.machines[id.position()];
        if let Some(mut process) = machine.process.take() {
            machine.watch = process.take_watch();
        }
        machine.disk = MemoryDisk::new();
        machine.disk_state = DiskState::default();
        self.disks.untrusted.remove(&id);
        self.disks.wipe_scheduled.remove(&id);
        self.clear_process(id);
    }

    fn clear_process(&mut self, id: MachineId) {
        let machine = &mut self.machines[id.position()];
        machine.process = None;
        machine.ready = false;
        machine.incarnation += 1;
        machine.disk_state.failed = false;
        machine.disk_state.read = false;
        self.apply_lasting_fault(id);
        let links = self.layout.all().map(|other| (other, id)).collect();
        self.notify_links(&links, false);
    }

    /// Handles a process that stopped by itself: restarts it, sometimes after a power loss.
    pub(crate) fn on_halt(&mut self, id: MachineId, halt: &Halt) {
        let replica = self.replica_of(id);
        self.collect_disk_faults(id);
        let machine = &self.machines[id.position()];
        let by_disk = halt.is_disk_error() && machine.disk_state.failed;
        if !self.is_byzantine(replica) && !self.disks.is_untrusted(id) && !by_disk {
            return self.fail(Check::Running.broken(format!("{replica} halts: {halt}")));
        }
        let power = self.disks.rng.permille(500);
        self.kill(id, power);
        if self.plan.roles.twins.contains(&replica) {
            self.outcome.count_injected("twin-halted");
        } else if self.is_byzantine(replica) {
            return;
        } else {
            self.outcome.count_checked("halted-by-disk");
        }
        if halt.reason.starts_with("rolled back") {
            self.outcome.count_checked("stopped-as-rolled-back");
        }
        if self.disks.is_untrusted(id) {
            self.schedule_wipe(id);
        }
        let delay = self.disks.milliseconds(1, 1_000);
        self.schedule(self.now.plus(delay), Event::Start { id });
    }

    /// Handles a process that refused to start: tries again later.
    pub(crate) fn on_start_refused(&mut self, id: MachineId, halt: &Halt) {
        let replica = self.replica_of(id);
        self.collect_disk_faults(id);
        let machine = &mut self.machines[id.position()];
        machine.disk_state.read = false;
        let by_disk = halt.is_disk_error() && std::mem::take(&mut machine.disk_state.failed);
        if self.is_byzantine(replica) {
            return;
        }
        if !self.disks.is_untrusted(id) && !by_disk {
            return self.fail(Check::Running.broken(format!("{replica} cannot start: {halt}")));
        }
        self.outcome.count_checked("refused-to-start");
        if self.disks.is_untrusted(id) {
            self.schedule_wipe(id);
        }
        let delay = self.disks.milliseconds(10, 1_000);
        self.schedule(self.now.plus(delay), Event::Start { id });
    }

    /// Schedules an operator's wipe of an untrusted disk.
    fn schedule_wipe(&mut self, id: MachineId) {
        if !self.disks.wipe_scheduled.insert(id) {
            return;
        }
        let wipe_at = self.now.plus(self.disks.milliseconds(100, 3_000));
        let wipe_at = wipe_at.min(self.plan.healed.max(self.now));
        self.schedule(wipe_at, Event::WipeDisk { id });
    }

    /// Wipes an untrusted disk, and restarts its replica.
    pub(crate) fn wipe_disk(&mut self, id: MachineId) {
        if !self.disks.is_untrusted(id) {
            return;
        }
        self.outcome.count_injected("lost-disk");
        self.outcome.count_checked("emptied-by-operator");
        self.lose_disk(id);
        let delay = self.disks.milliseconds(1, 500);
        self.schedule(self.now.plus(delay), Event::Start { id });
    }

    // --- crash points --------------------------------------------------------------------------

    pub(crate) fn watch(&mut self, crash_plan: Option<CrashPlan>) {
        if let Some(crash_plan) = crash_plan {
            let watch = Box::new(CrashWatch::until(crash_plan.limit));
            self.machines[crash_plan.id.position()].watch = Some(watch);
        }
        self.disks.crash_plan = crash_plan;
    }

    pub(crate) fn unwatch(&mut self) -> CrashWatch {
        let Some(crash_plan) = self.disks.crash_plan.take() else { return CrashWatch::default() };
        let machine = &mut self.machines[crash_plan.id.position()];
        let running = machine.process.as_mut().and_then(Process::take_watch);
        running.or(machine.watch.take()).map_or_else(CrashWatch::default, |watch| *watch)
    }

    /// Crashes a watched process at its crash point, and restarts it after a while.
    pub(crate) fn on_crash_point(&mut self, id: MachineId) {
        let Some(crash_plan) = self.disks.crash_plan else { return };
        self.disks.rng = Rng::new(crash_plan.seed);
        self.outcome.count_injected(if crash_plan.power { "power-loss" } else { "crash" });
        self.kill(id, crash_plan.power);
        let delay = self.disks.milliseconds(1, 400);
        self.schedule(self.now.plus(delay), Event::Start { id });
    }
}
