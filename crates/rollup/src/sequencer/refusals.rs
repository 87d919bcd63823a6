//! The refusals that several parts give.

use quorate_types::Refusal;

/// The refusal for a request that is [`super::RequestStatus::Unconfirmed`].
pub fn unconfirmed() -> Refusal {
    let detail = "the request was executed, and the service's instances gave different answers";
    Refusal::new(502, "copies-disagree", detail)
}

pub(super) fn not_leading() -> Refusal {
    let detail = "this sequencer does not lead now; ask the other one, or try again with the same \
                  Idempotency-Key";
    Refusal::new(503, "layer2-not-leading", detail).retry_after(1)
}

pub(super) fn busy() -> Refusal {
    let detail = "the sequencer's instance of the service is busy, or is being restored";
    Refusal::new(503, "layer2-behind", detail).retry_after(1)
}
