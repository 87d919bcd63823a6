//! A program that the replicas run themselves: `quorate dev --run`.

mod mounts;
mod sandbox;

use crate::{
    binary::User,
    layer2::clients::forward,
    machine,
    running::{Dev, free_ports, gateway, pid, wait_for},
};
use quorate_proof::SentRequest;
use quorate_version::Mechanism;
use rustix::process::{Signal, kill_process, test_kill_process};
use serde_json::Value;
use std::{fs, path::PathBuf, process::Command};

/// A shop that keeps its orders in a database next to its code, and writes its pid to a file.
pub(crate) const SHOP: &str = r#"
import http.server, os, signal, socket, sqlite3, sys, time, urllib.parse

open("pid", "w").write(str(os.getpid()))
orders = sqlite3.connect("shop.db", isolation_level=None)
orders.execute("create table if not exists orders (item text)")

def reads(path):
    try:
        return open(path).read()
    except OSError as error:
        return type(error).__name__

def connects(port):
    try:
        socket.create_connection(("127.0.0.1", int(port)), 2).close()
        return "connected"
    except OSError as error:
        return type(error).__name__

class Shop(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        what, _, value = urllib.parse.unquote(self.path[1:]).partition("/")
        if what == "delay":
            time.sleep(float(value))
        if what == "crash":
            os._exit(3)
        if what == "events":
            self.send_response(200)
            self.end_headers()
            while True:
                self.wfile.write(b"data: tick\n\n")
                time.sleep(0.2)
        if what == "order":
            orders.execute("insert into orders values (?)", [value])
        text = {"read": reads, "connect": connects}.get(what, lambda _: None)(value)
        if text is None:
            text = ",".join(item for item, in orders.execute("select item from orders"))
        self.send_response(200)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

    do_POST = do_GET

http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Shop).serve_forever()
"#;

/// Without namespaces, a shop writes the pid by which a test can signal it.
pub(crate) fn real_pids() -> String {
    machine::agree_on(&[Mechanism::Trace])
}

/// Returns the command line that starts [`SHOP`]. Its path is absolute, as tests run without PATH.
pub(crate) fn run_line() -> String {
    let python = Command::new("python3").args(["-c", "import sys; print(sys.executable)"]).output();
    let python = String::from_utf8(python.unwrap().stdout).unwrap();
    format!("exec {} shop.py {{port}}", python.trim())
}

/// Four replicas, each with its own shop.
struct Fixture {
    user: User,
    base: String,
    dev: Dev,
    ready: Value,
}

impl Fixture {
    fn start() -> Self {
        let (user, base, run) = Self::prepare();
        let arguments = ["--dir", "cluster", "--port", &base, "--run", &run, "--files", "shop"];
        let dev = Dev::start(&user, &[&arguments[..], &[&real_pids()]].concat());
        let ready = dev.event("ready");
        Self { user, base, dev, ready }
    }

    /// Starts a cluster with a short call timeout, so that a slow request fails quickly.
    fn start_with_short_timeout(edition: u8) -> Self {
        let (user, base, run) = Self::prepare();
        let arguments = ["--dir", "cluster", "--port", &base];
        let program = ["--run", &run, "--files", "shop"];
        user.run(&[&["init"], &arguments[..], &program, &[&real_pids()]].concat()).exits(0);
        user.lower_edition("cluster", edition);
        for i in 0..4 {
            let name = format!("cluster/r{i}/quorate.toml");
            let config = fs::read_to_string(user.path(&name)).unwrap();
            let changed = config.replace("call_timeout_ms = 5000", "call_timeout_ms = 1000");
            assert_ne!(changed, config);
            user.write(&name, changed);
        }
        let dev = Dev::start(&user, &arguments);
        let ready = dev.event("ready");
        Self { user, base, dev, ready }
    }

    /// Returns a user with the shop's files, the first port, and the shop's command line.
    fn prepare() -> (User, String, String) {
        let user = User::new();
        fs::create_dir(user.home.path().join("shop")).unwrap();
        user.write("shop/shop.py", SHOP);
        (user, free_ports().to_string(), run_line())
    }

    /// Sends a request to a gateway, and returns the verified body.
    #[track_caller]
    fn send(&self, i: usize, method: &str, path: &str) -> String {
        let url = format!("{}{path}", gateway(&self.ready, i));
        self.user.run(&["curl", "-X", method, &url]).exits(0).stdout
    }

    fn file(&self, i: usize, name: &str) -> PathBuf {
        self.user.home.path().join(format!("cluster/r{i}/data/program/work/{name}"))
    }

    /// Returns the pid of a shop.
    fn shop(&self, i: usize) -> u64 {
        fs::read_to_string(self.file(i, "pid")).unwrap().parse().unwrap()
    }

    fn instance_status(&self, i: usize) -> Option<String> {
        let operations = self.ready["operations"][i].as_str().unwrap();
        let run = self.user.run(&["--output", "json", "status", operations]);
        (run.exit == 0).then(|| run.json()["copy"]["standing"].as_str().unwrap().to_owned())
    }

    /// Waits until all instances are in step.
    #[track_caller]
    fn wait_until_in_step(&self) {
        for i in 0..4 {
            wait_for(&format!("instance {i} to be in step"), || {
                self.instance_status(i).as_deref() == Some("in-step")
            });
        }
    }
}

#[test]
#[ignore = "long"]
fn a_program_is_started_supervised_and_restored_automatically_long() {
    let mut fixture = Fixture::start();
    assert_eq!(fixture.send(0, "POST", "/order/tea"), "tea");

    // An instance is killed.
    let killed = fixture.shop(1);
    kill_process(pid(killed), Signal::KILL).unwrap();
    assert_eq!(fixture.send(1, "POST", "/order/milk"), "tea,milk");
    // The instance counts as in step until its replica has noticed the exit.
    wait_for("a new shop", || {
        fs::read_to_string(fixture.file(1, "pid")).is_ok_and(|shop| shop != killed.to_string())
    });
    fixture.wait_until_in_step();

    // One instance's database is modified from outside.
    let change = "import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); \
                  db.execute(\"update orders set item = 'poison'\"); db.commit()";
    let database = fixture.file(3, "shop.db");
    let changed = Command::new("python3").args(["-c", change]).arg(&database).status();
    assert!(changed.unwrap().success());
    assert_eq!(fixture.send(3, "GET", "/"), "tea,milk");
    fixture.wait_until_in_step();

    // A replica is killed, and its program exits with it.
    let orphan = fixture.shop(2);
    let process = fixture.ready["replicas"][2]["pid"].as_u64().unwrap();
    kill_process(pid(process), Signal::KILL).unwrap();
    wait_for("the program to end", || test_kill_process(pid(orphan)).is_err());
    assert_eq!(fixture.send(0, "POST", "/order/bread"), "tea,milk,bread");
    fixture.wait_until_in_step();

    // The whole cluster restarts.
    let shops: Vec<_> = (0..4).map(|i| fixture.shop(i)).collect();
    assert_eq!(fixture.dev.stop(), Some(0));
    for shop in shops {
        wait_for("the program to end", || test_kill_process(pid(shop)).is_err());
    }
    fixture.dev = Dev::start(&fixture.user, &["--dir", "cluster", "--port", &fixture.base]);
    fixture.ready = fixture.dev.event("ready");
    assert_eq!(fixture.send(2, "POST", "/order/salt"), "tea,milk,bread,salt");
    fixture.wait_until_in_step();
    for i in 0..4 {
        let before = fixture.send(i, "GET", "/");
        assert_eq!(before, "tea,milk,bread,salt");
    }
}

#[test]
fn a_program_can_reach_neither_keys_nor_operations_listeners() {
    if !machine::require_sandbox() {
        return;
    }
    let fixture = Fixture::start();
    assert_eq!(fixture.send(0, "GET", "/read/shop.py"), SHOP);
    let cluster = fixture.user.home.path().join("cluster");
    for secret in
        ["r0/keys/vote.key", "r1/keys/vote.key", "r0/data/wal", "r1/data/program/work/pid"]
    {
        let path = cluster.join(secret).canonicalize().unwrap();
        // Instance 1 can read its own files, but the other three outvote it.
        let body = fixture.send(0, "GET", &format!("/read/%2F{}", &path.to_str().unwrap()[1..]));
        assert!(["PermissionError", "FileNotFoundError"].contains(&&body[..]), "{secret}: {body}");
    }
    // Closed ports need the same version of Landlock as this mechanism.
    if !machine::require(&[Mechanism::Offline]) {
        return;
    }
    for operations in fixture.ready["operations"].as_array().unwrap() {
        let port = operations.as_str().unwrap().rsplit(':').next().unwrap();
        assert_eq!(fixture.send(0, "GET", &format!("/connect/{port}")), "PermissionError");
    }
}

#[test]
fn no_request_can_stop_the_service() {
    survives(2, &["GET /events", "GET /crash", "POST /crash"]);
}

#[test]
#[ignore = "long"]
fn a_read_that_times_out_restores_no_instance_under_edition_1_long() {
    survives(1, &["GET /delay/2", "GET /delay/2", "GET /events", "GET /crash"]);
}

fn survives(edition: u8, harmful: &[&str]) {
    let fixture = Fixture::start_with_short_timeout(edition);
    // On a busy machine even this write may time out. It then counts as not executed.
    let mut orders = String::new();
    wait_for("the first order", || {
        orders = fixture.send(0, "POST", "/order/tea");
        !orders.contains("copies-silent")
    });
    assert_eq!(orders, "tea");
    for (number, request) in harmful.iter().enumerate() {
        // Two instances suffice for an answer, but the request must harm all four.
        fixture.wait_until_in_step();
        let (method, path) = request.split_once(' ').unwrap();
        let url = format!("{}{path}", gateway(&fixture.ready, number % 4));
        let run = fixture.user.run(&["curl", "-X", method, &url]);
        assert!(run.stdout.contains("copies-silent"), "{request}: {run:?}");
        if path.starts_with("/delay") {
            let operations = fixture.ready["operations"][0].as_str().unwrap();
            let status = fixture.user.run(&["--output", "json", "status", operations]).json();
            assert_eq!(status["ready"], true, "{status}");
        }
        let url = format!("{}/", gateway(&fixture.ready, 0));
        wait_for(&format!("an answer after {request}"), || {
            fixture.user.run(&["curl", &url]).stdout == "tea"
        });
    }
    // An instance that is still busy, or being restored, misses a crash. The others log its cause.
    let shows_exit = |i: usize| {
        let log = fs::read_to_string(fixture.user.path(&format!("cluster/r{i}/replica.log")));
        log.unwrap().contains("ended with exit status: 3")
    };
    wait_for("a log that shows how the program exited", || {
        fixture.wait_until_in_step();
        let is_shown = (0..4).any(shows_exit);
        if !is_shown {
            fixture.send(0, "GET", "/crash");
        }
        is_shown
    });
}

#[test]
#[ignore = "long"]
fn the_doctor_starts_a_program_as_replicas_do_long() {
    let user = User::new();
    fs::create_dir(user.home.path().join("shop")).unwrap();
    user.write("shop/shop.py", SHOP);
    let requests = "{\"method\": \"POST\", \"path\": \"/order/tea\"}\n{\"path\": \"/\"}\n";
    user.write("requests.jsonl", requests);
    let run = run_line();
    let doctor =
        ["doctor", "determinism", "--pause=0", "--run", &run, "--files", "shop", "--replay"];
    user.run(&[&doctor[..], &["requests.jsonl"]].concat()).exits(0);
    // Each instance has a different pid.
    user.write("requests.jsonl", "{\"path\": \"/\"}\n{\"path\": \"/read/pid\"}\n");
    user.run(&[&doctor[..], &["requests.jsonl"], &[&real_pids()]].concat())
        .fails(1, "answers-differ");
}

#[test]
fn a_program_that_does_not_start_is_reported_at_once() {
    let user = User::new();
    let base = free_ports().to_string();
    let run = run_line().replace("shop", "absent");
    let run = user.run(&["dev", "--port", &base, "--run", &run]);
    let run = run.fails(1, "program-ended");
    assert!(run.stderr.contains("can't open file"), "{run:?}");
    user.run(&["explain", "program-ended"]).exits(0);
    let run = user.run(&["dev", "--files", "."]);
    assert_eq!(run.exit, 2, "--files needs --run: {run:?}");
}

#[test]
#[ignore = "long"]
fn a_missing_mechanism_is_left_out_by_default_and_stops_the_start_if_it_was_named_long() {
    let ((user, _, run), limit) =
        (Fixture::prepare(), [("QUORATE_SANDBOX_LIMIT", "no-namespaces")]);
    let doctor =
        ["doctor", "determinism", "--run", &run, "--files=shop", "--pause=0", "--agree=namespaces"];
    user.run_with(&doctor, &limit, b"").fails(1, "program-mechanism-missing");
    assert!(
        user.run_with(&doctor[..6], &limit, b"").exits(0).stderr.contains("without `namespaces`")
    );
}

#[test]
#[ignore = "long"]
fn a_deployed_version_keeps_its_rules_and_its_linked_files_after_its_folder_is_gone_long() {
    let (user, base, run) = Fixture::prepare();
    let cluster = ["--dir", "cluster", "--port", &base];
    let mut dev = Dev::start(
        &user,
        &[&cluster[..], &["--run", &run, "--files", "shop", "--agree=none"]].concat(),
    );
    let url = gateway(&dev.event("ready"), 0);
    user.line(&format!("curl -X POST {url}/order/12ms")).exits(0);
    fs::create_dir_all(user.path("new/node_modules")).unwrap();
    user.write("new/shop.py", SHOP);
    user.write("new/node_modules/part", "linked");
    let rules =
        [&machine::agree_on(&[Mechanism::Trace]), "--replace-text", "/*", "([0-9]+)ms", "0"];
    user.run(&[&["deploy", "--run", &run, "--files", "new", &url][..], &rules].concat()).exits(0);
    fs::remove_dir_all(user.path("new")).unwrap();
    user.line("snapshot --config cluster/r0/quorate.toml backup").exits(0);
    assert!(fs::read_dir(user.path("backup/versions")).unwrap().count() >= 2);
    dev.stop();
    let dev = Dev::start(&user, &cluster);
    dev.event("ready");
    for (path, body) in [("", "0ms"), ("read/node_modules/part", "linked")] {
        assert_eq!(user.line(&format!("curl {url}/{path}")).exits(0).stdout, body);
    }
}

#[test]
#[ignore = "long"]
fn a_request_that_waits_for_a_checkpoint_gets_its_response_also_through_a_router_long() {
    let (user, _, run) = Fixture::prepare();
    let (port, run) = (free_ports().to_string(), format!("[ ! -e shop.db ] || sleep 7; {run}"));
    let groups = ["--port", &port, "--groups", "2", "--by", "header:x-shop", "--shared", "/*"];
    let program =
        ["--run", &run, "--files", "shop", "--checkpoint-entries", "10", machine::agree()];
    user.run(&[&["init", "--dir", "cluster"][..], &groups, &program].concat()).exits(0);
    // Under this edition, the checkpoint comes within the following requests.
    user.lower_edition("cluster", 3);
    for name in (0..8).map(|it| format!("cluster/g{}-r{}/quorate.toml", it / 4, it % 4)) {
        let config = fs::read_to_string(user.path(&name)).unwrap();
        user.write(&name, config + "\n[limits]\ncertify_timeout_ms = 5000\n");
    }
    let dev = Dev::start(&user, &["--dir", "cluster"]);
    // The first gateway belongs to g0, and g1 serves the shared routes.
    let url = gateway(&dev.event("ready"), 0);
    for orders in 1..=12 {
        let (method, path, query) = ("POST".into(), "/order/x".into(), "?".into());
        let response = forward(&url, &SentRequest { method, path, query, ..Default::default() });
        assert_eq!(response.body, vec!["x"; orders].join(","));
    }
}
