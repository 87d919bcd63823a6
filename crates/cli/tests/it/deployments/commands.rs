//! `quorate exec`, `quorate logs` and `quorate export`.

use super::{COUNTER, Fixture};
use crate::{
    binary::Run,
    running::{gateway, wait_for},
    spawned::{Spawned, quorate_of},
};
use std::{fs, os::unix::fs::PermissionsExt as _};

/// Adds ten to the count. The placeholder must reach it as it is.
const ADD_TEN: &str = "echo $(($(cat count) + 10)) >sum; mv sum count; printf 'added {i}'; exit 7";

impl Fixture {
    fn exec_as(&self, operator: usize, line: &str) -> Run {
        let config = format!("--config=cluster/r{operator}/quorate.toml");
        self.user.run(&["exec", &config, "--", "sh", "-c", line])
    }

    /// Exports a member's data, and returns a file of it.
    pub(super) fn exported(&self, name: &str, file: &str) -> String {
        self.user.run(&["export", "--config=cluster/r1/quorate.toml", "--to", name]).exits(0);
        assert!(!self.data(1).join("export").exists());
        fs::read_to_string(self.user.path(&format!("{name}/work/{file}"))).unwrap()
    }
}

#[test]
#[ignore = "long"]
fn a_command_runs_once_and_a_late_operator_only_sees_its_result_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    assert_eq!(fixture.count(0).exits(0).stdout, "1");
    for operator in [0, 1] {
        assert!(fixture.exec_as(operator, ADD_TEN).exits(0).stdout.contains("accepted"));
    }
    assert_eq!(fixture.exec_as(2, ADD_TEN).exits(7).stdout, "added {i}");
    let late = fixture.exec_as(3, ADD_TEN).exits(7);
    assert!(late.stdout == "added {i}" && late.stderr.contains("already"), "{late:?}");
    assert_eq!(fixture.status(3).unwrap()["deployment"]["accepted"], serde_json::json!([]));
    assert_eq!(fixture.count(0).exits(0).stdout, "12");

    // A restore repeats it on the same files, and no checkpoint does.
    fixture.kill(1);
    assert_eq!(fixture.count(0).exits(0).stdout, "13");
    fixture.wait_for_count(13);
    let url = gateway(&fixture.ready, 0);
    fixture.user.run(&["deploy", "--again", &url]).exits(0);
    assert_eq!(fixture.count(0).exits(0).stdout, "14");
    fixture.deploy(&fixture.line).fails(1, "deploy-same-version");

    fixture.user.run(&["exec", "--url", &url, "sh", "-c", ADD_TEN]).exits(7);
    assert_eq!(fixture.count(0).exits(0).stdout, "25");
    fixture.user.run(&["exec", "--url", &url, "--in", "db", "true"]).fails(1, "program-options");
}

#[test]
fn a_command_that_is_replaced_or_interrupted_in_its_rehearsal_gets_no_vote() {
    if !crate::machine::require_rehearsals() {
        return;
    }
    let Some((fixture, _dev)) = Fixture::start() else { return };
    fixture.count(0).exits(0);
    let is_rehearsing = || fixture.data(0).join("rehearsal").exists();
    let exec = ["exec", "--config=cluster/r0/quorate.toml"];
    let start_slow = || {
        wait_for("the last rehearsal's end", || !is_rehearsing());
        let mut command = quorate_of(&fixture.user);
        let slow =
            Spawned::new(command.args(exec).args(["sleep", "500"]), fixture.user.path("log"));
        wait_for("the rehearsal", is_rehearsing);
        slow
    };
    let votes = || fixture.status(0).unwrap()["deployment"]["accepted"].take();

    let replaced = start_slow();
    fixture.user.run(&[&exec[..], &["--discard=/", "true"]].concat()).exits(0);
    wait_for("the refusal", || replaced.log().contains("has replaced this one"));
    let before = votes();
    assert_eq!(before.as_array().map(Vec::len), Some(1));

    drop(start_slow());
    wait_for("the rehearsal's end", || !is_rehearsing());
    fixture.count(0).exits(0);
    assert_eq!(votes(), before);
}

#[test]
#[ignore = "long"]
fn one_member_exports_every_answered_write_and_reads_the_output_without_the_others_long() {
    // It saves only when it stops.
    let program = COUNTER
        .replace("int(read(\"count\", \"0\")) + 1", "counted[0] = counted[0] + 1")
        .replace("open(\"count\", \"w\").write(str(count))", "print('\\33[1m', count, flush=True)")
        .replace(
            "class Counter",
            "import signal\ncounted = [int(read('count', '0'))]\n\
             def save(*_):\n    with open('count', 'w') as file: file.write(str(counted[0]))\n    \
             sys.exit()\nsignal.signal(signal.SIGTERM, save)\nclass Counter",
        );
    let Some((fixture, mut dev)) = Fixture::start_with(&program, &[]) else { return };
    assert_eq!(fixture.count(1).exits(0).stdout, "1");
    assert_eq!(fixture.exported("running", "count"), "1");
    fixture.user.run(&["deploy", "--again", &gateway(&fixture.ready, 0)]).exits(0);
    fixture.wait_until_serving();
    assert_eq!(fixture.exported("switched", "count"), "1");
    assert_eq!(fixture.count(1).exits(0).stdout, "2");
    dev.stop();
    assert_eq!(fixture.exported("alone", "count"), "2");
    let mode = fs::metadata(fixture.user.path("alone")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    fixture
        .user
        .line("export --config=cluster/r1/quorate.toml --to alone")
        .fails(2, "backup-exists");

    let output = fixture.user.line("logs --config=cluster/r1/quorate.toml").exits(0).stdout;
    let lines = Vec::from_iter(output.lines().filter(|line| line.starts_with(' ')));
    assert_eq!(lines, [" 1", " 2"], "{output}");
    fixture.user.line("logs db --config=cluster/r1/quorate.toml").fails(2, "arguments");

    // A state that is not the log's gives no export.
    fixture.user.shell("printf 9 >$(ls -d cluster/r1/data/versions/kept-*)/work/count");
    fixture
        .user
        .line("export --config=cluster/r1/quorate.toml --to wrong")
        .fails(1, "export-failed");
    assert!(!fs::exists(fixture.user.path("wrong")).unwrap());
}
