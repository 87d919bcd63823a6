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

#[test]
fn a_sequencer_continues_from_its_checkpoint_alone_on_an_idle_chain() {
    let thresholds = Thresholds { checkpoint_records: 8, ..Thresholds::MAX };
    for seed in 0..8 {
        let mut net = Network::on(seed, TestBase::new(false), thresholds);
        net.until("a pair", Network::is_settled);
        for _ in 0..30 + seed {
            net.put(net.leader().unwrap());
            net.run(4);
        }
        net.until("all final", Network::is_settled);
        let number = seed as usize % 2;
        net.kill(number);
        net.restore_backup(number);
        net.boot(number);
        net.until("a pair again", Network::is_settled);
        let status = net.sequencer(number).status();
        assert!(status.checkpoint > 0, "{status:?}");
        assert_eq!((status.settled, status.installs), (30 + seed, 0));
    }
}
