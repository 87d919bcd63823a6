//! A program that the replicas run themselves: `quorate dev --run`.

mod sandbox;

use crate::{
    binary::Person,
    running::{Dev, free_ports, gateway, pid, wait_for},
};
use rustix::process::{Signal, kill_process, test_kill_process};
use serde_json::Value;
use std::{fs, path::PathBuf, process::Command};

/// A shop that keeps its orders in a database beside its code, and says in a file who it is.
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

/// The command line that starts it. Tests run without PATH.
pub(crate) fn run_line() -> String {
    let python = Command::new("python3").args(["-c", "import sys; print(sys.executable)"]).output();
    let python = String::from_utf8(python.unwrap().stdout).unwrap();
    format!("exec {} shop.py {{port}}", python.trim())
}

/// Four replicas, each with its own shop.
struct Scene {
    person: Person,
    base: String,
    dev: Dev,
    ready: Value,
}

impl Scene {
    fn start() -> Self {
        let (person, base, run) = Self::prepare();
        let arguments = ["--dir", "cluster", "--port", &base, "--run", &run, "--files", "shop"];
        let dev = Dev::start(&person, &arguments);
        let ready = dev.event("ready");
        Self { person, base, dev, ready }
    }

    /// With less time for a request than is usual, so that nobody waits long for a slow one.
    fn start_impatient() -> Self {
        let (person, base, run) = Self::prepare();
        let arguments = ["--dir", "cluster", "--port", &base];
        let program = ["--run", &run, "--files", "shop"];
        person.run(&[&["init"], &arguments[..], &program].concat()).exits(0);
        for i in 0..4 {
            let name = format!("cluster/r{i}/quorate.toml");
            let config = fs::read_to_string(person.path(&name)).unwrap();
            let changed = config.replace("call_timeout_ms = 5000", "call_timeout_ms = 1000");
            assert_ne!(changed, config);
            person.write(&name, changed);
        }
        let dev = Dev::start(&person, &arguments);
        let ready = dev.event("ready");
        Self { person, base, dev, ready }
    }

    /// A person with the shop's files, ports, and the command line that starts it.
    fn prepare() -> (Person, String, String) {
        let person = Person::new();
        fs::create_dir(person.home.path().join("shop")).unwrap();
        person.write("shop/shop.py", SHOP);
        (person, free_ports().to_string(), run_line())
    }

    /// Asks a gateway; the answer is verified.
    #[track_caller]
    fn ask(&self, i: usize, method: &str, path: &str) -> String {
        let url = format!("{}{path}", gateway(&self.ready, i));
        self.person.run(&["curl", "-X", method, &url]).exits(0).stdout
    }

    fn file(&self, i: usize, name: &str) -> PathBuf {
        self.person.home.path().join(format!("cluster/r{i}/data/program/work/{name}"))
    }

    /// The process of a shop.
    fn shop(&self, i: usize) -> u64 {
        fs::read_to_string(self.file(i, "pid")).unwrap().parse().unwrap()
    }

    fn standing(&self, i: usize) -> Option<String> {
        let operations = self.ready["operations"][i].as_str().unwrap();
        let run = self.person.run(&["--output", "json", "status", operations]);
        (run.exit == 0).then(|| run.json()["copy"]["standing"].as_str().unwrap().to_owned())
    }

    /// Waits until all instances are in step, without help.
    #[track_caller]
    fn settles(&self) {
        for i in 0..4 {
            wait_for(&format!("instance {i} to be in step"), || {
                self.standing(i).as_deref() == Some("in-step")
            });
        }
    }
}

#[test]
fn a_program_is_started_watched_and_restored_without_a_person() {
    let mut scene = Scene::start();
    assert_eq!(scene.ask(0, "POST", "/order/tea"), "tea");

    // An instance is killed.
    let killed = scene.shop(1);
    kill_process(pid(killed), Signal::KILL).unwrap();
    assert_eq!(scene.ask(1, "POST", "/order/milk"), "tea,milk");
    scene.settles();
    assert_ne!(scene.shop(1), killed);

    // Somebody changes one instance's database.
    let change = "import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); \
                  db.execute(\"update orders set item = 'poison'\"); db.commit()";
    let database = scene.file(3, "shop.db");
    let changed = Command::new("python3").args(["-c", change]).arg(&database).status();
    assert!(changed.unwrap().success());
    assert_eq!(scene.ask(3, "GET", "/"), "tea,milk");
    scene.settles();

    // A replica is killed; its program ends with it.
    let orphan = scene.shop(2);
    let two = scene.ready["replicas"][2]["pid"].as_u64().unwrap();
    kill_process(pid(two), Signal::KILL).unwrap();
    wait_for("the program to end", || test_kill_process(pid(orphan)).is_err());
    assert_eq!(scene.ask(0, "POST", "/order/bread"), "tea,milk,bread");
    wait_for("the replica to be back", || scene.standing(2).as_deref() == Some("in-step"));

    // Everything is started again.
    let shops: Vec<_> = (0..4).map(|i| scene.shop(i)).collect();
    assert_eq!(scene.dev.stop(), Some(0));
    for shop in shops {
        wait_for("the program to end", || test_kill_process(pid(shop)).is_err());
    }
    scene.dev = Dev::start(&scene.person, &["--dir", "cluster", "--port", &scene.base]);
    scene.ready = scene.dev.event("ready");
    assert_eq!(scene.ask(2, "POST", "/order/salt"), "tea,milk,bread,salt");
    scene.settles();
    for i in 0..4 {
        let before = scene.ask(i, "GET", "/");
        assert_eq!(before, "tea,milk,bread,salt");
    }
}

#[test]
fn a_program_comes_near_no_key_and_no_operator() {
    let scene = Scene::start();
    assert_eq!(scene.ask(0, "GET", "/read/shop.py"), SHOP);
    let cluster = scene.person.home.path().join("cluster");
    for secret in
        ["r0/keys/vote.key", "r1/keys/vote.key", "r0/data/wal", "r1/data/program/work/pid"]
    {
        let path = cluster.join(secret).canonicalize().unwrap();
        // Own files of instance 1 are closed to the three others alone.
        let said = scene.ask(0, "GET", &format!("/read/%2F{}", &path.to_str().unwrap()[1..]));
        assert!(["PermissionError", "FileNotFoundError"].contains(&&said[..]), "{secret}: {said}");
    }
    for operations in scene.ready["operations"].as_array().unwrap() {
        let port = operations.as_str().unwrap().rsplit(':').next().unwrap();
        assert_eq!(scene.ask(0, "GET", &format!("/connect/{port}")), "PermissionError");
    }
}

#[test]
fn no_request_ends_a_service() {
    let scene = Scene::start_impatient();
    assert_eq!(scene.ask(0, "POST", "/order/tea"), "tea");
    let harm = ["GET /delay/2", "GET /delay/2", "GET /events", "GET /crash", "POST /crash"];
    for (number, request) in harm.into_iter().enumerate() {
        let (method, path) = request.split_once(' ').unwrap();
        let url = format!("{}{path}", gateway(&scene.ready, number % 4));
        let run = scene.person.run(&["curl", "-X", method, &url]);
        assert!(run.stdout.contains("copies-silent"), "{request}: {run:?}");
        if path.starts_with("/delay") {
            let operations = scene.ready["operations"][0].as_str().unwrap();
            let status = scene.person.run(&["--output", "json", "status", operations]).json();
            assert_eq!(status["ready"], true, "{status}");
        }
        let url = format!("{}/", gateway(&scene.ready, 0));
        wait_for(&format!("an answer after {request}"), || {
            scene.person.run(&["curl", &url]).stdout == "tea"
        });
    }
    scene.settles();
    // The program's own words tell why, where a person looks.
    let log = fs::read_to_string(scene.person.home.path().join("cluster/r0/replica.log")).unwrap();
    assert!(log.contains("ended with exit status: 3"), "{log}");
}

#[test]
fn the_doctor_starts_a_program_as_replicas_do() {
    let person = Person::new();
    fs::create_dir(person.home.path().join("shop")).unwrap();
    person.write("shop/shop.py", SHOP);
    let requests = "{\"method\": \"POST\", \"path\": \"/order/tea\"}\n{\"path\": \"/\"}\n";
    person.write("requests.jsonl", requests);
    let run = run_line();
    let doctor = ["doctor", "determinism", "--run", &run, "--files", "shop", "--replay"];
    person.run(&[&doctor[..], &["requests.jsonl"]].concat()).exits(0);
    // Who it is, each of them says differently.
    person.write("requests.jsonl", "{\"path\": \"/read/pid\"}\n");
    person.run(&[&doctor[..], &["requests.jsonl"]].concat()).fails(1, "answers-differ");
}

#[test]
fn a_program_that_does_not_start_says_so_at_once() {
    let person = Person::new();
    let base = free_ports().to_string();
    let run = run_line().replace("shop", "absent");
    let run = person.run(&["dev", "--port", &base, "--run", &run]);
    let run = run.fails(1, "program-ended");
    assert!(run.stderr.contains("can't open file"), "{run:?}");
    person.run(&["explain", "program-ended"]).exits(0);
    let run = person.run(&["dev", "--files", "."]);
    assert_eq!(run.exit, 2, "files belong to a program: {run:?}");
}
