//! The CPU model: a table of costs, and the cores that they keep busy.
//!
//! `quorate sim calibrate` measures the table. It is checked in as `data/costs.txt`, with its date
//! and machine, so that a run is the same everywhere. A process has one protocol thread and a pool
//! of crypto workers. The first free worker decodes and verifies a message. The thread then handles
//! messages in order, and the results leave when it has finished. Without workers the thread also
//! verifies, as the node does today.
//!
//! | charged to the pool | for each |
//! |---|---|
//! | `decode-byte` | byte of a message |
//! | `hash-call`, `hash-byte` | wanted message with signatures; byte of it |
//! | `verify`, `verify-batched` | signature; signature in a batch of three or more |
//! | `verify-strict` | signature in a certificate |
//!
//! | charged to the thread | for each |
//! |---|---|
//! | `step` | input |
//! | `verify-strict` | cosignature received |
//! | `sign` | vote, report, cosignature or log signature sent |
//! | `encode-byte` | byte of a message sent, counted once for all receivers |
//! | `execute` | entry appended to the log |
//!
//! The disk model covers fsync. Start-up, HTTP and TLS at the gateway, copying in the kernel, and
//! cache contention are not modelled.

use quorate_crypto::RecentSet;
use quorate_types::{Signature, Time};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, ops::AddAssign, sync::LazyLock, time::Duration};

const TABLE: &str = include_str!("../../data/costs.txt");

static MEASURED: LazyLock<[u64; Operation::ALL.len()]> = LazyLock::new(|| read(TABLE));

/// An operation that costs CPU time.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Operation {
    /// Creating one Ed25519 signature.
    Sign,
    /// Verifying one signature by ZIP-215.
    Verify,
    /// Verifying one signature of a batch by ZIP-215.
    VerifyBatched,
    /// Verifying one signature strictly, as for all signatures in a proof.
    VerifyStrict,
    /// Computing the SHA-256 of a very short input.
    HashCall,
    /// Hashing one more byte.
    HashByte,
    /// Encoding one byte of a message.
    EncodeByte,
    /// Decoding one byte of a message.
    DecodeByte,
    /// Passing any input through the pipeline.
    Step,
    /// Executing a request and recording its exchange.
    Execute,
}

/// The costs of all operations, and the number of workers.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(try_from = "CostsFile", into = "CostsFile")]
pub struct Costs {
    /// In picoseconds.
    picos: [u64; Operation::ALL.len()],
    /// The number of cores besides the protocol thread's.
    pub workers: usize,
}

/// Costs as written in a plan file. An operation that is not listed is free.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct CostsFile {
    workers: usize,
    /// Picoseconds, by operation.
    #[serde(default)]
    picos: BTreeMap<String, u64>,
}

/// One line of the table.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Row {
    /// The operation.
    pub operation: Operation,
    /// Its cost, in picoseconds.
    pub picos: u64,
}

/// A count of each operation.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Work([u64; Operation::ALL.len()]);

/// The cores of one machine, and until when they are busy.
#[derive(Clone, Debug)]
pub struct Cpu {
    costs: Costs,
    workers: Vec<Time>,
    thread: Time,
    /// Recently verified signatures, which are free to verify again, as in production.
    recent: RecentSet<Signature>,
}

impl Operation {
    /// All operations, in the table's order.
    pub const ALL: [Self; 10] = [
        Self::Sign,
        Self::Verify,
        Self::VerifyBatched,
        Self::VerifyStrict,
        Self::HashCall,
        Self::HashByte,
        Self::EncodeByte,
        Self::DecodeByte,
        Self::Step,
        Self::Execute,
    ];

    /// Returns the name in the table.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Sign => "sign",
            Self::Verify => "verify",
            Self::VerifyBatched => "verify-batched",
            Self::VerifyStrict => "verify-strict",
            Self::HashCall => "hash-call",
            Self::HashByte => "hash-byte",
            Self::EncodeByte => "encode-byte",
            Self::DecodeByte => "decode-byte",
            Self::Step => "step",
            Self::Execute => "execute",
        }
    }
}

impl Costs {
    /// Returns costs of zero, which turn the CPU model off.
    #[must_use]
    pub fn free() -> Self {
        Self { picos: [0; Operation::ALL.len()], workers: 0 }
    }

    /// Returns the checked-in costs, with one worker.
    #[must_use]
    pub fn measured() -> Self {
        Self { picos: *MEASURED, workers: 1 }
    }

    /// Multiplies all costs by `times`.
    #[must_use]
    pub fn slower(mut self, times: u64) -> Self {
        self.picos.iter_mut().for_each(|picos| *picos = picos.saturating_mul(times));
        self
    }

    /// Replaces the cost of one operation.
    #[must_use]
    pub fn with(mut self, operation: Operation, cost: Duration) -> Self {
        let picos = cost.as_nanos().saturating_mul(1_000);
        self.picos[operation as usize] = u64::try_from(picos).unwrap_or(u64::MAX);
        self
    }

    /// Returns whether all costs are zero.
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.picos.iter().all(|&picos| picos == 0)
    }

    /// Returns how long `work` takes on one core.
    #[must_use]
    pub fn of(&self, work: &Work) -> Duration {
        let cost = |(&picos, &times): (&u64, &u64)| u128::from(picos) * u128::from(times);
        let picos: u128 = self.picos.iter().zip(&work.0).map(cost).sum();
        Duration::from_nanos(u64::try_from(picos / 1_000).unwrap_or(u64::MAX))
    }

    /// Returns the table's rows.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        let row = |operation| Row { operation, picos: self.picos[operation as usize] };
        Operation::ALL.into_iter().map(row)
    }
}

impl From<Costs> for CostsFile {
    fn from(costs: Costs) -> Self {
        let costly = costs.rows().filter(|row| row.picos > 0);
        let picos = costly.map(|row| (row.operation.name().to_owned(), row.picos)).collect();
        Self { workers: costs.workers, picos }
    }
}

impl TryFrom<CostsFile> for Costs {
    type Error = String;

    fn try_from(file: CostsFile) -> Result<Self, String> {
        let mut costs = Self { workers: file.workers, ..Self::free() };
        for (name, picos) in file.picos {
            let known = Operation::ALL.into_iter().find(|operation| operation.name() == name);
            let operation = known.ok_or_else(|| format!("{name:?} is not in the cost table"))?;
            costs.picos[operation as usize] = picos;
        }
        Ok(costs)
    }
}

impl fmt::Display for Row {
    /// Writes a line of `data/costs.txt`: the operation, and nanoseconds to three digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nanos = three_digits(self.picos) as f64 / 1_000.0;
        write!(f, "{:<16}{nanos:>10}", self.operation.name())
    }
}

impl Work {
    /// Adds `times` to an operation's count.
    pub fn add(&mut self, operation: Operation, times: u64) {
        self.0[operation as usize] += times;
    }

    /// Adds ZIP-215 signature checks. Three or more are verified as a batch.
    pub fn add_claims(&mut self, claims: u64) {
        match claims {
            0..=2 => self.add(Operation::Verify, claims),
            _ => self.add(Operation::VerifyBatched, claims),
        }
    }
}

impl AddAssign for Work {
    fn add_assign(&mut self, more: Self) {
        self.0.iter_mut().zip(more.0).for_each(|(times, more)| *times += more);
    }
}

impl Cpu {
    /// Creates idle cores.
    #[must_use]
    pub fn new(costs: Costs) -> Self {
        let workers = vec![Time::default(); costs.workers];
        Self { costs, workers, thread: Time::default(), recent: RecentSet::default() }
    }

    /// Returns whether a signature was not verified recently, and marks it as verified.
    pub fn is_new_signature(&mut self, signature: &Signature) -> bool {
        let is_new = !self.recent.contains(signature);
        if is_new {
            self.recent.insert(*signature);
        }
        is_new
    }

    /// Assigns work to the first free worker, and returns when it finishes.
    pub fn verify(&mut self, now: Time, work: &Work) -> Time {
        let Some(worker) = self.workers.iter_mut().min() else { return self.handle(now, work) };
        *worker = now.max(*worker).plus(self.costs.of(work));
        *worker
    }

    /// Queues work on the protocol thread, and returns when it finishes.
    pub fn handle(&mut self, now: Time, work: &Work) -> Time {
        self.thread = now.max(self.thread).plus(self.costs.of(work));
        self.thread
    }

    /// Drops all pending work and cached signatures, as a restart does.
    pub fn reset(&mut self) {
        *self = Self::new(self.costs.clone());
    }
}

/// Rounds to three significant digits, so that measurements are easy to compare.
fn three_digits(picos: u64) -> u64 {
    let mut unit = 1;
    while picos / unit >= 1_000 {
        unit *= 10;
    }
    (picos + unit / 2) / unit * unit
}

/// Parses the table. A missing operation costs nothing, which the tests would detect.
fn read(table: &str) -> [u64; Operation::ALL.len()] {
    let mut picos = [0; Operation::ALL.len()];
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        let (Some(name), Some(nanos)) = (words.next(), words.next()) else { continue };
        let operation = Operation::ALL.into_iter().find(|operation| operation.name() == name);
        if let (Some(operation), Ok(nanos)) = (operation, nanos.parse::<f64>()) {
            picos[operation as usize] = (nanos * 1_000.0).round() as u64;
        }
    }
    picos
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn work(operation: Operation, times: u64) -> Work {
        let mut work = Work::default();
        work.add(operation, times);
        work
    }

    fn at(ms: u64) -> Time {
        Time(ms * 1_000_000)
    }

    #[test]
    fn the_stored_table_has_every_operation_in_printed_form() {
        let rows: Vec<String> = Costs::measured().rows().map(|row| row.to_string()).collect();
        let lines: Vec<&str> = TABLE.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(rows, lines);
        assert!(Costs::measured().rows().all(|row| row.picos > 0));
        assert!(TABLE.lines().next().unwrap().starts_with('#'), "date and machine");
        assert!(Costs::free().is_free() && !Costs::measured().is_free());
    }

    #[test]
    fn rows_print_three_digits() {
        let row = |picos| Row { operation: Operation::Sign, picos }.to_string();
        assert_eq!(row(16_149_999), "sign                 16100");
        assert_eq!(row(1_996), "sign                     2");
        assert_eq!(row(691), "sign                 0.691");
    }

    #[test]
    fn costs_add_up_and_scale_on_a_slower_machine() {
        let costs = Costs::free().with(Operation::Sign, MS).with(Operation::HashByte, MS / 1_000);
        let mut both = work(Operation::Sign, 2);
        both.add(Operation::HashByte, 500);
        assert_eq!(costs.of(&both), MS * 5 / 2);
        assert_eq!(costs.slower(3).of(&both), MS * 15 / 2);
        assert_eq!(Costs::free().of(&both), Duration::ZERO);
    }

    #[test]
    fn three_signatures_and_more_are_checked_in_a_batch() {
        let mut few = Work::default();
        few.add_claims(2);
        assert_eq!(few, work(Operation::Verify, 2));
        let mut many = Work::default();
        many.add_claims(3);
        assert_eq!(many, work(Operation::VerifyBatched, 3));
    }

    #[test]
    fn the_thread_works_sequentially_and_workers_in_parallel() {
        let costs = Costs::free().with(Operation::Step, MS).with(Operation::Verify, MS * 10);
        let mut cpu = Cpu::new(Costs { workers: 2, ..costs.clone() });
        let (step, verify) = (work(Operation::Step, 1), work(Operation::Verify, 1));
        assert_eq!([0, 0, 5].map(|now| cpu.handle(at(now), &step)), [at(1), at(2), at(6)]);
        assert_eq!([0, 1, 2, 30].map(|now| cpu.verify(at(now), &verify)), [10, 11, 20, 40].map(at));
        assert_eq!(cpu.thread, at(6), "the thread did not verify");
        let seen = [1, 2, 1].map(|byte| cpu.is_new_signature(&Signature([byte; 64])));
        assert_eq!(seen, [true, true, false]);
        cpu.reset();
        assert!(cpu.is_new_signature(&Signature([1; 64])), "nothing outlives the process");
        assert_eq!(cpu.handle(at(0), &step), at(1));
        let mut alone = Cpu::new(Costs { workers: 0, ..costs });
        assert_eq!(alone.verify(at(0), &verify), at(10));
        assert_eq!(alone.handle(at(0), &step), at(11), "verification comes first");
    }
}
