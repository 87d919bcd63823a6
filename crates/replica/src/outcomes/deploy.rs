//! Decides when the service instances switch to a new version of their program.
//!
//! All instances must run the same version after the same entry, so deployments are ordered. Each
//! operator has its replica sign an [`Acceptance`]. That is a request in the log, which the
//! replicas answer themselves and no instance sees.
//!
//! 1. An acceptance names a version by its digest, and a deployment by its number. Deployments
//!    count from 1, and acceptances count only for the next one.
//! 2. For each replica, the acceptance with the highest serial counts.
//! 3. A version is decided once a quorum accepts it. The deciding acceptance gets a 200 and earlier
//!    ones a 202, so a reader of the log need not count.
//! 4. The version takes over after the last entry of that slot. It executes the requests of later
//!    slots only.
//! 5. A quorum is enough, so that an absent or Byzantine operator cannot block a fix. A quorum
//!    includes f + 1 correct replicas with the version, which is enough for every answer. An
//!    instance without the version gives no answers until it has it. With trusted counters a quorum
//!    has no replica to spare, so answers need all replicas that have the version.
//! 6. Under rules V1, such a request goes to the service like any other.
//! 7. An operator takes its acceptance back by accepting its [`withdrawal`].
//!
//! # Format
//!
//! The log records operators' approvals as `POST` requests below `/.well-known/quorate/`, with
//! bodies in Borsh. Gateways do not accept them from clients.
//!
//! **`deploy`** exists under rules 2. Its body is (replica: u16, deployment: u64, version, serial:
//! u64, signature). The vote key signs the statement `quorate-deploy/1` over the first four values.
//! In a withdrawal, the version is the SHA-256 of `quorate-withdrawal/1` and the replica's id in
//! two big-endian bytes. Replicas refuse an acceptance of another replica's withdrawal, so it never
//! has a quorum.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::{ChainRules, sha256};
use quorate_service::State;
use quorate_types::{
    Acceptance, Committee, DEPLOY_PATH, Digest, Exchange, Index, ReplicaId, Request, Response,
    Tally, Wire,
};
use std::collections::BTreeMap;

/// The key of the deployments in the service's map.
const KEY: &[u8] = b"deployments";

/// The status for an acceptance that does not complete a quorum.
const COUNTED: u16 = 202;

/// The status for the acceptance that completes a quorum.
const DECIDED: u16 = 200;

/// The deployments of a service, as the replicated state holds them.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Default, Eq, PartialEq)]
pub struct Deployments {
    /// The number of decided deployments.
    pub count: u64,
    /// The version of the last deployment, or `None` before the first.
    pub version: Option<Digest>,
    /// The entry that decided it.
    pub decided: Index,
    /// The version that each operator accepts as the next one.
    pub accepted: BTreeMap<ReplicaId, Accepted>,
}

/// An operator's latest acceptance.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Accepted {
    /// The version.
    pub version: Digest,
    /// The acceptance's serial.
    pub serial: u64,
}

impl Deployments {
    /// Reads the deployments from a service's map.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let stored = state.get(KEY).map(|bytes| Self::from_wire(bytes, usize::MAX));
        stored.and_then(Result::ok).unwrap_or_default()
    }

    fn accept(
        &mut self,
        acceptance: &Acceptance,
        index: Index,
        committee: Option<Committee>,
    ) -> Response {
        let next = self.count.saturating_add(1);
        let before = self.accepted.get(&acceptance.replica);
        if acceptance.deployment != next
            || before.is_some_and(|before| before.serial >= acceptance.serial)
        {
            let detail = format!("deployment {next} is open, and newer words of a replica count");
            return Response::problem(409, "deploy-outdated", &detail);
        }
        if self.version == Some(acceptance.version) {
            let detail = "the service runs this very version";
            return Response::problem(409, "deploy-same-version", detail);
        }
        let accepted = Accepted { version: acceptance.version, serial: acceptance.serial };
        self.accepted.insert(acceptance.replica, accepted);
        let equal = self.accepted.iter().filter(|(_, it)| it.version == acceptance.version);
        if !committee
            .is_some_and(|it| Tally::of(it, equal.map(|(replica, _)| *replica)).is_quorum())
        {
            return Response::new(COUNTED);
        }
        *self = Self {
            count: next,
            version: Some(acceptance.version),
            decided: index,
            accepted: BTreeMap::new(),
        };
        Response::new(DECIDED)
    }
}

/// The digest that a replica accepts in order to accept no version. No other replica may accept
/// it, so it never has a quorum.
#[must_use]
pub fn withdrawal(replica: ReplicaId) -> Digest {
    sha256(&[&b"quorate-withdrawal/1"[..], &replica.0.to_be_bytes()].concat())
}

/// Whether an acceptance names another replica's withdrawal. With trusted counters, the Byzantine
/// replicas and that one are a quorum. Admission refuses it, so that all releases execute equally.
pub(crate) fn joins_withdrawal(acceptance: &Acceptance, committee: Committee) -> bool {
    committee.replicas().any(|it| it != acceptance.replica && withdrawal(it) == acceptance.version)
}

/// Whether a chain's rules support deployments.
#[must_use]
pub fn is_possible(chain: ChainRules) -> bool {
    chain >= ChainRules::V2
}

/// Whether a request is an acceptance, which the replicas answer instead of the instances.
#[must_use]
pub fn is_deployment(chain: ChainRules, request: &Request) -> bool {
    is_possible(chain) && request.path == DEPLOY_PATH
}

/// The version that an exchange decided, if any.
#[must_use]
pub fn decided(chain: ChainRules, exchange: &Exchange) -> Option<Digest> {
    let Exchange { request, response } = exchange;
    let decides = is_deployment(chain, request) && response.status == DECIDED;
    decides.then(|| Acceptance::in_request(request)).flatten().map(|acceptance| acceptance.version)
}

/// Executes an acceptance, whose signature was verified before it was ordered.
pub(crate) fn answer(
    state: &mut State,
    request: &Request,
    index: Index,
    committee: Option<Committee>,
) -> Response {
    let Some(acceptance) = Acceptance::in_request(request) else {
        // Admission refuses such a request.
        return Response::problem(400, "deploy-malformed", "this is no acceptance");
    };
    let mut deployments = Deployments::of(state);
    let response = deployments.accept(&acceptance, index, committee);
    state.put(KEY, deployments.to_wire());
    response
}

/// Forgets the open acceptances at the end of an epoch, because their ids may change hands.
pub(crate) fn drop_acceptances(state: &mut State) {
    let deployments = Deployments::of(state);
    if !deployments.accepted.is_empty() {
        state.put(KEY, Deployments { accepted: BTreeMap::new(), ..deployments }.to_wire());
    }
}
