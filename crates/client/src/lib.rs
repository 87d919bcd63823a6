//! A client that sends requests to replicas, retries them, and verifies the proof of each response.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_client::{Call, Client, Options, Url, read_policy};
//!
//! let url = Url::parse("http://127.0.0.1:7400/kv/greeting")?;
//! let policy = read_policy("policy.txt".as_ref())?;
//! let client = Client::new(policy.into(), vec![url.endpoint], Options::default());
//! let answer = client.send(Call::get(url.path, url.query)).await?;
//! println!("{} replicas agree on status {}", answer.verdict.signers, answer.response.status);
//! # Ok(()) }
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`url`] | gateway addresses, and URLs whose path and query stay unchanged |
//! | [`client`] | sending, retrying with one idempotency key, signing, fetching linked proofs |
//! | [`answer`] | the results: [`Answer`], [`Refused`], [`NotVerified`] |
//! | [`receipt`] | the results on a chain with layer 2, where [`Assurance`] tells a promise from a proof |
//! | [`transport`] | plain HTTP, without retries or verification |
//! | `budget`, `signatures` | limiting the memory for responses; remembering valid signatures |
//! | `decoding` | undoing a gateway's compression |
//! | `restarts` | waiting while the service's program restarts |
//! | [`mod@line`], [`tls`] | connections, and trusted certificate authorities |
//! | `certificate` | descriptions of TLS certificate errors |
//! | [`key`] | idempotency keys and signing keys |
//! | [`trust`] | finding the policy to trust |
//! | [`pins`] | stored policies that were trusted earlier |

pub mod answer;
mod budget;
mod certificate;
pub mod client;
mod decoding;
pub mod key;
pub mod line;
pub mod pins;
pub mod receipt;
mod restarts;
mod signatures;
pub mod tls;
pub mod transport;
pub mod trust;
pub mod url;

pub use answer::{Answer, FRONT_END, NotVerified, Reason, Refused, SendError, Unsendable};
pub use client::{
    Call, Client, Options, ProvenRead, ReadAnswer, Unanswered, plain, plain_with,
    with_other_key_form,
};
pub use key::{RequestSigner, idempotency_key, quoted_key};
pub use line::{Stream, connect};
pub use pins::{HeldPin, PinError, Pins, read_chain, read_policy};
pub use quorate_proof::Tolerance;
pub use receipt::{Assurance, LayeredAnswer, LayeredError, RejectedReceipt, Rejection};
pub use tls::Authorities;
pub use transport::TransportError;
pub use trust::{Ground, TrustError, Trusted, served_policy, trusted_policy};
pub use url::{Endpoint, Url, UrlError};
