use super::*;

/// Configures one client and one region, so that each request is its own batch.
fn one_by_one(engine: EngineKind, replicas: u16, requests: usize) -> FleetConfig {
    let mut setting = FleetConfig::worldwide(engine, replicas);
    setting.regions.truncate(1);
    FleetConfig { clients: 1, requests, view_timeout: Duration::from_millis(800), ..setting }
}

#[test]
fn the_uplink_of_the_primary_limits_pbft_but_not_lanes() {
    let load = |engine| {
        let mut setting = FleetConfig::worldwide(engine, 7);
        // The links are slow enough to be the bottleneck.
        (setting.bits_per_s, setting.clients, setting.requests) = (20_000_000, 420, 2_500);
        setting.run().unwrap()
    };
    let (pbft, lanes) = (load(EngineKind::Pbft), load(EngineKind::DqPbft));
    let (alone, together) = (pbft.requests_per_s(), lanes.requests_per_s());
    // The primary sends a little over 512 bytes per request to each of six backups.
    let max = 20_000_000.0 / 8.0 / 6.0 / 512.0;
    assert!((0.5..=1.0).contains(&(alone / max)), "{alone}");
    assert!(together > 1.5 * alone, "{together}, {alone}");
    assert!(pbft.sent_bytes[0] > 4 * pbft.sent_bytes[1], "{:?}", pbft.sent_bytes);
}

#[test]
fn a_slow_replica_barely_delays_the_clients_of_others() {
    let latency = |times| {
        let incidents = vec![(Duration::ZERO, 6, Incident::Slowed(times))];
        let setting = FleetConfig::worldwide(EngineKind::DqPbft, 7);
        let load =
            FleetConfig { clients: 140, requests: 2_000, incidents, ..setting }.run().unwrap();
        (0..6).map(|gateway| load.median(|at| at == gateway)).sum::<Duration>()
    };
    let (even, uneven) = (latency(1), latency(10));
    assert!(uneven < even.mul_f64(1.1), "{uneven:?}, {even:?}");
}

/// The paper's figure 2 gives 7N for Destiny. It counts the messages that replicas send to
/// themselves, and omits ExecProof.
#[test]
fn destiny_sends_eight_messages_per_batch_and_peer() {
    for replicas in [3, 7, 19] {
        let mut messages = one_by_one(EngineKind::Destiny, replicas, 10).run().unwrap().messages;
        messages.retain(|kind, _| !["Status", "Progress"].contains(kind));
        // The last votes of the last batch may not have left when its client is answered.
        let others = u64::from(replicas) - 1;
        messages.values_mut().for_each(|count| *count = count.div_ceil(10));
        let each =
            [("PrePrepare", 2), ("Commit", 2), ("Collected", 2), ("Cosign", 1), ("ExecProof", 1)];
        assert_eq!(messages, each.map(|(kind, count)| (kind, count * others)).into());
    }
}

#[test]
fn a_withheld_commit_or_exec_proof_costs_no_view_change() {
    for (engine, collector) in [(EngineKind::LinearHybster, 0), (EngineKind::Destiny, 2)] {
        for (kind, requests) in [("Collected", 20), ("ExecProof", 300)] {
            let incidents = vec![(Duration::ZERO, collector, Incident::Withholds(kind))];
            let load = FleetConfig { incidents, ..one_by_one(engine, 3, requests) }.run().unwrap();
            assert_eq!(load.answers.len(), requests, "{engine:?}, {kind}");
            assert!(!load.messages.contains_key("HybsterViewChange"), "{engine:?}, {kind}");
        }
    }
}

#[test]
fn deputies_replace_a_collector_without_all_to_all_messages() {
    // Backups would pull a decision from the collector before they turn to a deputy.
    for (kinds, withheld, votes) in
        [("Collected Decided", "Collected", "Commit"), ("ExecProof", "ExecProof", "Cosign")]
    {
        let incidents = vec![(Duration::ZERO, 0, Incident::Withholds(kinds))];
        let setting = FleetConfig { incidents, ..one_by_one(EngineKind::LinearHybster, 19, 10) };
        let LoadReport { answers, messages, .. } = setting.run().unwrap();
        assert_eq!((answers.len(), messages.get("HybsterViewChange")), (10, None));
        assert!(messages[withheld] > 0 && messages[votes] < 10 * 18 * 5, "{messages:?}");
    }
}

#[test]
fn many_lanes_send_each_batch_once_over_long_distances() {
    let setting = FleetConfig { requests: 60, ..FleetConfig::worldwide(EngineKind::DqPbft, 16) };
    let messages = setting.run().unwrap().messages;
    let repeated = messages.get("Decided").copied().unwrap_or(0);
    assert!(repeated * 20 < messages["PrePrepare"], "{messages:?}");
    assert!(messages["Cosign"] < 2 * messages["PrePrepare"], "{messages:?}");
}

#[test]
fn a_primary_queues_no_more_proposals_than_arrive_in_time() {
    // Sending all proposals at once would take 2.4 s.
    let (payload, batch, clients, time_max) = (512 << 10, 1, 96, Duration::from_secs(10));
    let setting = FleetConfig::worldwide(EngineKind::Pbft, 4);
    let setting = FleetConfig { payload, batch, clients, time_max, requests: 130, ..setting };
    let load = FleetConfig { bits_per_s: 500_000_000, ..setting }.run().unwrap();
    assert_eq!(load.answers.len(), 130);
}

#[test]
fn even_batches_keep_distant_instances_busy_and_slow_down_no_other_load() {
    let rate = |(delay_ms, call_us, clients), has_even_batches, batch| {
        let wan = Wan::even(vec![1; 4], Duration::from_millis(delay_ms), 1_000_000_000);
        let program = Some(Program { call_time: Duration::from_micros(call_us), has_even_batches });
        let base = FleetConfig::in_sites(EngineKind::Pbft, wan);
        FleetConfig { clients, batch, program, requests: 30 * clients, ..base }
            .run()
            .unwrap()
            .requests_per_s()
    };
    let distant = (10, 2_000, 48);
    let [plain, even, fixed] =
        [(false, 512), (true, 512), (false, 24)].map(|(is_on, batch)| rate(distant, is_on, batch));
    assert!(even >= 0.95 * fixed && even >= 1.1 * plain, "{plain}, {even}, {fixed}");
    for load in [(0, 2_000, 48), (10, 0, 48), (10, 2_000, 1), (10, 5_000, 48)] {
        let [plain, even] = [false, true].map(|is_on| rate(load, is_on, 512));
        assert!(even >= 0.97 * plain, "{load:?}: {plain}, {even}");
    }
}

/// Returns for how long nothing is answered after these replicas have failed.
fn stall(config: FleetConfig, failed: std::ops::Range<u16>, incident: Incident) -> Duration {
    let incidents = failed.map(|it| (Duration::from_millis(1), it, incident)).collect();
    let load = FleetConfig { incidents, requests: 12, ..config }.run().unwrap();
    assert_eq!(load.answers.len(), 12);
    load.answers.iter().map(|it| it.latency).max().unwrap()
}

#[test]
fn large_clusters_skip_crashed_and_hanging_neighbours_without_a_timeout() {
    for (engine, n, seconds) in [
        (EngineKind::Pbft, 19, 5),
        (EngineKind::DqPbft, 19, 10),
        (EngineKind::Hybster, 13, 5),
        (EngineKind::Destiny, 13, 10),
    ] {
        for incident in [Incident::Killed, Incident::Hangs] {
            let stall = stall(one_by_one(engine, n, 0), 0..6, incident);
            println!("{engine:?}, {incident:?}: {stall:?}");
            assert!(stall.as_secs() < seconds);
        }
    }
}

#[test]
fn a_leading_site_without_a_quorum_is_replaced_before_it_has_tried_all_its_members() {
    let wan = Wan::even(vec![7; 3], Duration::from_millis(10), 1_000_000_000);
    let config = FleetConfig {
        view_timeout: Duration::from_secs(1),
        clients: 3,
        ..FleetConfig::in_sites(EngineKind::Steward, wan)
    };
    let stall = stall(config, 4..7, Incident::Hangs);
    println!("{stall:?}");
    assert!(stall.as_secs() < 12);
}

#[test]
fn a_stalled_ring_group_asks_the_ordering_group_ever_more_rarely() {
    let questions = |survivor: u16, seconds| {
        let others = (0..3).filter(|it| *it != survivor);
        let load = FleetConfig {
            incidents: others.map(|it| (Duration::ZERO, it, Incident::Hangs)).collect(),
            clients: 3,
            view_timeout: Duration::from_secs(1),
            time_max: Duration::from_secs(seconds),
            ..FleetConfig::in_groups(EngineKind::Ring, 1, 3)
        };
        load.run().unwrap().messages["Request"]
    };
    let in_second_minute = [0, 1, 2].map(|it| questions(it, 120) - questions(it, 60));
    assert!(in_second_minute.iter().all(|it| (1..=10).contains(it)), "{in_second_minute:?}");
}

#[test]
fn a_large_cluster_repeats_few_votes_on_full_links() {
    let wan = Wan::even(vec![4, 3, 3, 3, 3], Duration::from_millis(50), 2_500_000);
    let config = FleetConfig::in_sites(EngineKind::Pbft, wan);
    let load = FleetConfig { clients: 600, requests: 2_400, ..config }.run().unwrap();
    assert!(load.requests_per_s() > 180.0, "{}: {:?}", load.requests_per_s(), load.wan_bytes);
}

#[test]
fn linear_pbft_sends_five_messages_per_slot_and_peer_and_deputies_replace_its_collector() {
    let config = one_by_one(EngineKind::LinearPbft, 13, 10);
    let messages = config.run().unwrap().messages;
    let kinds = ["PrePrepare", "Prepare", "Prepares", "Commit", "Collected"];
    assert_eq!(kinds.map(|it| messages[it]), [10 * 12; 5]);
    for withheld in ["Prepares", "Collected"] {
        let incidents = vec![(Duration::ZERO, 0, Incident::Withholds(withheld))];
        let load = FleetConfig { incidents, ..config.clone() }.run().unwrap();
        assert_eq!((load.answers.len(), load.messages.get("ViewChange")), (10, None));
    }
}

#[test]
fn the_model_predicts_saturated_runs() {
    for engine in [EngineKind::Pbft, EngineKind::Destiny] {
        let config = FleetConfig::worldwide(engine, 19).saturated();
        let (load, model) =
            (config.run().unwrap(), capacity::estimate(&config, capacity::Design::Engine(engine)));
        let ratio = model.requests_per_s / load.requests_per_s();
        println!("{engine:?}: {ratio}, {}, {:?}", load.busiest, load.messages);
        assert!((0.8..1.2).contains(&ratio) && (load.busiest > 0.9) == engine.has_lanes());
    }
}

#[test]
#[ignore = "slow"]
fn heavy_requests_give_the_rate_of_single_ones_slow() {
    for engine in [EngineKind::Pbft, EngineKind::Destiny] {
        let mut heavy = FleetConfig::worldwide(engine, 19).saturated();
        // Responses come in bursts, and one burst can be a tenth of those in the usual 3 s.
        heavy.time_max = BACKLOG + Duration::from_secs(6);
        let single = FleetConfig { weight: NonZero::<u16>::MIN, ..heavy.clone() };
        let loads = [heavy, single].map(|config| config.run().unwrap());
        // With lanes the thread sets the rate, and how much it idles depends on the bursts.
        // Without them the primary's uplink does.
        let [heavy, single] = loads.map(|load| {
            let busy = if engine.has_lanes() { load.busiest } else { 1.0 };
            load.requests_per_s() / busy
        });
        println!("{engine:?}: {heavy}, {single}");
        assert!((0.95..1.05).contains(&(heavy / single)));
    }
}

#[test]
#[ignore = "slow"]
fn collectors_save_nine_tenths_of_the_votes_in_a_large_cluster_slow() {
    let [all, linear] = [EngineKind::DqPbft, EngineKind::LinearDqPbft].map(|engine| {
        let load = FleetConfig::worldwide(engine, 49).saturated().run().unwrap();
        println!("{engine:?}: {:?}", load.messages);
        let kinds = ["Prepare", "Prepares", "Commit", "Collected"];
        let votes: u64 = kinds.iter().filter_map(|it| load.messages.get(it)).sum();
        votes as f64 / load.answers.len() as f64
    });
    assert!(linear * 10.0 <= all, "{linear}, {all}");
}
