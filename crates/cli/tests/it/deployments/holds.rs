//! Each hold says what would be lost, and its way out works.

use super::{Fixture, checkpoints::hold_in};
use crate::{
    running::{Dev, free_ports, gateway, wait_for, wait_longer_for},
    spawned::{Spawned, quorate_of},
};
use rustix::process::Signal;
use serde_json::json;
use std::{fs, net::TcpListener, time::Instant};

/// Keeps only `/orders` in a file. `/enter` locks after one wrong code, and only `/report` shows
/// the `/events`. START stands for what it does before it listens.
const OFFICE: &str = r#"
import http.server, socket, sys, time

START
events, locked_until = [], 0

class Office(http.server.BaseHTTPRequestHandler):
    def answer(self, status, text=""):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self):
        pages = {"/orders": lambda: open("form").read(), "/report": lambda: " ".join(events)}
        self.answer(200, pages.get(self.path, str)())

    def do_POST(self):
        global locked_until
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if self.path == "/enter":
            if time.time() < locked_until:
                return self.answer(429)
            locked_until = time.time() + 86400
            return self.answer(401)
        if self.path == "/shorten":
            locked_until = min(locked_until, time.time() + 63)
        events.append(text) if self.path == "/events" else open("form", "a").write(f" {text} ")
        self.answer(204)

http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Office).serve_forever()
"#;

impl Fixture {
    fn office(start: &str) -> Option<(Self, Dev)> {
        Self::shop_from(&OFFICE.replace("START", start), &["--checkpoint-entries", "20"])
    }

    /// Makes a checkpoint due.
    pub(super) fn pass_interval(&self, path: &str) {
        (0..20).for_each(|_read| drop(self.get(path)));
    }

    /// Waits until all replicas hold a checkpoint for this reason, and returns the first's words.
    pub(super) fn wait_for_hold(&self, reason: &str) -> String {
        let hold = |replica| self.status(replica).as_ref().and_then(hold_in).unwrap_or_default();
        (0..4).for_each(|replica| wait_for(reason, || hold(replica).contains(reason)));
        hold(0)
    }

    fn pass_checkpoint(&self) {
        let earlier = self.checkpoint(0);
        self.pass_interval("/orders");
        wait_for("a checkpoint", || self.checkpoint(0) > earlier);
    }

    pub(super) fn has_logged(&self, text: &str) -> bool {
        let log = |replica| fs::read_to_string(self.data(replica).with_file_name("replica.log"));
        (0..4).any(|replica| log(replica).unwrap().contains(text))
    }
}

#[test]
#[ignore = "long"]
fn a_vote_counts_after_its_operator_has_stopped_waiting_and_the_status_shows_it_long() {
    let program = OFFICE.replace("START", "time.sleep(1)");
    let started = Fixture::shop_from(&program, &["--checkpoint-entries", "1000"]);
    let Some((fixture, _dev)) = started else { return };
    fixture.post("/orders", "assam");
    let again = |replica| format!("deploy --again --wait --config cluster/r{replica}/quorate.toml");
    let mut command = quorate_of(&fixture.user);
    let mut first = Spawned::new(command.args(again(0).split(' ')), fixture.user.path("first.log"));
    let status = |replica| fixture.status(replica).unwrap_or_default();
    wait_for("a rehearsal", || status(0)["rehearsal"]["of"] == "a checkpoint");
    wait_for("the vote", || status(1)["checkpoint_votes"]["accepted"] == json!([0]));
    wait_for("a note", || first.log().contains("waiting for the votes of r1, r2, r3"));
    first.signal(Signal::INT);
    assert!(!first.wait().success() && status(0)["rehearsal"].is_null());
    assert_eq!(status(1)["reports"][0]["outcome"], "agrees");

    let second = fixture.user.line(&again(1)).exits(0);
    assert!(second.stderr.contains("no further vote is needed"), "{second:?}");
    assert!(fixture.checkpoint(1) > 0 && fixture.get("/orders").contains("assam"));
    wait_for("no open vote", || status(1)["checkpoint_votes"].is_null());
}

#[test]
#[ignore = "long"]
fn a_lock_in_memory_holds_a_checkpoint_until_it_expires_long() {
    let Some((fixture, _dev)) = Fixture::office("") else { return };
    fixture.user.run(&["curl", "-d", "1111", &(gateway(&fixture.ready, 0) + "/enter")]);
    let began = Instant::now();
    fixture.pass_interval("/orders");
    let reason = fixture.wait_for_hold("POST /enter is no longer refused");
    let rehearsal = began.elapsed();
    assert!(reason.contains("Wait until the lock has expired"), "{reason}");
    assert_eq!(fixture.status(0).unwrap()["problems"][0]["code"], "checkpoint-held");
    // No later entry moves the log's time.
    fixture.post("/shorten", "1");
    // A replica rests nine times as long as a rehearsal took. The next one may still find the lock,
    // and then two must pass.
    wait_longer_for("a checkpoint", rehearsal * 25, || fixture.checkpoint(0) > 0);
}

#[test]
#[ignore = "long"]
fn only_what_is_new_is_rehearsed_once_the_budget_is_spent_and_unread_data_is_held_long() {
    let Some((fixture, _dev)) = Fixture::office("time.sleep(4)") else { return };
    fixture.pass_checkpoint();
    fixture.post("/orders", "assam");
    fixture.pass_checkpoint();
    assert!(fixture.has_logged("without a rehearsal, as nothing is new"));

    fixture.post("/events", "eclipse");
    fixture.pass_interval("/orders");
    let reason = fixture.wait_for_hold("POST /events changes no file, and nothing shows its data");
    assert!(reason.contains("Read that data through the service"), "{reason}");
    // Any checkpoint since that write would have lost it.
    assert_eq!(fixture.get("/report"), "eclipse");

    let again = format!("deploy --again {}", gateway(&fixture.ready, 0));
    fixture.user.line(&again).fails(1, "checkpoint-held");
    fixture.user.line(&format!("{again} --discard /events")).exits(0);
    assert!(fixture.get("/report").is_empty() && fixture.get("/orders").contains("assam"));
}

#[test]
#[ignore = "long"]
fn a_replica_that_cannot_test_casts_no_vote_but_follows_two_others_long() {
    let server = TcpListener::bind(("127.0.0.1", free_ports())).unwrap();
    let port = server.local_addr().unwrap().port();
    let start = format!("socket.create_connection(('127.0.0.1', {port})).close()");
    let options = ["--checkpoint-entries", "20", "--agree", "trace,namespaces"];
    // Only in an older edition can the live instance reach that server.
    let started = Fixture::shop_in(Some(4), &OFFICE.replace("START", &start), &options);
    let Some((fixture, _dev)) = started else { return };
    fixture.pass_interval("/orders");
    let reason = fixture.wait_for_hold("cannot be tested");
    assert!(
        reason.contains(r#"discard = ["/"]"#) && reason.contains("may need a server"),
        "{reason}"
    );
    fixture.deploy(&format!("true; {}", fixture.line)).fails(1, "deploy-untested");
    assert_eq!(fixture.checkpoint(0), 0);

    for replica in [0, 1] {
        fixture.reconfigure(replica, "[copy]\n", "[copy]\ndiscard = [\"/\"]\n");
    }
    wait_for("a checkpoint", || fixture.checkpoint(3) > 0);
    assert!(fixture.has_logged("following the votes of other members"));
}
