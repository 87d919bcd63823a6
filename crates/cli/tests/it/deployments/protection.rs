//! The keys of a Compose file that protect a service hold, and so do the owners of its files.

use super::{Fixture, compose::user_with_image};
use crate::running::wait_for;

/// Returns a script that prints `y` or `n` for each of these commands, by its success.
fn attempts(lines: &[&str]) -> String {
    String::from_iter(
        lines.iter().map(|line| format!("({line}) >/dev/null 2>&1 && printf y || printf n; ")),
    )
}

#[test]
fn a_read_only_service_writes_only_to_its_mounts_and_can_still_be_dumped() {
    let Some(user) = user_with_image() else { return };
    user.write("dump.sh", "#!/bin/sh\necho >/var/scratch\n");
    let compose = |read_only: bool| {
        format!(
            "services:\n  web: {{x-quorate: {{file: box.tar, dump: dump.sh}}, volumes: [/log], \
             tmpfs: /run, working_dir: /new/folder, read_only: {read_only}}}"
        )
    };
    user.write("compose.yaml", compose(true));
    let (fixture, _dev) = Fixture::of_user(user, "compose.yaml");
    let attempts = "for line in ': >>/media/logo' ': >/var/a' ': >a' 'rm /bin/stat' \
        'touch /media/logo' 'chmod 777 /media/logo' 'touch /dev/null' 'chmod 666 /dev/null' \
        ': >/log/a' 'touch /run/a' ': >/dev/shm/a'; \
        do sh -c \"$line\" 2>/dev/null && printf y || printf n; done; pwd";
    assert_eq!(fixture.shell(attempts), "nnnnnnyyyyy/new/folder\n");

    fixture.user.write("rules.yaml", "x-quorate: {replace-text: [['^a', b]]}");
    fixture.deploy_files("compose.yaml rules.yaml --replace-nothing").fails(2, "compose");

    fixture.user.write("compose.yaml", compose(false));
    let deployed = fixture.deploy_files("compose.yaml").exits(0);
    assert!(deployed.stdout.contains("web: read_only"), "{deployed:?}");
    assert_eq!(fixture.shell(attempts), "yyyyyyyyyyy/new/folder\n");
}

const PROTECTED: &str = r#"
x-box: &box {x-quorate: {file: box.tar}}
services:
  web:
    <<: *box
    ports: ["8000:80"]
    volumes: [/log]
    networks: [front]
    cap_drop: [ALL]
    cap_add: [SETUID, SETGID]
    group_add: [77]
    security_opt: [no-new-privileges]
    pids_limit: 8
    mem_limit: 64m
    shm_size: 64k
    tmpfs: "/run:size=64k,mode=750,uid=0,gid=5"
    secrets: [{source: key, target: /run/secrets/key, uid: "7", mode: 0400}]
  cache: {<<: *box, expose: [80], networks: {front: {aliases: [near]}, back: {aliases: [far]}}}
  db: {<<: *box, expose: [80], networks: [back]}
networks: {front: {}, back: {internal: true}}
secrets: {key: {file: shell.c}}
"#;

#[test]
fn each_key_that_protects_a_service_holds() {
    let Some(user) = user_with_image() else { return };
    user.write("compose.yaml", PROTECTED);
    let (fixture, _dev) = Fixture::of_user(user, "compose.yaml");
    let try_all = |lines: &[&str]| fixture.shell(&attempts(lines));
    let calls = ["box cache", "box near", "box far", "box db", "box 172.18.0.3", "box 172.18.0.4"];
    assert_eq!(try_all(&calls), "yynnyn");
    let as_user = "setpriv --reuid 7 --regid 5 --clear-groups";
    let [owner, root] = [as_user, ""].map(|prefix| format!("{prefix} cat /run/secrets/key"));
    assert_eq!(try_all(&[&owner, &root, "touch /log/a", "chown 7 /log/a"]), "ynyn");
    assert_eq!(fixture.shell("id -G; stat -c %u:%g:%a /run"), "0 77\n0:5:750\n");
    assert!(fixture.shell("setpriv --dump").contains("no_new_privs: 1"));
    let fill = |folder: &str, kib: u32| format!("head -c {kib}k /dev/zero >{folder}/a");
    let sizes = [fill("/run", 60), fill("/run", 70), fill("/dev/shm", 60), fill("/dev/shm", 70)];
    assert_eq!(try_all(&sizes.each_ref().map(String::as_str)), "ynyn");
    // The server and two shells count too.
    let fork =
        |count: usize| format!("{} kill $all; wait", "box rest & all=\"$all $!\"; ".repeat(count));
    assert_eq!(try_all(&[&"sh -c :; ".repeat(20), &fork(5), &fork(6)]), "yyn");
}

#[test]
fn a_temporary_folder_runs_no_program_without_exec_and_raises_no_rights() {
    let Some(user) = user_with_image() else { return };
    let compose = r#"
services:
  web:
    x-quorate: {file: box.tar}
    read_only: true
    volumes: [/log, {type: tmpfs, target: /long, read_only: true}]
    tmpfs: [/plain, "/sized:exec,size=1m,noexec", "/open:exec", "/closed:ro"]
"#;
    user.write("compose.yaml", compose);
    let (fixture, _dev) = Fixture::of_user(user, "compose.yaml");
    let try_in = |folders: &[&str], line: &str| {
        let lines = Vec::from_iter(folders.iter().map(|folder| line.replace("DIR", folder)));
        fixture.shell(&attempts(&Vec::from_iter(lines.iter().map(String::as_str))))
    };
    let folders = ["/log", "/open", "/plain", "/sized", "/dev/shm", "/quorate/tmp"];
    assert_eq!(try_in(&folders, "cat /bin/id >DIR/id && chmod 4755 DIR/id"), "yyyyyy");
    assert_eq!(try_in(&folders, "DIR/id >/dev/null"), "yynnnn");
    assert_eq!(try_in(&["/closed", "/long"], "touch DIR/file"), "nn");
    let raises = "[ $(setpriv --reuid 7 DIR/id -u) = 0 ]";
    assert_eq!(try_in(&folders[..2], raises), "yn");
}

#[test]
#[ignore = "long"]
fn a_request_that_passes_the_memory_limit_fails_and_the_service_goes_on_long() {
    let Some(user) = user_with_image() else { return };
    let compose = "services: {web: {x-quorate: {file: box.tar}, volumes: [/log], mem_limit: 16m}}";
    user.write("compose.yaml", compose);
    let (fixture, _dev) = Fixture::of_user(user, "compose.yaml");
    fixture.shell("printf kept >/log/upload");
    let grow = "sleep 1; text=tea; for turn in 1 2 3 4 5 6 7 8 9 10 11 12; \
        do text=$text$text$text$text; done; sleep 20; printf lost >/log/upload";
    let url = crate::running::gateway(&fixture.ready, 0);
    let failed = fixture.user.run(&["curl", "--max-time", "170", "--data", grow, &url]);
    assert!(failed.stdout.contains("copies-silent"), "{failed:?}");
    let has_reason =
        || fixture.user.line("logs --config cluster/r0/quorate.toml").stdout.contains("mem_limit");
    wait_for("the reason", has_reason);
    fixture.wait_until_serving();
    assert_eq!(fixture.shell("cat /log/upload"), "kept");
}

#[test]
#[ignore = "long"]
fn owners_survive_checkpoints_and_dumps_and_older_data_stays_open_long() {
    let Some(user) = user_with_image() else { return };
    user.write("dump.sh", "#!/bin/sh\n");
    let compose = |edition: u8, own: &str, further: &str| {
        format!(
            "x-quorate: {{edition: {edition}}}\n\
             services: {{web: {{x-quorate: {{file: box.tar{own}}}, volumes: [/log{further}]}}}}"
        )
    };
    user.write("compose.yaml", compose(5, "", ""));
    let (fixture, _dev) = Fixture::of_user(user, "compose.yaml");
    fixture.shell("printf old >/log/old; chmod 600 /log/old");
    let deploy = |text: String| {
        fixture.user.write("compose.yaml", text);
        fixture.deploy_files("compose.yaml").exits(0);
    };
    deploy(compose(6, "", ""));
    fixture.shell(
        "for folder in /log/new /media/new; do mkdir $folder; printf new >$folder/file; \
         chown -R 7:8 $folder; chmod 2750 $folder; chmod 4710 $folder/file; \
         touch -d @1700000000.5 $folder/file; done",
    );
    let read = |file: &str| format!("setpriv --reuid 9 --regid 9 --clear-groups cat /log/{file}");
    // The first deployment also makes a volume of `/media`.
    for own in ["", ", dump: dump.sh"] {
        deploy(compose(6, own, ", /media"));
        let shown =
            fixture.shell("stat -c %u:%g:%a /log/new /log/new/file /media/new /media/new/file");
        assert_eq!(shown, "7:8:2750\n7:8:4710\n".repeat(2));
        assert_eq!(fixture.shell("stat -c %.1Y /log/new/file"), "1700000000.5\n");
        assert_eq!(fixture.shell(&attempts(&[&read("old"), &read("new/file")])), "yn");
    }
    fixture.user.line("export --config cluster/r0/quorate.toml --to exported").exits(0);
    let listed =
        std::fs::read_to_string(fixture.user.path("exported/work/.quorate-owners")).unwrap();
    assert!(listed.contains("7:8 4710 - work/quorate/.volumes/web@+log/new/file\n"), "{listed}");
}
