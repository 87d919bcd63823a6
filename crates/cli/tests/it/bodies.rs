//! Bodies of 32 MiB, which travel beside the order.

use crate::{
    binary::Person,
    running::{Dev, free_ports, gateway, pid, wait_for},
};
use rustix::process::{Signal, kill_process};

const LONGEST: usize = 32 << 20;

/// Written while r2 is frozen, read from r2 after it was killed, and after all were stopped.
fn outlives_its_replicas(engine: &str, program: &[&str], bytes: usize) {
    let person = Person::new();
    let body: String = (0..bytes / 4096).map(|page| format!("{page:>4096}")).collect();
    person.write("body", &body);
    let base = free_ports().to_string();
    let folder = [&["--dir", "cluster"], program].concat();
    let mut dev =
        Dev::start(&person, &[&folder[..], &["--engine", engine, "--port", &base]].concat());
    let ready = dev.event("ready");
    let url = |i| format!("{}/kv/large", gateway(&ready, i));
    let reads = |i| {
        let run = person.run(&["curl", &url(i), "--max-time", "100"]);
        assert!(run.exit != 0 || run.stdout == body, "another body came back");
        run.exit == 0
    };
    let r2 = pid(ready["replicas"][2]["pid"].as_u64().unwrap());
    kill_process(r2, Signal::STOP).unwrap();
    person.run(&["curl", "-X", "PUT", "-d", "@body", &url(1)]).exits(0);
    kill_process(r2, Signal::KILL).unwrap();
    wait_for("r2 to have the body", || reads(2));

    assert_eq!(dev.stop(), Some(0));
    let mut dev = Dev::start(&person, &folder);
    dev.event("ready");
    wait_for("the body after a restart", || reads(0));
    person.run(&["audit", &gateway(&ready, 0)]).exits(0);
    person.write("body", vec![b'x'; LONGEST + 1]);
    let refused = person.run(&["curl", "-X", "PUT", "-d", "@body", &url(0)]).exits(1);
    assert!(refused.stderr.contains("body-too-large"), "{refused:?}");
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn the_longest_body_passes_both_ways_and_reaches_a_replica_that_was_away() {
    outlives_its_replicas("pbft", &[], LONGEST);
}

#[test]
fn lanes_carry_large_bodies_the_same_way() {
    outlives_its_replicas("dqpbft", &[], 5 << 20);
}

#[test]
fn cometbft_orders_the_names_of_bodies_that_no_block_would_hold() {
    let Some(program) = crate::cometbft::program() else { return };
    outlives_its_replicas("cometbft", &["--cometbft", &program], 24 << 20);
}
