//! Replays the log on a fresh instance of an HTTP program.

use super::{AuditResult, differences::Differences};
use crate::{
    Console, Failure,
    arguments::parse_instance_url,
    files::{create_temp_folder, load_config_for_log, remove_folder},
    notices::notice_board,
};
use quorate_client::Endpoint;
use quorate_config::MembershipConfig;
use quorate_config::{AnswerRules, Config};
use quorate_host::{
    CallRules, InstanceProblem, NoAnswer, REPLAY_TIMEOUT_FACTOR, ReplayProgram, ServiceInstance,
    Unbatcher, program::Mechanism,
};
use quorate_proof::Successor;
use quorate_proof::{ChainRules, Entry, PolicyChain};
use quorate_replica::{
    Limits, deploy,
    difference::{Difference, Parts},
    differing_answer,
    execute::seed,
    retries::Retries,
    was_called,
};
use quorate_types::{Call, Digest, Exchange, Index, UnixMillis};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// The shortest timeout for one request. It is generous, because only the audit waits.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A service instance that replays the log, and its differences from the logged responses.
pub(crate) struct FreshInstance {
    url: String,
    policies: PolicyChain,
    rules: CallRules,
    instance: ServiceInstance,
    layer2: Option<Unbatcher>,
    /// The entry that decided on a new version of the program, and the time of its slot.
    next_version: Option<(Index, UnixMillis)>,
    /// With a layer 2, the versions that were decided and have not taken over, by their entries.
    decided: Vec<(Index, Digest)>,
    /// The agreed time of the last entry.
    slot_time: Option<UnixMillis>,
    differences: Differences,
    /// The entry that the instance did not answer. It executes nothing after that.
    unanswered: Option<Index>,
    /// The attempts at the first request, if the audit can restart the program.
    retries: Option<Retries>,
    /// The program, if the audit started it.
    owned: Option<OwnedProgram>,
}

/// A program and its temporary folder. Dropping this stops the program and removes the folder.
struct OwnedProgram {
    program: Option<ReplayProgram>,
    folder: PathBuf,
}

impl Drop for OwnedProgram {
    fn drop(&mut self) {
        self.program = None;
        remove_folder(&self.folder);
    }
}

impl FreshInstance {
    /// Uses the instance at `url`, which must not have received any request. The policy defines
    /// which parts of a response are covered, and a replica's configuration limits its size.
    pub(crate) fn new(
        url: &str,
        config: Option<&Path>,
        policies: &PolicyChain,
    ) -> Result<Self, Failure> {
        let parsed = parse_instance_url(url)?;
        if parsed.path != "/" || parsed.query != "?" {
            let message = format!("`{url}` must have only a host and a port");
            return Err(Failure::usage("audit-upstream", message));
        }
        let config = config.map(|path| load_cluster_config(path, policies)).transpose()?;
        Self::connect(parsed.endpoint, url.to_owned(), config.as_ref(), policies)
    }

    /// Starts an instance of a replica's program, in the same way as that replica does.
    pub(crate) async fn start(
        path: &Path,
        policies: &PolicyChain,
        console: &Console,
    ) -> Result<Self, Failure> {
        let config = load_cluster_config(path, policies)?;
        let folder = create_temp_folder("quorate-audit")?;
        let mut owned = OwnedProgram { program: None, folder: folder.clone() };
        let mut plan = config.program_plan(folder.join("program")).ok_or_else(|| {
            let message =
                format!("{} does not configure a program for its replica to run", path.display());
            Failure::usage("audit-upstream", message)
                .hint("start a fresh instance of the service, and pass its URL with --upstream")
        })?;
        plan.notices = notice_board(plan.rules().has(Mechanism::Trace), console);
        let retries = Retries::new(plan.start_timeout);
        let program = owned.program.insert(ReplayProgram::new(plan).map_err(failed)?);
        let endpoint = program.restart().await;
        let endpoint = endpoint.map_err(failed)?;
        let url = format!("http://{}", endpoint.authority());
        let instance = Self::connect(endpoint, url, Some(&config), policies)?;
        let retries = instance.layer2.is_none().then_some(retries);
        Ok(Self { owned: Some(owned), retries, ..instance })
    }

    fn connect(
        endpoint: Endpoint,
        url: String,
        config: Option<&Config>,
        policies: &PolicyChain,
    ) -> Result<Self, Failure> {
        let invalid = |error: &dyn std::fmt::Display| Failure::usage("policy-answers", error);
        let answers =
            AnswerRules::from_policy(policies.first().text()).map_err(|error| invalid(&error))?;
        let chain = ChainRules::of_policy(policies.first().text()).unwrap_or_default();
        let body_max = config.map(|config| config.file().limits.body_bytes_max);
        let configured = config.and_then(Config::instance_rules).map(|rules| rules.call_timeout);
        let rules = CallRules {
            authority: policies.first().origin().name.clone(),
            epochs: config.map(|it| it.later_epochs().clone()).unwrap_or_default(),
            public_urls: config.map(|it| it.public_urls().to_vec()).unwrap_or_default(),
            chain,
            coverage: answers.coverage(),
            volatile: answers.volatile_fields.into_iter().collect(),
            canonical_json: answers.canonical_json,
            body_max: body_max.unwrap_or(Limits::of(chain).body_max),
            call_timeout: CALL_TIMEOUT.max(configured.unwrap_or_default() * REPLAY_TIMEOUT_FACTOR),
            reserved_paths: config
                .and_then(|it| it.instance())
                .map(|it| it.reserved_paths.clone())
                .unwrap_or_default(),
            hardening: quorate_proof::Hardening::of_policy(policies.first().text()),
        };
        let instance = ServiceInstance::new(endpoint, rules.clone());
        let layer2 = Unbatcher::of(policies, &rules);
        Ok(Self {
            url,
            policies: policies.clone(),
            layer2,
            rules,
            instance,
            next_version: None,
            decided: Vec::new(),
            slot_time: None,
            differences: Differences::new(policies),
            unanswered: None,
            retries: None,
            owned: None,
        })
    }

    /// Returns whether the operator started the instance, rather than the audit.
    pub(crate) fn is_external(&self) -> bool {
        self.owned.is_none()
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    /// Returns a description of the instance and how far it got, and the number of accepted
    /// differences. Fails with the first difference that operators have not accepted.
    pub(super) fn finish(&self) -> AuditResult<(String, u64)> {
        self.differences.check_all_accepted()?;
        let url = &self.url;
        let executed = match (self.unanswered, self.next_version) {
            (Some(index), _) => {
                format!("{url}, up to entry {index}, which operators chose to skip")
            }
            (_, Some((index, _))) => {
                format!("{url}, up to the new version decided by entry {index}")
            }
            _ => url.clone(),
        };
        Ok((executed, self.differences.accepted))
    }

    /// Replays an entry's request and compares the response. Skips requests that the cluster's
    /// instances did not execute with this version of the program.
    pub(super) async fn replay(&mut self, entry: &Entry, exchange: &Exchange) -> AuditResult<()> {
        self.differences.observe(entry.index, exchange);
        let decided = deploy::decided(self.rules.chain, exchange);
        match &mut self.layer2 {
            // The version takes over at its record, which a later slot executes.
            Some(layer2) => {
                layer2.scan(entry.index, exchange);
                self.decided.extend(decided.map(|version| (entry.index, version)));
            }
            None => {
                self.next_version = self.next_version.or(decided.map(|_| (entry.index, entry.time)))
            }
        }
        let is_over = self.unanswered.is_some()
            || self.next_version.is_some_and(|(_, time)| entry.time > time);
        if is_over || !was_called(self.rules.chain, exchange) {
            self.layer2.iter_mut().for_each(|layer2| layer2.observe(exchange));
            return Ok(());
        }
        let mut result = self.compare(entry, exchange).await?;
        // A program may listen before it is ready. Its first response then has a different status.
        let may_be_unready =
            |it: &Difference| it.parts.contains(Parts::STATUS) || it.parts == Parts::NO_ANSWER;
        while result.as_ref().is_some_and(may_be_unready) && self.restart().await? {
            result = self.compare(entry, exchange).await?;
        }
        self.retries = None;
        let Some(difference) = result else { return Ok(()) };
        self.unanswered = (difference.parts == Parts::NO_ANSWER).then_some(entry.index);
        self.differences.add(difference, &exchange.request)
    }

    /// Precedes every entry. If a slot has ended, it follows that slot's deployment or checkpoint.
    pub(super) async fn begin_entry(&mut self, entry: &Entry) -> Result<(), Failure> {
        let ended = self.slot_time.replace(entry.time).filter(|time| *time != entry.time);
        let is_running = self.next_version.is_none() && self.unanswered.is_none();
        let Some(ended) = ended.filter(|_| is_running) else { return Ok(()) };
        let switch = self.layer2.as_mut().and_then(|layer2| layer2.end_slot(ended));
        if let Some(version) = switch.as_ref().and_then(|it| it.version) {
            self.next_version =
                self.decided.iter().find(|it| it.1 == version).map(|it| (it.0, ended));
            return Ok(());
        }
        let Some(program) = self.owned.as_mut().and_then(|it| it.program.as_mut()) else {
            return Ok(());
        };
        let (time, position) = match switch {
            Some(switch) => (switch.time, Some(switch.next)),
            None if self.layer2.is_none() && program.has_checkpoint(entry.index) => (ended, None),
            None => return Ok(()),
        };
        // A server may wait for its open connections before it exits.
        self.instance.disconnect();
        program.checkpoint(entry.index, time, position).await.map_err(failed)
    }

    /// Restarts the program and gives it more time. Returns `false` if no attempt is left.
    async fn restart(&mut self) -> Result<bool, Failure> {
        let program = self.owned.as_mut().and_then(|it| it.program.as_mut());
        let (Some(retries), Some(program)) = (&mut self.retries, program) else { return Ok(false) };
        retries.fail();
        if retries.is_over() {
            return Ok(false);
        }
        let endpoint = program.restart().await.map_err(failed)?;
        self.url = format!("http://{}", endpoint.authority());
        self.instance = ServiceInstance::new(endpoint, self.rules.clone());
        tokio::time::sleep(retries.wait()).await;
        Ok(true)
    }

    async fn compare(
        &mut self,
        entry: &Entry,
        exchange: &Exchange,
    ) -> Result<Option<Difference>, Failure> {
        let request = exchange.request.clone();
        let seed = seed(&self.policies.first().origin().chain, entry.index, &request);
        let call = Call { index: entry.index, time: entry.time, seed, request };
        let mut program = self.owned.as_mut().and_then(|it| it.program.as_mut());
        if let Some(program) = &mut program
            && program.process().is_none()
        {
            self.instance =
                ServiceInstance::new(program.restart().await.map_err(failed)?, self.rules.clone());
        }
        let program = program.and_then(ReplayProgram::process);
        let answer = match &mut self.layer2 {
            Some(layer2) => layer2.call(&call, &mut self.instance, program, 1).await,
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
                return Err(Failure::failed("audit-upstream", message));
            }
            Err(error) => {
                return Ok(Some(Difference::unanswered(entry.index, exchange, &error.to_string())));
            }
        };
        let rules = super::execution_rules(&self.policies, entry.time, self.rules.coverage.clone());
        let rules = quorate_replica::ExecutionRules { body_max: self.rules.body_max, ..rules };
        let answer = differing_answer(&rules, answer, exchange);
        Ok(answer.map(|answer| Difference::between(entry.index, exchange, &answer)))
    }
}

fn failed(problem: InstanceProblem) -> Failure {
    Failure::failed(problem.code, problem.reason)
}

/// Loads a replica's configuration, which must belong to the audited cluster.
fn load_cluster_config(path: &Path, policies: &PolicyChain) -> Result<Config, Failure> {
    let config = load_config_for_log(path)?;
    if config.policies().first().digest() != policies.first().digest() {
        let message =
            format!("{} belongs to a different cluster than the trusted policy", path.display());
        return Err(Failure::usage("config-policy-differs", message));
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
        return Err(Failure::usage("config-policy-differs", message)
            .hint("use a member of this group, with its newest policy.txt"));
    }
    Ok(config)
}
