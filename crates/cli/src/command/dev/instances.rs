//! Polls and describes the replicas' service instances.

use super::{cluster::Replica, probe::fetch_json};
use crate::{Console, notices::note_if_untraced};
use quorate_client::Url;
use quorate_config::PROGRAM_SERVICE;
use quorate_gateway::{InstanceStatus, ProgramRules};
use serde_json::json;
use std::{
    collections::BTreeSet,
    net::{SocketAddr, TcpStream, ToSocketAddrs as _},
    time::Duration,
};

/// How long an instance on this machine may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// After this many replays that differ from the log, start-up no longer waits for an instance.
const ATTEMPTS_AWAITED: u32 = 4;

/// The reason why an instance is out of step.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct InstanceProblem {
    /// A code that `quorate explain` knows.
    pub(super) code: String,
    pub(super) reason: String,
}

/// The state of a replica's instance.
pub(super) struct InstanceState {
    /// Whether it executes requests as they are ordered.
    pub(super) in_step: bool,
    /// Whether its replay has repeatedly differed from the log.
    pub(super) keeps_differing: bool,
    /// The reason why it is out of step, if known.
    pub(super) problem: Option<InstanceProblem>,
    /// The rules and the warnings of its program.
    pub(super) rules: Option<ProgramRules>,
}

/// Prints each warning about the program once, however many replicas have it.
#[derive(Default)]
pub(super) struct ProgramWarnings {
    printed: BTreeSet<String>,
    was_untraced: bool,
}

impl ProgramWarnings {
    pub(super) fn print_new(&mut self, rules: &ProgramRules, console: &Console) {
        note_if_untraced(rules.is_traced() || self.was_untraced, console);
        self.was_untraced |= !rules.is_traced();
        // A hold names the free space, which keeps changing.
        let gist = |reason: &str| reason.rsplit("MiB are free").next().unwrap_or(reason).to_owned();
        for warning in rules.warnings.iter().filter(|it| self.printed.insert(gist(&it.reason))) {
            console.warning(&warning.code, &warning.reason);
        }
    }
}

/// Returns whether a replica runs its instance's program itself.
pub(super) fn runs_program(replica: &Replica) -> bool {
    replica.config.file().service == PROGRAM_SERVICE
}

/// Fetches the state of a replica's instance. Returns `None` if the replica does not report one.
pub(super) async fn fetch_state(operations: SocketAddr) -> Option<InstanceState> {
    let status = fetch_json(operations, "/status").await?;
    let status: InstanceStatus = serde_json::from_value(status.get("copy")?.clone()).ok()?;
    let problem =
        status.code.zip(status.reason).map(|(code, reason)| InstanceProblem { code, reason });
    let keeps_differing = status.state == "stopped"
        || status.difference.is_some_and(|it| it.attempts >= ATTEMPTS_AWAITED);
    Some(InstanceState {
        in_step: status.state == "in-step",
        keeps_differing,
        problem,
        rules: status.rules,
    })
}

/// Returns the URLs of the externally started instances that accept no connection.
pub(super) fn unreachable(replicas: &[Replica]) -> Vec<String> {
    let services = replicas.iter().map(|replica| &replica.config.file().service);
    let urls = services.filter(|service| service.contains("://"));
    urls.filter(|service| {
        let Ok(url) = Url::parse(service) else { return false };
        let address = url.endpoint.address().to_socket_addrs().ok().and_then(|mut it| it.next());
        address.is_none_or(|it| TcpStream::connect_timeout(&it, CONNECT_TIMEOUT).is_err())
    })
    .cloned()
    .collect()
}

/// Returns a short name for the service, and a line about its instances if it has any.
pub(super) fn describe(replicas: &[(&Replica, u32)]) -> (String, String) {
    let Some((first, _)) = replicas.first() else { return Default::default() };
    let (service, run) = (&first.config.file().service, &first.config.file().instance.run);
    if let Some(run) = run {
        let any = if first.config.policy().group().is_some() { "/g*/" } else { "/r*/" };
        let log = first.config.data().join("program/output.log");
        let log =
            log.display().to_string().replacen(&format!("/{}/", first.config.label()), any, 1);
        return (format!("`{run}`"), format!("output     {log}\n"));
    }
    if !service.contains("://") {
        return (service.clone(), String::new());
    }
    let all: Vec<_> = replicas.iter().map(|(it, _)| it.config.file().service.as_str()).collect();
    ("an external service".to_owned(), format!("instances  {}\n", all.join(" ")))
}

/// Reports that an instance is out of step, or in step again.
pub(super) fn print_change(
    console: &Console,
    replica: &Replica,
    problem: Option<&InstanceProblem>,
) {
    let name = replica.config.label();
    let event = if problem.is_some() { "instance-lost" } else { "instance-restored" };
    let (code, reason) = problem.map(|it| (&it.code, &it.reason)).unzip();
    let text = match problem {
        Some(it) if it.code == "replay-differs" => format!("{name}: {}", it.reason),
        Some(it) => format!("{name}'s instance is being restored: {}", it.reason),
        None => format!("{name}'s instance is in step again"),
    };
    console.result(&replica.named(json!({ "event": event, "code": code, "reason": reason })), text);
}
