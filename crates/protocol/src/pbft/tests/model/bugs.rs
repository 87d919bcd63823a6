//! Seeded bugs that the model check must find. Needs the feature `seeded-bugs`.

#![cfg(feature = "seeded-bugs")]

use super::*;

/// Asserts that the bug violates one of the properties. Other violations do not end the search.
fn assert_violates(bug: Bug, setting: Setting, properties: &[&'static str]) {
    let ends = HasDiscoveries::AnyOf(properties.iter().copied().collect());
    let result = check_until(Setting { bug: Some(bug), ..setting }, ends);
    for (name, run) in &result.violations {
        println!("violated: {name}\n  {run}");
    }
    assert!(properties.iter().any(|it| result.violations.contains_key(it)), "{bug}: {result:?}");
}

/// Whichever replica is Byzantine, the bug makes replicas disagree or commit what nobody proposed.
fn is_found(bug: Bug) {
    let harms = ["agreement", "a voter holds the proposal", "what is committed was proposed"];
    for byzantine in 0..3 {
        assert_violates(bug, Setting::new(byzantine), &harms);
    }
}

#[test]
#[ignore = "model: run by cargo xtask model"]
fn a_quorum_of_one_less_is_found() {
    is_found(Bug::QuorumMinusOne);
}

#[test]
#[ignore = "model: run by cargo xtask model"]
fn a_new_view_that_forgets_what_was_prepared_is_found() {
    is_found(Bug::NewViewForgetsPrepared);
}

#[test]
#[ignore = "model: run by cargo xtask model"]
fn votes_that_count_for_any_digest_are_found() {
    is_found(Bug::VotesOfAnyDigest);
}

/// A replica that commits on a short certificate then shows it in its view-change message, which
/// the others reject. Agreement survives: a quorum of valid messages still includes a correct
/// replica that voted for the decision, and that one has a full certificate.
#[test]
#[ignore = "model: run by cargo xtask model"]
fn a_collectors_certificate_without_a_quorum_is_found() {
    let setting = Setting::new(0).linear();
    assert_violates(Bug::ShortPreparesCount, setting, &["nobody correct is accused"]);
}

#[test]
#[ignore = "model: run by cargo xtask model"]
fn a_commit_for_a_proposal_that_was_not_accepted_is_found() {
    let setting = Setting::new(0).linear();
    assert_violates(Bug::CommitsUnacceptedHeader, setting, &["a voter holds the proposal"]);
}
