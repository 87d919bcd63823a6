//! A replica that CometBFT orders in blocks, with instances that need an outcome for each slot.

use super::*;
use crate::{Effect, Input, Message, Recovered, Replica, outcomes::outcome};
use quorate_crypto::{Claims, Delivery, Inbound, VoteSigner, verify_one};
use quorate_protocol::{
    cometbft::{CometBft, CometBftConfig},
    orderer::{Block, FromOrderer, ToOrderer},
};
use quorate_types::{Slot, Time};
use std::time::Duration;

struct Rig {
    replica: Replica<CometBft>,
    now: Time,
    /// The outcomes that it has handed to CometBFT.
    outcomes: Vec<Batch>,
    /// The last block that it has executed completely.
    passed: u64,
}

fn signer(replica: u16) -> VoteSigner {
    VoteSigner::Mac { keyring: keyring(), replica: ReplicaId(replica) }
}

fn verified<M: Claims>(via: u16, message: M) -> Delivery<M> {
    verify_one(&verifier(), &config().domain, Inbound { via: ReplicaId(via), message }).unwrap()
}

impl Rig {
    /// Replica 0. Requests fill its window, and the first slot has a quorum's reports but not all.
    fn with_full_window() -> Self {
        let config = Config { has_instances: true, window: 4, ..config() };
        let engine =
            CometBft::new(CometBftConfig { me: config.me, committee: committee(), window: 4 });
        let replica =
            Replica::new(config, engine, Box::new(Kv), signer(0), cosigner(0), verifier());
        let mut rig = Self { replica, now: Time(1), outcomes: Vec::new(), passed: 0 };
        rig.handle(Input::Start(Box::new(Recovered {
            records: Vec::new(),
            lost: false,
            has_voted: false,
            log_size: 0,
            snapshot: None,
            items: Vec::new(),
            certificate: None,
            nonce: digest(1),
        })));
        rig.handle(Input::FromOrderer(FromOrderer::Available(true)));
        let batch = |number| Batch { time: GENESIS, items: vec![item(put(number, "a", "v"))] };
        rig.decide(1, (1..=4).map(batch).collect());
        for peer in 1..4 {
            let domain = super::config().domain;
            let answers = vec![None];
            let report = outcome::report(&domain, &signer(peer), ReplicaId(peer), Slot(1), answers);
            rig.handle(Input::Deliver(verified(peer, Message::Report(report))));
        }
        rig.wait(Duration::from_secs(1));
        rig
    }

    fn handle(&mut self, input: Input<CometBft>) {
        let mut effects = Vec::new();
        self.replica.handle(self.now, GENESIS, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::ToOrderer(ToOrderer::Order(batch)) => self.outcomes.push(batch),
                Effect::ToOrderer(ToOrderer::Processed { block }) => self.passed = block,
                _ => {}
            }
        }
    }

    fn decide(&mut self, number: u64, batches: Vec<Batch>) {
        let commands = batches.into_iter().map(|it| Some(verified(0, it).message)).collect();
        let block = Block { number, time: GENESIS, commands };
        self.handle(Input::FromOrderer(FromOrderer::Decided(block)));
    }

    fn wait(&mut self, duration: Duration) {
        self.now = self.now.plus(duration);
        self.handle(Input::Timer(crate::Timer::Engine(quorate_protocol::cometbft::Timer)));
    }
}

#[test]
fn a_slot_is_executed_although_its_outcome_comes_behind_a_full_window() {
    let mut rig = Rig::with_full_window();
    let outcomes = std::mem::take(&mut rig.outcomes);
    assert_eq!((outcomes.len(), rig.replica.status().executed), (1, Slot(0)));
    rig.decide(2, outcomes);
    assert_eq!((rig.passed, rig.replica.status().executed), (2, Slot(1)));
}

#[test]
fn an_outcome_that_was_given_up_is_proposed_again_in_the_same_view() {
    let mut rig = Rig::with_full_window();
    rig.wait(Duration::from_secs(60));
    rig.outcomes.clear();
    rig.decide(2, Vec::new());
    assert!(matches!(&rig.outcomes[..], [batch] if matches!(batch.items[..], [Item::Outcome(_)])));
}
