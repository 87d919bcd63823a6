//! The answer rules, which all members share and which clients read from the policy.

use crate::{
    binary::User,
    cluster::{MockGateway, plain_response},
    running::{Dev, free_ports, gateway, instance_listeners, wait_for},
};
use serde_json::json;
use std::{fs, path::Path, process::Command, thread, time::Duration};

const RULES: &str = "# quorate-answers/1 not-covered json-spelling\n\
                     # quorate-answers/1 not-covered field etag\n\
                     # quorate-answers/1 covered response-field x-total\n";

/// Starts instances that return equal JSON, each with its own formatting and ETag.
fn start_instances(instances: u16) -> (String, Vec<MockGateway>) {
    let (service, listeners) = instance_listeners(instances);
    let start = |(number, listener)| {
        let mut count = 0;
        MockGateway::with_listener(listener, move |_| {
            count += 1;
            let body = match number % 2 {
                0 => format!("{{\"a\": {count}, \"b\": []}}"),
                _ => format!("{{\"b\":[],\"a\":{count}}}\n"),
            };
            let headers = "Content-Type: application/json\r\nX-Total: 7\r\n";
            plain_response(200, &format!("{headers}ETag: \"of-{number}\"\r\n"), body)
        })
    };
    (service, listeners.into_iter().enumerate().map(start).collect())
}

fn init(user: &User, service: &str) {
    let base = free_ports().to_string();
    let plan = ["init", "--dir", "cluster", "--port", &base, "--service", service];
    let rules = ["--canonical-json", "--volatile-field", "etag", "--response-field", "x-total"];
    user.run(&[&plan[..], &rules].concat()).exits(0);
}

#[test]
fn answer_rules_are_in_the_policy_for_clients_auditors_and_other_verifiers() {
    let user = User::new();
    let (service, _instances) = start_instances(5);
    init(&user, &service);
    let policy = fs::read_to_string(user.path("cluster/policy.txt")).unwrap();
    assert!(policy.starts_with(RULES), "{policy}");
    assert_eq!(fs::read_to_string(user.path("cluster/r2/policy.txt")).unwrap(), policy);
    let shown = ["policy", "show", "--output", "json", "--policy", "cluster/policy.txt"];
    let shown = user.run(&shown).exits(0).json();
    let expected = json!({
        "canonical_json": true,
        "volatile_fields": ["etag"],
        "request_fields": [],
        "response_fields": ["x-total"],
    });
    assert_eq!(shown["answers"], expected);
    let text = user.run(&["policy", "show", "--policy", "cluster/policy.txt"]).exits(0).stdout;
    assert!(text.contains("\nanswers:     not-covered json-spelling, not-covered"), "{text}");

    let other = ["dev", "--dir", "cluster", "--volatile-field", "etag"];
    user.run(&other).fails(2, "dev-other-settings");
    let dev = Dev::start(&user, &["--dir", "cluster"]);
    let ready = dev.event("ready");
    for number in 1..=3 {
        let url = gateway(&ready, number);
        let run = user.run(&["curl", "--save", "x", "-X", "POST", &url]).exits(0);
        assert_eq!(run.stdout, format!("{{\"a\":{number},\"b\":[]}}"));
        assert!(run.stderr.contains("verified: "), "{run:?}");
    }
    let response = fs::read_to_string(user.path("x/response.http")).unwrap().to_lowercase();
    assert!(
        response.contains("\r\nx-total: 7\r\n") && !response.contains("\r\netag:"),
        "{response}"
    );
    let files = ["--request", "x/request.http", "--response", "x/response.http"];
    let verify = [&["verify", "--policy", "cluster/policy.txt"], &files[..]].concat();
    assert!(user.run(&verify).exits(0).stdout.starts_with("verified: "));
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/verify.sh");
    let by_script = Command::new("bash")
        .arg(script)
        .args([user.path("x"), user.path("cluster/policy.txt")])
        .output()
        .unwrap();
    assert!(by_script.stdout.starts_with(b"verified: "), "{by_script:?}");

    // A replica reports the policy's rules, at its gateway and at its operations listener.
    for url in [gateway(&ready, 2), ready["operations"][2].as_str().unwrap().to_owned()] {
        let status = user.run(&["--output", "json", "status", &url]).exits(0).json();
        assert_eq!(status["answers"], expected, "{status}");
        let text = user.run(&["status", &url]).exits(0).stdout;
        let rules = "\nanswers:      not-covered json-spelling, not-covered field etag, covered \
                     response-field x-total\n";
        assert!(text.contains(rules), "{text}");
    }

    // If an instance answers late, the replicas order its slot's outcome, which adds an entry.
    let last = response.lines().find_map(|line| line.strip_prefix("quorate-index: "));
    let last: u64 = last.unwrap().parse().unwrap();
    for i in 0..4 {
        let operations = ready["operations"][i].as_str().unwrap();
        let status = || user.run(&["--output", "json", "status", operations]).exits(0).json();
        assert_eq!(status()["copy"]["standing"], "in-step", "{}", status());
        let has_executed_all = || status()["copy"]["next"].as_u64() > Some(last);
        wait_for("every instance to execute all requests", has_executed_all);
    }
    // The fifth instance has a different ETag from the replicas' instances.
    let fresh = service.replace("{i}", "4");
    let audit = ["audit", "--output", "json", "--policy", "cluster/policy.txt"];
    let source = gateway(&ready, 0);
    let audited = [&audit[..], &["--upstream", &fresh, &source]].concat();
    assert_eq!(user.run(&audited).exits(0).json()["re_executed"], true);
    let foreign = ["--config", "foreign.toml", "--upstream", &fresh, &source];
    let config = fs::read_to_string(user.path("cluster/r0/quorate.toml")).unwrap();
    let config = config.replace("canonical_json = true", "canonical_json = false");
    user.write("foreign.toml", config.replace("policy = \"policy.txt\"\n", ""));
    let refused = user.run(&[&audit[..], &foreign].concat()).exits(2);
    assert!(refused.stderr.contains("\"config-policy-differs\""), "{refused:?}");
}

#[test]
fn a_replica_with_different_answer_rules_does_not_start() {
    let user = User::new();
    let (service, _instances) = start_instances(4);
    init(&user, &service);
    let path = user.path("cluster/r1/quorate.toml");
    let original = fs::read_to_string(&path).unwrap();
    let start = ["start", "--config", &path];
    let other = original.replace("volatile_fields = [\"etag\"]\n", "");
    assert_ne!(other, original);
    fs::write(&path, &other).unwrap();
    let run = user.run(&start).fails(2, "config-answers-differ");
    let both = "the policy says: not-covered json-spelling, not-covered field etag, \
                covered response-field x-total; [copy] says: not-covered json-spelling, covered";
    assert!(run.stderr.contains(both), "{run:?}");

    // Without the policy file, the log reveals the mismatch.
    fs::write(&path, &original).unwrap();
    let mut dev = Dev::start(&user, &["--dir", "cluster"]);
    dev.event("ready");
    thread::sleep(Duration::from_millis(100));
    assert_eq!(dev.stop(), Some(0));
    fs::write(&path, other.replace("policy = \"policy.txt\"\n", "")).unwrap();
    let run = user.run(&start).fails(1, "config-policy-differs");
    assert!(run.stderr.contains("entry 0 of the log"), "{run:?}");

    // Without its log, only the other replicas can detect the mismatch.
    fs::remove_dir_all(user.path("cluster/r1/data")).unwrap();
    let mut dev = Dev::start(&user, &["--dir", "cluster"]);
    let has_logged = |i: usize| {
        let log = fs::read_to_string(user.path(&format!("cluster/r{i}/replica.log")));
        log.is_ok_and(|log| log.contains("code=\"link-policy-differs\""))
    };
    wait_for("every replica to log that r1 has another policy", || (0..4).all(has_logged));
    dev.stop();
    for code in
        ["link-policy-differs", "config-policy-differs", "config-answers-differ", "policy-answers"]
    {
        user.run(&["explain", code]).exits(0);
    }
}
