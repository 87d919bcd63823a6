//! The replica's log: decided slots, the state that they lead to, and its certificates.
//!
//! [`Log`] takes a slot through the stages `execute`, `record` and `certify`. Slots come from the
//! engine, from the replica's own disk after a restart, or from a peer in state transfer.
//!
//! The Merkle log ends where execution ends, with one exception: a state transfer towards a
//! snapshot stores entries ahead of execution. It then installs the snapshot, or discards them.
//!
//! # Rule `nothing-after-the-end`
//!
//! The slot of the request that ends an epoch is the *end slot*. Later slots of the old engine are
//! never executed.
//!
//! # Rule `durable-end`
//!
//! A replica syncs the end slot before it cosigns it, and never drops it after a crash. The engine
//! that ordered it may be gone by then.

use super::{
    certify::{Certification, Certifier},
    execute::{Diverged, Executed, Execution, ExecutionRules},
    order::Ordered,
    record::{Recorded, Recorder},
    signatures::Signatures,
};
use crate::{
    certify::OwnHeadMismatch,
    config::Config,
    epochs::names_policy,
    message::{Cosign, ExecProof, Message, Progress},
    pipeline::execute::Savepoint,
    port::{Effect, Effects, Ticket},
    recovery::{snapshot::Snapshot, sync::by_slot},
};
use quorate_crypto::{Cosigner, Verifier};
use quorate_proof::{Entry, Frontier, leaf_hash};
use quorate_protocol::Protocol;
use quorate_service::Service;
use quorate_types::{
    Call, Digest, Index, LogItem, QueueUsage, ReplicaId, Request, Response, Slot,
    StableCertificate,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, sync::Arc};

/// The ledger has checked every record's checksum, so the disk is not the likely cause.
const REPLAYS_DIFFERENTLY: &str =
    "the log replays differently (was `service`, its code or another setting changed?)";

/// Executes, records and certifies slots in order.
pub(crate) struct Log {
    config: Arc<Config>,
    /// The decided slots that wait to be executed.
    decided: BTreeMap<Slot, Ordered>,
    /// `None` after a snapshot failed to install, which halts the replica.
    execution: Option<Execution>,
    recorder: Recorder,
    /// The end of the executed entries, while state transfer has stored others behind them.
    before_store: Option<Frontier>,
    certifier: Certifier,
}

impl Log {
    pub(crate) fn new(
        config: Arc<Config>,
        service: Box<dyn Service>,
        cosigner: Cosigner,
        verifier: Verifier,
    ) -> Self {
        Self {
            decided: BTreeMap::new(),
            execution: Some(Execution::genesis(service, ExecutionRules::from(&*config))),
            recorder: Recorder::new(Frontier::new()),
            before_store: None,
            certifier: Certifier::new(&config, cosigner, verifier),
            config,
        }
    }

    pub(crate) fn execution(&self) -> Option<&Execution> {
        self.execution.as_ref()
    }

    pub(crate) fn certifier(&self) -> &Certifier {
        &self.certifier
    }

    /// Verifies a certificate's cosignatures, and its path to the state record.
    pub(crate) fn verify(&self, certificate: &StableCertificate) -> Result<(), String> {
        self.certifier.verifier().check_certificate(certificate).map_err(|error| error.to_string())
    }

    fn verify_stored(&self, certificate: &StableCertificate) -> Result<(), String> {
        self.certifier.verifier().check_stored_certificate(certificate).map_err(|it| it.to_string())
    }

    /// The right edge of the Merkle log.
    pub(crate) fn frontier(&self) -> &Frontier {
        self.recorder.frontier()
    }

    /// The decided slots that wait to be executed.
    pub(crate) fn decided(&self) -> &BTreeMap<Slot, Ordered> {
        &self.decided
    }

    /// Whether a slot is decided and waits to be executed.
    pub(crate) fn is_decided(&self, slot: Slot) -> bool {
        self.decided.contains_key(&slot)
    }

    /// The last executed slot.
    pub(crate) fn executed(&self) -> Slot {
        self.execution.as_ref().map_or(Slot(0), |execution| execution.record().slot)
    }

    /// Whether the last executed slot ends an epoch: this replica's, or an earlier one.
    pub(crate) fn is_at_end_slot(&self) -> bool {
        self.execution().is_some_and(|it| it.epoch().ending().is_some())
    }

    /// Whether this epoch's end slot is executed. No later one will be (rule
    /// `nothing-after-the-end`).
    pub(crate) fn has_ended(&self) -> bool {
        self.is_at_end_slot()
            && self.execution().is_some_and(|it| it.record().epoch == self.config.epoch())
    }

    /// Makes the end slot durable, if it is executed (rule `durable-end`).
    pub(crate) fn sync_end<P: Protocol>(&self, out: &mut Effects<P>) {
        if self.has_ended() && !seeded(Bug::EndNotSynced) {
            out.push(Effect::SyncLog);
        }
    }

    pub(crate) fn stable_slot(&self) -> Slot {
        self.certifier.stable_slot()
    }

    pub(crate) fn progress(&self) -> Progress {
        Progress { executed: self.executed(), stable: self.stable_slot() }
    }

    /// The last slot that may hold any batch. Later ones are reserved for outcomes.
    pub(crate) fn last_unreserved(&self) -> Slot {
        let half = if self.config.has_instances { self.config.window / 2 } else { u64::MAX };
        Slot(self.stable_slot().0.saturating_add(half))
    }

    /// The index of the entry that answered the same request, if a certified head covers it.
    pub(crate) fn certified_answer(&self, request: &Request) -> Option<Index> {
        let index = self.execution.as_ref()?.first_of_key(request)?;
        let is_proven = self.certifier.covers(index) || seeded(Bug::AnswersUncertified);
        is_proven.then_some(index)
    }

    /// The current state as a snapshot, if the last executed slot is certified.
    pub(crate) fn certified_state(&self) -> Option<Snapshot> {
        let certificate = self.certifier.stable()?;
        let execution = self.execution.as_ref()?;
        let is_current = certificate.record == *execution.record()
            && self.frontier().size() == certificate.head.size;
        is_current.then(|| Snapshot {
            certificate: certificate.clone(),
            frontier: self.frontier().clone(),
            service: execution.state().clone(),
            replay: execution.replay().map().clone(),
            signatures: execution.signatures(),
        })
    }

    pub(crate) fn queue_usage(&self) -> Vec<QueueUsage> {
        let items = self.config.slot_items_max();
        let decided = QueueUsage::new("replica.decided", self.decided.len(), self.decided_max());
        let replay =
            self.execution.iter().flat_map(|execution| execution.replay().queue_usage(items));
        [decided].into_iter().chain(self.certifier.queue_usage(items)).chain(replay).collect()
    }

    /// `is_replacing` says whether a state transfer is about to replace the state.
    pub(crate) fn check_invariants(&self, is_replacing: bool) {
        assert!(self.decided.len() as u64 <= self.decided_max(), "decided slots are bounded");
        assert!(self.before_store.is_none() || is_replacing, "only a transfer stores ahead");
        let size = self.before_store.as_ref().unwrap_or(self.frontier()).size();
        let next = self.execution.as_ref().map(|execution| execution.record().next_index);
        // The log is empty until the replica starts.
        assert!(size == 0 || next == Some(Index(size)), "the log ends where execution ends");
        self.certifier.check_invariants();
        self.execution.iter().for_each(|execution| execution.replay().check_invariants());
    }

    fn decided_max(&self) -> u64 {
        self.config.window.saturating_mul(2)
    }

    /// Executes reads on the current state, or covers what a read instance has `given`.
    pub(crate) fn read(
        &mut self,
        calls: &[Call],
        given: Vec<Option<Response>>,
    ) -> Vec<Option<(Response, Digest)>> {
        self.execution.as_mut().map(|it| it.read(calls, given)).unwrap_or_default()
    }

    // --- certificates --------------------------------------------------------------------------

    /// Starts to certify a recorded slot. Returns this replica's cosignature.
    pub(crate) fn cosign(
        &mut self,
        recorded: Recorded,
        tickets: Vec<(Ticket, Index, bool)>,
    ) -> Cosign {
        self.certifier.open(recorded, tickets)
    }

    pub(crate) fn take_early_cosigns(&mut self, slot: Slot) -> BTreeMap<ReplicaId, Cosign> {
        self.certifier.take_early(slot)
    }

    pub(crate) fn take_early_proof(&mut self) -> Certification {
        self.certifier.take_proof()
    }

    /// Adds the engine's state to a slot that was executed from the log.
    pub(crate) fn add_engine_state(&mut self, ordered: &Ordered) -> Certification {
        self.certifier.complete(ordered.slot(), ordered.state())
    }

    pub(crate) fn adopt(&mut self, certificate: Arc<StableCertificate>) -> Certification {
        // The certifier compares only the slots that this replica has cosigned.
        let own = self.execution().map(Execution::record);
        if own.is_some_and(|own| own.slot == certificate.slot() && *own != certificate.record) {
            return Err(OwnHeadMismatch(certificate.slot()));
        }
        self.certifier.adopt(certificate)
    }

    pub(crate) fn has_executed(&self, slot: Slot) -> bool {
        self.execution.as_ref().is_some_and(|execution| execution.record().slot >= slot)
    }

    /// Makes a transfer's executed target stable. If it was not stable before, returns the tickets
    /// that waited for a certificate. An error is the reason to halt.
    pub(crate) fn adopt_target(
        &mut self,
        target: &Arc<StableCertificate>,
    ) -> Result<Option<Vec<(Ticket, Index)>>, String> {
        let slot = target.slot();
        let reached = self.execution().map(Execution::record);
        if reached.is_some_and(|record| record.slot == slot && *record != target.record) {
            return Err(format!("slot {slot}: the certified log leads to another state"));
        }
        Ok((slot > self.stable_slot()).then(|| self.certifier.restart(target.clone())))
    }

    // --- slots from the engine -----------------------------------------------------------------

    pub(crate) fn insert_decided(&mut self, ordered: Ordered) {
        self.decided.insert(ordered.slot(), ordered);
    }

    /// Drops the decided slots that state transfer has executed.
    pub(crate) fn drop_executed(&mut self) {
        let executed = self.executed();
        while self.decided.first_key_value().is_some_and(|(slot, _)| *slot <= executed) {
            self.decided.pop_first();
        }
    }

    /// Drops the oldest decided slots if too many wait. Returns whether it dropped any.
    ///
    /// The engine runs at most one window ahead of a certified slot. Peers hold the slots below
    /// that one, so state transfer can fetch them. The newer slots must stay: a quorum may need
    /// this replica to certify them, and the engine does not commit them again.
    pub(crate) fn drop_excess(&mut self) -> bool {
        let has_excess = self.decided.len() as u64 > self.decided_max();
        while self.decided.len() as u64 > self.decided_max() {
            self.decided.pop_first();
        }
        has_excess
    }

    /// The next slot, if it is decided and not too far ahead of the newest certificate.
    pub(crate) fn next_executable(&self) -> Option<Slot> {
        let next = self.executed().next();
        let may_follow = self.certifier.has_room()
            && (!self.has_ended()
                || seeded(Bug::ExecutesPastEnd)
                || seeded(Bug::ParentOutlivesSplit)
                    && self
                        .execution()
                        .and_then(|it| it.epoch().ending())
                        .is_some_and(|it| it.is_split()));
        (may_follow && self.is_decided(next)).then_some(next)
    }

    /// The calls that the next slot makes to the service instance. The state does not change.
    pub(crate) fn calls(&mut self, slot: Slot) -> Option<Vec<Call>> {
        Some(self.execution.as_mut()?.calls(self.decided.get(&slot)?))
    }

    /// The decided slots that follow the executed one without a gap.
    pub(crate) fn upcoming(&self) -> impl Iterator<Item = &Ordered> {
        upcoming(&self.decided, self.executed())
    }

    /// As [`Execution::calls_ahead`], for those slots.
    pub(crate) fn calls_ahead(&mut self) -> Option<(Slot, Vec<Call>)> {
        let slots = upcoming(&self.decided, self.executed());
        self.execution.as_mut()?.calls_ahead(slots)
    }

    /// Executes and records the next slot, with the agreed answers to its calls.
    pub(crate) fn execute(&mut self, slot: Slot, answers: Vec<Response>) -> Option<Recorded> {
        let mut ordered = self.decided.remove(&slot)?;
        if seeded(Bug::BatchOrderDiffers) && self.config.me.0 % 2 == 1 {
            ordered.batch_mut().into_iter().for_each(|batch| batch.items.reverse());
        }
        let executed = self.execution.as_mut()?.execute_answered(&ordered, answers);
        Some(self.record(executed))
    }

    pub(crate) fn record(&mut self, executed: Executed) -> Recorded {
        self.recorder.record(executed)
    }

    // --- certificates --------------------------------------------------------------------------

    pub(crate) fn keep_aggregate<M>(&mut self, from: ReplicaId, message: &Message<M>) {
        self.certifier.keep_aggregate(from, message);
    }

    /// Counts a peer's cosignature, or accuses the peer if it is invalid.
    pub(crate) fn add_cosign<P: Protocol>(
        &mut self,
        from: ReplicaId,
        cosign: Cosign,
        out: &mut Effects<P>,
    ) -> Certification {
        let result = self.certifier.add(from, cosign);
        if let Some(replica) = self.certifier.take_invalid_signer() {
            out.push(Effect::accuse_unproven(replica, "malformed"));
        }
        result
    }

    /// Verifies the proof of a collector or a site, and keeps it for [`Self::take_early_proof`].
    /// Returns whether it is valid.
    pub(crate) fn keep_proof<P: Protocol>(
        &mut self,
        from: ReplicaId,
        proof: Arc<ExecProof>,
        out: &mut Effects<P>,
    ) -> bool {
        let is_valid = self.certifier.keep_proof(proof);
        if !is_valid {
            out.push(Effect::accuse_unproven(from, "malformed"));
        }
        is_valid
    }

    /// Answers a slot's clients once this replica's site has signed it, and returns that proof.
    pub(crate) fn take_site_proof<P: Protocol>(
        &mut self,
        slot: Slot,
        out: &mut Effects<P>,
    ) -> Option<ExecProof> {
        let (proof, replies) = self.certifier.take_site_proof(slot)?;
        out.extend(replies.into_iter().map(|(ticket, reply)| Effect::Reply { ticket, reply }));
        Some(proof)
    }

    // --- slots from the disk -------------------------------------------------------------------

    pub(crate) fn hand_over(mut self) -> Option<(Box<dyn Service>, Handover)> {
        let frontier = self.before_store.take().unwrap_or_else(|| self.frontier().clone());
        let execution = self.execution?;
        let stable = self.certifier.stable().cloned();
        let handover = Handover { state: execution.savepoint(), frontier, stable };
        Some((execution.into_service(), handover))
    }

    pub(crate) fn resume(&mut self, Handover { state, frontier, stable }: Handover) {
        if let Some(stable) = stable {
            self.certifier.restart(stable);
        }
        if let Some(execution) = &mut self.execution {
            execution.roll_back(state);
        }
        self.recorder = Recorder::new(frontier);
    }

    /// Executes the stored log again. A crash may have torn the last slot, so that slot is cut
    /// unless a certificate covers it; the engine then commits it again.
    pub(crate) fn restore<P: Protocol>(
        &mut self,
        log_size: u64,
        snapshot: Option<&Snapshot>,
        items: Vec<LogItem>,
        mut certificate: Option<Arc<StableCertificate>>,
        out: &mut Effects<P>,
    ) -> Result<(), String> {
        match snapshot {
            Some(snapshot) => self
                .restore_snapshot(snapshot)
                .map_err(|error| format!("this replica's snapshot is invalid: {error}"))?,
            None => match self.frontier().size() {
                0 => self.restore_genesis(log_size, out)?,
                // The state was handed over. An unfinished transfer may have stored more entries.
                size => {
                    out.extend((size < log_size).then_some(Effect::Truncate { size }));
                    // A certificate for those may have outlived a power failure that took the log's
                    // end.
                    certificate.take_if(|it| it.head.size > size);
                }
            },
        }
        let certified = certificate.as_ref().map_or(0, |certificate| certificate.head.size);
        let mut slots = by_slot(items);
        // An end slot is whole, and the engine that ordered it may be gone (rule `durable-end`).
        let ends_epoch =
            slots.last().and_then(|it| it.last()).is_some_and(|it| names_policy(&it.entry));
        if log_size > certified
            && !ends_epoch
            && !seeded(Bug::LastSlotNotCut)
            && let Some(last) = slots.pop()
            && !seeded(Bug::TruncationForgotten)
        {
            out.push(Effect::Truncate { size: log_size.saturating_sub(last.len() as u64) });
        }
        // Older slots came from a state transfer that a crash interrupted. Peers certified them.
        let first_open = slots.len().saturating_sub(self.certifier.recovered_max());
        for (position, slot) in slots.into_iter().enumerate() {
            let execution = self.execution.as_mut().ok_or("no state")?;
            let executed = execution
                .replay_slot(&slot)
                .map_err(|reason| format!("{REPLAYS_DIFFERENTLY}: {reason}"))?;
            let recorded = self.record(executed);
            let size = recorded.head.size;
            let is_own = recorded.record.epoch == self.config.epoch();
            if size > certified && position >= first_open && is_own {
                // The next ticks retransmit the cosignature until a quorum has signed.
                self.certifier.open(recorded, Vec::new());
            } else if let Some(certificate) = certificate.as_ref().filter(|it| it.head.size == size)
                && (certificate.head != recorded.head || certificate.record != recorded.record)
            {
                return Err(format!("{REPLAYS_DIFFERENTLY}: it does not reach its certified head"));
            }
        }
        self.sync_end(out);
        let Some(certificate) = certificate else { return Ok(()) };
        if certificate.head.size > self.frontier().size() {
            return Err("this replica's log is shorter than its certified head".to_owned());
        }
        self.verify_stored(&certificate)
            .map_err(|error| format!("invalid stored certificate: {error}"))?;
        // No gateway waits yet.
        self.certifier.restart(certificate);
        Ok(())
    }

    fn restore_genesis<P: Protocol>(
        &mut self,
        log_size: u64,
        out: &mut Effects<P>,
    ) -> Result<(), &'static str> {
        let entry = self.execution.as_ref().ok_or("no state")?.genesis_entry().text();
        let mut frontier = Frontier::new();
        frontier.push(leaf_hash(entry.as_bytes()));
        self.recorder = Recorder::new(frontier);
        if log_size == 0 {
            let items = Arc::new(vec![LogItem { entry, exchange: None, opening: None }]);
            out.push(Effect::Append { from: Index(0), items });
        }
        Ok(())
    }

    fn restore_snapshot(&mut self, snapshot: &Snapshot) -> Result<(), String> {
        self.verify_stored(&snapshot.certificate)?;
        let head = snapshot.certificate.head;
        if snapshot.frontier.size() != head.size || snapshot.frontier.root() != head.root {
            return Err("its frontier does not match its head".to_owned());
        }
        Ok(self.install(snapshot)?)
    }

    // --- slots from peers ----------------------------------------------------------------------

    /// Replaces the state and the end of the log with a snapshot's.
    pub(crate) fn install(&mut self, snapshot: &Snapshot) -> Result<(), &'static str> {
        let service = self.execution.take().ok_or("no state")?.into_service();
        let state = snapshot.service.clone();
        let replay = snapshot.replay.clone();
        let record = snapshot.certificate.record;
        let signatures = snapshot.signatures;
        let rules = ExecutionRules::from(&*self.config);
        self.execution =
            Some(Execution::restore(service, rules, record, state, replay, signatures)?);
        self.recorder = Recorder::new(snapshot.frontier.clone());
        self.before_store = None;
        Ok(())
    }

    /// Executes fetched slots. The caller must [`Self::record`] each result.
    ///
    /// A page proves its entries, but not their exchanges. If a Byzantine peer's exchanges lead to
    /// other entries, the state is rolled back.
    pub(crate) fn execute_fetched(
        &mut self,
        slots: Vec<Vec<LogItem>>,
    ) -> Result<Vec<Executed>, Diverged> {
        let Some(execution) = &mut self.execution else { return Ok(Vec::new()) };
        let before = execution.savepoint();
        let mut results = Vec::new();
        for slot in slots {
            let first = slot.first().and_then(|item| Entry::parse(&item.entry).ok());
            if first.is_none_or(|entry| entry.index != execution.record().next_index) {
                // The engine has committed this slot in the meantime.
                continue;
            }
            match execution.replay_slot(&slot) {
                Ok(executed) => results.push(executed),
                Err(diverged) => {
                    execution.roll_back(before);
                    return Err(diverged);
                }
            }
        }
        Ok(results)
    }

    /// Appends proven items without executing them. `seal` is the hash of the clients' signatures
    /// up to the last item, if the driver must keep it.
    pub(crate) fn store<P: Protocol>(
        &mut self,
        items: Vec<LogItem>,
        seal: Option<Signatures>,
        out: &mut Effects<P>,
    ) {
        if !items.is_empty() {
            let mut frontier = self.frontier().clone();
            self.before_store.get_or_insert_with(|| frontier.clone());
            let from = Index(frontier.size());
            items.iter().for_each(|item| frontier.push(leaf_hash(item.entry.as_bytes())));
            self.recorder = Recorder::new(frontier);
            out.push(Effect::Append { from, items: Arc::new(items) });
        }
        if let Some(signatures) = seal {
            out.push(Effect::Seal { size: self.frontier().size(), signatures });
        }
    }

    /// Cuts off the items that were stored without being executed.
    pub(crate) fn discard_stored<P: Protocol>(&mut self, out: &mut Effects<P>) {
        if let Some(frontier) = self.before_store.take() {
            out.push(Effect::Truncate { size: frontier.size() });
            self.recorder = Recorder::new(frontier);
        }
    }
}

fn upcoming(decided: &BTreeMap<Slot, Ordered>, executed: Slot) -> impl Iterator<Item = &Ordered> {
    (executed.next().0..).map_while(|slot| decided.get(&Slot(slot)))
}

/// The executed state that a replica leaves to the one of a later epoch, in the same process.
pub struct Handover {
    state: Savepoint,
    frontier: Frontier,
    stable: Option<Arc<StableCertificate>>,
}
