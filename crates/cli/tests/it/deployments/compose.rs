//! A Compose file describes the program, with a database, a job and a worker.

use super::Fixture;
use crate::{
    binary::{Run, User},
    running::{Dev, free_ports, gateway, wait_for},
};
use quorate_version::Mechanism;
use std::fs;

/// Writes `box.tar`, whose `/media` has a file.
const SAVE: &str = r#"
    mkdir -p root/bin root/etc root/media root/run root/var saved
    tools=$(which sh cat chmod chown head id mkdir rm setpriv sleep stat touch)
    cp $tools root/bin; ln -s ../run root/var/run; printf logo >root/media/logo
    cp -L --parents $(ldd $tools | grep -o '/[^ ]*\.so[^ ]*' | sort -u) root
    cc -o root/bin/box shell.c; echo 'hosts: files' >root/etc/nsswitch.conf
    tar -C root -cf saved/layer.tar .
    echo '{"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids":
        ["sha256:'$(sha256sum saved/layer.tar | cut -c-64)'"]},
        "config": {"Cmd": ["box"], "ExposedPorts": {"80/tcp": {}}}}' >saved/config.json
    echo '[{"Config": "config.json", "Layers": ["layer.tar"]}]' >saved/manifest.json
    tar -C saved -cf box.tar ."#;

/// Each service notes its start, and the job only if it reaches the database. The worker leaves
/// an orphan at its stop, after which the timers of the others must still fire.
const COMPOSE: &str = r#"
x-box: &box {x-quorate: {file: box.tar}}
services:
  worker:
    <<: *box
    command: sh -c 'box web && printf worker, >>/log/starts; box rest & exec box rest'
    volumes: [log:/log]
  web:
    <<: *box
    ports: ["8000:80"]
    hostname: front
    environment: {KEY: "${KEY}"}
    volumes: [media:/media, log:/log:ro, ./site.conf:/media/conf/site:ro]
    tmpfs: /var/run
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    <<: *box
    command: sh -c 'box store && printf migrate, >>/log/starts'
    volumes: [log:/log]
    depends_on: [db]
  db:
    <<: *box
    expose: [80]
    container_name: store
    environment: {POSTGRES_PASSWORD: "hidden-${KEY}"}
volumes: {media: {}, log: {}}
"#;

pub(crate) fn user_with_image() -> Option<User> {
    if !crate::machine::require(&[Mechanism::Trace, Mechanism::Namespaces]) {
        return None;
    }
    let user = User::new();
    user.write("shell.c", include_str!("shell.c"));
    user.shell(SAVE);
    user.write("compose.yaml", COMPOSE);
    user.write(".env", "KEY=one");
    user.write("site.conf", "blue");
    Some(user)
}

impl Fixture {
    fn of_box(arguments: &str) -> Option<(Self, Dev)> {
        Some(Self::of_user(user_with_image()?, arguments))
    }

    pub(super) fn of_user(user: User, arguments: &str) -> (Self, Dev) {
        let line =
            format!("{arguments} --dir cluster --port {} --call-timeout 60000", free_ports());
        let dev = Dev::start(&user, &Vec::from_iter(line.split(' ')));
        let fixture = Self { user, line, ready: dev.event("ready") };
        fixture.wait_until_serving();
        (fixture, dev)
    }

    /// Returns what the program's shell prints for a command, after a quorum has agreed on that.
    #[track_caller]
    pub(super) fn shell(&self, command: &str) -> String {
        self.user.run(&["curl", "--data", command, &gateway(&self.ready, 0)]).exits(0).stdout
    }

    pub(super) fn deploy_files(&self, arguments: &str) -> Run {
        self.wait_until_serving();
        self.user.line(&format!("deploy {arguments} {}", gateway(&self.ready, 0)))
    }
}

#[test]
#[ignore = "long"]
fn services_start_in_order_share_volumes_and_keep_them_in_a_packed_version_long() {
    let Some((fixture, _dev)) = Fixture::of_box("compose.yaml") else { return };
    let look = "cat /log/starts /media/logo /media/conf/site /proc/sys/kernel/hostname; \
        echo $KEY $POSTGRES_PASSWORD /quorate/work/quorate/.v*; \
        for path in /log/a /media/conf/site /run/a; do (: >>$path) && echo $path; done";
    let expected = "migrate,worker,logobluefront\none /quorate/work/quorate/.v*\n/run/a\n";
    assert_eq!(fixture.shell(look), expected);
    fixture.shell("stat -c '%i %y %z %u' /media /media/* /media/conf/site /log /run /run/a");
    fixture.shell("rm /media/logo; printf photo >/media/upload");
    assert!(fixture.has("timers"));

    fixture
        .user
        .write("renamed.yaml", "services: {web: {volumes: [other:/media]}}\nvolumes: {other: }");
    let refusal = fixture.deploy_files("compose.yaml renamed.yaml").fails(1, "deploy-drops-data");
    assert!(refusal.stderr.contains("--discard quorate/.volumes/media"), "{refusal:?}");
    fixture.user.write("failing.yaml", "services: {migrate: {command: cat /no-table}}");
    let refusal = fixture.deploy_files("compose.yaml failing.yaml").fails(1, "deploy-not-starting");
    assert!(refusal.stderr.contains("no-table"), "{refusal:?}");

    fixture.user.write(".env", "KEY=two");
    fixture.user.write("site.conf", "red");
    fixture.user.line("pack compose.yaml shop.version").exits(0);
    fixture.user.shell("rm compose.yaml .env site.conf box.tar");
    let deployed = fixture.deploy_files("shop.version").exits(0);
    for change in ["db: variables POSTGRES_PASSWORD", "web: files /media/conf/site"] {
        assert!(deployed.stdout.contains(change), "{deployed:?}");
    }
    assert!(deployed.stderr.contains("deploy-keeps-password"), "{deployed:?}");
    assert!(!format!("{deployed:?}").contains("hidden-"), "{deployed:?}");
    let files = "cat /log/starts /media/upload /media/logo /media/conf/site /run/*; echo $KEY";
    assert_eq!(fixture.shell(files), "migrate,worker,migrate,worker,photoredtwo\n");

    // A command has the variables, volumes and network of its service, which may be running.
    let exec = |options: &str, line: &str| {
        let words = format!("exec --url {} {options} sh -c", gateway(&fixture.ready, 0));
        fixture.user.run(&Vec::from_iter(words.split(' ').chain([line]))).exits(0).stdout
    };
    assert_eq!(
        exec("--in=db --discard=/", "box localhost && echo $POSTGRES_PASSWORD"),
        "hidden-two\n"
    );
    assert_eq!(
        exec("--in=web", "box store && printf s >>/media/upload; cat /media/conf/site"),
        "red"
    );
    assert_eq!(fixture.exported("data", "quorate/.volumes/media/upload"), "photos");
    let logs = fixture.user.line("logs --config=cluster/r0/quorate.toml").exits(0).stdout;
    assert!(["db | ", "migrate | ", "web | "].iter().all(|name| logs.contains(name)), "{logs}");

    // A replica that has lost its disk fetches the state and the bundle.
    fixture.wait_until_serving();
    fs::rename(fixture.data(3), fixture.user.path("lost")).unwrap();
    fixture.kill(3);
    let upload = fixture.data(3).join("program/work/quorate/.volumes/media/upload");
    wait_for("the upload", || upload.exists());
}

#[test]
#[ignore = "long"]
fn a_worker_keeps_the_files_of_its_start_until_its_settings_change_long() {
    let Some(user) = user_with_image() else { return };
    let scheduler = "printf x >>/tmp/schedule; printf y >>/media/schedule; \
                     cat /tmp/schedule /media/schedule >/log/seen; exec box rest";
    let compose = |variables: &str| {
        format!(
            "x-box: &box {{x-quorate: {{file: box.tar}}, volumes: [log:/log]}}\n\
             volumes: {{log: }}\nservices:\n  web: {{<<: *box, ports: ['8000:80']}}\n  \
             beat: {{<<: *box, command: sh -c '{scheduler}', environment: [{variables}]}}"
        )
    };
    user.write("compose.yaml", compose(""));
    let (fixture, _dev) = Fixture::of_user(user, "compose.yaml");
    assert_eq!(fixture.shell("echo >>/log/reads; cat /log/seen"), "xy");
    for seen in ["xxyy", "xxxyyy"] {
        fixture.deploy_files("--again").exits(0);
        assert_eq!(fixture.shell("echo >>/log/reads; cat /log/seen"), seen);
    }
    fixture.user.write("compose.yaml", compose("A=1"));
    fixture.deploy_files("compose.yaml").exits(0);
    assert_eq!(fixture.shell("echo >>/log/reads; cat /log/seen"), "xy");
}

#[test]
fn a_chain_moves_from_options_to_a_compose_file_with_its_data() {
    let Some((fixture, _dev)) = Fixture::of_box("--image box.tar --volume /media") else { return };
    fixture.shell(
        "mkdir /media/old; : >/media/old/a; printf photo >/media/upload; printf outside >/var/note",
    );
    let refusal = fixture.deploy_files("compose.yaml").fails(1, "program-options");
    assert!(refusal.stderr.contains("adds a worker"), "{refusal:?}");
    // A switch through a dump must keep a volume that it has built.
    fixture.user.write("dump.sh", "#!/bin/sh\n");
    let lone = |volumes| {
        let yaml = format!(
            "services: {{web: {{x-quorate: {{file: box.tar, dump: dump.sh}}, volumes: {volumes}}}}}"
        );
        fixture.user.write("lone.yaml", yaml + "\nvolumes: {media: , notes: }");
        fixture.deploy_files("lone.yaml")
    };
    lone("[media:/other]").fails(1, "deploy-drops-data");
    lone("[media:/media, notes:/var]").exits(0);
    assert_eq!(fixture.shell("cat /media/logo /media/upload /var/note"), "logophotooutside");
    let refusal = lone("[media:/media, notes:/var, /media/old]").fails(1, "deploy-drops-data");
    assert!(refusal.stderr.contains("--discard quorate/.volumes/media/old"), "{refusal:?}");
    fixture.deploy_files("--image box.tar --volume /media").fails(1, "deploy-drops-data");
}

#[test]
fn the_doctor_writes_its_findings_beside_the_file_and_init_applies_them() {
    let Some(user) = user_with_image() else { return };
    user.write("lone.yaml", "services: {web: {x-quorate: {file: box.tar}}}");
    user.line("init lone.yaml --dir cluster").fails(2, "compose");
    let request =
        |body| format!("{{\"method\": \"POST\", \"path\": \"/\", \"body\": \"{body}\"}}\n");
    user.write(
        "requests",
        ["echo a >/media/a", "cat /media/a", "cat /media/a"].map(request).concat(),
    );
    let run = user.line("doctor determinism lone.yaml --replay requests --pause 0").exits(0);
    assert!(run.stdout.contains("quorate dev lone.yaml\n"), "{run:?}");
    user.line("init lone.yaml --dir cluster --start-time 77").exits(0);
    let read = |name| fs::read_to_string(user.path(&format!("cluster/r0/{name}"))).unwrap();
    let config = read("quorate.toml");
    assert!(config.contains("checkpoint_entries = 10000") && config.contains("77000"), "{config}");
    assert!(read("services.bundle").contains("web@+media"));

    for number in 0..4 {
        let place = format!("--host o{number}.example --dir m{number}");
        user.line(&format!("member new --name o{number}/r {place}")).exits(0);
    }
    let members = String::from_iter((0..4).map(|number| format!("m{number}/member.toml ")));
    user.line(&format!("init --name shop.example --dir m0 --member {members}lone.yaml")).exits(0);
}
