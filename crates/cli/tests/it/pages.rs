//! A program's site in a browser, with real processes.

use crate::{
    binary::User,
    programs::run_line,
    proxy::{Proxy, header, read_response},
    running::{Dev, free_ports, free_ports_for, gateway, wait_for},
};
use quorate_proof::ReceivedResponse;
use std::{fs, io::Write as _, net::TcpStream, thread, time::Duration};

const BROWSER: &str = "Sec-Fetch-Dest: document\r\nSec-Fetch-Mode: navigate\r\n";
const FILE_BYTES: usize = 13_000_000;

const SITE: &str = r#"
import http.server, sys, time

class Site(http.server.BaseHTTPRequestHandler):
    forms = 0

    def do_GET(self):
        body = b"x" * 13_000_000 if self.path == "/manual" else b"%d" % Site.forms
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        time.sleep(int(self.path[1:]))
        Site.forms += 1
        self.do_GET()

class Server(http.server.HTTPServer):
    request_queue_size = 64

Server(("127.0.0.1", int(sys.argv[1])), Site).serve_forever()
"#;

fn start(user: &User, options: &[&str]) -> (Dev, String) {
    fs::create_dir(user.path("shop")).unwrap();
    user.write("shop/shop.py", SITE);
    let (port, run) = (free_ports().to_string(), run_line());
    let usual = ["--dir", "c", "--port", &port, "--run", &run, "--files", "shop"];
    let dev = Dev::start(user, &[&usual, options, &["--call-timeout", "60000"]].concat());
    let url = gateway(&dev.event("ready"), 0);
    (dev, url)
}

fn browse(url: &str, method: &str, path: &str) -> ReceivedResponse {
    let host = url.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(host).unwrap();
    let request = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\n{BROWSER}\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    read_response(&mut stream, method)
}

#[test]
fn parallel_downloads_all_arrive_and_the_log_and_its_backup_hold_their_file_once() {
    let user = User::new();
    let (mut dev, url) = start(&user, &[]);
    let proxy = Proxy::start(&user, &["--policy", "c/policy.txt", &url]);
    thread::scope(|scope| {
        // The downloads gather behind it.
        scope.spawn(|| browse(&url, "POST", "/1"));
        let direct = || browse(&url, "GET", "/manual");
        let verified = || proxy.request("GET /manual", BROWSER, "");
        let all = [(); 3].map(|()| [scope.spawn(direct), scope.spawn(verified)]);
        for response in all.into_iter().flatten().map(|download| download.join().unwrap()) {
            assert_eq!((response.status, response.body.len()), (200, FILE_BYTES));
        }
    });
    dev.stop();
    user.line("snapshot --config c/r0/quorate.toml backup").exits(0);
    for folder in ["c/r0/data", "backup"] {
        let stored = fs::metadata(user.path(&format!("{folder}/log/log-exchanges"))).unwrap();
        assert_eq!(stored.len() / FILE_BYTES as u64, 1, "{folder}");
    }
    user.line("audit --policy c/policy.txt backup").exits(0);
}

#[test]
#[ignore = "long"]
fn a_browser_reads_on_a_read_route_and_its_slow_form_is_saved_once_long() {
    let user = User::new();
    let (_dev, url) = start(&user, &["--read-route", "/static/*"]);
    let proxy = Proxy::start(&user, &["--policy", "c/policy.txt", &url]);
    let is_read = |response: ReceivedResponse| header(&response, "quorate-read-proof").is_some();
    let is_logged = |path| header(&browse(&url, "GET", path), "link").is_some();
    wait_for("a read at the gateway", || !is_logged("/static/a"));
    wait_for("a read at the proxy", || is_read(proxy.request("GET /static/a", BROWSER, "")));
    assert!(is_logged("/page") && !is_read(proxy.get("/static/a")));

    // That is longer than a gateway's own timeout, and than a client's.
    let form = thread::scope(|scope| {
        let form = scope.spawn(|| proxy.request("POST /12", BROWSER, ""));
        let reads = [(); 8].map(|()| {
            thread::sleep(Duration::from_secs(1));
            scope.spawn(|| browse(&url, "GET", "/static/a").body)
        });
        // A busy machine may order some, and those then wait for the form.
        let bodies = reads.map(|read| read.join().unwrap());
        assert!(bodies[1..].iter().any(|body| body == "0"), "{bodies:?}");
        form.join().unwrap()
    });
    assert_eq!((form.status, &form.body[..]), (200, &b"1"[..]));
    assert_eq!(browse(&url, "GET", "/static/a").body, "1");
}

#[test]
fn a_browser_gets_either_groups_response_at_one_gateway_and_no_inline_proof() {
    let (user, port) = (User::new(), free_ports_for(20).to_string());
    let dev = Dev::start(&user, &["--groups", "2", "--dir", "c", "--port", &port]);
    let url = gateway(&dev.event("ready"), 1);
    for path in ["/kv/a", "/kv/b"] {
        user.line(&format!("curl -X PUT -d tea {url}{path}")).exits(0);
        // The first reads are ordered, because the replicas have just started.
        for response in [(); 5].map(|()| browse(&url, "GET", path)) {
            assert_eq!((response.status, &response.body[..]), (200, &b"tea"[..]));
            assert!(response.fields.iter().all(|(name, _value)| !name.ends_with("proof")));
        }
    }
}
