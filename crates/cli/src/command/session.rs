//! `quorate session`: the client side of the session tier.

mod sealed;
mod sidecar;

use crate::{
    Console, Exit, Failure,
    arguments::parse_url,
    log::LogArgument,
    runtime::{end_signal, multi_threaded},
    session::{
        SessionLimits, TlsArguments, client_side_failure, print_incidents, read_client_keys,
        serve_metrics,
    },
    trust::CacertArgument,
};
use quorate_client::Endpoint;
use quorate_session::client_side::ClientSide;
use serde_json::json;
use std::{net::SocketAddr, path::PathBuf};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate session --replica http://127.0.0.1:9000 --replica http://127.0.0.1:9001 \\\n    \
    --replica http://127.0.0.1:9002 --listen 127.0.0.1:8400\n  \
    curl http://127.0.0.1:8400/items\n\n\
    Clients use this URL instead of the service's, and get the response that f+1 instances gave.\n\
    The instances reach their database through `quorate gate`. On several hosts, seal the traffic\n\
    between them:\n\n  \
    quorate session --make-keys keys\n  \
    quorate session --run 'flask --app shop run --port {port}' --key r0 \\\n    \
    --database postgres://r0:..@10.0.0.5:6432/shop --listen 10.0.0.10:9100\n  \
    quorate session --replica http://10.0.0.10:9100 .. --keys keys/client.keys --save saved\n  \
    quorate session --check saved/NAME.json --keys keys/client.keys")]
pub(crate) struct Session {
    /// An instance's URL. Repeat the option for each instance, in the order of their numbers at the
    /// gate
    #[arg(long, value_name = "URL")]
    #[arg(required_unless_present_any = ["make_keys", "sidecar", "run", "check"])]
    replica: Vec<String>,
    /// The address that clients connect to
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8400")]
    listen: SocketAddr,
    #[command(flatten)]
    limits: SessionLimits,
    /// Serve Prometheus metrics at this address
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// The client side's keys (client.keys). Each instance then needs a sidecar (--door or --run)
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// Save each exchange in this folder, signed by f+1 instances
    #[arg(long, value_name = "DIR", requires = "keys")]
    save: Option<PathBuf>,
    #[command(flatten)]
    certificate: TlsArguments,
    #[command(flatten)]
    cacert: CacertArgument,
    /// Return the first response, to measure the cost of voting
    #[arg(long, hide = true)]
    without_votes: bool,
    #[command(flatten)]
    sealed: sealed::SealedArguments,
    #[command(flatten)]
    log: LogArgument,
}

impl Session {
    /// Serves until a signal stops it.
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        if self.sealed.is_enabled() {
            let _log = self.log.start(console.is_json())?;
            return self.sealed.run(
                self.listen,
                &self.certificate,
                self.keys.as_deref(),
                &self.limits,
                console,
            );
        }
        let endpoints = self.replica.iter().map(|url| {
            let url = parse_url(url)?;
            if url.path != "/" {
                let message =
                    format!("an instance's URL must have only a host and a port, not {}", url.path);
                return Err(Failure::usage("session-replica", message));
            }
            Ok(url.endpoint)
        });
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        let _log = self.log.start(console.is_json())?;
        multi_threaded()?.block_on(async {
            let stop = end_signal()?;
            let n = endpoints.len();
            let mut options = self.limits.options(self.listen, endpoints);
            if let Some(path) = &self.keys {
                options.keys = read_client_keys(path)?;
            }
            if let Some(folder) = &self.save {
                crate::files::prepare_folder(folder)?;
            }
            options.save.clone_from(&self.save);
            options.votes = !self.without_votes;
            (options.tls, options.authorities) =
                (self.certificate.load()?, self.cacert.authorities());
            if options.replicas.iter().any(Endpoint::is_by_tls) {
                options.authorities.check().map_err(|it| Failure::usage(it.code(), it))?;
            }
            let scheme = if options.tls.is_some() { "https" } else { "http" };
            let client_side =
                ClientSide::open(options).await.map_err(|error| client_side_failure(&error))?;
            let address = client_side.address();
            let text = format!("ready: {scheme}://{address} in front of {n} instances");
            console.result(&json!({ "event": "ready", "listen": address }), text);
            let counters = client_side.counters();
            serve_metrics(self.metrics, move || counters.text()).await?;
            let incidents = client_side.incidents();
            tokio::select! {
                () = client_side.run_until(Box::pin(stop)) => Ok(Exit::Done),
                never = print_incidents(console, incidents) => never,
            }
        })
    }
}
