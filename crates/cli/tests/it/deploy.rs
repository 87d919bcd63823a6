//! Runs the deployment examples, as far as that is possible without Docker and systemd.

use crate::{
    binary::User,
    running::{free_ports, wait_for},
    spawned::{Spawned, quorate_of},
};
use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

fn example(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/deploy").join(name)
}

/// Returns the words after the first occurrence of `before`, up to the end of that line.
fn words<'a>(text: &'a str, before: &str) -> Vec<&'a str> {
    let mut lines = text.lines().filter_map(|line| line.split_once(before));
    lines.next().unwrap_or_else(|| panic!("no {before}")).1.split(' ').collect()
}

/// Returns the JSON list after each occurrence of a key, in file order.
fn lists(text: &str, key: &str) -> Vec<Vec<String>> {
    let lines = text.lines().filter_map(|line| line.trim().strip_prefix(key));
    lines.map(|list| serde_json::from_str(list).unwrap()).collect()
}

#[test]
fn the_commands_of_the_compose_file_start_a_working_cluster() {
    let (user, base) = (User::new(), free_ports());
    let compose = fs::read_to_string(example("compose.yaml")).unwrap();
    let port = base.to_string();
    let init = [words(&compose, "#   quorate "), vec!["--port", &port]].concat();
    user.run(&init).exits(0);
    let mut replicas = Vec::new();
    for (i, command) in lists(&compose, "command: ").iter().enumerate() {
        // Only Docker can resolve the file's host names.
        let folder = user.path(&format!("cluster/r{i}"));
        let path = format!("{folder}/quorate.toml");
        let config = fs::read_to_string(&path).unwrap();
        let localise = |text: String, i: u16| text.replace(&format!("r{i}:"), "127.0.0.1:");
        fs::write(&path, (0..4).fold(config, localise)).unwrap();
        let arguments = command.iter().map(|word| word.replace("/replica", &folder));
        replicas.push(Spawned::new(quorate_of(&user).args(arguments), format!("{folder}.log")));
    }
    assert_eq!(replicas.len(), 4);
    let client = words(&compose, "run --rm client ");
    let client: Vec<_> =
        client.iter().map(|word| word.replace("r0:7400", &format!("127.0.0.1:{base}"))).collect();
    let client: Vec<&str> = client.iter().map(String::as_str).collect();
    let policy = user.path("cluster/policy.txt");
    let run_client = || user.run_with(&client, &[("QUORATE_POLICY", &policy)], b"");
    wait_for("a response to the compose file's client", || run_client().exit == 0);
    for (i, check) in (0u16..).zip(lists(&compose, "test: ")) {
        assert_eq!(check[..2], ["CMD", "/quorate"]);
        let url = check[4].replace(&(7500 + i).to_string(), &(base + 100 + i).to_string());
        wait_for("a healthy replica", || user.run(&[&check[2], &check[3], &url]).exit == 0);
    }
}

#[test]
fn the_certbot_hook_installs_certificates_that_the_replica_can_read() {
    let user = User::new();
    let uid = rustix::process::getuid().as_raw().to_string();
    for (contents, old) in [("one", None), ("two", Some("one"))] {
        let to = user.home.path().join("tls");
        assert_eq!(fs::read_to_string(to.join("privkey.pem")).ok().as_deref(), old);
        for name in ["fullchain.pem", "privkey.pem"] {
            user.write(name, contents);
        }
        let hook = Command::new("sh")
            .arg(example("systemd/certbot-hook.sh"))
            .env("RENEWED_LINEAGE", user.home.path())
            .env("QUORATE_TLS", &to)
            .env("QUORATE_USER", &uid)
            .status();
        assert!(hook.unwrap().success());
        for name in ["fullchain.pem", "privkey.pem"] {
            assert_eq!(fs::read_to_string(to.join(name)).unwrap(), contents);
            let mode = fs::metadata(to.join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
        assert_eq!(fs::read_dir(&to).unwrap().count(), 2);
    }
}
