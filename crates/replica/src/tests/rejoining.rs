//! How a replica rejoins after it lost its disk.

use super::{transfer::certified, *};
use crate::recovery::rejoin::{Rejoining, VIEWS_APART_MAX, bound, is_valid, report, view};
use quorate_crypto::{VoteSigner, rejoin_claims};
use quorate_protocol::Verdict;
use quorate_types::{Rejoin, RejoinReport, Slot, StableCertificate, View};

const WINDOW: u64 = 16;

pub(super) fn claim(reporter: u16, executed: u64, in_view: u64) -> RejoinReport {
    RejoinReport {
        reporter: ReplicaId(reporter),
        executed: Slot(executed),
        view: View(in_view),
        stable: None,
        signature: Signature([0; 64]),
    }
}

pub(super) fn rejoin(reports: Vec<RejoinReport>) -> Rejoin {
    Rejoin { replica: ReplicaId(3), nonce: digest(1), reports }
}

fn certificate_of_slot(slots: u8) -> Arc<StableCertificate> {
    let (_, last, _) = written(slots);
    certified(&last)
}

#[test]
fn a_rejoin_needs_reports_of_a_quorum_of_others() {
    let is_accepted = |reporters: &[u16]| {
        let reports = reporters.iter().map(|&reporter| claim(reporter, 16, 0)).collect();
        is_valid(&rejoin(reports), committee())
    };
    assert!(is_accepted(&[0, 1, 2]));
    assert!(!is_accepted(&[0, 1]), "two reports are not a quorum");
    assert!(!is_accepted(&[0, 1, 1]), "one replica reports twice");
    assert!(!is_accepted(&[0, 1, 3]), "the rejoining replica reports itself");
    assert!(!is_accepted(&[0, 1, 9]), "a reporter is not a member");
}

#[test]
fn a_batch_lets_no_replica_rejoin_twice() {
    let returns = || Item::Rejoin(rejoin((0..3).map(|by| claim(by, 0, 0)).collect()));
    let judge = |items| admission().judge(&Batch { time: GENESIS, items }, None);
    assert_eq!(judge(vec![returns()]), Verdict::Accepted);
    assert_eq!(judge(vec![returns(), returns()]), Verdict::Refused);
}

#[test]
fn the_views_in_a_rejoin_must_be_close_together() {
    let views = |a, b, c| rejoin(vec![claim(0, 0, a), claim(1, 0, b), claim(2, 0, c)]);
    assert!(is_valid(&views(5, 9, 5 + VIEWS_APART_MAX), committee()));
    assert!(!is_valid(&views(5, 9, 6 + VIEWS_APART_MAX), committee()));
}

#[test]
fn a_reporter_cannot_inflate_the_bound_beyond_what_a_certificate_proves() {
    let exaggerated = rejoin(vec![claim(0, 40, 0), claim(1, 41, 0), claim(2, u64::MAX, 0)]);
    assert_eq!(
        bound(&exaggerated, WINDOW),
        Slot(6 * WINDOW),
        "genesis, three windows and three more"
    );
    let certificate = certificate_of_slot(8);
    let slot = certificate.slot().0;
    let mut correct = claim(0, slot + 3, 0);
    correct.stable = Some(certificate);
    let bounds = bound(&rejoin(vec![correct, claim(1, 2, 0), claim(2, 3, 0)]), WINDOW);
    assert_eq!(bounds, Slot(slot + 3 + 3 * WINDOW), "the highest executed slot and three windows");
}

#[test]
fn a_replica_rejoins_as_a_backup_in_a_view_above_all_that_it_may_have_reached() {
    let begins = |views: [u64; 3]| {
        let reports = (0..3).zip(views).map(|(by, view)| claim(by, 0, view)).collect();
        view(&rejoin(reports), committee())
    };
    assert_eq!(begins([0, 0, 0]), View(2));
    assert_eq!(begins([0, 8, 4]), View(10));
    assert_eq!(begins([1, 0, 0]), View(4), "it would lead view 3");
}

#[test]
fn one_byzantine_reporter_beyond_a_quorum_cannot_prevent_a_rejoin() {
    let committee = Committee::new(7, FaultModel::Bft).unwrap();
    let config = Config { me: ReplicaId(6), committee, ..config() };
    let nonce = digest(1);
    let mut rejoining = Rejoining::new(nonce);
    let views = [u64::MAX, 3, 4, 3, 3, 5];
    for (by, in_view) in (0..).zip(views) {
        assert!(rejoining.offer().is_none(), "r{by}");
        let reporter = Config { me: ReplicaId(by), ..config.clone() };
        let signer = VoteSigner::Mac { keyring: keyring(), replica: ReplicaId(by) };
        let report = report(&reporter, &signer, &nonce, ReplicaId(6), Slot(9), View(in_view), None);
        let verifier = Verifier::mac(committee, keyring(), policy());
        rejoining.add(&config, &verifier, &nonce, report);
    }
    let offer = rejoining.offer().expect("a quorum without the Byzantine replica");
    assert!(offer.reports.iter().all(|report| report.view < View(9)));
}

#[test]
fn a_report_is_taken_once_for_its_nonce_with_its_certificate_and_signature() {
    let config = Config { me: ReplicaId(3), ..config() };
    let nonce = digest(1);
    let answer = |by: u16, nonce: &Digest, stable| {
        let reporter = Config { me: ReplicaId(by), ..config.clone() };
        let signer = VoteSigner::Mac { keyring: keyring(), replica: ReplicaId(by) };
        report(&reporter, &signer, nonce, ReplicaId(3), Slot(9), View(1), stable)
    };
    let certificate = certificate_of_slot(8);
    let mut wrong = StableCertificate::clone(&certificate);
    wrong.record.slot = Slot(1_000_000);
    let mut rejoining = Rejoining::new(nonce);
    let mut add = |report| {
        rejoining.add(&config, &verifier(), &nonce, report);
        rejoining.offer().cloned()
    };
    add(answer(0, &nonce, Some(certificate.clone())));
    assert!(add(answer(1, &nonce, Some(Arc::new(wrong)))).is_none());
    assert!(add(answer(1, &digest(2), None)).is_none(), "the report is for another nonce");
    let mut moved = answer(1, &nonce, None);
    moved.executed = Slot(3);
    assert!(add(moved).is_none(), "the report was changed after signing");
    assert!(add(answer(0, &nonce, None)).is_none(), "this replica has already reported");
    assert!(add(answer(1, &nonce, None)).is_none(), "two reports are not a quorum");
    let offer = add(answer(2, &nonce, Some(certificate))).expect("a quorum");
    assert!(is_valid(&offer, committee()));
    let claims: Vec<_> = offer
        .reports
        .iter()
        .flat_map(|report| rejoin_claims(&config.domain, &nonce, ReplicaId(3), report))
        .collect();
    assert_eq!(claims.len(), 5, "three reports, two certificates");
    assert!(verifier().check(&claims));
}
