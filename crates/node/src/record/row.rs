//! Describes one entry of the log.

use super::{
    events::Events,
    masking::masked_query,
    signers::{Organisations, Signer},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{
    ChainRules, CommentKind, Entry, EntryKind, PolicyChain, RequestRules, passing::FIRST_ANSWER,
};
use quorate_replica::{
    answers::is_reserved, mail::Note, outbox::OutboxRequest, reads::is_start_probe, ticks::is_tick,
};
use quorate_store::versions::ProgramVersions;
use quorate_system::text::utc;
use quorate_types::{Exchange, Request, UnixMillis};
use serde_json::{Value, json};

/// The path below which the members' own requests lie.
pub(super) const OWN_PATHS: &str = "/.well-known/quorate/";

/// One entry, without its bodies.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Row {
    /// Its position in the log.
    pub index: u64,
    /// Its agreed time.
    pub time: UnixMillis,
    /// Who has signed its request, if the log proves that.
    pub signer: Option<Signer>,
    /// What it holds.
    pub kind: RowKind,
}

/// What an entry holds.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RowKind {
    /// A client's request.
    Request {
        /// Its method.
        method: String,
        /// Its path, with its query.
        target: String,
        /// The status of its response.
        status: u16,
        /// Whether that response is not simply the service's.
        mark: Option<Mark>,
    },
    /// What the members have done, in words.
    Event(String),
    /// What only keeps the cluster going, such as a tick.
    Routine(&'static str),
}

/// Where a response has come from, if not from executing its request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Mark {
    /// It repeats the response to an earlier attempt.
    Repeated,
    /// It is an error of the replicas.
    OfReplicas,
}

impl Mark {
    /// Returns it in words.
    #[must_use]
    pub fn words(self) -> &'static str {
        match self {
            Self::Repeated => "repeated answer",
            Self::OfReplicas => "error of the replicas",
        }
    }
}

/// Makes the rows of one log.
pub struct RowMaker<'a> {
    events: Events<'a>,
    /// `None` if the chain's entries do not bind their signers.
    organisations: Option<&'a Organisations>,
}

impl<'a> RowMaker<'a> {
    /// Unless it `reveals` them, the credentials in a query are masked.
    #[must_use]
    pub fn new(
        policies: &'a PolicyChain,
        organisations: &'a Organisations,
        versions: Option<&'a ProgramVersions>,
        reveals: bool,
    ) -> Self {
        let text = policies.first().text();
        let rules = ChainRules::of_policy(text).unwrap_or(ChainRules::NEWEST);
        let names_signers = RequestRules::of_policy(text) != RequestRules::None;
        let organisations = names_signers.then_some(organisations);
        Self { events: Events { policies, rules, versions, reveals }, organisations }
    }

    /// Whether this chain's entries prove who has signed a request.
    #[must_use]
    pub fn shows_signers(&self) -> bool {
        self.organisations.is_some()
    }

    /// Whether this chain logs the batches of sequencers.
    #[must_use]
    pub fn has_layer2(&self) -> bool {
        CommentKind::LAYER2.find(self.events.policies.first().text()).next().is_some()
    }

    pub(super) fn signer_of(&self, request: &Request) -> Option<Signer> {
        self.organisations?.signer_of(request)
    }

    /// Returns an entry's row.
    #[must_use]
    pub fn row(&self, entry: &Entry, exchange: Option<&Exchange>) -> Row {
        let is_clients = exchange.is_some_and(|it| !it.request.path.starts_with(OWN_PATHS));
        let event = if is_clients { None } else { self.events.describe(entry, exchange) };
        let kind = match (event, exchange) {
            (Some(words), _) => RowKind::Event(words),
            (None, Some(exchange)) => routine(&exchange.request)
                .map_or_else(|| self.of_client(exchange), RowKind::Routine),
            (None, None) if matches!(entry.kind, EntryKind::Exchange(_)) => {
                RowKind::Routine("a request that is no longer here")
            }
            (None, None) => RowKind::Routine("a slot without a request"),
        };
        let signer = exchange.and_then(|exchange| self.signer_of(&exchange.request));
        Row { index: entry.index.0, time: entry.time, signer, kind }
    }

    fn of_client(&self, Exchange { request, response }: &Exchange) -> RowKind {
        let query = match &*request.query {
            "?" => String::new(),
            query if self.events.reveals => query.to_owned(),
            query => masked_query(query),
        };
        let mark = match response.field(FIRST_ANSWER) {
            Some(_entry) => Some(Mark::Repeated),
            None => is_reserved(request, response).then_some(Mark::OfReplicas),
        };
        let target = format!("{}{query}", request.path);
        RowKind::Request { method: request.method.clone(), target, status: response.status, mark }
    }
}

/// A request of another form is listed, whatever its path, so that none can hide.
fn routine(request: &Request) -> Option<&'static str> {
    match request {
        _ if !request.path.starts_with(OWN_PATHS) => None,
        _ if is_tick(request) => Some("a tick for the program's timers"),
        _ if is_start_probe(request) => Some("a probe of the service"),
        _ if Note::is_in(request) => Some("a member's note on mail"),
        _ => matches!(OutboxRequest::parse(request)?, OutboxRequest::Poll(None))
            .then_some("a poll of the outbox"),
    }
}

fn message_json(fields: &[(String, String)], body: &[u8]) -> Value {
    match str::from_utf8(body) {
        Ok(text) => json!({ "fields": fields, "text": text }),
        Err(_binary) => json!({ "fields": fields, "base64": STANDARD.encode(body) }),
    }
}

impl Row {
    /// Returns it as JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        let mut json =
            json!({ "index": self.index, "time": utc(self.time), "signer": self.signer });
        match &self.kind {
            RowKind::Request { method, target, status, mark } => {
                json["method"] = method.as_str().into();
                json["path"] = target.as_str().into();
                json["status"] = (*status).into();
                json["mark"] = mark.map(Mark::words).into();
            }
            RowKind::Event(words) => json["event"] = words.as_str().into(),
            RowKind::Routine(words) => json["routine"] = (*words).into(),
        }
        json
    }

    /// Returns it as JSON, with the headers and the bodies of its exchange.
    #[must_use]
    pub fn json_with(&self, exchange: Option<&Exchange>) -> Value {
        let mut json = self.json();
        if let Some(Exchange { request, response }) = exchange {
            json["request"] = message_json(&request.fields, &request.body);
            json["response"] = message_json(&response.fields, &response.body);
        }
        json
    }
}
