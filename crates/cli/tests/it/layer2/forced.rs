//! A failover, and then a forced request without any sequencer, while one replica is paused.

use super::{faults::pids, free_ports, paired_leader, sequencer};
use crate::{
    binary::User,
    running::{Dev, EVENT_TIMEOUT, gateway, pid, wait_for},
};
use quorate_client::{Call, Client, Options, RequestSigner, Url, plain};
use quorate_proof::{Policy, ReceivedResponse};
use quorate_types::Signature;
use rustix::process::{Signal, kill_process};

fn send(gateway: &str, call: Call) -> ReceivedResponse {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(plain(&Url::parse(gateway).unwrap().endpoint, call, EVENT_TIMEOUT)).unwrap()
}

fn put(name: &str) -> Call {
    let headers = [
        ("prefer", "proof=final".to_owned()),
        ("idempotency-key", format!("\"secret-{name:x<32}\"")),
    ];
    let headers = headers.map(|(name, value)| (name.to_owned(), value)).to_vec();
    Call { method: "PUT".to_owned(), fields: headers, ..Call::get(format!("/kv/{name}"), "?") }
}

fn wrongly_signed(user: &User, policy: &str) -> Call {
    let policy = Policy::parse(&std::fs::read_to_string(user.path(policy)).unwrap()).unwrap();
    let signer = RequestSigner::new(policy.logs()[0].key, |_| Signature([1; 64]));
    let client = Client::new(policy.into(), Vec::new(), Options::default()).signing_as(signer);
    Call { fields: client.prepare(put("signed")).unwrap().fields, ..put("signed") }
}

fn header<'a>(response: &'a ReceivedResponse, name: &str) -> Option<&'a str> {
    response.fields.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str())
}

/// Resumes a paused process on drop, even if the test fails.
struct Paused(u64);

impl Drop for Paused {
    fn drop(&mut self) {
        let _ = kill_process(pid(self.0), Signal::CONT);
    }
}

#[test]
#[ignore = "long"]
fn a_paused_replica_blocks_neither_a_failover_nor_an_unpolled_forced_request_long() {
    let user = User::new();
    let dev = Dev::start(&user, &["--layer2", "--no-restart", "--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let (leader, sequencers) = (paired_leader(&ready), pids(&ready, "sequencers"));
    let paused = Paused(pids(&ready, "replicas")[0]);
    kill_process(pid(paused.0), Signal::STOP).unwrap();
    kill_process(pid(sequencers[leader]), Signal::KILL).unwrap();
    let other = sequencer(&ready, 1 - leader);
    wait_for("a final answer", || header(&send(&other, put("a")), "quorate-final").is_some());
    let refusal = send(&other, wrongly_signed(&user, ready["policy"].as_str().unwrap()));
    assert!(refusal.status == 401 && header(&refusal, "quorate-final").is_some(), "{refusal:?}");
    let id = header(&refusal, "quorate-soft").unwrap().split('"').nth(1).unwrap();
    let receipt = Call::get(format!("/.well-known/quorate/receipt/{id}"), "?");
    assert_eq!(send(&other, receipt).status, 200);

    kill_process(pid(sequencers[1 - leader]), Signal::KILL).unwrap();
    let (replica, mut queued) = (gateway(&ready, 1), None);
    wait_for("a forced request", || {
        queued = header(&send(&replica, put("b")), "quorate-index").map(str::to_owned);
        queued.is_some()
    });
    let mut entry: u64 = queued.unwrap().parse().unwrap();
    let read = Call::get(format!("/.well-known/quorate-layer2/forced/{entry}"), "?");
    wait_for("a 404 for the pending request", || {
        let status = send(&replica, read.clone()).status;
        assert_ne!(status, 200);
        status == 404
    });
    // Reading the log orders nothing, so only the replicas' own ticks advance the clock.
    wait_for("the replicas to execute it", || {
        loop {
            let exchange =
                send(&replica, Call::get(format!("/.well-known/quorate/exchange/{entry}"), "?"));
            let body = String::from_utf8_lossy(&exchange.body);
            // A view change or a repeated request can leave an entry without an exchange.
            let exists = exchange.status == 200 || body.contains("answers no request");
            let is_overdue = body.contains("layer2-overdue");
            if is_overdue || !exists {
                return is_overdue;
            }
            entry += 1;
        }
    });
}
