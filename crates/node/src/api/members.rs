//! Tells the replica which changes of members it may approve, and reports on them.

mod fitness;
mod review;

use super::backend::{Node, blocking};
use crate::{inbox::Notice, link::Peer};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_config::{
    Config, Member,
    joint::change::{Accepted, check_next, describe, id_of, shared_keys, warnings},
};
use quorate_gateway::{
    codes,
    proposals::{AwaitedMember, OpenProposal, Proposals},
};
use quorate_replica::epochs::{Approvals, approval::required_members};
use quorate_system::{clock::wall_clock, files::ignore_not_found, locked};
use quorate_types::{Refusal, Wire};
use review::{Finding, NextKeys, Review};
use std::{sync::Arc, time::Duration};

const PERIOD: Duration = Duration::from_millis(500);

impl Node {
    pub(crate) async fn follow_proposals(self) {
        let (mut size, mut failures) = (u64::MAX, 0_u64);
        loop {
            let path = Accepted::path(&self.config);
            let opened = ignore_not_found(std::fs::File::open(&path).map(drop));
            failures = if opened.is_ok() { 0 } else { failures + 1 };
            // A command that runs as root needs a moment to hand the file over.
            if let (Err(error), 2) = (opened, failures) {
                tracing::warn!(path = %path.display(), %error, "the acceptance cannot be read");
            }
            let node = self.clone();
            let earlier_size = std::mem::replace(&mut size, self.status.certified_size());
            let _ = blocking(move || node.review_proposals(earlier_size)).await;
            tokio::time::sleep(PERIOD).await;
        }
    }

    fn review_proposals(&self, earlier_size: u64) {
        let joining = self.config.joining();
        let accepted =
            joining.cloned().or_else(|| Accepted::read(&self.config, wall_clock()).map(Arc::new));
        let mut open =
            self.status.latest().replica.map(|it| it.proposals.to_vec()).unwrap_or_default();
        if let Some(next) = accepted.clone().filter(|next| open.iter().all(|it| it.next != *next)) {
            open.push(Approvals { next, approvals: Vec::new() });
        }
        let (mut reviews, mut proposals) = (Vec::new(), Vec::new());
        for approvals in &open {
            let (review, successors) = self.review(approvals, earlier_size);
            proposals.push(self.report(approvals, &successors, review.finding.obstacle().cloned()));
            reviews.push(review);
        }
        let (stance, learners) = review::decide(reviews, accepted.as_ref(), joining.is_some());
        self.links.set_learners(learners);
        if !open.is_empty() {
            let learners = self.links.linked_learners().into_iter().map(|it| it.id);
            let receivers = self.links.linked().chain(learners).collect();
            self.inbox.notify(Notice::Approve { stance, receivers });
        }
        *locked(&self.proposals) =
            Proposals { epoch: self.config.policies().epoch().0, proposals, needs_upgrade: [] };
    }

    /// Returns the review of one proposal, and its successors if it is valid.
    fn review(&self, approvals: &Approvals, earlier_size: u64) -> (Review, Vec<Config>) {
        let is_accepted = approvals.is_accepted(self.config.policy());
        let review = |finding, learners| Review {
            next: approvals.next.clone(),
            is_accepted,
            learners,
            finding,
        };
        let checked = check_next(&self.config, &approvals.next)
            .and_then(|all| all[0].check_tenant_is_covered(&self.covered).map(|()| all));
        let successors = match checked {
            Ok(successors) => successors,
            Err(error) => {
                let reason = Refusal::new(409, error.code(), error.to_string());
                return (review(Finding::Invalid(reason), Vec::new()), Vec::new());
            }
        };
        let peer = |new: Member| Peer { id: new.id, address: new.address, key: new.keys.tls };
        let learners =
            self.config.learners(self.own_successor(&successors)).into_iter().map(peer).collect();
        let keys = self.prepare_epoch(&successors, is_accepted, earlier_size);
        (review(keys.map_or_else(Finding::NotReady, Finding::Ready), learners), successors)
    }

    /// It fetches secrets, calls gateways and starts a counter only once a quorum has accepted.
    fn prepare_epoch(
        &self,
        successors: &[Config],
        is_accepted: bool,
        earlier_size: u64,
    ) -> Result<NextKeys, Refusal> {
        let (after, mut counter) = (self.own_successor(successors), None);
        self.check_fit(after, earlier_size)?;
        if is_accepted {
            self.check_secret(after)?;
            self.check_other_groups(after, successors)?;
            counter = self.next_counter()?;
        }
        Ok(NextKeys { cosigner: self.next_cosigner(after)?, counter })
    }

    fn own_successor<'a>(&self, all: &'a [Config]) -> &'a Config {
        let own = self.config.members().get(self.config.me().position());
        all.iter()
            .find(|half| own.is_some_and(|it| half.member_with(&it.keys.cosign).is_some()))
            .unwrap_or(&all[0])
    }

    fn report(
        &self,
        approvals: &Approvals,
        successors: &[Config],
        obstacle: Option<Refusal>,
    ) -> OpenProposal {
        let is_fetching = self.config.joining().is_some()
            && self.status.latest().replica.is_none_or(|it| it.behind != Some(0));
        let obstacle = obstacle.or_else(|| {
            is_fetching.then(|| codes::LEARNER_BEHIND.refusal("it is fetching the log"))
        });
        let (code, reason) = obstacle.map(|it| (it.code.to_owned(), it.detail)).unzip();
        let mut report = OpenProposal {
            proposal: id_of(&approvals.next),
            accepted: approvals.accepted_by().map(|it| it.0).collect(),
            needed: self.config.committee().quorum_min(),

            reason,
            code,
            ..OpenProposal::default()
        };
        let Some(successor) = approvals.next.successors.first().filter(|_| !successors.is_empty())
        else {
            return report;
        };
        for (position, after) in successors.iter().enumerate() {
            let (required, ready) =
                (required_members(after.policy()), Vec::from_iter(approvals.ready(position)));
            for member in after.members() {
                let named = self
                    .config
                    .predecessor(member)
                    .filter(|_| successors.len() > 1)
                    .unwrap_or(member);
                if ready.contains(&member.id) {
                    report.ready.push(named.id.0);
                } else if required.contains(&member.id) {
                    report.waiting.push(self.awaited(named, after, report.reason.as_deref()));
                }
            }
        }
        report.changes = describe(&self.config, successors);
        let connected =
            Vec::from_iter(self.links.states().filter(|link| link.up).map(|link| link.peer));
        report.warnings = warnings(&self.config, successors, &connected);
        report.warnings.extend(shared_keys(&self.config, successors, &self.policy_tree()));
        OpenProposal {
            policy: successor.policy.clone(),
            config: successor.config.clone(),
            approvals: STANDARD.encode(approvals.to_wire()),
            ..report
        }
    }

    fn awaited(&self, member: &Member, after: &Config, own_reason: Option<&str>) -> AwaitedMember {
        let own = self.config.own_member().map(|it| it.keys);
        let known = self.config.predecessor(member).unwrap_or(member);
        let is_linked = self.reaches(member);
        // This page is public, and an operator's own address may not be.
        let mut listed = after
            .membership()
            .into_iter()
            .flat_map(|config| config.members.iter().chain(&config.previous));
        let is_public = listed.any(|other| other.address == known.address);
        let address = if is_public { &known.address } else { "another address from its own file" };
        let reason = if own == Some(known.keys) {
            own_reason.map(str::to_owned)
        } else {
            (!is_linked)
                .then(|| format!("it has no link with {}, which dials {address}", self.config.me()))
        };
        // Only a quorum's acceptance gives a new member a link, and so vouches for its URL.
        AwaitedMember {
            replica: member.id.0,
            name: Some(member.name.clone()),
            gateway: is_linked.then(|| known.gateway.clone()),
            reason,
        }
    }
}
