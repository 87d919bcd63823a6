//! Reads without ordering, with real processes. The simulator tests their rules.

use crate::{
    binary::User,
    programs::{SHOP, run_line},
    proxy::{Proxy, assert_refused, header},
    running::{Dev, free_ports, free_ports_for, gateway, wait_for},
};
use serde_json::Value;

/// Repeats a read until it is not ordered.
fn read(user: &User, kind: &str, url: &str) -> Value {
    let mut report = Value::Null;
    wait_for("a read without ordering", || {
        report =
            user.line(&format!("curl --output json --save x --read {kind} {url}")).exits(0).json();
        report["read"].is_string()
    });
    report
}

#[test]
fn a_read_of_either_group_is_proven_and_leaves_no_entry() {
    let (user, port) = (User::new(), free_ports_for(20).to_string());
    let dev = Dev::start(&user, &["--groups", "2", "--dir", "c", "--port", &port]);
    let gateway = gateway(&dev.event("ready"), 1);
    for url in ["a", "b"].map(|key| format!("{gateway}/kv/{key}")) {
        read(&user, "current", &url);
        let index =
            user.line(&format!("curl --output json -X PUT -d tea {url}")).exits(0).json()["index"]
                .clone();
        for (kind, signers) in [("current".to_owned(), 3), (format!("after={index}"), 2)] {
            let report = read(&user, &kind, &url);
            assert!(report["body"] == "tea" && report["signers"] == signers, "{report}");
            let files = "--request x/request.http --response x/response.http";
            let verified = user.line(&format!("verify --policy c/policy.txt {files}")).exits(0);
            assert!(verified.stdout.contains("not logged"), "{verified:?}");
        }
        for options in
            ["-H Quorate-Read:current", "--read current -H Idempotency-Key:one-that-may-not-be-new"]
        {
            let report = user.line(&format!("curl --output json {options} {url}")).exits(0).json();
            assert!(report["read"].is_null() && report["body"] == "tea", "{report}");
        }
        user.line(&format!("curl --read after=999999 {url}")).fails(3, "index-differs");
        user.line(&format!("curl -H Quorate-Read:soon {url}")).fails(1, "read-malformed");
    }
    for group in ["g0", "g1"] {
        user.line(&format!("audit --policy c/policy.txt c/{group}-r0/data")).exits(0);
    }
}

#[test]
fn no_option_header_or_used_key_makes_a_read_older_than_was_asked() {
    let (user, port) = (User::new(), free_ports().to_string());
    let dev = Dev::start(&user, &["--dir", "c", "--port", &port]);
    let gateway = gateway(&dev.event("ready"), 0);
    let (url, key) =
        (format!("{gateway}/kv/a"), "Idempotency-Key:secret-that-is-used-more-than-once");
    let curl = |options: &str| user.line(&format!("curl --output json {options} {url}"));
    curl("-X PUT -d old").exits(0);
    curl(&format!("--save old -H {key} -H Cookie:a")).exits(0);
    let after = format!("after={}", curl("-X PUT -d new").exits(0).json()["index"]);
    for options in [
        format!("-H Cookie:a --read {after}"),
        format!("-H Cookie:a -H Quorate-Read:{after}"),
        format!("-H Cookie:a --read current -H quorate-read:{after}"),
        format!("-H Cookie:b --accept-first-answer --read {after}"),
    ] {
        user.line(&format!("curl -H {key} {options} {url}")).fails(3, "index-differs");
    }
    assert_eq!(read(&user, "after=0 -H Quorate-Read:current", &url)["signers"], 3);

    let saved = std::fs::read_to_string(user.path("old/request.http")).unwrap();
    user.write("asked", saved.replacen("\r\n", &format!("\r\nQuorate-Read: {after}\r\n"), 1));
    let verify = "verify --policy c/policy.txt --request asked --response old/response.http";
    user.line(verify).fails(3, "index-differs");

    let proxy = Proxy::start(&user, &["--policy", "c/policy.txt", "--read", "after", &gateway]);
    let get = |headers: &str| proxy.request("GET /kv/a", &format!("{headers}\r\n"), "");
    assert_eq!(proxy.get("/kv/a").body, "new");
    let retry = "Idempotency-Key: another-that-is-used-more-than-once";
    let first = header(&get(retry), "quorate-index").unwrap().parse::<u64>().unwrap();
    proxy.request("PUT /kv/a", "", "newest");
    assert_eq!(get(retry).body, "new", "the remembered index refuses no retry");
    let too_old = get(&format!("{retry}\r\nQuorate-Read: after={}", first + 1));
    assert_refused(&too_old, 502, "answer-unverified");
    assert_refused(&get("Quorate-Read: soon"), 400, "read-malformed");
    assert_eq!(proxy.get("/.well-known/quorate/readyz").status, 200);
}

/// Checks rule `reads-leave-no-trace`.
#[test]
fn a_read_route_that_writes_is_found_and_switched_off_and_never_reaches_the_log() {
    let (user, port, run) = (User::new(), free_ports().to_string(), run_line());
    std::fs::create_dir(user.path("shop")).unwrap();
    user.write("shop/shop.py", SHOP);
    user.write("requests", "{\"path\": \"/order/x\"}\n{\"method\": \"POST\", \"path\": \"/\"}\n");
    let program =
        ["--run", &run, "--files", "shop", "--read-route", "/*", "--checkpoint-entries", "12"];
    let doctor =
        user.run(&[&["doctor", "determinism", "--replay", "requests"], &program[..]].concat());
    assert!(doctor.fails(1, "answers-differ").stdout.contains("read route wrote"));

    let init = ["init", "--dir", "c", "--port", &port, crate::machine::agree()];
    user.run(&[&init[..], &program[..]].concat()).exits(0);
    // Under this edition, a checkpoint comes between the two rounds.
    user.lower_edition("c", 3);
    let dev = Dev::start(&user, &["--dir", "c"]);
    let url = gateway(&dev.event("ready"), 0);
    let mut orders = String::new();
    for round in 0..2 {
        for _ in 0..7 {
            orders = user.line(&format!("curl -X POST {url}/order/{round}")).exits(0).stdout;
        }
        assert_eq!(read(&user, "current", &url)["body"], orders);
    }
    wait_for("the routes to be switched off", || {
        std::thread::sleep(std::time::Duration::from_millis(500));
        let report = user.line(&format!("curl --output json --read after=0 {url}/order/x")).json();
        if report["read"].is_string() {
            assert_ne!(report["body"], user.line(&format!("curl {url}")).exits(0).stdout);
        }
        user.line(&format!("status {url}")).stdout.contains("read-route-writes")
    });
    let has_read_files = || std::fs::exists(user.path("c/r0/data/read-program")).unwrap();
    wait_for("the read instance's files to be deleted", || !has_read_files());
    user.line("audit --policy c/policy.txt --config c/r1/quorate.toml c/r0/data").exits(0);
}

/// A shop with four worker processes. It stores the time, random values and a secret of its start.
const WORKERS: &str = r#"
import http.server, os, random, sqlite3, sys, time, uuid

SECRET = uuid.uuid4().hex
sqlite3.connect("shop.db").execute("create table if not exists orders (text, at, drawn)")

class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        orders = sqlite3.connect("shop.db", isolation_level=None)
        if self.command == "POST":
            text = f"{SECRET} {uuid.uuid4()} {random.random()} {time.time()}"
            orders.execute("insert into orders values (?, julianday('now'), random())", [text])
        body = repr(orders.execute("select * from orders").fetchall()).encode()
        orders.close()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

server = http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Shop)
for _ in range(3):
    if os.fork() == 0:
        break
server.serve_forever()
"#;

#[test]
#[ignore = "long"]
fn a_program_with_several_workers_passes_the_doctor_serves_reads_and_replays_long() {
    let (user, port, run) = (User::new(), free_ports().to_string(), run_line());
    std::fs::create_dir(user.path("shop")).unwrap();
    user.write("shop/shop.py", WORKERS);
    user.write(
        "requests",
        "{\"method\": \"POST\", \"path\": \"/\"}\n{\"path\": \"/\"}\n".repeat(4),
    );
    let program = ["--run", &run, "--files", "shop", "--read-route", "/"];
    let doctor = ["doctor", "determinism", "--replay", "requests", "--pause", "0"];
    let checked = user.run(&[&doctor[..], &program].concat()).exits(0);
    assert!(!checked.stderr.contains("program-workers"), "{checked:?}");

    let mut orders = "[]".to_owned();
    for options in [&program[..], &[]] {
        let mut dev = Dev::start(&user, &[&["--dir", "c", "--port", &port], options].concat());
        let url = gateway(&dev.event("ready"), 0);
        assert_eq!(read(&user, "current", &url)["body"], orders);
        for _ in 0..8 {
            orders = user.line(&format!("curl -X POST {url}")).exits(0).stdout;
        }
        assert_eq!(read(&user, "current", &url)["body"], orders);
        assert_eq!(dev.stop(), Some(0));
    }
    user.line("audit --policy c/policy.txt --config c/r1/quorate.toml c/r0/data").exits(0);
}

#[test]
#[ignore = "long"]
fn the_doctor_warns_of_workers_that_keep_state_in_memory_long() {
    let (user, run) = (User::new(), run_line());
    std::fs::create_dir(user.path("shop")).unwrap();
    let counting = WORKERS.replace("SECRET = ", "SEEN = []\nSECRET = ");
    user.write(
        "shop/shop.py",
        counting.replace("body = ", "SEEN.append(1); body = b'x' * len(SEEN) #"),
    );
    user.write("requests", "{\"method\": \"POST\", \"path\": \"/\"}\n".repeat(12));
    let doctor = ["doctor", "determinism", "--replay", "requests", "--pause", "0"];
    let checked = user.run(&[&doctor[..], &["--run", &run, "--files", "shop"]].concat());
    assert!(checked.stderr.contains("program-workers"), "{checked:?}");
}
