//! Tests the engine with hand-made blocks. The command line's tests run the real CometBFT.

use super::*;
use crate::conformance::certificate_with;
use quorate_crypto::{Domain, Inbound, MacKeyring, Verified, Verifier, verify_one};
use quorate_proof::Origin;
use quorate_types::{FaultModel, Item, Outcome, UnixMillis};

const ME: ReplicaId = ReplicaId(1);

/// An engine whose replica judges at once, and refuses batches of an odd time.
struct Rig {
    engine: CometBft,
    verifier: Verifier,
    domain: Domain,
    now: Time,
    /// What the engine reported last.
    backlog: Backlog,
    room: u32,
}

fn committee() -> Committee {
    Committee::new(4, FaultModel::Bft).unwrap()
}

fn batch(time: u64) -> Batch {
    Batch { time: UnixMillis(time), items: Vec::new() }
}

fn certified(slot: u64, state: &str) -> Stable {
    Stable::certified(Arc::new(certificate_with(Slot(slot), state)))
}

impl Rig {
    fn new(window: u64) -> Self {
        let origin = Origin::parse("dev.localhost/quorate/0123456789abcdef/bft").unwrap();
        let keyring = MacKeyring::new(7);
        let policy = keyring.policy(&origin, committee()).unwrap();
        let config = CometBftConfig { me: ME, committee: committee(), window };
        Self {
            engine: CometBft::new(config),
            verifier: Verifier::mac(committee(), keyring, policy),
            domain: Domain::new(&origin.to_string()),
            now: Time(0),
            backlog: Backlog::default(),
            room: 0,
        }
    }

    fn started(window: u64, stable: Stable) -> Self {
        let mut rig = Self::new(window);
        rig.handle(Input::Start { records: Vec::new(), stable });
        rig.handle(Input::FromOrderer(FromOrderer::Available(true)));
        rig
    }

    fn verified(&self, message: Batch) -> Verified<Batch> {
        verify_one(&self.verifier, &self.domain, Inbound { via: ME, message }).unwrap().message
    }

    /// A block of batches with these times, 0 for junk.
    fn block(&mut self, number: u64, times: &[u64]) -> String {
        let command = |time: &u64| (*time > 0).then(|| self.verified(batch(*time)));
        let commands = times.iter().map(command).collect();
        let block = Block { number, time: UnixMillis(1_000 + number), commands };
        self.handle(Input::FromOrderer(FromOrderer::Decided(block)))
    }

    /// Handles an input, and describes its effects.
    fn handle(&mut self, input: Input<CometBft>) -> String {
        let mut inputs = vec![input];
        let mut words = Vec::new();
        while !inputs.is_empty() {
            let mut out = Outbox::new();
            self.engine.handle(self.now.into(), inputs.remove(0), &mut out);
            for effect in out.drain() {
                words.extend(match effect {
                    Effect::Judge { instance, slot, view, digest, proposal, fresh } => {
                        assert!(!fresh, "a block's time is not checked against a clock");
                        // The digest identifies the batch, so its proposed time does not matter.
                        assert!(proposal.unwrap().time.0 > 1_000);
                        let odd = (1..100).step_by(2);
                        let is_odd =
                            odd.into_iter().any(|it| digest_of(Some(&batch(it))) == digest);
                        let verdict = if is_odd { Verdict::Refused } else { Verdict::Accepted };
                        inputs.push(Input::Verdict { instance, slot, view, digest, verdict });
                        None
                    }
                    Effect::Commit { slot, state, own, .. } => {
                        Some(format!("{slot}={}{}", &state[9..], if own { " own" } else { "" }))
                    }
                    Effect::ToOrderer(ToOrderer::Order(batch)) => {
                        Some(format!("order({})", batch.time.0))
                    }
                    Effect::ToOrderer(ToOrderer::Processed { block }) => {
                        Some(format!("passed({block})"))
                    }
                    Effect::Enter { view, proposer, .. } => {
                        Some(format!("enter({view}, {proposer})"))
                    }
                    Effect::Returned(batch) => Some(format!("returned({})", batch.time.0)),
                    Effect::Forget { below } => Some(format!("forget({below})")),
                    Effect::ToOrderer(ToOrderer::Backlog(backlog)) => {
                        self.backlog = backlog;
                        None
                    }
                    Effect::Room(room) => {
                        self.room = room;
                        None
                    }
                    Effect::Timer { .. } => None,
                    other => panic!("{other:?}"),
                });
            }
        }
        words.join(", ")
    }

    fn wait(&mut self, seconds: u64) -> String {
        self.now = self.now.plus(Duration::from_secs(seconds));
        self.handle(Input::Timer(Timer))
    }
}

#[test]
fn only_canonical_positions_parse() {
    let position = BlockPosition { block: 17, commands: 2 };
    assert_eq!(
        (&*position.to_string(), position.to_string().parse()),
        ("cometbft 17 2", Ok(position))
    );
    for other in ["", "cometbft", "cometbft 1", "cometbft 1 2 3", "cometbft 01 2", "lanes 1 2"] {
        assert_eq!(other.parse::<BlockPosition>(), Err(BlockPositionError), "{other:?}");
    }
}

#[test]
fn only_the_valid_commands_of_a_block_fill_slots() {
    let mut rig = Rig::started(8, Stable::genesis());
    assert_eq!(rig.block(1, &[]), "passed(1)");
    assert_eq!(rig.block(2, &[2, 0, 3, 4]), "1=2 1, 2=2 4, passed(2)");
    assert_eq!(rig.block(3, &[0, 5]), "passed(3)");
    assert_eq!(rig.block(4, &[6]), "3=4 1, passed(4)");
    assert_eq!(rig.block(4, &[6]), "passed(4)", "a repeated block is only confirmed");
}

#[test]
fn a_block_waits_for_certificates_and_is_confirmed_when_it_is_fully_processed() {
    let mut rig = Rig::started(1, Stable::genesis());
    assert_eq!(rig.block(1, &[2, 4, 6, 8]), "1=1 1, 2=1 2");
    assert_eq!(
        rig.block(1, &[2, 4, 6, 8]),
        "",
        "a block that is still open is not processed twice"
    );
    assert_eq!(rig.handle(Input::Stable(certified(1, "cometbft 1 1"))), "forget(0), 3=1 3");
    let output = rig.handle(Input::Stable(certified(3, "cometbft 1 3")));
    assert_eq!(output, "forget(2), 4=1 4, passed(1)");
}

#[test]
fn a_restart_continues_after_the_certified_command() {
    let mut rig = Rig::new(8);
    let stable = certified(5, "cometbft 3 2");
    assert_eq!(rig.handle(Input::Start { records: Vec::new(), stable }), "passed(2)");
    assert_eq!(rig.block(3, &[2, 4, 6]), "6=3 3, passed(3)");
}

#[test]
fn an_epoch_begins_with_one_no_op_and_then_the_first_block() {
    for (stable, effects) in
        [(certified(5, ""), "6=0 0, passed(0)"), (certified(6, "cometbft 0 0"), "passed(0)")]
    {
        let mut rig = Rig::new(8);
        assert_eq!(rig.handle(Input::Start { records: Vec::new(), stable }), effects);
        assert_eq!(rig.block(1, &[2]), "7=1 1, passed(1)");
    }
}

#[test]
fn state_transfer_skips_blocks_and_parts_of_them() {
    let mut rig = Rig::started(1, Stable::genesis());
    assert_eq!(rig.block(1, &[2, 4, 6, 8]), "1=1 1, 2=1 2");
    let output = rig.handle(Input::Installed(certified(3, "cometbft 1 3")));
    assert_eq!(output, "forget(2), 4=1 4, passed(1)");
    assert_eq!(rig.block(2, &[2, 4, 6]), "5=2 1");
    let output = rig.handle(Input::Installed(certified(40, "cometbft 9 1")));
    assert_eq!(output, "passed(8), forget(39)");
    assert_eq!(rig.block(3, &[2]), "passed(8)");
    assert_eq!(rig.block(9, &[2, 4]), "41=9 2, passed(9)");
}

#[test]
fn a_block_behind_pruned_ones_waits_for_state_transfer() {
    let mut rig = Rig::started(8, Stable::genesis());
    assert_eq!(rig.block(9, &[2, 4]), "");
    assert_eq!(rig.handle(Input::Installed(certified(3, "cometbft 8 1"))), "passed(7)");
    let output = rig.handle(Input::Installed(certified(4, "cometbft 9 1")));
    assert_eq!(output, "passed(8), forget(0), 5=9 2, passed(9)");
}

#[test]
fn a_command_is_submitted_until_it_is_decided_or_times_out() {
    let mut rig = Rig::started(64, Stable::genesis());
    assert_eq!(rig.handle(Input::Propose(batch(2))), "order(2)");
    assert_eq!(rig.handle(Input::Propose(batch(4))), "order(4)");
    assert_eq!((rig.wait(1), rig.wait(2)), (String::new(), "order(2), order(4)".to_owned()));
    assert_eq!(rig.block(1, &[4]), "1=1 1 own, passed(1)");
    // Its own CometBFT exits. Another replica takes the requests, and waiting commands may be lost.
    let is_available = |is_available| Input::FromOrderer(FromOrderer::Available(is_available));
    assert_eq!(rig.handle(is_available(false)), "enter(0, r2)");
    assert_eq!(rig.handle(Input::Propose(batch(6))), "returned(6)");
    assert_eq!(rig.handle(Input::Suspect), "enter(0, r3)");
    assert_eq!(rig.handle(Input::Suspect), "enter(0, r0)");
    assert_eq!(rig.handle(Input::Suspect), "enter(0, r2)");
    assert_eq!(rig.handle(is_available(true)), "enter(0, r1), order(2)");
    assert_eq!(
        rig.wait(30),
        "returned(2), enter(0, r2)",
        "the engine gives up when CometBFT decides nothing"
    );
    assert_eq!(rig.block(2, &[]), "enter(0, r1), passed(2)");
}

#[test]
fn another_replica_takes_the_requests_of_one_whose_cometbft_never_starts() {
    let mut rig = Rig::new(8);
    rig.handle(Input::Start { records: Vec::new(), stable: Stable::genesis() });
    assert_eq!([rig.wait(1), rig.wait(2), rig.wait(1)], ["", "enter(0, r2)", ""]);
    assert_eq!(rig.handle(Input::FromOrderer(FromOrderer::Available(true))), "enter(0, r1)");
}

#[test]
fn undecided_commands_leave_room_for_outcomes() {
    let mut rig = Rig::started(32, Stable::genesis());
    assert_eq!(
        (rig.handle(Input::Propose(batch(2))), rig.engine.queue_usage()[0].count),
        ("order(2)".into(), 1)
    );
    rig.handle(Input::Propose(batch(4)));
    assert_eq!(rig.handle(Input::Propose(batch(6))), "returned(6)");
}

#[test]
fn an_outcome_behind_a_full_window_is_proposed_and_passed_on() {
    let mut rig = Rig::started(4, Stable::genesis());
    assert_eq!(rig.handle(Input::Propose(batch(20))), "order(20)");
    assert!(rig.block(1, &[2, 4, 6, 8]).ends_with("passed(1)"));
    assert_eq!((rig.backlog, rig.room), (Backlog { slots: 4, settled: Slot(0) }, 1));

    let outcome = Outcome { slot: Slot(1), reports: Vec::new() };
    let outcome = Batch { time: UnixMillis(22), items: vec![Item::Outcome(outcome)] };
    assert_eq!(rig.handle(Input::Propose(outcome.clone())), "order(22)");
    let commands = vec![Some(rig.verified(outcome))];
    let block = Block { number: 2, time: UnixMillis(1_002), commands };
    assert_eq!(rig.handle(Input::FromOrderer(FromOrderer::Decided(block))), "5=2 1 own, passed(2)");
    assert_eq!(rig.backlog, Backlog { slots: 5, settled: Slot(1) });

    rig.handle(Input::Stable(certified(2, "cometbft 1 2")));
    assert_eq!((rig.backlog, rig.room), (Backlog { slots: 3, settled: Slot(2) }, 0));
}

#[test]
fn a_primary_that_proposes_no_outcome_is_replaced() {
    let mut rig = Rig::started(32, Stable::genesis());
    assert_eq!(rig.handle(Input::SuspectPrimary), "enter(1, r1)");
    assert_eq!(rig.engine.view(), View(1));
}
