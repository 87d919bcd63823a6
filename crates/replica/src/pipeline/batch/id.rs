//! Tells waiting requests apart. A salt is not enough, because a Byzantine replica can give the
//! salt of a request to a *decoy*, and have that forwarded or ordered first.

use super::Waiting;
use quorate_proof::sha256;
use quorate_types::{
    Request, Salt, Wire as _,
    bug::{Bug, seeded},
};
use std::collections::BTreeMap;

/// The name of a waiting request.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct WaitingId {
    salt: Salt,
    /// Set only if another request with this salt was waiting, so that usual ones are not hashed.
    hash: Option<[u8; 16]>,
}

impl WaitingId {
    /// Returns the id under which a request waits, or else an unused one for it.
    pub(super) fn of(request: &Request, waiting: &BTreeMap<Self, Waiting>) -> Self {
        let plain = Self { salt: request.salt, hash: None };
        let Some((id, first)) = waiting.range(plain..).next().filter(|it| it.0.salt == plain.salt)
        else {
            return plain;
        };
        let first = first.admitted.request().as_ref();
        if std::ptr::eq(first, request) || first == request || seeded(Bug::AnswersBySalt) {
            return *id;
        }
        Self { hash: sha256(&request.to_wire()).0.first_chunk().copied(), ..plain }
    }
}
