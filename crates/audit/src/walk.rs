//! Checks a log entry by entry.

use crate::{
    Error, differences,
    evidence::SlotProof,
    exchanges::ExchangeCheck,
    finding::{AuditError, AuditResult, Finding},
    replay::{NotExecuted, StateReplay},
    since::EarlierHead,
    source::LogSource,
    summary::WalkSummary,
    tiles::TileChecker,
    upstream::FreshInstance,
};
use quorate_config::PROGRAM_SERVICE;
use quorate_proof::{Entry, EntryKind, Frontier, PolicyChain, Strict, verify_proof_text};
use quorate_replica::acceptance::Acceptances;
use quorate_service::Services;
use quorate_types::{Digest, Exchange, Head, Index, LogItem};
use std::collections::BTreeMap;

/// An audit in progress. All entries before [`Self::next_index`] have been checked.
pub(crate) struct LogWalk<'a> {
    policies: &'a PolicyChain,
    head: Head,
    frontier: Frontier,
    tiles: TileChecker,
    exchanges: ExchangeCheck<'a>,
    /// The roots that heads claim for sizes not reached yet, each with the entry that it proves.
    expected_roots: BTreeMap<u64, (Digest, u64)>,
    /// The last checked entry, which belongs to the open slot.
    last: Option<Entry>,
    replay: StateReplay<'a>,
    /// The instance that replays the log, for as long as no request is missing.
    instance: Option<Box<FreshInstance>>,
    acceptances: Acceptances,
    /// The first entry whose exchange the source keeps.
    exchanges_from: u64,
    summary: WalkSummary,
}

/// What an audit covers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope {
    /// The first entry to check.
    pub from: u64,
    /// A head that the log must continue.
    pub since: Option<EarlierHead>,
}

/// The service that executes the logged requests again.
pub enum Replayer {
    /// A built-in service: the named one, or else the one that the source names.
    Service(Option<String>),
    /// A fresh instance of an HTTP program.
    Instance(Box<FreshInstance>),
}

impl<'a> LogWalk<'a> {
    /// Starts to audit a log with a verified head.
    pub(crate) fn new(
        policies: &'a PolicyChain,
        head: Head,
        Scope { from, since }: Scope,
        services: &Services,
        replayer: Replayer,
    ) -> Result<Self, Error> {
        let (service, instance) = match replayer {
            Replayer::Service(service) => (service, None),
            Replayer::Instance(instance) => (Some(PROGRAM_SERVICE.to_owned()), Some(instance)),
        };
        let mut replay = StateReplay::new(policies, services, service)?;
        if from >= head.size {
            let message = format!("the log has {} entries, so there is no entry {from}", head.size);
            return Err(Error::usage("audit-from", message));
        }
        if from > 1 {
            replay.stop(NotExecuted::LateStart(from));
        }
        Ok(Self {
            policies,
            head,
            frontier: Frontier::new(),
            tiles: TileChecker::default(),
            exchanges: ExchangeCheck::new(policies),
            expected_roots: BTreeMap::from([(head.size, (head.root, head.size - 1))]),
            last: None,
            replay,
            instance,
            acceptances: Acceptances::of_chain(policies),
            exchanges_from: 0,
            summary: WalkSummary { from, since, ..WalkSummary::default() },
        })
    }

    /// Starts after the entries that `frontier` covers, instead of at the first entry.
    pub(crate) fn start_after(&mut self, frontier: Frontier) {
        self.frontier = frontier;
        self.observe_size();
    }

    fn observe_size(&mut self) {
        if let Some(since) = &mut self.summary.since {
            since.observe(&self.frontier);
        }
    }

    /// Notes that the exchanges before entry `below` were pruned. Nothing can be executed then,
    /// because all later state depends on them.
    pub(crate) fn skip_exchanges(&mut self, below: u64) -> Result<(), Error> {
        // An instance cannot skip requests. `--config` has other uses, so with that alone the
        // audit continues, and reports that nothing was executed.
        if let Some(instance) = self.instance.take_if(|instance| below > instance.first_entry().0)
            && instance.is_required()
        {
            let url = instance.url();
            let message =
                format!("{url} cannot start at entry {below}: the earlier requests were pruned");
            return Err(Error::usage("audit-from", message));
        }
        if below > self.exchanges_from.max(self.summary.from) {
            self.exchanges_from = below;
            self.replay.stop(NotExecuted::Pruned(below));
        }
        Ok(())
    }

    /// Discards the collected tiles, for a source that publishes none.
    pub(crate) fn discard_tiles(&mut self) {
        self.tiles = TileChecker::default();
    }

    pub(crate) fn next_index(&self) -> u64 {
        self.frontier.size()
    }

    /// Returns whether the walk needs the exchange of this entry.
    pub(crate) fn wants_exchange(&self, index: u64, entry: &str) -> bool {
        self.has_exchange_of(index) && entry.starts_with("quorate-exchange/1\n")
    }

    fn has_exchange_of(&self, index: u64) -> bool {
        index >= self.summary.from.max(self.exchanges_from) && self.summary.withheld.is_none()
    }

    /// Notes that the source does not publish exchanges.
    pub(crate) fn mark_exchanges_withheld(&mut self, reason: &str) {
        self.summary.withheld = Some(reason.to_owned());
        self.replay.stop(NotExecuted::Withheld(reason.to_owned()));
    }

    /// Returns whether the open slot ends before this entry. The entries of a slot share one time.
    pub(crate) fn slot_ends_before(&self, entry: &str) -> bool {
        let time = Entry::parse(entry).ok().map(|entry| entry.time);
        self.last.is_some_and(|last| time.is_some_and(|time| time != last.time))
    }

    /// Returns the last entry of the open slot, if its head must be checked.
    pub(crate) fn wants_proof(&self) -> Option<u64> {
        self.last.map(|last| last.index.0).filter(|last| *last >= self.summary.from)
    }

    /// Returns the last entry of the open slot, if executing the slot needs the engine's digest.
    pub(crate) fn wants_engine_digest(&self) -> Option<u64> {
        if self.replay.wants_engine_digest() { self.last.map(|last| last.index.0) } else { None }
    }

    /// Checks the next entry. If its exchange is available, checks that too, and replays it on the
    /// instance.
    pub(crate) async fn check_entry(
        &mut self,
        text: String,
        exchange: Option<Exchange>,
    ) -> AuditResult<()> {
        let index = self.next_index();
        let entry = Entry::parse(&text)
            .map_err(|error| Finding::at(index, error.code(), "it is not an entry"))?;
        self.check_order(&entry)?;
        if self.has_exchange_of(index) {
            self.exchanges.check(&entry, exchange.as_ref())?;
            if let Some(exchange) = &exchange {
                self.acceptances.read(Index(index), exchange);
            }
        }
        let leaf = entry.leaf();
        self.frontier.push(leaf);
        self.observe_size();
        self.tiles.push(leaf);
        *self.summary.kinds.entry(entry.kind.word()).or_default() += 1;
        self.last = Some(entry);
        if let Some(instance) = &mut self.instance {
            instance.begin_entry(&entry).await?;
        }
        if let (Some(instance), Some(exchange)) = (&mut self.instance, &exchange) {
            instance.replay(&entry, exchange).await?;
        }
        self.replay.push(LogItem { entry: text, exchange, opening: None });
        Ok(())
    }

    /// Checks an entry's index, epoch, kind and time, and that its slot has only one state.
    fn check_order(&self, entry: &Entry) -> Result<(), Finding> {
        let index = self.next_index();
        let invalid = |reason: &str| Err(Finding::at(index, "audit-entry", reason));
        if entry.index.0 != index {
            return invalid(&format!("it says that it is entry {}", entry.index));
        }
        if self
            .policies
            .at(entry.epoch)
            .is_none_or(|it| !std::ptr::eq(it, self.policies.covering(index + 1)))
        {
            return invalid("its epoch does not match the policy");
        }
        match (index, &entry.kind) {
            (0, EntryKind::Policy(digest)) if *digest == self.policies.first().digest() => {}
            (0, EntryKind::Policy(_)) if !self.policies.first().site_names().is_empty() => {
                return invalid("the log begins with another policy; an audit needs all sites");
            }
            (0, EntryKind::Policy(_)) => return invalid("the log begins with another policy"),
            (0, _) => return invalid("the log does not begin with its policy"),
            // A replica may stop before it has stored the proof of its certified end slot.
            (_, EntryKind::Policy(_)) if index + 1 == self.head.size => {}
            (_, EntryKind::Policy(_))
                if self
                    .policies
                    .end_of(entry.epoch)
                    .is_some_and(|it| it.certificate.head.size == index + 1) => {}
            (_, EntryKind::Policy(_)) => {
                return invalid("it is a second policy, which the log does not authorise");
            }
            _ => {}
        }
        match &self.last {
            Some(last) if entry.time < last.time => invalid("it is older than the previous entry"),
            Some(last) if entry.time == last.time && last.index.0 == 0 => {
                invalid("it is not newer than the log's first entry")
            }
            Some(last) if entry.time == last.time && entry.state != last.state => {
                invalid("the entries of one slot have different state roots")
            }
            _ => Ok(()),
        }
    }

    /// Closes the open slot: executes it again, and checks its head. `engine` is the digest of the
    /// engine's state, if it has one.
    pub(crate) fn close_slot(
        &mut self,
        proof: Option<SlotProof>,
        engine: Option<Digest>,
    ) -> Result<(), Finding> {
        let Some(last) = self.last else { return Ok(()) };
        if let Some(end) = self.policies.end_of(last.epoch) {
            self.expect_head(&end.certificate.head, last.index.0)?;
        }
        if let Err(diverged) = self.replay.close_slot(&last, engine) {
            // A response that differs changes the state root, and says more than that does.
            let difference = self.instance.as_deref().and_then(FreshInstance::difference_in_slot);
            return Err(difference.unwrap_or(diverged));
        }
        if let Some(proof) = proof {
            let head = match proof {
                SlotProof::Text(text) => {
                    verify_proof_text(self.policies.newest(), &Strict, &last, &text)
                        .map_err(|error| Finding::at(last.index.0, error.code(), &error))?
                        .head
                }
                SlotProof::Head(head) => head,
            };
            self.expect_head(&head, last.index.0)?;
            self.summary.heads += 1;
        }
        self.check_root()?;
        self.summary.slots += 1;
        self.summary.state = Some(last.state);
        Ok(())
    }

    /// Records the root that a head claims for its size.
    pub(crate) fn expect_head(&mut self, head: &Head, entry: u64) -> Result<(), Finding> {
        if head.size <= entry {
            let reason = "the head that should prove it does not include it";
            return Err(Finding::at(entry, "audit-head", reason));
        }
        // The log has grown since the audit began. Roots beyond its head cannot be recomputed.
        if head.size > self.head.size {
            return Ok(());
        }
        let (root, _) = *self.expected_roots.entry(head.size).or_insert((head.root, entry));
        if root == head.root {
            return Ok(());
        }
        let reason =
            format!("two heads of size {} have different roots: the log forked", head.size);
        Err(Finding::at(entry, "audit-fork", reason))
    }

    /// Compares the current root with the one that a head claims for this size.
    fn check_root(&mut self) -> Result<(), Finding> {
        let size = self.frontier.size();
        let Some((root, entry)) = self.expected_roots.remove(&size) else { return Ok(()) };
        if root == self.frontier.root() {
            return Ok(());
        }
        let reason =
            format!("the root over the first {size} entries is not the one that was signed");
        Err(Finding::at(entry, "audit-root", reason))
    }

    /// Compares the rebuilt tiles with those that the source publishes.
    pub(crate) async fn compare_tiles(&mut self, source: &mut LogSource) -> AuditResult<()> {
        let at_end = self.next_index() == self.head.size;
        self.tiles.compare(source, at_end).await
    }

    /// Returns the first defect, given the error that has ended the walk. Signatures are verified
    /// later than the rest of their entries.
    pub(crate) fn first_defect(mut self, error: AuditError) -> AuditError {
        match (error, self.exchanges.finish()) {
            (AuditError::Finding(found), Err(earlier)) if found.code != earlier.code => {
                earlier.into()
            }
            (error, _) => error,
        }
    }

    /// Fails if the instance gave a different response that operators have not accepted.
    pub(crate) fn finish(mut self) -> AuditResult<WalkSummary> {
        self.summary.checked = self.exchanges.finish()?;
        if let Some(since) = &self.summary.since {
            since.judge(self.head.size, self.policies)?;
        }
        self.summary.not_executed = self.replay.not_executed();
        self.summary.has_replayed = self.replay.is_running();
        if let (Some(instance), None) = (&self.instance, &self.summary.withheld) {
            instance.finish(&mut self.summary)?;
        }
        let acceptances = differences::notes(&self.acceptances);
        Ok(WalkSummary { tiles: self.tiles.compared, acceptances, ..self.summary })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::Url;

    const URL: &str = "http://127.0.0.1:9000";

    #[tokio::test]
    async fn an_instance_is_given_up_as_soon_as_a_pruned_exchange_is_noticed() {
        let policy =
            PolicyChain::parse(include_str!("../../cli/testdata/example/policy.txt"), &Strict)
                .unwrap();
        let (head, services) = (Head { size: 100, root: Digest::ZERO }, Services::default());
        let instance = FreshInstance::new((URL, Url::parse(URL).unwrap()), None, &policy).unwrap();
        let replayer = Replayer::Instance(Box::new(instance));
        let mut walk = LogWalk::new(&policy, head, Scope::default(), &services, replayer).unwrap();
        // A gateway reports no pruning until it is asked for an exchange.
        assert_eq!(walk.skip_exchanges(0), Ok(()));
        assert_eq!(walk.skip_exchanges(32).unwrap_err().code, "audit-from");
        assert_eq!(walk.finish().unwrap().executed_by, None);
    }

    #[test]
    fn withheld_requests_of_a_program_are_reported_without_advice_to_use_an_instance() {
        let policy =
            PolicyChain::parse(include_str!("../../cli/testdata/example/policy.txt"), &Strict)
                .unwrap();
        let (head, services) = (Head { size: 100, root: Digest::ZERO }, Services::default());
        let replayer = Replayer::Service(Some(PROGRAM_SERVICE.to_owned()));
        let mut walk = LogWalk::new(&policy, head, Scope::default(), &services, replayer).unwrap();
        walk.mark_exchanges_withheld("not published");
        assert_eq!(walk.finish().unwrap().not_executed.unwrap().to_string(), "not published");
    }

    #[test]
    fn the_pruned_log_of_a_program_is_reported_as_pruned_without_advice_to_use_an_instance() {
        let policy =
            PolicyChain::parse(include_str!("../../cli/testdata/example/policy.txt"), &Strict)
                .unwrap();
        let reason = |service: &str, from, pruned| {
            let (head, services) = (Head { size: 100, root: Digest::ZERO }, Services::default());
            let replayer = Replayer::Service(Some(service.to_owned()));
            let scope = Scope { from, since: None };
            let mut walk = LogWalk::new(&policy, head, scope, &services, replayer).unwrap();
            walk.skip_exchanges(pruned).unwrap();
            walk.finish().unwrap().not_executed.unwrap().to_string()
        };
        for service in [PROGRAM_SERVICE, "http://127.0.0.1:9000"] {
            assert_eq!(reason(service, 0, 0), NotExecuted::NeedsInstance.to_string());
            assert_eq!(
                reason(service, 0, 40),
                "requests and answers before entry 40 were pruned; an archive may have them"
            );
            assert_eq!(reason(service, 5, 40), "the state before entry 5 is not known");
        }
    }
}
