//! Programs that load their data late, and save it only on SIGTERM.

use super::{Fixture, run_line};
use crate::{
    binary::User,
    running::{Dev, free_ports, gateway, wait_for},
};
use std::fs;

/// A program that gives the same response to every write, so a replay cannot reveal a lost one.
const LATE: &str = r#"
import http.server, os, signal, sys, threading, time

count = 0

def load():
    global count
    count = int(open("count").read()) if os.path.exists("count") else 0
    print("the count is loaded")

def save(*_):
    time.sleep(0.2)
    open("count", "w").write(str(count))
    os._exit(0)

class Counter(http.server.BaseHTTPRequestHandler):
    def answer(self, text):
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self):
        self.answer(str(count))

    def do_POST(self):
        global count
        count += 1
        self.answer("ok")

signal.signal(signal.SIGTERM, save)
server = http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Counter)
threading.Timer(0.5, load).start()
server.serve_forever()
"#;

#[test]
#[ignore = "long"]
fn a_program_that_loads_and_saves_late_loses_no_write_at_a_switch_or_a_restart_long() {
    let (user, Some(line)) = (User::new(), run_line()) else { return };
    // The shell remains the program's parent, and exits before it.
    let line = format!("{}; true", line.strip_prefix("exec ").unwrap());
    fs::create_dir(user.home.path().join("app")).unwrap();
    user.write("app/counter.py", LATE);
    let base = free_ports().to_string();
    let cluster = ["--dir", "cluster", "--port", &base, "--checkpoint-entries", "10"];
    let program = ["--run", &line, "--files", "app", "--ready-output", "is loaded"];
    let dev = Dev::start(&user, &[cluster, program].concat());
    let fixture = Fixture { ready: dev.event("ready"), user, line };
    // A write whose response is lost may count as well, so the count is a lower bound.
    (0..13).for_each(|_| wait_for("a write", || fixture.count(0).stdout == "ok"));
    (0..4).for_each(|i| fixture.kill(i));
    // A call waits only 10 s for a restore, and then gets a proven `copies-silent`.
    fixture.wait_until_serving();
    let mut count = String::new();
    wait_for("a read", || {
        let run = fixture.user.run(&["curl", &gateway(&fixture.ready, 0)]);
        count.clone_from(&run.stdout);
        run.exit == 0
    });
    assert!(count.parse::<u32>().is_ok_and(|left| left >= 13), "{count} of 13 writes are left");

    // The next version prints a different ready line, and again loses nothing.
    fixture.user.write("app/counter.py", LATE.replace("the count is loaded", "ready now"));
    let url = gateway(&fixture.ready, 0);
    let deploy =
        ["deploy", "--run", &fixture.line, "--files", "app", "--ready-output", "ready now"];
    fixture.user.run(&[&deploy[..], &[&url]].concat()).exits(0);
    assert_eq!(fixture.user.run(&["curl", &url]).exits(0).stdout, count);
}
