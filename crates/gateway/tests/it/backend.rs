//! A mock of four replicas: one map, one log, and keys that cosign every head.

use bytes::Bytes;
use ed25519_dalek::{Signer as _, SigningKey};
use quorate_gateway::{
    Backend, Counters, Gateway, GatewayConfig, Resource, ResourceBody, Status, TimedResponse,
    Timing, codes,
};
use quorate_proof::{
    ChainRules, Coverage, Entry, EntryKind, FieldRules, Frontier, Origin, Policy, checkpoint_text,
    cosignature_message, exchange_digest, flat_policy, head_text, proof_text,
};
use quorate_types::{
    Cosignature, Digest, EntryFacts, Epoch, Head, Index, Proven, PublicKey, Refusal, ReplicaId,
    Request, Response, Signature, UnixMillis,
};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};
use tokio::{net::TcpListener, sync::oneshot, task::JoinHandle};

pub(crate) const AUTHORITY: &str = "shop.example";
const NOW: UnixMillis = UnixMillis(1_763_658_123_456);

/// The backend of the gateway under test.
#[derive(Clone)]
pub(crate) struct MockReplicas(Arc<Inner>);

struct Inner {
    policy: Policy,
    chain: ChainRules,
    coverage: Coverage,
    cosigners: Vec<SigningKey>,
    logs: Vec<SigningKey>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    log: Frontier,
    map: BTreeMap<String, Bytes>,
    requests: Vec<Request>,
    fetched: Vec<Resource>,
}

fn public_key(key: &SigningKey) -> PublicKey {
    PublicKey(key.verifying_key().to_bytes())
}

impl MockReplicas {
    pub(crate) fn new(coverage: Coverage) -> Self {
        Self::with_rules(ChainRules::V1, coverage)
    }

    pub(crate) fn with_rules(chain: ChainRules, coverage: Coverage) -> Self {
        let keys = |first: u8| (first..first + 4).map(|n| SigningKey::from_bytes(&[n; 32]));
        let (cosigners, logs): (Vec<_>, Vec<_>) = (keys(1).collect(), keys(11).collect());
        let origin = Origin::parse(&format!("{AUTHORITY}/quorate/5f2c9a17d0e84b63/bft")).unwrap();
        let members: Vec<_> = cosigners
            .iter()
            .zip(&logs)
            .enumerate()
            .map(|(n, (cosigner, log))| {
                (format!("org.example/r{n}"), public_key(cosigner), public_key(log))
            })
            .collect();
        let policy =
            Policy::parse(&(chain.policy_line().to_owned() + &flat_policy(&origin, &members, 3)));
        let policy = policy.unwrap();
        let mut state = State::default();
        let genesis = EntryKind::Policy(policy.digest());
        state.log.push(entry(Index(0), genesis).leaf());
        let state = Mutex::new(state);
        Self(Arc::new(Inner { policy, chain, coverage, cosigners, logs, state }))
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.0.policy
    }

    /// Returns the ordered requests.
    pub(crate) fn requests(&self) -> Vec<Request> {
        self.0.state.lock().unwrap().requests.clone()
    }

    /// Returns the requested resources, in order.
    pub(crate) fn fetched(&self) -> Vec<Resource> {
        self.0.state.lock().unwrap().fetched.clone()
    }

    fn order(&self, request: Request) -> TimedResponse {
        let inner = &*self.0;
        let mut state = inner.state.lock().unwrap();
        let rules = FieldRules { chain: inner.chain, coverage: &inner.coverage };
        let response = rules.response(&request, execute(&mut state.map, &request));
        let base = rules.base(AUTHORITY, &request, &response).unwrap();
        let index = Index(state.log.size());
        let entry = entry(index, EntryKind::Exchange(exchange_digest(&request.salt, &base)));
        let path = state.log.append(&[entry.leaf()]).remove(0);
        let head = Head { size: state.log.size(), root: state.log.root() };
        let facts = EntryFacts {
            index,
            epoch: entry.epoch,
            time: entry.time,
            state: entry.state,
            salt: request.salt,
        };
        state.requests.push(request);
        drop(state);
        let proof = proof_text(index, &path, &inner.checkpoint(&head));
        let timing = Timing { order_us: 1_500, exec_us: 20, sign_us: 300 };
        TimedResponse { proven: Proven { response, facts, proof }, timing }
    }
}

impl Inner {
    fn checkpoint(&self, head: &Head) -> String {
        let text = head_text(self.policy.origin_text(), head);
        let message = cosignature_message(&text, NOW.seconds());
        let cosignatures: Vec<_> = (0..3)
            .map(|n| Cosignature {
                replica: ReplicaId(n),
                signature: Signature(self.cosigners[usize::from(n)].sign(&message).to_bytes()),
            })
            .collect();
        let log = Signature(self.logs[0].sign(text.as_bytes()).to_bytes());
        checkpoint_text(&self.policy, head, NOW, Some((ReplicaId(0), log)), &cosignatures)
    }
}

fn entry(index: Index, kind: EntryKind) -> Entry {
    Entry { index, epoch: Epoch(0), time: NOW, state: Digest([7; 32]), kind }
}

/// Executes a key-value service, with a few special paths for other kinds of responses.
fn execute(map: &mut BTreeMap<String, Bytes>, request: &Request) -> Response {
    match (request.method.as_str(), request.path.as_str()) {
        ("GET" | "HEAD", "/cookies") => Response::new(200)
            .with_field("set-cookie", "a=1")
            .with_field("set-cookie", "b=2")
            .with_field("x-uncovered", "never sent")
            .with_body("text/plain", "two cookies"),
        ("POST", "/text") => {
            let lines = str::from_utf8(&request.body).unwrap().split('|');
            let pairs = lines.map(|line| line.split_once(':').unwrap());
            let fields = pairs.map(|(name, value)| (name.into(), value.into())).collect();
            Response { status: 200, fields, body: "tea, ".repeat(1_000).into() }
        }
        ("GET" | "HEAD", "/page") => Response::new(200)
            .with_field("vary", "Accept-Encoding")
            .with_field("link", "</page/2>; rel=\"next\"")
            .with_field("Link", "</page/9>; rel=\"last\"")
            .with_field("x-total-count", "17")
            .with_field("content-disposition", "attachment; filename=\"a.txt\"")
            .with_field("www-authenticate", "Basic realm=\"a\"")
            .with_field("www-authenticate", "Bearer")
            .with_field("server", "apache")
            .with_field("date", "now")
            .with_field("x-runtime", "0.01")
            .with_field("access-control-allow-origin", "https://a.example")
            .with_body("text/plain", "a page"),
        // The request's body says how many slots are full.
        ("POST", "/full") => {
            let tries = [map.get("full").map_or(&[][..], |tries| tries), b"."].concat();
            let is_full = tries.len() <= request.body.len();
            map.insert("full".to_owned(), tries.into());
            Response::new(if is_full { 502 } else { 200 })
        }
        ("GET", "/huge") => Response::new(200).with_body("text/plain", vec![b'a'; 16 << 20]),
        ("GET", "/total") => Response::new(200).with_field("x-total", "17"),
        ("GET" | "HEAD", path) => match map.get(path) {
            Some(value) => Response::new(200)
                .with_field("etag", "\"17\"")
                .with_body("application/octet-stream", value.clone()),
            None => Response::problem(404, "not-found", "no value has this key"),
        },
        ("PUT", path) => {
            let old = map.insert(path.to_owned(), request.body.clone());
            Response::new(if old.is_some() { 204 } else { 201 })
        }
        _ => Response::new(200).with_body("text/plain", request.body.clone()),
    }
}

impl Backend for MockReplicas {
    async fn submit(&self, request: Request) -> Result<TimedResponse, Refusal> {
        match request.path.as_str() {
            "/never" => std::future::pending().await,
            "/busy" => Err(codes::OVERLOADED.refusal("too many requests wait")),
            "/unsigned" => {
                Err(codes::CLIENT_SIGNATURE_WRONG.refusal("the signature does not verify"))
            }
            "/broken" => {
                let mut submitted = self.order(request);
                let header = ("x-total".to_owned(), "a\nb".to_owned());
                submitted.proven.response.fields.push(header);
                Ok(submitted)
            }
            _ => Ok(self.order(request)),
        }
    }

    fn was_withheld(&self, proven: &Proven) -> bool {
        proven.response.status == 502
    }

    async fn wait_for_head(&self, size: u64) {
        while self.0.state.lock().unwrap().log.size() <= size {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    }

    async fn fetch(&self, resource: Resource) -> Result<ResourceBody, Refusal> {
        self.0.state.lock().unwrap().fetched.push(resource);
        match resource {
            Resource::Policy => Ok(ResourceBody {
                content_type: "text/plain; charset=utf-8",
                body: self.0.policy.text().to_owned().into(),
            }),
            Resource::Exchange(_) => Err(codes::EXCHANGE_RESTRICTED.refusal("not for you")),
            Resource::Proof(Index(n)) if n > 100 => Err(codes::NOT_FOUND.refusal("no such entry")),
            _ => Ok(ResourceBody {
                content_type: "application/octet-stream",
                body: Bytes::from_static(b"bytes"),
            }),
        }
    }

    async fn status(&self) -> Status {
        status()
    }
}

pub(crate) fn status() -> Status {
    Status {
        is_public: false,
        name: None,
        replica: 0,
        replicas: 4,
        epoch: 0,
        proposals: Vec::new(),
        origin: format!("{AUTHORITY}/quorate/5f2c9a17d0e84b63/bft"),
        engine: "pbft".to_owned(),
        service: "kv".to_owned(),
        fault_model: "bft".to_owned(),
        development: false,
        ready: true,
        reason: None,
        reason_code: None,
        view: 0,
        primary: 0,
        height: 17,
        lag: 0,
        peers: Vec::new(),
        last_head: None,
        divergent: Vec::new(),
        acknowledged: Vec::new(),
        agreed_time_ahead_ms: None,
        sites: Vec::new(),
        group: None,
        groups: Vec::new(),
        group_since: None,
        outbox: None,
        mail: None,
        lanes: Vec::new(),
        layer2: None,
        log: None,
        instance: None,
        problems: Vec::new(),
        deployment: None,
        activity: Default::default(),
        answers: None,
        version: "0.1.0".to_owned(),
        operations: None,
    }
}

/// A running gateway, which stops when this value is dropped.
pub(crate) struct TestGateway {
    pub(crate) address: SocketAddr,
    pub(crate) replicas: MockReplicas,
    pub(crate) counters: Counters,
    pub(crate) stop: Option<oneshot::Sender<()>>,
    pub(crate) task: JoinHandle<()>,
}

impl TestGateway {
    pub(crate) async fn start() -> Self {
        Self::with(|_| {}).await
    }

    pub(crate) async fn with(change: impl FnOnce(&mut GatewayConfig)) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut config = GatewayConfig::new(AUTHORITY);
        config.aliases.push(address.to_string());
        config.cors_origins = vec!["*".to_owned()];
        change(&mut config);
        let replicas = MockReplicas::with_rules(config.chain, config.coverage.clone());
        let gateway = Gateway::new(&config, replicas.clone()).unwrap();
        let counters = gateway.counters();
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let stopped = async { stopped.await.unwrap_or_default() };
            gateway.serve(listener, stopped).await;
        });
        Self { address, replicas, counters, stop: Some(stop), task }
    }
}
