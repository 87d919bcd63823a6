//! The base layer, as a member sees it: it orders posts, and tells what it executed.
//!
//! Nothing here gives up. A post is sent again under one key until a quorum has answered; what is
//! read is believed only with its proof.

use super::warn_of;
use crate::{
    accusation::Accusation,
    derive::{derive, executed, is_disputed, overdue_entries, queued, resolved},
    execute::signature_holds,
    layer::Step,
    message::{Answer, Batch, PREFIX, Signed},
    port::Derived,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_client::{Authorities, Call, Client, Endpoint, Options};
use quorate_ledger::tile::{TILE_WIDTH, TileKind, TilePath};
use quorate_proof::{
    ChainRules, Checkpoint, Coverage, Entry, EntryKind, FieldRules, Policy, Strict, content_digest,
    exchange_digest, receipt::BatchProof, verify_checkpoint, verify_proof_text,
};
use quorate_types::{
    ClientSignature, Digest, EntryFacts, Exchange, FaultModel, Index, PublicKey, Request, Response,
    Salt, Signature, Wire as _,
};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::task::JoinSet;

/// The pauses between two tries.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long one round of tries may take.
const DEADLINE: Duration = Duration::from_secs(10);

/// The replicas' gateways. A clone is a handle to the same connections.
#[derive(Clone, Debug)]
pub struct Base {
    client: Client,
    endpoints: Arc<Vec<Endpoint>>,
    policy: Arc<Policy>,
    /// How often the log was read: each time elsewhere, since a gateway may leave entries out.
    readings: Arc<AtomicUsize>,
}

/// Why something could not be read.
#[derive(Debug)]
struct Unread(String);

impl fmt::Display for Unread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Base {
    /// The replicas behind these gateways, believed by this policy.
    #[must_use]
    pub fn new(policy: Arc<Policy>, endpoints: Vec<Endpoint>, authorities: Authorities) -> Self {
        let options = Options { authorities, deadline: DEADLINE, ..Options::default() };
        let client = Client::new(Arc::clone(&policy), endpoints.clone(), options);
        Self { client, endpoints: Arc::new(endpoints), policy, readings: Arc::default() }
    }

    /// The batch that a proof is about, from the first gateway that shows it.
    pub async fn batch(&self, proof: &BatchProof) -> Option<Batch> {
        for endpoint in self.endpoints.iter() {
            let Ok(exchange) = self.exchange(endpoint, proof.facts.index.0).await else { continue };
            let content = content_digest(&exchange.request.body);
            let is_it = proof.exchange.contains(&format!("\n\"content-digest\";req: {content}\n"));
            if let Some(batch) = executed(&exchange).filter(|_| is_it) {
                return Some(batch);
            }
        }
        None
    }

    /// Shows evidence to the replicas, however long that takes. Whether they struck the accused.
    pub async fn accuse(&self, accusation: &Accusation) -> bool {
        self.post("convict", accusation.to_wire().into()).await.0.skipped.is_none()
    }

    /// Has something ordered, however long that takes.
    pub(super) async fn post(&self, path: &str, body: Bytes) -> (Box<Answer>, Box<BatchProof>) {
        let call = |body| Call {
            method: "POST".to_owned(),
            path: format!("{PREFIX}{path}"),
            query: "?".to_owned(),
            fields: Vec::new(),
            body,
        };
        let mut pause = PAUSE_FIRST;
        loop {
            match self.try_post(call(body.clone())).await {
                Ok(answer) => return answer,
                Err(error) => warn_of("the base layer did not answer a post", &error),
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }

    /// Sends one request again and again under one key, until a quorum has answered it.
    async fn try_post(&self, call: Call) -> Result<(Box<Answer>, Box<BatchProof>), Unread> {
        let prepared = self.client.prepare(call).map_err(|error| Unread(error.to_string()))?;
        let mut pause = PAUSE_FIRST;
        let answer = loop {
            match self.client.send_prepared(prepared.clone()).await {
                Ok(answer) => break answer,
                Err(error) => warn_of("the base layer is out of reach", &error),
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        };
        let text = String::from_utf8_lossy(&answer.response.body).into_owned();
        let parsed = Answer::parse(&text).filter(|_| answer.response.status == 200);
        let parsed = parsed.ok_or_else(|| Unread(format!("it said: {text}")))?;
        let proof = BatchProof::of(&self.policy, &answer.sent, &answer.response);
        let proof = proof.map_err(|error| Unread(error.to_string()))?;
        Ok((Box::new(parsed), Box::new(proof)))
    }

    /// A request that waits in the forced queue; none where it waits no longer.
    pub(super) async fn forced(&self, entry: Index) -> Option<Request> {
        let mut pause = PAUSE_FIRST;
        loop {
            let call = Call::get(format!("{PREFIX}forced/{entry}"), "?");
            match self.client.send(call).await {
                Ok(answer) if answer.response.status == 200 => {
                    let body = &answer.response.body;
                    return Request::from_wire(body, body.len()).ok();
                }
                Ok(_) => return None,
                Err(error) => warn_of("a forced request cannot be had", &error),
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }

    /// How many entries the certified log has. A quorum has to tell: one of them signed the newest
    /// head, and is correct. With trusted counters that takes all.
    pub(super) async fn size(&self) -> Option<u64> {
        let mut asked = JoinSet::new();
        for place in 0..self.endpoints.len() {
            let base = self.clone();
            asked.spawn(async move { (place, base.size_at(place).await) });
        }
        let (mut told, mut largest) = (vec![false; self.endpoints.len()], None);
        while let Some(Ok((place, size))) = asked.join_next().await {
            if let (Some(told), Some(size)) = (told.get_mut(place), size) {
                *told = true;
                largest = largest.max(Some(size));
            }
        }
        let is_enough = match self.policy.origin().model {
            FaultModel::Bft => self.policy.is_satisfied(&told),
            FaultModel::Hybrid => !told.contains(&false),
        };
        largest.filter(|_| is_enough)
    }

    async fn size_at(&self, place: usize) -> Option<u64> {
        let head = self.fetch(self.endpoints.get(place)?, "log/checkpoint").await.ok()?;
        let head = Checkpoint::parse(std::str::from_utf8(&head).ok()?).ok()?;
        Some(verify_checkpoint(&self.policy, &Strict, &head).ok()?.head.size)
    }

    /// What the base layer executed from an entry on, and how it stands.
    pub(super) async fn read(&self, from: Index) -> (Vec<Derived>, Box<Answer>) {
        let (step, member, chain) = (Step::Tick, u8::MAX, Digest::ZERO);
        let tick = Signed { step, member, epoch: 0, next: 0, chain, signatures: Vec::new() };
        let (answer, proof) = self.post("step", tick.to_wire().into()).await;
        let mut pause = PAUSE_FIRST;
        loop {
            let place = self.readings.fetch_add(1, Ordering::Relaxed);
            let endpoint = &self.endpoints[place % self.endpoints.len().max(1)];
            match self.read_from(endpoint, from.0..proof.facts.index.0).await {
                Ok(derived) => return (derived, answer),
                Err(error) => warn_of("the base layer's log cannot be read", &error),
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }

    async fn read_from(
        &self,
        endpoint: &Endpoint,
        entries: std::ops::Range<u64>,
    ) -> Result<Vec<Derived>, Unread> {
        let mut derived = Vec::new();
        let mut texts = BTreeMap::new();
        for index in entries.clone() {
            if !texts.contains_key(&index) {
                texts = self.entries(endpoint, index, entries.end).await?;
            }
            let entry = entry_at(&texts, index)?;
            let EntryKind::Exchange(digest) = entry.kind else { continue };
            let exchange = self.exchange(endpoint, index).await?;
            let is_idle = executed(&exchange).is_none() && overdue_entries(&exchange).is_empty();
            if is_idle && !is_disputed(&exchange) {
                continue;
            }
            let proof = self.proven(endpoint, &entry, (&digest, &exchange)).await?;
            let exchange = if is_disputed(&exchange) {
                self.resolve(index, exchange).await?
            } else {
                exchange
            };
            let overdue = overdue_entries(&exchange);
            let mut forced = BTreeMap::new();
            for of in overdue.into_iter().chain(named(&exchange)).filter(|of| of.0 < index) {
                let request = self.queued_at(endpoint, of.0, entries.end).await?;
                forced.extend(request.map(|request| (of, request)));
            }
            let find = |of: Index| forced.get(&of).cloned();
            derived.extend(derive(Index(index), &exchange, find, Some(proof)));
        }
        Ok(derived)
    }

    /// Asks the replicas what a disputed entry executed.
    async fn resolve(&self, index: u64, exchange: Exchange) -> Result<Exchange, Unread> {
        let answer = self.client.send(Call::get(format!("{PREFIX}entry/{index}"), "?")).await;
        let told = answer.map_err(|error| Unread(error.to_string()))?.response;
        match told.status {
            200 => Ok(resolved(&exchange, &String::from_utf8_lossy(&told.body))),
            // The service does not run outside, so the answer was its own.
            404 => Ok(exchange),
            status => Err(Unread(format!("entry/{index} is answered with status {status}"))),
        }
    }

    /// The request that joined the forced queue at an entry of a log of this size, by its proof.
    async fn queued_at(
        &self,
        endpoint: &Endpoint,
        index: u64,
        size: u64,
    ) -> Result<Option<Request>, Unread> {
        let texts = self.entries(endpoint, index, size).await?;
        let entry = entry_at(&texts, index)?;
        let EntryKind::Exchange(digest) = entry.kind else {
            return self.proof_of(endpoint, &entry).await.map(|_| None);
        };
        let exchange = self.exchange(endpoint, index).await?;
        self.proven(endpoint, &entry, (&digest, &exchange)).await?;
        Ok(queued(&exchange))
    }

    async fn proof_of(&self, endpoint: &Endpoint, entry: &Entry) -> Result<String, Unread> {
        let proof = self.fetch(endpoint, &format!("proof/{}", entry.index)).await?;
        let proof = String::from_utf8_lossy(&proof).into_owned();
        let verified = verify_proof_text(&self.policy, &Strict, entry, &proof);
        verified.map(|_| proof).map_err(|error| Unread(error.to_string()))
    }

    /// The proof of an exchange that a gateway showed.
    async fn proven(
        &self,
        endpoint: &Endpoint,
        entry: &Entry,
        (digest, exchange): (&Digest, &Exchange),
    ) -> Result<BatchProof, Unread> {
        let (request, response) = (&exchange.request, &exchange.response);
        let coverage = response.field("quorate-covers").and_then(|it| Coverage::parse(it).ok());
        let coverage = coverage.unwrap_or_default();
        let fields = FieldRules { chain: ChainRules::NEWEST, coverage: &coverage };
        let base = fields.base(&self.policy.origin().name, request, response);
        let base = base.map_err(|error| Unread(error.to_string()))?;
        // The digest covers further fields by way of the response, and no client's signature.
        let is_whole = fields.check_request(request).is_ok()
            && fields.response(request, response.clone()) == *response
            && signature_holds(request, &self.policy.origin().name);
        if !is_whole || exchange_digest(&request.salt, &base) != *digest {
            return Err(Unread(format!("{endpoint} shows another exchange than was agreed")));
        }
        let proof = self.proof_of(endpoint, entry).await?;
        let Entry { index, epoch, time, state, .. } = *entry;
        let facts = EntryFacts { index, epoch, time, state, salt: request.salt };
        let answer = String::from_utf8_lossy(&response.body).into_owned();
        Ok(BatchProof { facts, exchange: base, answer, proof })
    }

    async fn fetch(&self, endpoint: &Endpoint, what: &str) -> Result<Bytes, Unread> {
        let response = self.client.fetch(endpoint, what).await;
        let response = response.map_err(|error| Unread(error.to_string()))?;
        match response.status {
            200 => Ok(response.body),
            status => Err(Unread(format!("{endpoint} answers {what} with status {status}"))),
        }
    }

    async fn exchange(&self, endpoint: &Endpoint, index: u64) -> Result<Exchange, Unread> {
        let json = self.fetch(endpoint, &format!("exchange/{index}")).await?;
        parse_exchange(&json).ok_or_else(|| Unread(format!("entry {index} is no exchange")))
    }

    /// The texts of entries from one on, as far as one bundle goes.
    async fn entries(
        &self,
        endpoint: &Endpoint,
        from: u64,
        until: u64,
    ) -> Result<BTreeMap<u64, String>, Unread> {
        let n = from / TILE_WIDTH;
        let width = (until - n * TILE_WIDTH).min(TILE_WIDTH);
        let width = u16::try_from(width).unwrap_or(0);
        let path = TilePath { kind: TileKind::Entries, n, width };
        let bundle = self.fetch(endpoint, &format!("log/{path}")).await?;
        let (mut rest, mut texts) = (&bundle[..], BTreeMap::new());
        for index in n * TILE_WIDTH.. {
            let Some((length, after)) = rest.split_first_chunk::<2>() else { break };
            let length = usize::from(u16::from_be_bytes(*length));
            let Some((text, after)) = after.split_at_checked(length) else { break };
            texts.insert(index, String::from_utf8_lossy(text).into_owned());
            rest = after;
        }
        Ok(texts)
    }
}

fn entry_at(texts: &BTreeMap<u64, String>, index: u64) -> Result<Entry, Unread> {
    let entry = texts.get(&index).and_then(|text| Entry::parse(text).ok());
    let entry = entry.filter(|entry| entry.index.0 == index);
    entry.ok_or_else(|| Unread(format!("the bundle lacks entry {index}")))
}

/// The forced requests that a batch took.
fn named(exchange: &Exchange) -> Vec<Index> {
    use crate::record::{Asked, Record};
    let records = executed(exchange).map(|batch| batch.records).unwrap_or_default();
    let asked = records.iter().filter_map(|bytes| Record::decode_claimed(bytes));
    let forced = asked.filter_map(|(record, _)| match record.asked {
        Asked::Forced(entry) => Some(entry),
        Asked::Here(_) => None,
    });
    forced.collect()
}

/// `exchange/N`, as gateways write it.
#[derive(Deserialize)]
struct Shown {
    salt: String,
    request: ShownRequest,
    response: ShownResponse,
}

#[derive(Deserialize)]
struct ShownRequest {
    method: String,
    path: String,
    query: String,
    fields: Vec<(String, String)>,
    body: String,
    signature: Option<ShownSignature>,
}

#[derive(Deserialize)]
struct ShownSignature {
    key: String,
    params: String,
    signature: String,
}

#[derive(Deserialize)]
struct ShownResponse {
    status: u16,
    fields: Vec<(String, String)>,
    body: String,
}

fn parse_exchange(json: &[u8]) -> Option<Exchange> {
    let Shown { salt, request, response } = serde_json::from_slice(json).ok()?;
    let bytes = |text: &str| STANDARD.decode(text).ok();
    let signature = request.signature.map(|it| {
        let key = PublicKey(bytes(&it.key)?.try_into().ok()?);
        let signature = Signature(bytes(&it.signature)?.try_into().ok()?);
        Some(ClientSignature { key, params: it.params, signature })
    });
    let signature = match signature {
        None => None,
        Some(read) => Some(read?),
    };
    let ShownRequest { method, path, query, fields, body, .. } = request;
    let (body, salt) = (bytes(&body)?.into(), Salt(bytes(&salt)?.try_into().ok()?));
    let request = Request { method, path, query, fields, body, salt, signature };
    let ShownResponse { status, fields, body } = response;
    let response = Response { status, fields, body: bytes(&body)?.into() };
    Some(Exchange { request: Arc::new(request), response })
}
