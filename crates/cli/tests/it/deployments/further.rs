//! An application's image runs beside that of its database.

use super::Fixture;
use crate::{
    binary::User,
    running::{Dev, gateway, pid, wait_for},
};
use quorate_sandbox::parent_of;
use quorate_version::Mechanism;
use rustix::process::{Signal, kill_process};
use std::{fs, iter::successors, thread};

/// Writes `app.tar`, `cache.tar`, and two releases of the database. The doctor gets `bare.tar`,
/// which has no volume.
const SAVE: &str = r#"
    mkdir -p root/bin root/etc root/data saved; tools=$(which sh mv); cp $tools root/bin
    cp -L --parents $(ldd $tools | grep -o '/[^ ]*\.so[^ ]*' | sort -u) root
    cc -o root/bin/rows counter.c; cc -o root/bin/front front.c; cp root/bin/rows root/bin/cache
    echo 'hosts: files' >root/etc/nsswitch.conf; echo 0 >root/data/count
    volumes='"/data": {}'
    save() {
        echo $4 >root/etc/zone; tar -C root -cf saved/layer.tar .
        echo '{"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids":
            ["sha256:'$(sha256sum saved/layer.tar | cut -c-64)'"]},
            "config": {"WorkingDir": "/data", "Cmd": ["sh", "-c", "'$2'"],
            "ExposedPorts": {"'$3'/tcp": {}}, "Volumes": {'$volumes'}}}' >saved/config.json
        echo '[{"Config": "config.json", "Layers": ["layer.tar"]}]' >saved/manifest.json
        tar -C saved -cf $1.tar .
    }
    save app '[ ! -e /quorate/work/quorate/db ] && exec front' 80 0
    named='read it </proc/sys/kernel/hostname; [ $it = cache ]'
    save cache "cd /data; $named && exec cache 6379" 6379 0
    save db-1 'exec rows 5432' 5432 1
    save db-2 'exec rows 5432' 5432 2
    volumes=; save bare 'exec front' 80 0"#;

/// Each release adds itself to the count, so that a response shows who has saved and loaded.
const SCRIPT: &str = "#!/bin/sh -e
read release </etc/zone; read count <count || true
if [ $1 = save ]; then release=${release}00; else release=${release}000; fi
echo $((count + release)) >count
";

/// Kills the databases of one cluster. Other tests run the same image at the same time.
fn kill_databases(dev: &Dev) {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    for id in entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok()) {
        let mut ancestors = successors(Some(id), |id| parent_of(*id));
        if fs::read(format!("/proc/{id}/comm")).is_ok_and(|name| name == b"rows\n")
            && ancestors.any(|ancestor| ancestor.cast_unsigned() == dev.child.id())
        {
            kill_process(pid(id as u64), Signal::KILL).unwrap();
        }
    }
}

#[test]
#[ignore = "long"]
fn a_database_is_kept_updated_and_dumped_and_its_death_reaches_no_client_long() {
    let Some((fixture, dev)) = Fixture::start() else { return };
    if !fixture.has("trace") || !fixture.has("namespaces") {
        return;
    }
    fixture.user.write("counter.c", include_str!("counter.c"));
    fixture.user.write("front.c", include_str!("front.c"));
    fixture.user.write("dump.sh", SCRIPT);
    fixture.user.shell(SAVE);
    let url = gateway(&fixture.ready, 0);
    let deploy = |options: &str| {
        let line = format!("deploy --image app.tar {options} {url}");
        fixture.user.run(&Vec::from_iter(line.split(' ')))
    };
    deploy("--with db=db-1.tar --dump bd=dump.sh").fails(1, "program-options");
    let first = deploy("--with cache=cache.tar --with db=db-1.tar --unchecked").exits(0);
    assert!(!first.stdout.contains("untested"), "{first:?}");
    assert_eq!(fixture.count(0).exits(0).stdout, "1 in 1");

    let waiting = |replica| fixture.data(replica).join("program/work/data/waiting");
    fixture.wait_until_serving();
    thread::scope(|scope| {
        let slow = scope.spawn(|| fixture.user.run(&["curl", "-XPOST", &format!("{url}/slow")]));
        wait_for("the request to begin", || (0..4).all(|replica| waiting(replica).exists()));
        kill_databases(&dev);
        (0..4).for_each(|replica| fs::remove_file(waiting(replica)).unwrap());
        let response = slow.join().unwrap().stdout;
        assert!(response.contains("copies-silent"), "{response}");
    });
    fixture.wait_until_serving();
    assert_eq!(fixture.count(1).exits(0).stdout, "2 in 1");

    let refusal = deploy("--with db=none").fails(1, "deploy-drops-data");
    assert!(refusal.stderr.contains("--discard quorate/db"), "{refusal:?}");
    deploy("--with db=db-2.tar --dump db=dump.sh --with cache=none --discard quorate/cache")
        .exits(0);
    assert_eq!(fixture.count(2).exits(0).stdout, "2103 in 2");
    assert!(!fixture.data(2).join("program/work/quorate/cache").exists());

    // A replica that has lost its disk fetches the dump, both images and the script.
    fs::rename(fixture.data(3), fixture.user.path("lost")).unwrap();
    fixture.kill(3);
    let count = fixture.data(3).join("program/work/quorate/db/data/count");
    wait_for("the fetched version", || {
        fs::read_to_string(&count).is_ok_and(|text| text.trim() == "2103")
    });
}

#[test]
#[ignore = "long"]
fn a_raise_is_refused_while_the_program_calls_its_database_at_localhost_long() {
    let Some((fixture, _dev)) = Fixture::start_in(Some(4), super::COUNTER, &[]) else { return };
    if !fixture.has("trace") || !fixture.has("namespaces") {
        return;
    }
    fixture.user.write("counter.c", include_str!("counter.c"));
    fixture.user.write("front.c", include_str!("front.c"));
    fixture.user.shell(SAVE);
    let url = gateway(&fixture.ready, 0);
    let deploy = |host: &str, options: &str| {
        let run = format!("front {host}");
        let options = Vec::from_iter(options.split(' '));
        fixture.user.run(&[&["deploy", "--run", &run, &url], &options[..]].concat())
    };
    for (options, cause) in [
        ("--image app.tar --with db=db-1.tar --with old=db-2.tar", "both have the port 5432"),
        ("--image web=app.tar --with db=db-1.tar", "need --edition 5"),
    ] {
        let refusal = deploy("db", options).fails(1, "program-options");
        assert!(refusal.stderr.contains(cause), "{refusal:?}");
    }
    deploy("localhost", "--image app.tar --with db=db-1.tar --unchecked").exits(0);
    assert_eq!(fixture.count(0).exits(0).stdout, "1 in 1");

    let refusal =
        deploy("localhost", "--image app.tar --edition 5").fails(1, "deploy-not-starting");
    assert!(refusal.stderr.contains(r#"use the host name "db""#), "{refusal:?}");
    let options = "--image web=app.tar --edition 5 --with old=db-2.tar --service-port db=5432";
    assert!(deploy("db", options).exits(0).stderr.contains("no longer at localhost"));
    assert_eq!(fixture.count(1).exits(0).stdout, "2 in 1");
    let instance = fixture.status(1).unwrap()["copy"].take();
    assert_eq!(instance["url"], "private://172.18.0.2:80");
    assert!(fixture.has("host-web") && fixture.has("with-db=:5432"), "{instance}");
}

#[test]
#[ignore = "long"]
fn the_doctor_reports_its_progress_and_wants_no_volume_beside_a_database_long() {
    if !crate::machine::require(&[Mechanism::Trace, Mechanism::Namespaces]) {
        return;
    }
    let user = User::new();
    user.write("counter.c", include_str!("counter.c"));
    user.write("front.c", include_str!("front.c"));
    user.shell(SAVE);
    user.write("requests", "{\"method\": \"POST\", \"path\": \"/\"}\n".repeat(3));
    let options = "--image bare.tar --with db=db-1.tar --replay requests --pause 0";
    let run = user.line(&format!("doctor determinism {options}")).exits(0);
    let command = run.stdout.lines().find(|line| line.contains("quorate dev")).unwrap();
    assert!(command.contains("--with db=") && command.contains("--checkpoint-entries"), "{run:?}");
    assert!(!command.contains("--volume") && !run.stderr.contains("--volume"), "{run:?}");
    assert!(run.stderr.contains("[4/4] checkpoints"), "{run:?}");
}
