//! Keeps a client from getting another client's response by its `Idempotency-Key`.

use super::backend::Node;
use quorate_gateway::{codes, withheld_refusal};
use quorate_proof::{
    call::CALL_PROOF,
    repeated::{Withheld, answers_call, check_repeated, may_be_forced},
};
use quorate_types::{Proven, Refusal, Request};

/// With layer 2, anybody who knows a forced request's key can fetch its response.
pub(crate) fn check_may_be_forced(request: &Request) -> Result<(), Refusal> {
    if may_be_forced(request) || request.path.starts_with(quorate_rollup::message::PREFIX) {
        return Ok(());
    }
    Err(codes::KEY_FORM.refusal(
        "whoever guesses the Idempotency-Key of a forced request can read its response; use a \
         UUID, or a random key that begins with `secret-`",
    ))
}

impl Node {
    /// Refuses a response that was first given to what may be another client's request.
    pub(super) async fn check_is_for(
        &self,
        request: &Request,
        proven: &Proven,
    ) -> Result<(), Refusal> {
        let Err(cause) = check_repeated(request, &proven.response, &proven.facts.salt) else {
            return Ok(());
        };
        // The retry's own entry binds only the retry's headers.
        if let Withheld::Credentials(Some(first)) = cause
            && request.field(CALL_PROOF).is_some()
        {
            // A false refusal would make the caller send its call again, under another key.
            let first = self.read_log(move |log| log.exchange(first)).await?.ok_or_else(|| {
                codes::ANSWER_PRUNED.refusal("this replica lacks the first request; ask another")
            })?;
            if answers_call(&first.response) {
                return Ok(());
            }
        }
        Err(withheld_refusal(&cause))
    }
}
