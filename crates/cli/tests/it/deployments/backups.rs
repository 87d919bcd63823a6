//! A program's backup shows its requests only to whoever has the common secret.

use super::Fixture;
use crate::running::gateway;
use std::fs;

const PASSWORD: &str = "correct-horse-battery";

#[test]
fn only_the_common_secret_opens_a_backups_requests() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    let user = &fixture.user;
    fixture.wait_until_serving();
    user.run(&["curl", "--data", PASSWORD, &gateway(&fixture.ready, 0)]).exits(0);
    let shows_password = |options: &str, name: &str| {
        let run = user.line(&format!("backup --config cluster/r0/quorate.toml{options} {name}"));
        assert!(!run.exits(0).stderr.contains("backup-plain"));
        let exchanges = fs::read(user.path(&format!("{name}/log/log-exchanges"))).unwrap();
        String::from_utf8_lossy(&exchanges).contains(PASSWORD)
    };
    crate::running::wait_for("a certified head with the request", || {
        let _ = fs::remove_dir_all(user.path("plain"));
        shows_password(" --plain", "plain")
    });
    assert!(!shows_password("", "backup"));

    let audit =
        |options: &str| user.line(&format!("audit --policy cluster/policy.txt{options} backup"));
    assert!(audit("").exits(0).stdout.contains("the backup is encrypted"));
    assert!(!audit(" --config cluster/r1/quorate.toml").exits(0).stdout.contains("encrypted"));
    // Without a config, the sandbox may hide the test's interpreter.
    let opened = audit(" --secret cluster/r1/keys/common.key");
    assert!(!format!("{opened:?}").contains("encrypted"), "{opened:?}");
    let refusal = audit(" --secret cluster/policy.txt").fails(2, "backup-secret");
    assert!(refusal.stderr.contains("keys/common.key"), "{refusal:?}");
}
