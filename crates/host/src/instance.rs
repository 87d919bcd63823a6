//! This replica's instance of the service, spoken to in HTTP/1.1.
//!
//! One call at a time, each within its time, none of them twice: a request that the instance may
//! have read is never sent again, since it may have been executed. A connection is used again while
//! it is fresh; one that the instance closed meanwhile is replaced as long as nothing was written
//! to it.
//!
//! The instance sees the covered parts of the request and what all replicas agreed on about it. Of
//! its answer only the covered parts are kept. What no proof can cover is still an answer: the
//! replica says so in its place, the same at all replicas, and the instances stay in step.

use super::{
    coding::Coding,
    connection::Connection,
    exchange::{Answered, Exchange, Reading, Unfinished},
    git, json,
    listener::listeners,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header, response::Parts};
use http_body_util::Full;
use quorate_client::Endpoint;
use quorate_gateway::leads_to;
use quorate_proof::{ChainRules, Coverage, PublicUrl, passing, public_url::FORWARDED};
use quorate_types::{Call, Request, Response};
use std::time::Duration;
use thiserror::Error;
use tokio::time::Instant;

/// A status that no exchange holds, so that the replica puts its own word in the answer's place.
const UNCOVERABLE: u16 = 0;

/// How much longer than the first time a request may take that is executed again.
pub(super) const REPEATED_TIMEOUTS: u32 = 10;

/// How an instance is called. But for the time, equal at all replicas.
#[derive(Clone, Debug)]
pub struct Rules {
    /// NAME, which the instance sees as its host unless a client used another public URL.
    pub authority: String,
    /// The URLs under which clients reach the service, the usual one first. Where there are none,
    /// what the order says is believed.
    pub public_urls: Vec<PublicUrl>,
    /// The rules of the chain, which decide what passes.
    pub chain: ChainRules,
    /// The service's own extra fields.
    pub coverage: Coverage,
    /// Fields that are dropped all the same, in lower case.
    pub volatile: Vec<String>,
    /// Whether JSON contents are put into one spelling.
    pub canonical_json: bool,
    /// The longest content of an answer, in bytes.
    pub body_max: usize,
    /// How long one call may take.
    pub call_timeout: Duration,
    /// Paths of the instance that are the replica's own, and no client's.
    pub own_paths: Vec<String>,
}

impl Rules {
    /// The URL that the client used, by what the order says; the usual one where that is none of
    /// the service's. By the first rules instances are told nothing but NAME.
    fn used_url(&self, request: &Request) -> Option<PublicUrl> {
        if self.chain == ChainRules::V1 {
            return None;
        }
        let used = request.field(FORWARDED).and_then(PublicUrl::of_forwarded);
        let known = |url: &PublicUrl| self.public_urls.is_empty() || self.public_urls.contains(url);
        let usual = || self.public_urls.first().cloned();
        used.filter(known).or_else(usual).or_else(|| PublicUrl::new(false, &self.authority))
    }
}

/// Why an instance gave no answer.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum NoAnswer {
    /// No connection: nothing was sent.
    #[error("the instance cannot be reached: {0}")]
    Unreachable(String),
    /// The answer was not whole in time.
    #[error("the instance gave no answer within {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// The connection ended before the answer did.
    #[error("the instance broke the connection off: {0}")]
    Broken(String),
    /// What came is not HTTP.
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

    /// Whether the instance may have seen the request.
    pub(crate) fn may_have_arrived(&self) -> bool {
        !matches!(self, Self::Unreachable(_))
    }
}

impl From<hyper::Error> for NoAnswer {
    fn from(error: hyper::Error) -> Self {
        let reason = super::connection::deepest(&error);
        if error.is_parse() { Self::Garbage(reason) } else { Self::Broken(reason) }
    }
}

/// See the module.
#[derive(Debug)]
pub struct ServiceInstance {
    at: Endpoint,
    rules: Rules,
    /// A content of one byte too many, which stands for every content that is too long.
    too_long: Bytes,
    line: Option<Connection>,
    unfinished: Unfinished,
}

impl ServiceInstance {
    /// An instance to which nothing was said yet.
    #[must_use]
    pub fn new(at: Endpoint, rules: Rules) -> Self {
        let too_long = vec![0; rules.body_max.saturating_add(1)].into();
        Self { at, rules, too_long, line: None, unfinished: Unfinished::default() }
    }

    /// Has the instance execute one request.
    ///
    /// # Errors
    /// [`NoAnswer`]: what the instance holds may be unknown then.
    pub async fn call(&mut self, call: &Call) -> Result<Response, NoAnswer> {
        self.call_within(call, self.rules.call_timeout).await
    }

    /// Has the instance execute a request that instances answered before. Nobody waits for it, and
    /// all instances of a machine may do so at the same time: it has longer.
    pub(super) async fn repeat(&mut self, call: &Call) -> Result<Response, NoAnswer> {
        self.call_within(call, self.rules.call_timeout.saturating_mul(REPEATED_TIMEOUTS)).await
    }

    /// Has the instance execute a request of layer 2, within so many times its usual time.
    pub(super) async fn call_for_layer2(
        &mut self,
        call: &Call,
        timeouts: u32,
    ) -> Result<Response, NoAnswer> {
        let answer =
            self.call_within(call, self.rules.call_timeout.saturating_mul(timeouts)).await?;
        let fits = answer.body.len() <= self.rules.body_max;
        Ok(if fits { answer } else { Response::new(UNCOVERABLE) })
    }

    async fn call_within(&mut self, call: &Call, within: Duration) -> Result<Response, NoAnswer> {
        if leads_to(&self.rules.own_paths, &call.request.path) {
            let detail = "the path is the replica's own way to its instance of the service";
            return Ok(Response::problem(403, "copy-own-path", detail));
        }
        let Some(message) = self.message(call) else {
            let detail = "the request cannot be written in HTTP/1.1 to the service's copies";
            return Ok(Response::problem(400, "copy-request-unwritable", detail));
        };
        let only_reads = matches!(*message.method(), Method::GET | Method::HEAD);
        let is_head = message.method() == Method::HEAD;
        // A line that is not put back is closed, also when the time is over.
        let line = self.line.take();
        let deadline = Instant::now() + within;
        let line =
            Connection::fresh(line, &self.at, deadline).await.map_err(NoAnswer::Unreachable)?;
        let wants = match self.rules.chain {
            ChainRules::V1 => |head: &Parts| coding_of(head, ChainRules::V1).is_some(),
            ChainRules::V2 => |head: &Parts| coding_of(head, ChainRules::V2).is_some(),
        };
        let reading = Reading { wants, bytes_max: self.rules.body_max };
        let mut exchange = Exchange::start(line, self.at.clone(), message, reading, deadline);
        let answered = self.unfinished.wait(&mut exchange, within).await;
        if only_reads && matches!(answered, Err(NoAnswer::TimedOut(_))) {
            self.unfinished.let_finish(exchange);
        }
        let Answered { mut head, content, line } = answered?;
        let Some(coding) = coding_of(&head, self.rules.chain) else {
            return Ok(Response::new(UNCOVERABLE));
        };
        self.line = line;
        if coding != Coding::Plain {
            // It is the length of what is not passed on.
            head.headers.remove(header::CONTENT_LENGTH);
        }
        let has_content = !is_head && !matches!(head.status.as_u16(), 204 | 304);
        let content = match content {
            Some(content) if has_content => coding.unpack(content, self.rules.body_max),
            content => Ok(content.map(|_| Bytes::new())),
        };
        Ok(match content {
            Ok(Some(content)) => {
                let content = self.in_one_form(&call.request, &head, content);
                self.answer(&head, content)
            }
            Ok(None) => self.answer(&head, self.too_long.clone()),
            Err(_) => Response::new(UNCOVERABLE),
        })
    }

    /// Whether the instance gives no sign of life any more.
    pub(super) fn is_stuck(&self) -> bool {
        self.unfinished.is_stuck()
    }

    /// A content that is too long, for the replica to refuse.
    pub(crate) fn too_long(&self) -> Bytes {
        self.too_long.clone()
    }

    /// The sockets that listen where the next call would have to connect anew; `None` where it
    /// would not, or where none can be seen.
    pub(super) fn listeners(&self) -> Option<Vec<u64>> {
        let is_connected = self.line.as_ref().is_some_and(Connection::is_fresh);
        if is_connected { None } else { listeners(&self.at) }
    }

    /// The instance listens elsewhere from now on.
    pub(super) fn move_to(&mut self, at: Endpoint) {
        self.hang_up();
        self.at = at;
    }

    /// Closes the connection.
    pub(crate) fn hang_up(&mut self) {
        self.line = None;
        self.unfinished.forget();
    }

    /// What says the same in many ways, by chance or by the clock.
    fn in_one_form(&self, request: &Request, head: &Parts, content: Bytes) -> Bytes {
        let content_type = head.headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok());
        let is_packed = self.rules.chain >= ChainRules::V2
            && content_type.is_some_and(|it| git::is_packed(request, it));
        let repacked = if is_packed { git::repacked(&content) } else { None };
        repacked.unwrap_or(content)
    }

    /// The covered parts of an answer.
    fn answer(&self, head: &Parts, body: Bytes) -> Response {
        let mut answer = Response { status: head.status.as_u16(), fields: Vec::new(), body };
        let is_json = head.headers.get(header::CONTENT_TYPE).is_some_and(is_json);
        let respelled = self.rules.canonical_json && is_json;
        let kept = |name: &str| {
            let dropped = self.rules.volatile.iter().any(|volatile| volatile == name);
            // A GET's content has another length once it is spelled anew.
            !dropped && name != "quorate-covers" && !(respelled && name == "content-length")
        };
        match self.rules.chain {
            ChainRules::V1 => {
                let names = self.rules.coverage.response_fields().filter(|name| kept(name));
                names.for_each(|name| push_field(&mut answer, name, &head.headers));
            }
            ChainRules::V2 => {
                let configured = &self.rules.coverage;
                // An answer to `HEAD` tells the length of what a `GET` would get.
                let is_empty = answer.body.is_empty();
                let passes = |name: &str| {
                    configured.response_fields().any(|own| own == name)
                        || passing::response_field_passes(name)
                        || is_empty && name == "content-length"
                };
                push_fields(&mut answer, |name| kept(name) && passes(name), &head.headers);
            }
        }
        if respelled && let Some(canonical) = json::canonical(&answer.body) {
            answer.body = canonical;
        }
        answer
    }

    /// The request as the instance sees it; `None` for one that HTTP/1.1 cannot carry.
    fn message(&self, call: &Call) -> Option<http::Request<Full<Bytes>>> {
        let Request { method, path, query, fields, body, .. } = &*call.request;
        let target = if query == "?" { path.clone() } else { format!("{path}{query}") };
        let url = self.rules.used_url(&call.request);
        let host = url.as_ref().map_or(&self.rules.authority, |url| &url.authority);
        let mut builder = http::Request::builder()
            .method(method.as_str())
            .uri(target.as_str())
            .header(header::HOST, host.as_str())
            .header(header::ACCEPT_ENCODING, "identity")
            .header("quorate-index", call.index.0)
            .header("quorate-time", call.time.0)
            .header("quorate-seed", call.seed.to_string());
        if let Some(url) = &url {
            builder = builder
                .header(header::FORWARDED, url.forwarded())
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
        // The instance must see the target byte for byte, in origin form and no other.
        let kept = message.uri().path_and_query().is_some_and(|kept| kept.as_str() == target);
        (kept && message.uri().authority().is_none() && *method != "CONNECT").then_some(message)
    }
}

/// Adds the fields that are kept, but for those that `Connection` names.
fn push_fields(answer: &mut Response, kept: impl Fn(&str) -> bool, headers: &HeaderMap) {
    let values = headers.get_all(header::CONNECTION).iter().filter_map(|it| it.to_str().ok());
    let named: Vec<_> = values.flat_map(|value| value.split(',')).map(str::trim).collect();
    let ends = |name: &str| named.iter().any(|named| name.eq_ignore_ascii_case(named));
    let passing = headers.iter().filter(|(name, _)| kept(name.as_str()) && !ends(name.as_str()));
    answer.fields.extend(passing.map(|(name, value)| (name.as_str().to_owned(), text(value))));
}

/// A value's bytes outside ASCII as the characters of the same number: no exchange covers either.
fn text(value: &HeaderValue) -> String {
    let text: String = value.as_bytes().iter().copied().map(char::from).collect();
    text.trim_matches([' ', '\t']).to_owned()
}

/// Adds a covered field. Lists that stand in several lines become one; what may stand only once is
/// left as it is, for the replica to refuse.
fn push_field(answer: &mut Response, name: &str, headers: &HeaderMap) {
    let mut values = headers.get_all(name).iter().map(text);
    if matches!(name, "set-cookie" | "content-type" | "etag" | "location") {
        answer.fields.extend(values.map(|value| (name.to_owned(), value)));
    } else if let Some(first) = values.next() {
        let joined = values.fold(first, |joined, value| joined + ", " + &value);
        answer.fields.push((name.to_owned(), joined));
    }
}

/// How an answer's content is packed; `None` where it has none that can be covered.
fn coding_of(head: &Parts, chain: ChainRules) -> Option<Coding> {
    let is_http = head.status != StatusCode::SWITCHING_PROTOCOLS;
    is_http.then(|| Coding::of(&head.headers, chain)).flatten()
}

fn is_json(content_type: &HeaderValue) -> bool {
    let Ok(value) = content_type.to_str() else { return false };
    let media = value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    media == "application/json" || media.ends_with("+json")
}

#[cfg(test)]
mod tests;
