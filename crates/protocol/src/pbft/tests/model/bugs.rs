//! Seeded bugs that the model check must find. Needs the feature `seeded-bugs`.

#![cfg(feature = "seeded-bugs")]

use super::*;

/// Whichever replica is Byzantine, the bug makes replicas disagree or commit what nobody proposed.
fn is_found(bug: Bug) {
    for byzantine in 0..3 {
        let result = check(Setting { bug: Some(bug), ..Setting::new(byzantine) });
        for (name, run) in &result.violations {
            println!("violated: {name}\n  {run}");
        }
        assert!(
            HARMFUL_VIOLATIONS.iter().any(|it| result.violations.contains_key(it)),
            "{bug}: {result:?}"
        );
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

#[test]
#[ignore = "model: run by cargo xtask model"]
fn the_bugs_of_linear_phases_are_found() {
    for (bug, property) in [
        (Bug::ShortPreparesCount, "agreement"),
        (Bug::CommitsUnacceptedHeader, "a voter holds the proposal"),
    ] {
        let result = check(Setting { bug: Some(bug), ..Setting::new(0).linear() });
        assert!(result.violations.contains_key(property), "{bug}: {result:?}");
    }
}
