//! `quorate bench`: generates load, and reports throughput and latency percentiles.

mod audit;
mod connection;
mod load;
mod saved;
mod tally;

use crate::{
    Console, Exit, Failure,
    arguments::{parse_duration, parse_endpoints},
    keys::{key_failure, signer_of},
    runtime::block_on,
    trust,
};
use audit::Audit;
use connection::{Connection, SOFT_RECEIPT, Schedule, SuccessRule};
use load::Load;
use quorate_client::{Client, Endpoint, Options};
use quorate_crypto::{Role, SecretKey};
use std::{
    path::PathBuf,
    rc::Rc,
    time::{Duration, Instant},
};
use tally::{Settings, Tally};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate bench --connections 100 --duration 10s\n  \
    quorate bench --target http://127.0.0.1:7400,http://127.0.0.1:7401 --payload 512 --verify\n  \
    quorate bench --rate 2000 --duration 30s --output json\n  \
    quorate bench --method GET --path /kv/greeting --connections 1\n  \
    quorate bench --unproven --target http://127.0.0.1:8080 --path /any/server\n  \
    quorate bench --soft --target http://127.0.0.1:7404,http://127.0.0.1:7405\n  \
    quorate bench --sign --save-requests requests --requests 50000\n\n\
    Without --rate, the loop is closed: each connection sends its next request when it gets a\n\
    response, and responses count by when they end. With --rate, requests are due at fixed\n\
    times, and latency counts from the due time, not from the time of sending. So a stalled\n\
    service cannot hide its stall (coordinated omission). Every request has its own\n\
    Idempotency-Key and number.\n\n\
    With --soft, a request that gets no response or a 503 goes to the next sequencer, with the\n\
    same key. The run fails unless every soft response becomes final as promised. Those that\n\
    the leader signed alone may become void, and are counted separately.\n\n\
    --save-requests sends nothing. It writes requests for another load generator, for each\n\
    target in turn: a line with the length in bytes, then the HTTP/1.1 message. A signed\n\
    request is valid for 300 s and is executed once; a repeat gets the first response.")]
pub(crate) struct Bench {
    /// The gateways, separated by commas; connections are spread across them
    #[arg(long, value_name = "URL,..", value_delimiter = ',')]
    #[arg(default_value = "http://127.0.0.1:7400")]
    target: Vec<String>,
    /// The number of connections; each sends one request at a time
    #[arg(long, short, value_name = "C", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=65_536))]
    connections: u32,
    /// How long to measure, such as 10s, 500ms, 2m
    #[arg(long, short, value_name = "D", default_value = "10s", value_parser = parse_duration)]
    duration: Duration,
    /// How long to warm up first; these requests are not counted
    #[arg(long, value_name = "D", default_value = "1s", value_parser = parse_duration)]
    warm_up: Duration,
    /// The size of each request body, in bytes
    #[arg(long, value_name = "B", default_value_t = 512)]
    payload: usize,
    /// The HTTP method
    #[arg(long, value_name = "M", default_value = "PUT")]
    method: String,
    // clap turns `{n}` into a line break, so the help text cannot contain it.
    /// The path; n in braces stands for a number that is different in each request
    #[arg(long, value_name = "T", default_value = "/kv/bench-{n}")]
    path: String,
    /// Use only this many values of n, in turn
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u64).range(1..))]
    keys: Option<u64>,
    /// Send this body instead of filler bytes; n in braces stands for the same number as in --path
    #[arg(long, value_name = "TEXT", conflicts_with = "payload")]
    body: Option<String>,
    /// The media type of --body
    #[arg(long, value_name = "TYPE", default_value = load::MEDIA_TYPE, requires = "body")]
    content_type: String,
    /// Accept responses without a proof, to measure another server for comparison
    #[arg(long, conflicts_with_all = ["sign", "verify"])]
    unproven: bool,
    /// Count an unproven response as failed if its body contains this text
    #[arg(long, value_name = "TEXT", requires = "unproven", default_value = "")]
    telltale: String,
    /// Sign every request, with a client key that is generated for this run
    #[arg(long)]
    sign: bool,
    /// Verify every proof
    #[arg(long)]
    verify: bool,
    /// The targets are sequencers: verify every soft receipt, and check that it becomes final
    #[arg(long, conflicts_with_all = ["unproven", "verify", "save_requests"])]
    soft: bool,
    /// With --method GET --payload 0: ask for `current` or `after=N` reads, without ordering
    #[arg(long, value_name = "KIND", conflicts_with_all = ["sign", "soft", "body"])]
    read: Option<quorate_proof::ReadKind>,
    /// Send this many requests per second across all connections (open loop)
    #[arg(long, value_name = "R")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// The timeout of each request
    #[arg(long, value_name = "D", default_value = "30s", value_parser = parse_duration)]
    timeout: Duration,
    /// Write the requests to this file instead of sending them
    #[arg(long, value_name = "FILE", requires = "requests")]
    #[arg(conflicts_with_all = ["unproven", "verify", "rate"])]
    save_requests: Option<PathBuf>,
    /// How many requests to write
    #[arg(long, value_name = "N", requires = "save_requests")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    requests: Option<u32>,
    #[command(flatten)]
    policy: trust::PolicyArgument,
}

impl Bench {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let targets = parse_endpoints(&self.target)?;
        block_on(self.measure(targets, console))?
    }

    async fn measure(&self, targets: Vec<Endpoint>, console: &Console) -> Result<Exit, Failure> {
        let load = Rc::new(self.load(&targets).await?);
        if let Some((file, requests)) = self.save_requests.as_ref().zip(self.requests) {
            saved::save(&load, &targets, requests, file)?;
            console.note(format_args!("requests written to {}: {requests}", file.display()));
            return Ok(Exit::Done);
        }
        crate::optimisation::note_if_missing(console);
        let start = Instant::now() + self.warm_up;
        let schedule =
            Rc::new(Schedule::new(self.rate, Instant::now(), start, start + self.duration));
        let local = tokio::task::LocalSet::new();
        let (authorities, mut tasks) = (self.policy.authorities(), Vec::new());
        let audit = load.policy.clone().filter(|_| self.soft).map(|policy| {
            let options = Options { authorities: authorities.clone(), ..Options::default() };
            Rc::new(Audit::new(Client::new(policy.into(), Vec::new(), options), targets.clone()))
        });
        if let Some(audit) = &audit {
            audit.update_policies().await;
        }
        let auditing =
            audit.clone().map(|audit| local.spawn_local(async move { audit.run().await }));
        for index in (0..targets.len()).cycle().take(self.connections as usize) {
            let success_rule = match &audit {
                Some(audit) => SuccessRule::Soft(Rc::clone(audit)),
                None if self.unproven => SuccessRule::Unproven { telltale: self.telltale.clone() },
                None => SuccessRule::Proven,
            };
            let connection = Connection {
                endpoint: targets[index].clone(),
                authorities: authorities.clone(),
                host: load::host(&targets[index]),
                load: load.clone(),
                timeout: self.timeout,
                success_rule,
                sender: None,
            };
            tasks.push((index, local.spawn_local(connection.run(schedule.clone()))));
        }
        let mut tally = Tally::new(targets.len());
        for (index, task) in tasks {
            if let Ok(measurements) = local.run_until(task).await {
                tally.add(index, &measurements);
            }
        }
        if let Some((audit, auditing)) = audit.zip(auditing) {
            audit.end_load();
            let finality = local.run_until(auditing).await;
            tally.soft = Some(finality.map_err(|it| Failure::failed("bench-not-verified", it))?);
        }
        self.report(&targets, &tally, console)
    }

    fn report(
        &self,
        targets: &[Endpoint],
        tally: &Tally,
        console: &Console,
    ) -> Result<Exit, Failure> {
        let settings = Settings {
            targets: targets.iter().map(ToString::to_string).collect(),
            connections: self.connections,
            duration: self.duration,
            rate: self.rate,
            payload: self.body.as_ref().map_or(self.payload, String::len),
            verify: self.verify,
            sign: self.sign,
        };
        let report = tally.report(&settings);
        console.result(&report, report.text().trim_end());
        let unverified = report.unverified + tally.soft.map_or(0, |soft| soft.failures());
        match (unverified, report.requests) {
            (1.., _) => Err(Failure::not_verified(
                "bench-not-verified",
                format!("{unverified} responses did not verify"),
            )),
            (0, 0) if report.errors.contains_key(SOFT_RECEIPT) => {
                let message = "the target is a sequencer, whose responses have no proof yet";
                Err(Failure::failed("bench-no-answers", message)
                    .hint("measure a sequencer with --unproven, or with --soft"))
            }
            (0, 0) => Err(Failure::failed("bench-no-answers", "no request was answered")
                .hint("check that the cluster is running: `quorate status URL`")),
            (0, _) => Ok(Exit::Done),
        }
    }

    async fn load(&self, targets: &[Endpoint]) -> Result<Load, Failure> {
        let policy = match (self.verify || self.sign || self.soft, targets.first()) {
            (true, Some(first)) => Some(self.policy.find(first)?.policy),
            _ => None,
        };
        let signer = match self.sign {
            true => Some(signer_of(SecretKey::generate(Role::Client).map_err(key_failure)?)),
            false => None,
        };
        let body = match &self.body {
            Some(text) => load::BodyTemplate::Text { text, media_type: &self.content_type },
            None => load::BodyTemplate::Bytes(self.payload),
        };
        let mut seed = [0; 16];
        getrandom::fill(&mut seed).map_err(|error| Failure::failed("no-randomness", error))?;
        let template =
            load::Template { method: &self.method, path: &self.path, body, keys: self.keys };
        Load::new(&template, policy, signer, self.verify || self.soft, u128::from_be_bytes(seed))?
            .following(targets, self.policy.authorities())
            .reading(self.read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_a_number_and_a_unit() {
        assert_eq!(parse_duration("10s"), Ok(Duration::from_secs(10)));
        assert_eq!(parse_duration("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        for wrong in ["", "s", "-1s", "10x", "1e400s", "nan"] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }
}
