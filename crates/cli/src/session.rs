//! The parts of the session tier that `session`, `gate` and `dev --session` share.

pub(crate) mod instance;
pub(crate) mod workers;

use crate::{Console, Failure};
use quorate_client::{Authorities, Endpoint};
use quorate_session::{
    Incident, RefusedRetries, Tls,
    auth::{ClientKey, InstanceKey, KeysError, PublicKey},
    client_side::{ClientSideError, ClientSideOptions},
    gate::{Database, GateError, Relay},
    metrics,
};
use serde_json::json;
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    net::TcpListener,
    sync::broadcast::{Receiver, error::RecvError},
};

/// The largest body of a request or a response, in bytes.
pub(crate) const BODY_BYTES_MAX: usize = 16 << 20;

/// The host and ports that are tried for a program's database address. The sandbox blocks the
/// ephemeral ports.
pub(crate) const DATABASE_HOST: [u8; 4] = [127, 0, 0, 2];
pub(crate) const DATABASE_PORTS: std::ops::Range<u16> = 6500..7000;

/// How often the files of a certificate are checked for a renewal.
const CERTIFICATE_PERIOD: Duration = Duration::from_secs(2);

/// The TLS certificate of a listener.
#[derive(clap::Args)]
#[group(id = "session-certificate")]
pub(crate) struct TlsArguments {
    /// Accept only TLS connections, with this certificate (PEM). A renewal needs no restart
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
}

impl TlsArguments {
    /// Reads the files, and watches them on the current runtime.
    pub(crate) fn load(&self) -> Result<Option<Tls>, Failure> {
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

/// How many requests a client side handles at once, and for how long.
#[derive(clap::Args)]
#[group(id = "session-limits")]
pub(crate) struct SessionLimits {
    /// How many requests may be in progress at once. It must not exceed the smallest connection
    /// pool of any instance, or requests could deadlock [default: 4]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub(crate) at_once: Option<u16>,
    /// How many seconds the instances have to answer a request. Give the client side and the
    /// sidecars the same value [default: 30]
    #[arg(long, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) max_time: Option<u64>,
    /// For a program in any language: each instance runs this many traced processes, each with one
    /// request at a time. The client side and all instances need the same number
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    #[arg(conflicts_with = "at_once")]
    pub(crate) workers: Option<u16>,
}

impl SessionLimits {
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_secs(self.max_time.unwrap_or(30))
    }

    /// Returns the options of a client side that listens on `listen` and calls `replicas`.
    pub(crate) fn options(&self, listen: SocketAddr, replicas: Vec<Endpoint>) -> ClientSideOptions {
        ClientSideOptions {
            listen,
            replicas,
            concurrency: usize::from(self.at_once.unwrap_or(4)),
            workers: self.workers.unwrap_or(0).into(),
            timeout: self.timeout(),
            body_bytes_max: BODY_BYTES_MAX,
            keys: Vec::new(),
            save: None,
            votes: true,
            tls: None,
            authorities: Authorities::of_system(),
        }
    }
}

/// What all relays of one instance have in common.
pub(crate) struct RelayPlan<'a> {
    /// The URL that the gate printed.
    pub(crate) gate: &'a str,
    pub(crate) key: Option<&'a InstanceKey>,
    pub(crate) refused_retries: RefusedRetries,
}

/// Opens a relay to the gate, at `listen` or at a free address that programs reach.
pub(crate) async fn open_relay(
    RelayPlan { gate: url, key, refused_retries }: &RelayPlan<'_>,
    listen: Option<SocketAddr>,
) -> Result<(String, Relay), Failure> {
    let invalid = |reason: String| {
        Failure::usage("session-database", reason).hint("postgres://r0:PASSWORD@HOST:PORT/NAME")
    };
    let gate = Database::parse(url).map_err(|error| invalid(error.to_string()))?;
    if gate.login().1.is_empty() {
        return Err(invalid("the URL has no password".to_owned()));
    }
    let free = DATABASE_PORTS.map(|port| SocketAddr::from((DATABASE_HOST, port)));
    for listen in listen.map_or_else(|| free.collect(), |it| vec![it]) {
        let opened = Relay::open(listen, gate.clone(), key.cloned()).await;
        match opened.and_then(|relay| Ok((relay.url()?, relay.noting(refused_retries.clone())))) {
            Ok(opened) => return Ok(opened),
            Err(error) if error.kind() == std::io::ErrorKind::Other => {
                return Err(invalid(error.to_string()));
            }
            Err(_) => {}
        }
    }
    let failure = Failure::failed("session-listen", "the relay to the gate has no free address");
    Err(failure.hint("choose another --database-listen"))
}

/// Serves metrics, if an address is given.
pub(crate) async fn serve_metrics(
    address: Option<SocketAddr>,
    text: impl Fn() -> String + Send + Sync + 'static,
) -> Result<(), Failure> {
    if let Some(address) = address {
        let listener = TcpListener::bind(address).await.map_err(|error| {
            Failure::failed("session-listen", format!("{address}: {error}"))
                .hint("choose another --metrics")
        })?;
        tokio::spawn(metrics::serve(listener, text));
    }
    Ok(())
}

/// Explains why a client side did not start.
pub(crate) fn client_side_failure(error: &ClientSideError) -> Failure {
    match error {
        ClientSideError::Replicas(_) => {
            Failure::usage(error.code(), error).hint("pass one --replica for each instance")
        }
        ClientSideError::Keys { .. } => Failure::usage(error.code(), error),
        ClientSideError::Listen { .. } => {
            Failure::failed(error.code(), error).hint("choose another --listen")
        }
    }
}

/// Explains why a gate did not start.
pub(crate) fn gate_failure(error: &GateError) -> Failure {
    let failure = match error {
        GateError::Replicas(_) | GateError::Keys(_) => Failure::usage(error.code(), error),
        _ => Failure::failed(error.code(), error),
    };
    match error {
        GateError::Database { .. } => {
            failure.hint("is the database running, and may this user log in?")
        }
        GateError::Listen { .. } => failure.hint("choose another --listen"),
        _ => failure,
    }
}

/// Explains why keys could not be read or written.
pub(crate) fn keys_failure(error: &KeysError) -> Failure {
    Failure::usage(error.code(), error).hint("`quorate session --make-keys DIR` creates keys")
}

/// Reads the client side's keys.
pub(crate) fn read_client_keys(path: &Path) -> Result<Vec<ClientKey>, Failure> {
    ClientKey::read(path).map_err(|error| keys_failure(&error))
}

/// Reads the instances' public keys.
pub(crate) fn read_public_keys(path: &Path) -> Result<Vec<PublicKey>, Failure> {
    PublicKey::read(path).map_err(|error| keys_failure(&error))
}

/// Parses a database's URL.
pub(crate) fn parse_database(url: &str) -> Result<Database, Failure> {
    Database::parse(url).map_err(|error| {
        Failure::usage("gate-upstream", error).hint("postgres://USER:PASSWORD@HOST:PORT/NAME")
    })
}

/// Prints incidents as they happen, and never returns. If they come faster than they are printed,
/// it skips the oldest and says how many.
pub(crate) async fn print_incidents(console: &Console, mut incidents: Receiver<Incident>) -> ! {
    loop {
        match incidents.recv().await {
            Ok(incident) => print_incident(console, &incident),
            Err(RecvError::Lagged(count)) => tracing::warn!(count, "incidents were not printed"),
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
}

/// Reports an instance that differed from the others, or a vote without agreement.
fn print_incident(console: &Console, incident: &Incident) {
    let Incident { replica, request, about, reason } = incident;
    if console.is_json() {
        let event = if replica.is_some() { "deviation" } else { "no-agreement" };
        console.json(&json!({
            "event": event, "id": replica, "request": request, "about": about, "reason": reason,
        }));
        return;
    }
    let summary =
        replica.map_or("no f+1 instances agree".to_owned(), |id| format!("r{id} differs"));
    console.line(format_args!("{summary}: {reason}\n  in {about}\n  request {request}"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::tests::json_lines;
    use std::task::{Context, Waker};

    #[test]
    fn incidents_are_still_printed_after_some_were_skipped() {
        let (sender, incidents) = tokio::sync::broadcast::channel(2);
        for id in 0..5 {
            let [request, about, reason] = Default::default();
            sender.send(Incident { replica: Some(id), request, about, reason }).unwrap();
        }
        let lines = json_lines(|console| {
            let printing = std::pin::pin!(print_incidents(console, incidents));
            assert!(printing.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        });
        assert_eq!(lines.iter().map(|line| &line["id"]).collect::<Vec<_>>(), [3, 4]);
    }
}
