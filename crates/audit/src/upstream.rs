//! Replays the log on a fresh instance of an HTTP program.

use crate::{
    Error, Listener,
    differences::Differences,
    files::load_config_for_log,
    finding::{AuditResult, Finding},
    folder::DataFolder,
    program::{OwnedProgram, failed},
    shortcut::Shortcuts,
    summary::{Beginning, WalkSummary},
};
use quorate_client::{Endpoint, Url};
use quorate_config::{AnswerRules, Config, MembershipConfig, PROGRAM_SERVICE};
use quorate_host::{
    CallRules, CheckpointVote, NoAnswer, REPLAY_TIMEOUT_FACTOR, ServiceInstance, Unbatcher,
};
use quorate_proof::{ChainRules, Entry, PolicyChain, Successor};
use quorate_replica::{
    Limits, deploy,
    difference::{Difference, Parts},
    differing_answer,
    execute::seed,
    instance::FIRST_INDEX,
    shed::is_refusal_under_load,
    was_called,
};
use quorate_store::states::OpenState;
use quorate_types::{Call, Digest, Exchange, Index, UnixMillis};
use std::{path::Path, time::Duration};

/// The shortest timeout for one request. It is generous, because only the audit waits.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A service instance that replays the log, and its differences from the logged responses.
pub struct FreshInstance {
    url: String,
    policies: PolicyChain,
    rules: CallRules,
    instance: ServiceInstance,
    layer2: Option<Unbatcher>,
    /// Without a layer 2, the version that the current slot has decided.
    decided: Option<Digest>,
    /// The version that would execute the next request, if the audit cannot run it.
    missing: Option<String>,
    /// The agreed time of the last entry.
    slot_time: Option<UnixMillis>,
    /// The first entry with that time.
    slot_start: Index,
    differences: Differences,
    /// The first entry that was not executed, and why. No later one is executed either.
    ended: Option<(Index, String)>,
    /// The program, if the audit started it.
    owned: Option<OwnedProgram>,
    /// What the program has taken from the audited folder.
    beginning: Option<Beginning>,
    /// Whether the audit fails unless the program executes everything from there.
    must_finish: bool,
    shortcuts: Option<Shortcuts>,
    /// The state at which it resumes after a missing version, and the entry that needed that.
    resumption: Option<(OpenState, Index)>,
    /// What had `ended` before it resumed.
    skipped: Option<(Index, String)>,
    /// Whether it has executed a request since it began or resumed.
    has_executed: bool,
    notes: Vec<String>,
}

impl FreshInstance {
    /// Uses the instance at `url`, which must not have received any request. The policy defines
    /// which parts of a response are covered, and a replica's configuration limits its size.
    pub fn new(
        (url, parsed): (&str, Url),
        config: Option<&Path>,
        policies: &PolicyChain,
    ) -> Result<Self, Error> {
        if parsed.path != "/" || parsed.query != "?" {
            let message = format!("`{url}` must have only a host and a port");
            return Err(Error::usage("audit-upstream", message));
        }
        let config = config.map(|path| load_cluster_config(path, policies)).transpose()?;
        let rules = configured(Self::call_rules(policies)?, config.as_ref());
        Ok(Self::connect(parsed.endpoint, url.to_owned(), rules, policies))
    }

    /// Uses a replica's program, which it starts in the same way as that replica does.
    pub fn of_replica(
        path: &Path,
        audited: &Path,
        policies: &PolicyChain,
        listener: &Listener,
    ) -> Result<Self, Error> {
        let config = load_cluster_config(path, policies)?;
        let (Some(owned), Some(instance)) =
            (OwnedProgram::of(&config, audited, listener)?, config.instance())
        else {
            let message =
                format!("{} does not configure a program for its replica to run", path.display());
            return Err(Error::usage("audit-upstream", message)
                .hint("start a fresh instance of the service, and pass its URL with --upstream"));
        };
        let rules = configured(Self::call_rules(policies)?, Some(&config));
        let name = PROGRAM_SERVICE.to_owned();
        let instance = Self::connect(instance.endpoint.clone(), name, rules, policies);
        Ok(Self { owned: Some(owned), ..instance })
    }

    /// Uses a program from the audited backup.
    pub(crate) fn of_backup(
        owned: OwnedProgram,
        beginning: Beginning,
        rules: CallRules,
        policies: &PolicyChain,
    ) -> Result<Self, Error> {
        // Each start of the program replaces this address.
        let placeholder =
            Endpoint::parse("127.0.0.1:1").map_err(|error| Error::usage(error.code(), &error))?;
        let instance = Self::connect(placeholder, PROGRAM_SERVICE.to_owned(), rules, policies);
        let mut instance = Self { owned: Some(owned), must_finish: true, ..instance };
        instance.begin(beginning)?;
        Ok(instance)
    }

    /// Uses a replica's program, which begins at a copy of that replica's own state.
    pub(crate) fn of_own_state(owned: OwnedProgram, config: &Config) -> Result<Self, Error> {
        let policies = config.policies();
        let rules = configured(Self::call_rules(policies)?, Some(config));
        let next = owned.program.first_entry();
        Self::of_backup(owned, Beginning::SignedState { next, missing_from: None }, rules, policies)
    }

    /// Stops its program at this time, and leaves the files. Fails unless it has executed all.
    pub(crate) async fn leave_files(&mut self, time: UnixMillis) -> AuditResult<()> {
        self.finish(&mut WalkSummary::default())?;
        // A server may wait for its open connections before it exits.
        self.instance.disconnect();
        let Some(owned) = &mut self.owned else { return Ok(()) };
        Ok(owned.program.leave_files(time).await.map_err(failed)?)
    }

    /// Lets a replica's program use the folder's signed states, as a restart would: at once if the
    /// log is pruned, and later if a version is missing.
    pub async fn use_states_of(&mut self, log: &DataFolder, folder: &Path) {
        if self.owned.is_none() {
            return;
        }
        self.shortcuts = Shortcuts::of(log, folder, &self.policies);
        let pruned = Index(log.pruned());
        if pruned > FIRST_INDEX
            && let Some(state) =
                self.shortcuts.as_ref().and_then(|states| states.first_from(pruned))
        {
            self.skip_to(&state, None).await;
        }
    }

    /// Continues from a state. If that fails, the instance stays where it could not go on.
    async fn skip_to(&mut self, state: &OpenState, missing_from: Option<Index>) {
        let Some(OwnedProgram { program, .. }) = &mut self.owned else { return };
        self.instance.disconnect();
        let next = state.state.next;
        let begun = program.begin_at(state).await.map_err(failed);
        match begun.and_then(|()| self.begin(Beginning::SignedState { next, missing_from })) {
            Ok(()) => {
                self.decided = None;
                self.slot_time = None;
                self.has_executed = false;
                self.skipped = self.ended.take().or(self.skipped.take());
            }
            Err(Error { message, .. }) => {
                self.notes.push(format!("the state before entry {next} cannot be used: {message}"));
            }
        }
    }

    fn begin(&mut self, beginning: Beginning) -> Result<(), Error> {
        let Some(OwnedProgram { program, .. }) = &self.owned else { return Ok(()) };
        if let Some(layer2) = &mut self.layer2 {
            program.resume_layer(layer2).map_err(failed)?;
        }
        self.missing = program.missing_version();
        self.beginning = Some(beginning);
        Ok(())
    }

    /// Returns the rules for calling an instance, as far as the policy defines them.
    pub(crate) fn call_rules(policies: &PolicyChain) -> Result<CallRules, Error> {
        let first = policies.first();
        let answers = AnswerRules::from_policy(first.text())
            .map_err(|error| Error::usage("policy-answers", error))?;
        let chain = ChainRules::of_policy(first.text()).unwrap_or_default();
        Ok(CallRules {
            authority: first.origin().name.clone(),
            epochs: Default::default(),
            public_urls: Vec::new(),
            chain,
            coverage: answers.coverage(),
            volatile: answers.volatile_fields.into_iter().collect(),
            canonical_json: answers.canonical_json,
            body_max: Limits::of(chain).body_max,
            call_timeout: CALL_TIMEOUT,
            reserved_paths: Vec::new(),
            hardening: quorate_proof::Hardening::of_policy(first.text()),
        })
    }

    fn connect(endpoint: Endpoint, url: String, rules: CallRules, policies: &PolicyChain) -> Self {
        let instance = ServiceInstance::new(endpoint, rules.clone());
        let layer2 = Unbatcher::of(policies, &rules);
        Self {
            url,
            policies: policies.clone(),
            layer2,
            rules,
            instance,
            decided: None,
            missing: None,
            slot_time: None,
            slot_start: Index(0),
            differences: Differences::new(policies),
            ended: None,
            owned: None,
            beginning: None,
            must_finish: false,
            shortcuts: None,
            resumption: None,
            skipped: None,
            has_executed: false,
            notes: Vec::new(),
        }
    }

    /// Returns the first entry that the instance needs.
    pub(crate) fn first_entry(&self) -> Index {
        match self.beginning {
            Some(Beginning::SignedState { next, .. }) => next,
            _ => Index(0),
        }
    }

    /// Returns whether the audit is pointless without the instance.
    pub(crate) fn is_required(&self) -> bool {
        self.owned.is_none() || self.must_finish
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Records how far the instance got. Fails with the first difference that operators have not
    /// accepted.
    pub(crate) fn finish(&self, summary: &mut WalkSummary) -> AuditResult<()> {
        self.differences.check_all_accepted()?;
        if self.must_finish
            && let Some((index, reason)) = &self.ended
        {
            let message = format!("the execution has stopped at entry {index}, which {reason}");
            return Err(Error::failed("audit-incomplete", message).into());
        }
        summary.notes.clone_from(&self.notes);
        let is_at_state = matches!(self.beginning, Some(Beginning::SignedState { .. }));
        let mut ended = &self.ended;
        if is_at_state && !self.has_executed && !self.must_finish {
            // A state that no executed request follows shows nothing.
            if self.skipped.is_none() {
                return Ok(());
            }
            ended = &self.skipped;
        } else {
            summary.beginning = self.beginning;
        }
        summary.executed_by = Some(match ended {
            Some((index, reason)) => format!("{}, up to entry {index}, which {reason}", self.url),
            None => self.url.clone(),
        });
        summary.executed_through = ended.as_ref().map(|(index, _)| index.0.saturating_sub(1));
        summary.accepted_differences = self.differences.accepted;
        Ok(())
    }

    /// Returns the first difference in the newest slot.
    pub(crate) fn difference_in_slot(&self) -> Option<Finding> {
        self.differences.first_since(self.slot_start)
    }

    /// Replays an entry's request and compares the response. Skips requests that the cluster's
    /// instances did not execute.
    pub(crate) async fn replay(&mut self, entry: &Entry, exchange: &Exchange) -> AuditResult<()> {
        self.differences.observe(entry.index, exchange);
        if entry.index < self.first_entry() {
            return Ok(());
        }
        match &mut self.layer2 {
            // The version takes over at its record, which a later slot executes.
            Some(layer2) => layer2.scan(entry.index, exchange),
            None => self.decided = deploy::decided(self.rules.chain, exchange).or(self.decided),
        }
        if let Some(owned) = &mut self.owned
            && let Some(vote) = CheckpointVote::in_exchange(self.rules.chain, exchange)
        {
            owned.program.count_vote(vote, self.policies.covering(entry.index.next().0));
        }
        if self.ended.is_some() || !was_called(self.rules.chain, exchange) {
            self.layer2.iter_mut().for_each(|layer2| layer2.observe(exchange));
            return Ok(());
        }
        let mut result = self.compare(entry, exchange).await?;
        // A program may listen before it is ready. Its first response then has a different status.
        let may_be_unready =
            |it: &Difference| it.parts.contains(Parts::STATUS) || it.parts == Parts::NO_ANSWER;
        while self.layer2.is_none()
            && result.as_ref().is_some_and(may_be_unready)
            && let Some(owned) = &mut self.owned
            && let Some(address) = owned.retry().await?
        {
            self.instance = ServiceInstance::new(address, self.rules.clone());
            result = self.compare(entry, exchange).await?;
        }
        if let Some(owned) = &mut self.owned {
            owned.retries = None;
        }
        let Some(difference) = result else { return Ok(()) };
        if difference.parts == Parts::NO_ANSWER {
            self.ended = Some((entry.index, "operators chose to skip".to_owned()));
        }
        self.differences.add(difference, &exchange.request)
    }

    /// Precedes every entry. If a slot has ended, it follows that slot's deployment or checkpoint.
    pub(crate) async fn begin_entry(&mut self, entry: &Entry) -> Result<(), Error> {
        let is_reached = |(state, _from): &mut (OpenState, Index)| state.state.next == entry.index;
        if let Some((state, from)) = self.resumption.take_if(is_reached) {
            self.skip_to(&state, Some(from)).await;
        }
        if entry.index < self.first_entry() {
            return Ok(());
        }
        let ended = self.slot_time.replace(entry.time).filter(|time| *time != entry.time);
        if ended.is_some() {
            self.slot_start = entry.index;
        }
        let (Some(ended), None) = (ended, &self.ended) else { return Ok(()) };
        let switch = self.layer2.as_mut().and_then(|layer2| layer2.end_slot(ended));
        let version = switch.as_ref().and_then(|switch| switch.version).or(self.decided.take());
        let Some(OwnedProgram { program, .. }) = &mut self.owned else {
            self.missing = version.map(|version| version.to_string()).or(self.missing.take());
            return Ok(());
        };
        let (time, position) = match switch {
            Some(switch) => (switch.time, Some(switch.next)),
            None if version.is_some()
                || self.layer2.is_none() && program.has_checkpoint(entry.index) =>
            {
                (ended, None)
            }
            None => return Ok(()),
        };
        if let Some(version) = version {
            program.deploy(version).map_err(failed)?;
        }
        // A server may wait for its open connections before it exits.
        self.instance.disconnect();
        match program.checkpoint(entry.index, time, position).await {
            // Replicas may have waited longer, or have kept the files of a killed version.
            Err(problem) if problem.code == "program-not-saved" => {
                self.ended = Some((
                    entry.index,
                    format!("needs a higher save_timeout_ms, or keep_killed: {}", problem.reason),
                ))
            }
            kept => kept.map_err(failed)?,
        }
        self.missing = program.missing_version();
        Ok(())
    }

    async fn compare(
        &mut self,
        entry: &Entry,
        exchange: &Exchange,
    ) -> Result<Option<Difference>, Error> {
        let request = exchange.request.clone();
        let seed = seed(&self.policies.first().origin().chain, entry.index, &request);
        let call = Call { index: entry.index, time: entry.time, seed, request };
        let batch = self.layer2.as_mut().map(|layer2| layer2.begin(&call));
        if batch.as_ref().is_none_or(|batch| batch.next_call().is_some()) {
            if let Some(version) = &self.missing {
                self.ended = Some((entry.index, format!("needs the missing version {version}")));
                let states = self.shortcuts.as_ref();
                let state = states.and_then(|states| states.first_from(entry.index.next()));
                self.resumption = state.map(|state| (state, entry.index));
                return Ok(None);
            }
            self.has_executed = true;
            if let Some(owned) = &mut self.owned
                && let Some(address) = owned.start().await?
            {
                self.url = address.to_string();
                self.instance = ServiceInstance::new(address, self.rules.clone());
            }
        }
        let program = self.owned.as_mut().and_then(|owned| owned.program.process());
        let answer = match batch {
            Some(batch) => Unbatcher::finish(batch, &mut self.instance, program).await,
            None => {
                if let Some(program) = program {
                    self.instance.announce(program, &call).await;
                }
                self.instance.call(&call).await
            }
        };
        let answer = match answer {
            Ok(answer) => answer,
            Err(error @ NoAnswer::Unreachable(_)) if self.differences.is_empty() => {
                let message = format!("entry {}: {error}", entry.index);
                return Err(Error::failed("audit-upstream", message));
            }
            Err(error) => {
                return Ok(Some(Difference::unanswered(entry.index, exchange, &error.to_string())));
            }
        };
        let rules =
            super::replay::execution_rules(&self.policies, entry.time, self.rules.coverage.clone());
        let rules = quorate_replica::ExecutionRules { body_max: self.rules.body_max, ..rules };
        let answer = differing_answer(&rules, answer, exchange);
        let Some(answer) = answer else { return Ok(None) };
        let mut difference = Difference::between(entry.index, exchange, &answer);
        if answer.status != exchange.response.status && is_refusal_under_load(exchange) {
            difference.summary += "; the logged answer is a refusal, which load may have caused";
        }
        Ok(Some(difference))
    }
}

/// Adds what a replica's configuration says about calls.
fn configured(rules: CallRules, config: Option<&Config>) -> CallRules {
    let Some(config) = config else { return rules };
    let timeout = config.instance_rules().map(|own| own.call_timeout).unwrap_or_default();
    CallRules {
        epochs: config.later_epochs().clone(),
        public_urls: config.public_urls().to_vec(),
        body_max: config.file().limits.body_bytes_max,
        call_timeout: rules.call_timeout.max(timeout * REPLAY_TIMEOUT_FACTOR),
        reserved_paths: config.instance().map(|own| own.reserved_paths.clone()).unwrap_or_default(),
        ..rules
    }
}

/// Loads a replica's configuration, which must belong to the audited cluster.
fn load_cluster_config(path: &Path, policies: &PolicyChain) -> Result<Config, Error> {
    let config = load_config_for_log(path)?;
    if config.policies().first().digest() != policies.first().digest() {
        let message =
            format!("{} belongs to a different cluster than the trusted policy", path.display());
        return Err(Error::usage("config-policy-differs", message));
    }
    // The program's restarts and their seeds follow from the configuration's chain.
    let (own, restarts) = (config.policies(), |next: &&Successor| {
        MembershipConfig::of(next).is_ok_and(|config| config.restarts)
    });
    if policies
        .successors()
        .filter(restarts)
        .any(|next| own.successors().all(|known| known != next))
    {
        let message = format!("{} lacks a split or a recovery of the audited log", path.display());
        return Err(Error::usage("config-policy-differs", message)
            .hint("use a member of this group, with its newest policy.txt"));
    }
    Ok(config)
}
