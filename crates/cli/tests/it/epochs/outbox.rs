//! Calls to other services, while destinations and members change.

use super::*;
use crate::{
    cluster::{MockGateway, plain_response, request_header},
    running::{Dev, gateway},
};
use quorate_proof::write_request;
use quorate_version::Mechanism;
use serde_json::Value;

const ID: &str = "0123456789abcdef0123456789abcdef";

fn enqueue(members: &Consortium<'_>, destination: &str, path: &str) {
    members
        .user
        .line(&format!("curl --policy {POLICY} -d {path} {}/{destination}/{ID}", members.url(0)))
        .exits(0);
}

fn result_of(members: &Consortium<'_>, destination: &str) -> Value {
    let read =
        || members.user.line(&format!("curl --policy {POLICY} {}/results", members.url(0))).json();
    let name = format!("/{destination}/{ID}");
    wait_for("the result", || read()[&name].is_object());
    read()[&name].take()
}

#[test]
#[ignore = "long"]
fn calls_reach_only_agreed_destinations_with_a_proof_and_credentials_long() {
    let (user, port) = (User::new(), free_ports());
    let bank = MockGateway::start(|_| plain_response(307, "Location: /v1/elsewhere\r\n", "moved"));
    let to = format!("{}/v1", bank.url);
    fs::create_dir(user.path("app")).unwrap();
    user.write("app/app.py", include_str!("../../../testdata/outbox.py"));
    let agree = machine::agree_on(&[Mechanism::Trace, Mechanism::Namespaces, Mechanism::Offline]);
    let init = format!(
        "init --dir cluster --port {port} --outbox --destination bank {to} confirmed {agree}"
    );
    user.run(&[&Vec::from_iter(init.split(' ')), &PROGRAM[..]].concat()).exits(0);
    for folder in 0..4 {
        let text = fs::read_to_string(user.path(&config(folder))).unwrap();
        user.write(&config(folder), text + "\n[outbox.headers]\nbank = \"token\"\n");
        user.write(&format!("cluster/r{folder}/token"), "\u{feff}Authorization: Bearer t\r\n");
    }
    let mut members = Consortium::start(&user, port, &[0, 1, 2, 3]);

    // Nothing but the service's timer makes the call due.
    enqueue(&members, "bank", "/charges");
    wait_for("the call", || !bank.requests().is_empty());
    let result = result_of(&members, "bank");
    assert!(
        result["vouched"] == "confirmed" && result["responses"][0]["status"] == 307,
        "{result}"
    );
    for call in bank.requests() {
        let headers =
            ["idempotency-key", "authorization"].map(|it| request_header(&call, it).unwrap());
        assert_eq!((&*call.path, headers), ("/v1/charges", [ID, "Bearer t"]));
        user.write("call.http", write_request(&call, "bank"));
    }
    let verify = format!("verify --output json --policy {POLICY} --call call.http --to {to}");
    assert_eq!(user.line(&verify).exits(0).json()["id"], ID);
    assert!(user.line(&format!("{verify}0")).exits(3).stdout.contains("call-differs"));

    enqueue(&members, "bank", "/../admin");
    enqueue(&members, "ledger", "/a");
    wait_for("both warnings", || {
        let status = user.line(&format!("status {}", members.url(1))).stdout;
        status.contains("dot segments") && status.contains("no destination \"ledger\"")
    });
    assert!(bank.requests().iter().all(|it| it.path == "/v1/charges"));

    // The waiting call reaches a Quorate service, although somebody has used its key there.
    let ledger = Dev::start(&user, &["--dir", "ledger", "--port", &free_ports().to_string()]);
    let kv = format!("{}/kv", gateway(&ledger.event("ready"), 0));
    user.line(&format!("curl -X PUT -H Idempotency-Key:{ID} -d other {kv}/a")).exits(0);
    members.agree(&format!("outbox --destination ledger {kv} policy=ledger/policy.txt"));
    assert_eq!(result_of(&members, "ledger")["vouched"], "proven");
    assert_eq!(user.line(&format!("curl {kv}/a")).json(), "tea");

    members.wait_for_epoch(1);
    // Growing would not help, so this refusal comes before that of too few members.
    members.operate(0, "propose split --by path:/shops/{tenant}").fails(2, "outbox-unsupported");
    members.kill(3);
    // Without all instances, an outcome follows each poll. That must not cause the next poll.
    result_of(&members, "ledger");
    wait_for("an idle log", || {
        let before = members.status(0)["height"].take();
        std::thread::sleep(std::time::Duration::from_secs(1));
        members.status(0)["height"] == before
    });
    members.replace(3, 4, &PROGRAM);
    members.wait_for_epoch(2);
    assert_eq!(members.status(4)["outbox"]["destinations"][0]["name"], "ledger");
}

#[test]
fn modes_without_an_outbox_refuse_one() {
    for mode in ["--layer2", "--session --run true --database postgres://127.0.0.1:1/shop"] {
        User::new()
            .line(&format!("dev --outbox --port {} {mode}", free_ports()))
            .fails(2, "outbox-unsupported");
    }
}
