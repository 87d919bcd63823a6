//! Tests of the stages, with one file per stage. Whole clusters run in the simulator.

mod accepting;
mod admission;
mod at_most_once;
mod batching;
mod blocks;
mod certifying;
mod demanding;
mod deploying;
mod epochs;
mod outbox;
mod outcomes;
mod pruned;
mod rejoining;
mod replaying;
mod returning;
mod shard;
mod signer;
mod signing;
mod timing;
mod tracking;
mod transfer;

use crate::{
    Config, ExecutionRules, Limits,
    pipeline::{
        admit::Admission,
        execute::{Executed, Execution},
        order::Ordered,
        record::{Recorded, Recorder},
    },
};
use bytes::Bytes;
use quorate_crypto::{Cosigner, Domain, MacKeyring, Verifier};
use quorate_proof::{Coverage, Frontier, Hardening, Origin, Policy, leaf_hash};
use quorate_service::Kv;
use quorate_types::{
    Asked, Batch, Chain, ClientSignature, Committee, Digest, FaultModel, Index, Item, LogItem,
    PublicKey, ReplicaId, Request, Salt, Signature, UnixMillis,
};
use std::sync::Arc;

const GENESIS: UnixMillis = UnixMillis(1_700_000_000_000);

fn committee() -> Committee {
    Committee::new(4, FaultModel::Bft).unwrap()
}

pub(crate) fn keyring() -> MacKeyring {
    MacKeyring::new(7)
}

fn policy() -> Policy {
    let chain = Chain::parse("0123456789abcdef").unwrap();
    let origin = Origin { name: "test.localhost".to_owned(), chain, model: FaultModel::Bft };
    keyring().policy(&origin, committee()).unwrap()
}

fn verifier() -> Verifier {
    Verifier::mac(committee(), keyring(), policy())
}

fn cosigner(replica: u16) -> Cosigner {
    Cosigner::mac(keyring(), ReplicaId(replica))
}

pub(crate) fn config() -> Config {
    Config {
        me: ReplicaId(0),
        committee: committee(),
        domain: Domain::new(policy().origin_text()),
        chain: policy().origin().chain,
        policy: policy().digest(),
        epochs: None,
        genesis: GENESIS,
        rules: quorate_proof::ChainRules::NEWEST,
        requests: quorate_proof::RequestRules::None,
        hardening: Hardening::V2,
        coverage: Coverage::default(),
        has_instances: false,
        has_lanes: false,
        shard: None,
        outbox: None,
        has_collectors: false,
        has_counters: false,
        bootstrap: false,
        clock_probe_path: Some(crate::reads::PROBE_PATH.to_owned()),
        window: 16,
        limits: Limits { replay_window: 8, replay_signed_max: 2, ..Limits::default() },
    }
}

fn admission() -> Admission {
    Admission::new(&config())
}

/// A request that every test may order; its salt and key follow from `number`.
pub(crate) fn put(number: u8, key: &str, value: &str) -> Request {
    Request {
        method: "PUT".to_owned(),
        path: format!("/kv/{key}"),
        query: "?".to_owned(),
        fields: vec![("idempotency-key".to_owned(), format!("\"key-number-{number:016}\""))],
        body: Bytes::from(value.to_owned()),
        salt: Salt([number; 16]),
        signature: None,
    }
}

/// The same, signed by a client whose signature nobody checks here.
fn signed(number: u8, created_s: u64) -> Request {
    let key = keyring().client_key(1);
    let params = quorate_proof::signature_params(created_s, &key);
    let signature = Signature([0; 64]);
    Request { signature: Some(ClientSignature { key, params, signature }), ..put(number, "s", "v") }
}

fn execution() -> Execution {
    Execution::genesis(Box::new(Kv), ExecutionRules::from(&config()))
}

/// A request as an item that never expires.
fn item(request: Request) -> Item {
    Item::Request(Asked { request: Arc::new(request), since: Index(u64::MAX) })
}

/// The next slot, with these requests, `after_ms` after genesis.
fn slot(execution: &mut Execution, after_ms: u64, requests: &[Request]) -> Executed {
    let items = requests.iter().map(|request| item(request.clone()));
    let batch = Batch { time: UnixMillis(GENESIS.0 + after_ms), items: items.collect() };
    let next = execution.record().slot.next();
    execute(execution, &Ordered::new(next, Some(Arc::new(batch))))
}

/// Executes a slot with the service that runs in this process.
fn execute(execution: &mut Execution, ordered: &Ordered) -> Executed {
    execution.execute_answered(ordered, Vec::new())
}

/// A log that begins with the genesis entry.
fn recorder(execution: &Execution) -> (Recorder, LogItem) {
    let entry = execution.genesis_entry().text();
    let genesis = LogItem { entry, exchange: None, opening: None };
    let mut frontier = Frontier::new();
    frontier.push(leaf_hash(genesis.entry.as_bytes()));
    (Recorder::new(frontier), genesis)
}

/// A log of slots with two requests each, its last recorded slot, and the state after it.
fn written(slots: u8) -> (Vec<LogItem>, Recorded, Execution) {
    let mut execution = execution();
    let (mut recorder, genesis) = recorder(&execution);
    let mut log = vec![genesis];
    let mut last = None;
    for n in 0..slots {
        let requests = [put(2 * n, "a", "1"), put(2 * n + 1, "b", "2")];
        let recorded = recorder.record(slot(&mut execution, 10 + u64::from(n), &requests));
        log.extend(recorded.items.iter().cloned());
        last = Some(recorded);
    }
    (log, last.unwrap(), execution)
}

fn digest(byte: u8) -> Digest {
    Digest([byte; 32])
}

fn unknown_key() -> PublicKey {
    keyring().client_key(99)
}
