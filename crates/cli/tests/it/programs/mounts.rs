//! Programs whose disks fill up. This needs the right to mount: run `.ci/run --stage mounts`.

use super::run_line;
use crate::{
    binary::{Run, User},
    layer2::{paired_leader, sequencer},
    running::{Dev, free_ports, gateway, wait_for},
};
use serde_json::Value;
use std::{
    fs::{self, File},
    io,
    process::Command,
};

/// Stores 2 MiB for each POST, and answers with the number of stored uploads.
const UPLOADS: &str = r#"
import glob, http.server, os, sys

class Uploads(http.server.BaseHTTPRequestHandler):
    def reply(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        self.reply(200, b"%d" % len(glob.glob("upload-*")))

    def do_POST(self):
        name = "upload-" + self.path[1:]
        try:
            with open(name, "wb") as file:
                os.posix_fallocate(file.fileno(), 0, 2 << 20)
        except OSError:
            os.remove(name)
            return self.reply(500, b"failed")
        self.do_GET()

http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Uploads).serve_forever()
"#;

/// A cluster that has stored one upload, and in which some members have no room for another.
struct FullCluster {
    dev: Dev,
    user: User,
    ready: Value,
    filler: String,
}

impl FullCluster {
    /// The members whose folders match the pattern `homes` share a small disk.
    fn start(homes: &str, options: &[&str]) -> Self {
        let user = User::new();
        fs::create_dir(user.path("shop")).unwrap();
        user.write("shop/shop.py", UPLOADS);
        let (port, run) = (free_ports().to_string(), run_line());
        let cluster = [&["--dir", "c", "--port", &port], options].concat();
        let mut first =
            Dev::start(&user, &[&["--run", &run, "--files", "shop"], &cluster[..]].concat());
        first.event("ready");
        assert_eq!(first.stop(), Some(0));
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-euc"]).arg(format!(
            "mkdir disk; mount -t tmpfs -o size=256M tmpfs disk
            for home in c/{homes}; do cp -a $home disk; mount --bind disk/${{home#c/}} $home; done
            exec \"$0\" \"$@\""
        ));
        let dev = Dev::start_command(command.arg(env!("CARGO_BIN_EXE_quorate")), &user, &cluster);
        let (ready, filler) =
            (dev.event("ready"), format!("/proc/{}/cwd/disk/filler", dev.child.id()));
        let cluster = Self { dev, user, ready, filler };
        assert_eq!(cluster.send("POST", "/1", "60").exits(0).stdout, "1");
        let mut filler = File::create(&cluster.filler).unwrap();
        io::copy(&mut io::repeat(0), &mut filler).unwrap_err();
        // The logs still have room.
        filler.set_len(filler.metadata().unwrap().len() - (3 << 19)).unwrap();
        cluster
    }

    /// Returns the replicas' answer, also under layer 2.
    fn send(&self, method: &str, path: &str, seconds: &str) -> Run {
        let target = if self.ready["sequencers"][0].is_null() {
            gateway(&self.ready, 0)
        } else {
            format!("--wait final {}", sequencer(&self.ready, paired_leader(&self.ready)))
        };
        self.user.line(&format!("curl --max-time {seconds} -X {method} {target}{path}"))
    }

    fn log(&self, path: &str) -> String {
        fs::read_to_string(format!("/proc/{}/cwd/c/{path}", self.dev.child.id())).unwrap()
    }

    /// Sends an upload, and makes room once one of these logs shows that a call was withheld.
    /// Returns the number of uploads that the cluster then has.
    fn fail_and_recover(mut self, logs: &[&str]) -> String {
        assert_ne!(self.send("POST", "/2", "3").stdout, "failed");
        wait_for("a withheld call", || {
            logs.iter().any(|path| self.log(path).contains("disk-full"))
        });
        fs::remove_file(&self.filler).unwrap();
        let mut count = String::new();
        wait_for("an answer", || {
            count = self.send("GET", "/", "10").stdout;
            count.parse::<u8>().is_ok()
        });
        for path in logs {
            assert!(!self.log(path).contains("differs"), "{}", self.log(path));
        }
        assert_eq!(self.dev.stop(), Some(0));
        count
    }
}

const REPLICAS: [&str; 4] =
    ["r0/replica.log", "r1/replica.log", "r2/replica.log", "r3/replica.log"];
const SEQUENCERS: [&str; 2] = ["s0/sequencer.log", "s1/sequencer.log"];

#[test]
#[ignore = "needs mounts"]
fn programs_with_full_disks_log_no_error_and_continue_once_there_is_room() {
    assert_eq!(FullCluster::start("r?", &[]).fail_and_recover(&REPLICAS), "1");
}

#[test]
#[ignore = "needs mounts"]
fn a_promised_write_waits_until_the_replicas_programs_have_room() {
    assert_eq!(FullCluster::start("r?", &["--layer2"]).fail_and_recover(&REPLICAS), "2");
}

#[test]
#[ignore = "needs mounts"]
fn a_sequencer_promises_no_error_that_its_full_disk_caused() {
    assert_eq!(FullCluster::start("s?", &["--layer2"]).fail_and_recover(&SEQUENCERS), "1");
}
