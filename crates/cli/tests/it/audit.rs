//! `quorate audit` of a real cluster, with an intact log and with modified ones.

use crate::{
    binary::{Run, User},
    cluster::{MockGateway, plain_response},
    running::{Dev, free_ports, gateway, wait_for},
};
use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
};

/// Starts a cluster with a short history: new and replaced values, misses, retries, a reused key
/// and a signed request.
fn cluster_with_history(user: &User) -> (Dev, serde_json::Value) {
    let base = free_ports().to_string();
    let dev = Dev::start(user, &["--dir", "cluster", "--port", &base]);
    let ready = dev.event("ready");
    user.run(&["keygen", "me.key"]).exits(0);
    let curl = |i: usize, arguments: &[&str]| {
        let url = format!("{}/kv/greeting", gateway(&ready, i));
        user.run(&[&["curl"], arguments, &[&url]].concat()).exits(0);
    };
    for i in 0..8 {
        curl(i % 4, &["-X", "PUT", "-d", &format!("hello {i}")]);
    }
    let key = "Idempotency-Key: \"0123456789012345678901\"";
    curl(0, &["-H", key]);
    curl(1, &["-H", key]);
    curl(2, &["-H", key, "-X", "DELETE"]);
    curl(3, &["--sign", "me.key", "-X", "DELETE"]);
    curl(0, &[]);
    // A quorum answers, so one replica may still lack the last entry's certificate.
    let size = |i| {
        let (_, head) = fetch(&gateway(&ready, i), "/.well-known/quorate/log/checkpoint");
        String::from_utf8(head).unwrap().lines().nth(1).map(str::to_owned)
    };
    wait_for("equal heads", || (1..4).all(|i| size(i) == size(0)));
    (dev, ready)
}

fn audit(user: &User, source: &str) -> Run {
    user.run(&["audit", "--output", "json", "--policy", "cluster/policy.txt", source])
}

#[track_caller]
fn assert_finding(run: Run, code: &str, index: u64) {
    let run = run.exits(3);
    let json = run.json();
    assert_eq!((&json["verified"], &json["code"]), (&false.into(), &code.into()), "{run:?}");
    assert_eq!(json["index"], index, "{run:?}");
}

#[test]
fn a_cluster_passes_its_audit_running_and_stopped() {
    let user = User::new();
    let (mut dev, ready) = cluster_with_history(&user);
    let json = audit(&user, &gateway(&ready, 3)).exits(0).json();
    assert_eq!((&json["verified"], &json["re_executed"]), (&true.into(), &true.into()));
    // Genesis, eight writes, a read that was retried, a reused key, a deletion, a miss.
    let entries = json["size"].as_u64().unwrap();
    assert!(entries >= 13, "{json}");
    assert_eq!((&json["entries"]["policy"], &json["entries"]["exchange"]), (&1.into(), &12.into()));
    assert_eq!(json["exchanges_checked"], 12);

    let folder = audit(&user, "cluster/r1/data").exits(0).json();
    assert_eq!(folder["re_executed"], true);
    let text = user.run(&["audit", "--policy", "cluster/policy.txt", &gateway(&ready, 0)]);
    let text = text.exits(0).stdout;
    assert!(text.starts_with("audited: ") && text.contains("re-executed, all state roots equal"));

    let later = ["audit", "--output", "json", "--from", "5", "--policy", "cluster/policy.txt"];
    let json = user.run(&[&later[..], &[&gateway(&ready, 0)]].concat()).exits(0).json();
    assert_eq!(json["re_executed"], false);
    assert_eq!(json["not_re_executed"], "the state before entry 5 is not known");

    assert_eq!(dev.stop(), Some(0));
    let before = read_files(Path::new(&user.path("cluster/r2/data")));
    let json = audit(&user, "cluster/r2").exits(0).json();
    assert_eq!(json["entries"]["exchange"], 12);
    assert!(read_files(Path::new(&user.path("cluster/r2/data"))) == before, "a byte was changed");
}

/// Reads all files under a directory.
fn read_files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(read_files(&path));
        } else {
            files.push((path.to_str().unwrap().to_owned(), fs::read(&path).unwrap()));
        }
    }
    files.sort();
    files
}

#[test]
fn an_audit_names_the_entry_with_a_changed_byte() {
    let user = User::new();
    let (mut dev, _) = cluster_with_history(&user);
    assert_eq!(dev.stop(), Some(0));
    let audit_flipped = |file: &str, at: &dyn Fn(&[u8]) -> usize| {
        let path = user.path(&format!("cluster/r0/data/log/{file}"));
        let original = fs::read(&path).unwrap();
        let mut bytes = original.clone();
        let at = at(&original);
        bytes[at] ^= 1;
        fs::write(&path, bytes).unwrap();
        let run = audit(&user, "cluster/r0/data");
        fs::write(&path, original).unwrap();
        run
    };
    let find = |bytes: &[u8], text: &str| {
        bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap()
    };
    assert_finding(
        audit_flipped("log-exchanges", &|bytes| find(bytes, "hello 3")),
        "corrupt-log",
        4,
    );
    let state = |bytes: &[u8]| find(bytes, "\nindex 6\n") + 60;
    assert_finding(audit_flipped("log-entries", &state), "corrupt-log", 6);
    // The audit detects this when it reads the entry or when it compares the tile.
    let run = audit_flipped("log-tiles-0", &|_| 7 * 32 + 5).exits(3);
    assert_eq!(run.json()["index"], 7, "{run:?}");
    let run = audit_flipped("log-certificates", &|bytes| bytes.len() / 2).exits(3);
    assert_eq!(run.json()["index"], serde_json::Value::Null, "{run:?}");
    audit(&user, "cluster/r0/data").exits(0);
}

#[test]
fn an_audit_detects_a_gateway_that_serves_a_modified_log() {
    let user = User::new();
    let (_dev, ready) = cluster_with_history(&user);
    let honest = gateway(&ready, 1);
    let audit_modified = |path_part: &'static str, change: fn(&mut Vec<u8>)| {
        let honest = honest.clone();
        let byzantine = MockGateway::start(move |request| {
            let (status, mut body) = fetch(&honest, &request.path);
            if request.path.contains(path_part) {
                change(&mut body);
            }
            plain_response(status, "", &body)
        });
        audit(&user, &byzantine.url)
    };
    fn replace(bytes: &mut [u8], after: &str, offset: usize) {
        let at = bytes.windows(after.len()).position(|window| window == after.as_bytes()).unwrap();
        let byte = &mut bytes[at + after.len() + offset];
        *byte = if *byte == b'A' { b'B' } else { b'A' };
    }
    audit(&user, &honest).exits(0);
    // Modify a state root, an exchange's digest, a body, a tile, a proof and the newest head.
    assert_finding(
        audit_modified("tile/entries", |body| replace(body, "\nindex 4\n", 48)),
        "audit-state",
        4,
    );
    let digest: fn(&mut Vec<u8>) = |body| {
        let at = body.windows(9).position(|window| window == b"\nindex 5\n").unwrap();
        replace(&mut body[at..], "exchange sha-256=:", 0);
    };
    assert_finding(audit_modified("tile/entries", digest), "audit-exchange", 5);
    assert_finding(
        audit_modified("exchange/3", |body| replace(body, "\"body\":\"", 0)),
        "audit-exchange",
        3,
    );
    assert_finding(audit_modified("tile/0/", |body| body[32 * 6] ^= 1), "audit-tile", 6);
    let proof = audit_modified("proof/2", |body| replace(body, "index 2\n", 0)).exits(3);
    assert_eq!(proof.json()["index"], 2, "{proof:?}");
    let run = audit_modified("log/checkpoint", |body| replace(body, "\n", 3)).exits(3);
    assert_eq!(run.json()["code"], "signature-wrong", "{run:?}");
    assert_finding(audit_modified("exchange/9", |body| body.clear()), "audit-exchange", 9);
}

/// Forwards a request to the correct gateway.
fn fetch(gateway: &str, path: &str) -> (u16, Vec<u8>) {
    let address = gateway.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).unwrap();
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n").unwrap();
    let status = std::str::from_utf8(&bytes[9..12]).unwrap().parse().unwrap();
    (status, bytes.split_off(end + 4))
}
