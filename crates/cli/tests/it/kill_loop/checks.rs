//! The properties that a cluster must keep, whichever processes were killed.

use super::{
    load::{Acknowledged, LoadState, Probe},
    victims::{Kill, Victims},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_client::Call;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// How many exchanges are fetched at a time.
const FETCHERS: usize = 8;

/// How long replicas may take to agree after the load has ended.
const AGREE_MAX: Duration = Duration::from_secs(60);

/// The counts from a check of the log.
#[derive(Debug, Default)]
pub(crate) struct LogCounts {
    pub(crate) exchanges: usize,
    /// How often a replica lacked an exchange, because it had installed a later snapshot.
    pub(crate) misses: usize,
}

/// Checks that every acknowledged exchange is in the log at its index, as the client saw it, and
/// that no two share an index.
pub(crate) async fn check_nothing_is_lost(shared: &Arc<LoadState>) -> LogCounts {
    let acknowledged = shared.acknowledged.lock().unwrap().clone();
    check_indices_are_unique(&acknowledged);
    let mut parts: Vec<Vec<_>> = vec![Vec::new(); FETCHERS];
    for (n, exchange) in acknowledged.into_iter().enumerate() {
        parts[n % FETCHERS].push(exchange);
    }
    let fetch = |part: Vec<Acknowledged>| {
        let shared = shared.clone();
        tokio::spawn(async move {
            let mut found = LogCounts::default();
            for exchange in part {
                found.misses += find_in_log(&shared, &exchange).await;
                found.exchanges += 1;
            }
            found
        })
    };
    let parts: Vec<_> = parts.into_iter().map(fetch).collect();
    let mut sum = LogCounts::default();
    for part in parts {
        let part = part.await.expect("every exchange is found");
        sum.exchanges += part.exchanges;
        sum.misses += part.misses;
    }
    sum
}

/// Checks that no two requests got the same index.
pub(crate) fn check_indices_are_unique(acknowledged: &[Acknowledged]) {
    let mut by_index = BTreeMap::new();
    for exchange in acknowledged {
        let before = by_index.insert(exchange.index, key_of(exchange));
        assert!(
            before.is_none_or(|key| key == key_of(exchange)),
            "two exchanges at {}",
            exchange.index
        );
    }
}

/// Finds an exchange at some replica, and returns how many replicas before it lacked it.
async fn find_in_log(shared: &LoadState, exchange: &Acknowledged) -> usize {
    let client = shared.client(0);
    let mut gateways = shared.gateways.clone();
    gateways.rotate_left(usize::try_from(exchange.index).unwrap() % shared.gateways.len());
    for (absent, gateway) in gateways.iter().enumerate() {
        let response = client.fetch(gateway, &format!("exchange/{}", exchange.index)).await;
        let response = response.expect("a replica that answers");
        if response.status == 404 {
            continue;
        }
        let logged: Value = serde_json::from_slice(&response.body).expect("an exchange in JSON");
        assert_matches_log(exchange, &logged);
        return absent;
    }
    panic!("acknowledged and lost: {exchange:?}");
}

/// Compares a client's record of an exchange with the log's.
pub(crate) fn assert_matches_log(exchange: &Acknowledged, logged: &Value) {
    let (request, response) = (&logged["request"], &logged["response"]);
    let same = [
        (&logged["index"], json!(exchange.index)),
        (&logged["salt"], json!(STANDARD.encode(exchange.salt))),
        (&request["method"], json!(exchange.sent.method)),
        (&request["path"], json!(exchange.sent.path)),
        (&request["body"], json!(STANDARD.encode(&exchange.sent.body))),
        (&response["status"], json!(exchange.status)),
        (&response["body"], json!(STANDARD.encode(&exchange.body))),
    ];
    for (logged, acknowledged) in &same {
        assert_eq!(*logged, acknowledged, "at {}", exchange.index);
    }
    let headers = |value: &Value| -> Vec<(String, String)> {
        serde_json::from_value(value.clone()).expect("headers")
    };
    let key = ("idempotency-key".to_owned(), key_of(exchange));
    assert!(headers(&request["fields"]).contains(&key), "{logged}");
    for header in headers(&response["fields"]) {
        assert!(
            exchange.headers.contains(&header),
            "{header:?} of {logged} is not in {exchange:?}"
        );
    }
}

/// Returns a request's idempotency key.
fn key_of(exchange: &Acknowledged) -> String {
    let mut headers = exchange.sent.fields.iter();
    let key = headers.find(|(name, _)| name == "idempotency-key");
    key.expect("every request has a key").1.clone()
}

/// Checks that a retry with the same key gets the first response, at every gateway.
pub(crate) async fn check_retries(shared: &Arc<LoadState>, sample: &[Acknowledged]) {
    for exchange in sample {
        for first in 0..shared.gateways.len() {
            let again = shared.client(first).send_prepared(exchange.sent.clone()).await;
            let again = Acknowledged::from(again.expect("an answer to a retry"));
            assert_eq!((again.index, again.salt), (exchange.index, exchange.salt), "{exchange:?}");
            assert_eq!(
                (again.status, &again.body),
                (exchange.status, &exchange.body),
                "{exchange:?}"
            );
        }
        find_in_log(shared, exchange).await;
    }
}

/// How long the newest head must stay unchanged. An abandoned request may still be ordered.
const QUIET: Duration = Duration::from_secs(1);

/// Waits until all replicas report the same head, and it covers all acknowledged requests.
pub(crate) fn wait_for_common_head(shared: &LoadState, victims: &mut Victims) -> Value {
    let last_index =
        shared.acknowledged.lock().unwrap().iter().map(|entry| entry.index).max().unwrap();
    let start = Instant::now();
    let mut newest = (Value::Null, start);
    loop {
        victims.check_deaths();
        let statuses: Vec<_> = (0..shared.gateways.len()).map(|i| victims.status(i)).collect();
        let member = |name: &str| -> Vec<_> {
            statuses
                .iter()
                .map(|status| status.as_ref().map(|status| status[name].clone()))
                .collect()
        };
        let (heads, heights) = (member("last_head"), member("height"));
        let same =
            |all: &[Option<Value>]| all.iter().all(|entry| entry.is_some() && *entry == all[0]);
        let head = heads[0].clone().unwrap_or_default();
        if head != newest.0 {
            newest = (head.clone(), Instant::now());
        }
        let quiet = newest.1.elapsed() >= QUIET;
        if quiet && same(&heads) && same(&heights) && head["size"].as_u64() > Some(last_index) {
            // A killed instance may be reported as silent, but no replica may be accused.
            let accusations = |status: &Value| -> usize {
                let all = status["divergent"].as_array().expect("a list").iter();
                all.filter(|entry| entry["evidence"]["copy"].is_null()).count()
            };
            assert_eq!(
                statuses.iter().flatten().map(accusations).sum::<usize>(),
                0,
                "{statuses:#?}"
            );
            return head;
        }
        assert!(start.elapsed() < AGREE_MAX, "no agreement above {last_index}: {statuses:#?}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Checks that every replica's newest C2SP checkpoint has the same origin, size and root.
pub(crate) async fn check_checkpoints(shared: &LoadState) {
    let client = shared.client(0);
    let mut first: Option<String> = None;
    for gateway in &shared.gateways {
        let response = client.fetch(gateway, "log/checkpoint").await.expect("a checkpoint");
        let text = String::from_utf8(response.body.to_vec()).unwrap();
        let head = text.split("\n\n").next().unwrap().to_owned();
        assert_eq!(*first.get_or_insert(head.clone()), head);
    }
}

/// Checks that each counter equals its acknowledged increments, with none lost or doubled. Returns
/// the total number of increments.
pub(crate) async fn check_counters(shared: &LoadState) -> u32 {
    let client = shared.client(0);
    let mut steps = 0;
    for (key, (succeeded, unanswered)) in shared.keys.histories.cas_counts() {
        if succeeded + unanswered == 0 {
            continue;
        }
        let response = client.send(Call::get(format!("/kv/{key}"), "?")).await.expect("an answer");
        let text = String::from_utf8_lossy(&response.response.body).into_owned();
        let value: u32 = text.parse().unwrap_or(0);
        assert!((succeeded..=succeeded + unanswered).contains(&value), "{key} is {text}");
        steps += succeeded;
    }
    steps
}

/// Returns the downtimes by kind of kill: the time until a write that was sent after it succeeds.
pub(crate) fn gaps(kills: &[Kill], probes: &[Probe]) -> BTreeMap<&'static str, Vec<Duration>> {
    let mut gaps: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for kill in kills {
        let later = probes.iter().filter(|probe| probe.sent >= kill.at);
        let done = later.map(|probe| probe.done).min().expect("a success after every kill");
        gaps.entry(kill.kind).or_default().push(done - kill.at);
    }
    gaps
}

/// Prints a line of percentiles for each kind.
pub(crate) fn print_gaps(mut gaps: BTreeMap<&'static str, Vec<Duration>>) {
    for (kind, gaps) in &mut gaps {
        gaps.sort();
        // This is the nearest-rank method.
        let percentile = |p: usize| gaps[(gaps.len() * p).div_ceil(100).max(1) - 1].as_millis();
        println!(
            "gap after kill: {kind:<18} p50 {:>5} ms  p99 {:>5} ms  ({} kills)",
            percentile(50),
            percentile(99),
            gaps.len()
        );
    }
}
