//! HTTP in, proof-carrying HTTP out.
//!
//! A [`Gateway`] takes requests over HTTP/1.1 and HTTP/2, has them ordered by the replica behind
//! its [`Backend`], and writes the certified answers down with their proofs. It decides nothing:
//! what it answers by itself is a refusal, a problem document with a code and `"proven": false`.
//! Files in the order of a request's way:
//!
//! | file | holds |
//! |---|---|
//! | [`config`], [`limits`] | whom the gateway serves, and every bound with its default |
//! | `server`, `connection` | the listener's loop; one connection's |
//! | [`tls`] | the operator's certificate, renewed while the gateway runs |
//! | `guard`, `framing` | what the bytes of HTTP/1 must be, and by when |
//! | `quota` | how much may be in progress |
//! | `reception` | from a request's head to the whole request, and refusals |
//! | `listener` | serves clients, and passes each request to one of the next three handlers |
//! | [`gateway`] | from a request to its answer |
//! | [`relay`] | the same, where other gateways answer: what `quorate proxy` stands on |
//! | `proxy_url` | a relay's URL in place of the service's, and the reverse |
//! | [`sequenced`] | the same, where a sequencer answers before the replicas do |
//! | `internal_paths` | paths of a service that no client reaches |
//! | `coding` | content that came compressed |
//! | `admission` | from an HTTP request to the request that is ordered |
//! | `integrity` | the request's digest and signature, among those of others |
//! | [`backend`] | what the gateway asks of the replica |
//! | `answer` | from a certified answer, or a refusal, to HTTP |
//! | `date` | the `Date` of every answer |
//! | `cost` | the same for those who measure it |
//! | `well_known` | the pages under `/.well-known/quorate/` |
//! | [`codes`] | every code of a refusal, explained |
//! | [`counters`] | what is counted for the metrics |
//! | [`operations`] | the operations listener |
//! | `ui` | its page for people |

mod admission;
pub mod backend;
pub mod codes;
mod coding;
pub mod config;
mod connection;
#[doc(hidden)]
pub mod cost;
pub mod counters;
mod date;
mod framing;
mod frontend;
pub mod gateway;
mod guard;
mod integrity;
mod internal_paths;
pub mod limits;
mod listener;
pub mod operations;
mod proxy_url;
mod quota;
pub mod relay;
mod response;
pub mod sequenced;
mod server;
pub mod tls;
mod ui;
mod well_known;

pub use backend::{
    AcceptedVersion, AnswerStatus, Backend, DeploymentStatus, DifferenceStatus, Divergent, Fetch,
    Fetched, InstanceStatus, Lane, LastHead, Layer2Status, LogStatus, NewAcceptance, NewVersion,
    Peer, RecordedAcceptance, SandboxGap, SandboxStatus, SequencerStatus, Status, Submitted,
    TakenVersion, Timing,
};
pub use codes::{Code, explain};
pub use coding::unpack;
pub use config::{ConfigError, GatewayConfig};
pub use counters::Counters;
pub use gateway::Gateway;
pub use internal_paths::leads_to;
pub use limits::Limits;
pub use listener::Listener;
pub use operations::{Fault, OperationsBackend, serve_operations};
pub use relay::{Relay, Upstream};
pub use sequenced::{Promised, Sequenced, Sequencer, SequencerPage};
pub use tls::{Tls, TlsError, TlsFiles};
pub use well_known::PUBLIC_URLS;
