//! Seeded bugs: deliberate mistakes that measure how well the simulator's checks work.
//!
//! Each is a mistake that real implementations of such protocols make, at the line where they would
//! make it. The simulator enables one bug and counts the seeds until a check fails.
//!
//! Bugs can be enabled only with the feature `seeded-bugs`. Without it, [`seeded`] is the constant
//! `false`, and the compiler removes them.

use std::fmt;

macro_rules! bugs {
    ($($(#[doc = $what:literal])+ $bug:ident = $name:literal,)+) => {
        /// A seeded bug.
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        pub enum Bug {
            $($(#[doc = $what])+ $bug,)+
        }

        impl Bug {
            /// All bugs, grouped by crate in pipeline order.
            pub const ALL: &[Self] = &[$(Self::$bug),+];

            /// Returns the bug's name, in kebab case.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$bug => $name,)+ }
            }

            /// Returns a one-sentence description of the bug.
            #[must_use]
            pub fn what(self) -> &'static str {
                match self { $(Self::$bug => concat!($($what),+).trim_ascii(),)+ }
            }
        }
    };
}

bugs! {
    /// A quorum is one replica too small, so two quorums need not share a correct replica.
    QuorumMinusOne = "quorum-minus-one",
    /// A replica trusts f matching messages, although all of them may be faulty.
    FaultyCountAsCorrect = "faulty-count-as-correct",
    /// A duplicate vote from the same replica is counted twice.
    DuplicateSignerCounted = "duplicate-signer-counted",
    /// A client does not compare the result of the inclusion path with the signed root.
    PathUnchecked = "path-unchecked",
    /// Replicas do not verify client signatures.
    ClientSignatureUnchecked = "client-signature-unchecked",
    /// A replica accepts a payload without checking it against its digest.
    DigestUnchecked = "digest-unchecked",
    /// A vote's signature does not cover its view.
    ViewNotSigned = "view-not-signed",
    /// Votes for different digests in one slot count together.
    VotesOfAnyDigest = "votes-of-any-digest",
    /// Votes from one view also count in the next view.
    VotesAcrossViews = "votes-across-views",
    /// A replica accepts a proposal from a replica that is not the primary.
    ProposalFromAnybody = "proposal-from-anybody",
    /// A primary's second proposal for a slot replaces the first, and also gets a vote.
    SecondProposalOverwrites = "second-proposal-overwrites",
    /// A verdict on a different proposal is applied to the current one.
    StaleVerdictAccepted = "stale-verdict-accepted",
    /// A replica sends a prepare or a proposal before it is durable.
    PrepareBeforeFsync = "prepare-before-fsync",
    /// A replica sends a commit before the prepared certificate is durable.
    CommitBeforeFsync = "commit-before-fsync",
    /// A replica accepts a forwarded decision without verifying its signatures.
    DecisionUnchecked = "decision-unchecked",
    /// The engine delivers a decided slot although the previous slot is undecided.
    GapSkipped = "gap-skipped",
    /// A replica leaves a view without persisting the view change.
    ViewChangeNotPersisted = "view-change-not-persisted",
    /// A new view proposes no-ops everywhere and ignores the prepared values.
    NewViewForgetsPrepared = "new-view-forgets-prepared",
    /// A new primary proposes a no-op instead of a prepared value whose payload it lacks.
    NoopForMissingPayload = "noop-for-missing-payload",
    /// A new primary numbers its proposals from the stable slot, and so reuses slots.
    NewPrimaryReusesSlots = "new-primary-reuses-slots",
    /// A replica waits forever for the next view's primary.
    NextPrimaryNotAwaited = "next-primary-not-awaited",
    /// A restarted replica forgets its votes in the current view.
    VotesForgottenAtRestart = "votes-forgotten-at-restart",
    /// A new view adopts any proposal that a single replica claims to have made.
    ReportedProposalUnvetted = "reported-proposal-unvetted",
    /// A slot is filled with what a lane proposed, before the lane has decided.
    LaneDecisionNotAwaited = "lane-decision-not-awaited",
    /// A slot that the ordering instance's new view implies is judged like a new proposal.
    ImpliedSlotJudged = "implied-slot-judged",
    /// A backup does not fetch a missing proposal from the ordering instance's primary.
    ProposalNotPulled = "proposal-not-pulled",
    /// A backup votes for a reference only if it accepted the same proposal in the lane.
    ReferenceNeedsLaneVote = "reference-needs-lane-vote",
    /// A lane's new leader does not fill a position that the ordering instance refers to.
    NamedPlaceNotFilled = "named-place-not-filled",
    /// No replica suspects an ordering primary that ignores a lane.
    IgnoredLaneUnnoticed = "ignored-lane-unnoticed",
    /// A reference counts even if it does not name the next position of its lane.
    ReferenceOutOfTurn = "reference-out-of-turn",
    /// Pruning the ordering instance's old records also deletes the records of the lanes.
    LaneRecordsForgotten = "lane-records-forgotten",
    /// The lanes keep their instance numbers after a replica has lost its disk.
    LanesOutliveLostDisk = "lanes-outlive-lost-disk",
    /// A new primary does not propose the requests that it received as a backup.
    RequestsLostOnViewChange = "requests-lost-on-view-change",
    /// The primary drops the requests that other gateways forward to it.
    ForwardsDropped = "forwards-dropped",
    /// Any commit excuses a primary, even one that censors a request.
    CensorKept = "censor-kept",
    /// A queued request has no deadline, so a slow primary stays.
    SlowPrimaryKept = "slow-primary-kept",
    /// A pending request is identified by its salt alone.
    AnswersBySalt = "answers-by-salt",
    /// Half of the replicas execute a batch in reverse order.
    BatchOrderDiffers = "batch-order-differs",
    /// Two slots may have the same agreed time.
    TimeStandsStill = "time-stands-still",
    /// A retry of an executed request is executed again.
    RetryExecutesAgain = "retry-executes-again",
    /// A different request with a used idempotency key is executed.
    ReusedKeyExecutes = "reused-key-executes",
    /// A client's signature never expires.
    OldSignatureAccepted = "old-signature-accepted",
    /// The replay table forgets a request one entry too early.
    ReplayForgetsEarly = "replay-forgets-early",
    /// The replay table forgets signed requests as early as unsigned ones.
    SignedForgottenEarly = "signed-forgotten-early",
    /// A replay table that was restored from a snapshot never forgets a request.
    RestoredTableNeverForgets = "restored-table-never-forgets",
    /// A read does not see the write that directly precedes it.
    StaleRead = "stale-read",
    /// A compare-and-set does not compare.
    CasWithoutCompare = "cas-without-compare",
    /// A head counts as certified with one cosignature too few.
    StableTooEarly = "stable-too-early",
    /// A replica accepts a collector's proof without verifying it.
    ExecProofUnchecked = "exec-proof-unchecked",
    /// A replica commits on a collector's prepared certificate that has no quorum.
    ShortPreparesCount = "short-prepares-count",
    /// A replica commits on a collector's certificate for a proposal that it has not accepted.
    CommitsUnacceptedHeader = "commits-unaccepted-header",
    /// A retry is answered with an entry that is not certified yet.
    AnswersUncertified = "answers-uncertified",
    /// A snapshot holds an empty replay table.
    SnapshotWithoutReplayTable = "snapshot-without-replay-table",
    /// A snapshot is stored with the certificate of a later slot.
    SnapshotOfAnotherSlot = "snapshot-of-another-slot",
    /// A replica accepts a peer's certificate without verifying it.
    CertificateUnchecked = "certificate-unchecked",
    /// State transfer stores slots without checking their client signatures against the state.
    StoreUnopened = "store-unopened",
    /// State transfer does not check a piece of the state against the certified root.
    PieceUnchecked = "piece-unchecked",
    /// State transfer never switches to another peer.
    TransferNeverTurns = "transfer-never-turns",
    /// A peer that replies late during state transfer is accused of being Byzantine.
    LateAnswerAccused = "late-answer-accused",
    /// A replica that lost its disk votes as soon as it has the rejoin reports.
    RejoinWithoutBound = "rejoin-without-bound",
    /// The last slot on disk counts as complete, although a crash may have torn it.
    LastSlotNotCut = "last-slot-not-cut",
    /// A torn last slot is executed again without truncating its remains.
    TruncationForgotten = "truncation-forgotten",
    /// A replica treats a missing vote log as a new one, and votes immediately.
    LostDiskUnnoticed = "lost-disk-unnoticed",
    /// The log is not made durable before a snapshot relies on it.
    LogSyncSkipped = "log-sync-skipped",
    /// A single outcome report is enough to agree on a response.
    OneReportIsEnough = "one-report-is-enough",
    /// Outcome reports from all replicas count as unanimous without being compared.
    UnanimousUnchecked = "unanimous-unchecked",
    /// A replica records its own instance's response instead of the agreed one.
    OwnAnswerKept = "own-answer-kept",
    /// An instance stays in step although it has not answered a write.
    UnansweredWriteHarmless = "unanswered-write-harmless",
    /// An instance stays in step after a read that it answered too late, or alone.
    UnansweredReadHarmless = "unanswered-read-harmless",
    /// An instance's late answer is not compared with the log.
    LateAnswerUncompared = "late-answer-uncompared",
    /// The answers of a slot that was executed ahead are reported after a mismatch before it.
    HeldAnswersKept = "held-answers-kept",
    /// An instance that is still executing counts as one of the silent ones.
    SlowCountsAsSilent = "slow-counts-as-silent",
    /// A replica does not check a fetched response against its digest.
    AnswerUnchecked = "answer-unchecked",
    /// A replica sends an outcome report without persisting it.
    ReportNotKept = "report-not-kept",
    /// A primary never proposes an outcome.
    OutcomeWithheld = "outcome-withheld",
    /// Replicas do not check that an outcome has reports from a quorum.
    OutcomeUnchecked = "outcome-unchecked",
    /// A site's proposal needs only f + 1 votes of the leading site.
    SiteProposalTooFew = "site-proposal-too-few",
    /// A replica outside the leading site votes to commit without a record.
    SiteCommitUnrecorded = "site-commit-unrecorded",
    /// A replica votes to commit the proposal of a view that it has left.
    SiteCommitAfterLeaving = "site-commit-after-leaving",
    /// A site accepts a proposal with only f + 1 votes.
    SiteAcceptTooFew = "site-accept-too-few",
    /// The votes of one site decide a slot.
    OneSiteDecides = "one-site-decides",
    /// The accepts of different views add up.
    AcceptsAcrossViews = "accepts-across-views",
    /// The view-change messages of the leading site alone start a view.
    OneSiteStartsView = "one-site-starts-view",
    /// A new primary counts a view-change message whose batches it lacks.
    ViewChangeWithoutBatch = "view-change-without-batch",
    /// The cosignatures of one site make a slot stable.
    OneSiteIsStable = "one-site-is-stable",
    /// Equal outcome reports of one whole site settle a slot.
    OneSiteIsUnanimous = "one-site-is-unanimous",
    /// An answer is agreed once f + 1 members of one site report it.
    OneSiteAgrees = "one-site-agrees",
    /// A site replaces its representative without the other site.
    TurnsNotShared = "turns-not-shared",
    /// A replica joins a single vote for the next representatives.
    TurnJoinedAlone = "turn-joined-alone",
    /// The representatives change after only f + 1 votes.
    TurnMovedEarly = "turn-moved-early",
    /// The leading site cannot replace its own primary.
    NoLocalViewChange = "no-local-view-change",
    /// The view votes of any one site depose the primary.
    OneSiteDeposes = "one-site-deposes",
    /// A site times out between views without a majority of sites.
    ViewTimerAlwaysRuns = "view-timer-always-runs",

    // The engine `ring`.
    /// A member executes a block when it holds a majority's poll.
    PollDecides = "poll-decides",
    /// The ordering group counts a member's repeated vote again.
    PollCountsRepeats = "poll-counts-repeats",
    /// A member votes for a block that it has not persisted.
    BlockNotPersisted = "block-not-persisted",
    /// The ordering group takes a poll for any block height.
    AnyHeightOrdered = "any-height-ordered",
    /// The ordering group takes a poll of an earlier term.
    OldTermOrdered = "old-term-ordered",
    /// A member's window follows the ordered height instead of the certified one.
    WindowFollowsOrder = "window-follows-order",
    /// A member does not persist group records.
    RecordNotPersisted = "record-not-persisted",
    /// The seed may pick a member that has already led in this cycle.
    LeaderRepeats = "leader-repeats",
    // Reads without ordering.
    /// f + 1 signers prove a `current` read.
    ReadQuorumSmall = "read-quorum-small",
    /// Nobody compares the index of an `after` read with the one that was asked for.
    ReadIndexUnchecked = "read-index-unchecked",
    /// A replica signs a read for a slot that it has passed.
    ReadAtPastSlot = "read-at-past-slot",
    /// A replica signs a `current` read right after its start.
    ReadRightAfterStart = "read-right-after-start",
    /// An epoch ends although its next members are not ready.
    EndsWithoutReady = "ends-without-ready",
    /// A removed member leaves as soon as it holds the epoch proof.
    RetiresAtOnce = "retires-at-once",
    /// A removed member leaves on the word of new members.
    RetiresOnNewMembers = "retires-on-new-members",
    /// Operators accept a change after which too few members stay.
    TooFewStay = "too-few-stay",
    /// A replica executes the old engine's slots after the end slot.
    ExecutesPastEnd = "executes-past-end",
    /// A group goes on executing after the slot that splits it.
ParentOutlivesSplit = "parent-outlives-split",
    /// The halves of a group start from its first state instead of the certified one.
    HalfStartsEarlier = "half-starts-earlier",
    /// The halves of a group start with an empty replay table.
    HalfForgetsRequests = "half-forgets-requests",
    /// The ordering group takes the polls of an epoch that has ended.
    EndedEpochPolls = "ended-epoch-polls",
    /// The ordering group takes the epoch proof of a group that it has closed.
    ClosedGroupSplits = "closed-group-splits",
    /// A client keeps a lost group's last epochs, although the ordering group has replaced it.
    RivalOutlivesReplacement = "rival-outlives-replacement",
/// A replica cosigns the end slot, and leaves the epoch, without syncing its log.
    EndNotSynced = "end-not-synced",
    /// A replica stops its engine as soon as it has executed the end slot.
    StopsAtEnd = "stops-at-end",
    /// Votes do not name their epoch, so old ones count in the next.
    VotesOmitEpoch = "votes-omit-epoch",
    /// A replica begins an epoch on a disk that its ready approval does not name.
    BeginsOnAnyDisk = "begins-on-any-disk",
    /// An exempt member begins an epoch although its vote log is not the one that it had before.
    ExemptBeginsOnNewDisk = "exempt-begins-on-new-disk",
    /// A replica does not record that it has begun an epoch.
    BeginningNotStored = "beginning-not-stored",
    /// A peer of an earlier epoch does not get the policy chain.
    EarlierEpochIgnored = "earlier-epoch-ignored",
    /// A replica accepts any certificate under the policy of an ended epoch.
    OldPolicyCertifies = "old-policy-certifies",
    /// A replica signs a read at an end slot.
    ReadAtEndSlot = "read-at-end-slot",
    /// A replica sends a call from a fetch that is too old, or older than the result.
    OldFetchSent = "old-fetch-sent",
    /// Another replica's fetch postpones this replica's turn.
    FetchExtendsTurn = "fetch-extends-turn",
    /// A turn is shorter than an attempt may take.
    TurnTooShort = "turn-too-short",
    /// A replica that was out of touch takes the turn that its peers have given to another.
    ReturnedReplicaSends = "returned-replica-sends",
    /// While members are down, timeouts no longer cover the distance to a quorum.
    DistanceIgnoresQuorum = "distance-ignores-quorum",
    /// A replica that has dropped a snapshot does not answer requests for its state.
    DroppedSnapshotSilent = "dropped-snapshot-silent",
    /// One observation confirms a result.
    OneObservationConfirms = "one-observation-confirms",
    /// An observation's signature does not name its call.
    ObservationOmitsId = "observation-omits-id",
    /// Admission does not check an observation's signature.
    ObservationUnchecked = "observation-unchecked",
    /// Admission guards only the exact spelling of the outbox's path.
    OutboxGuardIsExact = "outbox-guard-is-exact",
    /// A receiver does not compare a call's target with its proof.
    CallTargetUnchecked = "call-target-unchecked",
}

impl fmt::Display for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Whether this bug is enabled. Always `false` without the feature `seeded-bugs`.
#[cfg(not(feature = "seeded-bugs"))]
#[inline]
#[must_use]
pub const fn seeded(_: Bug) -> bool {
    false
}

/// Whether any bug is enabled. Always `false` without the feature `seeded-bugs`.
#[cfg(not(feature = "seeded-bugs"))]
#[inline]
#[must_use]
pub const fn is_any_seeded() -> bool {
    false
}

#[cfg(feature = "seeded-bugs")]
pub use switch::{Seeded, is_any_seeded, seed, seeded};

#[cfg(feature = "seeded-bugs")]
mod switch {
    use super::Bug;
    use std::cell::Cell;

    thread_local! {
        static SEEDED: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Whether this bug is enabled on this thread.
    #[must_use]
    pub fn seeded(bug: Bug) -> bool {
        SEEDED.get() == Some(bug)
    }

    /// Whether any bug is enabled on this thread.
    #[must_use]
    pub fn is_any_seeded() -> bool {
        SEEDED.get().is_some()
    }

    /// Enables one bug, or none, on this thread until the returned guard is dropped.
    #[must_use = "dropping the guard disables the bug"]
    pub fn seed(bug: Option<Bug>) -> Seeded {
        Seeded { previous: SEEDED.replace(bug) }
    }

    /// A guard that keeps a bug enabled on its thread. Dropping it restores the previous setting.
    #[derive(Debug)]
    pub struct Seeded {
        previous: Option<Bug>,
    }

    impl Drop for Seeded {
        fn drop(&mut self) {
            SEEDED.set(self.previous);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_bug_has_a_unique_name_and_a_description() {
        let names: BTreeSet<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names.len(), Bug::ALL.len());
        for bug in Bug::ALL {
            let variant = bug.name().split('-').map(|word| word[..1].to_uppercase() + &word[1..]);
            assert_eq!(variant.collect::<String>(), format!("{bug:?}"));
            assert!(bug.what().len() > 20 && bug.what().ends_with('.'), "{bug}: {}", bug.what());
        }
    }

    #[cfg(not(feature = "seeded-bugs"))]
    #[test]
    fn no_bug_is_seeded_without_the_feature() {
        assert!(Bug::ALL.iter().all(|bug| !seeded(*bug)));
    }

    #[cfg(feature = "seeded-bugs")]
    #[test]
    fn a_bug_is_active_on_one_thread_until_its_guard_is_dropped() {
        let active = || Bug::ALL.iter().copied().filter(|bug| seeded(*bug)).collect::<Vec<_>>();
        let guard = seed(Some(Bug::QuorumMinusOne));
        assert_eq!(active(), [Bug::QuorumMinusOne]);
        assert_eq!(
            std::thread::spawn(move || Bug::ALL.iter().any(|b| seeded(*b))).join().ok(),
            Some(false)
        );
        drop(guard);
        assert!(active().is_empty());
    }
}
