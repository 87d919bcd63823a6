//! `quorate session`: the client side of the session tier.
//!
//! | file | holds |
//! |---|---|
//! | this | arguments, and the client side itself |
//! | [`instance`] | a middle tier's program: started, and kept running |
//! | [`sealed`] | keys, a middle tier's door, exchanges that were saved |

mod instance;
mod sealed;

pub(super) use instance::{Closed, Ended, Event, Instance, say};
pub(super) use sealed::{client_keys, public_keys};

use super::{curl::parse_url, end_signal};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    log::LogArgument,
    trust::CacertArgument,
};
use quorate_client::{Authorities, Endpoint};
use quorate_session::{
    Incident, Tls,
    front::{Front, FrontError, Options},
    metrics,
};
use serde_json::json;
use std::{net::SocketAddr, path::PathBuf, time::Duration};
use tokio::net::TcpListener;

/// The longest content of a request and of a reply, in bytes.
pub(super) const BODY_BYTES_MAX: usize = 16 << 20;

/// Arguments.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate session --replica http://127.0.0.1:9000 --replica http://127.0.0.1:9001 \\\n    \
    --replica http://127.0.0.1:9002 --listen 127.0.0.1:8400\n  \
    curl http://127.0.0.1:8400/items\n\n\
    Clients use its URL in place of the service's, and get what f+1 middle tiers answered alike.\n\
    The middle tiers have their database behind `quorate gate`. On several hosts, seal what goes\n\
    between them:\n\n  \
    quorate session --make-keys keys\n  \
    quorate session --run 'flask --app shop run --port {port}' --key r0 \\\n    \
    --database postgres://r0:..@10.0.0.5:6432/shop --listen 10.0.0.10:9100\n  \
    quorate session --replica http://10.0.0.10:9100 .. --keys keys/client.keys --save saved\n  \
    quorate session --check saved/NAME.json --keys keys/client.keys")]
pub(crate) struct Session {
    /// A middle tier; as often as there are some, in the order of their numbers at the gate
    #[arg(long, value_name = "URL")]
    #[arg(required_unless_present_any = ["make_keys", "door", "run", "check"])]
    replica: Vec<String>,
    /// Where clients connect
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8400")]
    listen: SocketAddr,
    #[command(flatten)]
    limits: Limits,
    /// Tell Prometheus figures at this address
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// The keys of the middle tiers, each of which has a --door
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// Save each exchange in this folder, signed by f+1 middle tiers
    #[arg(long, value_name = "DIR", requires = "keys")]
    save: Option<PathBuf>,
    #[command(flatten)]
    certificate: Certificate,
    #[command(flatten)]
    cacert: CacertArgument,
    /// Give the first reply, for measuring what the vote costs
    #[arg(long, hide = true)]
    without_votes: bool,
    #[command(flatten)]
    sealed: sealed::Arguments,
    #[command(flatten)]
    log: LogArgument,
}

/// How often the files of a certificate are checked for a renewal.
const CERTIFICATE_PERIOD: Duration = Duration::from_secs(2);

/// The certificate of a listener.
#[derive(clap::Args)]
#[group(id = "session-certificate")]
pub(super) struct Certificate {
    /// Take only connections with TLS, and show this certificate (PEM); a renewal needs no restart
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
}

impl Certificate {
    /// Reads the files, and watches them on the current runtime.
    pub(super) fn load(&self) -> Result<Option<Tls>, Failure> {
        let Some((certificate, key)) = self.tls_cert.clone().zip(self.tls_key.clone()) else {
            return Ok(None);
        };
        let loaded = quorate_gateway::Tls::load(quorate_gateway::TlsFiles { certificate, key });
        let loaded = loaded.map_err(|error| Failure::usage(error.code(), error))?;
        let tls = Tls::new(loaded.server_config());
        tokio::spawn(loaded.watch(CERTIFICATE_PERIOD));
        Ok(Some(tls))
    }
}

/// What a client side does at the same time, and for how long.
#[derive(clap::Args)]
#[group(id = "session-limits")]
pub(super) struct Limits {
    /// How many requests are in progress at once: no more than the smallest connection pool of a
    /// middle tier, or requests could wait for each other
    #[arg(long, value_name = "N", default_value_t = 4)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=10_000))]
    at_once: u16,
    /// How many seconds middle tiers have for a request
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    max_time: u64,
}

impl Limits {
    /// A client side that listens here and asks these.
    pub(super) fn options(&self, listen: SocketAddr, replicas: Vec<Endpoint>) -> Options {
        Options {
            listen,
            replicas,
            at_once: usize::from(self.at_once),
            timeout: Duration::from_secs(self.max_time),
            body_bytes_max: BODY_BYTES_MAX,
            keys: Vec::new(),
            save: None,
            votes: true,
            tls: None,
            authorities: Authorities::of_system(),
        }
    }
}

/// Has figures told where an address is given.
pub(super) async fn serve_metrics(
    at: Option<SocketAddr>,
    text: impl Fn() -> String + Send + Sync + 'static,
) -> Result<(), Failure> {
    if let Some(at) = at {
        let listener = TcpListener::bind(at).await.map_err(|error| {
            Failure::failed("session-listen", format!("{at}: {error}"))
                .hint("name another --metrics")
        })?;
        tokio::spawn(metrics::serve(listener, text));
    }
    Ok(())
}

/// A client side that does not open, as a command says it.
pub(super) fn failure(error: &FrontError) -> Failure {
    match error {
        FrontError::Replicas(_) => Failure::usage(error.code(), error)
            .hint("name each middle tier by a --replica of its own"),
        FrontError::Keys { .. } => Failure::usage(error.code(), error),
        FrontError::Listen { .. } => {
            Failure::failed(error.code(), error).hint("name another --listen")
        }
    }
}

/// Tells what a replica did otherwise.
pub(super) fn say_incident(console: &Console, incident: &Incident) {
    let Incident { replica, request, about, reason } = incident;
    if console.is_json() {
        let event = if replica.is_some() { "deviation" } else { "no-agreement" };
        console.json(&json!({
            "event": event, "id": replica, "request": request, "about": about, "reason": reason,
        }));
        return;
    }
    let who = replica.map_or("no f+1 agree".to_owned(), |id| format!("r{id} differs"));
    console.line(format_args!("{who}: {reason}\n  in {about}\n  request {request}"));
}

impl Session {
    /// Serves until it is told to stop.
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        if self.sealed.is_asked() {
            let _log = self.log.start(console.is_json())?;
            return self.sealed.run(
                (self.listen, &self.certificate),
                self.keys.as_deref(),
                console,
            );
        }
        let endpoints = self.replica.iter().map(|url| {
            let url = parse_url(url)?;
            if url.path != "/" {
                let message = format!("{} names more than a host and a port", url.path);
                return Err(Failure::usage("session-replica", message));
            }
            Ok(url.endpoint)
        });
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        let _log = self.log.start(console.is_json())?;
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::failed("runtime", error))?;
        runtime.block_on(async {
            let stop = end_signal()?;
            let n = endpoints.len();
            let mut options = self.limits.options(self.listen, endpoints);
            if let Some(path) = &self.keys {
                options.keys = client_keys(path)?;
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
            let front = Front::open(options).await.map_err(|error| failure(&error))?;
            if console.is_json() {
                console.json(&json!({ "event": "ready", "listen": front.address() }));
            } else {
                let address = front.address();
                console.line(format_args!("ready: {scheme}://{address} asks {n} middle tiers"));
            }
            let counters = front.counters();
            serve_metrics(self.metrics, move || counters.text()).await?;
            let mut incidents = front.incidents();
            let mut stop = std::pin::pin!(stop);
            let mut serving = std::pin::pin!(front.run());
            loop {
                tokio::select! {
                    () = &mut serving => return Ok(Exit::Done),
                    () = &mut stop => return Ok(Exit::Done),
                    Ok(incident) = incidents.recv() => say_incident(console, &incident),
                }
            }
        })
    }
}
