//! A container image runs as it was built, and reaches nothing outside.

use super::Fixture;
use crate::{
    binary::User,
    running::{Dev, gateway, wait_for},
};
use std::fs;

/// Writes `1.tar` and `2.tar` as `docker save` does. Their `/tmp` links to where the folder
/// `outside` is while the sandbox builds its root.
const SAVE: &str = r#"
    mkdir -p root/bin root/etc root/srv outside saved; cp /bin/sh /bin/chown root/bin
    cp -L --parents $(ldd /bin/sh /bin/chown | grep -o '/[^ ]*\.so[^ ]*' | sort -u) root
    cc -o root/bin/counter counter.c; install start root; ln -s "/old$PWD/outside" root/tmp
    ln -s /srv root/data
    for release in 1 2; do
        echo $release >root/release; echo ${release}00 >root/srv/count
        tar -C root -cf saved/layer.tar .; hash=$(sha256sum saved/layer.tar | cut -c-64)
        echo '{"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": ["sha256:'$hash'"]},
            "config": {"Entrypoint": ["/start"], "Cmd": ["counter", "80"], "Env": ["ZONE=0"],
            "WorkingDir": "/data", "ExposedPorts": {"80/tcp": {}}, "StopSignal": "SIGUSR1"}}' \
            >saved/config.json
        echo '[{"Config": "config.json", "Layers": ["layer.tar"]}]' >saved/manifest.json
        tar -C saved -czf $release.tar .
    done"#;

const START: &str = r#"#!/bin/sh -e
    for path in /quorate/lock /quorate/agreed/secret /dev/new /proc/self/comm; do
        if (: >$path); then exit 1; fi
    done
    [ ! -e /quorate/output.log ]; [ -z "$PORT$QUORATE_VARIABLES" ]
    chown 472:472 /data/count; : >/tmp/left
    read release </release; echo $release$ZONE >/etc/zone
    exec "$@""#;

#[test]
#[ignore = "long"]
fn an_image_keeps_its_volume_and_its_variables_across_updates_and_in_a_backup_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    if !fixture.has("trace") || !fixture.has("namespaces") {
        return;
    }
    fixture.user.write("counter.c", include_str!("counter.c"));
    fixture.user.write("start", START);
    fixture.user.write("shop.env", "export ZONE='7'\r\n");
    fixture.user.shell(SAVE);
    let url = gateway(&fixture.ready, 0);
    let run = |line: &str| fixture.user.run(&Vec::from_iter(line.split(' ')));
    run(&format!("deploy --image 1.tar {url}")).fails(1, "program-options");
    // The first version must execute nothing, because the outsider below lacks its interpreter.
    run(&format!("deploy --image 1.tar --volume /data --env-file shop.env --unchecked {url}"))
        .exits(0);
    assert_eq!(fixture.count(0).exits(0).stdout, "101 in 17");
    run(&format!("deploy --run counter {url}")).fails(1, "program-options");
    run(&format!("deploy --image 2.tar {url}")).exits(0);
    assert_eq!(fixture.count(1).exits(0).stdout, "102 in 27");
    assert_eq!(fs::read_dir(fixture.user.path("outside")).unwrap().count(), 0);

    run("snapshot --config=cluster/r0/quorate.toml backup").exits(0);
    let audit =
        "audit --output json --policy cluster/policy.txt --config cluster/r1/quorate.toml backup";
    assert_eq!(run(audit).exits(0).json()["re_executed"], true);

    let outsider = User::new();
    let files = "backup cluster/policy.txt cluster/r2/keys/common.key";
    fixture.user.shell(&format!("cp -a {files} {}", outsider.path("")));
    let audit =
        ["audit", "--output=json", "--policy=policy.txt", "--secret", "common.key", "backup"];
    let report = outsider.run(&audit).exits(0).json();
    let first = fixture.status(0).unwrap()["copy"]["rules"]["first_version"].take();
    assert_eq!((&report["re_executed"], &report["first_version"]), (&true.into(), &first));
}

/// The counter is outside the volumes, so its first checkpoint is held.
fn start_with_a_hold() -> Option<(Fixture, Dev)> {
    let (fixture, dev) = Fixture::start_in(Some(4), super::COUNTER, &[])?;
    if !fixture.has("trace") || !fixture.has("namespaces") {
        return None;
    }
    fixture.user.write("counter.c", include_str!("counter.c"));
    fixture.user.write("start", START);
    fixture.user.shell(SAVE);
    let options = "--image 1.tar --volume /other --checkpoint-entries 20 --unchecked";
    fixture.user.line(&format!("deploy {options} {}", gateway(&fixture.ready, 0))).exits(0);
    (0..20).for_each(|_write| drop(fixture.count(0).exits(0)));
    let reason = fixture.wait_for_hold("requests have changed /srv, outside the volumes");
    assert!(reason.contains(r#"discard = ["srv"]"#) && reason.contains(ADVICE), "{reason}");
    Some((fixture, dev))
}

const ADVICE: &str = "--edition 6 --volume /srv";

#[test]
#[ignore = "long"]
fn a_file_outside_the_volumes_holds_a_switch_until_a_new_volume_adopts_it_long() {
    let Some((fixture, _dev)) = start_with_a_hold() else { return };
    let url = gateway(&fixture.ready, 0);
    let deploy =
        |options: &str| fixture.user.line(&format!("deploy --image 2.tar {options} {url}"));
    // Under edition 4, the volume would get the new image's counter.
    let refusal = deploy("--volume /srv").fails(1, "deploy-drops-data").stderr;
    assert!(refusal.contains(ADVICE), "{refusal}");
    deploy(ADVICE).exits(0);
    assert_eq!(fixture.count(1).exits(0).stdout, "121 in 20");
    let deployed = fixture.checkpoint(0);
    (0..20).for_each(|_write| drop(fixture.count(0).exits(0)));
    wait_for("a checkpoint", || fixture.checkpoint(0) > deployed + 1);
    assert_eq!(fixture.count(1).exits(0).stdout, "142 in 20");
    let own = "--config cluster/r0/quorate.toml cluster/r0/data";
    let audit =
        fixture.user.line(&format!("audit --output json --policy cluster/policy.txt {own}"));
    assert_eq!(audit.exits(0).json()["re_executed"], true);
}

#[test]
#[ignore = "long"]
fn a_member_that_lacks_the_adopting_version_keeps_no_state_without_those_files_long() {
    let Some((fixture, _dev)) = start_with_a_hold() else { return };
    fixture.stop_fetching(3);
    fixture.wait_until_serving();
    let deploy = |operator: usize| {
        let config = format!("--config cluster/r{operator}/quorate.toml");
        fixture.user.line(&format!("deploy {config} --image 2.tar {ADVICE}")).exits(0)
    };
    (0..3).for_each(|operator| drop(deploy(operator)));
    assert_eq!(fixture.count(0).exits(0).stdout, "121 in 20");
    wait_for("the others' state", || {
        let status = fixture.status(3).unwrap_or_default();
        status["copy"]["code"] == "deploy-missing" && fixture.checkpoint(3) == fixture.checkpoint(0)
    });
    deploy(3);
    fixture.wait_until_serving();
    assert!(!fixture.status(3).unwrap().to_string().contains("state-replaced"));
    let count = fixture.data(3).join("program/work/srv/count");
    assert_eq!(fs::read_to_string(count).unwrap().trim(), "121");
}
