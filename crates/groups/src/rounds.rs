//! The service of the ordering group.
//!
//! # Format
//!
//! **A round** has `number`, `time` in Unix milliseconds, `seed`, `root` and `blocks`. Each block
//! has `group`, `height` and `digest`, and they are sorted in that order. `root` is their Merkle
//! root, hashed as in the log, with the text `GROUP HEIGHT DIGEST` as each leaf. No round is empty.
//! If epochs began in it, `epochs` lists their `group`, `height` and `policy`. Each has the leaf
//! `GROUP+ HEIGHT POLICY`, sorted with the blocks.
//!
//! **The leader seed** of round 0 is 32 zero bytes. Each later one is the SHA-256 of the previous
//! round's seed and root. Member 0 leads term 0. Each later leader is the eligible member with the
//! lowest SHA-256 of (seed, origin, new term, member) in Borsh.

use crate::{
    RingError, RingLine,
    history::{StoredRound, load},
    http::{ROUNDS_PATH, parse_epoch_request, parse_request},
    roster::{Group, RingGroup, Roster, Succession},
};
use quorate_proof::{CommentKind, GroupId, Policy, epochs::LostGroups};
use quorate_protocol::{
    ring::rules,
    wire::{GroupRecord, RingRequest},
};
use quorate_service::{Context, Service, State};
use quorate_types::{
    Digest, Index, Refusal, Request, Response, Slot, Wire as _,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, sync::Arc};

const FOREIGN: &str = "this gateway only orders blocks; send requests to one of another group";
const OUTDATED: &str = "this proof does not end the group's current epoch";
const CLOSED: &str = "the operators of the ordering group have closed this group";
const UNSIGNED: &str = "a vote is not signed by a member of the group";

/// Orders the blocks of `ring` groups, and picks their leaders. Anybody may call it, because only
/// the members' signatures count.
#[derive(Debug)]
pub struct Rounds {
    roster: Roster,
    /// The ordering group's own later epochs, by their first index. In its first, some of its
    /// replicas may run a release that knows no epoch proofs.
    epochs: BTreeMap<Index, LostGroups>,
    /// The first index from which a named recovery may begin in any epoch of its group.
    rewinds_from: Option<Index>,
}

/// A request that the service understands.
enum Task {
    /// From a member, whose signatures are not checked yet.
    Ring(Arc<Group>, RingRequest),
    Epoch(Succession),
}

impl Rounds {
    /// The service's name in a configuration.
    pub const NAME: &str = "rounds";

    /// Creates the service for these groups. `policy` is the ordering group's.
    ///
    /// # Errors
    /// [`RingError::Keys`] if a group's keys are unusable.
    pub fn new(policy: &Policy, groups: &[RingGroup]) -> Result<Self, RingError> {
        Ok(Self {
            roster: Roster::new(policy, groups)?,
            epochs: BTreeMap::new(),
            rewinds_from: None,
        })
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
    /// A [`Refusal`] unless it is a read without a body, or has only votes of a group's current
    /// members, or ends its epoch.
    pub fn admit(&mut self, state: &State, request: &Request) -> Result<(), Refusal> {
        if request.method == "GET" && request.path == ROUNDS_PATH && request.body.is_empty() {
            return Ok(());
        }
        let refused = |detail| Refusal::new(400, "order-request", detail);
        match self.parse(state, Index(u64::MAX), request).map_err(refused)? {
            Task::Ring(group, request) if !group.has_signed(&request) => Err(refused(UNSIGNED)),
            _ => Ok(()),
        }
    }

    fn parse(
        &mut self,
        state: &State,
        index: Index,
        request: &Request,
    ) -> Result<Task, &'static str> {
        let lost = self.epochs.range(..=index).next_back().map(|it| it.1);
        // A replaced group stays closed until its recovery has come.
        let awaited =
            |group| lost?.replacement(group).filter(|it| state.get(recovery_key(it)).is_none());
        let is_closed = |group| lost.is_some_and(|it| it.is_closed(group));
        if let Some((group, text)) = parse_epoch_request(request).filter(|_| lost.is_some()) {
            if is_closed(group) && !seeded(Bug::ClosedGroupSplits) {
                return Err(CLOSED);
            }
            let rewinds = self.rewinds_from.is_some_and(|first| first <= index);
            let succession = self.roster.succession(state, group, text, awaited(group), rewinds);
            return succession.map(Task::Epoch).ok_or(OUTDATED);
        }
        let (id, request) = parse_request(request).ok_or(FOREIGN)?;
        if request != RingRequest::Read && (is_closed(id) || awaited(id).is_some()) {
            return Err(CLOSED);
        }
        let group = self.roster.current(state, id).filter(|it| it.of.settings.allows(&request));
        Ok(Task::Ring(group.ok_or(FOREIGN)?, request))
    }

    fn order(
        &self,
        state: &mut State,
        mut round: StoredRound,
        group: &Group,
        request: &RingRequest,
    ) -> Response {
        let RingGroup { id, settings, .. } = group.of;
        let before: GroupRecord = load(state, &key_of(id))
            .unwrap_or_else(|| settings.first_record(group.domain.scope(), Slot(0)));
        let mut record = before.clone();
        rules::apply(&mut record, request, &settings, round.seed());
        // Repeated posts are common, and need no signature check.
        if record != before {
            let ended = self.roster.first(id).filter(|_| seeded(Bug::EndedEpochPolls));
            if !group.has_signed(request) && !ended.is_some_and(|it| it.has_signed(request)) {
                return refusal(UNSIGNED);
            }
            state.put(key_of(id), record.to_wire());
            round.add(state, id, record.blocks().take_while(|it| it.0 > before.height));
        }
        record.response()
    }
}

impl Service for Rounds {
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response {
        let (now, index, state) = (cx.now(), cx.index(), cx.state());
        let round = StoredRound::open(state, now);
        if request.method == "GET" && request.path == ROUNDS_PATH {
            let list = serde_json::to_vec(&round.finished(state)).unwrap_or_default();
            return Response::new(200).with_body("application/json", list);
        }
        match self.parse(state, index, request) {
            Ok(Task::Ring(group, request)) => self.order(state, round, &group, &request),
            Ok(Task::Epoch(succession)) => begin_epoch(state, round, &succession),
            Err(detail) => refusal(detail),
        }
    }

    fn on_epoch(&mut self, first: Index, policy: &str) {
        self.epochs.insert(first, LostGroups::of(policy));
        if CommentKind::REWINDS.find(policy).next().is_some() {
            self.rewinds_from = Some(self.rewinds_from.map_or(first, |known| known.min(first)));
        }
    }
}

/// Each successor's record begins at the end slot, so the blocks after that are dropped.
fn begin_epoch(state: &mut State, mut round: StoredRound, succession: &Succession) -> Response {
    succession.store(state);
    if let Some(policy) = &succession.recovery {
        state.put(recovery_key(policy), "taken");
    }
    state.delete(key_of(succession.ended));
    for (Group { of, domain, .. }, _) in &succession.successors {
        state.put(
            key_of(of.id),
            of.settings.first_record(domain.scope(), succession.end_slot).to_wire(),
        );
        round.add_epoch(state, of.id, succession.end_slot, of.policy);
    }
    Response::new(204)
}

fn recovery_key(policy: &Digest) -> String {
    format!("recovered/{policy}")
}

fn key_of(group: GroupId) -> String {
    format!("groups/{group}")
}

fn refusal(detail: &str) -> Response {
    Response::problem(400, "order-request", detail)
}
