//! A service of a Compose file exits, and the others go on.

use super::{Fixture, compose::user_with_image};
use crate::{
    binary::Run,
    running::{Dev, wait_for},
};

/// The worker exits like a killed process after each job. `db` has no policy, and crashes on
/// demand.
const COMPOSE: &str = r#"
x-box: &box {x-quorate: {file: box.tar}, volumes: [log:/log]}
services:
  web: {<<: *box, ports: ["8000:80"], tmpfs: /var/run}
  db:
    <<: *box
    expose: [80]
    command: sh -c 'box & until rm /log/crash 2>/dev/null; do sleep 1; done; exit 1'
  worker:
    <<: *box
    restart: always
    command: >-
      sh -c 'printf s >>/tmp/starts; cat /tmp/starts >/log/starts;
      until rm /log/job 2>/dev/null; do sleep 1; done; printf j >>/log/done; exit 137'
volumes: {log: {}}
"#;

impl Fixture {
    fn with_exits(options: &str) -> Option<(Self, Dev)> {
        let user = user_with_image()?;
        user.write("compose.yaml", COMPOSE);
        Some(Self::of_user(user, format!("compose.yaml {options}").trim()))
    }

    fn check(&self) -> Run {
        self.user.line("status --check --config cluster/r0/quorate.toml")
    }

    /// Waits until the check fails with this text.
    fn wait_for_failed_check(&self, text: &str) {
        wait_for(text, || {
            let check = self.check();
            check.exit != 0 && check.stdout.contains(text)
        });
    }
}

#[test]
fn a_service_that_exits_starts_again_with_its_files_and_a_replay_agrees() {
    let Some((fixture, _dev)) = Fixture::with_exits("") else { return };
    for expected in ["ssj", "sssjj"] {
        fixture.shell(": >/log/job");
        wait_for("the worker's restart", || fixture.shell("cat /log/starts /log/done") == expected);
    }

    // Only a restart empties the program's temporary folder.
    fixture.shell("printf a >/var/kept; printf b >/run/lost; (sleep 1; kill 1) >/dev/null &");
    wait_for("the program's restart", || fixture.shell("cat /var/kept /run/lost") == "a");

    fixture.kill(3);
    let audit =
        "audit --policy cluster/policy.txt --config cluster/r0/quorate.toml cluster/r0/data";
    fixture.user.line(audit).exits(0);
    fixture.wait_until_serving();
    assert_eq!(fixture.shell("cat /log/done"), "jj");
}

#[test]
#[ignore = "long"]
fn a_server_without_a_policy_fails_the_check_until_the_printed_remedy_long() {
    let Some((fixture, _dev)) = Fixture::with_exits("") else { return };
    fixture.shell("printf photo >/log/upload; : >/log/crash");
    wait_for("the crash", || fixture.shell("box db || printf gone") == "gone");
    fixture.wait_for_failed_check("quorate deploy --again");
    fixture.deploy_files("--again").exits(0);
    assert_eq!(fixture.shell("box db && cat /log/upload"), "photo");
    wait_for("the check to pass", || fixture.check().exit == 0);
}

#[test]
#[ignore = "long"]
fn a_chain_that_an_exit_has_stopped_comes_back_with_the_printed_deployment_long() {
    let Some((fixture, _dev)) = Fixture::with_exits("--edition 5") else { return };
    // Its bundle lacks the policy, so the same file gives the running version.
    fixture.deploy_files("compose.yaml").fails(1, "deploy-same-version");
    // A rehearsal must see the data, which a page shows.
    let url = crate::running::gateway(&fixture.ready, 0);
    fixture.shell("printf photo20270110 >/log/upload");
    assert_eq!(fixture.user.run(&["curl", &url]).exits(0).stdout, "photo20270110");
    fixture.shell(": >/log/job");
    for _failure in 0..2 {
        let post = || fixture.user.run(&["curl", "--data", ":", &url]).stdout;
        wait_for("the outage", || post().contains("copies-silent"));
    }
    fixture.wait_for_failed_check("--edition 6");

    fixture.user.line(&format!("deploy compose.yaml --edition 6 {url}")).exits(0);
    fixture.wait_until_serving();
    fixture.shell(": >/log/job");
    wait_for("another job", || fixture.shell("cat /log/upload /log/done") == "photo20270110jj");
}
