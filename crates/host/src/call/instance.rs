//! Calls this replica's instance of the service over HTTP/1.1.
//!
//! Calls run one at a time, each with a timeout. A request that the instance may have read is never
//! sent again, because it may have been executed. A recently used connection is reused. If the
//! instance has closed it and nothing was written to it, a new one replaces it.
//!
//! The instance sees only the covered parts of the request, and the agreed values. Only the covered
//! parts of its response are kept. A response that no proof can cover still counts as an answer:
//! all replicas replace it with the same error, and the instances stay in step.

use super::{
    coding::{CodingRules, ContentCoding},
    connection::{Connection, Request as Message},
    foreign_text, git,
    in_flight::{InFlightRequest, OverdueRequests, RawResponse},
    timed::Transport,
};
use crate::{
    LaterEpochs,
    listeners::listeners_at,
    program::{
        InstanceAddress, Pace, Program, Timeline, VersionRules,
        people::{Head, Users},
    },
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, header, response::Parts};
use http_body_util::Full;
use quorate_gateway::{is_internal_path, may_reach_internal_path};
use quorate_proof::{
    ChainRules, Coverage, Hardening, PublicUrl, delivery::CACHING_OF_FILES, passing,
    public_url::FORWARDED,
};
use quorate_replica::ticks::{self, is_tick};
use quorate_sandbox::{Listener, Notice};
use quorate_system::locked;
use quorate_types::{Call, Request, Response};
use quorate_version::json;
use std::time::Duration;
use thiserror::Error;
use tokio::time::Instant;
use tracing::warn;

/// A status that no exchange can hold, so the replica replaces the response with its own error.
const UNCOVERABLE: u16 = 0;

/// The address that proxy headers give every client. A gateway could forge the true one. This one
/// is retired, so it belongs to nobody, and no library takes it for a private one.
const DISTANT_CLIENT: &str = "192.88.99.1";

/// How many times the call timeout a replayed request may take. No client waits for it, and all
/// instances on a machine may replay at the same time.
pub const REPLAY_TIMEOUT_FACTOR: u32 = 10;

/// How many times the call timeout a request gets if the instance is lost without its answer. With
/// a layer 2, it also keeps a request with a soft receipt from narrowly timing out at a replica.
pub(crate) const SLOW_TIMEOUT_FACTOR: u32 = 3;

/// The rules for calling an instance. Except for the timeout, they are equal at all replicas.
#[derive(Clone, Debug)]
pub struct CallRules {
    /// The service's name. The instance sees it as `Host`, unless a client used another public URL.
    pub authority: String,
    /// The URLs at which clients reach the service, the default first. If the list is empty, the
    /// URL in the ordered request is trusted.
    pub public_urls: Vec<PublicUrl>,
    /// The URLs of new members count only from their epoch on, so that replays see the same.
    pub epochs: LaterEpochs,
    /// The rules of the chain, which decide which headers pass.
    pub chain: ChainRules,
    /// The additional headers that the service's proofs cover.
    pub coverage: Coverage,
    /// The response headers that are always dropped, in lower case.
    pub volatile: Vec<String>,
    /// Whether JSON bodies are canonicalized.
    pub canonical_json: bool,
    /// The maximum size of a response body, in bytes.
    pub body_max: usize,
    /// How long one call may take.
    pub call_timeout: Duration,
    /// The paths of the instance that only the replica may call.
    pub reserved_paths: Vec<String>,
    /// The chain's stricter rules, which decide what else counts as such a path.
    pub hardening: Hardening,
}

impl CallRules {
    fn is_reserved(&self, path: &str) -> bool {
        match self.hardening {
            Hardening::None => is_internal_path(&self.reserved_paths, path),
            _ => may_reach_internal_path(&self.reserved_paths, path),
        }
    }

    /// Returns the URL that the client used according to the ordered request, or the default URL if
    /// that is not one of the service's. Under rules V1, instances get only the service's name.
    fn client_url(&self, Call { request, index, .. }: &Call) -> Option<PublicUrl> {
        if self.chain == ChainRules::V1 {
            return None;
        }
        crate::client_url(request, *index, &self.public_urls, |url| self.epochs.first_use(url))
            .or_else(|| PublicUrl::new(false, &self.authority))
    }
}

/// The reason why an instance gave no answer.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum NoAnswer {
    /// There is no connection, so nothing was sent.
    #[error("the instance cannot be reached: {0}")]
    Unreachable(String),
    /// The response was not complete in time.
    #[error("the instance gave no answer within {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// The connection ended before the response was complete.
    #[error("the instance closed the connection early: {0}")]
    Broken(String),
    /// The response is not HTTP.
    #[error("the instance answered with something that is not HTTP: {0}")]
    Garbage(String),
}

impl NoAnswer {
    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => "copy-unreachable",
            Self::TimedOut(_) => "copy-timed-out",
            Self::Broken(_) => "copy-broke-off",
            Self::Garbage(_) => "copy-garbage",
        }
    }

    /// Returns whether the instance may have received the request.
    pub(crate) fn may_have_arrived(&self) -> bool {
        !matches!(self, Self::Unreachable(_))
    }
}

impl From<hyper::Error> for NoAnswer {
    fn from(error: hyper::Error) -> Self {
        let reason = super::connection::root_cause(&error);
        if error.is_parse() { Self::Garbage(reason) } else { Self::Broken(reason) }
    }
}

/// The HTTP client for this replica's instance of the service.
#[derive(Debug)]
pub struct ServiceInstance {
    address: InstanceAddress,
    rules: CallRules,
    /// A body that is one byte too long. It replaces every body that is too long.
    too_long: Bytes,
    connection: Option<Connection>,
    /// The program's timers if they follow the log, and then the rest of the connection.
    timers: Option<(Timeline, Pace)>,
    transport: Option<Transport>,
    overdue: OverdueRequests,
    version: VersionRules,
    /// Whether the program has ended while the last tick was announced.
    has_ended: bool,
    last_refusal: String,
    /// Whether its requests come from the doctor, who has no organisation's key.
    is_doctors: bool,
}

impl ServiceInstance {
    /// Creates a client. It connects at the first call.
    #[must_use]
    pub fn new(address: impl Into<InstanceAddress>, rules: CallRules) -> Self {
        let too_long = vec![0; rules.body_max.saturating_add(1)].into();
        Self {
            address: address.into(),
            rules,
            too_long,
            connection: None,
            timers: None,
            transport: None,
            overdue: OverdueRequests::default(),
            version: VersionRules::default(),
            has_ended: false,
            last_refusal: String::new(),
            is_doctors: false,
        }
    }

    /// Creates the doctor's client. Under `users`, each of its requests is a person's.
    #[must_use]
    pub fn of_doctor(address: impl Into<InstanceAddress>, rules: CallRules) -> Self {
        Self { is_doctors: true, ..Self::new(address, rules) }
    }

    /// Returns another client for the same instance.
    pub(crate) fn sibling(&self, program: &Program) -> Self {
        Self {
            address: self.address.clone(),
            rules: self.rules.clone(),
            too_long: self.too_long.clone(),
            connection: None,
            timers: None,
            transport: None,
            overdue: OverdueRequests::default(),
            version: program.version_rules(),
            has_ended: false,
            last_refusal: String::new(),
            is_doctors: false,
        }
    }

    /// Tells the program behind this client that a call follows, and adopts its version's rules.
    pub async fn announce(&mut self, program: &mut Program, call: &Call) {
        self.version = program.version_rules();
        program.set_call_timeout(self.rules.call_timeout).await;
        self.timers = program.timers_of_call(self.rules.call_timeout * REPLAY_TIMEOUT_FACTOR);
        program.begin_call(call).await;
        self.has_ended = is_tick(&call.request) && program.try_wait().is_some();
        if program.has_unfinished_timers().await {
            // One may be its idle timeout, and a request that meets the close counts as executed.
            self.connection = None;
            self.transport = None;
        }
    }

    /// Makes the instance execute one request.
    ///
    /// # Errors
    /// [`NoAnswer`]. The instance's state may be unknown then.
    pub async fn call(&mut self, call: &Call) -> Result<Response, NoAnswer> {
        self.call_scaled(call, 1).await
    }

    /// Makes the instance execute a request of layer 2, within a multiple of the call timeout.
    pub(crate) async fn call_for_layer2(
        &mut self,
        call: &Call,
        factor: u32,
    ) -> Result<Response, NoAnswer> {
        let response = self.call_scaled(call, factor).await?;
        let fits = response.body.len() <= self.rules.body_max;
        Ok(if fits { response } else { Response::new(UNCOVERABLE) })
    }

    /// Makes the instance execute a request within `factor` times the call timeout.
    pub(crate) async fn call_scaled(
        &mut self,
        call: &Call,
        factor: u32,
    ) -> Result<Response, NoAnswer> {
        let timeout = self.rules.call_timeout.saturating_mul(factor);
        if self.version.has_ticks && is_tick(&call.request) {
            self.timers = None;
            if self.has_ended {
                return Err(NoAnswer::Broken("a timer has ended the program".to_owned()));
            }
            return Ok(Response::new(ticks::PASSED));
        }
        if self.rules.is_reserved(&call.request.path) {
            let detail = "the path is the replica's own way to its instance of the service";
            return Ok(Response::problem(403, "copy-own-path", detail));
        }
        let head =
            Head { url: self.rules.client_url(call), headers: (&call.request.fields).into() };
        match self.version.users.clone() {
            Some(users) => self.call_as_sender(&users, call, head, timeout).await,
            None => self.exchange(call, &head, timeout).await,
        }
    }

    /// Calls a program with the rule `users`, unless the request has no sender that it takes.
    async fn call_as_sender(
        &mut self,
        users: &Users,
        call: &Call,
        head: Head<'_>,
        timeout: Duration,
    ) -> Result<Response, NoAnswer> {
        let sender = match (&head.url, users.sender_of(&call.request)) {
            (Some(url), _) if self.is_doctors => users.doctor(&call.request, url.clone()),
            (_, Ok(sender)) => sender,
            (_, Err(refusal)) => return Ok(refusal),
        };
        let mut head = users.filter(&sender, head, &locked(&self.version.cookies));
        // A server that answers without reading a body would take it for the next request, with any
        // name in it. Python's own server does that.
        let is_last = !call.request.body.is_empty();
        if is_last {
            head.headers.to_mut().push((header::CONNECTION.to_string(), "close".to_owned()));
        }
        let mut response = self.exchange(call, &head, timeout).await?;
        if is_last {
            self.connection = None;
        }
        users.finish(&sender, &mut response);
        // Nobody compares the headers of a response that is too long, so they may differ.
        if response.body.len() <= self.rules.body_max {
            let VersionRules { behaviour, cookies, notices, .. } = &self.version;
            let dropped =
                sender.note_cookies((call.index, &response), *behaviour, &mut locked(cookies));
            dropped.into_iter().for_each(|name| notices.post(Notice::CookieDropped(name)));
        }
        Ok(response)
    }

    /// Sends a request with this head, and returns the covered parts of its response.
    async fn exchange(
        &mut self,
        call: &Call,
        head: &Head<'_>,
        timeout: Duration,
    ) -> Result<Response, NoAnswer> {
        let Some(message) = self.build_request(call, head) else {
            let detail = "the request cannot be written in HTTP/1.1 to the service's copies";
            return Ok(Response::problem(400, "copy-request-unwritable", detail));
        };
        let is_head = message.method() == Method::HEAD;
        let body_max = self.rules.body_max;
        let codings = self.codings();
        let RawResponse { mut head, body, connection } = match self.timers.take() {
            Some(timers) => self.send_timed(message, timeout, timers).await?,
            None => self.send(message, timeout).await?,
        };
        let Some(coding) = ContentCoding::of_response(&head, codings) else {
            return Ok(self.uncoverable(ContentCoding::explain_refusal(&head)));
        };
        self.connection = connection;
        if coding != ContentCoding::Identity || self.version.body.covers(&call.request.path) {
            // This is the length of another body than the one that clients get.
            head.headers.remove(header::CONTENT_LENGTH);
        }
        let has_body = !is_head && !matches!(head.status.as_u16(), 204 | 304);
        let body = match body {
            Some(body) if has_body => coding.decode(body, body_max),
            body => Ok(body.map(|_| Bytes::new())),
        };
        Ok(match body {
            Ok(Some(body)) => {
                let body = self.normalize_body(&call.request, &head, body);
                let mut response = self.covered_response(&head, body);
                if self.version.behaviour.lets_files_be_kept {
                    let_browsers_keep(&call.request, &mut response);
                }
                response
            }
            Ok(None) => self.covered_response(&head, self.too_long.clone()),
            Err(error) => self.uncoverable(format!("its body cannot be decompressed: {error}")),
        })
    }

    fn codings(&self) -> CodingRules {
        let ignores_unknown = self.version.behaviour.ignores_unknown_codings;
        CodingRules { chain: self.rules.chain, ignores_unknown }
    }

    fn start(&self, connection: Connection, message: Message, end: Instant) -> InFlightRequest {
        InFlightRequest::start(
            connection,
            self.address.clone(),
            message,
            self.codings(),
            self.rules.body_max,
            end,
        )
    }

    async fn send(&mut self, message: Message, timeout: Duration) -> Result<RawResponse, NoAnswer> {
        let is_read = matches!(*message.method(), Method::GET | Method::HEAD);
        // The connection is closed unless it is put back, so a timeout closes it too.
        let connection = self.connection.take();
        let deadline = Instant::now() + timeout;
        let connection = Connection::reuse_or_open(connection, &self.address, deadline).await?;
        let mut in_flight = self.start(connection, message, deadline);
        let result = self.overdue.wait(&mut in_flight, timeout).await;
        if is_read && matches!(result, Err(NoAnswer::TimedOut(_))) {
            self.overdue.let_finish(in_flight);
        }
        result
    }

    async fn send_timed(
        &mut self,
        message: Message,
        timeout: Duration,
        timers: (Timeline, Pace),
    ) -> Result<RawResponse, NoAnswer> {
        let old = self.connection.take().zip(self.transport.take());
        let deadline = Instant::now() + timeout;
        let (connection, transport) =
            Connection::reuse_or_open_timed(old, &self.address, deadline).await?;
        let mut in_flight = self.start(connection, message, deadline);
        let mut result = transport.carry(self.overdue.wait(&mut in_flight, timeout), &timers).await;
        match &mut result {
            Ok(response) if response.connection.is_some() && transport.is_open() => {
                self.transport = Some(transport);
            }
            Ok(response) => response.connection = None,
            Err(NoAnswer::TimedOut(_)) => timers.0.on_timeout(timeout).await,
            Err(_) => {}
        }
        result
    }

    /// Logs why no proof can cover a response, unless that was the last reason too.
    fn uncoverable(&mut self, reason: String) -> Response {
        if reason != self.last_refusal {
            warn!(
                code = "copy-uncoverable",
                "no proof can cover the instance's response: {reason}"
            );
            self.last_refusal = reason;
        }
        Response::new(UNCOVERABLE)
    }

    pub(crate) fn call_timeout(&self) -> Duration {
        self.rules.call_timeout
    }

    /// Returns whether the instance has stopped responding.
    pub(crate) fn is_stuck(&self) -> bool {
        self.overdue.is_stuck()
    }

    /// Returns a body that the replica will refuse as too long.
    pub(crate) fn too_long_body(&self) -> Bytes {
        self.too_long.clone()
    }

    /// Returns the sockets that listen on the instance's port. Returns `None` if none is visible,
    /// or if the next call would reuse the connection.
    pub(crate) fn listeners(&self) -> Option<Vec<Listener>> {
        let is_connected = self.connection.as_ref().is_some_and(Connection::is_reusable);
        let endpoint = self.address.on_machine()?;
        let found = if is_connected { Vec::new() } else { listeners_at(endpoint) };
        if found.is_empty() { None } else { Some(found) }
    }

    /// Sends all further calls to another address.
    pub(crate) fn set_address(&mut self, address: InstanceAddress) {
        self.disconnect();
        self.address = address;
    }

    /// Closes the connections to the instance.
    pub fn disconnect(&mut self) {
        self.connection = None;
        self.transport = None;
        self.overdue.clear();
    }

    /// Removes differences that only timing causes: in Git's responses, and by the body rules.
    fn normalize_body(&self, request: &Request, head: &Parts, body: Bytes) -> Bytes {
        let content_type = head.headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok());
        let can_repack = self.rules.chain >= ChainRules::V2
            && content_type.is_some_and(|it| git::can_repack(request, it));
        let repacked = if can_repack { git::repack(&body) } else { None };
        // A rule for pages must not change a download that happens to match it.
        let is_text = content_type.is_none_or(|it| {
            let media_type = it.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
            media_type.starts_with("text/")
                || ["json", "xml"].iter().any(|it| media_type.ends_with(it))
        });
        let body = repacked.unwrap_or(body);
        if is_text && head.status != 206 {
            self.version.body.apply(&request.path, body)
        } else {
            body
        }
    }

    /// Returns the covered parts of a response.
    fn covered_response(&self, head: &Parts, body: Bytes) -> Response {
        let mut response = Response { status: head.status.as_u16(), fields: Vec::new(), body };
        let is_json = head.headers.get(header::CONTENT_TYPE).is_some_and(is_json);
        let canonicalize = self.rules.canonical_json && is_json;
        let is_kept = |name: &str| {
            let dropped = self.rules.volatile.iter().any(|volatile| volatile == name)
                || self.version.volatile.contains(name);
            // Canonicalizing changes the length of the body.
            !dropped && name != "quorate-covers" && !(canonicalize && name == "content-length")
        };
        match self.rules.chain {
            ChainRules::V1 => {
                let names = self.rules.coverage.response_fields().filter(|name| is_kept(name));
                names.for_each(|name| push_header(&mut response, name, &head.headers));
            }
            ChainRules::V2 => {
                let configured = &self.rules.coverage;
                // A response to `HEAD` has the length of the body that a `GET` would get.
                let is_empty = response.body.is_empty();
                let passes = |name: &str| {
                    configured.response_fields().any(|own| own == name)
                        || passing::response_field_passes(name)
                        || is_empty && name == "content-length"
                };
                push_headers(&mut response, |name| is_kept(name) && passes(name), &head.headers);
            }
        }
        if self.version.behaviour.encodes_headers {
            foreign_text::encode_headers(&mut response);
        }
        if canonicalize && let Some(canonical) = json::canonical_json(&response.body) {
            response.body = canonical;
        }
        foreign_text::log_header_warnings(&response);
        response
    }

    /// Builds the request that the instance sees. Returns `None` if HTTP/1.1 cannot carry it.
    fn build_request(
        &self,
        call: &Call,
        Head { url, headers: fields }: &Head<'_>,
    ) -> Option<http::Request<Full<Bytes>>> {
        let Request { method, path, query, body, .. } = &*call.request;
        let target = if query == "?" { path.clone() } else { format!("{path}{query}") };
        let host = url.as_ref().map_or(&self.rules.authority, |url| &url.authority);
        let mut builder = http::Request::builder()
            .method(method.as_str())
            .uri(target.as_str())
            .header(header::HOST, host.as_str())
            .header(header::ACCEPT_ENCODING, "identity")
            .header("quorate-index", call.index.0)
            .header("quorate-time", call.time.0)
            .header("quorate-seed", self.version.shown_seed(call.seed).to_string());
        let mut forwarded = Vec::from_iter(url.as_ref().map(PublicUrl::forwarded));
        if self.version.behaviour.has_distant_clients {
            forwarded.insert(0, format!("for={DISTANT_CLIENT}"));
            // A chain may cover one of these, so that a front end can pass the true address.
            for name in ["x-forwarded-for", "x-real-ip"] {
                if !fields.iter().any(|(sent, _value)| sent == name) {
                    builder = builder.header(name, DISTANT_CLIENT);
                }
            }
        }
        if !forwarded.is_empty() {
            builder = builder.header(header::FORWARDED, forwarded.join(";"));
        }
        if let Some(url) = url {
            builder = builder
                .header("x-forwarded-host", url.authority.as_str())
                .header("x-forwarded-port", url.port())
                .header("x-forwarded-proto", url.scheme());
        }
        for (name, value) in fields.iter().filter(|(name, _)| name != FORWARDED) {
            builder = builder.header(name.as_str(), value.as_str());
        }
        if !body.is_empty() || matches!(method.as_str(), "POST" | "PUT" | "PATCH") {
            builder = builder.header(header::CONTENT_LENGTH, body.len());
        }
        let message = builder.body(Full::new(body.clone())).ok()?;
        // The instance must see the target byte for byte, and only in origin form.
        let uri = message.uri();
        let is_intact = uri.path_and_query().is_some_and(|sent| sent.as_str() == target);
        (is_intact && uri.authority().is_none() && *method != "CONNECT").then_some(message)
    }
}

/// Adds the headers that `is_kept` accepts, except for those that `Connection` names.
fn push_headers(response: &mut Response, is_kept: impl Fn(&str) -> bool, headers: &HeaderMap) {
    let values = headers.get_all(header::CONNECTION).iter().filter_map(|it| it.to_str().ok());
    let named: Vec<_> = values.flat_map(|value| value.split(',')).map(str::trim).collect();
    let is_hop_by_hop = |name: &str| named.iter().any(|named| name.eq_ignore_ascii_case(named));
    let passing =
        headers.iter().filter(|(name, _)| is_kept(name.as_str()) && !is_hop_by_hop(name.as_str()));
    response.fields.extend(passing.map(|(name, value)| (name.to_string(), header_text(value))));
}

/// Decodes a header value as Latin-1, so that each character stands for one byte.
fn header_text(value: &HeaderValue) -> String {
    let text: String = value.as_bytes().iter().copied().map(char::from).collect();
    text.trim_matches([' ', '\t']).to_owned()
}

/// Adds a covered header, and joins the lines of a list. Headers that cannot be joined stay
/// separate, so the replica refuses those that may occur only once.
fn push_header(response: &mut Response, name: &str, headers: &HeaderMap) {
    let mut values = headers.get_all(name).iter().map(header_text);
    if matches!(name, "set-cookie" | "content-type" | "etag" | "location") {
        response.fields.extend(values.map(|value| (name.to_owned(), value)));
    } else if let Some(first) = values.next() {
        let joined = values.fold(first, |joined, value| joined + ", " + &value);
        response.fields.push((name.to_owned(), joined));
    }
}

fn is_json(content_type: &HeaderValue) -> bool {
    let Ok(value) = content_type.to_str() else { return false };
    let media = value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    media == "application/json" || media.ends_with("+json")
}

/// Without this, a file would get the default of all other responses, which nobody may keep.
fn let_browsers_keep(request: &Request, response: &mut Response) {
    let has = |name| response.field(name).is_some();
    let is_file = response.status == 304 || has("etag") || has("last-modified");
    if matches!(request.method.as_str(), "GET" | "HEAD") && is_file && !has("cache-control") {
        response.fields.push(("cache-control".to_owned(), CACHING_OF_FILES.to_owned()));
    }
}

#[cfg(test)]
mod tests;
