//! Computes a slot's answers from outcome reports.
//!
//! Every replica computes them itself, and all get the same result. A quorum's reports include at
//! least f + 1 from correct replicas. So if all n replicas reported one answer, every quorum has
//! f + 1 equal reports, and no outcome needs to be ordered. If f + 1 replicas report an answer, a
//! correct replica's instance gave it.
//!
//! With trusted counters, a quorum may include only one correct replica. A Byzantine replica could
//! then make the reports unanimous for some replicas and spoil the outcome for others. So every
//! outcome is ordered.

use quorate_crypto::{Claim, Claims, Domain, VoteSigner, report_statement};
use quorate_proof::ChainRules;
use quorate_protocol::Accusation;
use quorate_types::{
    Batch, Committee, Digest, Item, Outcome, ReplicaId, Report, Slot, Tally, Wire,
    bug::{Bug, seeded},
};
use std::collections::{BTreeMap, BTreeSet};

/// The charge for two different reports of one replica on one slot.
pub(crate) const DOUBLE_REPORT: &str = "double-report";

/// The result of one call.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Agreed {
    /// f + 1 replicas reported this answer.
    Answer(Digest),
    /// Instances answered, but no f + 1 of them gave the same answer.
    Disagree,
    /// Too few instances answered, so the call counts as not executed.
    Silent,
}

impl Agreed {
    /// The digest of the agreed answer, if there is one.
    pub(crate) fn digest(&self) -> Option<Digest> {
        match self {
            Self::Answer(digest) => Some(*digest),
            Self::Disagree | Self::Silent => None,
        }
    }
}

/// The outcomes in a batch.
pub(crate) fn in_batch(batch: &Batch) -> impl Iterator<Item = &Outcome> {
    batch.items.iter().filter_map(|item| match item {
        Item::Outcome(outcome) => Some(outcome),
        _ => None,
    })
}

/// Creates and signs this replica's report.
pub(crate) fn report(
    domain: &Domain,
    signer: &VoteSigner,
    reporter: ReplicaId,
    slot: Slot,
    answers: Vec<Option<Digest>>,
) -> Report {
    let signature = signer.sign(&report_statement(domain, slot, &answers));
    Report { reporter, slot, answers, signature }
}

/// Whether an outcome holds a quorum's reports on one slot, each with the same number of calls.
/// That number is right, because the quorum includes a correct replica. The signatures are verified
/// as the outcome's claims.
#[must_use]
pub fn is_valid(outcome: &Outcome, committee: Committee, calls_max: usize) -> bool {
    let Some(first) = outcome.reports.first() else { return false };
    let calls = first.answers.len();
    let equal = |report: &Report| report.slot == outcome.slot && report.answers.len() == calls;
    let ascends = outcome.reports.windows(2).all(|pair| pair[0].reporter < pair[1].reporter);
    let mut reporters = Tally::new(committee);
    reporters.extend(outcome.reports.iter().map(|report| report.reporter));
    ascends
        && (1..=calls_max).contains(&calls)
        && outcome.reports.iter().all(equal)
        && reporters.count() == outcome.reports.len()
        && (reporters.is_quorum() || seeded(Bug::OutcomeUnchecked))
}

/// The result of each call, from a valid outcome.
///
/// If an instance answered a call that counts as not executed, its later answers come from a state
/// that the log does not lead to. They do not count, except under rules V1.
pub(crate) fn results(outcome: &Outcome, committee: Committee, rules: ChainRules) -> Vec<Agreed> {
    let calls = outcome.reports.first().map_or(0, |report| report.answers.len());
    let mut reports: Vec<&Report> = outcome.reports.iter().collect();
    let result_of = |call| {
        let agreed = result(&reports, call, committee);
        if agreed == Agreed::Silent && rules > ChainRules::V1 {
            reports.retain(|report| report.answers.get(call) == Some(&None));
        }
        agreed
    };
    (0..calls).map(result_of).collect()
}

/// Whether f replicas alone cannot have prevented agreement: for each call, f + 1 reports are
/// equal, or f + 1 contradict any one answer. This holds for any 2f + 1 reports.
pub(crate) fn is_conclusive(outcome: &Outcome, committee: Committee) -> bool {
    let reports = &outcome.reports;
    let f = committee.f();
    let is_settled = |call: usize| {
        let answers = || reports.iter().filter_map(|report| *report.answers.get(call)?);
        let equal = answers().map(|one| answers().filter(|other| *other == one).count());
        let most = equal.max().unwrap_or(0);
        most > f || reports.len() - most > f
    };
    reports.len().max(committee.quorum()) > 2 * f
        || (0..reports.first().map_or(0, |it| it.answers.len())).all(is_settled)
}

fn result(reports: &[&Report], call: usize, committee: Committee) -> Agreed {
    let mut answered = Tally::new(committee);
    let mut equal: BTreeMap<Digest, Tally> = BTreeMap::new();
    for report in reports {
        if let Some(Some(answer)) = report.answers.get(call) {
            answered.add(report.reporter);
            equal.entry(*answer).or_insert_with(|| Tally::new(committee)).add(report.reporter);
        }
    }
    let enough = |tally: &Tally| {
        tally.has_one_correct()
            || seeded(Bug::OneReportIsEnough)
            || seeded(Bug::OneSiteAgrees) && tally.has_correct_in_any_site()
    };
    // If two answers have f + 1 reports each, take the more frequent, then the lower digest.
    let best = equal.iter().filter(|(_, tally)| enough(tally));
    let best = best.min_by_key(|(digest, tally)| (std::cmp::Reverse(tally.count()), **digest));
    match best {
        Some((digest, _)) => Agreed::Answer(*digest),
        None if answered.has_one_correct() => Agreed::Disagree,
        None => Agreed::Silent,
    }
}

/// The results, if all n replicas reported the same answers. They need no ordering. A missing
/// answer never counts as equal.
pub(crate) fn unanimous<'a>(
    mut reports: impl Iterator<Item = &'a Report>,
    committee: Committee,
) -> Option<Vec<Agreed>> {
    if committee.quorum() <= 2 * committee.f() {
        return None;
    }
    let first = reports.next()?;
    let agreed: Vec<_> = first.answers.iter().copied().collect::<Option<Vec<Digest>>>()?;
    let mut reporters = BTreeSet::from([first.reporter]);
    for report in reports {
        if report.answers != first.answers && !seeded(Bug::UnanimousUnchecked) {
            return None;
        }
        reporters.insert(report.reporter);
    }
    let all = reporters.len() == committee.n()
        || seeded(Bug::OneSiteIsUnanimous) && reporters.len() == committee.site().n();
    all.then(|| agreed.into_iter().map(Agreed::Answer).collect())
}

/// Accuses a replica of two different reports on one slot.
pub(crate) fn charge(first: &Report, second: &Report) -> Accusation {
    let evidence = vec![first.to_wire(), second.to_wire()];
    Accusation { replica: second.reporter, charge: DOUBLE_REPORT, evidence }
}

/// Whether evidence for `double-report` holds: the accused signed two different reports on one
/// slot. Both pieces are in wire form, as in an accusation. `check` verifies claims.
///
/// The check works offline, and needs only the committee's vote keys.
#[must_use]
pub fn is_valid_double_report(
    domain: &Domain,
    accused: ReplicaId,
    (first, second): (&[u8], &[u8]),
    check: impl Fn(&[Claim]) -> bool,
) -> bool {
    const BYTES_MAX: usize = 1 << 20;
    let read = |bytes| Report::from_wire(bytes, BYTES_MAX);
    let (Ok(first), Ok(second)) = (read(first), read(second)) else { return false };
    let mut claims = Vec::new();
    [&first, &second].into_iter().for_each(|report| report.claims(domain, &mut claims));
    first.reporter == accused
        && second.reporter == accused
        && first.slot == second.slot
        && first.answers != second.answers
        && check(&claims)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{FaultModel, Signature};

    /// An outcome for one call, with each replica's answer. 0 means no answer.
    fn outcome(answers: &[u8]) -> Outcome {
        let report = |(reporter, answer): (u16, &u8)| Report {
            reporter: ReplicaId(reporter),
            slot: Slot(1),
            answers: vec![(*answer > 0).then_some(Digest([*answer; 32]))],
            signature: Signature([0; 64]),
        };
        Outcome { slot: Slot(1), reports: (0..).zip(answers).map(report).collect() }
    }

    #[test]
    fn two_different_reports_of_three_are_inconclusive() {
        let three = Committee::new(3, FaultModel::Hybrid).unwrap();
        let sets: [&[u8]; 6] = [&[1, 1], &[0, 0], &[1, 2, 3], &[1, 0, 0], &[1, 2], &[1, 0]];
        let conclusive = sets.map(|answers| is_conclusive(&outcome(answers), three));
        assert_eq!(conclusive, [true, true, true, true, false, false]);
    }

    #[test]
    fn equal_reports_settle_nothing_if_a_double_report_could_spoil_the_outcome() {
        let [three, four] = [3, 4].map(|n| Committee::new(n, FaultModel::Hybrid).unwrap());
        assert_eq!(results(&outcome(&[1, 2]), three, ChainRules::NEWEST), [Agreed::Disagree]);
        assert!(unanimous(outcome(&[1; 3]).reports.iter(), three).is_none());
        assert!(unanimous(outcome(&[1; 4]).reports.iter(), four).is_some());
    }
}
