//! Freezes the first version that `init` derives from each kind of input. Members that run
//! different releases must get the same one.

use crate::binary::User;
use quorate_image::fixtures::{Built, SHELL, archive, pack};
use quorate_proof::sha256;
use serde_json::json;
use std::fs;

const COMPOSE: &str = "
x-quorate: {checkpoint-entries: 50, volatile-field: [etag], mail: 'localhost:25'}
services:
  web:
    x-quorate: {file: web.tar}
    ports: ['8000:80']
    restart: always
    environment: {KEY: '${KEY}'}
    volumes: [data:/data, ./dump.sh:/etc/site:ro]
  db: {x-quorate: {file: db.tar, dump: postgres}, volumes: [db:/data]}
  worker: {x-quorate: {file: web.tar, dump: dump.sh, service-port: none}, command: /bin/sh -c true}
volumes: {data: , db: }
";

/// Arguments, with the start of the hash of the table `[copy]` under editions 5 and 6. Release
/// 0.9.0 gives the former.
const CASES: [(&str, [&str; 2]); 12] = [
    ("--run ./a --files app", ["f183c539", "73bf8c72"]),
    ("--run ./a --agree none --checkpoint-entries 20 --ready-output up", ["0538a483", "2f240c61"]),
    (
        "--run ./a --outbox --own-port 81 --replace-text /a (b) c --read-route /r",
        ["85d0282e", "8df1e502"],
    ),
    ("--run ./a --root root.tar --env-file .env --dump dump.sh", ["7fa24742", "eaa3a246"]),
    ("--run ./a --mail Localhost:25 --agree trace,namespaces,go", ["08340f15", "6ea876ed"]),
    (
        "--image web.tar --volume /more --user 7 --service-port 81 --run serve",
        ["84fa2774", "8af690c7"],
    ),
    (
        "--image front=web.tar --with db=db.tar --with-run db=/bin/sh --volume db=/x",
        ["90c081b6", "0acc5f33"],
    ),
    ("--image web.tar --with w=web.tar --service-port w=none", ["ba5e09ef", "c207c8eb"]),
    (
        "--image web.tar --with db=db.tar --dump db=postgres --dump none --dump-entries 99 \
      --checkpoint-entries 10",
        ["f0035520", "fcad6617"],
    ),
    ("compose.yaml", ["9dd27f6a", "dbd6f8fa"]),
    (
        "compose.yaml --checkpoint-entries 70 --dump db=none --dump web=mariadb --mail none",
        ["91f113b6", "cde8b1da"],
    ),
    ("shop.version", ["9dd27f6a", "dbd6f8fa"]),
];

fn user_with_inputs() -> User {
    let user = User::new();
    for (name, port) in [("web.tar", "80/tcp"), ("db.tar", "5432/tcp")] {
        let process =
            json!({ "Cmd": ["/bin/sh"], "ExposedPorts": { port: {} }, "Volumes": { "/data": {} } });
        user.write(name, archive(&Built::new(process, &[&[SHELL]]).docker()));
    }
    user.write("root.tar", pack(&[SHELL]));
    user.write("compose.yaml", COMPOSE);
    user.shell("mkdir app; echo KEY=one >.env; echo '#!/bin/sh' >dump.sh; chmod 644 dump.sh");
    user.line("pack compose.yaml shop.version").exits(0);
    user
}

#[test]
fn init_ignores_no_option_that_conflicts_with_another() {
    let user = user_with_inputs();
    for (arguments, cause) in [
        ("--run ./a --root root.tar --with db=db.tar", "--with needs --image"),
        ("--run ./a --root root.tar --volume db=/x", "no image is named"),
        ("--member a.toml compose.yaml --run ./a", "whole version"),
        ("--member a.toml compose.yaml --service kv", "whole version"),
    ] {
        let refusal = user.line(&format!("init --dir cluster {arguments}")).exits(2);
        assert!(refusal.stderr.contains(cause), "{refusal:?}");
    }
}

#[test]
fn init_derives_the_same_first_versions_as_earlier_releases() {
    let user = user_with_inputs();
    let derive = |arguments: &str, edition: u8| {
        user.shell("rm -rf cluster");
        user.line(&format!("init --dir cluster --edition {edition} {arguments}")).exits(0);
        let text = fs::read_to_string(user.path("cluster/r0/quorate.toml")).unwrap();
        let table = text.parse::<toml::Table>().unwrap()["copy"].to_string();
        sha256(table.as_bytes()).to_string()[..8].to_owned()
    };
    let found = CASES.map(|(arguments, _)| [5, 6].map(|edition| derive(arguments, edition)));
    assert_eq!(found, CASES.map(|(_arguments, hashes)| hashes));
}
