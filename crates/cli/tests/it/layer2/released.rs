//! Folders of release 0.2.0 whose sequencers have a tail that no replica has seen.
//!
//! `testdata/stored/write-layer2-tail.sh` wrote them. A key may be in use only once on a host, so
//! one test opens each folder in every way, in turn.

use super::{
    free_ports,
    members::{Members, NAMES, REPLICAS, SEQUENCERS, answered},
};
use crate::{
    binary::User,
    running::{Dev, EVENT_TIMEOUT, wait_for},
    situations::{Outcome, get, header, put},
    stored::{ArchiveLock, unpack_archive},
};
use quorate_proof::{SentRequest, parse_request, parse_response, receipt::SoftReceipt};
use serde_json::Value;
use std::{fs, process::Command, thread, time::Instant};

/// The saved exchanges whose records are not final.
const TAIL: [&str; 3] = ["tail-1", "tail-2", "tail-3"];

/// The number of moments of a sequencer's first start at which it is killed.
const MOMENTS: u32 = 6;

/// Unpacks a stored cluster, and changes nothing but its ports.
fn unpack(service: &str) -> (ArchiveLock, Members) {
    let (user, port) = (User::new(), free_ports());
    let archive =
        format!("{}/testdata/stored/layer2-tail-{service}.tar.xz", env!("CARGO_MANIFEST_DIR"));
    let lock = unpack_archive(archive.as_ref(), user.home.path());
    let read = |name: &str| fs::read_to_string(user.path(name)).unwrap();
    let config: toml::Table = read("cluster/r0/quorate.toml").parse().unwrap();
    let (_, old) = config["listen"]["gateway"].as_str().unwrap().split_once(':').unwrap();
    let old: u16 = old.parse().unwrap();
    let move_port = |text: String, offset: u16| {
        text.replace(&format!(":{}\"", old + offset), &format!(":{}\"", port + offset))
    };
    for name in NAMES {
        let file = if name.starts_with('s') { "sequencer.toml" } else { "quorate.toml" };
        let offsets = (0..3).flat_map(|step| (0..6).map(move |i| 100 * step + i));
        let name = format!("cluster/{name}/{file}");
        user.write(&name, offsets.fold(read(&name), move_port));
    }
    (lock, Members::open(user, port, ["sequencer", "sequencer.toml"]))
}

fn run_tool(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

/// Returns a saved request, and the status and soft receipt of its response.
fn saved(members: &Members, name: &str) -> (SentRequest, u16, SoftReceipt) {
    let read = |file| fs::read(members.user.path(&format!("{name}/{file}.http"))).unwrap();
    let mut sent = parse_request(&read("request")).unwrap();
    let response = parse_response(&read("response"), &sent.method).unwrap();
    sent.fields.retain(|(name, _)| !["host", "content-length"].contains(&&*name.to_lowercase()));
    let receipt = SoftReceipt::parse(header(&response.fields, "quorate-soft").unwrap());
    (sent, response.status, receipt.unwrap())
}

#[track_caller]
fn verdict(members: &Members, name: &str) -> String {
    let [request, response] = ["request", "response"].map(|it| format!("../{name}/{it}.http"));
    let verify = ["verify", "--policy", "policy.txt", "--request", &request];
    members.quorate(&[&verify[..], &["--response", &response]].concat()).exits(0).stdout
}

/// Checks that a running cluster has kept every promise of the earlier release.
fn check_whole(members: &Members, service: &str) {
    members.pair();
    let from = SEQUENCERS.map(|member| members.url(member)).join(",");
    for name in TAIL {
        assert!(verdict(members, name).starts_with("soft: "));
        let (id, folder) = (saved(members, name).2.id, format!("../{name}"));
        let receipt = ["receipt", "--policy", "policy.txt", "--from", &from, "--save", &folder];
        members.quorate(&[&receipt[..], &[&id]].concat()).exits(0);
    }
    for name in ["early", "final"].into_iter().chain(TAIL) {
        assert!(verdict(members, name).starts_with("verified: "));
        assert_eq!(members.send(get(name)).body, name);
        members.send(put(name, b"newer".to_vec()));
        let (sent, status, receipt) = saved(members, name);
        match members.finish(members.begin(sent)) {
            // The earlier release kept only the keys of the requests before its checkpoint.
            Outcome::Unknown if (service, name) == ("kv", "early") => {}
            outcome => {
                let again = answered(outcome);
                let first = (status, receipt.place, receipt.salt.0);
                assert_eq!((again.status, again.index, again.salt), first, "{name}");
            }
        }
        assert_eq!(members.send(get(name)).body, "newer", "a retry was executed again");
    }
    for sequencer in SEQUENCERS {
        assert_eq!(members.status(sequencer)["layer_version"], 2);
        assert!(!members.data(sequencer).join("checkpoint").exists());
    }
    let url = members.url(0);
    let mut audit = vec!["audit", "--output", "json", "--policy", "policy.txt", &url];
    audit.extend((service == "program").then_some("--config=r0/quorate.toml"));
    let report = members.quorate(&audit).exits(0).json();
    assert!(report["from"] == 0 && report["re_executed"] == true, "{report}");
}

fn open_with_dev(service: &str) {
    let (_lock, members) = unpack(service);
    let mut dev = Dev::start(&members.user, &["--dir", "cluster"]);
    dev.event("ready");
    check_whole(&members, service);
    assert_eq!(dev.stop(), Some(0));
}

/// Starts a sequencer, and returns its number of records and the position of its checkpoint.
fn recover(members: &mut Members, sequencer: usize) -> [Value; 2] {
    let (since, mut status) = (Instant::now(), Value::Null);
    members.start_one(sequencer);
    // `wait_for` would pause for most of a start, and the caller measures it.
    while status["soft"].is_null() {
        assert!(
            since.elapsed() < EVENT_TIMEOUT && members.processes[sequencer].try_wait().is_none()
        );
        thread::sleep(std::time::Duration::from_millis(2));
        status = members.status(sequencer);
    }
    ["soft", "checkpoint"].map(|name| status[name].clone())
}

/// Kills a sequencer at several moments of its first start, each time with the folder as the
/// earlier release left it. The next start must find as much as an undisturbed one.
fn interrupt_migration(members: &mut Members, sequencer: usize) {
    let (data, released) = (members.data(sequencer), members.path("released"));
    run_tool(Command::new("cp").arg("-a").args([&data, &released]));
    let since = Instant::now();
    let whole = recover(members, sequencer);
    let duration = since.elapsed();
    assert_eq!(whole[0], saved(members, TAIL[2]).2.place + 1);
    members.kill(sequencer);
    for moment in 1..=MOMENTS {
        fs::remove_dir_all(&data).unwrap();
        run_tool(Command::new("cp").arg("-a").args([&released, &data]));
        members.start_one(sequencer);
        let has_checkpoint = released.join("checkpoint").exists();
        let is_saving = || fs::read_dir(data.join("snapshots")).is_ok_and(|it| it.count() > 0);
        let since = Instant::now();
        // The last kill aims at the writing of the snapshot, which is over within milliseconds.
        while match moment == MOMENTS && has_checkpoint {
            true => !is_saving() && since.elapsed() < EVENT_TIMEOUT,
            false => since.elapsed() < duration * moment / MOMENTS,
        } {
            thread::sleep(std::time::Duration::from_micros(200));
        }
        members.kill(sequencer);
        assert_eq!(recover(members, sequencer), whole, "after a kill at moment {moment}");
        members.kill(sequencer);
    }
}

fn open_with_kills(service: &str) {
    let (_lock, mut members) = unpack(service);
    let configs = SEQUENCERS.map(|member| members.path(NAMES[member]).join("sequencer.toml"));
    let written = configs.each_ref().map(|path| fs::read(path).unwrap());
    interrupt_migration(&mut members, SEQUENCERS[0]);
    REPLICAS.into_iter().for_each(|replica| members.start_one(replica));
    let steps: [fn(&Value) -> bool; 3] = [
        |status| status["replicas_linked"].as_u64() > Some(0),
        |status| status["final"].is_u64() && status["final"] == status["soft"],
        |status| status["layer_version"] == 2,
    ];
    for is_reached in steps {
        SEQUENCERS.into_iter().for_each(|sequencer| members.start_one(sequencer));
        wait_for("the next step of the first start", || {
            SEQUENCERS.into_iter().any(|sequencer| is_reached(&members.status(sequencer)))
        });
        SEQUENCERS.into_iter().for_each(|sequencer| members.kill(sequencer));
    }
    SEQUENCERS.into_iter().for_each(|sequencer| members.start_one(sequencer));
    check_whole(&members, service);
    assert_eq!(configs.map(|path| fs::read(path).unwrap()), written);
}

#[test]
fn a_released_folder_with_a_checkpoint_and_a_tail_opens_whole() {
    open_with_dev("kv");
}

#[test]
fn a_released_folder_with_a_program_and_a_tail_opens_whole() {
    open_with_dev("program");
}

#[test]
#[ignore = "slow"]
fn kills_during_the_migration_of_a_released_folder_lose_nothing_slow() {
    open_with_kills("kv");
    open_with_kills("program");
}
