//! Watches what correct replicas sign and of whom they complain, while a run goes on.

use crate::{
    cluster::Cluster,
    keys::Signatures,
    process::Sent,
    violation::{Check, Violation},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_crypto::{Claim, Domain, Verifier};
use quorate_proof::{Policy, Strict};
use quorate_protocol::{
    Accusation,
    pbft::evidence_holds,
    wire::{Body, Phase, Vote},
};
use quorate_replica::{Message, double_report_holds, wrong_result_holds};
use quorate_types::{Digest, ReplicaId, Report, Slot, View};
use std::collections::BTreeMap;

/// What correct replicas signed so far, over all their lives: a restart forgets nothing.
#[derive(Debug, Default)]
pub struct Witness {
    roots: BTreeMap<(ReplicaId, u64), Digest>,
    /// By replica, instance of the engine, phase, view and slot.
    votes: BTreeMap<(ReplicaId, u32, Phase, View, Slot), Digest>,
    reports: BTreeMap<(ReplicaId, Slot), Vec<Option<Digest>>>,
}

impl Witness {
    /// A correct replica sends a message.
    ///
    /// # Errors
    /// What it contradicts: two roots for one size of the log, two votes for one place, or two
    /// reports on one slot.
    pub fn check_sent(&mut self, from: ReplicaId, message: &Sent) -> Result<(), Violation> {
        match message {
            Message::Cosign(cosign) => {
                let (size, root) = (cosign.head.size, cosign.head.root);
                match *self.roots.entry((from, size)).or_insert(root) == root {
                    true => Ok(()),
                    false => Err(Check::Signatures
                        .broken(format!("{from} cosigned two roots for size {size}"))),
                }
            }
            Message::Engine(message) => {
                let (phase, vote) = match &message.body {
                    Body::PrePrepare(proposal) => (Phase::PrePrepare, &proposal.vote),
                    Body::Prepare(vote) => (Phase::Prepare, vote),
                    Body::Commit(vote) => (Phase::Commit, vote),
                    _ => return Ok(()),
                };
                self.check_vote(from, message.instance, phase, vote)
            }
            Message::Report(report) => self.check_report(from, report),
            _ => Ok(()),
        }
    }

    fn check_report(&mut self, from: ReplicaId, report: &Report) -> Result<(), Violation> {
        let (key, answers) = ((from, report.slot), &report.answers);
        match self.reports.entry(key).or_insert_with(|| answers.clone()) == answers {
            true => Ok(()),
            false => {
                let slot = report.slot;
                Err(Check::Signatures.broken(format!("{from} reported twice on slot {slot}")))
            }
        }
    }

    fn check_vote(
        &mut self,
        from: ReplicaId,
        instance: u32,
        phase: Phase,
        vote: &Vote,
    ) -> Result<(), Violation> {
        let (view, slot, digest) = (vote.header.view, vote.header.slot, vote.header.digest);
        if vote.signer != from {
            return Ok(());
        }
        match *self.votes.entry((from, instance, phase, view, slot)).or_insert(digest) == digest {
            true => Ok(()),
            false => Err(Check::Signatures
                .broken(format!("{from} voted twice ({phase:?}, view {view}, slot {slot})"))),
        }
    }
}

/// A replica that kept its disk and its trusted counter can account for all that it certified.
/// Otherwise the cluster would stop as soon as f others are silent, which few seeds try.
///
/// # Errors
/// That its report in a change of view has a gap.
pub fn check_no_gap(message: &Sent) -> Result<(), Violation> {
    let Message::Engine(message) = message else { return Ok(()) };
    let Body::HybsterViewChange(view_change) = &message.body else { return Ok(()) };
    let known = view_change.base.as_ref().and_then(|base| base.summary.key(view_change.signer));
    if known != Some(view_change.key) || view_change.is_complete() {
        return Ok(());
    }
    let (view, instance) = (view_change.view, message.instance);
    Err(Check::Progress.broken(format!("a gap in its report for view {view}, instance {instance}")))
}

/// Judges an accusation by a correct replica: only Byzantine replicas may be accused, and evidence
/// must convince a third party. Gives whether there was evidence.
///
/// # Errors
/// Why the accusation is wrong.
pub fn check_accusation(
    cluster: &Cluster,
    verifier: &Verifier,
    accusation: &Accusation,
    is_faulty: bool,
) -> Result<bool, Violation> {
    let Accusation { replica, charge, evidence } = accusation;
    if !is_faulty {
        let reason = format!("accuses {replica} of {charge}, who did nothing wrong");
        return Err(Check::Evidence.broken(reason));
    }
    if evidence.is_empty() {
        return Ok(false);
    }
    match verify_evidence(cluster, verifier, accusation) {
        Some(true) => Ok(true),
        _ => Err(Check::Evidence
            .broken(format!("accuses {replica} of {charge} with evidence that proves nothing"))),
    }
}

/// What `quorate verify --evidence` makes of the file in which a node keeps an accusation: it knows
/// the text of the policy, and for votes the replicas' vote keys; it takes two messages in base64,
/// and four charges. `None` where it cannot read them.
fn verify_evidence(
    cluster: &Cluster,
    verifier: &Verifier,
    accusation: &Accusation,
) -> Option<bool> {
    let policy = Policy::parse(cluster.policy.text()).ok()?;
    let in_file = accusation.evidence.iter().map(|message| STANDARD.encode(message));
    let messages: Result<Vec<_>, _> = in_file.map(|text| STANDARD.decode(text)).collect();
    let [first, second] = messages.ok()?.try_into().ok()?;
    let accused = accusation.replica;
    match (accusation.charge, cluster.keys.signatures()) {
        ("wrong-result", Signatures::Macs) => {
            Some(wrong_result_holds(&policy, verifier, accused, &first, &second))
        }
        ("wrong-result", Signatures::Real) => {
            Some(wrong_result_holds(&policy, &Strict, accused, &first, &second))
        }
        ("equivocation" | "double-vote", _) => {
            let verifier =
                cluster.keys.membership(cluster.committee, policy.clone()).verifier().ok()?;
            let domain = Domain::new(policy.origin_text());
            let read = Accusation { evidence: vec![first, second], ..accusation.clone() };
            Some(evidence_holds(&read, &domain, |claims| verifier.check(claims)))
        }
        ("double-report", _) => {
            let verifier =
                cluster.keys.membership(cluster.committee, policy.clone()).verifier().ok()?;
            let domain = Domain::new(policy.origin_text());
            let check = |claims: &[Claim]| verifier.check(claims);
            Some(double_report_holds(&domain, accused, (&first, &second), check))
        }
        _ => None,
    }
}
