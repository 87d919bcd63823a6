//! `quorate doctor`, with instances that run in this process and with programs that it starts.

mod recording;
mod settings;

use crate::{
    binary::{Run, User},
    cluster::{MockGateway, plain_response, request_header},
    running::wait_for,
};
use quorate_proof::SentRequest;
use quorate_testing::skip;
use serde_json::{Value, json};
use std::{
    net::{TcpListener, TcpStream},
    process::Command,
    time::Duration,
};

/// Two instances on adjacent ports. A test's function chooses each response by instance number.
struct Instances {
    pattern: String,
    both: [MockGateway; 2],
}

impl Instances {
    fn new(respond: fn(usize, &SentRequest) -> Vec<u8>) -> Self {
        let (prefix, listeners) = adjacent_listeners();
        let mut number = 0;
        let both = listeners.map(|listener| {
            let i = number;
            number += 1;
            MockGateway::with_listener(listener, move |request| respond(i, request))
        });
        Self { pattern: format!("http://127.0.0.1:{prefix}{{i}}"), both }
    }

    fn run_doctor(&self, more: &[&str]) -> (User, Run) {
        let user = User::new();
        let arguments = ["doctor", "determinism", "--service", &self.pattern];
        let run = user.run(&[&arguments[..], more].concat());
        (user, run)
    }

    fn findings(&self) -> Value {
        self.run_doctor(&["--output", "json"]).1.fails_in_json("answers-differ").json()
    }
}

impl Run {
    #[track_caller]
    fn fails_in_json(self, code: &str) -> Self {
        let error: Value = serde_json::from_str(&self.stderr).unwrap_or_default();
        assert_eq!(error["error"]["code"], code, "{self:?}");
        self.exits(1)
    }
}

/// Binds the ports N0 and N1, and returns N with the listeners.
fn adjacent_listeners() -> (u16, [TcpListener; 2]) {
    let process = u16::try_from(std::process::id() % 1000).unwrap();
    for step in 0..500 {
        let prefix = 3200 + (process + step) % 1000;
        let bind = |i| TcpListener::bind(("127.0.0.1", prefix * 10 + i));
        if let (Ok(first), Ok(second)) = (bind(0), bind(1)) {
            return (prefix, [first, second]);
        }
    }
    panic!("no two adjacent ports are free");
}

fn json_response(body: &str) -> Vec<u8> {
    plain_response(200, "Content-Type: application/json\r\n", body)
}

#[test]
fn equal_instances_get_equal_requests_and_are_reported_as_equal() {
    let instances = Instances::new(|_, request| json_response(&format!("{:?}", request.path)));
    let (_, run) = instances.run_doctor(&[]);
    let run = run.exits(0);
    assert_eq!(run.stdout, "same: 2 instances gave equal responses to 5 requests\n");
    assert!(run.stderr.contains("--replay"), "{run:?}");
    let received = instances.both.each_ref().map(MockGateway::requests);
    assert_eq!(received[0], received[1]);
    let names = ["quorate-index", "quorate-time", "quorate-seed", "accept-encoding"];
    for request in &received[0] {
        assert!(names.iter().all(|name| request_header(request, name).is_some()), "{request:?}");
    }
}

#[test]
fn a_difference_is_reported_with_its_location_cause_and_fix() {
    let instances = Instances::new(|i, _| {
        let at = ["2026-01-31T10:00:00Z", "2026-01-31T10:00:01Z"][i];
        json_response(&format!("{{\"items\":[{{\"at\":\"{at}\"}},{{\"at\":\"{at}\"}}],\"n\":2}}"))
    });
    let found = instances.findings();
    assert_eq!((&found["requests"], &found["differing"]), (&json!(5), &json!(4)), "{found}");
    let finding = &found["findings"][0];
    assert_eq!(finding["place"], "$.items[*].at");
    assert_eq!(finding["cause"], "time");
    assert!(finding["cure"].as_str().unwrap().contains("Quorate-Time"));
    assert_eq!(found["configuration"], Value::Null);
    let (_, run) = instances.run_doctor(&[]);
    let run = run.fails(1, "answers-differ");
    let line = "GET /: $.items[*].at differs (request 1 and 3 more)\n";
    assert!(run.stdout.contains(line), "{run:?}");
}

#[test]
fn the_doctor_proposes_settings_and_counts_the_remaining_differences() {
    let instances = Instances::new(|i, request| match request.method.as_str() {
        "HEAD" => plain_response(200 + u16::try_from(i).unwrap(), "", ""),
        _ => {
            let etag = ["\"5ec0a1b2c3d4\"", "\"0123456789ab\""][i];
            let headers = format!("Content-Type: application/json\r\nETag: {etag}\r\n");
            plain_response(200, &headers, ["{\"a\":1,\"b\":2}", "{\"b\":2,\"a\":1}"][i])
        }
    });
    let found = instances.findings();
    let configuration = "[copy]\ncanonical_json = true\nvolatile_fields = [\"etag\"]\n";
    assert_eq!(found["configuration"], configuration);
    let options = serde_json::json!(["--canonical-json", "--volatile-field", "etag"]);
    assert_eq!(found["options"], options);
    assert_eq!(found["differing"], 5);
    assert_eq!(found["differing_when_configured"], 1);
    let (_, run) = instances.run_doctor(&[]);
    assert!(run.stdout.contains("\n  --canonical-json --volatile-field etag\n"), "{run:?}");
    assert!(
        run.stdout.contains("with these settings, 1 of 5 requests are answered differently"),
        "{run:?}"
    );
}

#[test]
fn the_doctor_applies_a_given_configuration() {
    let instances = Instances::new(|i, request| match request_header(request, "x-shop") {
        Some("far") => plain_response(200 + u16::try_from(i).unwrap(), "", ""),
        _ => {
            let headers = format!("Content-Type: application/json\r\nETag: \"{i}\"\r\n");
            plain_response(200, &headers, ["{\"a\":1,\"b\":2}", "{\"b\":2,\"a\":1}"][i])
        }
    });
    let user = User::new();
    let rules = ["--canonical-json", "--volatile-field", "etag", "--request-field", "x-shop"];
    let init = ["init", "--dir", "c", "--service", "http://127.0.0.1:900{i}"];
    user.run(&[&init[..], &rules].concat()).exits(0);
    let config = user.path("c/r0/quorate.toml");
    let (_, run) = instances.run_doctor(&["--config", &config]);
    assert_eq!(run.exits(0).stdout, "same: 2 instances gave equal responses to 5 requests\n");
    // The configuration covers this header, so it reaches the instances.
    let line = "{\"path\": \"/\", \"headers\": {\"X-Shop\": \"far\"}}";
    let replay = user.write("replay.jsonl", line);
    let (_, run) = instances.run_doctor(&["--config", &config, "--replay", &replay]);
    run.fails(1, "answers-differ");
    user.run(&["init", "--dir", "inside"]).exits(0);
    let built_in = user.path("inside/r0/quorate.toml");
    let (_, run) = instances.run_doctor(&["--config", &built_in]);
    run.fails(2, "doctor-config");
}

#[test]
fn a_missing_response_is_a_difference() {
    let instances = Instances::new(|i, request| match (i, request.method.as_str()) {
        (1, "POST") => b"nonsense\r\n\r\n".to_vec(),
        _ => plain_response(200, "", "here"),
    });
    let found = instances.findings();
    assert_eq!(found["differing"], 1, "{found}");
    assert_eq!(found["findings"][0]["cause"], "silence");
    assert_eq!(found["findings"][0]["place"], "the answer");
}

#[test]
fn equal_errors_pass_with_a_warning() {
    let instances = Instances::new(|_, request| match request.path.as_str() {
        "/orders" => plain_response(200, "", "here"),
        _ => plain_response(404, "", "missing"),
    });
    let user = User::new();
    let notes = |requests: [(&str, &str); 2]| {
        let lines = requests.map(|(method, path)| {
            serde_json::json!({ "method": method, "path": path }).to_string()
        });
        let file = user.write("requests.jsonl", lines.join("\n").as_str());
        instances.run_doctor(&["--replay", &file]).1.exits(0).stderr
    };
    assert!(notes([("GET", "/a"), ("GET", "/b")]).contains("every request failed with 404"));
    assert!(notes([("POST", "/a"), ("GET", "/orders")]).contains("every write failed with 404"));
    assert!(!notes([("POST", "/a"), ("POST", "/orders")]).contains("warning"));
}

#[test]
fn a_replay_file_determines_the_requests() {
    let instances = Instances::new(|_, request| json_response(&format!("{:?}", request.path)));
    let user = User::new();
    let file = user.write(
        "requests.jsonl",
        "{\"method\":\"POST\",\"path\":\"/orders?x=1\",\"body\":{\"item\":\"tea\"}}\n\n\
         {\"path\":\"/orders\",\"headers\":{\"Accept\":\"text/plain\",\"X-Own\":\"1\"}}\n",
    );
    let arguments = ["doctor", "determinism", "--service", &instances.pattern, "--replay", &file];
    let run = user.run(&arguments).exits(0);
    assert_eq!(run.stdout, "same: 2 instances gave equal responses to 2 requests\n");
    let [posted, got, again @ ..] = &instances.both[1].requests()[..] else { panic!("requests") };
    assert_eq!((posted.query.as_str(), &posted.body[..]), ("?x=1", &b"{\"item\":\"tea\"}"[..]));
    assert_eq!(request_header(posted, "content-type"), Some("application/json"));
    assert!(!again.is_empty() && again.iter().all(|it| it.path == got.path), "{again:?}");
    assert_eq!(
        (request_header(got, "accept"), request_header(got, "x-own")),
        (Some("text/plain"), Some("1"))
    );
    user.write("requests.jsonl", "{\"path\":\"/\"}\nGET /\n");
    let run = user.run(&arguments).fails(2, "replay-malformed");
    assert!(run.stderr.contains("line 2"), "{run:?}");
    user.write("requests.jsonl", "\n");
    user.run(&arguments).fails(2, "replay-malformed");
}

#[test]
fn a_service_without_a_placeholder_is_refused() {
    let user = User::new();
    for service in ["http://127.0.0.1:9000", "python3 app.py", "http://127.0.0.1:900{i}/path"] {
        let run = user.run(&["doctor", "determinism", "--service", service]);
        run.fails(2, "doctor-service");
    }
}

#[test]
fn a_program_that_does_not_start_is_reported_with_its_last_output() {
    let user = User::new();
    let service = "echo no module named app >&2; exit {port}";
    let temporary = [("TMPDIR", user.home.path().to_str().unwrap())];
    let arguments = ["doctor", "determinism", "--service", service];
    let run = user.run_with(&arguments, &temporary, b"").fails(1, "doctor-start");
    assert!(run.stderr.contains("hint: its last output: no module named app"), "{run:?}");
    let unreachable = "http://127.0.0.1:1{i}";
    user.run(&["doctor", "determinism", "--service", unreachable]).fails(1, "doctor-start");
    let leftovers = std::fs::read_dir(user.home.path()).unwrap().count();
    assert_eq!(leftovers, 0, "its temporary directories must be removed");
}

/// A program with the usual sources of nondeterminism. It records its port, so that the test can
/// see it exit.
const PROGRAM: &str = r#"
import http.server, json, os, sys, time, uuid
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        value = {
            "names": list({"ada", "bob", "cleo", "dora", "emil", "fay"}),
            "at": time.strftime("%Y-%m-%d %H:%M"),
            "id": str(uuid.uuid4()),
            "where": os.environ["PWD"],
            "threads": os.environ["GOMAXPROCS"],
            "self": "http://127.0.0.1:%s/" % sys.argv[1],
            "agreed": self.headers["Quorate-Time"],
        }
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *_):
        pass
with open("port.txt", "a") as file:
    file.write(sys.argv[1] + "\n")
http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"#;

#[test]
fn a_program_runs_in_two_different_environments_and_exits_with_all_its_children() {
    if Command::new("python3").arg("--version").output().is_err() {
        skip("python3 is missing");
        return;
    }
    let user = User::new();
    user.write("app.py", PROGRAM);
    user.write("requests.jsonl", "{\"path\":\"/\"}\n");
    let path = std::env::var("PATH").unwrap();
    // The shell is the program's parent, as a user's script would be.
    let service = "python3 app.py {port}; true";
    let arguments = ["doctor", "determinism", "--output", "json", "--service", service];
    let arguments = [&arguments[..], &["--replay", "requests.jsonl"]].concat();
    let run = user.run_with(&arguments, &[("PATH", &path)], b"");
    let found = run.fails_in_json("answers-differ").json();
    let all: Vec<_> = found["findings"].as_array().unwrap().iter().collect();
    let cause = |location: &str| {
        let found = all.iter().find(|finding| finding["place"] == location);
        found.map(|finding| finding["cause"].as_str().unwrap().to_owned())
    };
    let expected = [
        ("$.names", "order"),
        ("$.at", "time"),
        ("$.id", "random"),
        ("$.where", "surroundings"),
        ("$.threads", "unknown"),
        ("$.self", "address"),
    ];
    for (location, expected) in expected {
        assert_eq!(cause(location).as_deref(), Some(expected), "{location}: {found}");
    }
    assert_eq!(all.len(), expected.len(), "{found}");
    let ports = std::fs::read_to_string(user.path("port.txt")).unwrap();
    assert_eq!(ports.lines().count(), 2, "{ports}");
    for port in ports.lines() {
        let address = format!("127.0.0.1:{port}").parse().unwrap();
        wait_for("an instance to exit", || {
            TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_err()
        });
    }
}
