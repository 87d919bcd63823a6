//! New versions of the program that a service's instances run: who accepted which, and when it goes
//! on.
//!
//! All instances must run the same version after the same entry, so a deployment is ordered like
//! everything else. Each operator has the own replica sign an [`Acceptance`]; it is a request of
//! the log, which the replicas answer by themselves and no instance sees.
//!
//! 1. An acceptance names a version by its digest, and the deployment that it is for. Deployments
//!    are counted from 1, and only the next one is open: no word counts for a later one.
//! 2. Of one replica counts the acceptance with the highest serial.
//! 3. Once a quorum accepts one version, it is decided. The last acceptance is answered 200, all
//!    before it 202, so whoever reads the log knows without counting.
//! 4. The version goes on after the last entry of that slot. Requests of later slots are executed
//!    by it, and none before.
//! 5. A quorum, not all: one operator who is away, or a Byzantine one, must not be able to keep a
//!    repair from all others. Of a quorum, f + 1 replicas are correct and have the version, which
//!    is enough for every answer. The instance of a replica without it gives none until it has it.
//!    With trusted counters a quorum has none to spare: answers need all who have the version.
//! 6. On chains of the first rules, such a request is the service's like any other.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::ChainRules;
use quorate_service::State;
use quorate_types::{
    Acceptance, DEPLOY_PATH, Digest, Exchange, Index, ReplicaId, Request, Response, Wire,
};
use std::collections::BTreeMap;

/// Where the service's map has them.
const KEY: &[u8] = b"deployments";

/// The answer to an acceptance that more are needed beside.
const COUNTED: u16 = 202;

/// The answer to the acceptance that decides.
const DECIDED: u16 = 200;

/// The deployments of a service, as the replicated state holds them.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Default, Eq, PartialEq)]
pub struct Deployments {
    /// How many there were.
    pub count: u64,
    /// The version that the last one brought; `None` before the first.
    pub version: Option<Digest>,
    /// The entry that decided it.
    pub decided: Index,
    /// Who accepts which version as the next one.
    pub accepted: BTreeMap<ReplicaId, Accepted>,
}

/// What a replica's operator said last.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Accepted {
    /// The version.
    pub version: Digest,
    /// The acceptance's serial.
    pub serial: u64,
}

impl Deployments {
    /// What a service's map says.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let stored = state.get(KEY).map(|bytes| Self::from_wire(bytes, usize::MAX));
        stored.and_then(Result::ok).unwrap_or_default()
    }

    fn accept(&mut self, acceptance: &Acceptance, index: Index, quorum: usize) -> Response {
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
        let equal = self.accepted.values().filter(|it| it.version == acceptance.version).count();
        if equal < quorum {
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

/// Whether a chain's rules know deployments.
#[must_use]
pub fn is_possible(chain: ChainRules) -> bool {
    chain >= ChainRules::V2
}

/// Whether the replicas answer a request by themselves, where the service runs outside.
#[must_use]
pub fn is_deployment(chain: ChainRules, request: &Request) -> bool {
    is_possible(chain) && request.path == DEPLOY_PATH
}

/// The version that an entry of the log decided on.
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
    quorum: usize,
) -> Response {
    let Some(acceptance) = Acceptance::in_request(request) else {
        // None is admitted.
        return Response::problem(400, "deploy-malformed", "this is no acceptance");
    };
    let mut deployments = Deployments::of(state);
    let response = deployments.accept(&acceptance, index, quorum);
    state.put(KEY, deployments.to_wire());
    response
}
