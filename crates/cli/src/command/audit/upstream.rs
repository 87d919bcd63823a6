//! A fresh instance of a service that runs outside, which executes what the log holds again.

use super::{Finding, Stop};
use crate::{
    command::{
        curl::parse_instance,
        dev::{fresh_folder, remove_folder},
    },
    failure::Failure,
};
use quorate_client::Endpoint;
use quorate_node::{
    AnswerRules, Config,
    host::{Rules, ServiceInstance, Unbatcher, program::Program},
};
use quorate_proof::{ChainRules, Entry, Policy};
use quorate_replica::{Limits, departure, deploy, execute::seed, was_called};
use quorate_types::{Call, Exchange, Index, Response, UnixMillis};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// How long the instance may take for one request. Nobody waits for it but the audit.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How much of two contents is shown before and behind the place where they part.
const SHOWN_BYTES: usize = 40;

/// See the module.
pub(super) struct Upstream {
    url: String,
    policy: Policy,
    rules: Rules,
    instance: ServiceInstance,
    layer2: Option<Unbatcher>,
    /// The entry that decided on another version of the program, and the time of its slot.
    followed: Option<(Index, UnixMillis)>,
    /// What the audit started itself.
    started: Option<Started>,
}

/// A program in a folder of its own, which both go with this value.
struct Started {
    program: Option<Program>,
    folder: PathBuf,
}

impl Drop for Started {
    fn drop(&mut self) {
        self.program = None;
        remove_folder(&self.folder);
    }
}

impl Upstream {
    /// The instance at a URL, which nobody called yet. The policy tells what is covered of its
    /// answers, a replica's configuration how long they may be.
    pub(super) fn new(url: &str, config: Option<&Path>, policy: &Policy) -> Result<Self, Failure> {
        let asked = parse_instance(url)?;
        if asked.path != "/" || asked.query != "?" {
            let message = format!("`{url}` names more than a host and a port");
            return Err(Failure::usage("audit-upstream", message));
        }
        let config = config.map(|path| load(path, policy)).transpose()?;
        Self::at(asked.endpoint, url.to_owned(), config.as_ref(), policy)
    }

    /// An instance of the program that a replica runs, started as the replica does.
    pub(super) async fn start(path: &Path, policy: &Policy) -> Result<Self, Failure> {
        let config = load(path, policy)?;
        let folder = fresh_folder("quorate-audit")?;
        let mut started = Started { program: None, folder: folder.clone() };
        let plan = config.program_in(folder).ok_or_else(|| {
            let message = format!("{} names no program that its replica runs", path.display());
            Failure::usage("audit-upstream", message)
                .hint("start a fresh instance of the service, and name it by --upstream")
        })?;
        let program = started.program.insert(Program::new(plan));
        let at = program.start_anew().await;
        let at = at.map_err(|error| Failure::failed(error.code(), error))?;
        let url = format!("http://{}", at.authority());
        Ok(Self { started: Some(started), ..Self::at(at, url, Some(&config), policy)? })
    }

    fn at(
        endpoint: Endpoint,
        url: String,
        config: Option<&Config>,
        policy: &Policy,
    ) -> Result<Self, Failure> {
        let wrong = |error: &dyn std::fmt::Display| Failure::usage("policy-answers", error);
        let answers = AnswerRules::of_policy(policy.text()).map_err(|error| wrong(&error))?;
        let chain = ChainRules::of_policy(policy.text()).unwrap_or_default();
        let body_max = config.map(|config| config.file().limits.body_bytes_max);
        let rules = Rules {
            authority: policy.origin().name.clone(),
            public_urls: config.map(|it| it.public_urls().to_vec()).unwrap_or_default(),
            chain,
            coverage: answers.coverage(),
            volatile: answers.volatile_fields.into_iter().collect(),
            canonical_json: answers.canonical_json,
            body_max: body_max.unwrap_or(Limits::of(chain).body_max),
            call_timeout: CALL_TIMEOUT,
            own_paths: Vec::new(),
        };
        let instance = ServiceInstance::new(endpoint, rules.clone());
        let layer2 = Unbatcher::of(policy, &rules.coverage);
        Ok(Self {
            url,
            policy: policy.clone(),
            layer2,
            rules,
            instance,
            followed: None,
            started: None,
        })
    }

    /// Where the instance is.
    pub(super) fn url(&self) -> &str {
        &self.url
    }

    /// What it executed, to be told.
    pub(super) fn executed(&self) -> String {
        match self.followed {
            Some((index, _)) => format!("{}, up to a new version by entry {index}", self.url),
            None => self.url.clone(),
        }
    }

    /// Has the instance execute an entry's request, if the instances of the service did so with the
    /// same version of the program, and compares.
    pub(super) async fn repeat(&mut self, entry: &Entry, exchange: &Exchange) -> Result<(), Stop> {
        if self.followed.is_none() && deploy::decided(self.rules.chain, exchange).is_some() {
            self.followed = Some((entry.index, entry.time));
        }
        let is_over = self.followed.is_some_and(|(_, time)| entry.time > time);
        if is_over || !was_called(self.rules.chain, exchange) {
            self.layer2.iter_mut().for_each(|layer2| layer2.pass(exchange));
            return Ok(());
        }
        let Exchange { request, response } = exchange;
        let chain = self.policy.origin().chain;
        let seed = seed(&chain, entry.index, request);
        let call = Call { index: entry.index, time: entry.time, seed, request: request.clone() };
        let program = self.started.as_mut().and_then(|it| it.program.as_mut());
        let answer = match &mut self.layer2 {
            Some(layer2) => layer2.call(&call, (&mut self.instance, program), 1).await,
            None => {
                if let Some(program) = program {
                    program.begin(call.time);
                }
                self.instance.call(&call).await
            }
        };
        let answer = answer.map_err(|error| {
            let message = format!("entry {}: {error}", entry.index);
            Failure::failed("audit-upstream", message)
        })?;
        let rules = super::rules(&self.policy, entry.time, self.rules.coverage.clone());
        let rules = quorate_replica::Rules { body_max: self.rules.body_max, ..rules };
        match departure(&rules, answer, exchange) {
            Some(answer) => {
                let difference = difference(response, &answer);
                Err(Finding::at(entry.index.0, "audit-upstream-differs", difference).into())
            }
            None => Ok(()),
        }
    }
}

/// A replica's configuration, which must be of the cluster that is audited.
fn load(path: &Path, policy: &Policy) -> Result<Config, Failure> {
    let config = Config::load(path).map_err(|error| Failure::config(path, &error))?;
    if config.policy().digest() != policy.digest() {
        let message = format!("{} is not of the cluster whose policy is believed", path.display());
        return Err(Failure::usage("config-policy-differs", message));
    }
    Ok(config)
}

/// What an answer has otherwise than the recorded one.
fn difference(recorded: &Response, answer: &Response) -> String {
    if recorded.status != answer.status {
        let (was, is) = (recorded.status, answer.status);
        return format!("the fresh instance answers with {is}, the log holds {was}");
    }
    let differs = |field: &&(String, String)| {
        !recorded.fields.contains(field) || !answer.fields.contains(field)
    };
    if let Some((name, _)) = recorded.fields.iter().chain(&answer.fields).find(differs) {
        return format!("the fresh instance answers with another `{name}`");
    }
    let alike = recorded.body.iter().zip(&answer.body).take_while(|(was, is)| was == is).count();
    let part = |body: &[u8]| {
        let (from, to) = (alike.saturating_sub(SHOWN_BYTES), alike.saturating_add(SHOWN_BYTES));
        String::from_utf8_lossy(&body[from..to.min(body.len())]).into_owned()
    };
    let (was, is) = (part(&recorded.body), part(&answer.body));
    format!("the fresh instance answers with another content: {is:?}, the log holds {was:?}")
}
