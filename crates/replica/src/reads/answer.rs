//! Holds batches of reads until their slots, and decides which ones this replica may sign.
//!
//! # Rule `read-at-one-slot`
//!
//! All signers answer from the state after the same slot. A replica holds a batch until that slot,
//! and refuses one that arrives after it has executed a later slot. Otherwise a gateway could name
//! any old slot.
//!
//! # Rule `read-after-start`
//!
//! After a start, a replica signs no `current` read until it has executed a probe with a new salt.
//! It does not sync its log before it cosigns, so it may restart behind what it signed. The probe
//! is ordered after all that.
//!
//! # Rule `read-time`
//!
//! A read's time is the gateway's clock, but not earlier than the slot's time. Signers refuse a
//! clock that is more than 2 s from theirs. With the time of an idle log, nothing would expire.
//!
//! # Rule `no-read-at-the-end`
//!
//! No replica signs a read at an end slot, because the next members may have moved on.

use super::{BYTES_MAX, IN_FLIGHT_MAX, READS_MAX, ReadBatch, ReadReply, is_eligible, timeout};
use crate::{
    config::Config,
    pipeline::{
        Facts,
        admit::{Admission, Proposal},
        log::Log,
    },
    port::{Effect, Effects},
};
use quorate_proof::{sha256, state_digest};
use quorate_protocol::Protocol;
use quorate_types::{
    Call, Digest, EntryFacts, Index, Moment, QueueUsage, ReplicaId, Request, Response, Salt,
    StateRecord, Time,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The path of the requests that [`is_start_probe`] recognises.
pub const PROBE_PATH: &str = "/.well-known/quorate/readyz";

/// How many batches of one replica are held, and how many more the read instance works on.
const PER_PEER_MAX: usize = 2 * IN_FLIGHT_MAX;

/// Whether this is the request that a replica orders before it signs its first `current` read,
/// to test its clock, or to erase old requests.
#[must_use]
pub fn is_start_probe(request: &Request) -> bool {
    request.path == PROBE_PATH && *request == probe(request.salt)
}

/// Returns such a request.
#[must_use]
pub fn probe(salt: Salt) -> Request {
    let method = "HEAD".to_owned();
    let path = PROBE_PATH.to_owned();
    let query = "?".to_owned();
    Request {
        method,
        path,
        query,
        fields: Vec::new(),
        body: Default::default(),
        salt,
        signature: None,
    }
}

/// A batch whose slot has been executed.
pub(crate) struct DueBatch {
    pub(super) from: ReplicaId,
    pub(super) id: u64,
    pub(super) is_current: bool,
    pub(super) facts: EntryFacts,
    pub(crate) calls: Vec<Call>,
}

struct HeldBatch {
    from: ReplicaId,
    batch: ReadBatch,
    until: Time,
}

/// A replica does not sync its log before it cosigns, so it may come back behind what it signed. A
/// request whose salt it drew after its start is ordered after all that (rule `read-after-start`).
struct StartProbe {
    request: Arc<Request>,
    is_wanted: bool,
    submitted_at: Option<Time>,
}

pub(super) struct Answerer {
    config: Arc<Config>,
    pub(super) timeout: Duration,
    admission: Admission,
    /// `None` once it has been executed.
    probe: Option<StartProbe>,
    held: Vec<HeldBatch>,
    /// The batches that the read instance has, and the one that it has just answered.
    running: BTreeMap<u64, DueBatch>,
    answered: Option<(DueBatch, Vec<Option<Response>>)>,
    next_call: u64,
}

impl Answerer {
    pub(super) fn new(config: Arc<Config>) -> Self {
        let probe = Default::default();
        let held = Default::default();
        let running = Default::default();
        let answered = Default::default();
        let next_call = Default::default();
        Self {
            admission: Admission::new(&config),
            timeout: timeout(&config, config.limits.request_timeout),
            config,
            probe,
            held,
            running,
            answered,
            next_call,
        }
    }

    pub(super) fn start(&mut self, nonce: &Digest) {
        let hash = sha256(&[b"quorate-read-start/1", &nonce.0[..]].concat());
        let request = probe(Salt(std::array::from_fn(|at| hash.0[at]))).into();
        self.probe = Some(StartProbe { request, is_wanted: false, submitted_at: None });
    }

    pub(super) fn is_idle(&self) -> bool {
        let is_probing =
            self.probe.as_ref().is_some_and(|it| it.is_wanted || it.submitted_at.is_some());
        self.held.is_empty() && self.answered.is_none() && !is_probing
    }

    pub(super) fn admits(&self, request: &Arc<Request>) -> bool {
        is_eligible(request)
            && self.admission.admit(Proposal::part_of_verified(request.clone())).is_ok()
    }

    /// Keeps a batch until its slot, unless that has passed (rule `read-at-one-slot`).
    pub(super) fn hold(
        &mut self,
        at: Moment,
        from: ReplicaId,
        mut batch: ReadBatch,
        facts: Facts<'_>,
    ) -> Result<(), ReadReply> {
        if seeded(Bug::ReadAtPastSlot) {
            batch.slot = batch.slot.max(facts.log.executed());
        }
        let requests = &batch.requests;
        let is_own = from == self.config.me;
        if !facts.votes
            || is_closed(facts.log)
            || batch.time.distance(at.clock) > self.config.limits.clock_skew_max
        {
            return Err(ReadReply::Unavailable);
        }
        if let Some(probe) = self.probe.as_mut()
            && batch.is_current
            && !seeded(Bug::ReadRightAfterStart)
        {
            probe.is_wanted = true;
            return Err(ReadReply::Starting);
        }
        if batch.slot < facts.log.executed() {
            return Err(ReadReply::Past);
        }
        let fits = requests.len() <= READS_MAX
            && requests.iter().map(|it| it.bytes()).sum::<usize>() <= BYTES_MAX;
        if !(is_own || fits && requests.iter().all(|it| self.admits(it))) {
            return Err(ReadReply::Unavailable);
        }
        // A correct sender no longer waits for its oldest batch.
        let mut of_sender = self.held.iter().enumerate().filter(|it| it.1.from == from);
        if let Some((oldest, _)) = of_sender.nth_back(PER_PEER_MAX - 1) {
            self.held.remove(oldest);
        }
        self.held.push(HeldBatch { from, batch, until: at.now.plus(self.timeout) });
        Ok(())
    }

    /// Removes the batches that have expired, or that a state transfer has passed.
    pub(super) fn take_missed(&mut self, now: Time, log: &Log) -> Vec<(ReplicaId, u64, ReadReply)> {
        self.held.retain(|it| it.until > now);
        if is_closed(log) {
            return self
                .held
                .drain(..)
                .map(|it| (it.from, it.batch.id, ReadReply::Unavailable))
                .collect();
        }
        let passed = self.held.extract_if(.., |it| it.batch.slot < log.executed());
        passed.map(|it| (it.from, it.batch.id, ReadReply::Past)).collect()
    }

    /// Returns the start probe if it has to be submitted.
    pub(super) fn take_probe(&mut self, now: Time, log: &Log) -> Option<Arc<Request>> {
        let execution = log.execution()?;
        self.probe.take_if(|it| it.submitted_at.is_some() && execution.is_salt_used(&it.request));
        let probe = self.probe.as_mut()?;
        let is_recent = |at| now.since(at) < self.config.limits.request_timeout;
        if !std::mem::take(&mut probe.is_wanted) || probe.submitted_at.is_some_and(is_recent) {
            return None;
        }
        probe.submitted_at = Some(now);
        Some(probe.request.clone())
    }

    pub(super) fn take_due<P: Protocol>(
        &mut self,
        log: &Log,
        out: &mut Effects<P>,
    ) -> Option<(DueBatch, Vec<Option<Response>>)> {
        let record = log.execution()?.record();
        while !is_closed(log)
            && let Some(at) = self.held.iter().position(|it| it.batch.slot == record.slot)
        {
            let held = self.held.remove(at);
            let due = self.calls(held, record);
            let is_full =
                self.running.values().filter(|it| it.from == due.from).count() == PER_PEER_MAX;
            if !self.config.has_instances || is_full {
                return Some((due, Vec::new()));
            }
            self.next_call += 1;
            out.push(Effect::ReadCalls {
                id: self.next_call,
                size: record.next_index.0,
                calls: due.calls.clone(),
            });
            self.running.insert(self.next_call, due);
        }
        self.answered.take()
    }

    pub(super) fn on_answered(&mut self, id: u64, answers: Vec<Option<Response>>) {
        self.answered = self.running.remove(&id).map(|it| (it, answers));
    }

    /// With the time of an idle log, nothing would ever expire (rule `read-time`).
    fn calls(&self, HeldBatch { from, batch, .. }: HeldBatch, record: &StateRecord) -> DueBatch {
        let index = Index(record.next_index.0.saturating_sub(1));
        let time = batch.time.max(record.time);
        let chain = self.config.chain.as_bytes();
        let calls = batch.requests.into_iter().map(|request| {
            let parts =
                [b"quorate-read-seed/1", &chain[..], &index.0.to_be_bytes(), &request.salt.0];
            Call { index, time, seed: sha256(&parts.concat()), request }
        });
        let facts = EntryFacts {
            index,
            epoch: record.epoch,
            time,
            state: state_digest(record),
            salt: Salt([0; 16]),
        };
        DueBatch { from, id: batch.id, is_current: batch.is_current, facts, calls: calls.collect() }
    }

    fn batches_max(&self) -> usize {
        2 * PER_PEER_MAX * self.config.committee.n()
    }

    pub(super) fn queue_usage(&self) -> QueueUsage {
        QueueUsage::new(
            "reads.held",
            self.held.len() + self.running.len(),
            self.batches_max() as u64,
        )
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.held.len() + self.running.len() <= self.batches_max(), "batches are bounded");
    }
}

/// Other members may have gone on from an end slot (rule `no-read-at-the-end`).
fn is_closed(log: &Log) -> bool {
    log.is_at_end_slot() && !seeded(Bug::ReadAtEndSlot)
}
