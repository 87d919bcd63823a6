//! An operator's approval of a new version of the service's program.

use crate::{
    digest::{Digest, Salt, Signature},
    ids::ReplicaId,
    request::Request,
    wire::Wire,
};
use borsh::{BorshDeserialize, BorshSerialize};

/// The path of requests that carry an [`Acceptance`]. Gateways refuse requests to this path: only a
/// replica submits one, when its operator asks it to.
pub const DEPLOY_PATH: &str = "/.well-known/quorate/deploy";

/// An upper bound on the size of an encoded acceptance.
const BYTES_MAX: usize = 256;

/// An operator's signed approval of a version. It is ordered as the body of a request.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Acceptance {
    /// The replica whose operator approves.
    pub replica: ReplicaId,
    /// The number of the deployment on this chain, counted from 1.
    pub deployment: u64,
    /// The digest of the version's command line and files.
    pub version: Digest,
    /// A number that grows with each approval by the same replica, so that an old approval cannot
    /// be replayed over a newer one.
    pub serial: u64,
    /// The signature by the replica's vote key over the other fields.
    pub signature: Signature,
}

impl Acceptance {
    /// Decodes the acceptance in a POST to [`DEPLOY_PATH`]. Returns `None` for any other request.
    #[must_use]
    pub fn in_request(request: &Request) -> Option<Self> {
        let is_deploy = request.path == DEPLOY_PATH && request.method == "POST";
        is_deploy.then(|| Self::from_wire(&request.body, BYTES_MAX).ok()).flatten()
    }

    /// Builds the request that carries this acceptance.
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
