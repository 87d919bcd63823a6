//! A sequencer's client for the base layer. It posts messages and reads the log.
//!
//! It resends a post under the same key until a quorum has answered, and trusts only what comes
//! with a proof. It never gives up, and never waits for a single replica (see `race`).

use super::{log_warning, race::Race};
use crate::{
    accusation::Accusation,
    derive::{
        derive, executed_batch, is_disputed, overdue_entries, queued_request, resolve_dispute,
    },
    execute::is_signature_valid,
    message::{BaseAnswer, Batch, PREFIX, SignedStep},
    port::DerivedRecords,
    record::Record,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_client::{Answer, Authorities, Call, Client, Endpoint, Options, RequestSigner};
use quorate_ledger::tile::{TILE_WIDTH, TileKind, TilePath};
use quorate_proof::{
    ChainRules, Checkpoint, Coverage, Entry, EntryKind, FieldRules, Policy, SentRequest, Strict,
    content_digest, exchange_digest, receipt::BatchProof, verify_checkpoint, verify_proof_text,
};
use quorate_types::{
    ClientSignature, Digest, EntryFacts, Exchange, FaultModel, Index, PublicKey, Request, Response,
    Salt, Signature, Wire as _,
};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

/// The pause before a failed post is repeated under a new key.
const PAUSE: Duration = Duration::from_millis(100);

/// The time limits for a post: at one gateway, and at all gateways under one key.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(10);
const KEY_TIMEOUT: Duration = Duration::from_secs(60);

/// The time before the next gateway is also asked. A post gets as much again per MiB.
const HEAD_START: Duration = Duration::from_millis(300);

/// The size above which a request goes to a second gateway only after a successful tick.
const LARGE_BYTES: usize = 64 << 10;

/// How long a replica may take to report the size of its log.
const SIZE_TIMEOUT: Duration = Duration::from_secs(1);

/// A client for the replicas' gateways. Clones share the connections.
#[derive(Clone, Debug)]
pub struct BaseClient {
    client: Client,
    endpoints: Arc<Vec<Endpoint>>,
    policy: Arc<Policy>,
    /// The gateway that answered the last ordered request first.
    fastest: Arc<AtomicUsize>,
    /// The number of log reads. Each starts at another gateway, because a gateway may omit entries.
    read_count: Arc<AtomicUsize>,
}

/// The result of a post or a read. Errors are only logged.
pub(super) type BaseResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The texts of consecutive log entries, by index.
type Bundle = BTreeMap<u64, String>;

impl BaseClient {
    /// Creates a client for these gateways, which verifies their answers against `policy`.
    pub fn new(policy: Arc<Policy>, endpoints: Vec<Endpoint>, authorities: Authorities) -> Self {
        let options = Options { authorities, deadline: GATEWAY_TIMEOUT, ..Options::default() };
        let client = Client::new(Arc::clone(&policy), endpoints.clone(), options);
        let (fastest, read_count) = (Arc::default(), Arc::default());
        Self { client, endpoints: Arc::new(endpoints), policy, fastest, read_count }
    }

    /// Fetches the batch that a proof covers, from the first gateway that has it.
    pub async fn batch(&self, proof: &BatchProof) -> Option<Batch> {
        let mut tasks = JoinSet::new();
        for endpoint in self.endpoints.iter() {
            let (base, endpoint, index) = (self.clone(), endpoint.clone(), proof.facts.index.0);
            tasks.spawn(async move { base.exchange(&endpoint, index).await });
        }
        while let Some(result) = tasks.join_next().await {
            let Ok(Ok(exchange)) = result else { continue };
            let body_digest = content_digest(&exchange.request.body);
            let is_match =
                proof.exchange.contains(&format!("\n\"content-digest\";req: {body_digest}\n"));
            if let Some(batch) = executed_batch(&exchange).filter(|_| is_match) {
                return Some(batch);
            }
        }
        None
    }

    /// Posts an accusation until the replicas answer. Returns whether they banned the accused.
    pub async fn accuse(&self, accusation: &Accusation) -> bool {
        self.post("convict", accusation.to_wire().into()).await.0.skipped.is_none()
    }

    /// Posts a message until the replicas answer.
    pub(super) async fn post(&self, path: &str, body: Bytes) -> (Box<BaseAnswer>, Box<BatchProof>) {
        let call = post_call(path, body);
        loop {
            match self.try_post(call.clone()).await {
                Ok(answer) => return answer,
                Err(error) => log_warning("the base layer did not answer a post", &error),
            }
            sleep(PAUSE).await;
        }
    }

    async fn try_post(&self, call: Call) -> BaseResult<(Box<BaseAnswer>, Box<BatchProof>)> {
        let answer = self.order(&self.client, call).await?;
        let text = String::from_utf8_lossy(&answer.response.body).into_owned();
        let parsed = BaseAnswer::parse(&text).filter(|_| answer.response.status == 200);
        let parsed = parsed.ok_or_else(|| format!("unexpected answer: {text}"))?;
        let proof = BatchProof::of(&self.policy, &answer.sent, &answer.response)?;
        Ok((Box::new(parsed), Box::new(proof)))
    }

    /// Sends one request under one key to one gateway after another, until a quorum has answered.
    async fn order(&self, client: &Client, call: Call) -> BaseResult<Answer> {
        let mebibytes = u32::try_from(call.body.len() >> 20).unwrap_or(0);
        let is_large = call.body.len() > LARGE_BYTES;
        let sent = client.prepare(call)?;
        let race = self.race(self.fastest.load(Ordering::Relaxed), HEAD_START * (1 + mebibytes));
        let tries = AtomicUsize::new(0);
        let ask = |replica: usize| {
            let (client, sent, endpoint) =
                (client.clone(), sent.clone(), self.endpoints[replica].clone());
            let is_repeated = tries.fetch_add(1, Ordering::Relaxed) > 0;
            async move {
                if is_large && is_repeated {
                    // If the whole base layer is slow, a second copy only adds load. So a tick must
                    // first show that this gateway can get a request ordered.
                    let tick = post_call("step", SignedStep::anonymous_tick().to_wire().into());
                    let tick = client.prepare(tick)?;
                    send(&client, &endpoint, tick).await?;
                }
                send(&client, &endpoint, sent).await
            }
        };
        let result = timeout(KEY_TIMEOUT, race.run("a replica did not order a request", ask)).await;
        let (replica, answer) = result.map_err(|_| "no quorum answered")?;
        self.fastest.store(replica, Ordering::Relaxed);
        Ok(answer)
    }

    fn race(&self, first: usize, head_start: Duration) -> Race {
        let replicas = self.endpoints.len();
        let faulty = match self.policy.origin().model {
            FaultModel::Bft => self.policy.witnesses().len().saturating_sub(1) / 3,
            FaultModel::Hybrid => self.policy.witnesses().len().saturating_sub(1) / 2,
        };
        Race { replicas, first, concurrency: faulty + 1, head_start }
    }

    /// Fetches a forced request, or returns `None` if it is no longer waiting. The replicas show it
    /// only if a sequencer signs the fetch.
    pub(super) async fn forced(&self, entry: Index, signer: RequestSigner) -> Option<Request> {
        let client = self.client.clone().signing_as(signer);
        loop {
            match self.order(&client, Call::get(format!("{PREFIX}forced/{entry}"), "?")).await {
                Ok(answer) => {
                    let (status, body) = (answer.response.status, answer.response.body);
                    if !matches!(status, 200 | 404) {
                        let reason = String::from_utf8_lossy(&body);
                        log_warning("the replicas refused to show a forced request", &reason);
                    }
                    return Request::from_wire(&body, body.len()).ok().filter(|_| status == 200);
                }
                Err(error) => log_warning("cannot fetch a forced request", &error),
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns the size of the certified log once a quorum has answered: one of them is correct and
    /// signed the newest head. With trusted counters, all replicas must answer.
    pub(super) async fn size(&self) -> Option<u64> {
        let mut tasks = JoinSet::new();
        for replica in 0..self.endpoints.len() {
            let base = self.clone();
            tasks.spawn(async move {
                (replica, timeout(SIZE_TIMEOUT, base.size_of(&base.endpoints[replica])).await)
            });
        }
        let (mut answered, mut largest) = (vec![false; self.endpoints.len()], 0);
        while let Some(Ok((replica, size))) = tasks.join_next().await {
            let Ok(Ok(size)) = size else { continue };
            (answered[replica], largest) = (true, largest.max(size));
            let is_enough = match self.policy.origin().model {
                FaultModel::Bft => self.policy.is_satisfied(&answered),
                FaultModel::Hybrid => !answered.contains(&false),
            };
            if is_enough {
                // Aborting the remaining tasks would close their connections.
                tasks.detach_all();
                return Some(largest);
            }
        }
        None
    }

    /// Returns the size of the certified log at one gateway.
    pub(super) async fn size_of(&self, endpoint: &Endpoint) -> BaseResult<u64> {
        let head = self.fetch(endpoint, "log/checkpoint").await?;
        let head = Checkpoint::parse(&String::from_utf8_lossy(&head))?;
        Ok(verify_checkpoint(&self.policy, &Strict, &head)?.head.size)
    }

    /// Fetches an entry's exchange, without a proof. Returns `None` if the entry has no exchange.
    pub(super) async fn exchange_if_any(
        &self,
        endpoint: &Endpoint,
        index: u64,
    ) -> BaseResult<Option<Exchange>> {
        let response = self.client.fetch(endpoint, &format!("exchange/{index}")).await?;
        match response.status {
            200 | 404 => Ok(parse_exchange(&response.body)),
            status => {
                Err(format!("{endpoint} answered exchange/{index} with status {status}").into())
            }
        }
    }

    /// Returns the records that the base layer executed in `from` and later, and its current state.
    pub(super) async fn read(&self, from: Index) -> (Vec<DerivedRecords>, Box<BaseAnswer>) {
        let (answer, proof) =
            self.post("step", SignedStep::anonymous_tick().to_wire().into()).await;
        let entries = from.0..proof.facts.index.0;
        let derived = self.read_anywhere(|base, endpoint| {
            let entries = entries.clone();
            async move { base.read_from(&endpoint, entries).await }
        });
        (derived.await, answer)
    }

    /// Runs `read` against the gateways, and returns the first success.
    pub(super) async fn read_anywhere<T, F>(&self, read: impl Fn(Self, Endpoint) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = BaseResult<T>> + Send + 'static,
    {
        let race = self.race(self.read_count.fetch_add(1, Ordering::Relaxed), HEAD_START);
        let ask = |replica: usize| read(self.clone(), self.endpoints[replica].clone());
        race.run("the base layer's log cannot be read", ask).await.1
    }

    async fn read_from(
        &self,
        endpoint: &Endpoint,
        entries: Range<u64>,
    ) -> BaseResult<Vec<DerivedRecords>> {
        let (mut derived, mut texts) = (Vec::new(), BTreeMap::new());
        for index in entries.clone() {
            if !texts.contains_key(&index) {
                texts = self.entries(endpoint, index, entries.end).await?;
            }
            let entry = entry_at(&texts, index)?;
            let EntryKind::Exchange(digest) = entry.kind else { continue };
            let mut exchange = self.exchange(endpoint, index).await?;
            let is_idle =
                executed_batch(&exchange).is_none() && overdue_entries(&exchange).is_empty();
            if is_idle && !is_disputed(&exchange) {
                continue;
            }
            let proof = self.verify_exchange(endpoint, &entry, &digest, &exchange).await?;
            if is_disputed(&exchange) {
                exchange = self.resolve(index, exchange).await?;
            }
            let mut forced = BTreeMap::new();
            for source in forced_entries(&exchange).into_iter().filter(|source| source.0 < index) {
                let request = self.queued_at(endpoint, source.0, entries.end).await?;
                forced.extend(request.map(|request| (source, request)));
            }
            let find = |source: Index| forced.get(&source).cloned();
            derived.extend(derive(Index(index), &exchange, find, Some(proof)));
        }
        Ok(derived)
    }

    /// Asks the replicas what a disputed entry executed.
    async fn resolve(&self, index: u64, exchange: Exchange) -> BaseResult<Exchange> {
        let call = Call::get(format!("{PREFIX}entry/{index}"), "?");
        let response = self.order(&self.client, call).await?.response;
        match response.status {
            200 => Ok(resolve_dispute(&exchange, &String::from_utf8_lossy(&response.body))),
            // The service is no program, so the 502 was the service's own answer.
            404 => Ok(exchange),
            status => Err(format!("entry/{index} was answered with status {status}").into()),
        }
    }

    /// Returns the verified request that entry `index` added to the forced queue, if any.
    async fn queued_at(
        &self,
        endpoint: &Endpoint,
        index: u64,
        size: u64,
    ) -> BaseResult<Option<Request>> {
        let texts = self.entries(endpoint, index, size).await?;
        let entry = entry_at(&texts, index)?;
        let EntryKind::Exchange(digest) = entry.kind else {
            return self.proof_of(endpoint, &entry).await.map(|_| None);
        };
        let exchange = self.exchange(endpoint, index).await?;
        self.verify_exchange(endpoint, &entry, &digest, &exchange).await?;
        Ok(queued_request(&exchange))
    }

    async fn proof_of(&self, endpoint: &Endpoint, entry: &Entry) -> BaseResult<String> {
        let proof = self.fetch(endpoint, &format!("proof/{}", entry.index)).await?;
        let proof = String::from_utf8_lossy(&proof).into_owned();
        verify_proof_text(&self.policy, &Strict, entry, &proof)?;
        Ok(proof)
    }

    /// Verifies an exchange against its entry, and returns its proof.
    async fn verify_exchange(
        &self,
        endpoint: &Endpoint,
        entry: &Entry,
        digest: &Digest,
        exchange: &Exchange,
    ) -> BaseResult<BatchProof> {
        let (request, response) = (&exchange.request, &exchange.response);
        let covers = response.field("quorate-covers");
        let coverage = covers.and_then(|value| Coverage::parse(value).ok()).unwrap_or_default();
        let rules = FieldRules { chain: ChainRules::NEWEST, coverage: &coverage };
        let base = rules.base(&self.policy.origin().name, request, response)?;
        // The digest covers extra headers only via the response, and no client signature.
        let is_covered = rules.check_request(request).is_ok()
            && rules.response(request, response.clone()) == *response
            && is_signature_valid(request, &self.policy.origin().name);
        if !is_covered || exchange_digest(&request.salt, &base) != *digest {
            return Err(format!("{endpoint} sent an exchange that differs from the log").into());
        }
        let proof = self.proof_of(endpoint, entry).await?;
        let Entry { index, epoch, time, state, .. } = *entry;
        let facts = EntryFacts { index, epoch, time, state, salt: request.salt };
        let answer = String::from_utf8_lossy(&response.body).into_owned();
        Ok(BatchProof { facts, exchange: base, answer, proof })
    }

    async fn fetch(&self, endpoint: &Endpoint, path: &str) -> BaseResult<Bytes> {
        let response = self.client.fetch(endpoint, path).await?;
        match response.status {
            200 => Ok(response.body),
            status => Err(format!("{endpoint} answered {path} with status {status}").into()),
        }
    }

    async fn exchange(&self, endpoint: &Endpoint, index: u64) -> BaseResult<Exchange> {
        let json = self.fetch(endpoint, &format!("exchange/{index}")).await?;
        parse_exchange(&json).ok_or_else(|| format!("entry {index} has no valid exchange").into())
    }

    /// Fetches the texts of the entries in the bundle that holds `from`.
    async fn entries(&self, endpoint: &Endpoint, from: u64, until: u64) -> BaseResult<Bundle> {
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

fn post_call(path: &str, body: Bytes) -> Call {
    Call { method: "POST".to_owned(), body, ..Call::get(format!("{PREFIX}{path}"), "?") }
}

async fn send(client: &Client, endpoint: &Endpoint, sent: SentRequest) -> BaseResult<Answer> {
    client.ask(std::slice::from_ref(endpoint), sent).await.map_err(|errors| {
        let error = errors.last().map(|(_, error)| error.to_string());
        format!("{endpoint}: {}", error.unwrap_or_default()).into()
    })
}

fn entry_at(texts: &Bundle, index: u64) -> BaseResult<Entry> {
    let entry = texts.get(&index).and_then(|text| Entry::parse(text).ok());
    let entry = entry.filter(|entry| entry.index.0 == index);
    entry.ok_or_else(|| format!("the bundle lacks entry {index}").into())
}

/// Returns the entries of the forced requests that an exchange executed, overdue ones first.
fn forced_entries(exchange: &Exchange) -> Vec<Index> {
    let records = executed_batch(exchange).map(|batch| batch.records).unwrap_or_default();
    let in_batch = records.iter().filter_map(|bytes| Record::forced_entry(bytes));
    overdue_entries(exchange).into_iter().chain(in_batch).collect()
}

/// The body of a gateway's `exchange/N`.
#[derive(Deserialize)]
struct ExchangeJson {
    salt: String,
    request: RequestJson,
    response: ResponseJson,
}

#[derive(Deserialize)]
struct RequestJson {
    method: String,
    path: String,
    query: String,
    fields: Vec<(String, String)>,
    body: String,
    signature: Option<SignatureJson>,
}

#[derive(Deserialize)]
struct SignatureJson {
    key: String,
    params: String,
    signature: String,
}

#[derive(Deserialize)]
struct ResponseJson {
    status: u16,
    fields: Vec<(String, String)>,
    body: String,
}

fn parse_exchange(json: &[u8]) -> Option<Exchange> {
    let ExchangeJson { salt, request, response } = serde_json::from_slice(json).ok()?;
    let bytes = |text: &str| STANDARD.decode(text).ok();
    let signature = match request.signature {
        None => None,
        Some(SignatureJson { key, params, signature }) => {
            let key = PublicKey(bytes(&key)?.try_into().ok()?);
            let signature = Signature(bytes(&signature)?.try_into().ok()?);
            Some(ClientSignature { key, params, signature })
        }
    };
    let RequestJson { method, path, query, fields, body, .. } = request;
    let (body, salt) = (bytes(&body)?.into(), Salt(bytes(&salt)?.try_into().ok()?));
    let request = Request { method, path, query, fields, body, salt, signature };
    let ResponseJson { status, fields, body } = response;
    let response = Response { status, fields, body: bytes(&body)?.into() };
    Some(Exchange { request: Arc::new(request), response })
}
