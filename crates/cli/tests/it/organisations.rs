//! Four organisations that set up a cluster together, as in `examples/organisations.sh`.

use crate::{
    binary::User,
    running::{free_ports, wait_for},
    spawned::Spawned,
};
use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

#[test]
fn four_organisations_set_up_a_cluster_and_one_of_them_loses_its_disk() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/organisations.sh");
    let home = tempfile::tempdir().unwrap();
    let run = Command::new("sh")
        .arg(script)
        .arg(free_ports().to_string())
        .env("QUORATE", env!("CARGO_BIN_EXE_quorate"))
        .env("HOME", home.path())
        .env("TMPDIR", home.path())
        .env_remove("XDG_CONFIG_HOME")
        .env_remove("QUORATE_POLICY")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let (stdout, stderr) =
        (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(run.status.success(), "{stdout}\n{stderr}");
}

#[test]
fn replicas_with_a_different_genesis_do_not_link_and_name_the_setting() {
    let user = User::new();
    let port = free_ports().to_string();
    user.run(&["init", "--dir", "cluster", "--port", &port]).exits(0);
    let config = |i: u16| user.path(&format!("cluster/r{i}/quorate.toml"));
    let text = fs::read_to_string(config(1)).unwrap();
    let line = text.lines().find(|line| line.starts_with("genesis_ms")).unwrap();
    fs::write(config(1), text.replace(line, "genesis_ms = 1763658123456")).unwrap();
    let replicas = [0, 1].map(|number| Spawned::replica(&user, number));
    for replica in &replicas {
        wait_for("a refusal that names the setting", || {
            let log = replica.log();
            log.contains("link-settings-differ") && log.contains("`genesis_ms`")
        });
    }
    assert!(!Path::new(&user.path("cluster/r0/data/evidence")).exists(), "nobody is accused");
}
