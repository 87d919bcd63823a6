//! A program's recovery from one backup, after all data folders are lost.

use super::*;

const PRUNING: &str = "[snapshots]\nevery_bytes = 65536\ninstall_lag = 10\n\
                       [log]\nkeep_bytes = 65536\nkeep_entries = 10\n";

const AUDIT: &str = "audit --output json --policy";
const SECRET: &str = "--secret cluster/r0/keys/common.key";

fn recover(members: &Consortium<'_>, folder: u16, options: &str) -> Run {
    // r6 replaces a member that has joined without the program.
    let (old, program) = if folder == 6 { (2, &[][..]) } else { (0, &PROGRAM[..]) };
    let sources = format!("--from backup --config {} {SECRET}", config(old));
    let all = new_files("member.toml");
    members.run_with(
        &format!("recover {sources} --member {all} --dir cluster/r{folder}{options}"),
        program,
    )
}

fn remove_keys(user: &User, folder: u16, keys: &[&str]) {
    let text = fs::read_to_string(user.path(&config(folder))).unwrap();
    let stays = |line: &&str| line.split_once(" = ").is_none_or(|(key, _)| !keys.contains(&key));
    user.write(&config(folder), Vec::from_iter(text.lines().filter(stays)).join("\n"));
}

fn new_files(name: &str) -> String {
    Vec::from_iter((4..8).map(|folder| format!("cluster/r{folder}/{name}"))).join(" ")
}

fn set_interval(members: &Consortium<'_>, entries: u64) {
    for folder in members.running.keys() {
        let deploy = format!("deploy --config {} --checkpoint-entries {entries}", config(*folder));
        members.run_with(&deploy, VERSION).exits(0);
    }
}

/// Audits the backup and returns its size. Then saves a report on a log that has grown since.
fn audit_and_go_on(user: &User, url: &str) -> u64 {
    let report = user.line(&format!("{AUDIT} cluster/policy.txt {SECRET} backup")).exits(0).json();
    assert!(report["re_executed"] == true && report["re_executed_from"].is_u64(), "{report}");
    user.line(&format!("curl {url}/dropped")).exits(0);
    let last = user.line(&format!("{AUDIT} cluster/policy.txt {url}")).exits(0);
    user.write("last.json", last.stdout);
    report["size"].as_u64().unwrap()
}

fn check_rollback(user: &User, from: u64) {
    let audit = format!("{AUDIT} cluster/r5/policy.txt {SECRET} later");
    assert_eq!(user.line(&audit).exits(0).json()["re_executed"], true);
    let rollback = user.line(&format!("{audit} --since last.json")).exits(3).stdout;
    assert!(rollback.contains(&format!("has dropped entries {from} to")), "{rollback}");
}

#[test]
#[ignore = "long"]
fn a_program_gains_checkpoints_is_pruned_and_continues_from_one_backup_long() {
    let (user, port) = (User::new(), free_ports());
    write_program(&user);
    let init = format!("init --dir cluster --port {port} {}", machine::agree());
    user.run(&[&Vec::from_iter(init.split(' ')), &PROGRAM[..]].concat()).exits(0);
    for name in (0..4).map(config) {
        user.write(&name, fs::read_to_string(user.path(&name)).unwrap() + PRUNING);
    }
    let mut members = Consortium::start(&user, port, &[0, 1, 2, 3]);
    let session = user.line(&format!("curl -X POST {}/login", members.url(0))).exits(0).stdout;
    user.write("body", "x".repeat(20_000));
    let count = |members: &Consortium<'_>, folder: u16| {
        let (policy, url) = (format!("cluster/r{folder}/policy.txt"), members.url(folder));
        let line = format!(
            "curl --policy {policy} --max-time 170 -H Cookie:{session} -d @body {url}/count"
        );
        user.line(&line).exits(0).stdout.parse::<u64>().unwrap()
    };
    let mut answered = count(&members, 0);
    set_interval(&members, 15);
    wait_for("a pruned log", || {
        answered = count(&members, 0);
        members.status(0)["log"]["kept_from"].as_u64() > Some(1)
    });
    assert!(members.operate(0, "snapshot backup").exits(0).stdout.contains("signed by"));
    let backed_up = audit_and_go_on(&user, &members.url(0));
    for folder in 0..4 {
        members.kill(folder);
        let data = user.path(&format!("cluster/r{folder}/data"));
        fs::rename(data, user.path(&format!("lost-{folder}"))).unwrap();
        members.new_member(folder + 4);
    }

    remove_keys(&user, 2, &["run", "files"]);
    recover(&members, 4, " --replay").fails(1, "backup-lacks-state");
    user.write("app/price", "120");
    recover(&members, 4, "").fails(2, "first-version-differs");
    fs::remove_file(user.path("app/price")).unwrap();
    let secret = fs::read(user.path("cluster/r0/keys/common.key")).unwrap();
    user.line("init --dir other").exits(0);
    user.write(
        "cluster/r0/keys/common.key",
        fs::read(user.path("other/r0/keys/common.key")).unwrap(),
    );
    recover(&members, 4, "").fails(2, "backup-secret");
    user.write("cluster/r0/keys/common.key", secret);
    assert!(!fs::exists(user.path("cluster/r4/recovery.txt")).unwrap());
    for options in [String::new(), format!(" --signed {}", new_files("recovery.txt"))] {
        (4..8).for_each(|folder| drop(recover(&members, folder, &options).exits(0)));
    }
    (4..8).for_each(|folder| members.launch(folder));
    members.wait_for_epoch(1);
    wait_for("the check", || user.line(&format!("status --check {}", members.url(4))).exit == 0);
    assert_eq!(count(&members, 4), answered + 1);
    // The new members sign the state again.
    assert!(members.operate(5, "snapshot later").exits(0).stdout.contains("signed by"));
    check_rollback(&user, backed_up);

    // Without an interval, peers must still supply the state that the pruned log needs.
    set_interval(&members, 0);
    members.kill(7);
    fs::rename(user.path("cluster/r7/data"), user.path("lost-7")).unwrap();
    remove_keys(&user, 7, &["share_versions"]);
    members.launch(7);
    wait_for("a fetched state", || members.status(7)["copy"]["code"] == "deploy-missing");
    wait_for("the version", || {
        members
            .run_with(&format!("deploy --config {} --checkpoint-entries 0", config(7)), VERSION)
            .exit
            == 0
    });
    members.wait_for_epoch(1);
    assert_eq!(count(&members, 7), answered + 2);
}
