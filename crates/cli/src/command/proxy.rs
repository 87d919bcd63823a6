//! `quorate proxy`: forwards the requests of unmodified clients, and verifies the responses.
//!
//! `quorate_gateway::relay` serves the clients.

mod address;
mod health;
mod promises;
mod public_url;
mod reads;
mod signing;
mod upstream;

use crate::{
    Console, Exit, Failure,
    arguments::parse_url,
    http::TIMEOUT_PER_MEBIBYTE,
    log::LogArgument,
    runtime::{end_signal, multi_threaded},
    tolerance::ToleranceArguments,
    trust,
    wait::Wait,
};
use address::ListenAddress;
use health::GatewayHealth;
use public_url::ServiceUrl;
use quorate_client::{Authorities, Client, Endpoint, Options, Pins};
use quorate_gateway::{GatewayConfig, Limits, Relay};
use quorate_proof::{ChainRules, Policy};
use serde_json::json;
use signing::SigningArguments;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use upstream::VerifyingUpstream;

const POLICY_HELP: &str =
    "The policy to trust [default: $QUORATE_POLICY, or the policy pinned for one of the gateways]";

/// A gateway waits for as long while the instances work.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate proxy --policy policy.txt https://a.example https://b.example\n  \
    quorate proxy --policy policy.txt --listen 127.0.0.1:9000 http://127.0.0.1:740{0,1,2,3}\n  \
    quorate proxy --policy policy.txt --wait final http://127.0.0.1:740{4,5}\n  \
    quorate proxy --policy policy.txt --listen unix:notes.sock --sign acme.key \\\n    \
    --user-header X-User https://a.example https://b.example\n  \
    curl http://127.0.0.1:8400/kv/greeting\n\n\
    Clients need no change except to use the proxy's URL instead of the service's. They\n\
    receive only verified responses, and only the parts that the proof covers. Gateways are\n\
    tried in the given order. A gateway that is down, slow, busy or Byzantine is skipped, and\n\
    tried again later. At SIGTERM, the proxy finishes the requests in progress.\n\
    In front of sequencers, a response is only a promise if it has `Quorate-Verdict: soft`.\n\
    docs/reference/http.md describes how each part of a request is handled.")]
#[command(mut_arg("policy", |it| it.help(POLICY_HELP)))]
pub(crate) struct Proxy {
    #[command(flatten)]
    policy: trust::PolicyArgument,
    /// The address on which the proxy listens, or unix:PATH for a socket that only this user and
    /// its group may use
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8400")]
    listen: ListenAddress,
    /// Allow a non-loopback address, or any port with --sign. The proxy has no TLS, so anyone on
    /// the network path can alter the verified responses
    #[arg(long)]
    insecure_http: bool,
    /// Another value of `Host` (`host:port`) with which clients may reach the proxy
    #[arg(long, value_name = "AUTHORITY")]
    alias: Vec<String>,
    /// A web origin whose pages may call the proxy, with the cookies that their browser has for
    /// its host; `*` allows all others, without cookies
    #[arg(long, value_name = "ORIGIN")]
    origin: Vec<String>,
    /// Reject a response whose agreed time is more than this many seconds ago
    #[arg(long, value_name = "SECONDS")]
    max_age: Option<u64>,
    /// The receipt to wait for, if a sequencer answers
    #[arg(long, value_enum, default_value_t)]
    wait: Wait,
    /// Ask for proofs with one BLS signature, if the policy has such keys. Python and JavaScript
    /// clients behind the proxy cannot verify those
    #[arg(long)]
    aggregate: bool,
    /// Ask for GET and HEAD without ordering, unless they bring an Idempotency-Key
    #[arg(long, value_enum, value_name = "KIND")]
    read: Option<reads::ReadMode>,
    #[command(flatten)]
    tolerance: ToleranceArguments,
    #[command(flatten)]
    signing: SigningArguments,
    /// Give up after this many seconds, including retries [default: 25, plus 4 per MiB sent, plus
    /// up to 120 while the service's program restarts]
    #[arg(long, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    max_time: Option<u64>,
    /// Try the next gateway after this many seconds without a response, plus 2 per MiB sent
    #[arg(long, value_name = "SECONDS", default_value_t = 6)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    attempt_time: u64,
    /// The maximum number of requests in progress; twice as many connections may be open
    #[arg(long, value_name = "N", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=65_536))]
    concurrency: u32,
    /// The maximum size of a request body, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 32 << 20)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=64 << 20))]
    body_max: u32,
    #[command(flatten)]
    log: LogArgument,
    /// The service's gateways or sequencers, in order of preference
    #[arg(value_name = "URL", required = true)]
    gateways: Vec<String>,
}

impl Proxy {
    /// Serves until SIGINT or SIGTERM.
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        self.check_listen()?;
        let endpoints = self.endpoints()?;
        let policy = Arc::new(self.find_policy(&endpoints)?);
        let authorities = self.policy.authorities();
        if endpoints.iter().any(Endpoint::is_by_tls) {
            authorities.check().map_err(|error| {
                Failure::failed(error.code(), &error).hint(trust::transport_hint(&error))
            })?;
        }
        let _log = self.log.start(console.is_json())?;
        multi_threaded()?.block_on(self.serve(endpoints, policy, authorities, console))?;
        Ok(Exit::Done)
    }

    async fn serve(
        &self,
        endpoints: Vec<Endpoint>,
        policy: Arc<Policy>,
        authorities: Authorities,
        console: &Console,
    ) -> Result<(), Failure> {
        let (signer, sign_on) = self.signing.read(&self.origin)?.unzip();
        let (listener, address) = self.listen.bind().await?;
        let stop = end_signal()?;
        let url = ServiceUrl::new(&policy.origin().name, endpoints.clone(), authorities.clone());
        let deadline = self.max_time.map_or(Options::default().deadline, Duration::from_secs);
        let options = Options {
            attempt: Duration::from_secs(self.attempt_time).min(deadline),
            deadline,
            authorities,
            ..Options::default()
        };
        let health = Arc::new(GatewayHealth::new(endpoints.clone(), options.attempt));
        let file = self.policy.given();
        let client = crate::policies::client(&policy, file.as_deref(), &endpoints, options)?
            .waiting_for_restarts(&endpoints, crate::http::restart_wait(self.max_time))
            .allowing_per_mebibyte(TIMEOUT_PER_MEBIBYTE)
            .tolerating(self.tolerance.tolerance());
        // Without `--max-time`, allow enough time for two attempts with a large body.
        let per_mebibyte =
            if self.max_time.is_none() { TIMEOUT_PER_MEBIBYTE * 2 } else { Duration::ZERO };
        let upstream = VerifyingUpstream::new(
            client.clone(),
            per_mebibyte,
            health,
            url,
            upstream::UpstreamOptions {
                follow_up_time: self.max_time.map_or(BROWSER_TIMEOUT, |_given| Duration::ZERO),
                max_age_s: self.max_age,
                wait: self.wait,
                read: self.read,
                prefers_aggregate: self.aggregate,
                signer,
            },
        );
        let config = self.config(&address, &policy);
        let relay = match sign_on {
            Some(sign_on) => Relay::behind(sign_on, &config, upstream.clone()),
            None => Relay::new(&config, upstream.clone()),
        };
        let relay = relay.map_err(|error| Failure::usage("proxy-setting", error))?;
        upstream.set_counters(relay.counters());
        print_ready(console, &address, &endpoints, &policy);
        tokio::select! {
            () = relay.serve(listener, stop) => {}
            () = keep_pins(&client, &endpoints, console), if self.policy.given().is_none() => {}
        }
        Ok(())
    }

    fn config(&self, address: &ListenAddress, policy: &Policy) -> GatewayConfig {
        let name = policy.origin().name.clone();
        let concurrency = usize::try_from(self.concurrency).unwrap_or(usize::MAX);
        let body_bytes_max = usize::try_from(self.body_max).unwrap_or(usize::MAX);
        let limits = Limits {
            body_bytes_max,
            // Stay below a gateway's limits, to leave room for the headers that the proxy adds.
            // The cookies and tokens of a sign-on do not reach it.
            head_bytes_max: if self.signing.is_given() { 60_000 } else { 15 << 10 },
            header_lines_max: 96,
            connections_max: concurrency.saturating_mul(2),
            in_flight_max: concurrency,
            // All clients of a local proxy share one address.
            in_flight_per_client_max: concurrency,
            in_flight_body_bytes_max: (128 << 20).max(body_bytes_max),
            ..Limits::default()
        };
        let aliases = match address {
            ListenAddress::Tcp(address) => aliases(*address, &name, &self.alias),
            ListenAddress::Unix(_path) => Vec::new(),
        };
        GatewayConfig {
            aliases,
            accepts_any_host: matches!(address, ListenAddress::Unix(_)),
            cors_origins: self.origin.clone(),
            chain: ChainRules::of_policy(policy.text()).unwrap_or_default(),
            limits,
            ..GatewayConfig::new(name)
        }
    }

    fn check_listen(&self) -> Result<(), Failure> {
        let ListenAddress::Tcp(address) = self.listen else { return Ok(()) };
        if self.signing.is_given() && !self.insecure_http {
            let message =
                format!("whoever can connect to {address} could act as any of your people");
            return Err(Failure::usage("insecure-http", message).hint(
                "use --listen unix:PATH, or pass --insecure-http if only your sign-on proxy can",
            ));
        }
        if address.ip().is_loopback() || self.insecure_http {
            return Ok(());
        }
        let message = format!("{address} is not a loopback address, and the proxy has no TLS");
        Err(Failure::usage("insecure-http", message)
            .hint("listen on 127.0.0.1, or pass --insecure-http if the network is trusted"))
    }

    fn endpoints(&self) -> Result<Vec<Endpoint>, Failure> {
        let mut endpoints = Vec::with_capacity(self.gateways.len());
        for text in &self.gateways {
            let url = parse_url(text)?;
            if url.path != "/" || url.query != "?" {
                let message = format!("`{text}` must not have a path or a query");
                return Err(Failure::usage("proxy-url", message)
                    .hint("the proxy forwards each client's path and query unchanged"));
            }
            if !endpoints.contains(&url.endpoint) {
                endpoints.push(url.endpoint);
            }
        }
        Ok(endpoints)
    }

    /// Returns the given policy, or else a pinned one. Never trusts one that a gateway serves.
    fn find_policy(&self, endpoints: &[Endpoint]) -> Result<Policy, Failure> {
        if let Some(path) = self.policy.given() {
            return trust::read_policy(&path);
        }
        let pins = Pins::of_user().map_err(trust::pin_failure)?;
        for endpoint in endpoints {
            if let Some(policy) = pins.find(endpoint).map_err(trust::pin_failure)? {
                return Ok(policy);
            }
        }
        Err(Failure::usage("policy-needed", "no policy was given or pinned")
            .hint("pass one with --policy or $QUORATE_POLICY"))
    }
}

/// Returns the values of `Host` that the proxy accepts: its local addresses, the service's name
/// with the proxy's port, and `extra`. The bare service name is always accepted.
fn aliases(address: SocketAddr, name: &str, extra: &[String]) -> Vec<String> {
    let port = address.port();
    let mut hosts = vec![address.to_string(), format!("{name}:{port}")];
    for local in ["127.0.0.1", "[::1]", "localhost"] {
        hosts.push(format!("{local}:{port}"));
        if port == 80 {
            hosts.push(local.to_owned());
        }
    }
    hosts.extend(extra.iter().cloned());
    hosts
}

fn print_ready(console: &Console, address: &ListenAddress, gateways: &[Endpoint], policy: &Policy) {
    let url = address.to_string();
    let base = if let ListenAddress::Tcp(_address) = address { &url } else { "" };
    let metrics = format!("{base}/.well-known/quorate/proxy/metrics");
    let gateways: Vec<_> = gateways.iter().map(ToString::to_string).collect();
    if console.is_json() {
        console.json(&json!({
            "event": "ready",
            "url": url,
            "metrics": metrics,
            "gateways": gateways,
            "origin": policy.origin_text(),
            "development": policy.is_development(),
        }));
        return;
    }
    let keys = if policy.is_development() { " (development keys)" } else { "" };
    console.line(format_args!(
        "ready: {url} for {}{keys}\ngateways   {}\nmetrics    {metrics}\n\
         stop       Ctrl-C",
        policy.origin().name,
        gateways.join(" "),
    ));
}

/// Moves the pins forward whenever the members have changed. It never returns.
async fn keep_pins(client: &Client, gateways: &[Endpoint], console: &Console) {
    let mut known = None;
    loop {
        if let Some(chain) = client.policies().filter(|it| known.as_ref() != Some(it)) {
            known = Some(chain.clone());
            crate::policies::advance_pins(&chain, gateways, console);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_answers_to_the_names_that_lead_to_it() {
        let of = |text: &str| aliases(text.parse().unwrap(), "shop.example", &[]);
        for host in ["127.0.0.1:8400", "localhost:8400", "[::1]:8400", "shop.example:8400"] {
            assert!(of("127.0.0.1:8400").iter().any(|alias| alias == host), "{host}");
        }
        assert!(of("[::1]:80").iter().any(|alias| alias == "localhost"));
        let extra = aliases("0.0.0.0:1".parse().unwrap(), "n", &["proxy.example".to_owned()]);
        assert!(extra.iter().any(|alias| alias == "proxy.example"));
    }
}
