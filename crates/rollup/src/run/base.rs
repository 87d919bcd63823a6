//! The base layer, as a member sees it: it orders posts, and tells what it executed.
//!
//! Nothing here gives up. A post is sent again under one key until a quorum has answered; what is
//! read is trusted only with its proof. Nothing waits for one replica: see `race`.

use super::{race::Race, warn_of};
use crate::{
    accusation::Accusation,
    derive::{derive, executed, is_disputed, overdue_entries, queued, resolved},
    execute::signature_holds,
    message::{Answer, Batch, PREFIX, Signed},
    port::Derived,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_client::{Authorities, Call, Client, Endpoint, Options, RequestSigner};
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
    fmt,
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

/// The pause before an answered post is made again under a new key.
const PAUSE: Duration = Duration::from_millis(100);

/// How long one gateway may take for a post, and all of them under one key.
const DEADLINE: Duration = Duration::from_secs(10);
const KEY_DEADLINE: Duration = Duration::from_secs(60);

/// How long a gateway has before the next one is asked too, and that much more for each MiB.
const HEAD_START: Duration = Duration::from_millis(300);

/// Above this size a request is not sent twice without a reason.
const LARGE_BYTES: usize = 64 << 10;

/// How long the replicas may take to tell the size of their logs.
const SIZE_DEADLINE: Duration = Duration::from_secs(1);

/// The replicas' gateways. A clone is a handle to the same connections.
#[derive(Clone, Debug)]
pub struct Base {
    client: Client,
    endpoints: Arc<Vec<Endpoint>>,
    policy: Arc<Policy>,
    /// The gateway that was the first to answer the last ordered request.
    fastest: Arc<AtomicUsize>,
    /// How often the log was read: each time elsewhere, since a gateway may leave entries out.
    readings: Arc<AtomicUsize>,
}

/// Why something could not be read.
#[derive(Debug)]
pub(super) struct Unread(String);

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
        let (fastest, readings) = (Arc::default(), Arc::default());
        Self { client, endpoints: Arc::new(endpoints), policy, fastest, readings }
    }

    /// The batch that a proof is about, from the first gateway that shows it.
    pub async fn batch(&self, proof: &BatchProof) -> Option<Batch> {
        let mut asked = JoinSet::new();
        for endpoint in self.endpoints.iter() {
            let (base, endpoint, index) = (self.clone(), endpoint.clone(), proof.facts.index.0);
            asked.spawn(async move { base.exchange(&endpoint, index).await });
        }
        while let Some(shown) = asked.join_next().await {
            let Ok(Ok(exchange)) = shown else { continue };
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
        let call = message(path, body);
        loop {
            match self.try_post(call.clone()).await {
                Ok(answer) => return answer,
                Err(error) => warn_of("the base layer did not answer a post", &error),
            }
            sleep(PAUSE).await;
        }
    }

    async fn try_post(&self, call: Call) -> Result<(Box<Answer>, Box<BatchProof>), Unread> {
        let answer = self.order(&self.client, call).await?;
        let text = String::from_utf8_lossy(&answer.response.body).into_owned();
        let parsed = Answer::parse(&text).filter(|_| answer.response.status == 200);
        let parsed = parsed.ok_or_else(|| Unread(format!("it said: {text}")))?;
        let proof = BatchProof::of(&self.policy, &answer.sent, &answer.response);
        let proof = proof.map_err(|error| Unread(error.to_string()))?;
        Ok((Box::new(parsed), Box::new(proof)))
    }

    /// Sends one request under one key to one gateway after another, until a quorum has answered.
    async fn order(&self, client: &Client, call: Call) -> Result<quorate_client::Answer, Unread> {
        let mebibytes = u32::try_from(call.body.len() >> 20).unwrap_or(0);
        let is_large = call.body.len() > LARGE_BYTES;
        let sent = client.prepare(call).map_err(|error| Unread(error.to_string()))?;
        let race = self.race(self.fastest.load(Ordering::Relaxed), HEAD_START * (1 + mebibytes));
        let tries = AtomicUsize::new(0);
        let ask = |place: usize| {
            let (client, sent, at) = (client.clone(), sent.clone(), self.endpoints[place].clone());
            let is_repeated = tries.fetch_add(1, Ordering::Relaxed) > 0;
            async move {
                if is_large && is_repeated {
                    // If the whole base layer is slow, a second copy only adds to its load. So a
                    // tick first has to show that this gateway gets something ordered.
                    let tick = message("step", Signed::anonymous_tick().to_wire().into());
                    let tick = client.prepare(tick).map_err(|error| Unread(error.to_string()))?;
                    send(&client, &at, tick).await?;
                }
                send(&client, &at, sent).await
            }
        };
        let won = timeout(KEY_DEADLINE, race.run("a replica did not order a request", ask)).await;
        let (place, answer) = won.map_err(|_| Unread("no quorum answers".to_owned()))?;
        self.fastest.store(place, Ordering::Relaxed);
        Ok(answer)
    }

    fn race(&self, first: usize, head_start: Duration) -> Race {
        let replicas = self.endpoints.len();
        let faulty = match self.policy.origin().model {
            FaultModel::Bft => self.policy.witnesses().len().saturating_sub(1) / 3,
            FaultModel::Hybrid => self.policy.witnesses().len().saturating_sub(1) / 2,
        };
        Race { replicas, first, at_once: faulty + 1, head_start }
    }

    /// A request that waits in the forced queue; none where it waits no longer. The replicas show
    /// it only to a request that a sequencer signed.
    pub(super) async fn forced(&self, entry: Index, signer: RequestSigner) -> Option<Request> {
        let client = self.client.clone().signing_as(signer);
        loop {
            match self.order(&client, Call::get(format!("{PREFIX}forced/{entry}"), "?")).await {
                Ok(answer) => {
                    let (status, body) = (answer.response.status, answer.response.body);
                    if !matches!(status, 200 | 404) {
                        warn_of("a forced request is not shown", &String::from_utf8_lossy(&body));
                    }
                    return Request::from_wire(&body, body.len()).ok().filter(|_| status == 200);
                }
                Err(error) => warn_of("a forced request cannot be had", &error),
            }
            sleep(PAUSE).await;
        }
    }

    /// How many entries the certified log has, as soon as a quorum has told: one of them signed the
    /// newest head, and is correct. With trusted counters that takes all.
    pub(super) async fn size(&self) -> Option<u64> {
        let mut asked = JoinSet::new();
        for place in 0..self.endpoints.len() {
            let base = self.clone();
            asked.spawn(async move {
                (place, timeout(SIZE_DEADLINE, base.size_of(&base.endpoints[place])).await)
            });
        }
        let (mut told, mut largest) = (vec![false; self.endpoints.len()], 0);
        while let Some(Ok((place, size))) = asked.join_next().await {
            let Ok(Ok(size)) = size else { continue };
            (told[place], largest) = (true, largest.max(size));
            let is_enough = match self.policy.origin().model {
                FaultModel::Bft => self.policy.is_satisfied(&told),
                FaultModel::Hybrid => !told.contains(&false),
            };
            if is_enough {
                // The others end by themselves, and so keep their connections.
                asked.detach_all();
                return Some(largest);
            }
        }
        None
    }

    /// How many entries the certified log has at one gateway.
    pub(super) async fn size_of(&self, endpoint: &Endpoint) -> Result<u64, Unread> {
        let head = self.fetch(endpoint, "log/checkpoint").await?;
        let head = Checkpoint::parse(&String::from_utf8_lossy(&head));
        let head = head.map_err(|error| Unread(error.to_string()))?;
        let verified = verify_checkpoint(&self.policy, &Strict, &head);
        Ok(verified.map_err(|error| Unread(error.to_string()))?.head.size)
    }

    /// The exchange that a gateway shows in an entry; none where the entry answers no request.
    pub(super) async fn exchange_if_any(
        &self,
        endpoint: &Endpoint,
        index: u64,
    ) -> Result<Option<Exchange>, Unread> {
        let response = self.client.fetch(endpoint, &format!("exchange/{index}")).await;
        let response = response.map_err(|error| Unread(error.to_string()))?;
        match response.status {
            200 | 404 => Ok(parse_exchange(&response.body)),
            status => Err(Unread(format!("{endpoint} shows entry {index} with status {status}"))),
        }
    }

    /// What the base layer executed from an entry on, and how it stands.
    pub(super) async fn read(&self, from: Index) -> (Vec<Derived>, Box<Answer>) {
        let (answer, proof) = self.post("step", Signed::anonymous_tick().to_wire().into()).await;
        let entries = from.0..proof.facts.index.0;
        let derived = self.read_anywhere(|base, endpoint| {
            let entries = entries.clone();
            async move { base.read_from(&endpoint, entries).await }
        });
        (derived.await, answer)
    }

    /// Reads the log at whichever gateway is the first to show it.
    pub(super) async fn read_anywhere<T, F>(&self, read: impl Fn(Self, Endpoint) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Unread>> + Send + 'static,
    {
        let race = self.race(self.readings.fetch_add(1, Ordering::Relaxed), HEAD_START);
        let ask = |place: usize| read(self.clone(), self.endpoints[place].clone());
        race.run("the base layer's log cannot be read", ask).await.1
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
        let call = Call::get(format!("{PREFIX}entry/{index}"), "?");
        let told = self.order(&self.client, call).await?.response;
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

fn message(path: &str, body: Bytes) -> Call {
    Call { method: "POST".to_owned(), body, ..Call::get(format!("{PREFIX}{path}"), "?") }
}

async fn send(
    client: &Client,
    at: &Endpoint,
    sent: SentRequest,
) -> Result<quorate_client::Answer, Unread> {
    client.ask(std::slice::from_ref(at), sent).await.map_err(|errors| {
        let error = errors.last().map(|(_, error)| error.to_string());
        Unread(format!("{at}: {}", error.unwrap_or_default()))
    })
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
