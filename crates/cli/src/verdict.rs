//! Describes a verified exchange, as text or JSON.

mod read;

pub(crate) use read::ReadReport;

use crate::Failure;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_client::Assurance;
use quorate_proof::{
    Policy, ReceivedResponse, SentRequest, Trust, Verdict, VerifyError, digest_value,
    epochs::SavedProof,
    receipt::{FinalVerdict, ReceiptError, SoftVerdict},
};
use quorate_system::clock::since_epoch;
use quorate_types::UnixMillis;
use serde::Serialize;
use std::time::Duration;

/// A verdict, which is printed as JSON or as one line.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct VerdictReport {
    /// Always true, because a failed verification has no verdict.
    verified: bool,
    /// `verified` or `verified, not fresh`.
    verdict: &'static str,
    fresh: bool,
    signers: usize,
    replicas: usize,
    names: Vec<String>,
    index: u64,
    epoch: u64,
    time: u64,
    state: String,
    head: Head,
    origin: String,
    /// `hybrid` if the proof also relies on trusted counters, and `ring` if on an ordering group.
    #[serde(skip_serializing_if = "Option::is_none")]
    fault_model: Option<&'static str>,
    development: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    elapsed_ms: Option<f64>,
    /// The position in layer 2's order, if the proof is a final receipt.
    #[serde(skip_serializing_if = "Option::is_none", rename = "place")]
    position: Option<u64>,
}

#[derive(Clone, Debug, Serialize)]
struct Head {
    size: u64,
    root: String,
}

/// Names what a proof relies on besides its quorum.
fn fault_model(origin: &str) -> Option<&'static str> {
    Trust::of_origin(origin).filter(|it| *it != Trust::Quorum).map(Trust::name)
}

fn verdict_text(fresh: bool) -> &'static str {
    if fresh { "verified" } else { "verified, not fresh" }
}

impl VerdictReport {
    /// Describes a verdict under the policy of `origin`.
    pub(crate) fn new(verdict: &Verdict, origin: &str) -> Self {
        let facts = &verdict.facts;
        Self {
            verified: true,
            verdict: verdict_text(verdict.fresh),
            fresh: verdict.fresh,
            signers: verdict.signers,
            replicas: verdict.replicas,
            names: verdict.names.clone(),
            index: facts.index.0,
            epoch: facts.epoch.0,
            time: facts.time.0,
            state: digest_value(&facts.state),
            head: Head { size: verdict.head.size, root: STANDARD.encode(verdict.head.root.0) },
            origin: origin.to_owned(),
            fault_model: fault_model(origin),
            development: verdict.development,
            elapsed_ms: None,
            position: None,
        }
    }

    /// Adds the request's duration.
    pub(crate) fn with_elapsed(mut self, elapsed: Duration) -> Self {
        self.elapsed_ms = Some(rounded_ms(elapsed));
        self
    }

    /// Returns a line like `verified: 3 of 4 replicas, entry 17, 6.1 ms (development keys)`.
    pub(crate) fn line(&self) -> String {
        let Self { verdict, signers, replicas, index, .. } = self;
        let elapsed = self.elapsed_ms.map_or_else(String::new, |ms| format!(", {ms:.1} ms"));
        let development = if self.development { " (development keys)" } else { "" };
        let counters = match Trust::of_origin(&self.origin) {
            Some(Trust::Counters) => " with trusted counters",
            _ => "",
        };
        format!(
            "{verdict}: {signers} of {replicas} replicas{counters}, entry {index}{elapsed}\
             {development}"
        )
    }
}

/// A sequencer's soft receipt, which is printed as JSON or as one line.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct SoftReport {
    /// Always false, because no quorum has confirmed it yet.
    verified: bool,
    /// `soft` or `soft, not fresh`.
    verdict: &'static str,
    fresh: bool,
    id: String,
    sequencer: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    standby: Option<String>,
    synced: bool,
    #[serde(rename = "place")]
    position: u64,
    epoch: u64,
    time: u64,
    final_by: u64,
    origin: String,
    development: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    elapsed_ms: Option<f64>,
}

/// The report for any kind of proof or receipt.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum AnyReport {
    /// A quorum signed this exchange, or a batch that contains it.
    Proven(VerdictReport),
    /// Only sequencers signed it.
    Soft(SoftReport),
    Read(ReadReport),
}

/// Verifies a receipt with `verify`. A failure has the stable code of the first problem, and the
/// message of its cause.
pub(crate) fn check_receipt<T>(
    sent: &SentRequest,
    verify: impl Fn(&SentRequest) -> Result<T, ReceiptError>,
) -> Result<T, Failure> {
    verify(sent)
        .map_err(|error| Failure::not_verified(error.code(), receipt_cause(error, sent, verify)))
}

/// Returns the cause of a receipt's error. Bound headers are hashed with the receipt's salt, so
/// another exchange's receipt makes them look changed. They are to blame only if all else verifies.
pub(crate) fn receipt_cause<T>(
    error: ReceiptError,
    sent: &SentRequest,
    verify: impl Fn(&SentRequest) -> Result<T, ReceiptError>,
) -> ReceiptError {
    let (mut rest, mut cause) = (sent.clone(), error.clone());
    for _ in &sent.fields {
        let ReceiptError::Verify(VerifyError::Unbound(name)) = &cause else { break };
        if cause.code() != "field-unbound" {
            break;
        }
        rest.fields.retain(|(other, _)| !other.eq_ignore_ascii_case(name));
        match verify(&rest) {
            Ok(_) => return error,
            Err(next) => cause = next,
        }
    }
    cause
}

impl AnyReport {
    /// Verifies the final receipt of a sequencer's response, or else its soft receipt.
    pub(crate) fn verify_receipt(
        policy: &Policy,
        sent: &SentRequest,
        response: &ReceivedResponse,
    ) -> Result<Self, Failure> {
        let assurance = check_receipt(sent, |sent| Assurance::of_receipt(policy, sent, response))?;
        Ok(Self::new(&assurance, policy.origin_text()))
    }

    /// Describes a proof or a receipt.
    pub(crate) fn new(assurance: &Assurance, origin: &str) -> Self {
        match assurance {
            Assurance::Proof(it) => Self::Proven(VerdictReport::new(it, origin)),
            Assurance::Final(it) => Self::settled(it, origin),
            Assurance::Soft(it) => Self::soft(it, origin),
        }
    }

    /// Describes the proof of a saved exchange.
    pub(crate) fn of_saved(proof: &SavedProof, origin: &str) -> Self {
        match proof {
            SavedProof::Exchange(verdict) => Self::Proven(VerdictReport::new(verdict, origin)),
            SavedProof::Read(verdict) => Self::Read(ReadReport::new(verdict, origin)),
            SavedProof::Final(verdict) => Self::settled(verdict, origin),
            SavedProof::Soft(verdict) => Self::soft(verdict, origin),
        }
    }

    /// Describes a final receipt.
    pub(crate) fn settled(verdict: &FinalVerdict, origin: &str) -> Self {
        let report = VerdictReport::new(&verdict.verdict, origin);
        Self::Proven(VerdictReport { position: Some(verdict.place), ..report })
    }

    /// Describes a soft receipt.
    fn soft(verdict: &SoftVerdict, origin: &str) -> Self {
        let receipt = &verdict.receipt;
        Self::Soft(SoftReport {
            verified: false,
            verdict: if verdict.fresh { "soft" } else { "soft, not fresh" },
            fresh: verdict.fresh,
            id: receipt.id.clone(),
            sequencer: receipt.promise.0.clone(),
            standby: receipt.second.as_ref().map(|(name, _)| name.clone()),
            synced: receipt.seal.synced,
            position: receipt.place,
            epoch: receipt.seal.epoch,
            time: receipt.time.0,
            final_by: verdict.final_by.0,
            origin: origin.to_owned(),
            development: verdict.development,
            elapsed_ms: None,
        })
    }

    /// Adds the request's duration.
    pub(crate) fn with_elapsed(self, elapsed: Duration) -> Self {
        match self {
            Self::Read(report) => Self::Read(report.with_elapsed_ms(rounded_ms(elapsed))),
            Self::Proven(report) => Self::Proven(report.with_elapsed(elapsed)),
            Self::Soft(report) => {
                Self::Soft(SoftReport { elapsed_ms: Some(rounded_ms(elapsed)), ..report })
            }
        }
    }

    /// Returns the time that the quorum agreed on, or that the sequencer signed.
    pub(crate) fn time(&self) -> UnixMillis {
        match self {
            Self::Read(report) => UnixMillis(report.time),
            Self::Proven(report) => UnixMillis(report.time),
            Self::Soft(report) => UnixMillis(report.time),
        }
    }

    /// Returns one line, such as `soft: sequencer s0, final by 12:00:05 UTC, 1.1 ms, receipt ID`.
    pub(crate) fn line(&self) -> String {
        match self {
            Self::Read(report) => report.line(),
            Self::Proven(report) => report.line(),
            Self::Soft(report) => report.line(),
        }
    }
}

impl SoftReport {
    fn line(&self) -> String {
        let Self { verdict, sequencer, id, .. } = self;
        let seconds = self.final_by / 1000 % 86_400;
        let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
        let deadline = format!("{hours:02}:{minutes:02}:{:02} UTC", seconds % 60);
        let alone = if self.standby.is_none() { " alone" } else { "" };
        let elapsed = self.elapsed_ms.map_or_else(String::new, |ms| format!(", {ms:.1} ms"));
        let development = if self.development { " (development keys)" } else { "" };
        format!(
            "{verdict}: sequencer {sequencer}{alone}, final by {deadline}{elapsed}, receipt {id}\
             {development}"
        )
    }
}

fn rounded_ms(elapsed: Duration) -> f64 {
    (elapsed.as_secs_f64() * 10_000.0).round() / 10.0
}

/// Returns the JSON output for a failed verification.
pub(crate) fn unverified(failure: &Failure) -> serde_json::Value {
    serde_json::json!({
        "verified": false,
        "code": failure.code,
        "reason": failure.message,
    })
}

/// Rejects a response whose time is more than `max_age_s` seconds ago.
pub(crate) fn check_age(time: UnixMillis, max_age_s: Option<u64>) -> Result<(), Failure> {
    let Some(limit_s) = max_age_s else { return Ok(()) };
    let age_s = since_epoch().as_secs().saturating_sub(time.seconds());
    if age_s <= limit_s {
        return Ok(());
    }
    let message = format!("the answer was agreed {age_s} s ago; at most {limit_s} s are accepted");
    Err(Failure::not_verified("too-old", message)
        .hint("a gateway may replay old answers; ask another one, and check this machine's clock"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Digest, EntryFacts, Epoch, Index, Salt};

    fn verdict(fresh: bool, development: bool) -> Verdict {
        Verdict {
            signers: 3,
            replicas: 4,
            names: vec!["a/r0".into(), "a/r1".into(), "a/r2".into()],
            facts: EntryFacts {
                index: Index(17),
                epoch: Epoch(0),
                time: UnixMillis(1),
                state: Digest::ZERO,
                salt: Salt([0; 16]),
            },
            head: quorate_types::Head { size: 18, root: Digest::ZERO },
            fresh,
            development,
        }
    }

    #[test]
    fn a_verdict_is_printed_as_one_line() {
        let line = |fresh, development| {
            VerdictReport::new(&verdict(fresh, development), "o")
                .with_elapsed(Duration::from_micros(6_140))
                .line()
        };
        assert_eq!(line(true, false), "verified: 3 of 4 replicas, entry 17, 6.1 ms");
        assert_eq!(
            line(true, true),
            "verified: 3 of 4 replicas, entry 17, 6.1 ms (development keys)"
        );
        assert_eq!(line(false, false), "verified, not fresh: 3 of 4 replicas, entry 17, 6.1 ms");
    }

    #[test]
    fn a_verdict_without_a_duration_prints_none() {
        let report = VerdictReport::new(&verdict(true, false), "o");
        assert_eq!(report.line(), "verified: 3 of 4 replicas, entry 17");
    }

    #[test]
    fn a_changed_header_is_blamed_only_if_the_receipt_is_otherwise_valid() {
        let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../proof/testdata/layer2");
        let policy = crate::trust::read_policy(&dir.join("policy.txt")).unwrap();
        let (mut sent, response) = crate::files::read_saved(&dir).unwrap();
        let failure = |sent: &SentRequest| {
            let failure = AnyReport::verify_receipt(&policy, sent, &response).err().unwrap();
            assert_eq!(failure.code, "field-unbound");
            failure.message
        };
        sent.fields.push(("User-Agent".to_owned(), "another".to_owned()));
        sent.fields.push(("x-order".to_owned(), "7".to_owned()));
        assert!(failure(&sent).contains("`user-agent`"));
        sent.path += "/other";
        assert_eq!(failure(&sent), ReceiptError::Other.to_string());
    }

    #[test]
    fn a_verdict_names_what_it_trusts_besides_the_quorum() {
        for (end, model) in
            [("bft", None), ("bft/g0", None), ("hybrid", Some("hybrid")), ("ring/g0", Some("ring"))]
        {
            let origin = format!("shop.example/quorate/0123456789abcdef/{end}");
            let report = VerdictReport::new(&verdict(true, false), &origin);
            assert_eq!(serde_json::json!(report)["fault_model"].as_str(), model);
            assert_eq!(report.line().contains("with trusted counters"), end == "hybrid");
        }
    }
}
