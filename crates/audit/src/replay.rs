//! Replays the log through the replicas' own code, and compares the state roots.
//!
//! A Rust service executes the requests. For an HTTP program, the logged responses stand in for its
//! instances, which still checks retries, deployments and everything else that replicas answer.

use crate::{Error, finding::Finding};
use quorate_config::{AnswerRules, body_bytes_max, is_external};
use quorate_groups::Rounds;
use quorate_proof::{
    ChainRules, Coverage, Entry, EntryKind, PolicyChain, RequestRules, digest_value, engine_digest,
    receipt::layer_members,
};
use quorate_replica::{
    Diverged, Execution, ExecutionRules,
    epochs::{EpochRules, committee_of},
};
use quorate_rollup::Layered;
use quorate_service::{Elsewhere, Service, Services};
use quorate_types::{Digest, LogItem, UnixMillis};

/// Why the requests were not executed again.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum NotExecuted {
    /// The audit began at this entry.
    #[error("the state before entry {0} is not known")]
    LateStart(u64),
    /// The source has no requests before this entry.
    #[error("requests and answers before entry {0} were pruned; an archive may have them")]
    Pruned(u64),
    /// The gateway does not show requests, for this reason.
    #[error("{0}")]
    Withheld(String),
    /// The log names a service that is not built in.
    #[error("this program has no service `{0}`")]
    UnknownService(String),
    /// The auditor has supplied no instance of the program.
    #[error("the service is an HTTP program; --config or --upstream executes it again")]
    NeedsInstance,
}

/// How much is known about the service that wrote the log.
enum Naming {
    Certain,
    /// Nothing names it, so this default service is tried.
    Guessed(String),
    /// This binary lacks the service. A backup's supplier may have invented that name.
    Unknown(String),
}

/// A replay. Unless the service is certain, it runs in two ways while the log fits both.
pub(crate) struct StateReplay<'a> {
    policies: &'a PolicyChain,
    naming: Naming,
    /// The Rust service, until the first entry starts the execution.
    service: Option<Box<dyn Service>>,
    as_service: Option<Execution>,
    as_program: Option<Execution>,
    slot: Vec<LogItem>,
    /// Whether the engine is known to have no state of its own.
    is_stateless: bool,
    /// Why the replay has ended early.
    stopped: Option<NotExecuted>,
}

impl<'a> StateReplay<'a> {
    /// Prepares a replay with the service of this name, or with a guess.
    pub(crate) fn new(
        policies: &'a PolicyChain,
        services: &Services,
        name: Option<String>,
    ) -> Result<Self, Error> {
        let default = || make_service(policies, services, services.first());
        let (naming, service) = match (policies.first().ordering_part(), name) {
            (Some(policy), _) => {
                let rounds = Rounds::of(policy);
                let rounds = rounds.map_err(|error| Error::failed("config-groups", error))?;
                (Naming::Certain, Some(Box::new(rounds) as Box<dyn Service>))
            }
            (None, None) => (Naming::Guessed(services.first().to_owned()), default()?),
            (None, Some(name)) if is_external(&name) => (Naming::Certain, None),
            (None, Some(name)) => match make_service(policies, services, &name)? {
                Some(service) => (Naming::Certain, Some(service)),
                None => (Naming::Unknown(name), default()?),
            },
        };
        Ok(Self {
            policies,
            naming,
            service,
            as_service: None,
            as_program: None,
            slot: Vec::new(),
            is_stateless: false,
            stopped: None,
        })
    }

    /// Ends the replay, because all later state depends on a request that is missing. The first
    /// reason stays, except that a gateway reveals its pruning gradually.
    pub(crate) fn stop(&mut self, reason: NotExecuted) {
        if matches!(self.stopped, None | Some(NotExecuted::Pruned(_))) {
            self.stopped = Some(reason);
        }
        (self.as_service, self.as_program, self.slot) = (None, None, Vec::new());
    }

    pub(crate) fn is_running(&self) -> bool {
        self.stopped.is_none()
    }

    /// Returns why no service has executed the requests, if none has.
    pub(crate) fn not_executed(&self) -> Option<NotExecuted> {
        match (&self.stopped, &self.as_service) {
            (None, None) => Some(NotExecuted::NeedsInstance),
            (stopped, _) => stopped.clone(),
        }
    }

    pub(crate) fn wants_engine_digest(&self) -> bool {
        (self.as_service.is_some() || self.as_program.is_some()) && !self.is_stateless
    }

    pub(crate) fn push(&mut self, item: LogItem) {
        if self.is_running() {
            self.slot.push(item);
        }
    }

    /// Replays the slot that ends with `last`. `engine` is the digest of the engine's state, if it
    /// has one.
    pub(crate) fn close_slot(
        &mut self,
        last: &Entry,
        engine: Option<Digest>,
    ) -> Result<(), Finding> {
        let items = std::mem::take(&mut self.slot);
        if !self.is_running() {
            return Ok(());
        }
        if last.index.0 == 0 {
            return self.begin(last);
        }
        // An engine without state never gains one. An end slot has none under any engine.
        let stateless = engine_digest(&self.policies.covering(last.index.next().0).digest(), "");
        self.is_stateless |= engine.is_none_or(|engine| engine == stateless)
            && !matches!(last.kind, EntryKind::Policy(_));
        let was_program = self.as_service.is_none();
        let [of_service, of_program] = [&mut self.as_service, &mut self.as_program]
            .map(|execution| replay_or_drop(execution, &items, engine));
        let is_over = self.as_service.is_none() && self.as_program.is_none();
        match of_service.or(of_program) {
            Some(diverged) if is_over => self.on_diverged(diverged, was_program),
            _ => Ok(()),
        }
    }

    fn on_diverged(&mut self, diverged: Diverged, was_program: bool) -> Result<(), Finding> {
        let Diverged { index, mut reason } = diverged;
        match &self.naming {
            Naming::Guessed(name) if !was_program => {
                reason +=
                    &format!(" (assuming the service `{name}`; use --service to choose another)");
            }
            Naming::Unknown(name) if !was_program => {
                self.stop(NotExecuted::UnknownService(name.clone()));
                return Ok(());
            }
            _ => {}
        }
        Err(Finding::at(index.0, "audit-state", reason))
    }

    /// Creates the state before the first slot, and compares the first entry with it.
    fn begin(&mut self, genesis: &Entry) -> Result<(), Finding> {
        if self.service.is_none() || !matches!(self.naming, Naming::Certain) {
            self.as_program = Some(self.program_at(genesis));
        }
        self.as_service = self.service.take().map(|service| {
            let (request, response) = service.coverage();
            let coverage = Coverage { request, response };
            Execution::genesis(service, execution_rules(self.policies, genesis.time, coverage))
        });
        let executions = self.as_service.iter().chain(&self.as_program);
        match executions.map(Execution::genesis_entry).find(|expected| expected != genesis) {
            Some(expected) => {
                let [expected, found] = [&expected.state, &genesis.state].map(digest_value);
                let reason =
                    format!("the state root before the first request is {expected}, not {found}");
                Err(Finding::at(0, "audit-state", reason))
            }
            None => Ok(()),
        }
    }

    fn program_at(&self, genesis: &Entry) -> Execution {
        let first = self.policies.first();
        let coverage = AnswerRules::from_policy(first.text()).unwrap_or_default().coverage();
        let rules = execution_rules(self.policies, genesis.time, coverage);
        let rules = ExecutionRules {
            has_instances: true,
            committee: committee_of(first),
            // No policy states the limit that the operators chose.
            body_max: body_bytes_max(rules.version.number()),
            ..rules
        };
        Execution::genesis(Box::new(Elsewhere::default()), rules)
    }
}

/// Replays a slot. An execution that diverges is unusable, and is dropped.
fn replay_or_drop(
    execution: &mut Option<Execution>,
    items: &[LogItem],
    engine: Option<Digest>,
) -> Option<Diverged> {
    let diverged = execution.as_mut()?.audit_slot(items, engine).err()?;
    *execution = None;
    Some(diverged)
}

/// Creates a Rust service. If the policy names sequencers, it gets layer 2, as at the replicas.
fn make_service(
    policies: &PolicyChain,
    services: &Services,
    name: &str,
) -> Result<Option<Box<dyn Service>>, Error> {
    let (Some(service), policy) = (services.make(name), policies.first()) else { return Ok(None) };
    let sequencers =
        layer_members(policy.text()).map_err(|error| Error::not_verified(error.code(), &error))?;
    if sequencers.is_empty() {
        return Ok(Some(service));
    }
    Ok(Some(Box::new(Layered::new(service, sequencers, policy.clone().into()))))
}

/// Returns the rules for executing requests, as far as the policy defines them.
pub(crate) fn execution_rules(
    policies: &PolicyChain,
    genesis: UnixMillis,
    coverage: Coverage,
) -> ExecutionRules {
    // Unknown rules were rejected when the audit began.
    let version = ChainRules::of_policy(policies.first().text()).unwrap_or_default();
    let limits = quorate_config::chain_limits(policies.first(), version);
    ExecutionRules {
        authority: policies.first().origin().name.clone(),
        chain: policies.first().origin().chain,
        version,
        requests: RequestRules::of_policy(policies.first().text()),
        hardening: quorate_proof::Hardening::of_policy(policies.first().text()),
        coverage,
        policy: policies.first().digest(),
        epochs: Some(EpochRules::of(policies.clone().into())),
        genesis,
        body_max: limits.body_max,
        replay_window: limits.replay_window,
        replay_signed_max: limits.replay_signed_max,
        has_instances: false,
        // Without instances there are no deployments.
        committee: None,
    }
}
