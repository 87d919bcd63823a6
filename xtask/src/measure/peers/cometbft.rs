//! A CometBFT network of four validators with the built-in key-value store. Each validator has its
//! own loopback address.

use crate::{
    measure::{
        load::{Request, Sample},
        system::{System, fetch_json, poll},
    },
    path_error, stdout_of,
};
use serde_json::Value;
use std::{fs, path::Path, process::Command, time::Instant};

const VALIDATORS: u16 = 4;

/// The section, key and value of a line in `config.toml`.
type Setting<'a> = (&'a str, &'a str, &'a str);

/// The configuration of a network, and the method that its clients call.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::measure) enum Tuning {
    /// CometBFT's default settings, and `broadcast_tx_commit`.
    Default,
    /// [`TUNED`], and `broadcast_tx_commit`, which responds after the commit.
    Commit,
    /// [`TUNED`] and [`LARGE_MEMPOOL`], and `broadcast_tx_sync`, which responds before the commit.
    Sync,
}

/// Makes a block as soon as a transaction waits, gossips without delay, and keeps no index.
const TUNED: [Setting; 8] = [
    ("rpc", "max_subscription_clients", "2000"),
    ("rpc", "timeout_broadcast_tx_commit", "\"30s\""),
    ("p2p", "flush_throttle_timeout", "\"1ms\""),
    ("consensus", "timeout_commit", "\"0s\""),
    ("consensus", "skip_timeout_commit", "true"),
    ("consensus", "create_empty_blocks", "false"),
    ("consensus", "peer_gossip_sleep_duration", "\"1ms\""),
    ("tx_index", "indexer", "\"null\""),
];

/// Holds many pending transactions, and does not check them again after each block.
const LARGE_MEMPOOL: [Setting; 3] = [
    ("mempool", "size", "500000"),
    ("mempool", "cache_size", "500000"),
    ("mempool", "recheck", "false"),
];

impl Tuning {
    fn settings(self) -> Vec<Setting<'static>> {
        match self {
            Self::Default => Vec::new(),
            Self::Commit => TUNED.to_vec(),
            Self::Sync => [&TUNED[..], &LARGE_MEMPOOL].concat(),
        }
    }

    pub(super) fn request(self, payload: u64) -> Request {
        let method = if self == Self::Sync { "broadcast_tx_sync" } else { "broadcast_tx_commit" };
        let path = format!("/{method}?tx=%22{{n}}={}%22", "q".repeat(payload as usize));
        Request { failure_marker: "\"error\"", ..Request::get(&path) }
    }
}

/// Starts a network, and waits until every validator has a block.
pub(super) fn start(
    program: &Path,
    dir: &Path,
    port: u16,
    tuning: Tuning,
) -> Result<System, String> {
    let (mut system, p2p_port) = (System::new(dir)?, (port + 10).to_string());
    let mut testnet = Command::new(program);
    testnet.args(["testnet", "--v", &VALIDATORS.to_string(), "--p2p-port", &p2p_port]);
    stdout_of(testnet.args(["--starting-ip-address", "127.0.0.1", "--o"]).arg(dir))?;
    for index in 0..VALIDATORS {
        let (name, host) = (format!("node{index}"), format!("127.0.0.{}", index + 1));
        let rpc = format!("\"tcp://{host}:{port}\"");
        let p2p = format!("\"tcp://{host}:{p2p_port}\"");
        let own =
            [("", "proxy_app", "\"kvstore\""), ("rpc", "laddr", &rpc), ("p2p", "laddr", &p2p)];
        let path = dir.join(&name).join("config/config.toml");
        let config = fs::read_to_string(&path).map_err(path_error(&path))?;
        let config = own.into_iter().chain(tuning.settings()).try_fold(config, replace_setting)?;
        fs::write(&path, config).map_err(path_error(&path))?;
        let mut command = Command::new(program);
        command.args(["start", "--log_level", "error", "--home"]).arg(dir.join(&name));
        system.spawn(&name, &mut command)?;
        system.nodes.push(format!("{host}:{port}"));
    }
    let nodes = system.nodes.clone();
    system.wait_until_ready(|| nodes.iter().all(|node| height(node) > Some(0)).then_some(()))?;
    Ok(system)
}

fn replace_setting(config: String, setting: Setting<'_>) -> Result<String, String> {
    let (section, key, value) = setting;
    let (mut current_section, mut is_found) = ("", false);
    let lines = config.lines().map(|line| {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            current_section = name;
        }
        if current_section == section && line.split(" = ").next() == Some(key) {
            is_found = true;
            return format!("{key} = {value}\n");
        }
        format!("{line}\n")
    });
    let config: String = lines.collect();
    is_found.then_some(config).ok_or(format!("config.toml has no [{section}] {key}"))
}

/// Runs a load whose responses only say that a transaction is pending. The throughput becomes that
/// of the commits during the load. The latencies remain those of the responses.
pub(super) fn count_commits(
    node: &str,
    apply_load: impl FnOnce() -> Result<Sample, String>,
) -> Result<Sample, String> {
    let no_status = || format!("{node} does not report its blocks");
    drain_mempool(node)?;
    let (first, start) = (height(node).ok_or_else(no_status)?, Instant::now());
    let sample = apply_load()?;
    let (last, elapsed) = (height(node).ok_or_else(no_status)?, start.elapsed());
    let responses = count_transactions(node, first + 1, last).ok_or_else(no_status)?;
    Ok(Sample { responses, per_second: responses as f64 / elapsed.as_secs_f64(), ..sample })
}

/// Waits until the transactions of earlier loads are committed.
fn drain_mempool(node: &str) -> Result<(), String> {
    let pending = || number(&fetch_json(node, "/num_unconfirmed_txs")?["result"]["total"]);
    let drained = poll(|| (pending() == Some(0)).then_some(()));
    drained.ok_or(format!("{node} still has pending transactions"))
}

fn height(node: &str) -> Option<u64> {
    number(&fetch_json(node, "/status")?["result"]["sync_info"]["latest_block_height"])
}

/// Counts the transactions in the blocks from `first` to `last`, inclusive.
fn count_transactions(node: &str, first: u64, last: u64) -> Option<u64> {
    /// The most blocks that one response describes.
    const PAGE: u64 = 20;
    let mut count = 0;
    for from in (first..=last).step_by(PAGE as usize) {
        let to = last.min(from + PAGE - 1);
        let page = fetch_json(node, &format!("/blockchain?minHeight={from}&maxHeight={to}"))?;
        let blocks = page["result"]["block_metas"].as_array()?;
        count += blocks.iter().filter_map(|block| number(&block["num_txs"])).sum::<u64>();
    }
    Some(count)
}

/// Parses a number, which CometBFT writes as a JSON string.
fn number(value: &Value) -> Option<u64> {
    value.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_changes_only_in_its_section() {
        let config = "laddr = \"a\"\n[rpc]\nladdr = \"b\"\n[p2p]\nladdr = \"c\"\n";
        let changed = replace_setting(config.into(), ("rpc", "laddr", "\"x\""));
        assert_eq!(changed, Ok(config.replace("\"b\"", "\"x\"")));
        assert!(replace_setting(config.into(), ("rpc", "port", "1")).is_err());
    }
}
