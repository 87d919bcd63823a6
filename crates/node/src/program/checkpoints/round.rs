//! Decides which kind of checkpoint a replica rehearses next, between two switches.

use super::tail::Tail;
use quorate_host::{
    CheckpointKind, CheckpointVote,
    rehearsal::{Doubt, Hold, Verdict},
};
use quorate_types::{Committee, Digest, Index, ReplicaId};
use std::time::Duration;
use tokio::time::Instant;

/// How long the votes for a dump may lack one, before their voters settle for a plain checkpoint.
pub(super) const SPLIT_TIME: Duration = Duration::from_secs(120);

/// That time doubles with each split, so that a slow member's vote comes in time at last.
const SPLIT_TIME_MAX: Duration = Duration::from_secs(3840);

/// The time from one switch to the next.
pub(super) struct Round {
    /// What the instance has published about its start.
    pub(super) start: Option<(Index, Digest)>,
    pub(super) needs_votes: bool,
    /// Whether the version has dumps, and an edition that can give one up.
    pub(super) gives_up_dumps: bool,
    pub(super) tail: Tail,
    pub(super) plain: Track,
    /// `None` unless the version has dump scripts.
    pub(super) dump: Option<Track>,
    /// Since when a quorum has voted, without agreeing on a kind.
    pub(super) split_at: Option<Instant>,
    pub(super) split_time: Duration,
    /// When the replica orders a call, if a dump still lacks one.
    pub(super) probe_at: Option<Instant>,
    /// Whether the version has rehearsals. Without one, a restart could drop its data.
    pub(super) is_rehearsed: bool,
    /// Whether the program keeps failing, so that the replica wants a checkpoint to restart it.
    pub(super) needs_restart: bool,
}

/// The way to the next checkpoint of one kind.
pub(super) struct Track {
    /// The first entry after the last one.
    pub(super) since: Index,
    /// It is 0 without checkpoints.
    pub(super) interval: u64,
    pub(super) hold: Option<Hold>,
    pub(super) doubt: Option<Doubt>,
    /// Whether the replica has resolved to vote, so that a lost vote needs no further rehearsal.
    pub(super) is_cleared: bool,
}

impl Track {
    /// Whether the replica withholds a vote of its own.
    pub(super) fn is_held(&self) -> bool {
        self.hold.is_some() || self.doubt.is_some()
    }

    /// Takes the verdict of a rehearsal.
    pub(super) fn judge(&mut self, verdict: Verdict) {
        self.doubt = Doubt::after(&verdict);
        self.hold = Hold::after(self.hold.take(), verdict, self.since);
        self.is_cleared = !self.is_held();
    }
}

/// What a replica knows besides its round.
#[derive(Clone, Copy)]
pub(super) struct Situation {
    pub(super) me: ReplicaId,
    pub(super) committee: Committee,
    pub(super) is_erasure_due: bool,
    /// Whether a restart would take long to fire the program's timers again.
    pub(super) has_long_timers: bool,
    /// Whether a dump that is held may be rehearsed again.
    pub(super) may_retry_dump: bool,
    /// Whether no dump is tried yet, because the last one was given up.
    pub(super) is_dump_paused: bool,
    pub(super) now: Instant,
}

impl Round {
    pub(super) fn track(&mut self, kind: CheckpointKind) -> &mut Track {
        match &mut self.dump {
            Some(dump) if kind == CheckpointKind::Dump => dump,
            _ => &mut self.plain,
        }
    }

    /// If the previous round has ended without a dump, keeps its doubt about that. After a split,
    /// it waits longer for the next one to end.
    pub(super) fn follow(&mut self, previous: &Self) {
        let last_dump = |round: &Self| round.dump.as_ref().map(|dump| dump.since);
        if last_dump(self) == last_dump(previous) {
            let factor = if previous.split_at.is_some() { 2 } else { 1 };
            self.split_time = SPLIT_TIME_MAX.min(previous.split_time * factor);
            if let Some((dump, earlier)) = self.dump.as_mut().zip(previous.dump.as_ref()) {
                dump.doubt.clone_from(&earlier.doubt);
            }
        }
    }

    /// Notes an outage, once. `has_failed` is whether this replica's own instance keeps failing,
    /// because the log also has reads that have timed out harmlessly.
    pub(super) fn note_outage(&mut self, has_failed: bool) -> bool {
        let is_new =
            !self.needs_restart && self.is_rehearsed && has_failed && self.tail.has_outage();
        self.needs_restart |= is_new;
        is_new
    }

    /// Returns why this replica withholds a vote, if it does.
    pub(super) fn hold_reason(&self) -> Option<String> {
        let of_dump = || self.dump.as_ref()?.hold.as_ref().map(Hold::reason_against_dump);
        let of_doubt = || self.doubts().next().map(Doubt::reason);
        self.plain.hold.as_ref().map(Hold::reason).or_else(of_dump).or_else(of_doubt)
    }

    fn doubts(&self) -> impl Iterator<Item = &Doubt> {
        [&self.plain].into_iter().chain(&self.dump).filter_map(|track| track.doubt.as_ref())
    }

    /// Returns the vote of a replica that cannot judge for itself, once a correct member has cast
    /// it. No hold is ever overruled.
    pub(super) fn vote_to_follow(
        &self,
        Situation { me, committee, .. }: Situation,
        is_broken: bool,
    ) -> Option<CheckpointVote> {
        let since = self.tail.wanted_by_others(committee)?;
        let is_held = self.plain.hold.as_ref().is_some_and(|hold| hold.applies_after(since));
        let is_in_doubt = since == self.tail.since && self.doubts().next().is_some();
        if is_held || !(is_broken || is_in_doubt) {
            return None;
        }
        let voters = self.tail.voters(since, committee);
        let holds_dump = self.dump.as_ref().is_some_and(|dump| dump.hold.is_some());
        let may_dump = !holds_dump && !self.doubts().any(Doubt::lacks_room);
        let kind = if may_dump && voters.for_dump.has_one_correct() {
            CheckpointKind::Dump
        } else if (is_broken || self.plain.doubt.is_some()) && voters.for_plain.has_one_correct() {
            CheckpointKind::Plain
        } else {
            return None;
        };
        Some(CheckpointVote { replica: me, since, kind }).filter(|vote| !self.tail.has_cast(*vote))
    }

    /// Returns the vote that gives up a dump that has `failed` here, or at a correct member.
    /// Without a call since its switch, a restart can lose nothing, so no rehearsal is needed.
    pub(super) fn vote_to_give_up(
        &self,
        Situation { me, committee, .. }: Situation,
        failed: Option<Index>,
    ) -> Option<CheckpointVote> {
        let voters = |since: &Index| self.tail.voters(*since, committee);
        let backed = self.tail.wanted_by_others(committee);
        let is_backed = |since: &Index| voters(since).for_plain.has_one_correct();
        let backed = backed.filter(|since| self.gives_up_dumps && is_backed(since));
        let since = failed.max(backed).filter(|since| *since >= self.tail.since)?;
        let vote = CheckpointVote { replica: me, since, kind: CheckpointKind::Plain };
        let is_open = !self.tail.has_call_since(since) && voters(&since).decision().is_none();
        (is_open && !self.tail.has_cast(vote)).then_some(vote)
    }

    /// Returns the checkpoint that the replica should rehearse and vote for now.
    pub(super) fn next_vote(&mut self, situation: Situation) -> Option<CheckpointKind> {
        let Situation { committee, now, .. } = situation;
        if !self.needs_votes || self.plain.interval == 0 || self.tail.is_decided(committee) {
            return None;
        }
        let is_split = self.tail.voters(self.tail.since, committee).all.is_quorum();
        self.split_at = is_split.then(|| self.split_at.unwrap_or(now));
        if self.wants_dump(situation) {
            return Some(CheckpointKind::Dump);
        }
        self.wants_plain(situation).then_some(CheckpointKind::Plain)
    }

    fn has_cast(&self, replica: ReplicaId, kind: CheckpointKind) -> bool {
        self.tail.has_cast(CheckpointVote { replica, since: self.tail.since, kind })
    }

    fn wants_dump(&self, situation: Situation) -> bool {
        let Some(dump) = &self.dump else { return false };
        if self.plain.is_held()
            || situation.is_dump_paused
            || dump.is_held() && !situation.may_retry_dump
            || self.has_cast(situation.me, CheckpointKind::Dump)
        {
            return false;
        }
        situation.is_erasure_due
            || self.tail.has_passed(dump.interval, dump.since)
            || self.tail.voters(self.tail.since, situation.committee).for_dump.has_one_correct()
    }

    fn wants_plain(&self, situation: Situation) -> bool {
        if self.has_cast(situation.me, CheckpointKind::Plain) {
            return false;
        }
        let Self { tail, plain, .. } = self;
        // Votes for a dump do not count here, because an erasure would bring them in every round.
        let is_due = self.needs_restart
            || situation.has_long_timers
            || tail.has_passed(plain.interval, tail.since)
            || tail.wanted_by_others(situation.committee) == Some(tail.since)
                && tail.voters(tail.since, situation.committee).for_plain.has_one_correct();
        if self.has_cast(situation.me, CheckpointKind::Dump) {
            let has_waited = |began: Instant| situation.now >= began + self.split_time;
            return is_due && self.split_at.is_some_and(has_waited);
        }
        // With scripts, no plain checkpoint erases. But its hold must be able to end.
        let helps_erasure = self.dump.is_none() || plain.is_held();
        is_due || situation.is_erasure_due && helps_erasure
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::tail::tests::{SINCE, committee, tail},
        CheckpointKind::*,
        *,
    };
    use quorate_host::rehearsal::{Fault, FaultKind, NO_ROOM, Pass};

    /// The last dump was at entry 1.
    fn round(entries: &str, dump_interval: u64) -> Round {
        let track =
            |since, interval| Track { since, interval, hold: None, doubt: None, is_cleared: false };
        Round {
            start: None,
            needs_votes: true,
            gives_up_dumps: true,
            tail: tail(entries),
            plain: track(SINCE, 10),
            dump: Some(track(Index(1), dump_interval)),
            split_at: None,
            split_time: SPLIT_TIME,
            probe_at: None,
            is_rehearsed: true,
            needs_restart: false,
        }
    }

    fn situation() -> Situation {
        Situation {
            me: ReplicaId(0),
            committee: committee(),
            is_erasure_due: false,
            has_long_timers: false,
            may_retry_dump: false,
            is_dump_paused: false,
            now: Instant::now(),
        }
    }

    #[test]
    fn a_dump_follows_its_interval_an_erasure_or_a_correct_member() {
        for (entries, dump_interval, expected) in [
            ("c", 20, None),
            ("c c c c c", 40, Some(Plain)),
            ("c c c c c", 20, Some(Dump)),
            ("c c c c c d0@15", 20, None),
            ("c d3@15", 40, None),
            ("c d3@15 2@15", 40, None),
            ("c 3@15 2@15", 40, Some(Plain)),
            ("c 0@15 d3@15 d2@15", 40, Some(Dump)),
        ] {
            assert_eq!(round(entries, dump_interval).next_vote(situation()), expected, "{entries}");
        }
        let erasing = Situation { is_erasure_due: true, ..situation() };
        assert_eq!(round("e", 40).next_vote(erasing), Some(Dump));
    }

    #[test]
    fn long_timers_cause_a_checkpoint_only_with_an_interval() {
        let ticking = Situation { has_long_timers: true, ..situation() };
        let mut round = round("c", 40);
        assert_eq!(round.next_vote(ticking), Some(Plain));
        round.plain.interval = 0;
        assert_eq!(round.next_vote(ticking), None);
    }

    #[test]
    fn a_program_that_keeps_failing_gets_a_checkpoint_if_the_log_shows_that_too() {
        for (entries, has_failed, expected) in [
            ("c u u", true, Some(Plain)),
            ("u c u", true, Some(Plain)),
            ("c u u", false, None),
            ("c c u", true, None),
            ("u u", true, None),
        ] {
            let mut round = round(entries, 40);
            assert_eq!(round.note_outage(has_failed), expected.is_some(), "{entries}");
            assert!(!round.note_outage(has_failed));
            assert_eq!(round.next_vote(situation()), expected, "{entries}");
        }
        assert!(!Round { is_rehearsed: false, ..round("c u u", 40) }.note_outage(true));
    }

    #[test]
    fn a_held_dump_leaves_plain_checkpoints_but_causes_none() {
        let failed = Verdict::Failed(Fault::of_program(FaultKind::NotStarting, String::new()));
        for (entries, expected) in
            [("c", None), ("c d1@15 d2@15", None), ("c c c c c", Some(Plain))]
        {
            let mut round = round(entries, 10);
            round.track(Dump).hold = Hold::after(None, failed.clone(), Index(1));
            let erasing = Situation { is_erasure_due: true, ..situation() };
            assert_eq!(round.next_vote(erasing), expected);
            assert_eq!(round.next_vote(Situation { may_retry_dump: true, ..erasing }), Some(Dump));
        }
    }

    #[test]
    fn a_doubt_withholds_the_vote_until_a_pass_but_ends_no_hold() {
        let untested = || Verdict::Untested("slow".into());
        let mut round = round("c", 40);
        round.plain.judge(untested());
        assert!(!round.plain.is_cleared && round.hold_reason().unwrap().ends_with("slow"));
        round.plain.judge(Verdict::Passed(Pass::default()));
        assert!(round.plain.is_cleared && round.hold_reason().is_none());
        round.plain.judge(Fault::of_program(FaultKind::NotSaved, "unsaved".into()).into());
        round.plain.judge(untested());
        assert_eq!(round.hold_reason().unwrap(), "unsaved");
    }

    #[test]
    fn a_replica_in_doubt_follows_a_correct_member_but_not_into_a_dump_without_room() {
        for (entries, (doubted, reason), expected) in [
            ("c 1@15", (Plain, "slow"), None),
            ("c 1@15 2@15", (Plain, "slow"), Some(Plain)),
            ("c 1@15 2@15 0@15", (Plain, "slow"), None),
            ("c 1@99 2@99", (Plain, "slow"), None),
            ("c 1@15 2@15", (Dump, "slow"), None),
            ("c d1@15 d2@15", (Dump, "slow"), Some(Dump)),
            ("c d1@15 d2@15", (Dump, NO_ROOM), None),
            ("c 1@15 2@15", (Plain, NO_ROOM), Some(Plain)),
        ] {
            let mut round = round(entries, 40);
            assert_eq!(round.vote_to_follow(situation(), false), None);
            round.track(doubted).judge(Verdict::Untested(reason.into()));
            let followed = round.vote_to_follow(situation(), false).map(|vote| vote.kind);
            assert_eq!(followed, expected, "{entries}");
            round.plain.judge(Fault::of_program(FaultKind::LostData, String::new()).into());
            round.plain.judge(Verdict::Untested(reason.into()));
            assert_eq!(round.vote_to_follow(situation(), false), None);
        }
    }

    #[test]
    fn a_dump_is_given_up_after_a_failure_or_for_a_correct_member_but_never_after_a_call() {
        // The dump's switch is before entry 17, and the round is still that of the previous one.
        for (entries, failed, is_cast) in [
            ("c d1@15", true, true),
            ("c d1@15", false, false),
            ("c d1@15 3@17", false, false),
            ("c d1@15 3@17 d2@17", false, false),
            ("c d1@15 3@17 2@17", false, true),
            ("c d1@15 3@17 2@17 c", false, false),
            ("c d1@15 c", true, false),
            ("c d1@15 0@17", true, false),
            ("c d1@15 0@17 e", true, true),
            ("c d1@15 1@17 2@17 3@17", true, false),
        ] {
            let vote = round(entries, 10).vote_to_give_up(situation(), failed.then_some(Index(17)));
            let expected = CheckpointVote { replica: ReplicaId(0), since: Index(17), kind: Plain };
            assert_eq!(vote, is_cast.then_some(expected), "{entries}");
        }
        let older = Round { gives_up_dumps: false, ..round("c d1@15 3@17 2@17", 10) };
        assert_eq!(older.vote_to_give_up(situation(), None), None);
        let paused = Situation { is_dump_paused: true, may_retry_dump: true, ..situation() };
        assert_eq!(round("c c c c c", 20).next_vote(paused), Some(Plain));
    }

    #[test]
    fn votes_that_stay_split_end_in_a_plain_checkpoint() {
        let first = situation();
        let later = Situation { now: first.now + SPLIT_TIME, ..first };
        let mut early = round("c d0@15 d1@15 3@15", 10);
        assert_eq!((early.next_vote(first), early.next_vote(later)), (None, None));

        let entries = "c c c c c d0@15 d1@15 3@15";
        let mut split = round(entries, 10);
        assert_eq!((split.next_vote(first), split.next_vote(later)), (None, Some(Plain)));

        let mut next = round(entries, 10);
        next.follow(&split);
        assert_eq!((next.next_vote(first), next.next_vote(later)), (None, None));
        let twice = Situation { now: later.now + SPLIT_TIME, ..first };
        assert_eq!(next.next_vote(twice), Some(Plain));

        let mut after_dump = round(entries, 10);
        after_dump.track(Dump).since = SINCE;
        after_dump.follow(&next);
        assert_eq!(after_dump.split_time, SPLIT_TIME);
    }
}
