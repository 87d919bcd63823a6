//! Mocks of a cluster and a gateway. They sign any response that a test chooses with four replicas'
//! keys.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_crypto::{Role, SecretKey};
use quorate_proof::{
    Coverage, Entry, EntryKind, Frontier, Origin, SentRequest, checkpoint_text, content_digest,
    cosignature_message, digest_value, exchange_base, exchange_digest, flat_policy, head_text,
    parse_request, policy::Policy, proof_text, salt_value, with_defaults,
};
use quorate_types::{
    Chain, Cosignature, Digest, Epoch, FaultModel, Head, Index, ReplicaId, Request, Response, Salt,
    UnixMillis,
};
use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    time::{SystemTime, UNIX_EPOCH},
};

/// The keys and the log of four replicas.
pub(crate) struct MockCluster {
    pub(crate) policy: Policy,
    cosigners: Vec<SecretKey>,
    logs: Vec<SecretKey>,
    frontier: Frontier,
}

impl MockCluster {
    /// Creates a cluster. `seed` determines its keys, and `name` is its authority.
    pub(crate) fn new(seed: u8, name: &str) -> Self {
        let key = |role, tag, i| {
            let mut bytes = [tag; 32];
            (bytes[0], bytes[1]) = (seed, i);
            SecretKey::from_seed(role, &bytes)
        };
        let keys = |role, tag| (0..4).map(|i| key(role, tag, i)).collect::<Vec<_>>();
        let (cosigners, logs) = (keys(Role::Cosign, b'c'), keys(Role::Log, b'l'));
        let chain = Chain::of(&Digest([seed; 32]));
        let origin = Origin { name: name.to_owned(), chain, model: FaultModel::Bft };
        let members: Vec<_> = cosigners
            .iter()
            .zip(&logs)
            .enumerate()
            .map(|(i, (cosigner, log))| (format!("org{i}/r{i}"), cosigner.public(), log.public()))
            .collect();
        let policy = Policy::parse(&flat_policy(&origin, &members, 3)).unwrap();
        let mut frontier = Frontier::new();
        frontier.push(Digest([seed; 32]));
        Self { policy, cosigners, logs, frontier }
    }

    /// Appends the exchange to the log, and returns the response with its proof.
    pub(crate) fn respond(&mut self, sent: &SentRequest, response: Response) -> ProvenResponse {
        let coverage = Coverage::default();
        let mut response = with_defaults(response, &coverage);
        if sent.method == "HEAD" {
            response.body.clear();
        }
        let request = covered_request(sent);
        let name = &self.policy.origin().name;
        let base = exchange_base(name, &request, &response, &coverage).unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let time = UnixMillis(u64::try_from(now.as_millis()).unwrap());
        let salt = Salt([7; 16]);
        let entry = Entry {
            index: Index(self.frontier.size()),
            epoch: Epoch(0),
            time,
            state: Digest([9; 32]),
            kind: EntryKind::Exchange(exchange_digest(&salt, &base)),
        };
        let path = self.frontier.append(&[entry.leaf()]).remove(0);
        let head = Head { size: self.frontier.size(), root: self.frontier.root() };
        let text = head_text(self.policy.origin_text(), &head);
        let message = cosignature_message(&text, time.seconds());
        let cosignatures: Vec<_> = (0..3)
            .map(|i| Cosignature {
                replica: ReplicaId(i),
                signature: self.cosigners[usize::from(i)].sign(&message),
            })
            .collect();
        let log = (ReplicaId(1), self.logs[1].sign(text.as_bytes()));
        let checkpoint = checkpoint_text(&self.policy, &head, time, Some(log), &cosignatures);
        ProvenResponse {
            status: response.status,
            headers: response.fields,
            body: response.body,
            entry,
            salt,
            proof: proof_text(entry.index, &path, &checkpoint),
        }
    }
}

fn covered_request(sent: &SentRequest) -> Request {
    let mut headers = Vec::new();
    for covered in quorate_proof::REQUEST_FIELDS {
        let matching = sent.fields.iter().filter(|(name, _)| name.eq_ignore_ascii_case(covered));
        headers.extend(matching.map(|(_, value)| ((*covered).to_owned(), value.clone())));
    }
    Request {
        method: sent.method.clone(),
        path: sent.path.clone(),
        query: sent.query.clone(),
        fields: headers,
        body: sent.body.clone(),
        salt: Salt([0; 16]),
        signature: None,
    }
}

/// A response with its proof, which a test may corrupt before it is serialised.
#[derive(Clone)]
pub(crate) struct ProvenResponse {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Bytes,
    pub(crate) entry: Entry,
    pub(crate) salt: Salt,
    pub(crate) proof: String,
}

impl ProvenResponse {
    /// Serialises the response with an inline proof.
    pub(crate) fn inline(&self) -> Vec<u8> {
        let proof = format!("Quorate-Proof: :{}:", STANDARD.encode(&self.proof));
        self.serialise(&proof)
    }

    /// Serialises the response with a link to its proof.
    pub(crate) fn linked(&self) -> Vec<u8> {
        let index = self.entry.index;
        self.serialise(&format!(
            "Link: </.well-known/quorate/proof/{index}>; rel=\"describedby\"; type=\"text/plain\""
        ))
    }

    fn serialise(&self, proof: &str) -> Vec<u8> {
        let mut head = format!("HTTP/1.1 {} x\r\n", self.status);
        for (name, value) in &self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        let Entry { index, epoch, time, state, .. } = &self.entry;
        head.push_str(&format!(
            "Content-Digest: {}\r\nQuorate-Index: {index}\r\nQuorate-Epoch: {epoch}\r\n\
             Quorate-Time: {time}\r\nQuorate-State: {}\r\nQuorate-Salt: {}\r\n{proof}\r\n\
             Content-Length: {}\r\nConnection: close\r\n\r\n",
            content_digest(&self.body),
            digest_value(state),
            salt_value(&self.salt),
            self.body.len(),
        ));
        [head.as_bytes(), &self.body].concat()
    }
}

/// Serialises a response without a proof.
pub(crate) fn plain_response(status: u16, headers: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    let body = body.as_ref();
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status} x\r\n{headers}Content-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    [head.as_bytes(), body].concat()
}

/// Serialises a refusal in the format that gateways use.
pub(crate) fn refusal(status: u16, code: &str, headers: &str) -> Vec<u8> {
    let body = format!(r#"{{"status":{status},"code":"{code}","detail":"no","proven":false}}"#);
    plain_response(status, headers, &body)
}

/// A gateway whose responses come from a test's closure.
pub(crate) struct MockGateway {
    pub(crate) url: String,
    received: Arc<Mutex<Vec<SentRequest>>>,
}

impl MockGateway {
    /// Starts a gateway on a free port.
    pub(crate) fn start(handler: impl FnMut(&SentRequest) -> Vec<u8> + Send + 'static) -> Self {
        Self::with_listener(TcpListener::bind("127.0.0.1:0").unwrap(), handler)
    }

    /// Starts a gateway on this listener.
    pub(crate) fn with_listener(
        listener: TcpListener,
        handler: impl FnMut(&SentRequest) -> Vec<u8> + Send + 'static,
    ) -> Self {
        let url = format!("http://{}", listener.local_addr().unwrap());
        let received = Arc::new(Mutex::new(Vec::new()));
        let (log, mut handler) = (received.clone(), handler);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let Some(request) = read_request(&mut stream) else { continue };
                let bytes = handler(&request);
                log.lock().unwrap().push(request);
                let _ = stream.write_all(&bytes);
            }
        });
        Self { url, received }
    }

    /// Starts a gateway that responds to every request with `hello` and an inline proof.
    pub(crate) fn honest(cluster: MockCluster) -> Self {
        Self::serving(cluster, |cluster, request| cluster.respond(request, hello()).inline())
    }

    /// Starts a gateway that serves the cluster's policy, and passes other requests to the closure.
    pub(crate) fn serving(
        mut cluster: MockCluster,
        mut handler: impl FnMut(&mut MockCluster, &SentRequest) -> Vec<u8> + Send + 'static,
    ) -> Self {
        Self::start(move |request| match request.path.as_str() {
            "/.well-known/quorate/policy" => plain_response(200, "", cluster.policy.text()),
            _ => handler(&mut cluster, request),
        })
    }

    /// Returns the requests so far, except those under `/.well-known/`.
    pub(crate) fn requests(&self) -> Vec<SentRequest> {
        let received = self.received.lock().unwrap();
        received
            .iter()
            .filter(|request| !request.path.starts_with("/.well-known"))
            .cloned()
            .collect()
    }
}

/// Returns a 200 response with the body `hello`.
pub(crate) fn hello() -> Response {
    Response::new(200).with_body("text/plain", "hello")
}

/// Returns the value of a request header.
pub(crate) fn request_header<'a>(request: &'a SentRequest, name: &str) -> Option<&'a str> {
    let mut headers = request.fields.iter();
    headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

fn read_request(stream: &mut TcpStream) -> Option<SentRequest> {
    let mut bytes = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        if let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&bytes[..end]).to_ascii_lowercase();
            let length: usize = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "))
                .map_or(0, |length| length.parse().unwrap());
            if bytes.len() >= end + 4 + length {
                return parse_request(&bytes).ok();
            }
        }
        match stream.read(&mut buffer) {
            Ok(0) | Err(_) => return None,
            Ok(length) => bytes.extend_from_slice(&buffer[..length]),
        }
    }
}
