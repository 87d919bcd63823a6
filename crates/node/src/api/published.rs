//! Reads proofs, exchanges, checkpoints and tiles from the log for clients.

use crate::link::addresses::SignedPeers;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_config::Config;
use quorate_crypto::Cosigner;
use quorate_gateway::{Resource, ResourceBody, codes};
use quorate_ledger::{FileDisk, LogError, LogReader};
use quorate_proof::{
    Entry, Policy, PolicyChain, checkpoint_text, engine_digest, head_text, proof_text,
};
use quorate_replica::{Certified, entries::lacks_exchange};
use quorate_rollup::base::{
    server::{read_entries, read_signature},
    wire::FromReplica,
};
use quorate_types::{
    EntryFacts, Exchange, Index, LogItem, Proven, Refusal, ReplicaId, Signature, StableCertificate,
};
use serde_json::{Value, json};
use std::sync::Arc;
use tracing::error;

const TEXT: &str = "text/plain; charset=utf-8";
const BYTES: &str = "application/octet-stream";
const JSON: &str = "application/json";

/// Reads the public parts of the log.
pub(crate) struct PublishedLog {
    me: ReplicaId,
    policy: Policy,
    policies: Arc<PolicyChain>,
    cosigner: Cosigner,
    reader: LogReader<FileDisk>,
    /// Whether everybody may read exchanges.
    shows_exchanges: bool,
    /// The signed list of the replicas' link addresses, if the chain has sequencers.
    peers: Option<Bytes>,
}

impl PublishedLog {
    pub(crate) fn new(config: &Config, cosigner: Cosigner, reader: LogReader<FileDisk>) -> Self {
        let (me, policy) = (config.me(), config.policy().clone());
        let shows_exchanges = config.file().publishes_requests();
        let peers = (!config.layer2().is_empty()).then(|| {
            let signed = SignedPeers::sign(&config.replica_links(), me, &cosigner, &policy);
            json!(signed).to_string().into()
        });

        Self {
            me,
            policy,

            policies: config.policies().clone(),
            cosigner,
            reader,
            shows_exchanges,
            peers,
        }
    }

    /// Builds the proven response to a request whose entry was just certified.
    pub(crate) fn proven(&self, certified: &Certified) -> Proven {
        let certificate = certified.certificate();
        let checkpoint = self.checkpoint(certificate, *certified.log_signature());
        Proven {
            response: certified.exchange().response.clone(),
            facts: *certified.facts(),
            proof: proof_text(certified.facts().index, certified.path(), &checkpoint),
        }
    }

    /// Reads the proven response to an earlier request from the log, or refuses if it is not there.
    pub(crate) fn earlier_response(&self, index: Index) -> Result<Proven, Refusal> {
        let (entry, exchange) = self.read_exchange(index)?;
        let facts = EntryFacts {
            index,
            epoch: entry.epoch,
            time: entry.time,
            state: entry.state,
            salt: exchange.request.salt,
        };
        Ok(Proven { response: exchange.response, facts, proof: self.proof(index)? })
    }

    pub(super) fn reader(&self) -> &LogReader<FileDisk> {
        &self.reader
    }

    /// Returns the number of entries in the log.
    pub(crate) fn size(&self) -> u64 {
        self.reader.size()
    }

    /// Whether the log has this entry, but no certificate for it yet.
    pub(crate) fn awaits_certificate(&self, index: Index) -> bool {
        index.0 < self.size() && matches!(self.reader.certificate_covering(index), Ok(None))
    }

    /// Returns the exchange of an entry, if the log has it.
    pub(crate) fn exchange(&self, index: Index) -> Option<Exchange> {
        self.read_exchange(index).ok().map(|(_, exchange)| exchange)
    }

    /// Reads a page of entries with their exchanges and proofs. Only sequencers may get it.
    pub(crate) fn proven_entries(&self, from: Index, until: u64) -> Option<FromReplica> {
        read_entries(from, until, |index| self.item(index), |index| self.proof(index).ok())
    }

    /// Reads the client's signature of an entry's request, for a sequencer.
    pub(crate) fn client_signature(&self, index: Index) -> Option<FromReplica> {
        read_signature(index, self.item(index))
    }

    fn item(&self, index: Index) -> Option<LogItem> {
        self.reader.item(index).map_err(unreadable).ok()?
    }

    /// Iterates over the entries from `first` on, up to one that cannot be read.
    pub(crate) fn items(
        &self,
        first: Index,
    ) -> impl Iterator<Item = Result<(Index, LogItem), Refusal>> {
        let (items, failure) = match self.reader.items(first) {
            Ok(items) => (Some(items), None),
            Err(error) => (None, Some(Err(error))),
        };
        let numbered = (first.0..).zip(items.into_iter().flatten().chain(failure));
        numbered.map(|(index, item)| Ok((Index(index), item.map_err(unreadable)?)))
    }

    /// Returns the index of the first entry whose exchange is kept.
    pub(crate) fn pruned(&self) -> u64 {
        self.reader.pruned_below()
    }

    /// Returns the newest response among the last entries of the log.
    pub(crate) fn newest_response(&self) -> Option<Proven> {
        const ENTRIES_MAX: u64 = 256;
        let size = self.reader.size();
        let indices = (size.saturating_sub(ENTRIES_MAX)..size).rev().map(Index);
        indices.filter_map(|index| self.earlier_response(index).ok()).next()
    }

    /// Reads a published resource.
    ///
    /// # Errors
    /// 404 for a missing resource, 410 for a pruned exchange, 403 for a private exchange, and 503
    /// if the log cannot be read.
    pub(crate) fn fetch(&self, resource: Resource) -> Result<ResourceBody, Refusal> {
        let fetched = |content_type, body: Bytes| ResourceBody { content_type, body };
        Ok(match resource {
            Resource::Policy
            | Resource::Policies
            | Resource::PoliciesOf(_)
            | Resource::Proposals => return Err(not_found("this page is not in the log")),
            Resource::Peers => {
                let peers = self.peers.clone();
                fetched(JSON, peers.ok_or_else(|| not_found("this chain has no layer 2"))?)
            }
            Resource::Proof(index) => fetched(TEXT, self.proof(index)?.into()),
            Resource::Exchange(index) => fetched(JSON, self.exchange_json(index)?.into()),
            Resource::Engine(index) => fetched(JSON, self.engine_json(index)?.into()),
            Resource::Checkpoint => {
                self.check_has_head()?;
                let newest = self.reader.newest_certificate().map_err(unreadable)?;
                let newest = newest.ok_or_else(|| not_found("no head is certified yet"))?;
                fetched(TEXT, self.checkpoint(&newest, self.log_sign(&newest)).into())
            }
            Resource::Tile { level, n, width } => {
                let tile = self.reader.tile(level, n, width).map_err(unreadable)?;
                fetched(BYTES, tile.ok_or_else(|| not_found("the log has no such tile"))?.into())
            }
            Resource::Entries { n, width } => {
                let bundle = self.reader.entry_bundle(n, width).map_err(unreadable)?;
                let bundle = bundle.ok_or_else(|| not_found("the log has no such bundle"))?;
                fetched(BYTES, bundle.into())
            }
        })
    }

    /// Only this epoch's heads prove anything, also old entries (rule `newest-policy-only`).
    fn check_has_head(&self) -> Result<(), Refusal> {
        let first = self.policies.first_index();
        if first > Index(0)
            && self.reader.certificate_covering(first).map_err(unreadable)?.is_none()
        {
            return Err(codes::EPOCH_CHANGE.refusal("the new members have certified nothing yet"));
        }
        Ok(())
    }

    fn log_sign(&self, certificate: &StableCertificate) -> Signature {
        let text = head_text(self.policy.origin_text(), &certificate.head);
        self.cosigner.log_sign(text.as_bytes())
    }

    fn checkpoint(&self, certificate: &StableCertificate, log_signature: Signature) -> String {
        let StableCertificate { head, record, cosignatures, .. } = certificate;
        let signed = Some((self.me, log_signature));
        checkpoint_text(&self.policy, head, record.time, signed, cosignatures)
    }

    /// Builds the proof of an entry from the first certified head that covers it.
    fn proof(&self, index: Index) -> Result<String, Refusal> {
        self.check_has_head()?;
        let covered = index.max(self.policies.first_index());
        let certificate = self.reader.certificate_covering(covered).map_err(unreadable)?;
        let certificate =
            certificate.ok_or_else(|| not_found("no certified head covers such an entry yet"))?;
        let path = self.reader.path_to(index, &certificate.head).map_err(unreadable)?;
        let path = path.ok_or_else(|| not_found("the log here does not reach that head yet"))?;
        let checkpoint = self.checkpoint(&certificate, self.log_sign(&certificate));
        Ok(proof_text(index, &path, &checkpoint))
    }

    fn read_exchange(&self, index: Index) -> Result<(Entry, Exchange), Refusal> {
        let item = self.reader.item(index).map_err(unreadable)?;
        let item = item.ok_or_else(|| not_found("the log has no such entry"))?;
        if lacks_exchange(&item) {
            let kept = self.reader.seal_after(index.0).map_or(0, |seal| seal.size);
            let kept = kept.max(self.reader.pruned_below());
            return Err(codes::EXCHANGE_PRUNED.refusal(format!(
                "requests and answers before entry {kept} were pruned here; `proof/{index}` still \
                 proves this one, and the operator's archive may hold it"
            )));
        }
        let entry = Entry::parse(&item.entry)
            .map_err(|_| Refusal::new(503, "log-unreadable", "the entry is damaged"))?;
        Ok((entry, item.exchange.ok_or_else(|| not_found("the entry answers no request"))?))
    }

    /// Returns the hash of the engine's state, from which auditors recompute the state digest.
    fn engine_json(&self, index: Index) -> Result<String, Refusal> {
        let item = self.reader.item(index).map_err(unreadable)?;
        let opening = item.and_then(|item| item.opening);
        let engine = opening.ok_or_else(|| not_found("no slot ends with such an entry"))?.engine;
        if engine == engine_digest(&self.policies.covering(index.next().0).digest(), "") {
            return Err(not_found("the engine has no state of its own"));
        }
        Ok(json!({ "index": index.0, "engine": STANDARD.encode(engine.0) }).to_string())
    }

    fn exchange_json(&self, index: Index) -> Result<String, Refusal> {
        if !self.shows_exchanges {
            let detail = "exchanges are private on this replica";
            return Err(Refusal::new(403, "exchange-restricted", detail));
        }
        let (_, exchange) = self.read_exchange(index)?;
        Ok(exchange_json(index, &exchange).to_string())
    }
}

/// Formats an exchange as gateways show it, with bodies, keys and the salt in base64.
#[must_use]
pub fn exchange_json(index: Index, exchange: &Exchange) -> Value {
    let Exchange { request, response } = exchange;
    let base64 = |bytes: &[u8]| STANDARD.encode(bytes);
    json!({
        "index": index.0,
        "salt": base64(&request.salt.0),
        "request": {
            "method": request.method,
            "path": request.path,
            "query": request.query,
            "fields": request.fields,
            "body": base64(&request.body),
            "signature": request.signature.as_ref().map(|signature| json!({
                "key": base64(&signature.key.0),
                "params": signature.params,
                "signature": base64(&signature.signature.0),
            })),
        },
        "response": {
            "status": response.status,
            "fields": response.fields,
            "body": base64(&response.body),
        },
    })
}

fn not_found(detail: &str) -> Refusal {
    Refusal::new(404, "not-found", detail)
}

pub(super) fn unreadable(error: LogError) -> Refusal {
    error!(%error, code = error.code(), "the log could not be read");
    Refusal::new(503, "log-unreadable", "the log here cannot be read; ask another replica")
}
