//! Sequencers that start from a checkpoint.

use crate::{base::TestBase, net::Network};
use quorate_rollup::thresholds::Thresholds;

#[test]
fn a_sequencer_restarts_from_a_checkpoint_that_lies_inside_a_batch() {
    let thresholds = Thresholds { checkpoint_records: 8, ..Thresholds::MAX };
    let mut net = Network::on(1, TestBase::new(false), thresholds);
    net.until("a pair", Network::is_settled);
    for round in 0..6 {
        for _ in 0..30 {
            net.put(net.leader().unwrap());
            net.run(4);
        }
        net.until("all final", Network::is_settled);
        assert!(net.checkpoint(round % 2) > 30 * round as u64);
        net.kill(round % 2);
        net.boot(round % 2);
        net.until("a pair again", Network::is_settled);
    }
    assert_eq!(net.check_promises(), 180, "final receipts outlast the checkpoints");
}
