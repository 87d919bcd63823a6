//! Tracks which version of the program the instance runs, and where it switches to another.
//!
//! The log decides that ([`quorate_replica::deploy`]): a version takes over after the last entry of
//! the slot that approved it. There the program stops, its files are kept, and the new version
//! starts with them. So all replicas execute each request with the same version, and a restored
//! instance starts with the newest version.
//!
//! A program that keeps its state only in files also has checkpoints, at which it switches to its
//! own version. [`CheckpointRule`] says where.
//!
//! With a layer 2, sequencers have promised answers beyond the end of the log. So the layer decides
//! on both kinds of switch, by position. A decided version joins its forced queue, and the program
//! switches at the end of the slot in which the layer reaches a switch.
//!
//! A state that is due is dumped before the program starts from it ([`dumping`]). That dump is
//! committed once the log has a call after it.

use super::{
    checkpoint_rule::{CheckpointRule, CheckpointVote, Electorate},
    history::CallHistory,
};
use crate::{
    DiskMargin,
    agreed::AgreedValues,
    layer2::Unbatcher,
    program::{Program, ProgramError, ProgramPlan, ScriptFailure, report},
    status::state_loss::StateLoss,
    switching::{dumping, file_checks::FileChecks, run_blocking, saving::SaveAttempts},
};
use quorate_ledger::Disk;
use quorate_proof::{ChainRules, Entry};
use quorate_replica::{
    deploy,
    instance::{CallLog as _, FIRST_INDEX},
    was_called,
};
use quorate_rollup::units::Position;
use quorate_store::states::{DumpOrder, KeptStates, NextState, StartPoint};
use quorate_types::{Digest, Index, LogItem, UnixMillis};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

/// How often the time for a dump script doubles. A deployment must wait for one that hangs.
const SCRIPT_DOUBLINGS_MAX: u32 = 4;

/// Scans the log for the positions at which the program switches.
#[derive(Debug)]
pub(crate) struct VersionSchedule {
    /// The program as it is configured.
    plan: ProgramPlan,
    states: KeptStates,
    /// The point from which the instance was started.
    start: Option<StartPoint>,
    /// The dump of that point, from which it has started instead.
    pending: Option<PendingDump>,
    /// The entry of the last raw files from which a replay has kept differing.
    doubted: Option<Index>,
    /// The entry of a dump that the log has given up, until that is published.
    pub(super) given_up: Option<Index>,
    checkpoints: CheckpointRule,
    members: Electorate,
    /// Whether replicas announce their states under that version.
    announces: bool,
    /// Every entry before this one has been scanned.
    scanned: Index,
    /// The version that the slot being scanned has approved.
    decided: Option<Digest>,
    /// The switch at `scanned`.
    due: Option<DueSwitch>,
    /// The time of the entry before `scanned`, if that has ended an epoch.
    epoch_end: Option<UnixMillis>,
    /// Whether an epoch was known to restart the program at `start`, when that was chosen.
    is_restarted: bool,
    saving: SaveAttempts,
    pub(crate) checks: FileChecks,
}

#[derive(Debug)]
struct PendingDump {
    point: StartPoint,
    /// The log has no call from that point up to this entry.
    searched: Index,
}

#[derive(Debug)]
struct DueSwitch {
    version: Digest,
    /// The time at which the program resumes.
    time: UnixMillis,
    /// The position of the next record, on a chain with a layer 2.
    position: Option<Position>,
}

impl VersionSchedule {
    pub(crate) fn new(plan: ProgramPlan, members: Electorate) -> Self {
        let states = plan.store().states();
        states.remove_unfinished();
        Self {
            plan,
            checks: FileChecks::new(states.clone()),
            states,
            start: None,
            pending: None,
            doubted: None,
            given_up: None,
            checkpoints: CheckpointRule::NONE,
            members,
            announces: false,
            scanned: FIRST_INDEX,
            decided: None,
            due: None,
            epoch_end: None,
            is_restarted: false,
            saving: SaveAttempts::default(),
        }
    }

    /// Returns the version that the instance runs.
    pub(crate) fn version(&self) -> Option<Digest> {
        self.start.as_ref().map(|start| start.version)
    }

    /// Returns the point from which the instance was started.
    pub(crate) fn start_point(&self) -> Option<&StartPoint> {
        self.pending.as_ref().map(|pending| &pending.point).or(self.start.as_ref())
    }

    /// Whether the state at that point was found damaged, or a quorum has contradicted it.
    pub(crate) fn is_start_discarded(&self) -> bool {
        self.start.as_ref().is_some_and(|start| self.states.has_discarded(start))
    }

    /// Whether the running version has written the files at that point.
    pub(crate) async fn has_own_files(&self) -> bool {
        let Some(start) = self.start.clone() else { return false };
        let states = self.states.clone();
        spawn_blocking(move || states.has_own_files(&start)).await.unwrap_or(false)
    }

    /// Returns how to start the program from that point.
    pub(crate) fn program_plan(&self) -> Result<ProgramPlan, StateLoss> {
        let start = self.start_point().ok_or(StateLoss::NotStarted)?;
        self.plan.at(&self.states, start).ok_or(StateLoss::MissingVersion(start.version))
    }

    /// Whether the program must start from a dump of the state at that point.
    pub(crate) fn is_dump_due(&self) -> bool {
        self.start.as_ref().is_some_and(|start| self.states.due_at(start).is_some())
    }

    /// Whether the members can vote for a plain checkpoint instead, if that dump fails.
    pub(crate) fn may_give_up_dump(&self) -> bool {
        self.start.as_ref().is_some_and(|start| self.states.may_give_up_dump(start))
    }

    /// Frees the disk after a failed dump, or the log might lack room for the votes.
    pub(crate) async fn discard_failed_dump(&self) -> Result<(), StateLoss> {
        let states = self.states.clone();
        let home = self.plan.home.clone();
        run_blocking(move || states.discard_failed_dump(&home)).await
    }

    /// Makes that dump, in the program's folder.
    pub(crate) async fn dump(&mut self, disk: &DiskMargin) -> Result<(), StateLoss> {
        let Some(start) = &self.start else { return Ok(()) };
        info!(next = start.next.0, "dumping the program's data");
        let point = dumping::dump_if_due(&self.states, start, &self.plan, disk).await?;
        self.pending = point.map(|point| PendingDump { searched: point.next, point });
        Ok(())
    }

    /// Gives up a dump from which the program has not started, and gives a slow script more time.
    pub(crate) fn on_failed_start(&mut self, cause: &StateLoss) {
        self.pending = None;
        if let StateLoss::Program(ProgramError::Script { failure, .. }) = cause
            && matches!(failure, ScriptFailure::TimedOut(_))
        {
            let doublings = &mut self.plan.saving.script_doublings;
            *doublings = SCRIPT_DOUBLINGS_MAX.min(*doublings + 1);
        }
    }

    /// Commits the pending dump, if the log has a call between it and the next switch. The
    /// instance's own answer does not count, because too few others may have given one.
    pub(crate) async fn commit_called_dump<D: Disk>(
        &mut self,
        history: &CallHistory<D>,
    ) -> Result<(), StateLoss> {
        if self.pending.is_none() {
            return Ok(());
        }
        let logged = history.end();
        self.follow_epochs()?;
        let end = logged.min(if self.due.is_some() { self.scanned } else { self.scanned.next() });
        while let Some(pending) = self.pending.as_mut().filter(|pending| pending.searched < end) {
            let exchange = history.item(pending.searched)?.exchange;
            pending.searched = pending.searched.next();
            if exchange.is_some_and(|exchange| was_called(history.rules.version, &exchange)) {
                self.commit_dump().await?;
            }
        }
        Ok(())
    }

    async fn commit_dump(&mut self) -> Result<(), StateLoss> {
        let Some(pending) = self.pending.take() else { return Ok(()) };
        let Some(start) = &mut self.start else { return Ok(()) };
        dumping::commit_dump(&self.states, start, &pending.point).await?;
        info!(next = start.next.0, "a dump has replaced the program's files");
        *start = pending.point;
        Ok(())
    }

    /// Returns whether the next start begins at raw files again, instead of the dump before them.
    pub(crate) async fn return_to_doubted_files(&self) -> Result<bool, StateLoss> {
        let states = self.states.clone();
        run_blocking(move || states.return_to_doubted_files()).await
    }

    /// Changes the start point of a replay that keeps differing: once from raw files to the last
    /// dump, and back if that gets no further. Returns whether it has.
    pub(crate) async fn try_other_start(&mut self) -> Result<bool, StateLoss> {
        let entry = self.start.as_ref().map(|start| start.next);
        if self.return_to_doubted_files().await? {
            return Ok(true);
        }
        if self.doubted == entry || self.states.kept_entry() != entry {
            return Ok(false);
        }
        let states = self.states.clone();
        let is_doubted = run_blocking(move || states.doubt_raw_files()).await?;
        if is_doubted {
            info!("a replay from this replica's own files differs, so it begins at the last dump");
            self.doubted = entry;
        }
        Ok(is_doubted)
    }

    pub(crate) fn announced_interval(&self) -> Option<u64> {
        if self.announces { self.checkpoints.interval() } else { None }
    }

    /// Returns the first entry that has not been scanned.
    pub(crate) fn scanned(&self) -> Index {
        self.scanned
    }

    /// Whether the scan has reached an epoch's end, and the next epoch may still restart the
    /// program.
    pub(crate) fn awaits_epoch(&self) -> bool {
        let is_unknown = |agreed: &AgreedValues| {
            agreed.epochs.get().iter().all(|epoch| epoch.first < self.scanned)
        };
        self.epoch_end.is_some() && self.plan.agreed.as_ref().is_some_and(is_unknown)
    }

    /// Returns whether a new version or a checkpoint is due at the scanned position.
    pub(crate) fn is_switch_due(&self) -> bool {
        self.due.is_some()
    }

    /// Returns whether a checkpoint is due at the end of the slot that reaches this position.
    fn is_checkpoint(&self, at: Index) -> bool {
        self.checkpoints.is_due(&self.plan, at)
    }

    /// Returns whether a switch that is known or follows from the interval comes before an entry.
    pub(crate) fn may_switch_before(&self, index: Index) -> bool {
        self.due.is_some() || self.decided.is_some() || self.is_checkpoint(index)
    }

    /// Skips an entry that the instance executes before it is logged. Such an entry approves no
    /// version. It is not skipped if a checkpoint is due, as only the log shows the slot's end.
    pub(crate) fn skip(&mut self, index: Index) {
        let is_due = self.is_checkpoint(index.next());
        if index == self.scanned && self.decided.is_none() && !is_due {
            self.scanned = index.next();
            self.epoch_end = None;
        }
    }

    /// Takes note of an epoch that became known after the entry before it was scanned. An epoch is
    /// known before it has an entry, so call this after seeing a new entry, and before using it.
    pub(crate) fn follow_epochs(&mut self) -> Result<(), StateLoss> {
        let Some(start) = &self.start else { return Ok(()) };
        if !self.is_restarted && self.plan.restarts_at(start.next) {
            // The program may have started there with the seed and the secret of the old epoch.
            return Err(StateLoss::Superseded);
        }
        if let Some(time) = self.epoch_end
            && self.due.is_none()
            && self.is_checkpoint(self.scanned)
        {
            self.due = Some(DueSwitch { version: start.version, time, position: None });
        }
        Ok(())
    }

    /// Scans the next entry of the log. A layer 2 must have executed it, and no later slot.
    pub(crate) fn scan_entry(
        &mut self,
        chain: ChainRules,
        item: &LogItem,
        layer2: Option<&mut Unbatcher>,
    ) {
        debug_assert!(self.due.is_none(), "no entry is scanned while a switch is due");
        let entry = self.scanned;
        self.scanned = entry.next();
        let time = || Entry::parse(&item.entry).map(|entry| entry.time).unwrap_or_default();
        if let Some(layer2) = layer2 {
            item.exchange.iter().for_each(|exchange| layer2.scan(entry, exchange));
            self.due = item.opening.and_then(|_| layer2.end_slot(time())).and_then(|switch| {
                let version = switch.version.or(self.version())?;
                Some(DueSwitch { version, time: switch.time, position: Some(switch.next) })
            });
            return;
        }
        self.epoch_end = item.entry.starts_with("quorate-policy/").then(time);
        let decided = item.exchange.as_ref().and_then(|it| deploy::decided(chain, it));
        self.decided = decided.or(self.decided);
        if let Some(exchange) = &item.exchange
            && let Some(vote) = CheckpointVote::in_exchange(chain, exchange)
        {
            self.checkpoints.count_at(entry, vote, &self.members);
        }
        if item.opening.is_some() {
            let same = if self.is_checkpoint(self.scanned) { self.version() } else { None };
            let version = self.decided.take().or(same);
            self.due = version.map(|version| DueSwitch { version, time: time(), position: None });
        }
    }

    /// Scans the entries that no instance executes, up to the next request or switch. This is
    /// not for a layer 2, which reaches a switch only by executing entries.
    pub(crate) fn scan_ahead<D: Disk>(
        &mut self,
        history: &CallHistory<D>,
    ) -> Result<(), StateLoss> {
        let chain = history.rules.version;
        let end = history.end();
        self.follow_epochs()?;
        while !self.is_switch_due() && self.scanned < end {
            let item = history.item(self.scanned)?;
            if item.exchange.as_ref().is_some_and(|it| was_called(chain, it)) {
                break;
            }
            self.scan_entry(chain, &item, None);
        }
        Ok(())
    }

    /// Whether the next entry to scan is a call.
    pub(crate) fn has_reached_call<D: Disk>(&self, history: &CallHistory<D>) -> bool {
        let item = (self.scanned < history.end()).then(|| history.item(self.scanned));
        let exchange = item.and_then(|item| item.ok()?.exchange);
        exchange.is_some_and(|exchange| was_called(history.rules.version, &exchange))
    }

    /// Moves to the newest kept state, and puts a layer 2 into that state.
    ///
    /// Without a layer 2, a version that was replaced before it executed anything is skipped, so a
    /// broken one cannot block the next.
    pub(crate) async fn start<D: Disk>(
        &mut self,
        history: &CallHistory<D>,
        layer2: Option<&mut Unbatcher>,
    ) -> Result<(), StateLoss> {
        self.decided = None;
        self.due = None;
        self.epoch_end = None;
        self.pending = None;
        let states = self.states.clone();
        let plan = self.plan.clone();
        let previous = self.start.clone();
        let first = states.versions().stored_first();
        let find = move |previous| {
            let start = states.refresh_start_point(previous, &plan.version);
            // The note only feeds the status.
            let _ = states.versions().note_first_hashes();
            start
        };
        let start = self.checks.find_start(previous, find).await?;
        if let Some((before, now)) = first.zip(self.states.versions().stored_first())
            && before != now
            && history.end() > FIRST_INDEX
        {
            let code = "first-version-differs";
            let advice = "undo the edit, and use `quorate deploy`";
            warn!(%before, %now, code, advice, "an edited program now replays the old requests");
        }
        self.scanned = start.next;
        self.is_restarted = self.plan.restarts_at(start.next);
        self.checkpoints = CheckpointRule::at(&start, &self.plan);
        self.announces = self.states.announces_states(self.plan.checkpoint_entries);
        if start.next > history.end() && start.next > FIRST_INDEX {
            // Entries lost in a crash will return, from other replicas or from the vote log.
            return Err(StateLoss::LogBehind(start.next));
        }
        if self.start.replace(start.clone()).is_none() {
            report::warn_of_old_rules(self.states.versions(), &start.version);
        }
        if let Some(layer2) = layer2 {
            // The program need not start if the replay lacks its first request.
            (start.next < history.end()).then(|| history.item(start.next)).transpose()?;
            return resume_layer(layer2, start).await;
        }
        self.scan_ahead(history)?;
        while self.is_switch_due() {
            self.switch(false, None).await?;
            if let Some(version) = self.version()
                && self.checks.is_damaged(version).await?
            {
                return Err(StateLoss::Superseded);
            }
            self.scan_ahead(history)?;
        }
        // If the version has arrived meanwhile, the scan may have passed one of its checkpoints.
        match (self.checkpoints.interval(), self.version()) {
            (None, Some(version)) => Err(StateLoss::MissingVersion(version)),
            _ => Ok(()),
        }
    }

    /// Stops the program for the switch that is due. After an error, it must replay up to there.
    pub(crate) async fn stop_for_switch(
        &mut self,
        program: &mut Program,
        disk: &DiskMargin,
    ) -> Result<(), StateLoss> {
        let Some((due, version)) = self.due.as_ref().zip(self.version()) else { return Ok(()) };
        let point = format!("entry {}", self.scanned);
        self.saving.stop(program, version, due.time, (&point, disk)).await
    }

    /// Returns the missing version without which the switch that is due cannot keep its state.
    /// The pair has how far the log was searched, and the versions that it decides on up to there.
    pub(crate) async fn awaited_version<D: Disk>(
        &self,
        history: &CallHistory<D>,
        (searched, later): &mut (Index, Vec<Digest>),
    ) -> Result<Option<Digest>, StateLoss> {
        let Some((due, start)) = self.due.as_ref().zip(self.start.clone()) else { return Ok(None) };
        let version = due.version;
        let next = self.scanned;
        let states = self.states.clone();
        if !run_blocking(move || states.awaits_version(&start, next, &version)).await? {
            return Ok(None);
        }
        // Editions never fall. So an older chain may lack a version that has executed nothing.
        while *searched < history.end() {
            let exchange = history.item(*searched)?.exchange;
            let chain = history.rules.version;
            if exchange.as_ref().is_some_and(|exchange| was_called(chain, exchange)) {
                break;
            }
            later.extend(exchange.and_then(|exchange| deploy::decided(chain, &exchange)));
            *searched = searched.next();
        }
        let is_older = later.iter().any(|later| self.states.versions().precedes_adoption(later));
        Ok((!is_older).then_some(version))
    }

    /// Keeps the files of the stopped program for the next version. `has_executed` says whether the
    /// program has executed a request.
    pub(crate) async fn switch(
        &mut self,
        has_executed: bool,
        layer2: Option<&Unbatcher>,
    ) -> Result<(), StateLoss> {
        // After a dump that is still pending, the log has no call, whatever this instance has seen.
        let has_executed = self.pending.take().is_none() && has_executed;
        let Some(due) = self.due.take() else { return Ok(()) };
        let Some(start) = self.start.clone() else { return Ok(()) };
        let layer = layer2.zip(due.position).map(|(layer2, position)| layer2.save(position));
        let DueSwitch { time, version, .. } = due;
        let dump = self.states.dump_order(&start.version, self.checkpoints.is_dump());
        if dump == DumpOrder::GiveUp && version == start.version && self.may_give_up_dump() {
            info!(next = start.next.0, "the members have given up a dump");
            self.given_up = Some(start.next);
        }
        let state = NextState { next: self.scanned, time, version, layer, dump };
        let states = self.states.clone();
        let home = self.plan.home.clone();
        run_blocking(move || {
            // Only the newest state is hashed, and no raw one could stand in for a dump.
            if start.is_dump() {
                states.pack_newest()?;
            }
            states.switch(&home, &start, has_executed, &state)
        })
        .await?;
        let states = self.states.clone();
        let plan = self.plan.clone();
        let start =
            self.start.insert(run_blocking(move || states.start_point(&plan.version)).await?);
        self.is_restarted = self.plan.restarts_at(start.next);
        self.checkpoints = CheckpointRule::at(start, &self.plan);
        if start.next != self.scanned {
            return Err(StateLoss::Superseded);
        }
        self.checks.on_switch();
        Ok(())
    }
}

/// Gives a layer 2 the state that it had at a start point.
async fn resume_layer(layer2: &mut Unbatcher, start: StartPoint) -> Result<(), StateLoss> {
    let next = start.next;
    match run_blocking(move || start.read_layer()).await? {
        Some(kept) if !layer2.resume(&kept, next) => {
            Err(StateLoss::Load(format!("the layer that was kept before entry {next} is damaged")))
        }
        Some(_) => Ok(()),
        None => {
            layer2.reset();
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LaterEpoch, program::fixture::Fixture};
    use quorate_proof::{PolicyTree, Strict};

    /// A schedule that has scanned an epoch's end, before the next epoch is known.
    fn at_end(fixture: &Fixture, interval: u64) -> VersionSchedule {
        let plan = ProgramPlan {
            agreed: Some(AgreedValues::at_genesis("old".into(), 0)),
            checkpoint_entries: Some(interval),
            ..fixture.plan.clone()
        };
        let start = Some(fixture.states.start_point(&plan.version).unwrap());
        VersionSchedule {
            start,
            checkpoints: CheckpointRule::of(FIRST_INDEX, Some(interval), false),
            scanned: Index(10),
            epoch_end: Some(UnixMillis(5)),
            ..VersionSchedule::new(plan, Electorate::default())
        }
    }

    fn enter(schedule: &mut VersionSchedule, half: usize, restarts: bool) -> Result<(), StateLoss> {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../proof/testdata/epochs/split.txt");
        let tree = PolicyTree::parse(&std::fs::read_to_string(path).unwrap(), &Strict).unwrap();
        let policy = tree.chains()[half].newest().clone();
        let epoch = LaterEpoch {
            first: Index(10),
            policy,
            quorum: 3,
            new_urls: Vec::new(),
            secret_dir: "new".into(),
            restarts,
        };
        schedule.plan.agreed.as_ref().unwrap().epochs.set([epoch].into());
        schedule.follow_epochs()
    }

    #[tokio::test]
    async fn each_half_restarts_once_with_its_own_seed_however_late_it_learns_of_the_split() {
        let mut seeds = Vec::new();
        for half in [0, 1] {
            let fixture = Fixture::new(&[]);
            let mut schedule = at_end(&fixture, 100);
            assert!(schedule.follow_epochs().is_ok() && !schedule.is_switch_due());
            assert!(schedule.awaits_epoch());
            assert!(enter(&mut schedule, half, true).is_ok() && schedule.is_switch_due());
            schedule.switch(false, None).await.unwrap();
            assert!(schedule.follow_epochs().is_ok() && !schedule.is_switch_due());
            let agreed = schedule.program_plan().unwrap().agreed.unwrap();
            assert_eq!(agreed.keys_dir.to_str(), Some("new"));
            seeds.push(agreed.start_seed);
        }
        assert_ne!(seeds[0], seeds[1]);
    }

    #[test]
    fn nothing_restarts_in_an_ordinary_epoch_or_without_checkpoints() {
        for (interval, restarts) in [(100, false), (0, true)] {
            let mut schedule = at_end(&Fixture::new(&[]), interval);
            assert!(enter(&mut schedule, 0, restarts).is_ok() && !schedule.is_switch_due());
            assert!(!schedule.awaits_epoch());
        }
    }

    #[tokio::test]
    async fn a_start_at_the_split_is_repeated_if_it_came_before_the_split_was_known() {
        let fixture = Fixture::new(&[]);
        let mut schedule = at_end(&fixture, 10);
        schedule.follow_epochs().unwrap();
        schedule.switch(false, None).await.unwrap();
        enter(&mut schedule, 0, false).unwrap();
        let agreed = schedule.program_plan().unwrap().agreed.unwrap();
        assert_eq!((&*agreed.start_seed, agreed.keys_dir.to_str()), ("entry 10", Some("old")));
        assert!(matches!(enter(&mut schedule, 0, true), Err(StateLoss::Superseded)));
    }
}
