//! Each organisation signs for its own people.

use super::{Fixture, run_line};
use crate::{
    binary::{Run, User},
    running::{Dev, free_ports, gateway, wait_for},
    spawned::{Spawned, quorate_of},
};
use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
};

/// Gives a cookie to whoever has none, and notes each write with its sender and that cookie. It
/// responds with those notes and with the names of the request's headers.
const NOTEBOOK: &str = r#"
import http.server, sys

class Notebook(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        with open("notes", "a+") as notes:
            if self.command == "POST":
                body = self.rfile.read(int(self.headers["Content-Length"])).decode()
                notes.write(f"{self.headers['Remote-User']} {self.headers['Cookie']} {body};")
            notes.seek(0)
            text = f"{notes.read()}\n{self.headers['Host']} {' '.join(self.headers)}"
        self.send_response(200)
        if not self.headers["Cookie"]:
            self.send_header("Set-Cookie", f"sid={self.headers['Quorate-Index']}; Path=/")
        self.send_header("Content-Length", len(text))
        self.end_headers()
        self.wfile.write(text.encode())
    do_POST = do_GET

http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Notebook).serve_forever()
"#;

/// Writes `users.yaml`, in which `acme` has these keys.
fn list_keys(user: &User, of_acme: &[&str]) {
    let public = |name: &&str| fs::read_to_string(user.path(&format!("{name}.public"))).unwrap();
    let of_acme = Vec::from_iter(of_acme.iter().map(public)).join(", ");
    let text = format!(
        "header: Remote-User\npublic: [/static/*]\norganisations:\n  \
         acme: {{url: 'https://acme.example', keys: [{of_acme}]}}\n  \
         dyn: {{url: 'https://dyn.example', keys: [{}]}}",
        public(&"dyn")
    );
    user.write("users.yaml", text);
}

fn start() -> Option<(Fixture, Dev)> {
    let user = User::new();
    let line = run_line()?;
    fs::create_dir(user.path("app")).unwrap();
    user.write("app/counter.py", NOTEBOOK);
    for name in ["acme", "next", "dyn"] {
        let made = user.line(&format!("--output json keygen {name}.key")).exits(0).json();
        user.write(&format!("{name}.public"), made["public"].to_string());
    }
    list_keys(&user, &["acme"]);
    let options = format!("--dir cluster --port {} --files app --users users.yaml", free_ports());
    let dev = Dev::start(&user, &Vec::from_iter(options.split(' ').chain(["--run", &line])));
    let fixture = Fixture { user, line, ready: dev.event("ready") };
    fixture.wait_until_serving();
    Some((fixture, dev))
}

/// An organisation's proxy, as its sign-on uses it.
struct Proxy {
    socket: String,
    _process: Spawned,
}

impl Proxy {
    fn start(fixture: &Fixture, key: &str) -> Self {
        let line = format!(
            "proxy --policy cluster/policy.txt --listen unix:{key}.sock --sign {key}.key \
             --user-header X-User --max-time 120 {}",
            gateway(&fixture.ready, 0)
        );
        let log = fixture.user.path(&format!("{key}.log"));
        let process = Spawned::new(quorate_of(&fixture.user).args(line.split(' ')), log);
        wait_for("the proxy", || process.log().contains("ready"));
        Self { socket: fixture.user.path(&format!("{key}.sock")), _process: process }
    }

    /// Returns the whole response. A request with a body is a `POST`.
    fn send(&self, path: &str, headers: &[&str], body: &str) -> String {
        let mut stream = UnixStream::connect(&self.socket).unwrap();
        let method = if body.is_empty() { "GET" } else { "POST" };
        let lines = String::from_iter(headers.iter().map(|line| format!("{line}\r\n")));
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: acme.example\r\nConnection: close\r\n{lines}\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    /// Returns the header with which a new browser of Ana's goes on, and the program's cookie.
    fn open_browser(&self) -> (String, String) {
        let page = self.send("/", &["X-User: ana"], "");
        let set =
            page.lines().filter_map(|line| line.strip_prefix("Set-Cookie: ")?.split(';').next());
        let set = Vec::from_iter(set);
        assert_eq!(set.len(), 2, "{page}");
        (format!("Cookie: _sign_on=private-cookie; {}", set.join("; ")), set[0].to_owned())
    }

    #[track_caller]
    fn write(&self, (header, cookie): &(String, String), note: &str) {
        let page = self.send("/", &["X-User: ana", header], note);
        assert!(page.contains(&format!("acme.ana {cookie} {note};")), "{page}");
    }
}

impl Fixture {
    fn curl(&self, options: &[&str]) -> Run {
        self.user.run(&[&["curl", &gateway(&self.ready, 3)], options].concat())
    }

    #[track_caller]
    fn check_refused(&self, options: &[&str], cause: &str) {
        let problem = self.curl(options).stdout;
        assert!(problem.contains("user-required") && problem.contains(cause), "{problem}");
    }

    fn deploy_users(&self, options: &[&str]) -> Run {
        self.wait_until_serving();
        self.deploy_with(&self.line, options).exits(0)
    }
}

/// The log names whoever has signed, and not whom a request claims to be from.
fn check_record(Fixture { user, .. }: &Fixture) {
    let log = |line: &str| user.line(&format!("log {line} --config cluster/r3/quorate.toml"));
    let rows = log("--user acme.ana --method POST").exits(0).stdout;
    let [row] = Vec::from_iter(rows.lines())[..] else { panic!("{rows}") };
    assert!(row.contains("acme.ana (key ") && row.ends_with("200  POST /"), "{row}");
    let forged = log("--grep forged --status 200").exits(0).stdout;
    assert!(forged.contains("dyn.ana") && !forged.contains("acme"), "{forged}");
    let all = log("--csv").exits(0).stdout;
    user.line("snapshot --config cluster/r3/quorate.toml --no-audit backup").exits(0);
    user.line("archive --config cluster/r3/quorate.toml --out archive").exits(0);
    assert_eq!(
        [log("--csv backup"), log("--csv archive")].map(|it| it.exits(0).stdout),
        [&*all; 2]
    );
    user.line("log --policy cluster/policy.txt backup").fails(2, "backup-secret");

    let entry = row.split_whitespace().next().unwrap();
    let shown = log(&format!("show {entry}")).exits(0).stdout;
    assert!(shown.contains("cookie: ***") && !shown.contains("bound-request-fields:"), "{shown}");
    assert!(log(&format!("show {entry} --reveal")).stdout.contains("cookie: sid="));
    let prove = format!("prove {entry} --out proof.html archive");
    log(&prove).fails(2, "proof-discloses");
    log(&format!("{prove} --reveal")).exits(0);
    let proven = user.line("verify --policy cluster/policy.txt proof.html").exits(0);
    assert!(proven.stdout.contains("person    ana\n") && proven.stdout.contains("| first\n"));
    assert!(proven.stderr.contains("calls the signer acme"), "{proven:?}");
    assert!(proven.stderr.contains("only the signed person's name"), "{proven:?}");
    log("--since 2027-01-10 --until 2027-01-09").fails(2, "arguments");
}

#[test]
fn an_operator_with_all_the_data_can_write_only_as_its_own_people() {
    let Some((fixture, _dev)) = start() else { return };
    let proxy = Proxy::start(&fixture, "acme");
    let browser = proxy.open_browser();
    let of_sign_on = ["X-User: ana", &browser.0, "Authorization: Bearer private-token"];
    let page = proxy.send("/", &of_sign_on, "first");
    assert!(page.contains(&format!("acme.ana {} first;\nacme.example ", browser.1)), "{page}");
    assert!(!page.contains("Quorate-Proof"), "{page}");
    fixture.user.shell("grep -rq acme.ana cluster/r0/data && ! grep -rq private- cluster/r0/data");

    let cookie = format!("Cookie: {}", browser.1);
    let forged = ["-d", "forged", "-H", &cookie, "-H", "Remote-User: acme.ana"];
    let forged = [&forged[..], &["-H", "Authorization: Bearer a", "-H", "X-Role: admin"]].concat();
    let as_ana = [&forged[..], &["-H", "Signed-User: ana"]].concat();
    fixture.check_refused(&as_ana, "only requests that an organisation has signed");
    fixture.check_refused(&[&as_ana[..], &["--sign=next.key"]].concat(), "does not list the key");
    fixture.check_refused(&[&forged[..], &["--sign=dyn.key"]].concat(), "a person's name");
    // The program does not read the body of a `GET`.
    let hidden = "POST / HTTP/1.1\r\nRemote-User: acme.ana\r\nContent-Length: 6\r\n\r\nhidden";
    fixture.curl(&["--sign=dyn.key", "-H", "Signed-User: max", "-XGET", "-d", hidden]).exits(0);
    let own = fixture.curl(&[&as_ana[..], &["--sign=dyn.key"]].concat()).exits(0).stdout;
    assert!(own.contains("first;dyn.ana None forged;\ndyn.example "), "{own}");
    assert!(!own.contains("authorization") && !own.contains("x-role"), "{own}");

    check_record(&fixture);

    let navigation = ["Accept: text/html", "Sec-Fetch-Mode: navigate", "X-User: Ana Smith"];
    for (headers, status, code) in
        [(&navigation[..], 400, "user-name"), (&navigation[..2], 403, "user-required")]
    {
        let page = proxy.send("/", headers, "");
        assert!(page.starts_with(&format!("HTTP/1.1 {status}")), "{page}");
        assert!(page.contains(&format!("<code>{code}</code>")), "{page}");
    }
    let file = proxy.send("/static/a.css", &[], "");
    assert!(file.starts_with("HTTP/1.1 200") && !file.contains("Set-Cookie"), "{file}");
    let other_site = proxy.send("/", &["X-User: ana", "Origin: https://dyn.example"], "form");
    assert!(other_site.contains("origin-refused"), "{other_site}");

    // All people of one key share its idempotency keys, but not their responses.
    for key in ["monthly-export-2027-01", "secret-monthly-export-2027-01"] {
        let header = format!("Idempotency-Key: {key}");
        let first = proxy.send("/", &["X-User: ana", &header], key);
        assert!(first.starts_with("HTTP/1.1 200"), "{first}");
        let colleagues = proxy.send("/", &["X-User: bob", &header], key);
        assert!(!colleagues.contains("acme.ana") && !colleagues.contains("sid="), "{colleagues}");
    }
}

#[test]
#[ignore = "long"]
fn cookies_outlast_switches_and_new_keys_and_a_signed_write_runs_once_long() {
    if !crate::machine::require_rehearsals() {
        return;
    }
    let Some((fixture, _dev)) = start() else { return };
    let proxy = Proxy::start(&fixture, "acme");
    let browsers = [proxy.open_browser(), proxy.open_browser()];
    proxy.write(&browsers[0], "before the switch");
    let url = gateway(&fixture.ready, 0);
    fixture.user.run(&["deploy", "--again", &url]).exits(0);
    proxy.write(&browsers[1], "after the switch");

    let signed = ["--sign=acme.key", "-H", "Signed-User: ana", "-d", "once", "--save", "saved"];
    fixture.curl(&signed).exits(0);
    let repeat = || {
        let mut stream = std::net::TcpStream::connect(url.trim_start_matches("http://")).unwrap();
        stream.write_all(&fs::read(fixture.user.path("saved/request.http")).unwrap()).unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    };
    repeat();
    fixture.kill(0);
    fixture.wait_until_serving();
    repeat();

    list_keys(&fixture.user, &["acme", "next"]);
    let both = fixture.deploy_users(&["--users", "users.yaml"]);
    assert!(both.stdout.contains("users: new: acme signs with"), "{both:?}");
    let next = Proxy::start(&fixture, "next");
    proxy.write(&browsers[0], "under the old key");
    list_keys(&fixture.user, &["next"]);
    let only_new = fixture.deploy_users(&["--users", "users.yaml"]);
    assert!(only_new.stdout.contains("still show"), "{only_new:?}");
    assert!(proxy.send("/", &["X-User: ana"], "late").contains("does not list the key"));

    // A version that names no users keeps them.
    fixture.user.write("app/form", "new");
    fixture.deploy_users(&[]);
    next.write(&browsers[1], "under the new key");
    fixture.check_refused(&[], "has signed");
    let status = fixture.user.run(&["status", &url]).exits(0).stdout;
    assert_eq!(status.matches("users: acme signs with").count(), 1, "{status}");

    // The names outlast the versions that had them.
    fixture.user.shell("mkdir bare && cp -r cluster/r1/data/log cluster/r1/data/*.json bare");
    let rows = fixture.user.line("log --policy cluster/policy.txt --user acme.ana --grep old bare");
    assert!(rows.exits(0).stdout.contains("acme.ana"));

    fs::rename(fixture.data(3), fixture.user.path("lost")).unwrap();
    fixture.kill(3);
    next.write(&browsers[0], "with a new member");
    let notes = |replica| fs::read_to_string(fixture.data(replica).join("program/work/notes")).ok();
    wait_for("equal notes", || notes(3).is_some_and(|it| it.ends_with("with a new member;")));
    wait_for("the first member", || notes(0) == notes(3));
    assert_eq!(notes(3).unwrap().matches("once;").count(), 1);
    let audit = "audit --output=json --policy=cluster/policy.txt --config=cluster/r1/quorate.toml \
                 cluster/r1/data";
    assert_eq!(fixture.user.line(audit).exits(0).json()["re_executed"], true);
}

#[test]
fn a_proxy_signs_only_where_nobody_else_can_name_a_person() {
    let user = User::new();
    user.line("init --dir cluster").exits(0);
    user.line("keygen acme.key").exits(0);
    let proxy = "proxy --policy cluster/policy.txt http://127.0.0.1:1 --sign acme.key";
    for (options, code) in [
        ("--user-header X-User", "insecure-http"),
        ("--listen unix:a --user-header X-User --origin *", "proxy-setting"),
        ("--listen unix:a --user-header X-User --pass-header X_User", "proxy-setting"),
        ("--listen unix:a --user-header X-User --pass-header Cookie", "proxy-setting"),
        ("--listen unix:a --user-header X-User --origin null", "proxy-setting"),
        ("--listen unix:a --user-header HX-User", "proxy-setting"),
    ] {
        user.line(&format!("{proxy} {options}")).fails(2, code);
    }
    user.line(&format!("{proxy} --listen unix:a")).exits(2);
    user.line(&format!("{proxy} --listen unix:a --user-header A --accept-first-answer")).exits(2);
}
