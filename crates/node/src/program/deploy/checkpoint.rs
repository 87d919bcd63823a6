//! Takes an operator's `deploy --again` as its vote for a checkpoint ([`CheckpointVote`]). Unlike
//! the deployment of a copy, that leaves the acceptances of other versions alone.
//!
//! Operators pass a *ticket* to each other, in place of a copy's hash. It names the switch after
//! which the checkpoint comes, so a late operator causes no second one. Only an instance that is in
//! step knows that switch. Any other replica begins with a copy, which can always rescue it.

use super::{
    STATUS_LAG_MAX,
    rehearsal::{Backing, judge},
    waiting::{CATCH_UP_TIMEOUT, wait_until, wait_without_limit},
};
use crate::{api::backend::Node, program::checkpoints::tail::Tail};
use quorate_gateway::{
    AcceptedVersion, DeploymentStatus, NewVersion, ProgramWarning, Rehearsal, StagedVersion,
};
use quorate_host::{
    CHECKPOINT_HELD, CheckpointKind, CheckpointVote, InstanceMetrics, InstanceState,
    program::ProgramPlan,
    rehearsal::{DiscardedRoutes, Doubt, FaultKind, Hold},
};
use quorate_store::states::KeptStates;
use quorate_types::{Digest, Index, Refusal, ReplicaId};
use quorate_version::parse_digest;

/// A ticket is the hash in its votes, whose last bytes give way to their entry.
const ENTRY_OFFSET: usize = 24;

const FOLLOWS: &str = "no vote was cast, because this replica's instance has not reached that \
                       point; the replica follows f + 1 other votes by itself";

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Ticket {
    since: Index,
    kind: CheckpointKind,
}

impl Ticket {
    fn vote(self, replica: ReplicaId) -> CheckpointVote {
        CheckpointVote { replica, since: self.since, kind: self.kind }
    }

    fn digest(self) -> Digest {
        let mut digest = self.vote(ReplicaId(0)).acceptance().version;
        digest.0[ENTRY_OFFSET..].copy_from_slice(&self.since.0.to_be_bytes());
        digest
    }

    fn parse(text: &str) -> Option<Self> {
        let digest = parse_digest(text)?;
        let since = Index(u64::from_be_bytes(*digest.0.last_chunk()?));
        let tickets =
            [CheckpointKind::Plain, CheckpointKind::Dump].map(|kind| Self { since, kind });
        tickets.into_iter().find(|ticket| ticket.digest() == digest)
    }
}

fn outdated(reason: &str) -> Refusal {
    let detail = format!("{reason}; begin again with `quorate deploy --again`, without a hash");
    Refusal::new(409, "deploy-outdated", detail)
}

fn is_in_step(instance: &InstanceMetrics) -> bool {
    matches!(instance.state(), InstanceState::InStep { .. })
}

/// Returns the first entry after the instance's last switch, if that follows the ticket's.
fn later_switch(instance: &InstanceMetrics, ticket: Ticket) -> Option<Index> {
    let (since, _version) = instance.last_start()?;
    (since > ticket.since).then_some(since)
}

impl Node {
    /// Returns `None` if the request is not for a checkpoint, or that must be a copy's deployment.
    pub(super) async fn ask_for_checkpoint(
        &self,
        plan: &ProgramPlan,
        new: &NewVersion,
    ) -> Result<Option<StagedVersion>, Refusal> {
        let (Some(named), Some(instance)) = (&new.again, self.status.instance()) else {
            return Ok(None);
        };
        if !self.config.layer2().is_empty() || self.config.joining().is_some() {
            return Ok(None);
        }
        let states = plan.store().states();
        let own = || {
            let (since, version) = instance.last_start()?;
            next_ticket(&states, plan, since, &version)
        };
        let is_current = || is_in_step(instance) && self.status.latest().readiness.is_ready();
        let ticket = if named.is_empty() {
            if own().is_some() {
                wait_until(CATCH_UP_TIMEOUT, || is_current() || instance.is_broken()).await;
            }
            if is_current() { own() } else { None }
        } else {
            Ticket::parse(named)
        };
        let Some(ticket) = ticket else { return Ok(None) };
        // A vote for a later switch would keep this replica from voting for the present one.
        let is_known = || later_switch(instance, ticket).is_some() || own() == Some(ticket);
        let is_known = wait_until(STATUS_LAG_MAX, is_known).await;
        if !is_known && is_in_step(instance) {
            return Err(outdated("that is not this program's next checkpoint"));
        }
        let mut staged = self.describe_checkpoint(instance, &states, ticket).await?;
        let is_own = |vote: &AcceptedVersion| vote.replica == self.config.me().0;
        let has_voted = staged.checkpoint.iter().flat_map(|votes| &votes.accepted).any(is_own);
        if !new.accept || staged.is_running || has_voted {
            return Ok(Some(staged));
        }
        if !is_known {
            let warning =
                ProgramWarning { code: "not-ready".to_owned(), reason: FOLLOWS.to_owned() };
            staged.rehearsal = Some(Rehearsal { warning: Some(warning), ..Rehearsal::default() });
            return Ok(Some(staged));
        }
        let rehearsal = self.rehearse_checkpoint(instance, &states, ticket, new).await?;
        if later_switch(instance, ticket).is_none() {
            self.order_vote(ticket).await?;
        }
        let staged = self.describe_checkpoint(instance, &states, ticket).await?;
        Ok(Some(StagedVersion { rehearsal, ..staged }))
    }

    async fn describe_checkpoint(
        &self,
        instance: &InstanceMetrics,
        states: &KeptStates,
        ticket: Ticket,
    ) -> Result<StagedVersion, Refusal> {
        let version = ticket.digest().to_string();
        let committee = self.config.committee();
        let mut votes = DeploymentStatus {
            needed: committee.quorum_min(),
            needed_sites: committee.has_sites().then(|| committee.site_majority()),
            ..DeploymentStatus::default()
        };
        let is_running = if let Some(since) = later_switch(instance, ticket) {
            if ticket.kind == CheckpointKind::Dump && states.last_dump() <= ticket.since {
                return Err(outdated("a checkpoint without a dump came first"));
            }
            votes.decided = Some(since.0 - 1);
            true
        } else {
            let tail = self.read_tail(ticket.since).await?;
            for replica in committee.replicas().filter(|id| tail.has_cast(ticket.vote(*id))) {
                votes
                    .accepted
                    .push(AcceptedVersion { replica: replica.0, version: version.clone() });
            }
            tail.is_decided(committee)
        };
        Ok(StagedVersion { version, is_running, checkpoint: Some(votes), ..Default::default() })
    }

    async fn read_tail(&self, since: Index) -> Result<Tail, Refusal> {
        let chain = self.config.rules();
        let read = self.read_log(move |log| {
            let mut tail = Tail::new(since);
            for (entry, item) in log.items(since.max(Index(log.pruned()))).map_while(Result::ok) {
                tail.add(chain, entry, &item);
            }
            tail
        });
        read.await
    }

    /// Returns `None` if the operator has discarded every route, or the checkpoint came meanwhile.
    async fn rehearse_checkpoint(
        &self,
        instance: &InstanceMetrics,
        states: &KeptStates,
        ticket: Ticket,
        new: &NewVersion,
    ) -> Result<Option<Rehearsal>, Refusal> {
        let routes = [&new.discard[..], &self.config.file().instance.discard].concat();
        let discarded = DiscardedRoutes::among(&routes);
        let Some(rehearser) = self.rehearser.as_ref() else { return Ok(None) };
        if discarded.covers_all() {
            return Ok(None);
        }
        let data = self.config.data();
        let mut holds = Vec::from_iter(Hold::read(&data, CheckpointKind::Plain, ticket.since));
        if ticket.kind == CheckpointKind::Dump {
            holds.extend(Hold::read(&data, ticket.kind, states.last_dump().min(ticket.since)));
        }
        check_holds(&holds, &discarded)?;
        let verdict = tokio::select! {
            verdict = rehearser.checkpoint_now(ticket.kind, discarded) => verdict,
            () = wait_without_limit(|| later_switch(instance, ticket).is_some()) => return Ok(None),
        };
        let mut backing = Backing::None;
        if let Some(doubt) = Doubt::after(&verdict) {
            let tail = self.read_tail(ticket.since).await?;
            let voters = tail.voters(ticket.since, self.config.committee());
            let is_backed = match ticket.kind {
                CheckpointKind::Plain => voters.for_plain.has_one_correct(),
                CheckpointKind::Dump => voters.for_dump.has_one_correct() && !doubt.lacks_room(),
            };
            if is_backed {
                backing = Backing::CorrectMember;
            }
        }
        judge(verdict, backing).map(Some)
    }

    async fn order_vote(&self, ticket: Ticket) -> Result<(), Refusal> {
        let vote = self.sign_acceptance(ticket.vote(self.config.me()).acceptance());
        let Some(answer) = self.submit_own(|salt| vote.into_request(salt)).await? else {
            let detail = "the vote was not ordered in time, but may still be ordered";
            return Err(Refusal::new(504, "deploy-unanswered", detail));
        };
        // The answer to the operator must count this vote.
        wait_until(STATUS_LAG_MAX, || self.published.size() > answer.proven.facts.index.0).await;
        Ok(())
    }
}

/// Returns the ticket for the checkpoint after a switch, if the version's checkpoints have votes.
fn next_ticket(
    states: &KeptStates,
    plan: &ProgramPlan,
    since: Index,
    version: &Digest,
) -> Option<Ticket> {
    let versions = states.versions();
    let interval = versions.interval_of(version, plan.checkpoint_entries)?;
    if interval == 0 || !versions.needs_checkpoint_votes(version) {
        return None;
    }
    let has_scripts = versions.rules_of(version)?.dump.is_some();
    Some(Ticket {
        since,
        kind: if has_scripts { CheckpointKind::Dump } else { CheckpointKind::Plain },
    })
}

/// Only the replica's own rehearsals end a hold. But a program that needs an operator's request
/// after each start can only have checkpoints on demand.
fn check_holds(holds: &[Hold], discarded: &DiscardedRoutes) -> Result<(), Refusal> {
    let refuses =
        |hold: &&Hold| hold.fault.kind != FaultKind::Unavailable && !hold.is_discarded(discarded);
    let Some(hold) = holds.iter().find(refuses) else { return Ok(()) };
    let detail = format!("no vote was cast (--discard / skips this check): {}", hold.reason());
    Err(Refusal::new(409, CHECKPOINT_HELD, detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_host::rehearsal::{Fault, Verdict};

    #[test]
    fn a_ticket_names_its_switch_and_its_kind_and_no_other_hash_is_one() {
        for kind in [CheckpointKind::Plain, CheckpointKind::Dump] {
            let ticket = Ticket { since: Index(70_000), kind };
            assert_eq!(Ticket::parse(&ticket.digest().to_string()), Some(ticket));
            for position in 0..32 {
                let mut other = ticket.digest();
                other.0[position] ^= 1;
                assert_eq!(Ticket::parse(&other.to_string()), None);
            }
        }
    }

    #[test]
    fn any_hold_for_lost_data_refuses_the_vote_unless_it_is_discarded() {
        let holds = [FaultKind::Unavailable, FaultKind::LostData].map(|kind| {
            let mut fault = Fault::of_program(kind, "GET /cart is empty".to_owned());
            fault.routes = vec!["/cart".to_owned()];
            Hold::after(None, Verdict::Failed(fault), Index(1)).unwrap()
        });
        let discarding = |route: &str| DiscardedRoutes::among(&[route.to_owned()]);
        assert_eq!(check_holds(&holds[..1], &discarding("/other")), Ok(()));
        assert_eq!(check_holds(&holds, &discarding("/cart")), Ok(()));
        let refusal = check_holds(&holds, &discarding("/other")).unwrap_err();
        assert!(refusal.code == CHECKPOINT_HELD && refusal.detail.contains("/cart"), "{refusal:?}");
    }
}
