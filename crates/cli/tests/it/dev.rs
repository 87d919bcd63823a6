//! `quorate dev`, `init` and `start`: real processes on real ports and disks.

use crate::{
    binary::User,
    running::{Dev, EVENT_TIMEOUT, free_ports, gateway, pid, wait_for},
};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;
use std::{
    fs,
    net::TcpListener,
    process::{Command, Stdio},
};

fn replica_pid(ready: &Value, i: usize) -> Pid {
    pid(ready["replicas"][i]["pid"].as_u64().unwrap())
}

/// Writes a value through a gateway, and asserts that the response is verified.
#[track_caller]
fn put(user: &User, gateway: &str, key: &str, value: &str) {
    let url = format!("{gateway}/kv/{key}");
    let run = user.run(&["curl", "-X", "PUT", "-d", value, &url]).exits(0);
    assert!(run.stderr.starts_with("verified: 3 of 4 replicas, entry "), "{run:?}");
    assert!(run.stderr.contains("(development keys)"), "{run:?}");
}

/// Reads a value through a gateway, with a verified response.
#[track_caller]
fn get(user: &User, gateway: &str, key: &str) -> String {
    user.run(&["curl", &format!("{gateway}/kv/{key}")]).exits(0).stdout
}

fn is_ready(user: &User, gateway: &str) -> bool {
    let run = user.run(&["--output", "json", "status", gateway]);
    run.exit == 0 && serde_json::from_str::<Value>(&run.stdout).unwrap()["ready"] == true
}

#[test]
fn a_cluster_serves_proven_responses_survives_kills_and_resumes() {
    let user = User::new();
    let base = free_ports().to_string();
    let mut dev = Dev::start(&user, &["--dir", "cluster", "--port", &base]);
    let ready = dev.event("ready");
    for i in 0..4 {
        put(&user, &gateway(&ready, i), &format!("k{i}"), "hello");
        assert_eq!(get(&user, &gateway(&ready, 3 - i), &format!("k{i}")), "hello");
    }

    // A saved exchange is checked offline.
    let url = format!("{}/kv/k0", gateway(&ready, 1));
    user.run(&["curl", "--save", "saved", &url]).exits(0);
    let policy = ready["policy"].as_str().unwrap();
    let verify = ["verify", "--policy", policy, "--request", "saved/request.http", "--response"];
    user.run(&[&verify[..], &["saved/response.http"]].concat()).exits(0);

    // A second cluster in the same directory is refused while the first one runs.
    let second = user.run(&["dev", "--dir", "cluster"]).exits(1);
    assert!(second.stderr.contains("error[dev-running]"), "{second:?}");

    // The primary is killed. The others keep serving, and it restarts.
    kill_process(replica_pid(&ready, 0), Signal::KILL).unwrap();
    put(&user, &gateway(&ready, 1), "after", "primary died");
    assert_eq!(dev.event("died")["id"], 0);
    assert_eq!(dev.event("restarted")["id"], 0);
    wait_for("r0 to be ready again", || is_ready(&user, &gateway(&ready, 0)));
    assert_eq!(get(&user, &gateway(&ready, 0), "after"), "primary died");

    // The cluster keeps all data across a stop and a start.
    assert_eq!(dev.stop(), Some(0));
    let mut dev = Dev::start(&user, &["--dir", "cluster"]);
    let ready = dev.event("ready");
    assert_eq!(get(&user, &gateway(&ready, 2), "after"), "primary died");
    put(&user, &gateway(&ready, 2), "k0", "again");

    // It also keeps all data when every replica is killed at once.
    (0..4).for_each(|i| kill_process(replica_pid(&ready, i), Signal::KILL).unwrap());
    let events: Vec<_> = (0..8).map(|_| dev.events.recv_timeout(EVENT_TIMEOUT).unwrap()).collect();
    assert_eq!(events.iter().filter(|event| event["event"] == "restarted").count(), 4);
    wait_for("r1 to be ready again", || is_ready(&user, &gateway(&ready, 1)));
    assert_eq!(get(&user, &gateway(&ready, 1), "k0"), "again");
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn a_cluster_without_a_folder_leaves_nothing_behind() {
    let user = User::new();
    let base = free_ports().to_string();
    let mut dev = Dev::start(&user, &["--port", &base]);
    let ready = dev.event("ready");
    let folder = ready["dir"].as_str().unwrap().to_owned();
    assert!(fs::metadata(&folder).is_ok());
    assert_eq!(dev.stop(), Some(0));
    assert!(fs::metadata(&folder).is_err(), "{folder} is still there");
    for i in 0..4 {
        assert!(test_kill_process(replica_pid(&ready, i)).is_err(), "r{i} still runs");
    }
}

#[test]
fn replicas_exit_when_their_parent_is_killed() {
    let user = User::new();
    let base = free_ports().to_string();
    let mut dev = Dev::start(&user, &["--port", &base]);
    let ready = dev.event("ready");
    dev.child.kill().unwrap();
    dev.child.wait().unwrap();
    for i in 0..4 {
        wait_for("a replica to end", || {
            // Init reaps an orphaned zombie, but in a container it may remain. It counts as exited.
            let stat = format!("/proc/{}/stat", ready["replicas"][i]["pid"]);
            fs::read_to_string(stat).map_or(true, |stat| stat.contains(") Z "))
        });
    }
}

#[test]
fn a_port_in_use_is_named() {
    let user = User::new();
    let base = free_ports();
    let _held = TcpListener::bind(("127.0.0.1", base + 101)).unwrap();
    let run = user.run(&["dev", "--port", &base.to_string()]).exits(1);
    assert!(run.stderr.contains("error[port-in-use]"), "{run:?}");
    assert!(run.stderr.contains(&(base + 101).to_string()), "{run:?}");
}

#[test]
fn init_creates_a_cluster_once_and_never_overwrites_it() {
    let user = User::new();
    user.run(&["init", "--replicas", "4", "--dir", "c", "--name", "shop.example"]).exits(0);
    let policy = fs::read_to_string(user.path("c/policy.txt")).unwrap();
    assert!(policy.contains("/bft+"), "{policy}");
    let before = fs::read(user.path("c/r2/keys/vote.key")).unwrap();
    let again = user.run(&["init", "--replicas", "4", "--dir", "c"]).exits(1);
    assert!(again.stderr.contains("error[init-exists]"), "{again:?}");
    assert_eq!(fs::read(user.path("c/r2/keys/vote.key")).unwrap(), before);
    for (arguments, code) in [
        (&["--replicas", "3"][..], "config-no-quorum"),
        (&["--replicas", "101"], "init-ports"),
        (&["--port", "65400"], "init-ports"),
        (&["--host", "a", "--host", "b"], "init-hosts"),
        (&["--engine", "raft"], "config-unknown-engine"),
        (&["--service", "sql"], "config-unknown-service"),
        (&["--name", "no/name"], "config-value"),
    ] {
        let run = user.run(&[&["init", "--dir", "d"], arguments].concat()).exits(2);
        assert!(run.stderr.contains(&format!("error[{code}]")), "{run:?}");
    }
    assert!(fs::metadata(user.path("d")).is_err(), "something was written");
}

#[test]
fn the_operations_listeners_of_a_local_cluster_match_the_members_addresses() {
    for host in ["127.0.0.1", "127.0.0.2", "::1", "localhost"] {
        let user = User::new();
        user.run(&["init", "--dir", "c", "--host", host]).exits(0);
        let config = fs::read_to_string(user.path("c/r0/quorate.toml")).unwrap();
        let config: toml::Table = config.parse().unwrap();
        let advertised = config["members"][0]["operations"].as_str().unwrap();
        let listen_address = config["listen"]["operations"].as_str().unwrap();
        assert_eq!(
            advertised.replace("localhost", "127.0.0.1"),
            format!("http://{listen_address}")
        );
    }
}

#[test]
fn start_refuses_an_unusable_setup_with_one_clear_error() {
    let user = User::new();
    let base = free_ports().to_string();
    user.run(&["init", "--dir", "a", "--port", &base]).exits(0);
    user.run(&["init", "--dir", "b", "--port", &base]).exits(0);
    let start = |config: &str, code: &str| {
        let run = user.run(&["start", "--config", config]);
        assert!(run.exit == 1 || run.exit == 2, "{run:?}");
        assert!(run.stderr.contains(&format!("error[{code}]")), "{code}: {run:?}");
    };
    start("nowhere.toml", "config-unreadable");

    // Swap in another cluster's data, and then its keys.
    let swap = |what: &str| {
        fs::rename(user.path(&format!("a/r0/{what}")), user.path("aside")).unwrap();
        fs::rename(user.path(&format!("b/r0/{what}")), user.path(&format!("a/r0/{what}"))).unwrap();
        fs::rename(user.path("aside"), user.path(&format!("b/r0/{what}"))).unwrap();
    };
    swap("data");
    start("a/r0/quorate.toml", "foreign-data");
    swap("data");
    swap("keys");
    start("a/r0/quorate.toml", "key-not-listed");
    swap("keys");
    fs::remove_file(user.path("b/r0/keys/tls.key")).unwrap();
    start("b/r0/quorate.toml", "key-missing");

    // Another process holds the port.
    let held = TcpListener::bind(("127.0.0.1", base.parse().unwrap())).unwrap();
    start("a/r0/quorate.toml", "port-in-use");
    drop(held);

    // A copy of the directory is started while the original runs.
    let mut original = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["start", "--config", &user.path("a/r0/quorate.toml")])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let gateway = format!("http://127.0.0.1:{base}");
    wait_for("the replica", || user.run(&["status", &gateway]).exit == 0);
    let (from, to) = (user.path("a"), user.path("copy"));
    assert!(Command::new("cp").args(["-r", &from, &to]).status().unwrap().success());
    start("copy/r0/quorate.toml", "key-in-use");

    // A single replica is not ready, but SIGTERM still stops it cleanly.
    assert!(!is_ready(&user, &gateway));
    kill_process(pid(u64::from(original.id())), Signal::TERM).unwrap();
    wait_for("the replica to end", || original.try_wait().unwrap().is_some());
    assert_eq!(original.wait().unwrap().code(), Some(0));
}

/// Returns a replica's status.
fn status(user: &User, url: &str) -> Value {
    let run = user.run(&["--output", "json", "status", url]).exits(0);
    serde_json::from_str(&run.stdout).unwrap()
}

fn is_accused(user: &User, url: &str, id: u16, charge: &str) -> bool {
    let status = status(user, url);
    let divergent = status["divergent"].as_array().unwrap();
    divergent.iter().any(|entry| entry["id"] == id && entry["evidence"]["charge"] == charge)
}

#[test]
fn faults_that_an_operator_injects_are_masked_and_named() {
    let user = User::new();
    let base = free_ports();
    let mut dev = Dev::start(&user, &["--port", &base.to_string()]);
    let ready = dev.event("ready");
    let operations = format!("http://127.0.0.1:{}", base + 100);
    let url = |i| gateway(&ready, i);
    let set = |arguments: &[&str]| {
        user.run(&[&["fault"], arguments, &["--url", &operations]].concat()).exits(0);
    };

    // The other gateways still verify. r2's own gateway gives exit code 3, and the others keep its
    // signature as evidence.
    set(&["set", "r2", "--corrupt-responses"]);
    (0..3).for_each(|i| put(&user, &url(0), &format!("a{i}"), "hello"));
    let corrupted = user.run(&["curl", &format!("{}/kv/a1", url(2))]).exits(3);
    assert_eq!(corrupted.stdout, "", "an unproven body was shown");
    wait_for("evidence against r2", || is_accused(&user, &url(0), 2, "wrong-result"));
    let policy = ready["policy"].as_str().unwrap();
    let evidence = status(&user, &url(0))["divergent"][0].to_string();
    let file = user.write("evidence.json", &evidence);
    let verify = ["verify", "--policy", policy, "--evidence"];
    let run = user.run(&[&verify[..], &[&file]].concat()).exits(0);
    assert!(run.stdout.starts_with("convicted: r2 ("), "{run:?}");
    assert!(run.stdout.contains(" of wrong-result: "), "{run:?}");
    let innocent = evidence.replacen("\"id\":2", "\"id\":1", 1);
    let file = user.write("innocent.json", innocent);
    user.run(&[&verify[..], &[&file]].concat()).fails(3, "evidence-wrong");
    set(&["clear", "r2"]);
    assert_eq!(get(&user, &url(2), "a1"), "hello");

    // The idempotency key exposes a gateway that replays an old, valid response.
    set(&["set", "r3", "--replay"]);
    let replaying = format!("{}/kv/a2", url(3));
    user.run(&["curl", &replaying]).fails(3, "not-in-log");
    set(&["clear", "r3"]);

    // A mute backup is masked, and so is a slow one.
    set(&["set", "r3", "--mute"]);
    put(&user, &url(1), "b", "without r3");
    set(&["set", "r3", "--delay", "100"]);
    put(&user, &url(1), "b", "with a slow r3");
    set(&["clear", "r3"]);

    // A primary that equivocates is convicted, and replaced.
    let primary = status(&user, &url(0))["primary"].as_u64().unwrap();
    let other = usize::from(primary == 0);
    set(&["set", &format!("r{primary}"), "--equivocate"]);
    put(&user, &url(other), "c", "two faces");
    let accused = u16::try_from(primary).unwrap();
    wait_for("evidence against the primary", || {
        put(&user, &url(other), "c", "two faces");
        is_accused(&user, &url(other), accused, "equivocation")
    });
    // Vote keys are only in the configuration. `verify` accepts a whole status as evidence too.
    let full_status = status(&user, &url(other)).to_string();
    let (config, dir) = ("r0/quorate.toml", ready["dir"].as_str().unwrap());
    let config = format!("{dir}/{config}");
    let all = ["verify", "--policy", policy, "--evidence", "-", "--config", &config];
    let run = user.run_with(&all, &[], full_status.as_bytes()).exits(0);
    assert!(run.stdout.contains(&format!("convicted: r{primary} (")), "{run:?}");
    assert!(run.stdout.contains(" of equivocation: it signed two different proposals"), "{run:?}");
    let run = user.run_with(&all[..5], &[], full_status.as_bytes());
    run.fails(2, "evidence-needs-config");
    set(&["clear", &format!("r{primary}")]);

    // Evidence survives a restart of the replica that collected it.
    let evidence_at = |url: &str| status(&user, url)["divergent"].clone();
    let before = evidence_at(&url(other));
    kill_process(replica_pid(&ready, other), Signal::KILL).unwrap();
    dev.event("died");
    assert_eq!(dev.event("restarted")["id"], other);
    wait_for("the replica to be back", || is_ready(&user, &url(other)));
    assert_eq!(evidence_at(&url(other)), before);
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn a_replica_that_lost_its_disk_rejoins_and_serves() {
    let user = User::new();
    let base = free_ports().to_string();
    let mut dev = Dev::start(&user, &["--dir", "cluster", "--port", &base]);
    let ready = dev.event("ready");
    (0..5).for_each(|i| put(&user, &gateway(&ready, 0), &format!("k{i}"), "kept"));
    fs::remove_dir_all(user.path("cluster/r2/data")).unwrap();
    kill_process(replica_pid(&ready, 2), Signal::KILL).unwrap();
    assert_eq!(dev.event("died")["id"], 2);
    assert_eq!(dev.event("restarted")["id"], 2);
    wait_for("r2 to rejoin", || {
        let run = user.run(&["status", &gateway(&ready, 2)]);
        run.exit == 0 && is_ready(&user, &gateway(&ready, 2))
    });
    assert_eq!(get(&user, &gateway(&ready, 2), "k3"), "kept");

    // Its write-ahead log is complete again, so a restart needs no second rejoin.
    let before = status(&user, &gateway(&ready, 0))["height"].as_u64().unwrap();
    assert_eq!(dev.stop(), Some(0));
    let mut dev = Dev::start(&user, &["--dir", "cluster"]);
    let ready = dev.event("ready");
    put(&user, &gateway(&ready, 2), "again", "yes");
    let after = status(&user, &gateway(&ready, 2))["height"].as_u64().unwrap();
    assert!(after < before + 64, "it rejoined again: {before} slots, then {after}");
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn a_program_that_is_slow_to_exit_does_not_outlive_the_cluster() {
    let Some(python) = crate::agreed::python() else { return };
    let user = User::new();
    let server = "import http.server, signal, sys
signal.signal(signal.SIGTERM, lambda *_: None)
address = ('127.0.0.1', int(sys.argv[1]))
http.server.HTTPServer(address, http.server.SimpleHTTPRequestHandler).serve_forever()";
    fs::create_dir(user.path("app")).and(fs::write(user.path("app/server.py"), server)).unwrap();
    let base = free_ports().to_string();
    let run = format!("{python} server.py {{port}}");
    let options = ["--dir", "cluster", "--port", &base, "--run", &run, "--files", "app"];
    let mut dev = Dev::start(&user, &options);
    user.run(&["curl", &gateway(&dev.event("ready"), 0)]).exits(0);
    // The processes that run a program hold this lock until it has ended.
    let is_running = |i| {
        let lock = fs::File::open(user.path(&format!("cluster/r{i}/data/program/lock")));
        lock.is_ok_and(|lock| lock.try_lock().is_err())
    };
    assert!((0..4).any(is_running));
    assert_eq!(dev.stop(), Some(0));
    assert!(!(0..4).any(is_running));
}
