//! The one judge of what clients saw, in every mode and after every situation.
//!
//! | promise | check |
//! |---|---|
//! | nothing acknowledged is lost or doubled | every key is read again, and its history is linearizable; the log holds each exchange that it has not pruned; a retry gets its first answer, or a sequencer says that it took effect |
//! | proofs verify | [`super::route`] verifies each answer and each final receipt; the log passes an audit |
//! | service returns without a person | every process takes part again, and all replicas have one head |
//! | messages name the cause | each refusal has a detail, and a code that `quorate explain` knows; nothing panicked |

use super::{
    modes::{Kind, Tier},
    route::{Servers, header},
    site::Site,
    thresholds::{kept_from, key_window, newest_index, send},
};
use crate::kill_loop::{
    checks::{is_same, no_index_is_given_twice},
    load::Acknowledged,
};
use quorate_client::{Client, Options};
use std::time::Duration;

/// Entries that no client was answered with, such as a replica's rejoin, at most.
const UNSEEN_ENTRIES: u64 = 12;

/// The newest answers at some moment, which retries must get again.
pub(super) struct Recent(Vec<Acknowledged>);

impl Recent {
    pub(super) fn of(site: &Site) -> Self {
        let has_keys = site.mode.tier != Tier::Session;
        let all = site.clients().acknowledged.lock().unwrap().clone();
        Self(all.into_iter().rev().take(if has_keys { 3 } else { 0 }).collect())
    }

    /// Retries those whose keys are still in the window.
    pub(super) fn are_answered_as_before(self, site: &mut Site) {
        for first in self.0 {
            if first.index + key_window(&site.mode) < newest_index(site) + UNSEEN_ENTRIES {
                site.note(&format!("the key of answer {} is too old for a retry", first.index));
                continue;
            }
            let Some(again) = send(site, first.sent.clone()) else {
                let refusals = site.clients().route.refusals.lock().unwrap().clone();
                assert!(refusals.contains_key("layer2-answered-before"), "a retry is answered");
                continue;
            };
            let said = |it: &Acknowledged| (it.index, it.salt, it.status, it.body.clone());
            assert_eq!(said(&again), said(&first), "a retry of {:?}", first.sent.path);
        }
    }
}

/// Waits until a process has logged one of these words, behind so many bytes of its log.
pub(super) fn names_cause(site: &mut Site, (process, logged): (usize, usize), words: &[&str]) {
    site.wait(&format!("a message with one of {words:?}"), |site| {
        let said = site.log(process).split_off(logged);
        words.iter().any(|word| said.contains(word))
    });
}

/// Judges a site that has been through its situation.
pub(super) fn judge(site: &mut Site) {
    let clients = site.clients();
    site.run("a last burst", clients.clone().burst());
    site.run("every key to be read", clients.clone().read_all());
    let judged = clients.keys.histories.judge().unwrap();
    assert!(judged.untold == 0 && judged.operations > 2 * judged.unanswered, "{judged:?}");
    site.note(&format!("linearizable: {judged:?}"));

    let acknowledged = clients.acknowledged.lock().unwrap().clone();
    if site.mode.tier == Tier::Session {
        session_evidence_verifies(site, &acknowledged);
    } else {
        no_index_is_given_twice(&acknowledged);
        replicas_agree(site);
        site.note("all replicas have one head");
        site.quorate(&[
            "audit",
            "--policy",
            "policy.txt",
            &format!("http://{}", site.endpoint(1).authority()),
        ]);
    }
    site.note("the evidence verifies");
    log_holds(site, &acknowledged);

    assert_eq!(*clients.route.wrong.lock().unwrap(), [""; 0], "what clients saw is wrong");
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

/// All replicas come to one head, and none holds evidence against another.
fn replicas_agree(site: &mut Site) {
    let mut states = Vec::new();
    site.wait("all replicas to have one head", |site| {
        states = site.all(Kind::Replica).into_iter().map(|it| site.status(it)).collect();
        states
            .iter()
            .all(|it| it["last_head"].is_object() && it["last_head"] == states[0]["last_head"])
    });
    for state in &states {
        // An instance that was killed or paused may have been silent last.
        let mut divergent = state["divergent"].as_array().expect("a list").iter();
        assert!(divergent.all(|it| it["evidence"]["copy"] == "silent"), "{state}");
    }
}

/// Each acknowledged exchange that is not pruned is in the log as it was answered.
fn log_holds(site: &mut Site, acknowledged: &[Acknowledged]) {
    let clients = site.clients();
    let Servers::Replicas(policy, gateways) = &clients.route.servers else { return };
    let replica =
        site.all(Kind::Replica).into_iter().min_by_key(|it| kept_from(site, *it)).unwrap();
    let (first, gateway) = (kept_from(site, replica), gateways[replica].clone());
    let is_small = |it: &Acknowledged| it.sent.body.len() + it.body.len() < 1 << 20;
    let kept = acknowledged.iter().filter(|it| it.index >= first && is_small(it));
    let kept: Vec<_> = kept.cloned().collect();
    assert!(!kept.is_empty(), "every exchange is pruned");
    let options = Options { attempt: Duration::from_secs(120), ..Options::default() };
    let client = Client::new(policy.clone(), Vec::new(), options);
    let compare = |one: &Acknowledged| {
        let (client, gateway, one) = (client.clone(), gateway.clone(), one.clone());
        async move {
            let page = client.fetch(&gateway, &format!("exchange/{}", one.index)).await.unwrap();
            // The replica may have pruned further meanwhile.
            if page.status != 410 {
                assert_eq!(page.status, 200, "acknowledged and lost: {}", one.index);
                is_same(&one, &serde_json::from_slice(&page.body).expect("an exchange in JSON"));
            }
        }
    };
    for some in kept.chunks(32) {
        let tasks: Vec<_> = some.iter().map(|one| site.spawn(compare(one))).collect();
        tasks.into_iter().for_each(|task| site.join("an exchange of the log", task));
    }
}

/// The gate's audit log is whole, and two middle tiers signed the first and the last answer.
fn session_evidence_verifies(site: &Site, acknowledged: &[Acknowledged]) {
    site.quorate(&["gate", "--check-log", "gate/audit.log"]);
    for answer in [acknowledged.first(), acknowledged.last()].into_iter().flatten() {
        let saved = format!("saved/{}.json", header(&answer.fields, "quorate-request").unwrap());
        site.quorate(&["session", "--check", &saved, "--keys", "keys/client.keys"]);
    }
}
