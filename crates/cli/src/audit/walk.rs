//! Checks a log entry by entry.

use super::{
    AuditResult, Finding, Replayer, differences,
    exchanges::{ExchangeCheck, ExchangeCounts},
    source::{LogSource, SlotProof},
    tiles::TileChecker,
    upstream::FreshInstance,
};
use crate::Failure;
use quorate_config::AnswerRules;
use quorate_groups::Rounds;
use quorate_proof::{
    Coverage, Entry, EntryKind, Frontier, Policy, PolicyChain, Strict, digest_value, engine_digest,
    receipt::layer_members, verify_proof_text,
};
use quorate_replica::{Execution, ExecutionRules, acceptance::Acceptances};
use quorate_rollup::Layered;
use quorate_service::{Elsewhere, Service, Services};
use quorate_types::{Digest, Exchange, Head, Index, LogItem};
use std::collections::BTreeMap;

/// The start of the report's reason for not executing a pruned log.
const PRUNED_PREFIX: &str = "requests and answers before entry";

/// The report's reason for not executing the log of an HTTP program without an instance.
const NEEDS_INSTANCE: &str =
    "the service is an HTTP program; --config or --upstream executes it again";

/// Wraps the service in layer 2 if the policy names sequencers, as the replicas do.
fn with_layer2(service: Box<dyn Service>, policy: &Policy) -> Result<Box<dyn Service>, Failure> {
    let sequencers = layer_members(policy.text())
        .map_err(|error| Failure::not_verified(error.code(), &error))?;
    Ok(match sequencers.is_empty() {
        true => service,
        false => Box::new(Layered::new(service, sequencers, policy.clone().into())),
    })
}

/// An audit in progress. All entries before [`Self::next_index`] have been checked.
pub(super) struct LogWalk<'a> {
    policies: &'a PolicyChain,
    head: Head,
    /// The service, until the first entry starts the execution.
    service: Option<Box<dyn Service>>,
    frontier: Frontier,
    tiles: TileChecker,
    exchanges: ExchangeCheck<'a>,
    /// The roots that heads claim for sizes not reached yet, each with the entry that it proves.
    expected_roots: BTreeMap<u64, (Digest, u64)>,
    /// The last checked entry, which belongs to the open slot.
    last: Option<Entry>,
    slot: Vec<LogItem>,
    execution: Option<Execution>,
    /// The name of the service, if it is only a guess.
    guessed_service: Option<String>,
    /// If the service is a guess: the execution as an HTTP program, for as long as the log fits.
    as_program: Option<Execution>,
    /// The instance that replays the log, for as long as no request is missing.
    instance: Option<Box<FreshInstance>>,
    acceptances: Acceptances,
    /// The first entry whose exchange the source keeps.
    exchanges_from: u64,
    /// Whether the engine is known to have no state of its own.
    is_stateless: bool,
    summary: WalkSummary,
}

/// The counts and results of a walk.
#[derive(Clone, Debug, Default)]
pub(super) struct WalkSummary {
    /// The first entry that was checked.
    pub(super) from: u64,
    pub(super) slots: u64,
    pub(super) heads: u64,
    pub(super) tiles: u64,
    pub(super) checked: ExchangeCounts,
    pub(super) kinds: BTreeMap<&'static str, u64>,
    pub(super) state: Option<Digest>,
    /// The reason why exchanges were not checked against their entries.
    pub(super) withheld: Option<String>,
    /// The reason why the requests were not executed again.
    pub(super) not_executed: Option<String>,
    /// The fresh service instance that executed the requests again.
    pub(super) executed_by: Option<String>,
    /// The last entry that it covered, if it stopped before the log's end.
    pub(super) executed_through: Option<u64>,
    /// How many of its responses have a difference that a quorum of operators accepted.
    pub(super) accepted_differences: u64,
    /// The operators' acceptances, as notes.
    pub(super) acceptances: Vec<String>,
}

impl<'a> LogWalk<'a> {
    /// Starts to audit a log with a verified head, at entry `from`.
    pub(super) fn new(
        policies: &'a PolicyChain,
        head: Head,
        from: u64,
        services: &Services,
        replayer: Replayer,
    ) -> Result<Self, Failure> {
        let (service, instance) = match replayer {
            Replayer::Service(service) => (service, None),
            Replayer::Instance(instance) => (Some(instance.url().to_owned()), Some(instance)),
        };
        let service = policies.first().ordering_part().map(|_| Rounds::NAME.to_owned()).or(service);
        let name = service.as_deref().unwrap_or_else(|| services.first());
        let guessed_service = service.is_none().then(|| name.to_owned());
        let service = match policies.first().ordering_part().map(Rounds::of) {
            Some(Ok(rounds)) => Some(Box::new(rounds) as Box<dyn Service>),
            Some(Err(error)) => return Err(Failure::failed("config-groups", error)),
            None => services
                .make(name)
                .map(|service| with_layer2(service, policies.first()))
                .transpose()?,
        };
        if from >= head.size {
            let message = format!("the log has {} entries, so there is no entry {from}", head.size);
            return Err(Failure::usage("audit-from", message));
        }
        let not_executed = if from > 1 {
            Some(format!("the state before entry {from} is not known"))
        } else if name == quorate_config::PROGRAM_SERVICE || name.contains("://") {
            Some(NEEDS_INSTANCE.to_owned())
        } else if service.is_none() {
            Some(format!("this program has no service `{name}`"))
        } else {
            None
        };
        Ok(Self {
            policies,
            head,
            service,
            frontier: Frontier::new(),
            tiles: TileChecker::default(),
            exchanges: ExchangeCheck::new(policies),
            expected_roots: BTreeMap::from([(head.size, (head.root, head.size - 1))]),
            last: None,
            slot: Vec::new(),
            execution: None,
            guessed_service,
            as_program: None,
            instance,
            acceptances: Acceptances::of_chain(policies),
            exchanges_from: 0,
            is_stateless: false,
            summary: WalkSummary { from, not_executed, ..WalkSummary::default() },
        })
    }

    /// Starts after the entries that `frontier` covers, instead of at the first entry.
    pub(super) fn start_after(&mut self, frontier: Frontier) {
        self.frontier = frontier;
    }

    /// Notes that the exchanges before entry `below` were pruned. Nothing can be executed then,
    /// because all later state depends on them.
    pub(super) fn skip_exchanges(&mut self, below: u64) -> Result<(), Failure> {
        // An instance cannot skip requests. `--config` has other uses, so without `--upstream` the
        // audit continues, and reports that nothing was executed.
        if let Some(instance) = self.instance.take_if(|_| below > 0).filter(|it| it.is_external()) {
            let url = instance.url();
            let message =
                format!("{url} cannot start at entry {below}: the earlier requests were pruned");
            return Err(Failure::usage("audit-from", message));
        }
        if below > self.exchanges_from.max(self.summary.from) {
            self.exchanges_from = below;
            // A gateway reveals the pruned range gradually, so this reason may replace itself. It
            // also replaces the advice to use an instance, which cannot replay a pruned log either.
            let is_outdated = |it: &str| it.starts_with(PRUNED_PREFIX) || it == NEEDS_INSTANCE;
            if self.summary.not_executed.as_deref().is_none_or(is_outdated) {
                let reason =
                    format!("{PRUNED_PREFIX} {below} were pruned; an archive may have them");
                self.summary.not_executed = Some(reason);
            }
            self.execution = None;
            self.slot.clear();
        }
        Ok(())
    }

    /// Discards the collected tiles, for a source that publishes none.
    pub(super) fn discard_tiles(&mut self) {
        self.tiles = TileChecker::default();
    }

    pub(super) fn next_index(&self) -> u64 {
        self.frontier.size()
    }

    /// Returns whether the walk needs the exchange of this entry.
    pub(super) fn wants_exchange(&self, index: u64, entry: &str) -> bool {
        self.has_exchange_of(index) && entry.starts_with("quorate-exchange/1\n")
    }

    fn has_exchange_of(&self, index: u64) -> bool {
        index >= self.summary.from.max(self.exchanges_from) && self.summary.withheld.is_none()
    }

    /// Notes that the source does not publish exchanges.
    pub(super) fn mark_exchanges_withheld(&mut self, reason: &str) {
        self.summary.withheld = Some(reason.to_owned());
        // An instance cannot replay requests that the audit does not get.
        self.summary.not_executed.take_if(|it| it == NEEDS_INSTANCE);
        self.summary.not_executed.get_or_insert_with(|| reason.to_owned());
        self.execution = None;
    }

    /// Returns whether the open slot ends before this entry. The entries of a slot share one time.
    pub(super) fn slot_ends_before(&self, entry: &str) -> bool {
        let time = Entry::parse(entry).ok().map(|entry| entry.time);
        self.last.is_some_and(|last| time.is_some_and(|time| time != last.time))
    }

    /// Returns the last entry of the open slot, if its head must be checked.
    pub(super) fn wants_proof(&self) -> Option<u64> {
        self.last.map(|last| last.index.0).filter(|last| *last >= self.summary.from)
    }

    /// Returns the last entry of the open slot, if executing the slot needs the engine's digest.
    pub(super) fn wants_engine_digest(&self) -> Option<u64> {
        let executes = self.execution.is_some() && self.summary.not_executed.is_none();
        self.last.map(|last| last.index.0).filter(|_| executes && !self.is_stateless)
    }

    /// Checks the next entry. If its exchange is available, checks that too, and replays it on the
    /// instance.
    pub(super) async fn check_entry(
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
        self.tiles.push(leaf);
        *self.summary.kinds.entry(entry.kind.word()).or_default() += 1;
        self.last = Some(entry);
        if let Some(instance) = &mut self.instance {
            instance.begin_entry(&entry).await?;
        }
        if let (Some(instance), Some(exchange)) = (&mut self.instance, &exchange) {
            instance.replay(&entry, exchange).await?;
        }
        if self.summary.not_executed.is_none() {
            self.slot.push(LogItem { entry: text, exchange, opening: None });
        }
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
    pub(super) fn close_slot(
        &mut self,
        proof: Option<SlotProof>,
        engine: Option<Digest>,
    ) -> Result<(), Finding> {
        let Some(last) = self.last else { return Ok(()) };
        // An engine without state never gains one. An end slot has none under any engine.
        let stateless = engine_digest(&self.policies.covering(self.next_index()).digest(), "");
        let has_state = engine.filter(|engine| *engine != stateless).is_some();
        self.is_stateless |= self.wants_engine_digest().is_some()
            && !has_state
            && !matches!(last.kind, EntryKind::Policy(_));
        if let Some(end) = self.policies.end_of(last.epoch) {
            self.expect_head(&end.certificate.head, last.index.0)?;
        }
        self.execute(&last, engine)?;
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
    pub(super) fn expect_head(&mut self, head: &Head, entry: u64) -> Result<(), Finding> {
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

    /// Executes the open slot again.
    fn execute(&mut self, last: &Entry, engine: Option<Digest>) -> Result<(), Finding> {
        let items = std::mem::take(&mut self.slot);
        if self.summary.not_executed.is_some() {
            return Ok(());
        }
        if last.index.0 == 0 {
            return self.check_genesis(last);
        }
        let Some(execution) = &mut self.execution else { return Ok(()) };
        self.as_program.take_if(|as_program| as_program.replay_slot_with(&items, engine).is_err());
        let Err(diverged) = execution.replay_slot_with(&items, engine) else { return Ok(()) };
        if self.as_program.is_some() {
            (self.summary.not_executed, self.execution) = (Some(NEEDS_INSTANCE.to_owned()), None);
            return Ok(());
        }
        let mut reason = diverged.reason;
        if let Some(name) = &self.guessed_service {
            reason += &format!(" (assuming the service `{name}`; use --service to choose another)");
        }
        Err(Finding::at(diverged.index.0, "audit-state", reason))
    }

    /// Creates the state before the first slot, and compares the first entry with it.
    fn check_genesis(&mut self, genesis: &Entry) -> Result<(), Finding> {
        let Some(service) = self.service.take() else { return Ok(()) };
        let (request, response) = service.coverage();
        let rules =
            super::execution_rules(self.policies, genesis.time, Coverage { request, response });
        let execution = Execution::genesis(service, rules);
        let expected = execution.genesis_entry();
        if expected != *genesis {
            let reason = format!(
                "the state root before the first request is {}, not {}",
                digest_value(&expected.state),
                digest_value(&genesis.state)
            );
            return Err(Finding::at(0, "audit-state", reason));
        }
        self.execution = Some(execution);
        if self.guessed_service.is_some() {
            let coverage = AnswerRules::from_policy(self.policies.first().text())
                .unwrap_or_default()
                .coverage();
            let rules = ExecutionRules {
                has_instances: true,
                ..super::execution_rules(self.policies, genesis.time, coverage)
            };
            self.as_program = Some(Execution::genesis(Box::new(Elsewhere::default()), rules));
        }
        Ok(())
    }

    /// Compares the rebuilt tiles with those that the source publishes.
    pub(super) async fn compare_tiles(&mut self, source: &mut LogSource) -> AuditResult<()> {
        let at_end = self.next_index() == self.head.size;
        self.tiles.compare(source, at_end).await
    }

    /// Fails if the instance gave a different response that operators have not accepted.
    pub(super) fn finish(mut self) -> AuditResult<WalkSummary> {
        self.summary.checked = self.exchanges.finish()?;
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

    #[tokio::test]
    async fn an_instance_is_given_up_as_soon_as_a_pruned_exchange_is_noticed() {
        let policy =
            PolicyChain::parse(include_str!("../../testdata/example/policy.txt"), &Strict).unwrap();
        let (head, services) = (Head { size: 100, root: Digest::ZERO }, Services::default());
        let instance = FreshInstance::new("http://127.0.0.1:9000", None, &policy).unwrap();
        let replayer = Replayer::Instance(Box::new(instance));
        let mut walk = LogWalk::new(&policy, head, 0, &services, replayer).unwrap();
        // A gateway reports no pruning until it is asked for an exchange.
        assert_eq!(walk.skip_exchanges(0), Ok(()));
        assert_eq!(walk.skip_exchanges(32).unwrap_err().code, "audit-from");
        assert_eq!(walk.finish().unwrap().executed_by, None);
    }

    #[test]
    fn withheld_requests_of_a_program_are_reported_without_advice_to_use_an_instance() {
        let policy =
            PolicyChain::parse(include_str!("../../testdata/example/policy.txt"), &Strict).unwrap();
        let (head, services) = (Head { size: 100, root: Digest::ZERO }, Services::default());
        let replayer = Replayer::Service(Some(quorate_config::PROGRAM_SERVICE.to_owned()));
        let mut walk = LogWalk::new(&policy, head, 0, &services, replayer).unwrap();
        walk.mark_exchanges_withheld("not published");
        assert_eq!(walk.finish().unwrap().not_executed.unwrap(), "not published");
    }

    #[test]
    fn the_pruned_log_of_a_program_is_reported_as_pruned_without_advice_to_use_an_instance() {
        let policy =
            PolicyChain::parse(include_str!("../../testdata/example/policy.txt"), &Strict).unwrap();
        let reason = |service: &str, from, pruned| {
            let (head, services) = (Head { size: 100, root: Digest::ZERO }, Services::default());
            let replayer = Replayer::Service(Some(service.to_owned()));
            let mut walk = LogWalk::new(&policy, head, from, &services, replayer).unwrap();
            walk.skip_exchanges(pruned).unwrap();
            walk.finish().unwrap().not_executed.unwrap()
        };
        // With `--config`, the service is the URL of the instance that the audit started.
        for service in [quorate_config::PROGRAM_SERVICE, "http://127.0.0.1:9000"] {
            assert_eq!(reason(service, 0, 0), NEEDS_INSTANCE);
            assert_eq!(
                reason(service, 0, 40),
                "requests and answers before entry 40 were pruned; an archive may have them"
            );
            assert_eq!(reason(service, 5, 40), "the state before entry 5 is not known");
        }
    }
}
