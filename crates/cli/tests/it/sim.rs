//! The `quorate sim` commands.

use crate::binary::{Run, User};
use serde_json::Value;

/// Parses standard output as one JSON object per line.
fn objects(run: &Run) -> Vec<Value> {
    run.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn a_swarm_ends_with_a_summary() {
    let user = User::new();
    let swarm = ["sim", "swarm", "--seeds", "6", "--first-seed", "40", "--output", "json"];
    let run = user.run(&swarm).exits(0);
    let done = objects(&run).pop().unwrap();
    assert_eq!(done["event"], "done");
    assert_eq!((done["seeds"].as_u64(), done["first_seed"].as_u64()), (Some(6), Some(40)));
    assert_eq!((done["violations"].as_u64(), done["stuck"].as_u64()), (Some(0), Some(0)));
    assert!(done["seeds_per_second_per_core"].as_f64().unwrap() > 0.0);
    for name in ["view_changes", "state_transfers", "snapshots", "rejoins"] {
        assert!(done["reached"][name].is_u64(), "{name}: {done}");
        assert!(done["reached_in_seeds"][name].as_u64().unwrap() <= 6, "{name}: {done}");
    }
    let again = objects(&user.run(&[&swarm[..], &["--threads", "1"]].concat()).exits(0));
    assert_eq!(again.last().unwrap()["hash"], done["hash"], "the same seeds, the same hash");
}

#[test]
fn a_swarm_prints_what_was_reached_and_injected() {
    let run = User::new().run(&["sim", "swarm", "--seeds", "4", "--replicas", "4"]).exits(0);
    for row in ["seeds      4 starting at 0", "replicas   4 in 4", "reached    ", "faults     "] {
        assert!(run.stdout.contains(row), "{row:?}: {run:?}");
    }
    assert!(run.stdout.ends_with("result     no violation, nobody stuck\n"), "{run:?}");
    assert_eq!(run.stderr, "", "a progress bar needs a terminal");
}

#[test]
fn a_traced_seed_of_layer_2_is_the_same_run_as_in_a_swarm() {
    let user = User::new();
    let layer2 = |options: &[&str]| {
        objects(&user.run(&[&["sim", "layer2", "--output", "json"], options].concat()).exits(0))
    };
    let done = layer2(&["--seeds", "1", "--first", "3", "--seconds", "600"]).pop().unwrap();
    assert_eq!((done["seeds"].as_u64(), done["violations"].as_u64()), (Some(1), Some(0)));
    let traced = layer2(&["--seed", "3"]);
    assert_eq!(traced[0]["event"], "trace");
    assert_eq!(traced.last().unwrap()["hash"], done["hash"]);
    user.run(&["sim", "layer2", "--seed", "3", "--seeds", "2"]).exits(2);
}

#[test]
fn an_engine_that_is_not_simulated_is_refused() {
    let user = User::new();
    let run = user.run(&["sim", "swarm", "--engine", "raft"]).fails(2, "config-unknown-engine");
    assert!(run.stderr.contains("pbft"), "{run:?}");
    user.run(&["sim", "swarm", "--replicas", "3"]).exits(2);
}

#[test]
fn a_run_prints_its_plan_its_outcome_and_how_to_repeat_it() {
    let user = User::new();
    let run = user.run(&["sim", "run", "view-change", "--seed", "7"]).exits(0);
    for row in ["seed 7", "fault      at 400ms  crash: r0, down for 2000ms", "view changes 1"] {
        assert!(run.stdout.contains(row), "{row:?}: {run:?}");
    }
    let again = "repeat     quorate sim run view-change --seed 7 --replicas 4\n";
    assert!(run.stdout.ends_with(again), "{run:?}");
    let json = user.run(&["sim", "run", "view-change", "--seed", "7", "--output", "json"]);
    assert_eq!(json.exits(0).json()["failures"], serde_json::json!([]));
    user.run(&["sim", "run", "nothing"]).exits(2);
    user.run(&["sim", "run"]).exits(2);
}

#[test]
fn a_trace_shows_messages_and_each_replicas_view() {
    let user = User::new();
    user.run(&["sim", "run", "view-change", "--trace", "trace.txt"]).exits(0);
    let trace = std::fs::read_to_string(user.path("trace.txt")).unwrap();
    for part in [": PrePrepare v0 s1 (", "leaves for view 1", "enters view 1 of r1", "crash: r0"] {
        assert!(trace.contains(part), "{part:?} is not in {trace}");
    }
    let run = user.run(&["sim", "run", "calm", "--trace", "-", "--output", "json"]).exits(0);
    let all = objects(&run);
    assert!(all.iter().any(|note| note["text"].as_str().is_some_and(|text| text.contains("asks"))));
    assert_eq!(all.last().unwrap()["event"], "done");
}

#[test]
fn a_saved_plan_gives_the_same_run() {
    let user = User::new();
    let json = |arguments: &[&str]| {
        let run = user.run(&[&["sim", "run", "--output", "json"], arguments].concat()).exits(0);
        objects(&run).pop().unwrap()
    };
    let drawn = json(&["swarm", "--seed", "40", "--save-plan", "plan.toml"]);
    assert_eq!(json(&["--plan", "plan.toml"])["hash"], drawn["hash"]);
    let plan = std::fs::read_to_string(user.path("plan.toml")).unwrap();
    user.write("plan.toml", plan.replace("clients", "cleints"));
    user.run(&["sim", "run", "--plan", "plan.toml"]).fails(2, "plan-malformed");
}

#[test]
fn a_run_is_drawn_as_svg() {
    let user = User::new();
    user.run(&["sim", "run", "view-change", "--svg", "run.svg", "--until", "600"]).exits(0);
    let svg = std::fs::read_to_string(user.path("run.svg")).unwrap();
    assert!(svg.starts_with("<svg ") && svg.ends_with("</svg>\n"), "{svg}");
    assert!(svg.contains("PrePrepare v0 s1") && svg.contains("crash: r0"), "{svg}");
    user.run(&["sim", "run", "calm", "--until", "600"]).exits(2);
}

#[test]
fn a_plan_that_does_not_fail_is_not_minimised() {
    let user = User::new();
    let run = user.run(&["sim", "run", "calm", "--minimise"]).exits(0);
    assert!(run.stderr.contains("nothing to minimise"), "{run:?}");
    assert!(!std::path::Path::new(&user.path("minimal.toml")).exists());
}

#[test]
fn crash_points_are_sampled_and_can_be_repeated() {
    let user = User::new();
    let crash_points = ["sim", "crash-points", "--course", "steady"];
    let run = user.run(&[&crash_points[..], &["--one-in", "40"]].concat()).exits(0);
    assert!(run.stdout.contains("crashes at ") && run.stdout.contains("\ntotal "), "{run:?}");
    let json = [&crash_points[..], &["--at", "7", "--output", "json"]].concat();
    let done = objects(&user.run(&json).exits(0)).pop().unwrap();
    assert_eq!((done["crashes"].as_u64(), done["failures"].as_u64()), (Some(2), Some(0)));
    user.run(&[&crash_points[..], &["--at", "1000000"]].concat()).fails(2, "place-unknown");
}

#[test]
fn calibration_prints_the_table_that_is_checked_in() {
    let run = User::new().run(&["sim", "calibrate"]).exits(0);
    let table = include_str!("../../../sim/data/costs.txt");
    let name = |line: &str| line.split_whitespace().next().map(str::to_owned);
    let names = |text: &str| -> Vec<_> {
        text.lines().filter(|line| !line.starts_with('#')).map(name).collect()
    };
    assert_eq!(names(&run.stdout), names(table));
}

#[test]
fn each_figure_is_written_as_a_table_and_a_chart() {
    let user = User::new();
    let small = ["--out", "to", "--replicas", "4", "--clients", "8", "--engine", "pbft,destiny"];
    for (name, rows) in [("replicas", 1), ("batch", 4), ("failed", 1), ("timeline", 24)] {
        user.run(&[&["sim", "figure", name], &small[..]].concat()).exits(0);
        let read = |kind| std::fs::read_to_string(user.path(&format!("to/{name}.{kind}")));
        let table = read("csv").unwrap();
        assert_eq!(table.lines().count(), 1 + 2 * rows, "{table}");
        let last = table.lines().last().unwrap().split(',').nth(2).unwrap();
        assert!(last.parse::<u32>().unwrap() > 0, "{table}");
        assert!(read("svg").unwrap().contains("destiny"));
    }
    let sizes = ["sim", "figure", "batch", "--out", "to", "--replicas", "4,7"];
    user.run(&sizes).fails(2, "sim-figure");
}

#[test]
#[ignore = "slow"]
fn the_manual_has_the_simulators_rates_for_the_dqbft_paper_slow() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../bench/simulated.md");
    let (user, page) = (User::new(), std::fs::read_to_string(page).unwrap().replace(',', ""));
    user.line("sim figure replicas --out to --replicas 301").fails(2, "sim-figure");
    user.line("sim figure replicas --out to --saturate --replicas 19,193,301 --engine destiny")
        .exits(0);
    let csv = std::fs::read_to_string(user.path("to/replicas.csv")).unwrap();
    let cell = |line: &str| {
        let rate = line.split(',').nth(2).unwrap();
        if line.ends_with("modelled") { format!("*{rate}*") } else { rate.to_owned() }
    };
    let row = page.lines().find(|it| it.starts_with("| `destiny` |")).unwrap();
    let stated: Vec<_> = row.split('|').map(str::trim).collect();
    assert_eq!(Vec::from_iter(csv.lines().skip(1).map(cell)), [2, 5, 6].map(|it| stated[it]));
}
