//! Rehearses one switch beside a replica's own instance, and ends that before it harms the replica.

use super::{
    changes::InstanceFiles,
    kinds::Covered,
    outage::rehearse_in_outage,
    probes::LoggedCalls as _,
    routes::DiscardedRoutes,
    scratch::{NO_ROOM, Scratch, UNREADABLE},
    script::{Change, rehearse},
    survey::{REPEAT_DELAY_S, Survey},
    verdict::Verdict,
};
use crate::{CallHistory, CallRules, FAILURES_OF_OUTAGE, InstanceMetrics, program::ProgramPlan};
use quorate_ledger::Disk;
use quorate_replica::{answers::is_unanswered, instance::CallLog as _};
use quorate_store::states::{ScratchFiles, StartPoint};
use quorate_system::{clock::wall_clock, locked};
use quorate_types::{Digest, Index, UnixMillis};
use quorate_version::Profile;
use std::{fs, pin::pin, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};
use tracing::warn;

const BROKEN: &str = "the replica's own instance does not serve";
const CANCELLED: &str = "it was cancelled";
const NOT_SEALED: &str = "both versions must have `--agree trace,namespaces`";

/// How often the state of the replica's own instance is read.
const INSTANCE_PERIOD: Duration = Duration::from_millis(100);

const ROOM_PERIOD: Duration = Duration::from_millis(100);

/// What rehearsals need of their replica.
pub struct RehearsalParts<D> {
    /// The log.
    pub history: CallHistory<D>,
    /// The rules for calling an instance.
    pub rules: CallRules,
    /// The program as it is configured.
    pub plan: ProgramPlan,
    /// What the replica's own instance publishes.
    pub instance: Arc<InstanceMetrics>,
}

impl<D: Disk> RehearsalParts<D> {
    pub(super) fn remove_files(&self) {
        if let Err(error) = ScratchFiles::remove(&self.plan.home) {
            warn!(%error, code = "program-files", "a rehearsal's files may remain");
        }
    }

    /// Returns a kind since the last switch that is not covered, or why that cannot be told. With
    /// `from`, it looks only for a write or a refusal that no earlier entry has.
    pub(super) fn find_new_kind(
        &self,
        discarded: &DiscardedRoutes,
        covered: &Covered,
        from: Option<Index>,
    ) -> Result<Option<String>, String> {
        let start = self.instance.first.state.borrow().0.clone().ok_or(BROKEN)?;
        let entries = start.point.next.0..self.history.end().0;
        let survey = Survey::read(&self.history, entries, discarded, covered);
        if let Some(from) = from {
            return Ok(survey.new_kind_from(from.0).map(ToString::to_string));
        }
        let files =
            InstanceFiles::of(&start.plan, &start.point.version, discarded)?.kinds_outside()?;
        let new_file = || files.iter().find(|kind| !covered.contains(kind));
        Ok(survey.first_new_kind().or_else(new_file).map(ToString::to_string))
    }

    pub(super) async fn run(
        &self,
        version: Option<Digest>,
        mut change: Change,
        cancelled: impl Future<Output = ()>,
    ) -> Verdict {
        let mut cancelled = pin!(cancelled);
        let reached = tokio::select! {
            reached = self.wait_for_instance() => reached,
            () = &mut cancelled => return Verdict::Untested(CANCELLED.to_owned()),
        };
        let is_broken = reached.is_none();
        change.obstacle = is_broken.then(|| BROKEN.to_owned());
        let verdict = match reached.or_else(|| Some((self.last_start()?, self.history.end()))) {
            Some(entries) => self.run_between(entries, version, change, cancelled).await,
            None => Err(BROKEN.to_owned()),
        };
        match verdict.unwrap_or_else(Verdict::Untested) {
            // A deployment may be the only way to repair the instance.
            Verdict::Untested(reason) if is_broken && version.is_some() => Verdict::Exempt(reason),
            verdict => verdict,
        }
    }

    /// Fails with the reason why nothing was tested.
    async fn run_between(
        &self,
        (last, end): (StartPoint, Index),
        version: Option<Digest>,
        mut change: Change,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Verdict, String> {
        let end = end.max(last.next);
        let new = version.unwrap_or(last.version);
        let versions = self.plan.store().versions();
        let rules_of = |version| versions.rules_of(&version).ok_or("a version is missing");
        let rules = [rules_of(last.version)?, rules_of(new)?];
        if !rules.iter().all(Profile::can_be_sealed) {
            return Ok(Verdict::Exempt(NOT_SEALED.to_owned()));
        }
        if let Some(reason) = rules.iter().find_map(crate::program::machine::why_not_sealed) {
            return Err(reason);
        }
        change.since = last.next.0;
        change.has_new_variables = versions.may_have_other_keys([&rules[0], &rules[1]]);
        let pruned = self.history.reader.pruned_below();
        let entries = self.history.newest(pruned..end.0).start.min(last.next.0).max(pruned)..end.0;
        let mut scratch = self.scratch(last, end, new, &change)?;
        let kills = count_kills_for_memory();
        let rehearsal = async {
            let calls = (&self.history, entries);
            if change.obstacle.is_some() || !self.has_outage(change.since) {
                return rehearse(&mut scratch, calls, &change).await;
            }
            rehearse_in_outage(&mut scratch, calls, &change).await
        };
        let verdict = tokio::select! {
            verdict = rehearsal => Ok(verdict),
            () = self.wait_for_lack_of_room() => Err(NO_ROOM),
            () = cancelled => Err(CANCELLED),
        };
        scratch.stop().await;
        match verdict? {
            Verdict::Failed(_) if !self.instance.disk.has_room_for(0) => Err(NO_ROOM.to_owned()),
            Verdict::Failed(_) if count_kills_for_memory() != kills => {
                Err("the machine has run out of memory".to_owned())
            }
            verdict => Ok(verdict),
        }
    }

    /// Waits until the replica's instance has executed the calls that the log has now. Returns
    /// where it has started, and up to which entry it has no switch; `None` if it is broken.
    async fn wait_for_instance(&self) -> Option<(StartPoint, Index)> {
        let mut published = self.instance.first.state.subscribe();
        let mut entries = self.history.reader.pruned_below()..self.history.end().0;
        let last_call = entries.rfind(|entry| self.history.call(Index(*entry)).is_some());
        while !self.instance.is_broken() {
            let (start, reach) = published.borrow_and_update().clone();
            if let Some(start) = start
                && Some(start.point.version) == self.instance.version()
                && Some(reach) > last_call
            {
                return Some((start.point.clone(), Index(reach).min(self.history.end())));
            }
            let _ = timeout(INSTANCE_PERIOD, published.changed()).await;
        }
        None
    }

    /// Returns where the replica's instance has started, if that was with the running version.
    fn last_start(&self) -> Option<StartPoint> {
        let point = self.instance.first.state.borrow().0.as_ref()?.point.clone();
        (Some(point.version) == self.instance.version()).then_some(point)
    }

    fn scratch<'a>(
        &'a self,
        last: StartPoint,
        end: Index,
        new: Digest,
        change: &'a Change,
    ) -> Result<Scratch<'a, D>, String> {
        let time = self.history.time_before(end).ok_or(UNREADABLE)?;
        Ok(Scratch {
            history: &self.history,
            rules: &self.rules,
            disk: &self.instance.disk,
            discarded: &change.discarded,
            entries: last.next.0..end.0,
            time,
            // A lock must be able to expire, although the log stands still.
            later: UnixMillis(time.max(wall_clock()).0 + REPEAT_DELAY_S * 1000),
            old: last.version,
            new,
            is_new_version: change.is_new_version,
            asks_dump: change.asks_dump,
            files: ScratchFiles::new(&self.plan.home, last.clone(), (end, time))
                .map_err(|error| error.to_string())?,
            plan: &self.plan,
            last,
            lessons: locked(&self.instance.first.lessons).clone(),
            has_old_failed: false,
            running: None,
            folders: None,
        })
    }

    /// Whether so many entries from this one on lack an answer that the program may be worn out.
    /// The instance need not have reached them.
    fn has_outage(&self, first: u64) -> bool {
        let entries = (first..self.history.end().0).rev();
        let exchanges = entries.filter_map(|entry| self.history.exchange(Index(entry)));
        let mut unanswered = exchanges.filter(|exchange| is_unanswered(&exchange.response));
        unanswered.nth(FAILURES_OF_OUTAGE as usize - 1).is_some()
    }

    /// All members rehearse at about the same time, so equal disks would all stop their instances.
    async fn wait_for_lack_of_room(&self) {
        while self.instance.disk.has_room_for(0) {
            sleep(ROOM_PERIOD).await;
        }
    }
}

/// Returns how many processes the kernel has killed for lack of memory.
fn count_kills_for_memory() -> Option<u64> {
    let counters = fs::read_to_string("/proc/vmstat").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("oom_kill "))?.parse().ok()
}
