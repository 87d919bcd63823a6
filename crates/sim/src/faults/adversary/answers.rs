//! Byzantine behaviour that concerns the answers of service instances.

use super::{Adversary, Behaviour};
use bytes::Bytes;
use quorate_crypto::report_statement;
use quorate_types::{Batch, Digest, Item, Outcome, Report, Response, Signature};
use std::sync::Arc;

/// For how many slots an adversary remembers its outcome reports.
const REPORTS_MAX: usize = 256;

impl Adversary {
    /// May falsify this replica's own outcome report. Retransmissions get the same version.
    pub(super) fn falsify_report(&mut self, report: Report) -> Report {
        let own = report.reporter == self.me && self.behaviours.contains(&Behaviour::ReportFalsely);
        if !own {
            return report;
        }
        if let Some(known) = self.reports.get(&report.slot) {
            return known.clone();
        }
        let mut altered = report;
        if self.decides_to(Behaviour::ReportFalsely, 700) {
            for at in 0..altered.answers.len() {
                let invented = self.invented_digest();
                altered.answers[at] = match self.rng.below(3) {
                    0 => None,
                    1 => Some(invented),
                    _ => altered.answers[at],
                };
            }
            // Sometimes the report also has the wrong number of calls.
            if self.rng.permille(100) {
                altered.answers.push(None);
            }
            altered = self.signed_report(altered);
        }
        self.reports.insert(altered.slot, altered.clone());
        if self.reports.len() > REPORTS_MAX {
            self.reports.pop_first();
        }
        altered
    }

    /// Returns a signed outcome report whose first answer is replaced.
    pub(super) fn other_report(&mut self, report: &Report) -> Report {
        let mut other = report.clone();
        let invented = self.rng.permille(500).then(|| self.invented_digest());
        if let Some(first) = other.answers.first_mut() {
            *first = invented;
        }
        self.signed_report(other)
    }

    /// May replace the body of an answer that a peer has requested.
    pub(super) fn falsify_answer(&mut self, mut response: Box<Response>) -> Box<Response> {
        if self.decides_to(Behaviour::AnswerWrongly, 700) {
            response.body = Bytes::from_static(b"made up");
        }
        response
    }

    /// May remove the outcomes from a proposal, or make them invalid.
    pub(super) fn tamper_with_outcome(&mut self, batch: &Arc<Batch>) -> Option<Arc<Batch>> {
        let is_outcome = |item: &Item| matches!(item, Item::Outcome(_));
        if !batch.items.iter().any(is_outcome) {
            return Some(batch.clone());
        }
        let mut other = Batch::clone(batch);
        if self.decides_to(Behaviour::WithholdOutcome, 1_000) {
            other.items.retain(|item| !is_outcome(item));
            return (!other.items.is_empty()).then(|| Arc::new(other));
        }
        if self.decides_to(Behaviour::ForgeOutcome, 700) {
            for item in &mut other.items {
                if let Item::Outcome(outcome) = item {
                    self.forge_outcome(outcome);
                }
            }
        }
        Some(Arc::new(other))
    }

    fn forge_outcome(&mut self, outcome: &mut Outcome) {
        let Some(own) = outcome.reports.iter().find(|it| it.reporter == self.me).cloned() else {
            outcome.reports.truncate(1);
            return;
        };
        let other = self.other_report(&own);
        match self.rng.below(4) {
            // Its own report is not enough, even if validly signed or repeated.
            0 => outcome.reports = vec![other],
            1 => outcome.reports = vec![other; outcome.reports.len()],
            2 => outcome.reports.truncate(self.cluster.committee.quorum_min() - 1),
            _ => {
                for report in &mut outcome.reports {
                    report.answers.clone_from(&other.answers);
                    report.signature = Signature([0x55; 64]);
                }
            }
        }
    }

    fn invented_digest(&mut self) -> Digest {
        let mut digest = Digest([0; 32]);
        digest.0[..16].copy_from_slice(&self.rng.draw_bytes());
        digest
    }

    fn signed_report(&self, mut report: Report) -> Report {
        let statement = report_statement(&self.cluster.domain, report.slot, &report.answers);
        report.signature = self.key().sign(&statement);
        report
    }
}
