//! The three requests to a service's outbox, and their canonical form.

use quorate_proof::{
    call::{CallName, DestinationUrl, OUTBOX_PATH},
    path::{is_ambiguous, possible_segments},
};
use quorate_types::{
    Request, Salt,
    bug::{Bug, seeded},
};
use serde::{Deserialize, Serialize};

/// Who vouches for a result.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Vouched {
    /// One replica.
    Single,
    /// f + 1 replicas got equal responses.
    Confirmed,
    /// f + 1 replicas verified the receiver's proof of equal responses.
    Proven,
    /// A quorum got responses, but no f + 1 are equal.
    Mixed,
}

/// The response that one replica got to a call.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CallObservation {
    /// The replica's id.
    pub replica: u16,
    /// The response's status.
    pub status: u16,
    /// Its body, unless that is too long or not UTF-8.
    pub body: Option<String>,
    /// The signature of the replica's cosigner key, in base64.
    pub signature: String,
}

impl CallObservation {
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        self.status == other.status && self.body == other.body
    }
}

/// The body of a result.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CallResult {
    /// What follows from the responses.
    pub vouched: Vouched,
    /// The observations, in the order of their replicas.
    pub responses: Vec<CallObservation>,
}

/// The body of a poll that passes an observation on to the other replicas.
#[derive(Deserialize, Serialize)]
struct Observed {
    destination: String,
    id: String,
    response: CallObservation,
}

/// A request of a replica to the service's outbox.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum OutboxRequest {
    /// Runs due jobs, and lists calls. It may carry an observation, which the service ignores.
    Poll(Option<(CallName, CallObservation)>),
    /// Reads a call, to send it to this URL.
    Fetch(CallName, DestinationUrl),
    /// Settles a call.
    Result(CallName, CallResult),
}

impl OutboxRequest {
    /// Reads a request that has exactly the form of [`Self::into_request`]. The service may parse
    /// any other form differently. Signatures and destinations are not checked.
    #[must_use]
    pub fn parse(request: &Request) -> Option<Self> {
        let name = || CallName::of_path(&request.path);
        let parsed = match &*request.method {
            _ if !request.path.starts_with(OUTBOX_PATH) => return None,
            "GET" => Self::Fetch(name()?, request.query.strip_prefix("?to=")?.parse().ok()?),
            "PUT" => Self::Result(name()?, serde_json::from_slice(&request.body).ok()?),
            _ if request.body == "{}" => Self::Poll(None),
            _ => {
                let Observed { destination, id, response } =
                    serde_json::from_slice(&request.body).ok()?;
                Self::Poll(Some((CallName::new(&destination, &id)?, response)))
            }
        };
        (parsed.clone().into_request(request.salt) == *request).then_some(parsed)
    }

    /// Builds the request. It has no `Idempotency-Key`, because a client could use that first.
    #[must_use]
    pub fn into_request(self, salt: Salt) -> Request {
        let (method, path, query) = match &self {
            Self::Poll(_) => ("POST", OUTBOX_PATH.to_owned(), "?".to_owned()),
            Self::Fetch(name, to) => ("GET", name.path(), to.fetch_query()),
            Self::Result(name, _) => ("PUT", name.path(), "?".to_owned()),
        };
        let body = match self {
            Self::Fetch(..) => None,
            Self::Poll(None) => Some("{}".into()),
            Self::Poll(Some((name, response))) => {
                let destination = name.destination().to_owned();
                let id = name.id().to_owned();
                serde_json::to_vec(&Observed { destination, id, response }).ok()
            }
            Self::Result(_, result) => serde_json::to_vec(&result).ok(),
        };
        let json = |_| ("content-type".to_owned(), "application/json".to_owned());
        Request {
            method: method.to_owned(),
            path,
            query,
            fields: body.iter().map(json).collect(),
            body: body.unwrap_or_default().into(),
            salt,
            signature: None,
        }
    }
}

/// Whether any server could route this path to the outbox. Frameworks also accept a route after
/// `/index.php` or a language, and before `.json`.
#[must_use]
pub fn is_outbox_path(path: &str) -> bool {
    if seeded(Bug::OutboxGuardIsExact) {
        return path.starts_with(OUTBOX_PATH);
    }
    // Every request passes here, and splitting a path allocates.
    let has_word = path.as_bytes().windows(6).any(|it| it.eq_ignore_ascii_case(b"outbox"));
    if !has_word && !path.contains('%') {
        return false;
    }
    let segments = possible_segments(path);
    let is_outbox = |segment: &String| segment.split('.').next() == Some("outbox");
    segments.windows(3).any(|it| it[..2] == [".well-known", "quorate"] && is_outbox(&it[2]))
        || segments.iter().any(is_outbox) && is_ambiguous(path)
}
