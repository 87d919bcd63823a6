//! The folder of a replica's CometBFT: its configuration, its keys, and the chain's genesis.
//!
//! The replica derives these files from its own configuration at each start. The members' vote keys
//! are the validator keys, and their TLS keys are the node keys. Sharing the keys is safe, because
//! no signed message of one protocol is valid in the other. A CometBFT vote begins with its length
//! and a protobuf field, and a Quorate vote with the name of its kind. A CometBFT handshake signs
//! 32 bytes, which no TLS handshake does.

use super::{
    anchor::Anchor,
    heights::{Heights, HeightsFile},
    last_vote::{Prevote, signed_height},
    pool::{QUOTA_BYTES, QUOTA_TXS},
    wal,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_config::Config;
use quorate_crypto::{ReplicaKeys, SecretKey};
use quorate_proof::sha256;
use quorate_system::files::{self, ignore_not_found, write_private};
use quorate_types::{Epoch, PublicKey};
use rustix::fs::{FlockOperation, flock};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    net::SocketAddr,
    os::{fd::AsRawFd as _, unix::fs::DirBuilderExt as _},
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};
use tokio::net::UnixListener;

/// The offset from a replica's link port to the port of its CometBFT.
pub(super) const PORT_STEP: u16 = 100;

/// The replica's own files among CometBFT's data: the heights, the anchor of the last rejoin, and
/// a file that exists until that rejoin has committed a block.
const HEIGHTS: &str = "data/quorate-height";
const ANCHOR: &str = "data/quorate-anchor.json";
const REJOINING: &str = "data/quorate-rejoining";

/// CometBFT's record of its last signature. It is never removed.
const SIGNED: &str = "data/priv_validator_state.json";

/// CometBFT's write-ahead log.
const WAL: &str = "data/cs.wal";

/// The guard holds a lock on this file while CometBFT runs.
pub(super) const RUNNING_LOCK: &str = "running.lock";

/// The folders that a rejoin removes.
const STORES: [&str; 5] = ["data/blockstore.db", "data/state.db", "data/evidence.db", WAL, "tmp"];

/// Socket names, relative to the folder, because a socket's path has at most 107 bytes.
pub(super) const ABCI_SOCKET: &str = "abci.sock";
pub(super) const RPC_SOCKET: &str = "rpc.sock";
pub(super) const ANCHOR_SOCKET: &str = "anchor.sock";

/// This configuration creates a block as soon as a transaction waits, and gossips without delay.
/// Nodes connect only to the members' addresses, and the RPC socket is private.
const CONFIG: &str = r#"# Written by Quorate at each start.
proxy_app = "unix://abci.sock"
abci = "socket"
moniker = "MONIKER"
log_level = "error"
filter_peers = true

[rpc]
laddr = "unix://rpc.sock"
max_body_bytes = 34603008
# With any other value, forms end at 10 MB.
max_request_batch_size = 0
# The replica needs `dial_peers`.
unsafe = true

[p2p]
laddr = "tcp://LISTEN"
persistent_peers = "PEERS"
persistent_peers_max_dial_period = "2s"
addr_book_strict = false
allow_duplicate_ip = true
pex = false
max_num_inbound_peers = 1024
max_num_outbound_peers = 1024
flush_throttle_timeout = "1ms"
max_packet_msg_payload_size = 16384
send_rate = 524288000
recv_rate = 524288000

[mempool]
recheck = true
size = POOL_TXS
cache_size = 20000
max_txs_bytes = POOL_BYTES
max_tx_bytes = 16777472

[consensus]
timeout_propose = "PROPOSEms"
timeout_propose_delta = "PROPOSEms"
timeout_prevote = "VOTEms"
timeout_prevote_delta = "VOTEms"
timeout_precommit = "VOTEms"
timeout_precommit_delta = "VOTEms"
timeout_commit = "0s"
skip_timeout_commit = true
create_empty_blocks = false
peer_gossip_sleep_duration = "2ms"

[storage]
discard_abci_responses = false

[tx_index]
indexer = "null"
"#;

/// This section makes CometBFT continue from an anchor. Its validators are fixed, so no header
/// expires. CometBFT requires two servers, and searches for snapshots for at least five seconds.
const STATE_SYNC: &str = r#"
[statesync]
enable = true
rpc_servers = "unix://anchor.sock,unix://anchor.sock"
trust_period = "876000h"
discovery_time = "5s"
chunk_request_timeout = "5s"
"#;

/// The folder of one CometBFT.
#[derive(Debug)]
pub(super) struct Home {
    pub(super) path: PathBuf,
    pub(super) heights: HeightsFile,
    /// The other members' nodes, each as `NAME@HOST:PORT`.
    pub(super) peers: Vec<String>,
    /// The open folder, which gives its sockets short paths.
    folder: File,
    configuration: String,
    rejoining: AtomicBool,
}

impl Home {
    /// Writes the keys and the genesis file. Keeps the files that CometBFT wrote itself.
    pub(super) fn create(config: &Config, keys: &ReplicaKeys) -> io::Result<Self> {
        let path = folder(config, config.policies().epoch());
        files::make_folder(path.parent().unwrap_or(&path))?;
        for folder in [path.clone(), path.join("config"), path.join("data")] {
            match fs::DirBuilder::new().mode(0o700).create(&folder) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        write_private(&path.join("config/genesis.json"), genesis(config).to_string())?;
        let validator_key = validator_json(&keys.vote);
        write_private(&path.join("config/priv_validator_key.json"), validator_key.to_string())?;
        let node_key = json!({ "priv_key": private_key_json(&keys.tls) });
        write_private(&path.join("config/node_key.json"), node_key.to_string())?;
        if !path.join(SIGNED).exists() {
            write_private(&path.join(SIGNED), r#"{"height":"0","round":0,"step":0}"#)?;
        }
        Ok(Self {
            heights: HeightsFile::open(&path.join(HEIGHTS))?,
            folder: File::open(&path)?,
            configuration: configuration(config)?,
            peers: peers(config)?,
            rejoining: AtomicBool::new(path.join(REJOINING).try_exists()?),
            path,
        })
    }

    /// Writes the configuration for the next process.
    pub(super) fn configure(&self, anchor: Option<&Anchor>) -> io::Result<()> {
        let mut text = self.configuration.clone();
        if let Some(anchor) = anchor {
            let (height, hash) = (anchor.height, anchor.hash().unwrap_or_default());
            text += &format!("{STATE_SYNC}trust_height = {height}\ntrust_hash = \"{hash}\"\n");
        }
        fs::create_dir_all(self.path.join("tmp"))?;
        write_private(&self.path.join("config/config.toml"), &text)
    }

    /// Makes sure that CometBFT can replay its last votes ([`wal`]).
    pub(super) fn repair_wal(&self) -> io::Result<()> {
        self.check_stopped()?;
        let signed = signed_height(&fs::read(self.path.join(SIGNED))?).unwrap_or(0);
        match wal::repaired(&self.path.join(WAL), signed.saturating_sub(1))? {
            Some((path, bytes)) => write_private(&path, bytes),
            None => Ok(()),
        }
    }

    /// The CometBFT of an earlier replica process may run for another second.
    fn check_stopped(&self) -> io::Result<()> {
        let lock = File::create(self.path.join(RUNNING_LOCK))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| io::Error::other("an earlier CometBFT still runs"))?;
        Ok(flock(&lock, FlockOperation::Unlock)?)
    }

    /// Returns a path to a socket that is short enough, however deep the folder is.
    pub(super) fn socket(&self, name: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{name}", self.folder.as_raw_fd()).into()
    }

    /// Listens on a socket in the folder, replacing the one that an earlier process left.
    pub(super) fn listen(&self, name: &str) -> io::Result<UnixListener> {
        self.remove(name)?;
        UnixListener::bind(self.socket(name))
    }

    /// Removes a file, if it exists.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        ignore_not_found(fs::remove_file(self.path.join(name)))
    }

    /// Returns CometBFT's last signature, if that is a prevote.
    pub(super) fn last_prevote(&self) -> Option<Prevote> {
        Prevote::parse(&fs::read(self.path.join(SIGNED)).ok()?)
    }

    /// Returns the anchor of the last rejoin.
    pub(super) fn anchor(&self) -> Option<Anchor> {
        Anchor::from_json(&fs::read_to_string(self.path.join(ANCHOR)).ok()?)
    }

    /// Whether a rejoin has begun and has not committed a block yet.
    pub(super) fn is_rejoining(&self) -> bool {
        self.rejoining.load(Relaxed)
    }

    /// Removes CometBFT's stores, so that it continues from an anchor, or else from genesis.
    pub(super) fn begin_rejoin(&self, anchor: Option<&Anchor>) -> io::Result<()> {
        self.check_stopped()?;
        write_private(&self.path.join(REJOINING), "")?;
        self.rejoining.store(true, Relaxed);
        for store in STORES {
            ignore_not_found(fs::remove_dir_all(self.path.join(store)))?;
        }
        let mut heights = Heights::default();
        if let Some(anchor) = anchor {
            write_private(&self.path.join(ANCHOR), anchor.to_json())?;
            heights = Heights { committed: anchor.height, base: anchor.height.saturating_add(1) };
        }
        self.heights.update(|it| *it = heights)
    }

    /// Ends a rejoin, so that CometBFT starts from its own stores again.
    pub(super) fn finish_rejoin(&self) -> io::Result<()> {
        self.heights.sync()?;
        self.remove(REJOINING)?;
        files::sync_parent(&self.path.join(REJOINING))?;
        self.rejoining.store(false, Relaxed);
        Ok(())
    }
}

/// Each epoch has its own chain of blocks, in its own folder.
pub(crate) fn folder(config: &Config, epoch: Epoch) -> PathBuf {
    config.data().join(in_epoch("cometbft", epoch))
}

fn in_epoch(name: &str, epoch: Epoch) -> String {
    match epoch {
        Epoch(0) => name.to_owned(),
        Epoch(number) => format!("{name}-{number}"),
    }
}

fn invalid(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason.to_string())
}

fn peers(config: &Config) -> io::Result<Vec<String>> {
    let others = config.members().iter().filter(|member| member.id != config.me());
    let peers = others.map(|member| {
        let (host, link_port) =
            member.address.rsplit_once(':').ok_or_else(|| invalid(&member.address))?;
        let port = port(link_port.parse::<u16>().map_err(invalid)?)?;
        Ok(format!("{}@{host}:{port}", node_id(&member.keys.tls)))
    });
    peers.collect()
}

fn configuration(config: &Config) -> io::Result<String> {
    let link = crate::link::listen::supported(config.file().listen.replica);
    let listen = SocketAddr::new(link.ip(), port(link.port())?);
    let peers = peers(config)?.join(",");
    // After a silent proposer the votes arrive at once, so the vote timeouts are short. They grow a
    // little with each round.
    let propose_ms = config.file().ordering.view_timeout_ms;
    let quotas = config.committee().n();
    Ok(CONFIG
        .replace("POOL_TXS", &(quotas * QUOTA_TXS).to_string())
        .replace("POOL_BYTES", &(quotas * QUOTA_BYTES).to_string())
        .replace("MONIKER", &config.me().to_string())
        .replace("LISTEN", &listen.to_string())
        .replace("PROPOSE", &propose_ms.to_string())
        .replace("VOTE", &(propose_ms / 16).max(1).to_string())
        .replace("PEERS", &peers))
}

/// Returns CometBFT's port for a replica with this link port.
fn port(link_port: u16) -> io::Result<u16> {
    link_port.checked_add(PORT_STEP).ok_or_else(|| {
        invalid(format!("CometBFT needs the port {PORT_STEP} above {link_port}, which is too high"))
    })
}

fn genesis(config: &Config) -> Value {
    let validators = config.members().iter().map(|member| {
        json!({
            "address": address(&member.keys.vote),
            "pub_key": public_key_json(&member.keys.vote),
            "power": "1",
            "name": member.id.to_string(),
        })
    });
    json!({
        // This time is unused: agreed times come from the proposers' clocks.
        "genesis_time": "2024-01-01T00:00:00Z",
        "chain_id": in_epoch(&format!("quorate-{}", config.chain()), config.policies().epoch()),
        "initial_height": "1",
        "consensus_params": {
            "block": { "max_bytes": "22020096", "max_gas": "-1" },
            "evidence": {
                "max_age_num_blocks": "100000",
                "max_age_duration": "172800000000000",
                "max_bytes": "1048576",
            },
            "validator": { "pub_key_types": ["ed25519"] },
            "version": { "app": "0" },
            "abci": { "vote_extensions_enable_height": "0" },
        },
        "validators": validators.collect::<Vec<_>>(),
        "app_hash": "",
    })
}

/// Returns CometBFT's address of a key: the first 20 bytes of its hash.
fn address(key: &PublicKey) -> String {
    sha256(&key.0).0.iter().take(20).map(|byte| format!("{byte:02X}")).collect()
}

fn node_id(key: &PublicKey) -> String {
    address(key).to_ascii_lowercase()
}

pub(super) fn node_ids(config: &Config) -> BTreeSet<String> {
    config.members().iter().map(|member| node_id(&member.keys.tls)).collect()
}

fn public_key_json(key: &PublicKey) -> Value {
    json!({ "type": "tendermint/PubKeyEd25519", "value": STANDARD.encode(key.0) })
}

fn private_key_json(key: &SecretKey) -> Value {
    // The seed is the last 32 bytes of the PKCS #8 form.
    let pkcs8 = key.pkcs8();
    let seed = pkcs8.get(pkcs8.len().saturating_sub(32)..).unwrap_or_default();
    let both = [seed, &key.public().0].concat();
    json!({ "type": "tendermint/PrivKeyEd25519", "value": STANDARD.encode(both) })
}

fn validator_json(key: &SecretKey) -> Value {
    let (address, public) = (address(&key.public()), public_key_json(&key.public()));
    json!({ "address": address, "pub_key": public, "priv_key": private_key_json(key) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// The keys are loaded once: another test's child process may hold their lock for a moment.
    fn home(folder: &Path) -> (Home, Config, ReplicaKeys) {
        let plan = quorate_config::ClusterPlan::example(folder);
        let created = quorate_config::init(&plan).unwrap();
        let config = Config::load(&created.configs[1]).unwrap();
        let (keys, _lock) = ReplicaKeys::load(&config.keys()).unwrap();
        (Home::create(&config, &keys).unwrap(), config, keys)
    }

    #[test]
    fn all_members_are_validators_and_each_knows_the_others() {
        let folder = tempfile::tempdir().unwrap();
        let (home, config, _) = home(folder.path());
        home.configure(None).unwrap();
        let read = |name: &str| fs::read_to_string(home.path.join("config").join(name)).unwrap();
        let genesis: Value = serde_json::from_str(&read("genesis.json")).unwrap();
        let own: Value = serde_json::from_str(&read("priv_validator_key.json")).unwrap();
        let validators = genesis["validators"].as_array().unwrap();
        assert_eq!(validators.len(), 4);
        assert_eq!(validators[1]["pub_key"], own["pub_key"]);
        let settings: toml::Table = toml::from_str(&read("config.toml")).unwrap();
        let peers = settings["p2p"]["persistent_peers"].as_str().unwrap();
        let ports: Vec<_> = peers.split(',').filter_map(|peer| peer.rsplit(':').next()).collect();
        assert_eq!(ports, ["7700", "7702", "7703"]);
        assert_eq!(settings["p2p"]["laddr"].as_str(), Some("tcp://127.0.0.1:7701"));
        assert_eq!(config.me().0, 1);
    }

    #[test]
    fn only_the_owner_can_read_secrets_and_votes_are_never_forgotten() {
        use std::os::unix::fs::PermissionsExt as _;
        let folder = tempfile::tempdir().unwrap();
        let (first, config, keys) = home(folder.path());
        let mode =
            |path: &str| fs::metadata(first.path.join(path)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(""), mode("config/priv_validator_key.json")), (0o700, 0o600));
        let voted = first.path.join("data/priv_validator_state.json");
        fs::write(&voted, "voted").unwrap();
        Home::create(&config, &keys).unwrap();
        assert_eq!(fs::read_to_string(voted).unwrap(), "voted");
    }

    #[test]
    fn a_rejoin_keeps_the_record_of_votes_and_is_remembered_until_it_finishes() {
        let folder = tempfile::tempdir().unwrap();
        let (home, config, keys) = home(folder.path());
        fs::create_dir(home.path.join(STORES[0])).unwrap();
        fs::write(home.path.join(SIGNED), "voted").unwrap();
        home.heights.update(|heights| heights.committed = 9).unwrap();
        home.begin_rejoin(None).unwrap();
        let again = Home::create(&config, &keys).unwrap();
        assert!(again.is_rejoining() && !home.path.join(STORES[0]).exists());
        assert_eq!(again.heights.get(), Heights::default());
        assert_eq!(fs::read_to_string(home.path.join(SIGNED)).unwrap(), "voted");
        again.finish_rejoin().unwrap();
        assert!(!Home::create(&config, &keys).unwrap().is_rejoining());
    }
}
