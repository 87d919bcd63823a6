//! Checks the signatures and accusations of correct replicas during a run.

use crate::{
    checks::violation::{Check, Violation},
    world::{cluster::Cluster, keys::Signatures, process::PeerMessage},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_crypto::{Claim, Domain, Verifier};
use quorate_proof::{Policy, Strict};
use quorate_protocol::{
    Accusation,
    pbft::is_valid_evidence,
    wire::{Ballot, Body, Phase, Prepared, Vote},
};
use quorate_replica::{Message, is_valid_double_report, is_valid_wrong_result};
use quorate_types::{Digest, ReplicaId, Report, Slot, View};
use std::collections::BTreeMap;

/// Everything that correct replicas have signed, across restarts.
#[derive(Debug, Default)]
pub struct Witness {
    roots: BTreeMap<(ReplicaId, u64), Digest>,
    /// By replica, engine instance, phase, view and slot.
    votes: BTreeMap<(ReplicaId, u32, Phase, View, Slot), Digest>,
    reports: BTreeMap<(ReplicaId, Slot), Vec<Option<Digest>>>,
}

impl Witness {
    /// Checks a message from a correct replica against its earlier messages.
    ///
    /// # Errors
    /// The replica signed two roots for one log size, two votes for one view and slot, or two
    /// outcome reports for one slot.
    pub fn check_sent(&mut self, from: ReplicaId, message: &PeerMessage) -> Result<(), Violation> {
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
                    Body::Poll(Prepared { header, prepares, .. }) => {
                        let Some(&Ballot { signer, signature }) =
                            prepares.iter().find(|it| it.signer == from)
                        else {
                            return Ok(());
                        };
                        (Phase::Prepare, &Vote { header: *header, signer, signature })
                    }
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
        let accepted = self.votes.get(&(from, instance, Phase::Prepare, view, slot));
        if phase == Phase::Commit && accepted.is_some_and(|it| *it != digest) {
            return Err(Check::Signatures.broken(format!(
                "{from} commits what it has not accepted (view {view}, slot {slot})"
            )));
        }
        match *self.votes.entry((from, instance, phase, view, slot)).or_insert(digest) == digest {
            true => Ok(()),
            false => Err(Check::Signatures
                .broken(format!("{from} voted twice ({phase:?}, view {view}, slot {slot})"))),
        }
    }
}

/// Checks that a replica that kept its disk and its trusted counter accounts for everything that it
/// certified. Otherwise the cluster would stop once f others are silent, which few seeds try.
///
/// # Errors
/// The replica's view-change message has a gap.
pub fn check_no_gap(message: &PeerMessage) -> Result<(), Violation> {
    let Message::Engine(message) = message else { return Ok(()) };
    let Body::HybsterViewChange(view_change) = &message.body else { return Ok(()) };
    let known = view_change.base.as_ref().and_then(|base| base.summary.key(view_change.signer));
    if known != Some(view_change.key) || view_change.is_complete() {
        return Ok(());
    }
    let (view, instance) = (view_change.view, message.instance);
    Err(Check::Progress
        .broken(format!("a gap in its view change for view {view}, instance {instance}")))
}

/// Checks an accusation by a correct replica. The accused must be faulty, and any evidence must
/// convince a third party. Returns whether there was evidence.
///
/// # Errors
/// The reason why the accusation is wrong.
pub fn check_accusation(
    cluster: &Cluster,
    verifier: &Verifier,
    accusation: &Accusation,
    is_faulty: bool,
) -> Result<bool, Violation> {
    let Accusation { replica, charge, evidence } = accusation;
    if !is_faulty {
        let reason = format!("accuses the correct replica {replica} of {charge}");
        return Err(Check::Evidence.broken(reason));
    }
    if evidence.is_empty() {
        return Ok(false);
    }
    match verify_evidence(cluster, verifier, accusation) {
        Some(true) => Ok(true),
        _ => {
            Err(Check::Evidence
                .broken(format!("accuses {replica} of {charge} with invalid evidence")))
        }
    }
}

/// Verifies evidence as `quorate verify --evidence` does. That command knows only the policy's text
/// and the vote keys, reads two messages in base64, and supports four charges. Returns `None` if it
/// could not read the evidence.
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
    match (accusation.charge, cluster.keys.signatures) {
        ("wrong-result", Signatures::Macs) => {
            Some(is_valid_wrong_result(&policy, verifier, accused, &first, &second))
        }
        ("wrong-result", Signatures::Real) => {
            Some(is_valid_wrong_result(&policy, &Strict, accused, &first, &second))
        }
        ("equivocation" | "double-vote", _) => {
            let verifier = cluster.verifier();
            let domain = Domain::of(&policy);
            let read = Accusation { evidence: vec![first, second], ..accusation.clone() };
            Some(is_valid_evidence(&read, &domain, |claims| verifier.check(claims)))
        }
        ("double-report", _) => {
            let verifier = cluster.verifier();
            let domain = Domain::of(&policy);
            let check = |claims: &[Claim]| verifier.check(claims);
            Some(is_valid_double_report(&domain, accused, (&first, &second), check))
        }
        _ => None,
    }
}
