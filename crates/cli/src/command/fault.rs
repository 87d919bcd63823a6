//! `quorate fault`: injects faults into a development cluster.

use crate::{
    Console, Exit, Failure,
    arguments::{parse_replica, parse_url},
    http,
    runtime::block_on,
    status,
};
use quorate_client::{Call, Endpoint};
use quorate_gateway::Fault;

#[derive(clap::Subcommand)]
pub(crate) enum FaultCommand {
    /// Make a replica faulty
    Set(Set),
    /// Make a replica correct again
    Clear(Clear),
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate fault set r2 --corrupt-responses\n  \
    quorate fault set r1 --delay 250 --url http://127.0.0.1:8500")]
pub(crate) struct Set {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    kind: FaultKind,
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate fault clear r2")]
pub(crate) struct Clear {
    #[command(flatten)]
    target: Target,
}

#[derive(clap::Args)]
struct Target {
    /// The replica: r0, r1, ..
    #[arg(value_parser = parse_replica)]
    replica: u16,
    /// The operations listener of any replica of the cluster
    #[arg(long, default_value = "http://127.0.0.1:7500")]
    url: String,
    #[command(flatten)]
    cacert: crate::trust::CacertArgument,
}

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
struct FaultKind {
    /// Corrupt what the replica signs and serves
    #[arg(long)]
    corrupt_responses: bool,
    /// Send nothing to other replicas
    #[arg(long)]
    mute: bool,
    /// Delay everything that the replica sends by this many milliseconds
    #[arg(long, value_name = "MS")]
    delay: Option<u64>,
    /// Send conflicting proposals and votes to different replicas
    #[arg(long)]
    equivocate: bool,
    /// Answer requests with old but valid responses
    #[arg(long)]
    replay: bool,
}

impl FaultCommand {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::Set(Set { target, kind }) => {
                let fault = kind.fault();
                let body = serde_json::to_vec(&fault)
                    .map_err(|error| Failure::failed("fault-malformed", error))?;
                block_on(target.send(http::json_call("POST", "/fault", body)))??;
                target.print(console, Some(fault));
            }
            Self::Clear(Clear { target }) => {
                let call = Call { method: "DELETE".to_owned(), ..Call::get("/fault", "?") };
                block_on(target.send(call))??;
                target.print(console, None);
            }
        }
        Ok(Exit::Done)
    }
}

impl FaultKind {
    fn fault(&self) -> Fault {
        match self.delay {
            Some(ms) => Fault::Delay { ms },
            None if self.mute => Fault::Mute,
            None if self.equivocate => Fault::Equivocate,
            None if self.replay => Fault::Replay,
            None => Fault::CorruptResponses,
        }
    }
}

impl Target {
    async fn send(&self, call: Call) -> Result<(), Failure> {
        let endpoint = self.operations().await?;
        let response = http::request(&self.cacert.authorities(), &endpoint, call).await?;
        match response.status {
            200..=299 => Ok(()),
            _ => Err(http::unexpected(&endpoint, &response)),
        }
    }

    /// Returns the target replica's operations listener, which the listener at `--url` knows.
    async fn operations(&self) -> Result<Endpoint, Failure> {
        let contacted = parse_url(&self.url)?.endpoint;
        let status = status::fetch(&self.cacert.authorities(), &contacted).await?;
        if self.replica == status.replica {
            let own = status.operations.as_deref().map(parse_url).transpose()?;
            return Ok(own.map_or(contacted, |url| url.endpoint));
        }
        let peer = status.peers.iter().find(|peer| peer.id == self.replica).ok_or_else(|| {
            let message =
                format!("there is no r{} among {} replicas", self.replica, status.replicas);
            Failure::usage("replica-unknown", message)
        })?;
        let url = peer.operations.as_deref().ok_or_else(|| {
            let message =
                format!("{contacted} does not know the operations listener of r{}", peer.id);
            Failure::failed("operations-unknown", message).hint(
                "only development clusters allow faults; pass that replica's listener with --url",
            )
        })?;
        Ok(parse_url(url)?.endpoint)
    }

    fn print(&self, console: &Console, fault: Option<Fault>) {
        let text = match fault {
            Some(fault) => format!("r{} is faulty now: {}", self.replica, describe(fault)),
            None => format!("r{} is correct again", self.replica),
        };
        console.result(&serde_json::json!({ "replica": self.replica, "fault": fault }), text);
    }
}

/// Describes a faulty replica's behaviour.
fn describe(fault: Fault) -> String {
    match fault {
        Fault::CorruptResponses => "it corrupts what it signs and serves".to_owned(),
        Fault::Mute => "it sends nothing to other replicas".to_owned(),
        Fault::Delay { ms } => format!("it sends everything {ms} ms late"),
        Fault::Equivocate => "it sends conflicting messages to different replicas".to_owned(),
        Fault::Replay => "it answers with old but valid responses".to_owned(),
    }
}
