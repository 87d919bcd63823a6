//! `quorate fault`: injects faults into a development cluster.

use crate::{
    Console, Exit, Failure,
    arguments::{parse_replica, parse_url},
    http,
    runtime::block_on,
    sites, status,
};
use quorate_client::{Call, Endpoint};
use quorate_gateway::{Fault, Status};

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
    quorate fault set --site a --cut\n  \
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
    #[arg(value_parser = parse_replica, required_unless_present = "site")]
    replica: Option<u16>,
    /// All replicas of this site
    #[arg(long, value_name = "NAME", conflicts_with = "replica")]
    site: Option<String>,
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
    /// Close the links to all other sites
    #[arg(long)]
    cut: bool,
    /// Send nothing to other sites, but keep the links up
    #[arg(long)]
    drop_wan: bool,
}

impl FaultCommand {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::Set(Set { target, kind }) => {
                let fault = kind.fault();
                let body = serde_json::to_vec(&fault)
                    .map_err(|error| Failure::failed("fault-malformed", error))?;
                block_on(target.apply(
                    http::json_call("POST", "/fault", body),
                    Some(fault),
                    console,
                ))??;
            }
            Self::Clear(Clear { target }) => {
                let call = Call { method: "DELETE".to_owned(), ..Call::get("/fault", "?") };
                block_on(target.apply(call, None, console))??;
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
            None if self.cut => Fault::Cut,
            None if self.drop_wan => Fault::DropWan,
            None => Fault::CorruptResponses,
        }
    }
}

impl Target {
    /// Sends the call to each replica, even if one fails.
    async fn apply(
        &self,
        call: Call,
        fault: Option<Fault>,
        console: &Console,
    ) -> Result<(), Failure> {
        let contacted = parse_url(&self.url)?.endpoint;
        let status = status::fetch(&self.cacert.authorities(), &contacted).await?;
        let mut result = Ok(());
        for replica in self.replicas(&status)? {
            let sent = self.send(&operations(replica, &contacted, &status)?, call.clone()).await;
            result = result.and(sent.map(|()| print(console, replica, fault)));
        }
        result
    }

    fn replicas(&self, status: &Status) -> Result<Vec<u16>, Failure> {
        let Some(name) = &self.site else { return Ok(Vec::from_iter(self.replica)) };
        let known: Vec<_> = status.sites.iter().map(|it| it.name.as_str()).collect();
        let site = status.sites.iter().find(|it| it.name.eq_ignore_ascii_case(name));
        site.map(|it| it.replicas.clone()).ok_or_else(|| sites::unknown(name, &known))
    }

    async fn send(&self, endpoint: &Endpoint, call: Call) -> Result<(), Failure> {
        let response = http::request(&self.cacert.authorities(), endpoint, call).await?;
        match response.status {
            200..=299 => Ok(()),
            _ => Err(http::unexpected(endpoint, &response)),
        }
    }
}

/// Returns a replica's operations listener, which the contacted one knows.
fn operations(replica: u16, contacted: &Endpoint, status: &Status) -> Result<Endpoint, Failure> {
    if replica == status.replica {
        let own = status.operations.as_deref().map(parse_url).transpose()?;
        return Ok(own.map_or(contacted.clone(), |url| url.endpoint));
    }
    let peer = status.peers.iter().find(|peer| peer.id == replica).ok_or_else(|| {
        let message = format!("there is no r{replica} among {} replicas", status.replicas);
        Failure::usage("replica-unknown", message)
    })?;
    let url = peer.operations.as_deref().ok_or_else(|| {
        let message = format!("{contacted} does not know the operations listener of r{replica}");
        Failure::failed("operations-unknown", message)
            .hint("only development clusters allow faults; pass that replica's listener with --url")
    })?;
    Ok(parse_url(url)?.endpoint)
}

fn print(console: &Console, replica: u16, fault: Option<Fault>) {
    let text = match fault {
        Some(fault) => format!("r{replica} is faulty now: {}", describe(fault)),
        None => format!("r{replica} is correct again"),
    };
    console.result(&serde_json::json!({ "replica": replica, "fault": fault }), text);
}

/// Describes a faulty replica's behaviour.
fn describe(fault: Fault) -> String {
    match fault {
        Fault::CorruptResponses => "it corrupts what it signs and serves".to_owned(),
        Fault::Mute => "it sends nothing to other replicas".to_owned(),
        Fault::Delay { ms } => format!("it sends everything {ms} ms late"),
        Fault::Equivocate => "it sends conflicting messages to different replicas".to_owned(),
        Fault::Replay => "it answers with old but valid responses".to_owned(),
        Fault::Cut => "it has no links to other sites".to_owned(),
        Fault::DropWan => "it sends nothing to other sites".to_owned(),
    }
}
