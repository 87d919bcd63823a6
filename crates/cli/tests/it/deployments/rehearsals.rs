//! A replica tries a switch on a sealed copy of its data, before it votes.

use super::Fixture;
use crate::{
    binary::Run,
    running::{Dev, free_ports, gateway, wait_for},
};
use std::{
    fs,
    net::{TcpListener, UdpSocket},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixListener},
    },
    thread,
};

/// Keeps `/orders` in the file that `form` names, and `/cart` in memory.
pub(super) const SHOP: &str = r#"
import http.server, sys

cart, orders = [], open("form").read()

class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        open(orders, "a").close()
        text = " ".join(cart) if self.path == "/cart" else open(orders).read()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_POST(self):
        item = self.rfile.read(int(self.headers["Content-Length"])).decode()
        cart.append(item) if self.path == "/cart" else open(orders, "a").write(item + " ")
        self.send_response(204)
        self.end_headers()

http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Shop).serve_forever()
"#;

pub(super) const TEAS: &str = "oolong sencha matcha ";

impl Fixture {
    /// Starts a shop with three orders, unless this machine cannot rehearse.
    pub(super) fn shop(options: &[&str]) -> Option<(Self, Dev)> {
        Self::shop_from(SHOP, options)
    }

    pub(super) fn shop_from(program: &str, options: &[&str]) -> Option<(Self, Dev)> {
        Self::shop_in(None, program, options)
    }

    pub(super) fn shop_in(
        edition: Option<u8>,
        program: &str,
        options: &[&str],
    ) -> Option<(Self, Dev)> {
        if !crate::machine::require_rehearsals() {
            return None;
        }
        let (fixture, dev) = Self::start_in(edition, program, options)?;
        fixture.wait_until_serving();
        for tea in TEAS.split_whitespace() {
            fixture.post("/orders", tea);
        }
        Some((fixture, dev))
    }

    pub(super) fn post(&self, path: &str, item: &str) {
        self.user.run(&["curl", "-d", item, &(gateway(&self.ready, 0) + path)]).exits(0);
    }

    pub(super) fn get(&self, path: &str) -> String {
        self.user.run(&["curl", &(gateway(&self.ready, 1) + path)]).exits(0).stdout
    }

    pub(super) fn deploy_with(&self, line: &str, options: &[&str]) -> Run {
        let url = gateway(&self.ready, 0);
        self.user.run(&[&["deploy", "--run", line, "--files", "app", &url], options].concat())
    }

    /// Votes as one operator, so that only the rehearsal runs the version.
    fn propose(&self, line: &str) -> Run {
        self.user.run(&["deploy", "--config=cluster/r0/quorate.toml", "--run", line, "--files=app"])
    }

    fn has_rehearsal_files(&self) -> bool {
        let mut names = fs::read_dir(self.data(0)).unwrap().map(|entry| entry.unwrap().file_name());
        names.any(|name| name.to_string_lossy().starts_with("rehearsal"))
    }
}

#[test]
#[ignore = "long"]
fn a_version_that_hides_data_or_does_not_start_gets_no_vote_but_the_way_back_does_long() {
    let Some((fixture, _dev)) = Fixture::shop(&[]) else { return };
    let typo = fixture.deploy(&fixture.line.replace("counter.py", "counetr.py"));
    assert!(typo.fails(1, "deploy-not-starting").stderr.contains("counetr.py"));
    fixture.user.write("app/form", "other");
    let refusal = fixture.deploy(&fixture.line).fails(1, "deploy-drops-data").stderr;
    for part in ["GET /orders no longer shows what entries", "--discard /orders"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    assert!(!refusal.contains("oolong") && !fixture.has_rehearsal_files(), "{refusal}");
    assert_eq!(fixture.get("/orders"), TEAS);
    assert!(fixture.status(0).unwrap()["deployment"].is_null());

    fixture.deploy_with(&fixture.line, &["--discard", "/orders"]).exits(0);
    for tea in ["rooibos", "assam", "ceylon"] {
        fixture.post("/orders", tea);
    }
    fixture.user.write("app/form", "{}");
    let back = fixture.deploy(&fixture.line).exits(0);
    assert!(back.stderr.contains("deploy-drops-data"), "{back:?}");
    assert_eq!(fixture.get("/orders"), TEAS);

    let harmless = fixture.deploy(&format!("true; {}", fixture.line)).exits(0);
    assert!(harmless.stdout.contains("rehearsed 1 sampled request, which still"), "{harmless:?}");
}

/// Tries every kind of socket. Its arguments are a port, a path and an abstract name.
const REACH: &str = r#"
import socket, sys

port, path, name = sys.argv[1:]
for family, kind, address in [
    (socket.AF_INET, socket.SOCK_STREAM, ("127.0.0.1", int(port))),
    (socket.AF_INET, socket.SOCK_DGRAM, ("127.0.0.1", int(port))),
    (socket.AF_UNIX, socket.SOCK_STREAM, path),
    (socket.AF_UNIX, socket.SOCK_STREAM, "\0" + name),
]:
    try:
        client = socket.socket(family, kind)
        client.connect(address)
        client.send(b"hello")
    except OSError:
        pass
"#;

#[test]
#[ignore = "long"]
fn a_rehearsal_reaches_no_other_process_and_leaves_nothing_after_a_kill_long() {
    // From edition 5 on, the live instance is kept from the machine's network too.
    let Some((fixture, _dev)) = Fixture::shop_in(Some(4), SHOP, &[]) else { return };
    let port = free_ports();
    let name = format!("quorate-test-{port}");
    // The sandbox opens the paths that a command line names.
    fs::create_dir(fixture.user.path("sockets")).unwrap();
    let folder = fixture.user.path("sockets");
    let tcp = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let udp = UdpSocket::bind(("127.0.0.1", port)).unwrap();
    let by_path = UnixListener::bind(format!("{folder}/db")).unwrap();
    let by_name = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    tcp.set_nonblocking(true).and(udp.set_nonblocking(true)).unwrap();
    by_path.set_nonblocking(true).and(by_name.set_nonblocking(true)).unwrap();
    let reached = || {
        let unix = [&by_path, &by_name].map(|listener| listener.accept().is_ok());
        [tcp.accept().is_ok(), udp.recv(&mut [0; 8]).is_ok(), unix[0], unix[1]]
    };
    fixture.user.write("app/reach.py", REACH);
    let python = fixture.line.split(' ').nth(1).unwrap();
    let reach = format!("ls {folder}; {python} reach.py {port} {folder}/db {name}");

    let line = format!("{reach}; {}", fixture.line);
    assert!(fixture.propose(&line).exits(0).stdout.contains("rehearsed 1 sampled"));
    let failed = fixture.propose(&format!("{reach}; exit 3")).fails(1, "deploy-untested");
    assert!(failed.stderr.contains("the program may need a server"), "{failed:?}");
    assert_eq!(reached(), [false; 4]);

    thread::scope(|scope| {
        scope.spawn(|| fixture.propose(&format!("sleep 20; {}", fixture.line)));
        wait_for("a saved copy", || fixture.data(0).join("rehearsal-state/note").exists());
        fixture.kill(0);
    });
    wait_for("the restart to remove it", || !fixture.has_rehearsal_files());

    // Without the seal, the same version gets through.
    fixture.wait_until_serving();
    fixture.deploy_with(&line, &["--discard", "/"]).exits(0);
    assert_eq!(reached()[..3], [true; 3]);

    fixture.wait_until_serving();
    while reached().contains(&true) {}
    fixture.deploy_with(&line, &["--discard", "/", "--edition", "5"]).exits(0);
    assert_eq!(reached(), [false, false, true, false]);
}
