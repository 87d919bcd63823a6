//! The listener of a layer 2 sequencer, which responds before the replicas execute a request.
//!
//! It admits requests like a [`Gateway`](crate::Gateway). Each response has a soft receipt, or a
//! final receipt if the client waits for one (`Prefer: proof=final`).

use crate::{
    backend::{ResourceBody, withheld_refusal},
    codes,
    config::{ConfigError, GatewayConfig},
    frontend::Permits,
    listener::{Call, Forwarded, Handler, Listener},
    response::{Reply, preferences},
    well_known,
};
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{StatusCode, request::Parts};
use quorate_proof::{
    ReceivedResponse,
    as_sent::salt_of,
    repeated::{check_repeated, has_guessable_key},
};
use quorate_types::{self as types, Refusal, Request};

/// Orders and executes requests, and issues receipts. A clone is a handle to the same sequencer.
pub trait Sequencer: Clone + Send + Sync + 'static {
    /// Executes a request. With `wait_for_final`, returns only after a quorum has executed it too.
    ///
    /// # Errors
    /// A [`Refusal`] if the request was not ordered, or did not become final in time.
    fn send(
        &self,
        request: Request,
        wait_for_final: bool,
    ) -> impl Future<Output = Result<SequencerResponse, Refusal>> + Send;

    /// Returns the sequencer's own page at `path` under `/.well-known/quorate/`.
    ///
    /// # Errors
    /// A [`Refusal`] if the page does not exist.
    fn page(&self, path: &str) -> impl Future<Output = Result<SequencerPage, Refusal>> + Send;
}

/// A sequencer's response, with its receipts.
#[derive(Clone, Debug)]
pub struct SequencerResponse {
    /// The service's response.
    pub response: types::Response,
    /// The headers that carry the receipts, with lowercase names.
    pub receipt_headers: Vec<(&'static str, String)>,
}

impl SequencerResponse {
    fn check_is_for(&self, request: &Request) -> Result<(), Refusal> {
        let receipts = self.receipt_headers.iter();
        let fields = receipts.map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        let salt = salt_of(&ReceivedResponse { fields, ..ReceivedResponse::default() });
        let salt =
            salt.ok_or_else(|| codes::ANSWER_MALFORMED.refusal("the receipt has no salt"))?;
        check_repeated(request, &self.response, &salt).map_err(|cause| withheld_refusal(&cause))
    }
}

/// A page that a sequencer serves itself.
#[derive(Clone, Debug)]
pub struct SequencerPage {
    /// The status: 200, or 202 if the result is not ready yet.
    pub status: u16,
    /// The media type.
    pub content_type: &'static str,
    /// The body.
    pub body: Bytes,
}

/// A listener in front of a sequencer.
pub type SequencerGateway<S> = Listener<SequencerHandler<S>>;

/// Submits each request to a sequencer, and builds the response with its receipts.
pub struct SequencerHandler<S> {
    sequencer: S,
}

impl<S: Sequencer> SequencerGateway<S> {
    /// Creates a listener in front of a sequencer.
    pub fn new(config: &GatewayConfig, sequencer: S) -> Result<Self, ConfigError> {
        Self::with_handler(config, SequencerHandler { sequencer })
    }
}

impl<S: Sequencer> Handler for SequencerHandler<S> {
    async fn page(&self, call: Call<'_>, path: &str) -> Result<Reply, Refusal> {
        well_known::check_method(call.head)?;
        let SequencerPage { status, content_type, body } = self.sequencer.page(path).await?;
        let page = ResourceBody { content_type, body };
        let (mut response, body) = call.writer.resource(page, false, call.origin);
        debug_assert!(response.headers().contains_key(CONTENT_TYPE));
        debug_assert!(response.headers().contains_key(CACHE_CONTROL));
        *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::OK);
        Ok((response, body))
    }

    async fn forward(&self, call: Call<'_>, request: Request, permits: Permits) -> Forwarded {
        let (sequencer, wait_for_final) = (self.sequencer.clone(), waits_for_final(call.head));
        let retry = has_guessable_key(&request).then(|| request.clone());
        let sending = async move { sequencer.send(request, wait_for_final).await };
        let (response, in_flight) = permits.hold_during(sending).await?;
        retry.map_or(Ok(()), |retry| response.check_is_for(&retry))?;
        Ok((call.writer.sequenced(response, call.head.method.as_str(), call.origin)?, in_flight))
    }
}

/// Returns whether the client sent `Prefer: proof=final` or `wait=final`. A front end may drop the
/// second form, because `wait` takes seconds in RFC 7240.
fn waits_for_final(head: &Parts) -> bool {
    preferences(&head.headers).any(|(name, value)| {
        ["proof", "wait"].iter().any(|known| name.eq_ignore_ascii_case(known)) && value == "final"
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    #[test]
    fn a_client_asks_for_the_final_receipt_with_proof_or_wait() {
        for (value, waits) in [
            ("proof=final", true),
            ("wait=final", true),
            ("wait=5, Proof = \"final\"; a=b", true),
            ("proof=inline, wait=5", false),
            ("return=final", false),
            ("final", false),
        ] {
            let (head, ()) =
                Request::get("/").header("prefer", value).body(()).unwrap().into_parts();
            assert_eq!(waits_for_final(&head), waits, "{value}");
        }
    }
}
