//! Groups the differences between the responses of two instances into findings.

use super::{
    cause::Cause,
    compare::{CallResult, Difference, Location, compare},
    durations,
    settings::Settings,
};
use quorate_config::init::ProgramSetup;
use quorate_host::CallRules;
use quorate_types::Request;
use quorate_version::{BodyRule, BodyRules, Mechanism};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    sync::Arc,
};

/// The headers that a configuration may drop, because clients work without them.
const DROPPABLE_HEADERS: &[&str] = &["etag", "cache-control"];
const RATE_LIMIT_PREFIXES: [&str; 2] = ["x-ratelimit-", "ratelimit"];

/// All differences with the same location and cause, across all requests.
struct Finding {
    /// The method and path of the first affected request.
    request: String,
    location: Location,
    cause: Cause,
    /// The two values in the responses to that request.
    values: [String; 2],
    /// The numbers (from 1) of the first and the last affected request, and the count of affected
    /// requests after the first.
    first: usize,
    last: usize,
    more: usize,
}

impl Finding {
    /// Whether it may come from the program's runtime.
    fn is_unexplained(&self) -> bool {
        !matches!(self.cause, Cause::Duration | Cause::Silence | Cause::ReadWrites)
            && !is_configurable(&self.location, self.cause)
    }
}

/// The findings, and the settings that would remove some of them.
#[derive(Default)]
pub(super) struct Report {
    requests: usize,
    /// The number of requests with different responses, without and with the suggested settings.
    differing: usize,
    differing_when_configured: usize,
    findings: Vec<Finding>,
    canonical_json: bool,
    volatile_headers: BTreeSet<String>,
    body_rules: Vec<BodyRule>,
    /// Whether the instances had equal clocks and randomness.
    is_traced: bool,
}

impl Report {
    /// Compares the results. `schedule` gives the position in `requests` for each pair of results.
    pub(super) fn new(
        requests: &[Arc<Request>],
        schedule: &[usize],
        results: [&[CallResult]; 2],
        ports: [u16; 2],
    ) -> Self {
        let mut report = Self { requests: requests.len(), ..Self::default() };
        let (mut differing, mut remaining) = (BTreeSet::new(), BTreeSet::new());
        let mut finding_indices = BTreeMap::new();
        // Of a request that is repeated, this has the last pair.
        let pairs = results[0].iter().zip(results[1]);
        let agrees_at_last =
            BTreeMap::from_iter(schedule.iter().zip(pairs.map(|(a, b)| a.is_ok() && a == b)));
        for ((position, a), b) in schedule.iter().zip(results[0]).zip(results[1]) {
            let Some(request) = requests.get(*position) else { continue };
            if let (Ok(a), Ok(b)) = (a, b)
                && a.body != b.body
            {
                durations::add_rules(&request.path, &a.body, &b.body, &mut report.body_rules);
            }
            for mut difference in compare(a, b, ports) {
                if difference.cause == Cause::Unknown && agrees_at_last[position] {
                    difference.cause = Cause::Background;
                }
                differing.insert(position);
                if !is_configurable(&difference.location, difference.cause) {
                    remaining.insert(position);
                }
                report.record(position + 1, request, difference, &mut finding_indices);
            }
        }
        (report.differing, report.differing_when_configured) = (differing.len(), remaining.len());
        report
    }

    fn record(
        &mut self,
        number: usize,
        request: &Request,
        difference: Difference,
        finding_indices: &mut BTreeMap<(Location, Cause), usize>,
    ) {
        if difference.cause == Cause::Spelling {
            self.canonical_json = true;
        } else if let (true, Location::Header(name)) =
            (is_configurable(&difference.location, difference.cause), &difference.location)
        {
            self.volatile_headers.insert(name.clone());
        }
        let Difference { location, cause, values } = difference;
        let location = location.without_indices();
        let index = *finding_indices.entry((location.clone(), cause)).or_insert_with(|| {
            let request = format!("{} {}", request.method, request.path);
            let (first, last) = (number, number);
            self.findings.push(Finding { request, location, cause, values, first, last, more: 0 });
            self.findings.len() - 1
        });
        if let Some(finding) = self.findings.get_mut(index).filter(|it| it.last != number) {
            finding.last = number;
            finding.more += 1;
        }
    }

    /// Blames the read routes for all findings. No setting removes them.
    pub(super) fn blaming_reads(self) -> Self {
        let findings = self
            .findings
            .into_iter()
            .map(|it| Finding { cause: Cause::ReadWrites, ..it })
            .collect();
        Self {
            requests: self.requests,
            differing: self.differing,
            differing_when_configured: self.differing,
            findings,
            ..Self::default()
        }
    }

    /// Gives this cause to the findings that no rule for responses removes.
    pub(super) fn blaming(mut self, cause: Cause) -> Self {
        self.findings.iter_mut().filter(|it| it.is_unexplained()).for_each(|it| it.cause = cause);
        self
    }

    /// Suits the advice to these settings.
    pub(super) fn under(self, settings: &Settings) -> Self {
        let is_traced = settings.spec().is_some_and(|spec| spec.rules().has(Mechanism::Trace));
        Self { is_traced, ..self }
    }

    /// Names the first finding that a later report lacks, or else the first of all.
    pub(super) fn first_beyond(&self, later: &Self) -> Option<String> {
        let is_gone = |it: &&Finding| {
            !later
                .findings
                .iter()
                .any(|left| left.first == it.first && left.location == it.location)
        };
        let finding = self.findings.iter().find(is_gone).or(self.findings.first())?;
        Some(format!("{}: {}", finding.request, finding.location))
    }

    pub(super) fn is_clean(&self) -> bool {
        self.differing == 0
    }

    /// Whether fewer requests differ than in another report.
    pub(super) fn has_fewer(&self, other: &Self) -> bool {
        self.differing < other.differing
    }

    pub(super) fn has_unexplained(&self) -> bool {
        self.findings.iter().any(Finding::is_unexplained)
    }

    /// Whether the program may have got requests before it was ready.
    pub(super) fn may_be_early(&self) -> bool {
        let is_early =
            |it: &Finding| it.first == 1 && (it.is_unexplained() || it.cause == Cause::Silence);
        self.findings.iter().any(|it| {
            is_early(it) || it.location == Location::Status || it.cause == Cause::SlowStart
        })
    }

    /// Whether a request may have met the unfinished work of an earlier one.
    pub(super) fn may_race_with_requests(&self) -> bool {
        self.has_unexplained()
            || self.has_other_status()
            || self.findings.iter().any(|finding| finding.cause == Cause::Pause)
    }

    pub(super) fn may_depend_on_timers(&self) -> bool {
        let is_timed = |finding: &Finding| {
            [Cause::SlowStart, Cause::Timing, Cause::Background].contains(&finding.cause)
        };
        self.may_race_with_requests() || self.findings.iter().any(is_timed)
    }

    pub(super) fn may_depend_on_addresses(&self) -> bool {
        let is_timed = |it: &Finding| matches!(it.cause, Cause::Pause | Cause::SlowStart);
        self.has_unexplained() && !self.has_other_status() && !self.findings.iter().any(is_timed)
    }

    /// No rule for responses changes a status, so a later success would only be a race's luck.
    fn has_other_status(&self) -> bool {
        self.findings.iter().any(|it| matches!(it.location, Location::Status | Location::Response))
    }

    /// Adds the rules for responses that may remove the findings. Returns whether any is new.
    pub(super) fn amend(&self, spec: &mut ProgramSetup, rules: &mut CallRules) -> bool {
        let mut replace = spec.rules().replace;
        self.body_rules.iter().for_each(|it| durations::add(it.clone(), &mut replace));
        if self.has_other_status() || BodyRules::new(&replace).is_err() {
            return false;
        }
        let before = (spec.rules(), rules.canonical_json, rules.volatile.len());
        rules.canonical_json |= self.canonical_json;
        rules.volatile.extend(self.volatile_headers.iter().cloned());
        spec.version.rules.replace = quorate_version::Change::Set(replace);
        before != (spec.rules(), rules.canonical_json, rules.volatile.len())
    }

    /// Returns why the check failed, or `None` if all responses were equal.
    pub(super) fn failure_reason(&self) -> Option<String> {
        let Self { requests, differing, .. } = self;
        (*differing > 0)
            .then(|| format!("{differing} of {requests} requests were answered differently"))
    }

    /// Formats the report as text.
    pub(super) fn text(&self) -> String {
        let mut out = String::new();
        if self.differing == 0 {
            return format!("same: 2 instances gave equal responses to {} requests", self.requests);
        }
        for finding in &self.findings {
            let Finding { request, location, values: [a, b], first, more, .. } = finding;
            let more = if *more > 0 { format!(" and {more} more") } else { String::new() };
            let _ = writeln!(
                out,
                "{request}: {location} differs (request {first}{more})\n  \
                 instance 0: {a}\n  instance 1: {b}\n  -> {}",
                finding.cause.advice(self.is_traced)
            );
        }
        if let Some(configuration) = self.configuration() {
            let _ = writeln!(
                out,
                "\npass these options to `quorate init` or `quorate dev`, which record them in the \
                 policy for clients:\n\n  \
                 {}\n\n\
                 they add this to each quorate.toml:\n\n{configuration}\n\
                 with these settings, {} of {} requests are answered differently",
                self.options().join(" "),
                self.differing_when_configured,
                self.requests
            );
        }
        out
    }

    /// Formats the report as JSON.
    pub(super) fn json(&self) -> Value {
        let findings = self.findings.iter().map(|finding| {
            // Programs may parse `place`, so it keeps the released wording.
            let place = match &finding.location {
                Location::Byte(offset) => format!("the content from byte {offset} on"),
                location => location.to_string(),
            };
            json!({
                "request": finding.request,
                "number": finding.first,
                "more": finding.more,
                "place": place,
                "cause": finding.cause,
                "values": finding.values,
                "cure": finding.cause.advice(self.is_traced),
            })
        });
        json!({
            "requests": self.requests,
            "differing": self.differing,
            "differing_when_configured": self.differing_when_configured,
            "findings": findings.collect::<Vec<_>>(),
            "configuration": self.configuration(),
            "options": self.options(),
        })
    }

    /// Returns the suggested settings as options of `quorate init`.
    fn options(&self) -> Vec<&str> {
        let canonical_json = self.canonical_json.then_some("--canonical-json");
        let headers = self.volatile_headers.iter().flat_map(|name| ["--volatile-field", name]);
        canonical_json.into_iter().chain(headers).collect()
    }

    /// Returns the suggested settings as a section of `quorate.toml`.
    fn configuration(&self) -> Option<String> {
        let mut out = String::from("[copy]\n");
        if self.canonical_json {
            out.push_str("canonical_json = true\n");
        }
        if !self.volatile_headers.is_empty() {
            let _ = writeln!(out, "volatile_fields = {}", json!(self.volatile_headers));
        }
        (self.canonical_json || !self.volatile_headers.is_empty()).then_some(out)
    }
}

/// Whether a setting can make replicas ignore the difference.
fn is_configurable(location: &Location, cause: Cause) -> bool {
    match location {
        Location::Header(name) => {
            let is_rate_limit = RATE_LIMIT_PREFIXES.iter().any(|it| name.starts_with(it));
            DROPPABLE_HEADERS.contains(&name.as_str()) || is_rate_limit || cause == Cause::Duration
        }
        _ => cause == Cause::Spelling,
    }
}

#[cfg(test)]
mod tests {
    use super::{super::replay, *};
    use quorate_types::Response;

    #[test]
    fn a_read_that_agrees_when_it_is_repeated_suggests_background_work() {
        let cause = |bodies: [&'static str; 2]| {
            let result = |body: &'static str| Ok(Response::new(200).with_body("text/plain", body));
            let results = [["done", "done"].map(result), bodies.map(result)];
            let results = results.each_ref().map(|results| &results[..]);
            Report::new(&replay::probes().requests, &[0, 0], results, [1, 2]).findings[0].cause
        };
        assert_eq!(cause(["queued", "done"]), Cause::Background);
        assert_eq!(cause(["queued", "queued"]), Cause::Unknown);
    }
}
