//! An operator's word for a new version of the service's program.

use crate::{
    digest::{Digest, Salt, Signature},
    ids::ReplicaId,
    request::Request,
    wire::Wire,
};
use borsh::{BorshDeserialize, BorshSerialize};

/// The path of requests that hold an [`Acceptance`]. Gateways take none there: they come from
/// replicas alone, whose operators asked for it.
pub const DEPLOY_PATH: &str = "/.well-known/quorate/deploy";

/// More than any acceptance takes.
const BYTES_MAX: usize = 256;

/// A replica's operator accepts a version. An ordered request holds it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Acceptance {
    /// Whose operator.
    pub replica: ReplicaId,
    /// Which deployment of the chain it is for, from 1.
    pub deployment: u64,
    /// The version, by the digest of its command line and files.
    pub version: Digest,
    /// Grows with each word of the same replica, so that nobody puts an old one in a new one's
    /// place.
    pub serial: u64,
    /// By the replica's vote key, over all of the above.
    pub signature: Signature,
}

impl Acceptance {
    /// What a request to [`DEPLOY_PATH`] holds, if it is one.
    #[must_use]
    pub fn in_request(request: &Request) -> Option<Self> {
        let is_deploy = request.path == DEPLOY_PATH && request.method == "POST";
        is_deploy.then(|| Self::from_wire(&request.body, BYTES_MAX).ok()).flatten()
    }

    /// The request that holds it.
    #[must_use]
    pub fn into_request(self, salt: Salt) -> Request {
        Request {
            method: "POST".to_owned(),
            path: DEPLOY_PATH.to_owned(),
            query: "?".to_owned(),
            fields: Vec::new(),
            body: self.to_wire().into(),
            salt,
            signature: None,
        }
    }
}
