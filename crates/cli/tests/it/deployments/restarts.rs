//! A program that serves can be restarted.

use super::{COUNTER, Fixture};
use crate::running::{gateway, wait_for};
use std::fs;

/// Returns a counter whose reads count too. A request sleeps for the seconds in its path.
fn sleeping_counter() -> String {
    let sleep = "import time; time.sleep(int(self.path[1:] or 0)); text = read";
    let reads = "Counter.do_GET = Counter.do_POST\nhttp.server.HTTPServer";
    COUNTER.replace("text = read", sleep).replace("http.server.HTTPServer", reads)
}

impl Fixture {
    fn sleep(&self, method: &str, seconds: u32) -> String {
        let url = format!("{}/{seconds}", gateway(&self.ready, 0).trim_end_matches('/'));
        self.user.run(&["curl", "-X", method, &url]).stdout
    }

    fn log(&self, i: usize) -> String {
        fs::read_to_string(self.data(i).with_file_name("replica.log")).unwrap()
    }
}

#[test]
#[ignore = "long"]
fn a_slow_write_is_answered_and_an_endless_read_leaves_a_log_that_replays_long() {
    let options = ["--call-timeout", "3000"];
    let Some((fixture, _dev)) = Fixture::start_with(&sleeping_counter(), &options) else { return };
    assert_eq!(fixture.sleep("POST", 4), "1");
    wait_for("the warning", || fixture.log(0).contains("copy-slow"));
    assert!(!fixture.log(0).contains("copy-timed-out"));
    fixture.sleep("GET", 1_000);
    fixture.wait_for_count(1);
    assert_eq!(fixture.count(0).exits(0).stdout, "2");
    fixture.kill(1);
    fixture.wait_for_count(2);
}

#[test]
#[ignore = "long"]
fn deploying_again_rescues_a_log_that_cannot_be_replayed_long() {
    let options = ["--call-timeout", "6000"];
    let Some((fixture, _dev)) = Fixture::start_in(Some(1), &sleeping_counter(), &options) else {
        return;
    };
    let again = |operator: usize, version: &[&str]| {
        let config = format!("--config=cluster/r{operator}/quorate.toml");
        fixture.user.run(&[&["deploy", "--output=json", &config, "--again"], version].concat())
    };
    for round in 1..=3 {
        assert!(fixture.sleep("GET", 8).contains("copies-silent"));
        let count = 2 * round as u64;
        assert_eq!(fixture.count(0).exits(0).stdout, count.to_string());
        fixture.kill(round);
        wait_for("the replay to differ", || fixture.log(round).contains("replay-differs"));
        let first = again(round, &[]).exits(0).json();
        // The last operator comes too late.
        for operator in (0..4).filter(|operator| *operator != round) {
            again(operator, &[first["version"].as_str().unwrap()]).exits(0);
        }
        fixture.wait_for_count(count);
        let deployment = &fixture.status(0).unwrap()["deployment"];
        assert!(
            deployment["count"] == round && deployment["accepted"][0].is_null(),
            "{deployment}"
        );
    }
    fs::rename(fixture.data(0), fixture.user.home.path().join("lost")).unwrap();
    fixture.kill(0);
    fixture.wait_for_count(6);
}

#[test]
#[ignore = "long"]
fn an_audit_executes_every_version_and_says_where_one_is_missing_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    let deploy_and_count = |line: &str| {
        fixture.deploy(line).exits(0);
        fixture.count(0).exits(0).stdout
    };
    fixture.count(0).exits(0);
    assert_eq!(deploy_and_count(&format!("echo 'two {{}}' >form; {}", fixture.line)), "two 2\n");
    fixture.deploy_with("exit 3", &["--discard=/"]).fails(1, "program-ended");
    deploy_and_count(&fixture.line);
    // Only the third version reads this file, which belongs to the machine.
    fs::create_dir(fixture.user.path("machine")).unwrap();
    fixture.user.write("machine/form", "three {}");
    let third = format!("cat {} >form; {}", fixture.user.path("machine/form"), fixture.line);
    assert_eq!(deploy_and_count(&third), "three 4");
    fixture.wait_for_count(4);
    let audit = |folder: &str| {
        let options = ["--policy=cluster/policy.txt", "--config=cluster/r1/quorate.toml", folder];
        fixture.user.run(&[&["audit", "--output=json"], &options[..]].concat())
    };
    let version = fixture.status(1).unwrap()["copy"]["version"].take();
    // The replica may still write to that folder.
    let folder = fixture.data(1).join("versions").join(version.as_str().unwrap());
    fs::rename(folder, fixture.user.path("removed")).unwrap();
    assert_eq!(audit("cluster/r0/data").exits(0).json()["re_executed"], true);
    let partial = audit("cluster/r1/data").exits(0).json();
    assert!(
        partial["re_executed"] == false && partial["re_executed_through"].is_u64(),
        "{partial}"
    );
    let text = "audit --policy=cluster/policy.txt --config=cluster/r1/quorate.toml cluster/r1/data";
    assert!(!fixture.user.line(text).exits(0).stdout.contains("all answers equal"));
    fixture.user.write("machine/form", "other {}");
    assert!(audit("cluster/r0/data").exits(3).stdout.contains("audit-upstream-differs"));
}

#[test]
#[ignore = "long"]
fn an_audit_that_lacks_an_earlier_version_skips_only_that_one_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    // The first request reads this file, which belongs to the machine.
    fs::create_dir(fixture.user.path("machine")).unwrap();
    let form = fixture.user.write("machine/form", "first {}");
    fixture.deploy(&format!("cat {form} >form; {}", fixture.line)).exits(0);
    assert_eq!(fixture.count(0).exits(0).stdout, "first 1");
    let mut versions = Vec::new();
    for form in ["{} second", "{} third"] {
        fixture.user.write("app/form", form);
        fixture.deploy(&fixture.line).exits(0);
        fixture.count(0).exits(0);
        versions.push(fixture.status(1).unwrap());
    }
    let second = versions[0]["copy"]["version"].as_str().unwrap();
    fs::remove_dir_all(fixture.data(1).join("versions").join(second)).unwrap();
    let next = versions[1]["deployment"]["decided"].as_u64().unwrap() + 1;
    let audit =
        "audit --policy=cluster/policy.txt --config=cluster/r1/quorate.toml cluster/r1/data";
    wait_for("an audit from the third version's state", || {
        let report = fixture.user.line(audit).exits(0).stdout;
        report.contains(&format!("re-executed from entry {next} "))
            && report.contains("all answers equal")
            && report.contains("is missing, so the execution skipped")
    });
    // The entries before the missing version are still executed.
    fixture.user.write("machine/form", "other {}");
    fixture.user.line(audit).fails(3, "audit-upstream-differs");
}

#[test]
#[ignore = "long"]
fn a_version_drops_a_header_that_earlier_entries_keep_long() {
    let header = "self.send_header('X-By', sys.argv[-1][:-5] or 'all'); self.end_headers()";
    let Some((fixture, _dev)) =
        Fixture::start_with(&COUNTER.replace("self.end_headers()", header), &[])
    else {
        return;
    };
    let (url, line) = (gateway(&fixture.ready, 0), format!("{} {{i}}.host", fixture.line));
    let has_header =
        || fixture.user.run(&["curl", "-i", "-X", "POST", &url]).exits(0).stdout.contains("x-by");
    assert!(has_header());
    fixture
        .user
        .run(&["deploy", "--run", &line, "--files=app", "--volatile-field=X-By", &url])
        .exits(0);
    assert!(!has_header());
    fixture.user.run(&["deploy", "--again", &url]).exits(0);
    fixture.deploy(&format!("{line} # later")).exits(0);
    assert!(!has_header());
    fixture.kill(1);
    fixture.wait_for_count(3);
    let audit = "audit --policy cluster/policy.txt --config cluster/r0/quorate.toml cluster/r0";
    fixture.user.run(&Vec::from_iter(audit.split(' '))).exits(0);
}

#[test]
#[ignore = "long"]
fn a_checkpoint_on_demand_needs_two_operators_and_leaves_their_acceptances_long() {
    let options = ["--checkpoint-entries", "10000"];
    let Some((fixture, _dev)) = Fixture::start_with(COUNTER, &options) else { return };
    let again = |operator: usize, ticket: &str| {
        let config = format!("--config=cluster/r{operator}/quorate.toml");
        fixture.user.line(format!("deploy --output=json {config} --again {ticket}").trim_end())
    };
    let accept =
        |operator| fixture.deploy_as(operator, "--output=json --discard=/").exits(0).json();
    fixture.count(0).exits(0);
    fixture.user.write("app/form", "{} second");
    let version = [0, 1].map(accept)[0]["version"].clone();

    let first = again(1, "").exits(0).json();
    assert_eq!((&first["running"], &first["accepted"][0]["replica"]), (&false.into(), &1.into()));
    let ticket = first["version"].as_str().unwrap();
    again(2, ticket).exits(0);
    let has_state = |i| {
        fs::read_dir(fixture.data(i).join("versions"))
            .unwrap()
            .flatten()
            .any(|entry| entry.file_name().to_string_lossy().starts_with("kept-"))
    };
    wait_for("the checkpoint", || (0..4).all(has_state));
    let late = [3, 0].map(|operator| again(operator, ticket).exits(0).json());
    assert!(late[0]["running"] == true && late[0]["decided"] == late[1]["decided"], "{late:?}");
    assert_ne!(again(0, "").exits(0).json()["version"], ticket);

    let third = accept(2);
    assert_eq!((&third["version"], &third["running"]), (&version, &true.into()));
    assert_eq!(fixture.count(0).exits(0).stdout, "2 second");
}
