//! New versions of a program under load, and a leader whose program is down.

use super::members::{Members, NAMES, REPLICAS, SEQUENCERS, count};
use crate::{binary::Run, running::wait_for, situations::header};
use rustix::process::Signal;
use std::{fs, time::Instant};

/// Runs `quorate deploy` as one member's operator.
fn deploy(members: &Members, member: usize, line: &str) -> Run {
    let config = format!("{}/quorate.toml", NAMES[member]);
    members.quorate(&["deploy", "--config", &config, "--run", line, "--files", "../app"])
}

/// Has these sequencers and then all replicas deploy a version that puts `name` after each count.
/// Waits until it has responded.
fn roll_out(members: &Members, sequencers: &[usize], line: &str, name: &str) {
    members.user.write("app/form", format!("{{}} {name}"));
    for member in sequencers.iter().chain(&REPLICAS) {
        deploy(members, *member, line).exits(0);
    }
    members.wait_for_response(name, |response| response.body.ends_with(name.as_bytes()));
}

/// Asserts that the versions with these names responded, one after the other.
#[track_caller]
fn check_versions(members: &Members, expected: &[&str]) {
    let mut versions = members.check_counts();
    versions.dedup();
    assert_eq!(versions, expected);
}

#[test]
#[ignore = "long"]
fn deployments_under_load_change_no_receipt_even_if_the_leader_lacks_the_files_long() {
    let Some((mut members, line)) = Members::with_counter("50", "") else { return };
    members.under_load(&count(), |members| {
        roll_out(members, &SEQUENCERS, &line, "second");
        let (leader, standby) = members.pair();
        roll_out(members, &[standby], &line, "third");
        wait_for("the former leader to name what it lacks, and the standby to lead", || {
            members.status(leader)["instance"]["code"] == "deploy-missing"
                && members.status(standby)["role"] == "leading"
        });
        deploy(members, leader, &line).exits(0);
        // Either may lead now, because a leader that restarts slowly at a checkpoint yields.
        members.pair();
    });
    check_versions(&members, &["", "second", "third"]);
}

#[test]
#[ignore = "slow"]
fn a_version_that_does_not_start_is_rolled_back_under_load_and_changes_no_receipt_slow() {
    let Some((mut members, line)) = Members::with_counter("50", "") else { return };
    members.under_load(&count(), |members| {
        let broken = "echo no such shop; exit 3";
        // The third replica completes the quorum, so its operator is the first to see the failure.
        for member in [4, 5, 0, 1] {
            deploy(members, member, broken).exits(0);
        }
        for member in [2, 3] {
            let run = deploy(members, member, broken).fails(1, "program-ended");
            assert!(run.stderr.contains("no such shop"), "{run:?}");
        }
        for sequencer in SEQUENCERS {
            wait_for("a sequencer to name the failure", || {
                members.status(sequencer)["instance"]["code"] == "program-ended"
            });
        }
        roll_out(members, &SEQUENCERS, &line, "again");
        members.pair();
    });
    check_versions(&members, &["", "again"]);
}

#[test]
#[ignore = "slow"]
fn a_migration_without_a_request_is_kept_by_going_on_and_undone_by_going_back_slow() {
    let Some((members, line)) = Members::with_counter("1000", "") else { return };
    let deploy_everywhere = |line: &str| {
        for member in SEQUENCERS.iter().chain(&REPLICAS) {
            deploy(&members, *member, line).exits(0);
        }
        members.pair();
    };
    members.pair();
    deploy_everywhere(&format!("echo 70 >count; {line}"));
    members.user.write("app/form", "{} third");
    deploy_everywhere(&line);
    assert_eq!(members.send(count()).body, &b"71 third"[..]);
    deploy_everywhere(&format!("echo 500 >count; {line}"));
    deploy_everywhere(&line);
    assert_eq!(members.send(count()).body, &b"72 third"[..]);
}

#[test]
#[ignore = "long"]
fn a_leader_whose_program_stays_down_yields_to_the_standby_long() {
    let Some((mut members, _)) = Members::with_counter("1000", "") else { return };
    members.under_load(&count(), |members| {
        let (leader, standby) = members.pair();
        let switch = members.user.write(&format!("switches/down-{leader}"), "");
        members.processes[leader].descendant("counter.py").unwrap().signal(Signal::KILL);
        let (killed, signer) = (Instant::now(), format!(", by={}", NAMES[standby]));
        members.wait_for_response("from the standby", |response| {
            header(&response.headers, "quorate-soft").unwrap().contains(&signer)
        });
        println!("responses resumed after {:?}", killed.elapsed());
        let log = fs::read_to_string(members.processes[leader].log_path(&members.path("")));
        assert!(log.unwrap().contains("yielding to the standby"));
        fs::remove_file(switch).unwrap();
        assert_eq!(members.pair(), (standby, leader));
    });
    check_versions(&members, &[""]);
}
