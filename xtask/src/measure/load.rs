//! Describes a load, and runs a load generator once.

use crate::{find_program, path_error, require_program, stdout_of};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The media type of a body in which only the length matters.
const OCTET_STREAM: &str = "application/octet-stream";

/// The number of requests that are signed in advance, per second of load. If a cluster answers
/// more, wrk runs out of requests and reports an error.
const SIGNED_PER_SECOND_MAX: u64 = 20_000;

/// The smallest number with 16 digits.
const NUMBER_MIN: u64 = 1_000_000_000_000_000;

/// A template for requests. The generator replaces `{n}` with a new number of 16 digits.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) body: String,
    pub(super) media_type: &'static str,
    /// The text that marks a response as a failure although its status is 200, or nothing.
    pub(super) failure_marker: &'static str,
}

impl Request {
    /// Returns a write of `payload` bytes to a new key of Quorate's `kv` service.
    pub(super) fn put(payload: u64) -> Self {
        Self { method: "PUT", body: "q".repeat(payload as usize), ..Self::get("/kv/{n}") }
    }

    pub(super) fn get(path: &str) -> Self {
        let (path, body) = (path.to_owned(), String::new());
        Self { method: "GET", path, body, media_type: OCTET_STREAM, failure_marker: "" }
    }
}

/// A program that sends requests.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Generator {
    /// wrk, with the script `bench/load.lua`.
    Wrk,
    /// `quorate bench`, the only one that can send at a fixed rate.
    Bench,
    /// `bench/etcd`, which uses etcd's own gRPC client. It only reads the length of the body.
    Etcd,
}

impl Generator {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Wrk => "wrk",
            Self::Bench => "quorate bench",
            Self::Etcd => "etcd-load",
        }
    }
}

/// A stream of requests. Each connection has one request in progress.
#[derive(Clone, Debug)]
pub(super) struct Load {
    pub(super) generator: Generator,
    /// The `HOST:PORT` of the nodes over which the connections are spread.
    pub(super) targets: Vec<String>,
    pub(super) request: Request,
    pub(super) connections: u64,
    /// The number of distinct keys, or 0 if every key is new. Only wrk can repeat keys.
    pub(super) keys: u64,
    /// The cluster's policy file, if a client signs every request.
    pub(super) policy: Option<PathBuf>,
    /// The requests per second, if the rate is fixed. Needs [`Generator::Bench`].
    pub(super) rate: Option<u64>,
    /// Whether the requests are `current` reads. That needs `quorate bench`.
    pub(super) is_current: bool,
    /// A path whose `current` reads replace nine requests in ten. That needs wrk.
    pub(super) mixed_reads: Option<&'static str>,
}

/// The result of one run of a load generator.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Sample {
    /// The number of successful responses.
    pub(super) responses: u64,
    pub(super) per_second: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) p999_ms: f64,
    /// The number of requests that were refused or got no response.
    pub(super) errors: u64,
}

impl Load {
    /// Returns this load as reads. All use one generator, so that they can be compared.
    pub(super) fn reading(self, is_current: bool) -> Self {
        Self { generator: Generator::Bench, is_current, ..self }
    }

    /// Returns a load for wrk if that is installed, else for `quorate bench`.
    pub(super) fn new(targets: &[String], request: Request, connections: u64) -> Self {
        let generator = find_program("wrk").map_or(Generator::Bench, |_| Generator::Wrk);
        let targets = targets.to_vec();
        Self {
            generator,
            targets,
            request,
            connections,
            keys: 0,
            policy: None,
            rate: None,
            is_current: false,
            mixed_reads: None,
        }
    }

    /// Runs the generator, which may write temporary files to `dir`.
    pub(super) fn apply(
        &self,
        duration: Duration,
        quorate: &Path,
        dir: &Path,
    ) -> Result<Sample, String> {
        let mut command = match self.generator {
            Generator::Wrk => self.wrk(duration, quorate, dir)?,
            _ if self.mixed_reads.is_some() => {
                return Err("a mix of reads and writes needs wrk; install it".to_owned());
            }
            Generator::Bench => self.bench(quorate),
            _ if self.keys > 0 => return Err("repeated keys need wrk; install it".to_owned()),
            Generator::Etcd => self.etcd()?,
        };
        let name = self.generator.name();
        // The exit status is ignored, because failed requests are part of the result.
        let output = command.args(["--duration", &format!("{}s", duration.as_secs())]).output();
        let output = output.map_err(|error| format!("cannot start {name}: {error}"))?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let summary = stdout.lines().rev().find_map(|line| serde_json::from_str(line).ok());
        let sample = summary.as_ref().and_then(match self.generator {
            Generator::Bench => Sample::from_bench,
            Generator::Wrk | Generator::Etcd => Sample::from_wrk,
        });
        let stderr = String::from_utf8_lossy(&output.stderr);
        sample.ok_or_else(|| format!("{name} failed on {:?}: {stderr}{stdout}", self.targets))
    }

    fn wrk(&self, duration: Duration, quorate: &Path, dir: &Path) -> Result<Command, String> {
        // Each thread connects to one target.
        let threads = (self.targets.len() as u64).min(self.connections);
        // Repeated keys start at a fixed number, so that every run writes the same ones.
        let first = if self.keys > 0 { NUMBER_MIN } else { unused_number() };
        let body = dir.join("load-body");
        fs::write(&body, &self.request.body).map_err(path_error(&body))?;
        let mut command = Command::new(require_program("wrk")?);
        command
            .args(["--script", "bench/load.lua", "--timeout", "30s"])
            .args(["--threads", &threads.to_string()])
            .args(["--connections", &self.connections.to_string()])
            .arg(format!("http://{}/", self.targets[0]))
            .env("LOAD_TARGETS", self.targets.join(","))
            .env("LOAD_METHOD", self.request.method)
            .env("LOAD_PATH", &self.request.path)
            .env("LOAD_BODY_FILE", body)
            .env("LOAD_TYPE", self.request.media_type)
            .env("LOAD_FIRST", first.to_string())
            .env("LOAD_KEYS", self.keys.to_string())
            .env("LOAD_WRONG", self.request.failure_marker)
            .envs(self.mixed_reads.map(|path| ("LOAD_READS", path)));
        if self.policy.is_some() {
            // wrk cannot sign, so `quorate bench` signs the requests in advance.
            let (file, count) =
                (dir.join("load-requests"), SIGNED_PER_SECOND_MAX * duration.as_secs());
            let mut sign = self.bench(quorate);
            stdout_of(sign.args(["--requests", &count.to_string(), "--save-requests"]).arg(&file))?;
            command.env("LOAD_REQUESTS", file);
        }
        Ok(command)
    }

    fn bench(&self, quorate: &Path) -> Command {
        let Request { method, path, body, media_type, failure_marker } = &self.request;
        let urls: Vec<_> = self.targets.iter().map(|target| format!("http://{target}")).collect();
        let mut command = Command::new(quorate);
        command
            .args(["bench", "--output", "json", "--warm-up", "0s", "--target", &urls.join(",")])
            .args(["--connections", &self.connections.to_string()])
            .args(["--method", method, "--path", path])
            .args((self.keys > 0).then(|| format!("--keys={}", self.keys)))
            .args(self.is_current.then_some("--read=current"))
            .args(self.rate.map(|rate| format!("--rate={rate}")));
        match *media_type {
            OCTET_STREAM => command.args(["--payload", &body.len().to_string()]),
            _ => command.args(["--content-type", media_type, "--body", body]),
        };
        match &self.policy {
            Some(policy) => command.args(["--sign", "--policy"]).arg(policy),
            None => command.args(["--unproven", "--telltale", failure_marker]),
        };
        command
    }

    fn etcd(&self) -> Result<Command, String> {
        let mut command = Command::new(require_program(Generator::Etcd.name())?);
        command
            .args(["--endpoints", &self.targets.join(",")])
            .args(["--clients", &self.connections.to_string()])
            .args(["--payload", &self.request.body.len().to_string()]);
        Ok(command)
    }
}

/// Returns a number of 16 digits that is far from the numbers of every earlier run.
fn unused_number() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    NUMBER_MIN + (now.as_millis() as u64 % 8_000_000_000) * 1_000_000
}

impl Sample {
    /// Parses the summary that `bench/load.lua` and `bench/etcd` print.
    fn from_wrk(summary: &Value) -> Option<Self> {
        let refused = summary["refused"].as_u64()?;
        let responses = summary["answers"].as_u64()?.saturating_sub(refused);
        let millis = |name: &str| Some(summary[name].as_f64()? / 1e3);
        Some(Self {
            responses,
            per_second: responses as f64 / summary["seconds"].as_f64()?,
            p50_ms: millis("p50_us")?,
            p99_ms: millis("p99_us")?,
            p999_ms: millis("p999_us").unwrap_or(f64::NAN),
            errors: refused + summary["failed"].as_u64()?,
        })
    }

    fn from_bench(summary: &Value) -> Option<Self> {
        let millis = |name: &str| summary["latency_ms"][name].as_f64();
        Some(Self {
            responses: summary["requests"].as_u64()?,
            per_second: summary["requests_per_second"].as_f64()?,
            p50_ms: millis("p50")?,
            p99_ms: millis("p99")?,
            p999_ms: millis("p99_9")?,
            errors: summary["failed"].as_u64()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_refused_request_counts_as_an_error_and_not_as_a_write() {
        let summary = json!({
            "answers": 110, "seconds": 10.0, "refused": 10, "failed": 1,
            "p50_us": 1500, "p99_us": 4000,
        });
        let sample = Sample::from_wrk(&summary).unwrap();
        assert_eq!((sample.responses, sample.per_second, sample.errors), (100, 10.0, 11));
        assert_eq!((sample.p50_ms, sample.p99_ms), (1.5, 4.0));
        assert_eq!(Sample::from_wrk(&json!({ "answers": 1 })), None);
    }

    #[test]
    fn a_request_number_has_sixteen_digits() {
        assert_eq!(unused_number().to_string().len(), 16);
    }
}
