//! `quorate policy for-gateway`: prints a policy that names only one gateway's log key.
//!
//! Each gateway signs heads with its own log key, and C2SP accepts a signature by any key of the
//! policy. Some tools require a signature by every one, so they refuse the full policy.

use crate::{
    Console, Exit, Failure,
    arguments::parse_url,
    files,
    runtime::block_on,
    trust::{PolicyArgument, transport_hint},
};
use quorate_client::{Call, Endpoint, plain_with};
use quorate_proof::{Checkpoint, Policy, Strict, VerifierKey, verify_checkpoint};
use std::time::Duration;

const HEAD_PATH: &str = "/.well-known/quorate/log/checkpoint";
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate policy for-gateway --policy policy.txt https://a.example:7400 > a.policy")]
pub(crate) struct ForGateway {
    #[command(flatten)]
    policy: PolicyArgument,
    /// The gateway's URL
    url: String,
}

impl ForGateway {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let endpoint = parse_url(&self.url)?.endpoint;
        files::check_is_url(&self.url)?;
        let trusted = self.policy.find(&endpoint)?;
        let checkpoint = block_on(self.fetch_head(&endpoint))??;
        let policy = trusted.policy.for_origin(&checkpoint.origin).unwrap_or(&trusted.policy);
        verify_checkpoint(policy, &Strict, &checkpoint).map_err(|error| {
            Failure::not_verified(error.code(), format!("the head of {endpoint}: {error}"))
        })?;
        let text = without_other_logs(policy, &checkpoint);
        console.result(&serde_json::json!({ "text": text }), &text);
        Ok(Exit::Done)
    }

    async fn fetch_head(&self, endpoint: &Endpoint) -> Result<Checkpoint, Failure> {
        let call = Call::get(HEAD_PATH, "?");
        let page = plain_with(&self.policy.authorities(), endpoint, call, TIMEOUT).await;
        let page = page.map_err(|error| {
            Failure::failed(error.code(), format!("{endpoint}: {error}"))
                .hint(transport_hint(&error))
        })?;
        if page.status != 200 {
            let message = format!("{endpoint} serves no log head: status {}", page.status);
            return Err(Failure::failed("head-unserved", message)
                .hint("name a replica's gateway; a new chain has a head after its first request"));
        }
        Checkpoint::parse(&String::from_utf8_lossy(&page.body))
            .map_err(|error| Failure::not_verified(error.code(), format!("{endpoint}: {error}")))
    }
}

/// Returns the policy's text, without the `log` lines of keys that did not sign the head.
fn without_other_logs(policy: &Policy, checkpoint: &Checkpoint) -> String {
    let has_signed = |key: &VerifierKey| checkpoint.signatures.iter().any(|line| line.is_by(key));
    // The policy lists its log keys in the order of their lines.
    let mut logs = policy.logs().iter();
    let is_kept = |line: &&str| {
        line.split_ascii_whitespace().next() != Some("log") || logs.next().is_some_and(has_signed)
    };
    policy.text().lines().filter(is_kept).collect::<Vec<_>>().join("\n")
}
