//! Mounts that cover each other, as systemd creates them.

use super::*;

/// Stacks two mounts at each path. Its inner namespace locks their flags, and has no superuser.
const MACHINE: &str = r#"
for at in /proc/sys/fs/binfmt_misc "$HOME/opened/pair"; do
    [ -d "$at" ] || continue
    mount -t tmpfs lower "$at"
    mount -t tmpfs -o nosuid,nodev,noexec upper "$at"
done
exec unshare --map-user=1000 --map-group=1000 /proc/self/fd/0 start --config cluster/r0/quorate.toml
"#;

#[test]
fn stacked_mounts_leave_an_ordinary_user_its_namespaces_and_are_read_only() {
    if !machine::require(&[Mechanism::Namespaces]) {
        return;
    }
    let mut fixture = Fixture::for_each_user().last().unwrap();
    let mut nested = fixture.command("unshare");
    nested.args([
        "-Urm",
        "unshare",
        "--map-user=1000",
        "--map-group=1000",
        "unshare",
        "-U",
        "true",
    ]);
    if !nested.output().is_ok_and(|output| output.status.success()) {
        return skip("`unshare` cannot nest user namespaces");
    }
    fixture.write("opened/pair/covered", "");
    let line = "grep 'opened/pair .* upper' /proc/self/mountinfo; sleep 600";
    fixture.init(&["--run", line, "--agree", "namespaces"]);
    fixture.configure(|text| text.replace("[copy]\n", "[copy]\nopen = [\"../../opened\"]\n"));
    let mut start = fixture.command("unshare");
    start.args(["-Urm", "sh", "-ec", MACHINE]).stdin(fixture.binary.try_clone().unwrap());
    fixture.spawn(&mut start);
    let log = fixture.wait_for_output(" upper");
    assert!(log.contains("opened/pair ro,nosuid,nodev,noexec"), "{log}");
}
