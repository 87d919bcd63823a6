//! Rehearses the program's checkpoints, and votes for them ([`CheckpointVote`]).
//!
//! A replica rehearses when the log has passed the interval, when an erasure needs a checkpoint,
//! when its program keeps failing or its timers make a replay long, or when f + 1 members have
//! voted. It votes unless it has a [`Hold`] or a doubt. In doubt it follows f + 1 others, of which
//! one is correct and has evidence. So does a replica whose instance is broken, because a
//! checkpoint is what repairs it.
//!
//! Once rehearsals have taken their share of the time, a checkpoint in which nothing is new gets
//! the vote without one. That never holds in an outage, when a program may be unable to save.
//!
//! A dump has its own interval and its own hold, and is always rehearsed. It counts only once a
//! call follows it, so a quiet replica orders one. If it fails before that call, the replica votes
//! for a plain checkpoint, which gives it up.

mod budget;
mod deadline;
mod round;
pub(super) mod tail;

use crate::{
    api::backend::{Node, blocking},
    record::Organisations,
};
use budget::{Budget, DumpPause};
use deadline::{Deadline, Prospect};
use quorate_host::{
    CheckpointKind, CheckpointVote, InstanceMetrics, InstanceState,
    program::ProgramPlan,
    rehearsal::{DiscardedRoutes, Hold, Rehearser, Verdict},
};
use quorate_ledger::FileDisk;
use quorate_replica::{instance::FIRST_INDEX, reads::probe};
use quorate_store::states::DumpCause;
use quorate_system::clock::wall_clock;
use quorate_types::{Digest, Index, UnixMillis};
use round::{Round, Situation, Track};
use std::time::Duration;
use tail::Tail;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

const PERIOD: Duration = Duration::from_millis(100);

/// The pause after a vote that was not ordered.
const VOTE_PAUSE: Duration = Duration::from_secs(1);

/// How long a dump waits for a client's call. Each replica waits a little longer than the last.
const PROBE_PAUSE: Duration = Duration::from_secs(2);

/// The same after a deployment, which a call makes permanent, and after a probe that has failed.
const NEW_PROGRAM_PAUSE: Duration = Duration::from_secs(600);
const PROBE_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// How long a replica whose budget is spent waits for the others' votes, before it rehearses. The
/// slowest one is always overtaken, so it covers nothing, and would copy the files every time.
const WAIT_FOR_OTHERS: Duration = Duration::from_secs(2);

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
        plain_budget: Budget::new(Instant::now()),
        dump_budget: Budget::new(Instant::now()),
        dump_pause: None,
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
    plain_budget: Budget,
    dump_budget: Budget,
    dump_pause: Option<DumpPause>,
    round: Option<Round>,
}

impl Voter<'_> {
    async fn step(&mut self) {
        let start = self.instance.last_start();
        let mut round = match self.round.take() {
            Some(round) if round.start == start => round,
            previous => {
                self.keep_names().await;
                let mut round = self.begin_round().await;
                if let Some(previous) = &previous {
                    round.follow(previous);
                }
                self.instance.votes.publish_hold(self.hold_reason(&round));
                round
            }
        };
        self.follow_given_up_dumps(&round);
        let is_broken = self.instance.is_broken();
        let has_deadline = self.node.config.file().log.erase_after_days.is_some();
        let has_task = round.plain.interval > 0 && (round.needs_votes || has_deadline);
        if (has_task || is_broken || round.probe_at.is_some()) && self.read(&mut round.tail).await {
            if round.note_outage(self.instance.failed_calls().needs_restart()) {
                info!("the program keeps failing, so a checkpoint should restart it");
                self.plain_budget = Budget::new(Instant::now());
            }
            let situation = Situation {
                me: self.node.config.me(),
                committee: self.node.config.committee(),
                is_erasure_due: self.watch_deadline(&round),
                has_long_timers: self.instance.timers.needs_checkpoint(),
                may_retry_dump: self.dump_budget.may_retry(Instant::now()),
                is_dump_paused: self
                    .dump_pause
                    .as_ref()
                    .is_some_and(|it| it.lasts_at(Instant::now())),
                now: Instant::now(),
            };
            let failed = self.instance.dumps.failure().map(|dump| dump.entry);
            if let Some(vote) = round.vote_to_give_up(situation, failed) {
                info!(has_failed_here = failed.is_some(), "voting to give up a dump");
                self.vote(vote.since, vote.kind).await;
            } else if let Some(vote) = round.vote_to_follow(situation, is_broken) {
                info!(kind = ?vote.kind, "following the votes of other members for a checkpoint");
                self.vote(vote.since, vote.kind).await;
            } else if !is_broken && (self.is_in_step() || round.tail.has_outage()) {
                self.call_after_dump(&mut round).await;
                if let Some(kind) = round.next_vote(situation) {
                    self.rehearse_and_vote(&mut round, kind).await;
                }
            }
        }
        self.round = Some(round);
    }

    /// Notes the names of the signers' keys after each switch, long before their version is
    /// removed.
    async fn keep_names(&self) {
        let data = self.node.config.data();
        if let Ok(Err(error)) =
            blocking(move || Organisations::in_folder(&data).add_to(&data)).await
        {
            warn!(%error, code = "program-files", "the log may lose the names of its signers");
        }
    }

    fn is_in_step(&self) -> bool {
        matches!(self.instance.state(), InstanceState::InStep { .. })
    }

    fn hold_reason(&self, round: &Round) -> Option<String> {
        round.hold_reason().or_else(|| self.dump_pause.as_ref().map(DumpPause::reason))
    }

    /// Pauses dumps after one that the log has given up, until members can sign a later state.
    fn follow_given_up_dumps(&mut self, round: &Round) {
        let has_ended = |pause: &mut DumpPause| {
            let offered = self.plan.store().states().offered();
            offered.last().is_some_and(|state| state.next >= pause.entry)
        };
        if let Some(dump) = self.instance.dumps.take_given_up() {
            let earlier = self.dump_pause.take();
            self.dump_pause =
                Some(DumpPause::after(earlier, dump.entry, dump.cause, Instant::now()));
        } else if self.dump_pause.take_if(has_ended).is_none() {
            return;
        }
        self.instance.votes.publish_hold(self.hold_reason(round));
    }

    async fn begin_round(&mut self) -> Round {
        let start = self.instance.last_start();
        let since = start.map_or(FIRST_INDEX, |(since, _version)| since);
        let states = self.plan.store().states();
        let versions = states.versions();
        let version = start.map_or(Digest::ZERO, |(_since, version)| version);
        let interval = versions.interval_of(&version, self.plan.checkpoint_entries).unwrap_or(0);
        let plain = self.begin_track(CheckpointKind::Plain, since, interval).await;
        let mut tail = Tail::new(since);
        let mut dump = None;
        if let Some(rules) = versions.rules_of(&version).and_then(|rules| rules.dump) {
            let last = states.last_dump().min(since);
            dump =
                Some(self.begin_track(CheckpointKind::Dump, last, rules.interval(interval)).await);
            tail.first_request = self.first_request_in(last, since).await;
        }
        let probe_at = states.pending_dump().map(|cause| {
            let own = Instant::now() + PROBE_PAUSE * (u32::from(self.node.config.me().0) + 1);
            if cause == DumpCause::NewProgram { own + NEW_PROGRAM_PAUSE } else { own }
        });
        let needs_votes = versions.needs_checkpoint_votes(&version);
        let round = Round {
            start,
            needs_votes,
            gives_up_dumps: versions.rules_of(&version).is_some_and(|rules| rules.gives_up_dumps()),
            tail,
            plain,
            dump,
            split_at: None,
            split_time: round::SPLIT_TIME,
            probe_at,
            is_rehearsed: versions.rules_of(&version).is_some_and(|rules| rules.can_be_sealed()),
            needs_restart: false,
        };
        self.instance.votes.publish_erasure(None);
        self.instance.votes.publish_voters(Vec::new());
        round
    }

    async fn begin_track(&self, kind: CheckpointKind, since: Index, interval: u64) -> Track {
        let mut hold = Hold::read(&self.node.config.data(), kind, since);
        hold.take_if(|hold| hold.is_discarded(&self.discarded));
        self.store(hold.clone(), kind).await;
        Track { since, interval, hold, doubt: None, is_cleared: false }
    }

    /// Returns the time of a client's first request in these entries. No plain checkpoint after a
    /// dump has erased it.
    async fn first_request_in(&self, first: Index, end: Index) -> Option<UnixMillis> {
        let chain = self.node.config.rules();
        let read = self.node.read_log(move |log| {
            let mut earlier = Tail::new(first);
            let items = log.items(first.max(Index(log.pruned()))).map_while(Result::ok);
            for (entry, item) in items {
                if entry >= end || earlier.first_request.is_some() {
                    break;
                }
                earlier.add(chain, entry, &item);
            }
            earlier.first_request
        });
        read.await.ok()?
    }

    /// Orders a probe if the last dump lacks its call. Otherwise a quiet service would never prune.
    async fn call_after_dump(&self, round: &mut Round) {
        let tail = &round.tail;
        if tail.has_call_since(tail.since) || round.tail.is_decided(self.node.config.committee()) {
            round.probe_at = None;
        } else if round.probe_at.is_some_and(|due| due <= Instant::now()) {
            if !matches!(self.node.submit_own(probe).await, Ok(Some(_))) {
                debug!("the call after a dump was not ordered");
            }
            round.probe_at = Some(Instant::now() + PROBE_RETRY_PAUSE);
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
            let members = self.node.config.committee().replicas();
            let voters = members.filter(|member| tail.has_voted(*member, tail.since));
            self.instance.votes.publish_voters(voters.map(|member| member.0).collect());
        }
        tail.next >= end
    }

    /// Publishes the warning about an erasure. Returns whether that needs a checkpoint now.
    fn watch_deadline(&self, round: &Round) -> bool {
        let days = self.node.config.file().log.erase_after_days;
        let (Some(days), Some(request), 1..) =
            (days, round.tail.first_request, round.plain.interval)
        else {
            return false;
        };
        let prospect = match self.hold_reason(round) {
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

    fn budget(&mut self, kind: CheckpointKind) -> &mut Budget {
        match kind {
            CheckpointKind::Plain => &mut self.plain_budget,
            CheckpointKind::Dump => &mut self.dump_budget,
        }
    }

    async fn rehearse_and_vote(&mut self, round: &mut Round, kind: CheckpointKind) {
        let may_skip = kind == CheckpointKind::Plain && !round.tail.has_outage();
        let track = round.track(kind);
        if track.is_held() {
            if self.budget(kind).may_retry(Instant::now()) {
                self.rehearse_and_judge(round, kind, Duration::ZERO).await;
            }
        } else if !track.is_cleared {
            match self.rehearsal_due_in(may_skip).await {
                Some(pause) => self.rehearse_and_judge(round, kind, pause).await,
                None => track.is_cleared = true,
            }
        }
        if round.track(kind).is_cleared {
            self.vote(round.tail.since, kind).await;
        }
    }

    /// Returns `None` if a checkpoint without a hold or a doubt needs no rehearsal.
    async fn rehearsal_due_in(&mut self, may_skip: bool) -> Option<Duration> {
        let began = Instant::now();
        if self.discarded.covers_all() {
            info!("voting for a checkpoint without a rehearsal, as `discard` asks");
            return None;
        }
        if !may_skip || !self.plain_budget.is_spent(began) {
            return Some(Duration::ZERO);
        }
        let new = self.rehearser.find_new_kind(&self.discarded).await;
        self.plain_budget.charge_unfinished(began.elapsed(), Instant::now());
        let ms = began.elapsed().as_millis();
        match &new {
            Some(new) => info!(ms, new, "a checkpoint has something that no rehearsal has covered"),
            None => info!(ms, "voting for a checkpoint without a rehearsal, as nothing is new"),
        }
        new.map(|_new| WAIT_FOR_OTHERS)
    }

    /// Rehearses after a pause, and notes in the track whether the replica may vote.
    async fn rehearse_and_judge(
        &mut self,
        round: &mut Round,
        kind: CheckpointKind,
        pause: Duration,
    ) {
        let began = Instant::now() + pause;
        let verdict = self.rehearse(round, kind, pause).await;
        let took = began.elapsed();
        let Some(verdict) = verdict else {
            info!(ms = took.as_millis(), "a switch or a deployment has overtaken a rehearsal");
            return self.plain_budget.charge_unfinished(took, Instant::now());
        };
        log_verdict(&verdict, kind, took);
        if kind == CheckpointKind::Dump {
            self.plain_budget.charge_unfinished(took, Instant::now());
        }
        let track = round.track(kind);
        let had_hold = track.hold.is_some();
        track.judge(verdict);
        let is_ending = track.hold.as_ref().is_some_and(Hold::is_ending);
        self.budget(kind).charge(took, track.is_held() && !is_ending, Instant::now());
        if had_hold || track.hold.is_some() {
            self.store(track.hold.clone(), kind).await;
        }
        self.instance.votes.publish_hold(self.hold_reason(round));
    }

    /// Returns `None` if a switch or a deployment's rehearsal has made the verdict useless.
    async fn rehearse(
        &self,
        round: &mut Round,
        kind: CheckpointKind,
        pause: Duration,
    ) -> Option<Verdict> {
        let earlier = round.track(kind).hold.as_ref().map(|hold| hold.fault.clone());
        let decided = async {
            while !round.tail.is_decided(self.node.config.committee())
                && self.instance.last_start() == round.start
            {
                sleep(PERIOD).await;
                self.read(&mut round.tail).await;
            }
        };
        let rehearsal = async {
            sleep(pause).await;
            info!(?kind, "a rehearsal begins");
            self.rehearser.checkpoint(kind, self.discarded.clone(), earlier.as_ref()).await
        };
        let verdict = tokio::select! {
            verdict = rehearsal => verdict,
            () = decided => None,
        };
        if self.instance.last_start() == round.start { verdict } else { None }
    }

    async fn vote(&self, since: Index, kind: CheckpointKind) {
        let vote = CheckpointVote { replica: self.node.config.me(), since, kind };
        let acceptance = self.node.sign_acceptance(vote.acceptance());
        let logged = self.node.submit_own(|salt| acceptance.into_request(salt)).await;
        if !matches!(logged, Ok(Some(_))) {
            debug!("the vote for a checkpoint was not ordered");
            sleep(VOTE_PAUSE).await;
        }
    }

    async fn store(&self, hold: Option<Hold>, kind: CheckpointKind) {
        let data = self.node.config.data();
        if let Ok(Err(error)) = blocking(move || Hold::store(hold.as_ref(), &data, kind)).await {
            warn!(%error, code = "program-files", "a restart may forget that a checkpoint is held");
        }
    }
}

fn log_verdict(verdict: &Verdict, kind: CheckpointKind, took: Duration) {
    let ms = took.as_millis();
    let name = if kind == CheckpointKind::Dump { "a dump" } else { "a checkpoint" };
    match verdict {
        Verdict::Passed(pass) => info!(ms, requests = pass.requests, "{name} was rehearsed"),
        Verdict::Exempt(reason) => info!(reason, "{name} is not rehearsed"),
        Verdict::Untested(reason) => info!(ms, reason, "{name} is untested"),
        Verdict::Failed(_) => info!(ms, "the rehearsal of {name} has failed"),
    }
}
