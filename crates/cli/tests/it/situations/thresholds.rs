//! Small thresholds, and the check that a run has crossed each of them.
//!
//! | threshold | setting | crossed when |
//! |---|---|---|
//! | snapshot | `snapshots.every_bytes` | every replica has saved a newer one |
//! | log rotation | `ordering.window` | every replica and sequencer has dropped a segment of its write-ahead log |
//! | pruning | `log.keep_bytes`, `log.keep_entries` | every replica has pruned further |
//! | block pruning | `log.keep_blocks` | every CometBFT may prune further |
//! | checkpoint | `copy.checkpoint_entries`, a sequencer's `checkpoint_records` | each has written a newer one |
//! | replay table | `ordering.replay_table_max` | a signed request is refused because the table is full |
//! | key window | `ordering.key_window` | a request with an old key is executed again |
//!
//! The session tier has none of these.

use super::{
    clients::{get, put},
    modes::{Kind, Mode, Tier},
    route::{Outcome, Servers, header},
    site::Site,
};
use crate::kill_loop::load::Acknowledged;
use quorate_client::{Client, Options, RequestSigner};
use quorate_crypto::{Role, SecretKey};
use quorate_proof::SentRequest;
use std::{fs, path::Path};

const REPLAY_TABLE_MAX: usize = 2;

/// The bytes written with each burst to cross the thresholds: over half the snapshot interval.
const FILLER_BYTES: usize = 40 << 10;

/// Returns for how many entries a key and its response are kept. This covers several bursts.
pub(super) fn key_window(mode: &Mode) -> u64 {
    // A program's outcomes take additional entries.
    if mode.has_program() && mode.tier == Tier::Ordered { 112 } else { 56 }
}

/// Returns the settings that are added to each replica's configuration.
pub(super) fn replica_settings(site: &Site) -> toml::Table {
    let (mode, is_new) = (site.mode, !site.options.is_older_chain);
    let window = key_window(&mode);
    // The sequencers of earlier releases cannot catch up from a pruned log.
    let kept = if mode.tier == Tier::Layer2 && !is_new { window * 3 } else { window };
    let mut text = format!(
        "snapshots = {{ every_bytes = 65536, install_lag = 32 }}\n\
         log = {{ keep_bytes = 65536, keep_entries = {kept} }}\n\
         ordering.window = 8\n"
    );
    if is_new {
        text += &format!("ordering.key_window = {window}\n");
        text += &format!("ordering.replay_table_max = {REPLAY_TABLE_MAX}\n");
    }
    if is_new && mode.tier == Tier::Layer2 {
        // `init` states this limit only if it knows of the sequencers.
        text += &format!("limits.body_bytes_max = {}\n", 32 << 20);
    }
    if mode.has_program() {
        // A busy machine may take a long time for the largest body.
        text += "copy.call_timeout_ms = 20000\n";
    }
    if site.has_checkpoints() {
        // Layer 2 counts positions, and a sequencer rotates its log only after several checkpoints.
        let distance = if mode.tier == Tier::Layer2 { 32 } else { 64 };
        text += &format!("copy.checkpoint_entries = {distance}\n");
    }
    text.parse().unwrap()
}

/// Returns the replica settings that are added only once no earlier release reads the file.
pub(super) fn newer_replica_settings(site: &Site) -> toml::Table {
    let prunes_blocks = site.mode.has_cometbft() && !site.runs_older_release();
    if prunes_blocks { "log.keep_blocks = 8".parse().unwrap() } else { toml::Table::new() }
}

/// Returns the settings that are added to each sequencer's configuration.
pub(super) fn sequencer_settings(site: &Site) -> &'static str {
    match site.runs_older_release() {
        true => "",
        false => "[thresholds]\ncheckpoint_records = 24\npiece_records = 4\n",
    }
}

/// Sends requests until every threshold of the mode is crossed.
pub(super) fn cross(site: &mut Site) {
    let has_small_window = site.mode.tier != Tier::Session && !site.options.is_older_chain;
    let first = site.run("a first read", site.clients().send_with_retries(get("probe")));
    // Sequencers forget keys in blocks, up to a quarter of a window later.
    let forgotten_after = key_window(&site.mode) * 5 / 4 + 1;
    let before = marks(site);
    let mut waiting = Vec::new();
    site.wait("all thresholds to be crossed", |site| {
        advance(site);
        let now = marks(site).into_iter().zip(&before).filter(|(now, before)| now.1 <= before.1);
        let mut remaining: Vec<_> = now.map(|(now, _)| now.0).collect();
        if has_small_window && newest_index(site, &first) <= first.index + forgotten_after {
            remaining.push("key window".to_owned());
        }
        if remaining != waiting {
            site.note(&format!("not crossed: {remaining:?}"));
            waiting = remaining;
        }
        waiting.is_empty()
    });
    if has_small_window {
        let again = send(site, first.sent);
        assert!(again.is_none_or(|it| it.index > first.index), "an old key is still remembered");
        fill_replay_table(site);
    }
    site.recover();
}

/// Runs one burst, and writes filler bytes that bring the next snapshot closer.
pub(super) fn advance(site: &mut Site) {
    site.run("a burst", site.clients().burst());
    for key in site.mode.keys("filler") {
        site.run(
            "a long write",
            site.clients().send_with_retries(put(&key, vec![b'.'; FILLER_BYTES])),
        );
    }
}

pub(super) fn group_of(response: &Acknowledged) -> Option<&str> {
    header(&response.headers, "quorate-group")
}

/// Returns the highest index, or layer 2 position, in any response from the same log as `like`.
pub(super) fn newest_index(site: &Site, like: &Acknowledged) -> u64 {
    site.clients()
        .acknowledged
        .lock()
        .unwrap()
        .iter()
        .filter(|it| group_of(it) == group_of(like))
        .map(|it| it.index)
        .max()
        .unwrap_or(0)
}

/// Returns the first entry whose exchange a replica keeps.
pub(super) fn kept_from(site: &mut Site, replica: usize) -> u64 {
    site.status(replica)["log"]["kept_from"].as_u64().unwrap_or(0)
}

/// Returns a number for each threshold of each process, which grows when it is crossed.
fn marks(site: &mut Site) -> Vec<(String, u64)> {
    let (mode, is_older, mut marks) = (site.mode, site.runs_older_release(), Vec::new());
    let has_checkpoints = site.has_checkpoints();
    for process in [site.all(Kind::Replica), site.all(Kind::Sequencer)].concat() {
        let (name, kind) = (site.processes[process].name.clone(), site.processes[process].kind);
        let data = site.path(&name).join("data");
        let mut mark = |what: &str, value: Option<u64>| {
            marks.push((format!("{what} of {name}"), value.unwrap_or(0)));
        };
        if kind == Kind::Replica {
            mark("snapshot", numbers(&data.join("snapshots"), "snapshot-", 16).max());
            mark("log rotation", numbers(&data.join("wal"), "wal-", 16).min());
            if has_checkpoints || !mode.has_program() {
                mark("pruning", Some(kept_from(site, process)));
            }
            if mode.has_cometbft() && !is_older {
                // The third line is the height below which CometBFT may prune.
                let heights = fs::read_to_string(data.join("cometbft/data/quorate-height"));
                let base = heights.ok().and_then(|it| it.lines().nth(2)?.parse().ok());
                mark("block pruning", base);
            }
            if has_checkpoints {
                mark("checkpoint", numbers(&data.join("versions"), "state-", 10).max());
            }
        } else if !is_older {
            mark("checkpoint", numbers(&data.join("snapshots"), "snapshot-", 16).max());
            mark("log rotation", numbers(&data, "wal-", 16).min());
        }
    }
    marks
}

/// Returns the numbers that follow a prefix in the file names of a directory.
fn numbers(folder: &Path, prefix: &'static str, radix: u32) -> impl Iterator<Item = u64> {
    fs::read_dir(folder).into_iter().flatten().flatten().filter_map(move |file| {
        let name = file.file_name().into_string().ok()?;
        u64::from_str_radix(name.strip_prefix(prefix)?.split('-').next()?, radix).ok()
    })
}

fn fill_replay_table(site: &mut Site) {
    let clients = site.clients();
    let (Servers::Replicas(policy, gateways) | Servers::Sequencers(policy, gateways)) =
        &clients.route.servers
    else {
        return;
    };
    let key = SecretKey::from_seed(Role::Client, &[7; 32]);
    let signer = RequestSigner::new(key.public(), move |message| key.sign(message));
    let client = Client::new(policy.clone(), gateways.clone(), Options::default());
    let client = client.signing_as(signer);
    let is_full = |site: &mut Site| {
        let (sent, sender) = (client.prepare(get("probe")).unwrap(), clients.clone());
        let task = site.spawn(async move { sender.route.send(0, &sent).await });
        // A sequencer refuses the request without ordering it, so its client keeps trying.
        let is_refused = || {
            let refusals = clients.route.refusals.lock().unwrap();
            refusals.get("layer2-behind").is_some_and(|detail| detail.contains("signed"))
        };
        let mut was_refused = false;
        site.wait("an answer or a refusal", |_| {
            was_refused = is_refused();
            was_refused || task.is_finished()
        });
        if was_refused {
            task.abort();
            return true;
        }
        let Outcome::Answered(response) = site.join("an answer", task) else { return false };
        String::from_utf8_lossy(&response.body).contains("replay-table-full")
    };
    assert!(!is_full(site), "an empty replay table is full");
    assert!((0..REPLAY_TABLE_MAX).any(|_| is_full(site)), "the replay table exceeds its limit");
}

/// Sends a request unchanged. Returns `None` if the service gave no agreed response.
pub(super) fn send(site: &mut Site, sent: SentRequest) -> Option<Acknowledged> {
    let clients = site.clients();
    match site.run("an answer", async move { clients.route.send(0, &sent).await }) {
        Outcome::Answered(response) => Some(response),
        _ => None,
    }
}
