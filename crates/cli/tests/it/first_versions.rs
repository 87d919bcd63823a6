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
  worker: {x-quorate: {file: web.tar, dump: dump.sh, service-port: none}, command: /bin/sh -c :}
volumes: {data: , db: }
";

/// Arguments, with the start of the hash of the table `[copy]` under editions 5 and 6.
const CASES: [(&str, [&str; 2]); 12] = [
    ("--run ./a --files app", ["?", "?"]),
    ("--run ./a --agree none --checkpoint-entries 20 --ready-output up", ["?", "?"]),
    ("--run ./a --outbox --own-port 81 --replace-text /a (b) c --read-route /r", ["?", "?"]),
    ("--run ./a --root root.tar --env-file .env --dump dump.sh", ["?", "?"]),
    ("--run ./a --mail Localhost:25 --agree trace,namespaces,go", ["?", "?"]),
    ("--image web.tar --volume /more --user 7 --service-port 81 --run serve", ["?", "?"]),
    ("--image front=web.tar --with db=db.tar --with-run db=/bin/sh --volume db=/x", ["?", "?"]),
    ("--image web.tar --with w=web.tar --service-port w=none", ["?", "?"]),
    (
        "--image web.tar --with db=db.tar --dump db=postgres --dump none --dump-entries 99 \
      --checkpoint-entries 10",
        ["?", "?"],
    ),
    ("compose.yaml", ["?", "?"]),
    (
        "compose.yaml --checkpoint-entries 70 --dump db=none --dump web=mariadb --mail none",
        ["?", "?"],
    ),
    ("shop.version", ["?", "?"]),
];

#[test]
fn init_derives_the_same_first_versions_as_earlier_releases() {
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
    let derive = |arguments: &str, edition: u8| {
        user.shell("rm -rf cluster");
        user.line(&format!("init --replicas 1 --dir cluster --edition {edition} {arguments}"))
            .exits(0);
        let text = fs::read_to_string(user.path("cluster/r0/quorate.toml")).unwrap();
        let table = text.parse::<toml::Table>().unwrap()["copy"].to_string();
        sha256(table.as_bytes()).to_string()[..8].to_owned()
    };
    let found = CASES.map(|(arguments, _)| [5, 6].map(|edition| derive(arguments, edition)));
    assert_eq!(found, CASES.map(|(_arguments, hashes)| hashes));
}
