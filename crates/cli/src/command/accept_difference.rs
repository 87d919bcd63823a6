//! `quorate accept-difference`: an operator accepts a difference between a replay and the log.

use crate::{
    Console, Exit, Failure,
    operations::{TargetArguments, TargetReplicas, post},
    runtime::block_on,
    status,
};
use quorate_client::{Authorities, Endpoint};
use quorate_gateway::{DifferenceStatus, NewAcceptance, RecordedAcceptance, Status};
use quorate_node::sign_acceptance;
use quorate_replica::difference::Parts;
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long the command waits for the replay that follows an acceptance.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(90);

/// How often the replicas are asked about that replay.
const POLL_PERIOD: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate accept-difference --entry 7 --differs body\n  \
    quorate accept-difference --config replica/quorate.toml --entry 7 \\\n    \
    --differs headers,body --later GET,HEAD --path /clock\n\n\
    An instance that answers a replayed request differently from the log does not serve\n\
    requests. `quorate status` names the entry and prints this command; data/differences.txt\n\
    shows what differs. Accept a difference only if it is harmless, such as a clock in a\n\
    page: the service continues from the replayed state, and an acceptance cannot be undone.\n\n\
    A local cluster (`quorate dev`) accepts at once. With several organisations, each runs the\n\
    command with --config. The acceptance takes effect once a quorum has run it, and the log\n\
    records it.")]
pub(crate) struct AcceptDifference {
    /// The log entry whose response differs
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    entry: u64,
    /// The parts that may differ: status, headers, body; or no-answer to skip the request
    #[arg(long, value_name = "PARTS")]
    differs: Parts,
    /// Also accept it for later requests with these methods, up to the current end of the log
    #[arg(long, value_name = "METHODS", value_delimiter = ',')]
    later: Vec<String>,
    /// Limit --later to paths with this prefix
    #[arg(long, value_name = "PREFIX", requires = "later")]
    path: Option<String>,
    #[command(flatten)]
    target: TargetArguments,
    /// A gateway of a cluster on this machine [default: `http://127.0.0.1:7400`]
    #[arg(conflicts_with = "config")]
    url: Option<String>,
}

/// A replica whose acceptance is in the log.
struct Acceptance {
    endpoint: Endpoint,
    replica: u16,
    /// The entry that holds the acceptance.
    entry: u64,
    /// The difference that its instance reported before the acceptance.
    before: Option<DifferenceStatus>,
}

/// The effect of the acceptances so far.
enum Progress {
    /// The instances are in step.
    Serving,
    /// The replay is still running.
    Replaying,
    /// More operators must accept.
    AwaitingQuorum(Box<DifferenceStatus>),
}

impl AcceptDifference {
    /// Records the acceptance, and waits for the replay if it takes effect.
    pub(crate) fn run(mut self, console: &Console) -> Result<Exit, Failure> {
        self.target.url = self.url.take();
        self.target.default_to_own_member(console);
        block_on(async {
            let target = self.target.replicas().await?;
            let mut recorded = Vec::new();
            for (endpoint, status) in reachable_replicas(&target, console).await? {
                let acceptance = self.record(&target, endpoint, status).await?;
                if !console.is_json() {
                    let Acceptance { replica, entry, .. } = &acceptance;
                    console
                        .line(format_args!("recorded  r{replica}'s acceptance in entry {entry}"));
                }
                recorded.push(acceptance);
            }
            print_progress(console, &recorded, &wait_for_replay(&recorded).await?);
            Ok(Exit::Done)
        })?
    }

    async fn record(
        &self,
        target: &TargetReplicas,
        endpoint: Endpoint,
        status: Status,
    ) -> Result<Acceptance, Failure> {
        let mut request = NewAcceptance {
            entry: self.entry,
            differs: self.differs.to_string(),
            through: status.last_head.as_ref().map_or(0, |head| head.size.saturating_sub(1)),
            methods: self.later.iter().map(|method| method.to_ascii_uppercase()).collect(),
            path: self.path.clone().unwrap_or_else(|| "/".to_owned()),
            signature: None,
        };
        if let Some((keys, origin)) = &target.keys {
            sign_acceptance(&mut request, keys, origin)
                .map_err(|error| Failure::failed(error.code(), error))?;
        }
        let RecordedAcceptance { entry } = post(&endpoint, "/accept-difference", &request)
            .await
            .map_err(|it| match &*it.code {
                "difference-malformed" if it.message.contains("layer 2") => {
                    Failure::usage(it.code, it.message)
                }
                _ => it,
            })?;
        let before = status.instance.and_then(|instance| instance.difference);
        Ok(Acceptance { endpoint, replica: status.replica, entry, before })
    }
}

/// Returns the target replicas that respond, each with its status.
async fn reachable_replicas(
    target: &TargetReplicas,
    console: &Console,
) -> Result<Vec<(Endpoint, Status)>, Failure> {
    let mut reached = Vec::new();
    for endpoint in &target.operations {
        match status::fetch(&Authorities::of_system(), endpoint).await {
            Ok(status) => reached.push((endpoint.clone(), status)),
            Err(failure) if target.has_several() && failure.code == "connect" => {
                console.note(format_args!("{endpoint} cannot be reached; a quorum is enough"));
            }
            Err(failure) => return Err(failure),
        }
    }
    reached.retain(|it| target.voter(&it.0).is_some());
    target.check_enough(reached.iter().map(|it| &it.0), "difference-unanswered")?;
    // One organisation may accept a difference that only the others' instances have, and the
    // instances of sequencers may differ while those of replicas do not.
    let matches = |it: &Status| {
        it.layer2.is_none() && it.instance.as_ref().is_some_and(|it| it.difference.is_none())
    };
    if target.keys.is_none() && reached.iter().all(|(_, status)| matches(status)) {
        let message = "no instance's replay differs from the log";
        return Err(Failure::failed("difference-none", message));
    }
    Ok(reached)
}

async fn wait_for_replay(recorded: &[Acceptance]) -> Result<Progress, Failure> {
    let deadline = Instant::now() + REPLAY_TIMEOUT;
    let last = recorded.iter().map(|acceptance| acceptance.entry).max().unwrap_or(0);
    loop {
        let timed_out = Instant::now() >= deadline;
        let mut all_serving = true;
        for acceptance in recorded {
            let status = status::fetch(&Authorities::of_system(), &acceptance.endpoint).await?;
            match progress(acceptance, status, last, timed_out)? {
                Progress::Serving => {}
                Progress::Replaying => all_serving = false,
                awaiting @ Progress::AwaitingQuorum(_) => return Ok(awaiting),
            }
        }
        match (all_serving, timed_out) {
            (true, _) => return Ok(Progress::Serving),
            (false, true) => return Ok(Progress::Replaying),
            (false, false) => sleep(POLL_PERIOD).await,
        }
    }
}

/// Returns the progress of one replica's instance. Entry `last` holds the last acceptance.
fn progress(
    acceptance: &Acceptance,
    status: Status,
    last: u64,
    timed_out: bool,
) -> Result<Progress, Failure> {
    let Some(instance) = status.instance else { return Ok(Progress::Serving) };
    let fail = |code: String| {
        let reason = instance.reason.as_deref().unwrap_or_default();
        let message =
            format!("the acceptance is recorded, but at r{} {reason}", acceptance.replica);
        Err(Failure::failed(code, message))
    };
    let Some(difference) = instance.difference.clone() else {
        return match instance.state.as_str() {
            "in-step" => Ok(Progress::Serving),
            "fenced" => fail("copy-fenced".to_owned()),
            _ => Ok(Progress::Replaying),
        };
    };
    let is_same =
        |it: &DifferenceStatus| (it.entry, &it.differs) == (difference.entry, &difference.differs);
    if difference.checked <= last {
        Ok(Progress::Replaying)
    } else if difference.accepted_by.contains(&acceptance.replica) {
        Ok(Progress::AwaitingQuorum(Box::new(difference)))
    } else if timed_out || instance.state == "stopped" || acceptance.before.iter().any(is_same) {
        fail("replay-differs".to_owned())
    } else {
        // A new difference may only mean that the program was not ready yet.
        Ok(Progress::Replaying)
    }
}

fn print_progress(console: &Console, recorded: &[Acceptance], progress: &Progress) {
    if console.is_json() {
        let to_json = |it: &Acceptance| json!({ "replica": it.replica, "entry": it.entry });
        let recorded: Vec<_> = recorded.iter().map(to_json).collect();
        let serving = matches!(progress, Progress::Serving);
        let mut output = json!({ "recorded": recorded, "serving": serving });
        if let Progress::AwaitingQuorum(difference) = progress {
            output["accepted_by"] = json!(difference.accepted_by);
            output["needed"] = json!(difference.needed);
        }
        return console.json(&output);
    }
    match progress {
        Progress::Serving if recorded.len() == 1 => {
            console.line("in step   this replica's instance")
        }
        Progress::Serving => console.line("in step   all instances"),
        Progress::Replaying => console.line("replaying `quorate status` shows how far it is"),
        Progress::AwaitingQuorum(difference) => {
            let names: Vec<_> = difference.accepted_by.iter().map(|it| format!("r{it}")).collect();
            let (names, needed) = (names.join(", "), difference.needed);
            console.line(format_args!("accepted  by {names}; {needed} operators are needed"));
        }
    }
}
