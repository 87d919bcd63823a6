//! Changes of members.

use quorate_protocol::EngineKind;
use quorate_sim::{
    faults::{
        members::Change,
        plan::{Fault, Plan},
        scenario::Scenario,
    },
    world::{machine_id::MachineId, run},
};
use quorate_types::{ReplicaId, Time};
use std::{collections::BTreeSet, time::Duration};

const ENGINES: [EngineKind; 2] = [EngineKind::Pbft, EngineKind::DqPbft];

fn plan(name: &str, engine: EngineKind, n: u16) -> Plan {
    Scenario::named(name).unwrap().plan_with_engine(engine, 1, Some(n))
}

#[test]
fn a_new_epoch_changes_its_view_if_its_first_primary_is_new() {
    for (engine, n) in ENGINES.into_iter().flat_map(|it| [(it, 4), (it, 7)]) {
        let outcome = run(plan("replace", engine, n));
        assert_eq!(outcome.failures, [], "{engine:?} {n}");
        assert!(outcome.views > 0 && outcome.injected["member-replaced"] == 1);
    }
}

#[test]
fn all_members_are_replaced_in_turn_while_the_log_is_pruned() {
    for engine in ENGINES {
        let at = Time(0).plus(Duration::from_secs(4));
        let replace = |id| Change { at, replaces: Some(ReplicaId(id)), ..Change::default() };
        let (changes, faults) = ((0..4).map(replace).collect(), Vec::new());
        let outcome = run(Plan { changes, faults, has_readers: true, ..plan("pruned", engine, 4) });
        assert_eq!(outcome.failures, [], "{engine:?}");
        assert_eq!(outcome.injected["member-replaced"], 4);
        assert!(outcome.checked["entries-alone"] > 0);
    }
}

/// In these runs a gateway is cut off at the start of a request, and no view changes.
#[test]
fn a_request_is_forwarded_again_after_a_partition() {
    let scenario = Scenario::named("swarm-members").unwrap();
    for (seed, n) in [(100_513, 4), (101_874, 6)] {
        assert_eq!(run(scenario.plan_with_engine(EngineKind::Pbft, seed, Some(n))).failures, []);
    }
}

fn ids(all: &[u16]) -> BTreeSet<ReplicaId> {
    all.iter().copied().map(ReplicaId).collect()
}

#[test]
fn another_proposal_overtakes_one_whose_new_member_never_comes() {
    for engine in ENGINES {
        let overtaken_after = Duration::from_secs(3);
        let changes = vec![Change {
            adds: ids(&[4]),
            removes: ids(&[0]),
            overtaken_after,
            ..Change::default()
        }];
        let outcome = run(Plan { changes, requests: 40, ..plan("calm", engine, 4) });
        assert_eq!(outcome.failures, [], "{engine:?}");
        assert_eq!((outcome.injected["epoch-change"], outcome.injected["learner"]), (1, 1));
    }
}

#[test]
fn a_cluster_grows_and_shrinks_while_a_replica_is_offline_and_the_log_is_pruned() {
    let at = Time(0).plus(Duration::from_secs(15));
    let change = |adds, removes| Change {
        at,
        adds: ids(adds),
        removes: ids(removes),
        without: ids(&[3]),
        ..Change::default()
    };
    let stories = [
        vec![change(&[4], &[]), change(&[5, 6], &[]), change(&[], &[0, 1, 5])],
        vec![change(&[4, 5, 6, 7], &[])],
    ];
    for (engine, changes) in
        ENGINES.into_iter().flat_map(|it| stories.clone().map(|story| (it, story)))
    {
        let (count, down) = (changes.len() as u64, Duration::from_secs(30));
        let offline =
            Fault::Crash { machines: vec![MachineId(3)], power: true, down, empty: false };
        let (faults, healed) = (vec![(Time(1), offline)], at.plus(down));
        let outcome = run(Plan {
            changes,
            faults,
            healed,
            end: healed.plus(down * 3),
            ..plan("pruned", engine, 4)
        });
        assert_eq!(outcome.failures, [], "{engine:?}");
        assert_eq!(outcome.injected["epoch-change"], count);
        assert!(outcome.checked["entries-alone"] > 0);
    }
}

#[test]
fn a_half_continues_the_log_and_refuses_the_other_tenants() {
    for engine in ENGINES {
        let outcome = run(Plan { requests: 30, ..plan("split", engine, 8) });
        assert_eq!(outcome.failures, [], "{engine:?}");
        assert!(outcome.injected["split"] == 1 && outcome.checked["refusals"] > 0);
    }
}
