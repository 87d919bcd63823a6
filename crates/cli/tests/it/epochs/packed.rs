//! New members take a first version of a Compose file from its packed file.

use super::*;

const COMPOSE: &str = "
x-quorate: {call-timeout: 60000, start-time: 170}
x-box: &box {x-quorate: {file: box.tar}, volumes: [log:/log], restart: always}
services:
  web: {<<: *box, ports: ['8000:80'], environment: {KEY: one}}
  db: {<<: *box, expose: [80]}
volumes: {log: {}}
";

fn shell(members: &Consortium<'_>, folder: u16, command: &str) -> String {
    let policy = format!("cluster/r{folder}/policy.txt");
    let line = format!("curl --max-time 170 --policy {policy} {}", members.url(folder));
    members.run_with(&line, &["--data", command]).exits(0).stdout
}

#[test]
#[ignore = "long"]
fn a_member_joins_and_a_cluster_recovers_from_the_packed_first_version_long() {
    let Some(user) = crate::deployments::compose::user_with_image() else { return };
    user.write("compose.yaml", COMPOSE);
    user.line("pack compose.yaml first.version").exits(0);
    user.write("guessed.yaml", COMPOSE.replace("KEY: one", "KEY: two"));
    user.line("pack guessed.yaml guessed.version").exits(0);
    user.shell(
        r#"sed -i 's/"os"/"comment": "", "os"/' saved/config.json; tar -C saved -cf box.tar ."#,
    );
    user.line("pack compose.yaml other.version").exits(0);
    // That edition hashes the services without their `restart`.
    let port = free_ports();
    user.line(&format!("init first.version --edition 5 --dir cluster --port {port}")).exits(0);
    for name in (0..4).map(config) {
        let text = fs::read_to_string(user.path(&name)).unwrap();
        user.write(&name, text.replace("share_versions = \"both\"\n", ""));
    }
    let mut members = Consortium::start(&user, port, &[0, 1, 2, 3]);
    shell(&members, 0, "printf photo >/log/upload");

    members.kill(3);
    members.new_member(8);
    members.agree(&replacement(3, 8));
    let join = format!("join {} --policy {POLICY} --dir cluster/r8", members.url(0));
    for (options, cause) in [
        (&[][..], "--first-version"),
        (&["--first-version", "other.version"], "other images"),
        (&["--image", "box.tar", "--volume", "/log"], "is from a Compose file"),
    ] {
        let refusal = members.run_with(&join, options).fails(2, "join-settings");
        assert!(refusal.stderr.contains(cause), "{refusal:?}");
    }
    // The chain hides the variables, so only the printed hash shows this mistake.
    members.run_with(&join, &["--first-version", "guessed.version"]).exits(0);
    let correct = || members.run_with(&join, &["--first-version", "first.version"]);
    correct().fails(2, "first-version-differs");
    user.shell("rm cluster/r8/quorate.toml");
    let refusal = correct();
    assert!(refusal.stderr.contains("services.bundle is of another version"), "{refusal:?}");
    user.shell("rm cluster/r8/services.bundle");
    let joined = correct().exits(0);
    correct().exits(0);
    assert!(!joined.stderr.contains("option-ignored"), "{joined:?}");
    members.launch(8);
    members.wait_for_epoch(1);
    assert_eq!(members.status(8)["copy"]["version"], members.status(0)["copy"]["version"]);
    // Without this member, every proof needs the new one.
    members.kill(2);
    assert_eq!(shell(&members, 8, "printf s >>/log/upload; cat /log/upload"), "photos");

    members.operate(0, "snapshot backup").exits(0);
    [0, 1, 8].into_iter().for_each(|folder| members.kill(folder));
    user.shell("rm -r cluster/r0/data cluster/r0/root.tar cluster/r0/services.bundle");
    (4..8).for_each(|folder| members.new_member(folder));
    let all = |name| Vec::from_iter((4..8).map(|it| format!("cluster/r{it}/{name}"))).join(" ");
    let recover = |folder: u16, options: &str| {
        let sources =
            format!("--from backup --config {} --member {}", config(0), all("member.toml"));
        user.line(&format!("recover {sources} --dir cluster/r{folder} --first-version {options}"))
    };
    recover(4, "other.version").fails(2, "first-version-differs");
    for options in [String::new(), format!(" --signed {}", all("recovery.txt"))] {
        (4..8).for_each(|it| drop(recover(it, &format!("first.version{options}")).exits(0)));
    }
    (4..8).for_each(|folder| members.launch(folder));
    members.wait_for_epoch(2);
    assert_eq!(shell(&members, 4, "cat /log/upload; printf $KEY"), "photosone");
}
