//! Rehearses the program's checkpoints, and votes for them ([`CheckpointVote`]).
//!
//! A replica rehearses when the log has passed the interval, when an erasure needs a checkpoint, or
//! when f + 1 members have voted. It votes unless it has a [`Hold`]. A replica whose instance is
//! broken cannot rehearse, and follows f + 1 others, because a checkpoint is what repairs it.

mod budget;
mod deadline;
mod tail;

use crate::api::backend::{Node, blocking};
use budget::Budget;
use deadline::{Deadline, Prospect};
use quorate_host::{
    CheckpointVote, InstanceMetrics, InstanceState,
    program::{ProgramPlan, versions::ProgramVersions},
    rehearsal::{DiscardedRoutes, Hold, Rehearser, Verdict},
};
use quorate_ledger::FileDisk;
use quorate_replica::instance::FIRST_INDEX;
use quorate_system::clock::wall_clock;
use quorate_types::{Digest, Index};
use std::time::Duration;
use tail::Tail;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

const PERIOD: Duration = Duration::from_millis(100);

/// The pause after a vote that was not ordered.
const VOTE_PAUSE: Duration = Duration::from_secs(1);

/// How many entries one step reads.
const ENTRIES_PER_STEP: usize = 10_000;

/// Votes until the epoch ends. Returns at once if this replica has no such votes.
pub(crate) async fn vote_for_checkpoints(node: Node) {
    let (Some(plan), Some(instance), Some(rehearser)) =
        (node.config.program(), node.status.instance(), &node.rehearser)
    else {
        return;
    };
    if !node.config.layer2().is_empty() || node.config.joining().is_some() {
        return;
    }
    let mut voter = Voter {
        node: &node,
        plan,
        instance,
        rehearser,
        discarded: DiscardedRoutes::among(&node.config.file().instance.discard),
        budget: Budget::new(Instant::now()),
        round: None,
    };
    loop {
        sleep(PERIOD).await;
        voter.step().await;
    }
}

struct Voter<'a> {
    node: &'a Node,
    plan: &'a ProgramPlan,
    instance: &'a InstanceMetrics,
    rehearser: &'a Rehearser<FileDisk>,
    discarded: DiscardedRoutes,
    budget: Budget,
    round: Option<Round>,
}

/// The time from one switch to the next.
struct Round {
    /// What the instance has published about its start.
    start: Option<(Index, Digest)>,
    /// It is 0 without checkpoints.
    interval: u64,
    needs_votes: bool,
    tail: Tail,
    hold: Option<Hold>,
    /// Whether the replica has resolved to vote, so that a lost vote needs no further rehearsal.
    is_cleared: bool,
}

impl Voter<'_> {
    async fn step(&mut self) {
        let start = self.instance.last_start();
        let mut round = match self.round.take() {
            Some(round) if round.start == start => round,
            _ => self.begin_round().await,
        };
        let is_broken = self.instance.is_broken();
        let has_deadline = self.node.config.file().log.erase_after_days.is_some();
        let has_task = round.interval > 0 && (round.needs_votes || has_deadline);
        if (has_task || is_broken) && self.read(&mut round.tail).await {
            let is_erasure_due = self.watch_deadline(&round);
            if is_broken {
                self.follow_others(&mut round).await;
            } else if self.should_rehearse(&round, is_erasure_due) {
                self.rehearse_and_vote(&mut round).await;
            }
        }
        self.round = Some(round);
    }

    async fn begin_round(&mut self) -> Round {
        let start = self.instance.last_start();
        let since = start.map_or(FIRST_INDEX, |(since, _version)| since);
        let versions = ProgramVersions::beside(&self.plan.home);
        let version = start.map_or(Digest::ZERO, |(_since, version)| version);
        let data = self.node.config.data();
        let mut hold = Hold::read(&data, since);
        hold.take_if(|hold| hold.is_discarded(&self.discarded));
        self.publish(hold.as_ref()).await;
        self.instance.votes.publish_erasure(None);
        Round {
            start,
            interval: versions.interval_of(&version, self.plan.checkpoint_entries).unwrap_or(0),
            needs_votes: versions.needs_checkpoint_votes(&version),
            tail: Tail::new(since),
            hold,
            is_cleared: false,
        }
    }

    /// Reads new entries. Returns whether it has reached the log's end.
    async fn read(&self, tail: &mut Tail) -> bool {
        let end = Index(self.node.published.size());
        if tail.next < end {
            let chain = self.node.config.rules();
            let mut longer = tail.clone();
            let read = self.node.read_log(move |log| {
                let items = log.items(longer.next.max(Index(log.pruned())));
                for (entry, item) in items.take(ENTRIES_PER_STEP).map_while(Result::ok) {
                    longer.add(chain, entry, &item);
                }
                longer
            });
            if let Ok(longer) = read.await {
                *tail = longer;
            }
        }
        tail.next >= end
    }

    /// Publishes the warning about an erasure. Returns whether that needs a checkpoint now.
    fn watch_deadline(&self, round: &Round) -> bool {
        let days = self.node.config.file().log.erase_after_days;
        let (Some(days), Some(request), 1..) = (days, round.tail.first_request, round.interval)
        else {
            return false;
        };
        let prospect = match &round.hold {
            _ if !round.needs_votes => Prospect::NeedsOperators,
            Some(_) => Prospect::Held,
            None => Prospect::Voted,
        };
        let deadline = Deadline { request, days };
        // After a long stop, this replica's vote is late too.
        let has_voted = round.tail.has_voted(self.node.config.me(), round.tail.since);
        if prospect != Prospect::Voted || has_voted {
            self.instance.votes.publish_erasure(deadline.warning(prospect, wall_clock()));
        }
        deadline.wants_checkpoint(wall_clock())
    }

    fn should_rehearse(&self, round: &Round, is_erasure_due: bool) -> bool {
        let Round { tail, interval, .. } = round;
        let committee = self.node.config.committee();
        if !round.needs_votes
            || *interval == 0
            || !matches!(self.instance.state(), InstanceState::InStep { .. })
            || tail.has_voted(self.node.config.me(), tail.since)
            || tail.is_decided(committee)
        {
            return false;
        }
        is_erasure_due
            || tail.has_passed(*interval)
            || tail.wanted_by_others(committee) == Some(tail.since)
    }

    async fn rehearse_and_vote(&mut self, round: &mut Round) {
        let began = Instant::now();
        let is_exempt = self.discarded.covers_all() || self.budget.is_spent(began);
        if round.hold.is_some() && !self.budget.may_retry(began) {
            return;
        }
        if round.hold.is_some() || !(round.is_cleared || is_exempt) {
            let verdict = self.rehearse(round).await;
            let took = began.elapsed();
            let Some(verdict) = verdict else {
                info!(ms = took.as_millis(), "a switch or a deployment has overtaken a rehearsal");
                return self.budget.charge_unfinished(took, Instant::now());
            };
            log_verdict(&verdict, took);
            let had_hold = round.hold.is_some();
            round.hold = Hold::after(round.hold.take(), verdict, round.tail.since);
            let is_held = round.hold.as_ref().is_some_and(|hold| !hold.is_ending());
            self.budget.charge(took, is_held, Instant::now());
            if had_hold || round.hold.is_some() {
                self.publish(round.hold.as_ref()).await;
            }
        }
        if round.hold.is_none() {
            if is_exempt && !round.is_cleared {
                info!(
                    "voting for a checkpoint without a rehearsal, as `discard` or their time asks"
                );
            }
            round.is_cleared = true;
            self.vote(round.tail.since).await;
        }
    }

    /// Returns `None` if a switch or a deployment's rehearsal has made the verdict useless.
    async fn rehearse(&self, round: &mut Round) -> Option<Verdict> {
        let earlier = round.hold.as_ref().map(|hold| &hold.fault);
        let decided = async {
            while !round.tail.is_decided(self.node.config.committee())
                && self.instance.last_start() == round.start
            {
                sleep(PERIOD).await;
                self.read(&mut round.tail).await;
            }
        };
        let verdict = tokio::select! {
            verdict = self.rehearser.checkpoint(self.discarded.clone(), earlier) => verdict,
            () = decided => None,
        };
        if self.instance.last_start() == round.start { verdict } else { None }
    }

    async fn follow_others(&self, round: &mut Round) {
        let Some(since) = round.tail.wanted_by_others(self.node.config.committee()) else { return };
        let is_held = round.hold.as_ref().is_some_and(|hold| hold.applies_after(since));
        if !is_held && !round.tail.has_voted(self.node.config.me(), since) {
            self.vote(since).await;
        }
    }

    async fn vote(&self, since: Index) {
        let vote = CheckpointVote { replica: self.node.config.me(), since };
        let acceptance = self.node.sign_acceptance(vote.acceptance());
        let logged = self.node.submit_own(|salt| acceptance.into_request(salt)).await;
        if !matches!(logged, Ok(Some(_))) {
            debug!("the vote for a checkpoint was not ordered");
            sleep(VOTE_PAUSE).await;
        }
    }

    async fn publish(&self, hold: Option<&Hold>) {
        self.instance.votes.publish_hold(hold.map(Hold::reason));
        let data = self.node.config.data();
        let hold = hold.cloned();
        if let Ok(Err(error)) = blocking(move || Hold::store(hold.as_ref(), &data)).await {
            warn!(%error, code = "program-files", "a restart may forget that a checkpoint is held");
        }
    }
}

fn log_verdict(verdict: &Verdict, took: Duration) {
    let ms = took.as_millis();
    match verdict {
        Verdict::Passed(pass) => info!(ms, requests = pass.requests, "a checkpoint was rehearsed"),
        Verdict::Untested(reason) => info!(ms, reason, "a checkpoint is untested"),
        Verdict::Failed(_) => info!(ms, "the rehearsal of a checkpoint has failed"),
    }
}
