//! `quorate gate`: runs the voting gate in front of PostgreSQL.

use crate::{
    Console, Exit, Failure,
    log::LogArgument,
    runtime::{end_signal, multi_threaded},
    session::{
        TlsArguments, gate_failure, parse_database, print_incidents, read_public_keys,
        serve_metrics,
    },
};
use quorate_session::{
    auth::PublicKey,
    gate::{AUDIT_LOG, AuditSummary, Continuation, Gate as Server, GateError, GateOptions},
};
use serde_json::json;
use std::{net::SocketAddr, path::PathBuf, time::Duration};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate gate --upstream postgres://shop@127.0.0.1:5432/shop\n  \
    quorate gate --listen 10.0.0.5:6432 --upstream postgres://shop@db/shop --replicas 5\n  \
    quorate gate --check-log gate/audit.log.1 gate/audit.log\n\n\
    Each instance gets its own database URL, which the gate prints. docs/modes/session.md\n\
    explains what is voted on, and how programs identify their requests.")]
pub(crate) struct Gate {
    /// The address that instances connect to as their database
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:6432")]
    listen: SocketAddr,
    /// The database, as postgres://USER:PASSWORD@HOST:PORT/NAME
    #[arg(long, value_name = "URL", required_unless_present = "check_log")]
    upstream: Option<String>,
    /// The same database with a read-only login, for reads that need no vote
    #[arg(long, value_name = "URL")]
    read_upstream: Option<String>,
    /// The instances' public keys (gate.keys): accept only signed votes, and log the signatures.
    /// With --check-log, verify them
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// With --check-log: keys that the gate used earlier. Repeat the option, oldest first
    #[arg(long, value_name = "FILE", requires_all = ["keys", "check_log"])]
    earlier_keys: Vec<PathBuf>,
    #[command(flatten)]
    certificate: TlsArguments,
    /// The number of instances. Tolerating f faults takes 2f+1
    #[arg(long, value_name = "N", default_value_t = 3)]
    replicas: u16,
    /// The folder for the audit log and the instances' passwords
    #[arg(long, value_name = "DIR", default_value = "gate")]
    dir: PathBuf,
    /// The maximum number of database connections that requests may hold
    #[arg(long, value_name = "N", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    connections: u16,
    /// How many seconds an operation waits for f+1 instances to request it
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    vote_time: u64,
    /// End an open transaction after this many idle seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400))]
    idle_time: u64,
    /// Serve Prometheus metrics at this address
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// Instead of serving, check that no line of an audit log was changed or removed. Name its
    /// files oldest first
    #[arg(long, value_name = "FILE", num_args = 1..)]
    check_log: Vec<PathBuf>,
    #[command(flatten)]
    log: LogArgument,
}

impl Gate {
    /// Serves until a signal stops it.
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let files = self.earlier_keys.iter().chain(&self.keys);
        let mut keys = files.map(|it| read_public_keys(it)).collect::<Result<Vec<_>, _>>()?;
        if !self.check_log.is_empty() {
            return check_log(&self.check_log, &keys, console);
        }
        let mut options = GateOptions {
            listen: self.listen,
            upstream: parse_database(self.upstream.as_deref().unwrap_or_default())?,
            reader: self.read_upstream.as_deref().map(parse_database).transpose()?,
            tls: None,
            keys: keys.pop().unwrap_or_default(),
            replicas: self.replicas,
            dir: self.dir.clone(),
            connections_max: usize::from(self.connections),
            vote_timeout: Duration::from_secs(self.vote_time),
            idle_timeout: Duration::from_secs(self.idle_time),
        };
        let _log = self.log.start(console.is_json())?;
        multi_threaded()?.block_on(async {
            let stop = end_signal()?;
            options.tls = self.certificate.load()?;
            let upstream = options.upstream.to_string();
            let gate = Server::open(options).await.map_err(|error| gate_failure(&error))?;
            self.print_ready(console, &gate, &upstream);
            let counters = gate.counters();
            serve_metrics(self.metrics, move || counters.text()).await?;
            let incidents = gate.incidents();
            tokio::select! {
                () = gate.run_until(Box::pin(stop)) => Ok(Exit::Done),
                never = print_incidents(console, incidents) => never,
            }
        })
    }

    fn print_ready(&self, console: &Console, gate: &Server, upstream: &str) {
        let urls: Vec<String> = (0..self.replicas).filter_map(|id| gate.url(id)).collect();
        let log = self.dir.join(AUDIT_LOG);
        if console.is_json() {
            console.json(&json!({
                "event": "ready", "listen": gate.address(), "upstream": upstream,
                "replicas": urls, "log": log,
            }));
            return;
        }
        let n = urls.len();
        console.line(format_args!("ready: a gate for {n} instances in front of {upstream}"));
        for (id, url) in urls.iter().enumerate() {
            console.line(format_args!("r{id}        {url}"));
        }
        console.line(format_args!("audit log {}", log.display()));
    }
}

fn check_log(
    paths: &[PathBuf],
    keys: &[Vec<PublicKey>],
    console: &Console,
) -> Result<Exit, Failure> {
    let summary = AuditSummary::check(paths, keys).map_err(|error| {
        let error = GateError::Journal(error);
        match error.code() {
            code @ ("gate-log-changed" | "gate-log-unsigned") => Failure::not_verified(code, error),
            code => Failure::usage(code, error),
        }
    })?;
    let AuditSummary { lines, operations, committed, deviations, head, signed, continues, .. } =
        &summary;
    if !keys.is_empty() && *operations > 0 && *signed == 0 {
        let names = Vec::from_iter(paths.iter().map(|path| path.display().to_string()));
        let message = format!("{}: no operation is signed", names.join(", "));
        return Err(Failure::not_verified("gate-log-unsigned", message));
    }
    if console.is_json() {
        console.json(&json!({
            "lines": lines, "operations": operations, "committed": committed,
            "deviations": deviations, "head": head, "signed": signed,
            "first_file": continues.as_ref().map_or(1, |start| start.file),
            "previous": continues.as_ref().map(|start| &start.previous),
        }));
    } else {
        console.line(format_args!(
            "intact: {lines} lines, {operations} operations, {committed} commits, \
             {deviations} deviations\nhead   {head}"
        ));
        if let Some(Continuation { file, previous }) = continues {
            console.line(format_args!(
                "from   file {file}; the earlier ones were NOT checked, and must have the head \
                 {previous}"
            ));
        }
        if !keys.is_empty() {
            console.line(format_args!("signed the last {signed} of {operations} operations"));
        }
    }
    Ok(Exit::Done)
}
