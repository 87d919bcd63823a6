//! Passes on a request that a gateway has admitted, to a gateway of another group.

use super::{Call, Client};
use crate::{
    answer::{NotVerified, SendError, Unsendable},
    key::idempotency_key,
    transport::ExchangeTimeout,
    url::Endpoint,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{
    SentRequest, VerifyError, idempotency, public_url::FORWARDED, request_rules::SIGNER,
};
use quorate_types::{Proven, Request};
use std::time::Duration;

impl Call {
    /// Turns an admitted request back into the one that its client sent to `authority`.
    #[must_use]
    pub fn from_request(request: Request, authority: &str) -> Self {
        let Request { method, path, query, mut fields, body, salt: _, signature } = request;
        fields.retain(|(name, _)| name != FORWARDED && name != SIGNER);
        fields.insert(0, ("host".to_owned(), authority.to_owned()));
        if let Some(signature) = signature {
            let bytes = STANDARD.encode(signature.signature.0);
            fields.push(("signature-input".to_owned(), format!("quorate={}", signature.params)));
            fields.push(("signature".to_owned(), format!("quorate=:{bytes}:")));
        }
        Self { method, path, query, fields, body }
    }
}

impl Client {
    /// Sends another client's request once, as its hop number `hops`, and verifies the response.
    ///
    /// It adds no idempotency key, because the proof must fit that client's request. Without a key,
    /// a random header shows that the response is new. With one, this may be a retry, whose proof
    /// binds the first attempt's values of the extra headers. Only the other client can judge
    /// those. A header that this request lacks is refused in both cases.
    ///
    /// # Errors
    /// [`SendError`] if this gateway gives no verified response within `limit`.
    pub async fn forward(
        &self,
        endpoint: &Endpoint,
        call: Call,
        hops: u8,
        limit: Duration,
    ) -> Result<Proven, SendError> {
        let Call { method, path, query, mut fields, body } = call;
        let has_key = fields.iter().any(|it| it.0.eq_ignore_ascii_case(idempotency::HEADER));
        let nonce = format!("forward-nonce-{hops}");
        let lenient = has_key.then(|| {
            let tolerance = self.tolerance.clone().accepting_first_answer(true);
            self.clone()
                .tolerating(fields.iter().fold(tolerance, |all, it| all.with_incidental(&it.0)))
        });
        if !has_key {
            fields.retain(|it| !it.0.eq_ignore_ascii_case(&nonce));
            fields.push((nonce.clone(), idempotency_key().map_err(Unsendable::Randomness)?));
        }
        // It comes first, so that the owner allows for our additions while it reads the head.
        fields.insert(0, ("quorate-forwarded".to_owned(), hops.to_string()));
        let sent = SentRequest { method, path, query, fields, body };
        let timeout =
            ExchangeTimeout { min: limit, per_mebibyte: self.per_mebibyte, max: Duration::MAX };
        let (verdict, response, executed) =
            lenient.as_ref().unwrap_or(self).attempt_read(endpoint, &sent, timeout).await?;
        let is_new = has_key || executed.is_none_or(|it| it.fields.iter().any(|it| it.0 == nonce));
        verdict.proven(&response).filter(|_| is_new).ok_or_else(|| {
            let reason = VerifyError::Unbound(nonce).into();
            SendError::NotVerified(Box::new(NotVerified { reason, sent, response }))
        })
    }
}
