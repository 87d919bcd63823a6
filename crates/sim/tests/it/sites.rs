//! Replicas in sites: what crosses between them, and what they survive.

use quorate_protocol::EngineKind;
use quorate_sim::{
    Behaviour, Outcome, Plan,
    faults::{plan::Fault, sites::stories},
    fleet::{FleetConfig, Incident, LoadReport, Wan},
    run,
    search::swarm::Options,
    world::machine_id::MachineId,
};
use quorate_types::Time;
use std::{ops::Range, time::Duration};

const HOP: Duration = Duration::from_millis(50);
const VIEW_TIMEOUT: Duration = Duration::from_millis(2_400);

fn fleet(sites: usize) -> FleetConfig {
    let wan = Wan::even(vec![4; sites], HOP, 100_000_000);
    FleetConfig {
        requests: 60,
        view_timeout: VIEW_TIMEOUT,
        ..FleetConfig::in_sites(EngineKind::Steward, wan)
    }
}

/// Runs a client in each site. Some replicas die after a second.
fn killing(replicas: Range<u16>, other: Option<(u16, Incident)>) -> LoadReport {
    let all = replicas.map(|it| (it, Incident::Killed)).chain(other);
    let incidents = all.map(|(replica, it)| (Duration::from_secs(1), replica, it)).collect();
    let load = FleetConfig { incidents, clients: 3, ..fleet(3) }.run().unwrap();
    assert_eq!(load.answers.len(), 60);
    load
}

fn slowest(load: &LoadReport) -> Duration {
    load.answers.iter().map(|it| it.latency).max().unwrap()
}

#[track_caller]
fn passes(plan: Plan) -> Outcome {
    let (seed, outcome) = (plan.seed, run(plan));
    assert_eq!(outcome.failures, [], "seed {seed}");
    outcome
}

fn crash(mut plan: Plan, millis: u64, replicas: Range<u16>, empty: bool) -> Plan {
    let (at, down) =
        (Time::default().plus(Duration::from_millis(millis)), Duration::from_millis(300));
    let machines = replicas.map(MachineId).collect();
    plan.faults.push((at, Fault::Crash { machines, power: true, down, empty }));
    Plan { healed: plan.healed.max(at.plus(down)), checks_blame: false, ..plan }
}

#[test]
fn a_slot_takes_two_hops_and_one_message_less_than_the_square_of_the_sites() {
    for sites in [3, 5] {
        let load = fleet(sites).run().unwrap();
        let count = |kind| usize::try_from(load.wan_messages[kind]).unwrap();
        assert_eq!(count("SiteProposal") + count("SiteAccept"), 60 * (sites * sites - 1));
        assert_eq!((count("ExecProof") + 30) / 60, sites * sites - sites);
        let kinds: Vec<_> = load.wan_messages.keys().copied().collect();
        assert_eq!(kinds, ["ExecProof", "Progress", "SiteAccept", "SiteProposal", "Status"]);
        assert!((2 * HOP..HOP * 9 / 4).contains(&slowest(&load)), "{:?}", slowest(&load));
    }
}

#[test]
fn a_representative_that_withholds_is_replaced_in_the_same_view() {
    // A decision that is handed over in time is as good as an accept.
    for kind in ["SiteProposal", "SiteAccept Decided", "ExecProof"] {
        let load = killing(8..12, Some((4, Incident::Withholds(kind))));
        let (status, turn) = (&load.statuses[1], load.statuses[1].sites[0].representatives);
        assert_eq!((status.view.0, turn.0.0, turn.1.0), (0, 1, 5), "{kind}");
    }
}

#[test]
fn a_representative_that_withholds_only_accepts_costs_less_than_a_view_timeout() {
    let load = killing(8..12, Some((4, Incident::Withholds("SiteAccept"))));
    assert_eq!(load.statuses[1].view.0, 0);
    assert!(slowest(&load) < VIEW_TIMEOUT, "{:?}", slowest(&load));
}

#[test]
fn a_site_replaces_its_dead_primary_and_goes_on_leading() {
    let load = killing(0..1, None);
    assert_eq!(load.statuses[5].view.0, 1);
    assert!(slowest(&load) < 2 * VIEW_TIMEOUT, "{:?}", slowest(&load));
}

#[test]
fn the_next_site_takes_over_from_a_lost_one_within_four_view_timeouts() {
    let load = killing(0..4, None);
    assert_eq!(load.statuses[5].view.0, 4);
    assert!(slowest(&load) < 4 * VIEW_TIMEOUT, "{:?}", slowest(&load));
}

#[test]
fn every_story_of_sites_passes() {
    let views = stories::ALL.map(|story| passes(story(1)).views);
    assert_eq!(views[..5], [0; 5], "a faulty representative causes no view change");
}

#[test]
fn what_a_site_has_answered_survives_its_loss_at_any_moment() {
    for seed in 0..12 {
        passes(stories::losing(seed, u16::from(seed % 2 == 1), 400 + 23 * seed));
    }
}

#[test]
fn a_site_that_is_cut_off_for_many_windows_catches_up_and_deposes_nobody() {
    let (mut plan, duration) = (Plan { requests: 40, ..stories::calm(1) }, Duration::from_secs(40));
    plan.tuning.window = 4;
    plan.faults.push((Time::default(), plan.cut_site(2, duration)));
    let outcome =
        passes(Plan { healed: plan.healed.plus(duration), end: plan.end.plus(duration), ..plan });
    assert!(outcome.views == 0 && outcome.transfers >= 4, "{outcome:?}");
    let (fetched, lacked) = (outcome.checked["entries-fetched"], 4 * outcome.entries);
    assert!(fetched <= lacked, "its four replicas fetch {fetched} entries, and lack {lacked}");
}

#[test]
fn all_sites_may_lose_power_at_any_moment() {
    for seed in 0..12 {
        passes(crash(stories::calm(seed), 400 + 17 * seed, 0..12, false));
    }
}

#[test]
fn a_whole_site_rejoins_after_it_lost_its_disks() {
    for (seed, site) in [(0, 0..4), (1, 4..8)] {
        let mut plan = crash(stories::calm(seed), 600, site.clone(), true);
        plan.roles.faulty = site.map(quorate_types::ReplicaId).collect();
        assert!(passes(plan).rejoins >= 4);
    }
}

#[test]
fn a_disk_may_be_lost_while_another_site_takes_over() {
    for seed in 0..8 {
        let plan = stories::losing(seed, 0, 500);
        let timeout = u64::try_from(plan.tuning.view_timeout.as_millis()).unwrap();
        let mut plan = crash(plan, 500 + timeout * (7 + seed) / 4, 4..5, true);
        plan.roles.faulty = [quorate_types::ReplicaId(4)].into();
        assert!(passes(plan).rejoins > 0);
    }
}

#[test]
fn two_colluders_in_one_site_are_too_many_and_are_noticed() {
    let colluding = |replicas: &[u16]| Plan {
        roles: Plan::with_colluders(1, 12, replicas, Behaviour::CosignWrongly, &[]).roles,
        ..stories::calm(1)
    };
    passes(colluding(&[1, 5, 9]));
    let failures = run(colluding(&[4, 5])).failures;
    assert!(failures.iter().any(|it| it.to_string().contains("halts")), "{failures:?}");
}

#[test]
fn random_plans_with_sites_pass() {
    let options = Options { engine: EngineKind::Steward, real_one_in: 0, ..Options::new(0, 4) };
    (0..4).for_each(|seed| drop(passes(options.plan(seed))));
}
