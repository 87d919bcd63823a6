//! The checks of what clients saw, which are the same in every mode and situation.
//!
//! | promise | check |
//! |---|---|
//! | nothing acknowledged is lost or doubled | every key is read again, and its history is linearizable; the log has each exchange that it has not pruned; a retry gets its first response, or a sequencer says that it took effect |
//! | proofs verify | [`super::route`] verifies each response and each final receipt; the log passes an audit |
//! | the service recovers by itself | every process takes part again, and all replicas have the same head |
//! | messages name the cause | each refusal has a detail, and a code that `quorate explain` knows; nothing panicked |

use super::{
    modes::Tier,
    route::{Servers, header},
    site::Site,
    thresholds::{group_of, kept_from, key_window, newest_index, send},
};
use crate::kill_loop::{
    checks::{assert_matches_log, check_indices_are_unique},
    load::Acknowledged,
};
use quorate_client::{Client, Options};
use std::time::Duration;

/// The maximum number of entries that no client sees, such as those of a replica's rejoin.
const UNSEEN_ENTRIES: u64 = 12;

/// The newest responses at some moment, which retries must get again.
pub(super) struct RecentResponses(Vec<Acknowledged>);

impl RecentResponses {
    pub(super) fn of(site: &Site) -> Self {
        let has_keys = site.mode.tier != Tier::Session;
        let all = site.clients().acknowledged.lock().unwrap().clone();
        Self(all.into_iter().rev().take(if has_keys { 3 } else { 0 }).collect())
    }

    /// Retries the requests whose keys are still in the window, and compares the responses.
    pub(super) fn check_retries(self, site: &mut Site) {
        for first in self.0 {
            if first.index + key_window(&site.mode) < newest_index(site, &first) + UNSEEN_ENTRIES {
                site.note(&format!("the key of response {} is too old for a retry", first.index));
                continue;
            }
            let Some(again) = send(site, first.sent.clone()) else {
                let refusals = site.clients().route.refusals.lock().unwrap().clone();
                assert!(refusals.contains_key("layer2-answered-before"), "a retry got no response");
                continue;
            };
            let summary = |it: &Acknowledged| (it.index, it.salt, it.status, it.body.clone());
            assert_eq!(summary(&again), summary(&first), "a retry of {:?}", first.sent.path);
        }
    }
}

/// Waits until a process has logged one of these texts, after the first `offset` bytes of its log.
pub(super) fn wait_for_message(site: &mut Site, process: usize, offset: usize, texts: &[&str]) {
    site.wait(&format!("a message with one of {texts:?}"), |site| {
        let log = site.log(process).split_off(offset);
        texts.iter().any(|text| log.contains(text))
    });
}

/// Runs the final checks on a site.
pub(super) fn check_site(site: &mut Site) {
    let clients = site.clients();
    site.run("a last burst", clients.clone().burst());
    site.run("every key to be read", clients.clone().read_all());
    let summary = clients.keys.histories.check().unwrap();
    assert!(summary.undecided == 0 && summary.operations > 2 * summary.unanswered, "{summary:?}");
    site.note(&format!("linearizable: {summary:?}"));

    let acknowledged = clients.acknowledged.lock().unwrap().clone();
    if site.mode.tier == Tier::Session {
        check_session_evidence(site, &acknowledged);
    }
    for (number, replicas) in site.groups().iter().enumerate() {
        let mut own = acknowledged.clone();
        own.retain(|it| group_of(it) == site.mode.groups.get(number).copied());
        check_indices_are_unique(&own);
        check_replicas_agree(site, replicas);
        site.note("all replicas have the same head");
        site.quorate(&["audit", "--policy", "policy.txt", &site.endpoint(replicas[1]).to_string()]);
        check_log(site, replicas, &own);
    }
    site.note("the evidence verifies");

    assert_eq!(*clients.route.violations.lock().unwrap(), [""; 0], "clients saw violations");
    let refusals = clients.route.refusals.lock().unwrap().clone();
    site.note(&format!("refusals: {refusals:?}"));
    for code in refusals.keys() {
        assert!(
            site.mode.has_program() || !code.starts_with("copies-"),
            "{code} without a program"
        );
        site.quorate(&["explain", code]);
    }
    for process in 0..site.processes.len() {
        assert!(
            !site.log(process).contains("panicked"),
            "{} panicked",
            site.processes[process].name
        );
    }
}

/// Checks that all replicas reach the same head, and that none has evidence against another.
fn check_replicas_agree(site: &mut Site, replicas: &[usize]) {
    let mut statuses = Vec::new();
    site.wait("all replicas to have the same head", |site| {
        statuses = replicas.iter().copied().map(|it| site.status(it)).collect();
        statuses
            .iter()
            .all(|it| it["last_head"].is_object() && it["last_head"] == statuses[0]["last_head"])
    });
    for status in &statuses {
        // A killed or paused instance may still be reported as silent.
        let mut divergent = status["divergent"].as_array().expect("a list").iter();
        assert!(divergent.all(|it| it["evidence"]["copy"] == "silent"), "{status}");
    }
}

/// Checks that each acknowledged exchange is in the log as its client saw it, unless it is pruned.
fn check_log(site: &mut Site, replicas: &[usize], acknowledged: &[Acknowledged]) {
    let clients = site.clients();
    let Servers::Replicas(policy, gateways) = &clients.route.servers else { return };
    let replica = replicas.iter().copied().min_by_key(|it| kept_from(site, *it)).unwrap();
    let (first, gateway) = (kept_from(site, replica), gateways[replica].clone());
    let is_small = |it: &Acknowledged| it.sent.body.len() + it.body.len() < 1 << 20;
    let kept = acknowledged.iter().filter(|it| it.index >= first && is_small(it));
    let kept: Vec<_> = kept.cloned().collect();
    assert!(!kept.is_empty(), "every exchange is pruned");
    let options = Options { attempt: Duration::from_secs(120), ..Options::default() };
    let client = Client::new(policy.clone(), Vec::new(), options);
    let compare = |exchange: &Acknowledged| {
        let (client, gateway, exchange) = (client.clone(), gateway.clone(), exchange.clone());
        async move {
            let page =
                client.fetch(&gateway, &format!("exchange/{}", exchange.index)).await.unwrap();
            // The replica may have pruned further meanwhile.
            if page.status != 410 {
                assert_eq!(page.status, 200, "acknowledged and lost: {}", exchange.index);
                assert_matches_log(
                    &exchange,
                    &serde_json::from_slice(&page.body).expect("an exchange in JSON"),
                );
            }
        }
    };
    for chunk in kept.chunks(32) {
        let tasks: Vec<_> = chunk.iter().map(|exchange| site.spawn(compare(exchange))).collect();
        tasks.into_iter().for_each(|task| site.join("an exchange of the log", task));
    }
}

/// Checks the gate's audit log, and that two instances signed the first and the last response.
fn check_session_evidence(site: &Site, acknowledged: &[Acknowledged]) {
    site.quorate(&["gate", "--check-log", "gate/audit.log"]);
    for response in [acknowledged.first(), acknowledged.last()].into_iter().flatten() {
        let saved = format!("saved/{}.json", header(&response.headers, "quorate-request").unwrap());
        site.quorate(&["session", "--check", &saved, "--keys", "keys/client.keys"]);
    }
}
