//! Serves HTTP requests, and responds with proofs.
//!
//! A [`Gateway`] accepts requests over HTTP/1.1 and HTTP/2, submits them to its [`Backend`], and
//! sends the certified responses with their proofs. It makes no decisions for the service. When it
//! refuses a request, it sends a problem document with a code and `"proven": false`. The modules,
//! in the order in which a request passes them:
//!
//! | module | purpose |
//! |---|---|
//! | [`config`], [`limits`] | the gateway's names, and every limit with its default |
//! | `server`, `connection` | accept connections; serve one connection |
//! | [`tls`] | loads and reloads the operator's certificate |
//! | `guard`, `framing` | enforce strict HTTP/1 framing and the timeouts |
//! | `quota` | limits the connections, requests and bytes in progress |
//! | `occupancy` | shares the connections of a full listener among addresses |
//! | `frontend` | checks a request's head, reads its body, and sends refusals |
//! | `listener` | passes each request to one of the next three handlers |
//! | [`gateway`] | gets the response from a replica |
//! | `deadline` | limits the wait for that response |
//! | [`relay`] | gets the response from other gateways, for `quorate proxy` |
//! | `proxy_url` | translates between a relay's URL and the service's |
//! | `sign_on` | takes a person's name from a sign-on proxy, and drops its other headers |
//! | `socket` | accepts connections on a port or on a Unix socket |
//! | [`sequenced`] | gets the response from a sequencer of layer 2 |
//! | `internal_paths` | recognises the service's paths that clients must not reach |
//! | `coding` | decompresses request bodies |
//! | `admission` | turns an HTTP request into the request that replicas order |
//! | `integrity` | finds and checks the request's digest and signature |
//! | [`backend`] | the interface to the replica |
//! | `response` | builds the HTTP response for a certified response or a refusal |
//! | `browser` | recognises browsers, and shows them a refusal as a page |
//! | `compression` | compresses responses |
//! | `date` | formats the `Date` header |
//! | `cost` | exposes `response` to a benchmark |
//! | `well_known` | parses the paths under `/.well-known/quorate/` |
//! | [`codes`] | the error codes, with their explanations |
//! | [`counters`] | the counters behind the metrics |
//! | [`operations`] | the operations listener |
//! | `proof_page` | the web page that verifies one exchange by itself |
//! | `ui` | the web page of the operations listener |

mod admission;
pub mod backend;
mod browser;
pub mod codes;
mod coding;
mod compression;
pub mod config;
mod connection;
mod cors;
#[doc(hidden)]
pub mod cost;
pub mod counters;
mod date;
mod deadline;
mod framing;
mod frontend;
pub mod gateway;
mod guard;
mod integrity;
mod internal_paths;
pub mod limits;
mod listener;
mod occupancy;
pub mod operations;
mod proof_page;
pub mod proposals;
mod proxy_url;
mod quota;
pub mod relay;
mod response;
pub mod sequenced;
mod server;
mod sign_on;
mod socket;
pub mod status;
pub mod tls;
mod ui;
mod waits;
mod well_known;

pub use admission::CLIENT_HOST;
pub use backend::{
    Backend, CommandRun, NewAcceptance, NewVersion, RecordedAcceptance, Rehearsal, RemovedFiles,
    Resource, ResourceBody, StagedVersion, TimedResponse, Timing, UnusedStart, withheld_refusal,
};
pub use browser::{NOT_TAKEN, is_browser_request};
pub use codes::{Code, explain};
pub use coding::decompress;
pub use config::{ConfigError, GatewayConfig};
pub use counters::Counters;
pub use deadline::wait_for_response;
pub use gateway::Gateway;
pub use internal_paths::{is_internal_path, may_reach_internal_path};
pub use limits::Limits;
pub use listener::Listener;
pub use operations::{
    Fault, LogPage, LogQuery, OperationsBackend, SequencerOperations, serve_operations,
    serve_sequencer_operations,
};
pub use proof_page::proof_page;
pub use relay::{Relay, Relayed, Upstream};
pub use sequenced::{Sequencer, SequencerGateway, SequencerPage, SequencerResponse};
pub use sign_on::SignOn;
pub use socket::Socket;
pub use status::{
    AcceptedVersion, Activity, AnswerStatus, Audience, CheckpointVotes, DeploymentStatus,
    DestinationStatus, DifferenceStatus, DivergentReplica, GroupGateways, HIDDEN_VARIABLES,
    InstanceStatus, LaneSummary, LastHead, LastReport, Layer2Status, LogStatus, MailStatus,
    OutboxStatus, PeerStatus, Problem, ProgramRules, ProgramWarning, RunningRehearsal, SandboxGap,
    SandboxStatus, SequencerDifference, SequencerInstance, SequencerReport, SequencerStatus,
    SiteStatus, Status, hide_variables,
};
pub use tls::{Tls, TlsError, TlsFiles};
pub use well_known::PUBLIC_URLS;
