//! Calls to other services.

use quorate_sim::{Plan, run, world::network::Network};
use std::time::Duration;

#[test]
fn without_faults_a_call_is_sent_only_as_often_as_its_result_needs_and_never_twice_at_once() {
    for (n, f) in [(4, 1), (7, 2)] {
        let network = Network::even(Duration::from_millis(5), Duration::ZERO);
        let outcome =
            run(Plan { clients: 4, requests: 20, network, ..Plan::calm(1, n) }.with_outbox());
        assert_eq!(outcome.failures, []);
        let [single, confirmed, mixed, sent] =
            ["results-single", "results-confirmed", "results-mixed", "calls-sent"]
                .map(|it| outcome.checked[it]);
        assert_eq!(sent, single + (f + 1) * confirmed + (2 * f + 1) * mixed);
        assert_eq!(outcome.checked["calls-alone"], sent);
    }
}
