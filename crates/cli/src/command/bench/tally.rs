//! Collects the measurements and builds the report.

use super::audit::Finality;
use hdrhistogram::Histogram;
use serde::Serialize;
use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

/// The outcome of one request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Outcome {
    /// An ordered response with this status. With `--verify`, its proof is valid.
    Answered(u16),
    /// A response with an invalid proof, and the error code.
    Unverified(&'static str),
    /// A refusal or a missing response, and the error code.
    Failed(String),
}

/// The measurements of one or more connections.
#[derive(Clone)]
pub(super) struct Measurements {
    latency_us: Histogram<u64>,
    statuses: BTreeMap<u16, u64>,
    errors: BTreeMap<String, u64>,
    unverified: u64,
}

impl Measurements {
    pub(super) fn new() -> Self {
        Self {
            latency_us: histogram(),
            statuses: BTreeMap::new(),
            errors: BTreeMap::new(),
            unverified: 0,
        }
    }

    /// Counts a request.
    pub(super) fn record(&mut self, outcome: Outcome, latency: Duration) {
        match outcome {
            Outcome::Answered(status) => {
                let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
                self.latency_us.saturating_record(micros);
                *self.statuses.entry(status).or_default() += 1;
            }
            Outcome::Unverified(code) => {
                self.unverified += 1;
                *self.errors.entry(code.to_owned()).or_default() += 1;
            }
            Outcome::Failed(code) => *self.errors.entry(code).or_default() += 1,
        }
    }

    fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    fn add(&mut self, other: &Self) {
        // This cannot fail, because both histograms have the same bounds.
        let _ = self.latency_us.add(&other.latency_us);
        for (status, count) in &other.statuses {
            *self.statuses.entry(*status).or_default() += count;
        }
        for (code, count) in &other.errors {
            *self.errors.entry(code.clone()).or_default() += count;
        }
        self.unverified += other.unverified;
    }
}

/// Creates a histogram from one microsecond to one hour, with three significant digits.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 3_600_000_000, 3)
        .unwrap_or_else(|_| unreachable!("the bounds are constants that the library accepts"))
}

/// The measurements of all connections, in total and per target.
pub(super) struct Tally {
    all: Measurements,
    targets: Vec<Measurements>,
    pub(super) soft: Option<Finality>,
}

/// The settings of the run, as the report shows them.
#[derive(Serialize)]
pub(super) struct Settings {
    pub(super) targets: Vec<String>,
    pub(super) connections: u32,
    #[serde(serialize_with = "seconds", rename = "duration_s")]
    pub(super) duration: Duration,
    pub(super) rate: Option<u32>,
    pub(super) payload: usize,
    pub(super) verify: bool,
    pub(super) sign: bool,
}

fn seconds<S: serde::Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(duration.as_secs_f64())
}

/// The result of a run.
#[derive(Serialize)]
pub(super) struct Report<'a> {
    #[serde(flatten)]
    settings: &'a Settings,
    /// The number of responses, without errors.
    pub(super) requests: u64,
    requests_per_second: f64,
    latency_ms: Latency,
    statuses: BTreeMap<u16, u64>,
    pub(super) errors: BTreeMap<String, u64>,
    failed: u64,
    /// The number of responses whose proof was checked and is invalid.
    pub(super) unverified: u64,
    per_target: Vec<Target>,
    #[serde(skip_serializing_if = "Option::is_none")]
    soft: Option<Finality>,
}

#[derive(Serialize)]
struct Latency {
    mean: f64,
    p50: f64,
    p90: f64,
    p99: f64,
    p99_9: f64,
    max: f64,
}

#[derive(Serialize)]
struct Target {
    url: String,
    requests: u64,
    requests_per_second: f64,
    failed: u64,
    latency_ms: Latency,
}

impl Latency {
    fn of(histogram: &Histogram<u64>) -> Self {
        let ms = |micros: u64| micros as f64 / 1000.0;
        let at = |quantile| ms(histogram.value_at_quantile(quantile));
        Self {
            mean: (histogram.mean()).round() / 1000.0,
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p99_9: at(0.999),
            max: ms(histogram.max()),
        }
    }
}

impl Tally {
    /// Creates an empty tally for this number of targets.
    pub(super) fn new(targets: usize) -> Self {
        Self { all: Measurements::new(), targets: vec![Measurements::new(); targets], soft: None }
    }

    /// Adds the measurements of one connection to this target.
    pub(super) fn add(&mut self, target_index: usize, measurements: &Measurements) {
        self.all.add(measurements);
        if let Some(target) = self.targets.get_mut(target_index) {
            target.add(measurements);
        }
    }

    /// Builds the report.
    pub(super) fn report<'a>(&self, settings: &'a Settings) -> Report<'a> {
        let seconds = settings.duration.as_secs_f64();
        let rate = |requests: u64| (requests as f64 / seconds * 10.0).round() / 10.0;
        let target = |(url, one): (&String, &Measurements)| Target {
            url: url.clone(),
            requests: one.latency_us.len(),
            requests_per_second: rate(one.latency_us.len()),
            failed: one.failed(),
            latency_ms: Latency::of(&one.latency_us),
        };
        Report {
            settings,
            requests: self.all.latency_us.len(),
            requests_per_second: rate(self.all.latency_us.len()),
            latency_ms: Latency::of(&self.all.latency_us),
            statuses: self.all.statuses.clone(),
            errors: self.all.errors.clone(),
            failed: self.all.failed(),
            unverified: self.all.unverified,
            per_target: settings.targets.iter().zip(&self.targets).map(target).collect(),
            soft: self.soft,
        }
    }
}

impl Report<'_> {
    /// Formats the report as text.
    pub(super) fn text(&self) -> String {
        let mut out = String::new();
        let Settings { connections, duration, rate, payload, verify, sign, .. } = self.settings;
        let mode = rate.map_or("closed loop".to_owned(), |rate| format!("open loop, {rate}/s"));
        let _ = writeln!(
            out,
            "{connections} connections, {} s, {payload} B, {mode}{}{}",
            duration.as_secs_f64(),
            if *sign { ", signed" } else { "" },
            if *verify { ", every proof verified" } else { "" },
        );
        let Self { requests, requests_per_second, failed, .. } = self;
        let _ =
            writeln!(out, "requests   {requests} ({requests_per_second:.1}/s), failed {failed}");
        let Latency { mean, p50, p90, p99, p99_9, max } = self.latency_ms;
        let _ = writeln!(
            out,
            "latency    mean {mean:.2}  p50 {p50:.2}  p90 {p90:.2}  p99 {p99:.2}  \
             p99.9 {p99_9:.2}  max {max:.2} ms"
        );
        let statuses = self.statuses.iter().map(|(status, count)| format!("{status}: {count}"));
        let _ = writeln!(out, "statuses   {}", Vec::from_iter(statuses).join(", "));
        if let Some(soft) = self.soft {
            let _ = writeln!(out, "{soft}");
        }
        if !self.errors.is_empty() {
            let errors = self.errors.iter().map(|(code, count)| format!("{code}: {count}"));
            let _ = writeln!(out, "errors     {}", Vec::from_iter(errors).join(", "));
        }
        for target in self.per_target.iter().filter(|_| self.per_target.len() > 1) {
            let Target { url, requests_per_second: rate, failed, .. } = target;
            let Latency { p50, p99, .. } = target.latency_ms;
            let _ = writeln!(
                out,
                "{url}  {rate:.1}/s, p50 {p50:.2} ms, p99 {p99:.2} ms, failed {failed}"
            );
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_counts_responses_and_errors_separately() {
        let mut one = Measurements::new();
        for ms in 1..=100 {
            one.record(Outcome::Answered(201), Duration::from_millis(ms));
        }
        one.record(Outcome::Failed("overloaded".into()), Duration::from_millis(1));
        let mut two = Measurements::new();
        two.record(Outcome::Unverified("not-in-log"), Duration::from_millis(1));
        let mut tally = Tally::new(2);
        tally.add(0, &one);
        tally.add(1, &two);
        let settings = Settings {
            targets: vec!["http://a".into(), "http://b".into()],
            connections: 2,
            duration: Duration::from_secs(10),
            rate: None,
            payload: 0,
            verify: true,
            sign: false,
        };
        let report = tally.report(&settings);
        assert_eq!((report.requests, report.failed, report.unverified), (100, 2, 1));
        assert!((report.requests_per_second - 10.0).abs() < 0.01);
        assert!((report.latency_ms.p50 - 50.0).abs() < 0.2);
        assert!((report.latency_ms.max - 100.0).abs() < 0.2);
        assert_eq!(report.errors["overloaded"], 1);
        assert_eq!(report.per_target[1].failed, 1);
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["latency_ms"]["p99_9"].as_f64().unwrap().round(), 100.0);
        assert!(report.text().contains("requests   100 (10.0/s), failed 2"));
    }
}
