//! Tells the replica which changes of members it may approve, and reports on them.

use super::backend::{Node, blocking};
use crate::inbox::Notice;
use quorate_config::{
    Config, Member,
    joint::change::{Accepted, check_next, describe, id_of},
};
use quorate_gateway::{
    codes,
    proposals::{AwaitedMember, OpenProposal, Proposals},
};
use quorate_host::InstanceState;
use quorate_replica::epochs::{
    Approvals, Stance,
    approval::{is_quorum, required_members},
};
use quorate_system::{clock::wall_clock, locked};
use quorate_types::{Refusal, ReplicaId};
use std::{sync::Arc, time::Duration};

const PERIOD: Duration = Duration::from_millis(500);

impl Node {
    pub(crate) async fn follow_proposals(self) {
        loop {
            let node = self.clone();
            let _ = blocking(move || node.review_proposals()).await;
            tokio::time::sleep(PERIOD).await;
        }
    }

    fn review_proposals(&self) {
        let accepted = Accepted::read(&self.config, wall_clock()).map(Arc::new);
        let mut open =
            self.status.latest().replica.map(|it| it.proposals.to_vec()).unwrap_or_default();
        if let Some(next) = accepted.clone().filter(|next| open.iter().all(|it| it.next != *next)) {
            open.push(Approvals { next, approvals: Vec::new() });
        }
        let (mut stance, mut proposals) = (Stance::default(), Vec::new());
        for approvals in &open {
            let checked = check_next(&self.config, &approvals.next)
                .map_err(|error| Refusal::new(409, error.code(), error.to_string()));
            let approvable = checked
                .as_ref()
                .map_err(Refusal::clone)
                .and_then(|after| self.check_releases(after).map(|()| after));
            if approvable.is_ok() && accepted.as_ref() == Some(&approvals.next) {
                stance.accepts.clone_from(&accepted);
            }
            let obstacle = approvable.and_then(|after| self.check_fit(after)).err();
            if obstacle.is_none() && approvals.is_accepted(self.config.policy()) {
                stance.is_fit_for = Some(approvals.next.digest());
            }
            proposals.push(self.report(approvals, checked.as_ref().ok(), obstacle));
        }
        if !open.is_empty() {
            // An earlier release would close its link on these messages.
            let receivers = self.links.states().filter(|it| it.up && it.takes_approvals);
            self.inbox.notify(Notice::Approve {
                stance,
                receivers: receivers.map(|it| it.peer).collect(),
            });
        }
        let needs_upgrade = self.outdated_peers().map(|it| it.0).collect();
        *locked(&self.proposals) =
            Proposals { epoch: self.config.policies().epoch().0, proposals, needs_upgrade };
    }

    fn outdated_peers(&self) -> impl Iterator<Item = ReplicaId> {
        self.links.states().filter(|it| it.up && !it.takes_approvals).map(|it| it.peer)
    }

    /// An earlier release would go on past the end slot, and so counts as faulty. Up to f that need
    /// not be ready are tolerated, or they would have a veto.
    fn check_releases(&self, after: &Config) -> Result<(), Refusal> {
        let (outdated, required) =
            (Vec::from_iter(self.outdated_peers()), required_members(after.policy()));
        let is_required =
            |id: &&ReplicaId| self.next_id(**id, after).is_some_and(|it| required.contains(&it));
        match outdated.iter().find(is_required).or(outdated.get(self.config.committee().f())) {
            Some(id) => Err(Refusal::new(
                409,
                "members-needs-upgrade",
                format!("{id} runs an earlier release; upgrade it first"),
            )),
            None => Ok(()),
        }
    }

    /// Checks that this node could begin the next epoch now (rule `all-are-ready`).
    fn check_fit(&self, after: &Config) -> Result<(), Refusal> {
        if let Some(reason) = self.not_ready_reason(&self.status.latest()) {
            return Err(reason);
        }
        if self
            .status
            .instance()
            .is_some_and(|it| !matches!(it.state(), InstanceState::InStep { .. }))
        {
            return Err(codes::NOT_READY.refusal("its instance of the service is not in step"));
        }
        let linked =
            self.config.committee().replicas().filter(|it| self.status.reachability.reaches(*it));
        if !is_quorum(after.policy(), linked.filter_map(|id| self.next_id(id, after))) {
            return Err(codes::NOT_READY.refusal("it reaches no quorum of the next members"));
        }
        Ok(())
    }

    fn next_id(&self, current: ReplicaId, after: &Config) -> Option<ReplicaId> {
        Some(after.member_with(&self.config.members().get(current.position())?.keys.cosign)?.id)
    }

    fn report(
        &self,
        approvals: &Approvals,
        after: Option<&Config>,
        obstacle: Option<Refusal>,
    ) -> OpenProposal {
        let (code, reason) = obstacle.map(|it| (it.code.to_owned(), it.detail)).unzip();
        let mut report = OpenProposal {
            proposal: id_of(&approvals.next),
            accepted: approvals.accepted_by().map(|it| it.0).collect(),
            needed: self.config.committee().quorum_min(),
            ready: approvals.ready().map(|it| it.0).collect(),
            reason,
            code,
            ..OpenProposal::default()
        };
        let (Some(after), [successor]) = (after, &approvals.next.successors[..]) else {
            return report;
        };
        let required = required_members(after.policy());
        let waiting = after
            .members()
            .iter()
            .filter(|it| required.contains(&it.id) && !report.ready.contains(&it.id.0));
        report.waiting = waiting.map(|it| self.awaited(it, report.reason.as_deref())).collect();
        report.changes = describe(&self.config, after);
        OpenProposal {
            policy: successor.policy.clone(),
            config: successor.config.clone(),
            ..report
        }
    }

    fn awaited(&self, member: &Member, own_reason: Option<&str>) -> AwaitedMember {
        let (me, current) = (self.config.me(), self.config.member_with(&member.keys.cosign));
        let reason = match current.map(|it| it.id) {
            Some(id) if id == me => own_reason.map(str::to_owned),
            Some(id) if self.status.reachability.reaches(id) => None,
            _ => Some(format!("it has no link with {me}")),
        };
        AwaitedMember {
            replica: member.id.0,
            gateway: current.map(|it| it.gateway.clone()),
            reason,
        }
    }
}
