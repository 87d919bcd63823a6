//! The service of the ordering group.

use crate::{
    RingError, RingLine,
    history::{StoredRound, load},
    http::{ROUNDS_PATH, parse_request},
};
use quorate_crypto::{Claims as _, Domain, Verifier, VoteKeys};
use quorate_proof::{GroupId, GroupOrigin, Origin, Policy};
use quorate_protocol::{
    ring::rules::{self, RingSettings},
    wire::{GroupRecord, RingRequest},
};
use quorate_service::{Context, Service, State};
use quorate_types::{Refusal, Request, Response, Wire as _};
use std::collections::BTreeMap;

const FOREIGN: &str = "this gateway only orders blocks; send requests to one of another group";
const UNSIGNED: &str = "a vote is not signed by a member of the group";

/// What the ordering group knows of one group.
pub type RingGroup = (GroupId, VoteKeys, RingSettings);

/// Orders the blocks of `ring` groups, and picks their leaders. Anybody may call it, because only
/// the members' signatures count.
#[derive(Debug)]
pub struct Rounds {
    groups: BTreeMap<GroupId, Group>,
}

#[derive(Debug)]
struct Group {
    id: GroupId,
    domain: Domain,
    /// This judges votes exactly as the members do, so it never refuses one that they accepted.
    verifier: Verifier,
    settings: RingSettings,
}

impl Rounds {
    /// The service's name in a configuration.
    pub const NAME: &str = "rounds";

    /// Creates the service for these groups. `policy` is the ordering group's.
    ///
    /// # Errors
    /// [`RingError::Keys`] if a group's keys are unusable.
    pub fn new(policy: &Policy, groups: &[RingGroup]) -> Result<Self, RingError> {
        let group = |&(id, ref keys, settings): &RingGroup| {
            let base = Origin { model: settings.committee.model(), ..policy.origin().clone() };
            let domain = Domain::new(&GroupOrigin { base, group: id }.to_string());
            let verifier = Verifier::for_votes(settings.committee, keys, policy.clone())?;
            Ok((id, Group { id, domain, verifier, settings }))
        };
        Ok(Self { groups: groups.iter().map(group).collect::<Result<_, RingError>>()? })
    }

    /// Creates the service for the groups that the ordering group's policy names.
    ///
    /// # Errors
    /// [`RingError`] if it describes one of them wrongly.
    pub fn of(policy: &Policy) -> Result<Self, RingError> {
        let groups = RingLine::all(policy)?.into_iter().map(RingLine::into_group);
        Self::new(policy, &groups.collect::<Result<Vec<_>, _>>()?)
    }

    /// Checks a request before a gateway orders it, because the log keeps even a refused one.
    ///
    /// # Errors
    /// A [`Refusal`] unless it is a read without a body, or has only votes of a group's members.
    pub fn admit(&self, request: &Request) -> Result<(), Refusal> {
        if request.method == "GET" && request.path == ROUNDS_PATH && request.body.is_empty() {
            return Ok(());
        }
        let refused = |detail| Refusal::new(400, "order-request", detail);
        let (group, request) = self.parse(request).ok_or_else(|| refused(FOREIGN))?;
        if group.has_signed(&request) { Ok(()) } else { Err(refused(UNSIGNED)) }
    }

    fn parse(&self, request: &Request) -> Option<(&Group, RingRequest)> {
        let (group, request) = parse_request(request)?;
        Some((self.groups.get(&group).filter(|it| it.settings.allows(&request))?, request))
    }
}

impl Service for Rounds {
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response {
        let (now, state) = (cx.now(), cx.state());
        let round = StoredRound::open(state, now);
        if request.method == "GET" && request.path == ROUNDS_PATH {
            let list = serde_json::to_vec(&round.finished(state)).unwrap_or_default();
            return Response::new(200).with_body("application/json", list);
        }
        match self.parse(request) {
            Some((group, request)) => group.handle(state, round, &request),
            None => refusal(FOREIGN),
        }
    }
}

impl Group {
    fn has_signed(&self, request: &RingRequest) -> bool {
        let mut claims = Vec::new();
        request.claims(&self.domain, &mut claims);
        self.verifier.check(&claims)
    }

    fn handle(&self, state: &mut State, round: StoredRound, request: &RingRequest) -> Response {
        let key = format!("groups/{}", self.id);
        let before: GroupRecord =
            load(state, &key).unwrap_or_else(|| self.settings.first_record(self.domain.origin()));
        let mut record = before.clone();
        rules::apply(&mut record, request, &self.settings, round.seed());
        // Repeated posts are common, and need no signature check.
        if record != before {
            if !self.has_signed(request) {
                return refusal(UNSIGNED);
            }
            state.put(key, record.to_wire());
            round.add(state, self.id, record.blocks().take_while(|it| it.0 > before.height));
        }
        record.response()
    }
}

fn refusal(detail: &str) -> Response {
    Response::problem(400, "order-request", detail)
}
