//! The verdict on a read that was not ordered.

use quorate_proof::{ReadVerdict, digest_value};
use serde::Serialize;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct ReadReport {
    verified: bool,
    verdict: &'static str,
    /// `current` or `after`. The verdict on an ordered request lacks this member.
    read: &'static str,
    fresh: bool,
    signers: usize,
    replicas: usize,
    names: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    index: u64,
    epoch: u64,
    pub(super) time: u64,
    state: String,
    origin: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    fault_model: Option<&'static str>,
    development: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    elapsed_ms: Option<f64>,
}

impl ReadReport {
    pub(crate) fn new(verdict: &ReadVerdict, origin: &str) -> Self {
        let ReadVerdict { kind, names, replicas, site, facts, fresh, development, .. } =
            verdict.clone();
        Self {
            verified: true,
            verdict: super::verdict_text(fresh),
            read: if kind.is_current() { "current" } else { "after" },
            fresh,
            signers: names.len(),
            replicas,
            names,
            site,
            index: facts.index.0,
            epoch: facts.epoch.0,
            time: facts.time.0,
            state: digest_value(&facts.state),
            origin: origin.to_owned(),
            fault_model: super::fault_model(origin),
            development,
            elapsed_ms: None,
        }
    }

    pub(super) fn with_elapsed_ms(self, elapsed_ms: f64) -> Self {
        Self { elapsed_ms: Some(elapsed_ms), ..self }
    }

    pub(super) fn line(&self) -> String {
        let Self { verdict, signers, replicas, index, .. } = self;
        let site = self.site.as_ref().map_or_else(String::new, |it| format!(", in site {it}"));
        let age = if self.read == "current" && self.fresh { "current at" } else { "as of" };
        let elapsed = self.elapsed_ms.map_or_else(String::new, |ms| format!(", {ms:.1} ms"));
        let development = if self.development { " (development keys)" } else { "" };
        format!(
            "{verdict}: {signers} of {replicas} replicas{site}, {age} entry {index}, not logged\
             {elapsed}{development}"
        )
    }
}
