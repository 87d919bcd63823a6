//! `quorate curl` on a chain with sequencers, whose responses carry a soft or a final receipt.

use super::Curl;
use crate::{Console, Exit, Failure, verdict::AnyReport};
use quorate_client::{
    Call, Client, Endpoint, Ground, SendError, Trusted, Url, plain_with, with_other_key_form,
};
use quorate_proof::{ReceivedResponse, SentRequest};
use std::time::{Duration, Instant};

/// The timeout of one attempt at one endpoint.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(25);

/// The pause between two rounds of attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The kind of receipt that the client waits for.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, clap::ValueEnum)]
pub(crate) enum Wait {
    /// The sequencer's signed promise, which arrives at once
    #[default]
    Soft,
    /// The quorum's proof, which arrives later
    Final,
}

/// A response from a sequencer.
struct SequencerResponse<'a> {
    endpoint: &'a Endpoint,
    response: ReceivedResponse,
    elapsed: Duration,
}

impl Curl {
    /// Sends the request to the endpoints, and prints the first response from a sequencer.
    ///
    /// Returns `Ok(Err(request))` if there is none, for example because the endpoints are gateways
    /// of replicas or refused it. The caller then sends the request through the normal client.
    pub(super) async fn ask_sequencers(
        &self,
        url: &Url,
        trusted: &Trusted,
        client: &Client,
        call: Call,
        endpoints: &[Endpoint],
        console: &Console,
    ) -> Result<Result<Exit, SentRequest>, Failure> {
        let sent = client.prepare(call).map_err(SendError::from);
        let sent = sent.map_err(|error| Failure::failed(error.code().to_owned(), error))?;
        let deadline = Instant::now() + self.deadline(sent.body.len());
        let authorities = self.policy.authorities();
        while Instant::now() < deadline {
            let mut should_retry = false;
            for endpoint in endpoints {
                let timeout =
                    deadline.saturating_duration_since(Instant::now()).min(ATTEMPT_TIMEOUT);
                let start = Instant::now();
                let attempt = plain_with(&authorities, endpoint, to_call(&sent), timeout);
                let Ok(response) = attempt.await else {
                    should_retry |= endpoints.len() > 1;
                    continue;
                };
                let (elapsed, is_ordered) =
                    (start.elapsed(), has_header(&response, "quorate-index"));
                if has_header(&response, "quorate-soft") {
                    let received = SequencerResponse { endpoint, response, elapsed };
                    return self.show_response(url, trusted, &sent, received, console).map(Ok);
                }
                if response.status == 502 && !is_ordered {
                    let failure = crate::http::unexpected(endpoint, &response);
                    // A retry would only make the sequencer's instance fail again.
                    if failure.code.starts_with("copies-") {
                        return Err(failure);
                    }
                }
                should_retry |= matches!(response.status, 503 | 504) && !is_ordered;
            }
            if !should_retry {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(Err(sent))
    }

    fn show_response(
        &self,
        url: &Url,
        trusted: &Trusted,
        sent: &SentRequest,
        received: SequencerResponse<'_>,
        console: &Console,
    ) -> Result<Exit, Failure> {
        let SequencerResponse { endpoint, response, elapsed } = received;
        let first_use = trusted.ground == Ground::FirstUse;
        let verify = |sent: &SentRequest| {
            AnyReport::verify_receipt(&trusted.policy, sent, &response, first_use)
        };
        // A retry gets the original response, which covers the key in the form of the first
        // attempt.
        let first = verify(sent).err().and_then(|_| with_other_key_form(sent));
        let first = first.filter(|first| verify(first).is_ok());
        let sent = first.as_ref().unwrap_or(sent);
        self.save(sent, &response, endpoint)?;
        let hint = "the response is not shown, because it has no valid receipt; try another \
                    sequencer, or a replica's gateway";
        let report = verify(sent).map_err(|failure| failure.hint(hint))?;
        self.print(&report.with_elapsed(elapsed), endpoint, &response, console)?;
        crate::trust::pin_on_first_use(trusted, &url.endpoint, console)?;
        Ok(Exit::Done)
    }
}

fn to_call(sent: &SentRequest) -> Call {
    let SentRequest { method, path, query, fields, body } = sent.clone();
    Call { method, path, query, fields, body }
}

fn has_header(response: &ReceivedResponse, name: &str) -> bool {
    response.fields.iter().any(|(header, _)| header.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{console::OutputFormat, files::read_saved, trust::read_policy};
    use clap::{Args as _, FromArgMatches as _};
    use std::path::Path;

    #[test]
    fn a_sequencers_response_is_rejected_if_it_is_too_old() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proof/testdata/layer2");
        let path = dir.join("policy.txt");
        let trusted = Trusted { policy: read_policy(&path).unwrap(), ground: Ground::Given(path) };
        let (sent, settled) = read_saved(&dir).unwrap();
        let mut soft = settled.clone();
        soft.fields.retain(|(name, _)| name != "quorate-final");
        let url = Url::parse("http://127.0.0.1:7404").unwrap();
        let show = |response: &ReceivedResponse, max_age| {
            let arguments = ["curl", "--max-age", max_age, "URL"];
            let matches =
                Curl::augment_args(clap::Command::new("curl")).get_matches_from(arguments);
            let curl = Curl::from_arg_matches(&matches).unwrap();
            let (endpoint, response, elapsed) = (&url.endpoint, response.clone(), Duration::ZERO);
            let received = SequencerResponse { endpoint, response, elapsed };
            curl.show_response(&url, &trusted, &sent, received, &Console::new(OutputFormat::Text))
        };
        for response in [&soft, &settled] {
            assert_eq!(show(response, "60").unwrap_err().code, "too-old");
            assert_eq!(show(response, "9999999999"), Ok(Exit::Done));
        }
    }
}
