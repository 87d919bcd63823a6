//! Who may lead, and which batches count: the certified part of layer 2, without its records.
//!
//! An *epoch* is one unbroken run of one leader. A *pair* is a sequencer and its standby: while it
//! stands, only what both sealed counts, so that neither can break what both promised. A pair ends
//! with a notice, in which what it sealed can still be posted. All times are of the *layer's
//! clock*, which every slot moves by at most [`SLOT_MS_MAX`]: a standstill of the replicas ends no
//! promise.
//!
//! # Versions
//!
//! A chain begins with version 1, and [`Step::Upgrade`] raises it. Old entries execute as before.
//!
//! | | version 1 | version 2 |
//! |---|---|---|
//! | a tick renews the lease | whenever it is ordered | once |
//! | a waiting forced request is shown to | anybody | sequencers |
//! | a signed request's key is kept | for the key window | also until its signature expires |
//! | a batch whose first records are final | is skipped | has its other records executed |
//! | an `Idempotency-Key` without quotes | is refused | is accepted |
//!
//! No record may be promised under one version and executed under another. So the step counts only
//! when no pair stands and no notice period runs, and it begins a new term: no earlier seal counts
//! after it. The leader posts its own tail first.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::receipt::Seal;
use quorate_types::{Digest, Index, UnixMillis};
use std::fmt;

/// The most that one slot moves the layer's clock.
pub const SLOT_MS_MAX: u64 = 250;
/// How long a leader is left alone after its last sign of life.
pub const LEASE_MS: u64 = 1_000;
/// How long an ended pair can still post what it sealed.
pub const NOTICE_MS: u64 = 4_000;
/// Within which time a soft answer becomes final or void.
pub const FINALITY_MS: u64 = 10_000;
/// After which the replicas execute a forced request themselves.
pub const FORCED_MS: u64 = 12_000;
/// How much longer than the lease others wait who do not have the pair's records.
pub const GRACE_MS: u64 = 10_000;
/// How far the time of a record may be ahead of the agreed time.
pub const AHEAD_MS_MAX: u64 = 10_000;

/// The newest version of the layer's execution that this build knows.
pub const VERSION: u32 = 2;

/// A version, and the first position that is executed under it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Upgrade {
    /// The version.
    pub version: u32,
    /// The position.
    pub since: u64,
}

/// The state that version 1 does not have. It is stored apart, so version 1 keeps its bytes.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct UpgradeState {
    /// The last upgrade.
    pub upgrade: Upgrade,
    /// The entry that the last tick named which renewed the lease.
    pub tick_entry: u64,
    /// The position from which on keys of signed requests are stored.
    pub signed_from: u64,
}

/// A sequencer and its standby.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Pair {
    /// The two members.
    pub sequencers: [u8; 2],
    /// The first epoch in which both sealed.
    pub since: u64,
}

/// A request that a client sent to the base layer, until it is executed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct ForcedRequest {
    /// The entry of the base layer's log by which it came.
    pub entry: Index,
    /// The layer's clock at which the replicas execute it themselves.
    pub due: u64,
    /// Who sent it, for the quota.
    pub client: u64,
    /// How many bytes it has.
    pub bytes: u64,
}

/// The certified state of layer 2, beside records' keys and requests that wait.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct LayerState {
    /// The layer's clock, in milliseconds.
    pub clock: u64,
    /// The agreed time up to which it went.
    pub agreed_time: UnixMillis,
    /// The leader's run.
    pub term: u64,
    /// Who leads.
    pub leader: Option<u8>,
    /// The pair that stands.
    pub pair: Option<Pair>,
    /// The last pair that ended.
    pub ended_pair: Option<Pair>,
    /// Until when the leader is left alone.
    pub lease_end: u64,
    /// Until when what the ended pair sealed counts, and nothing else.
    pub notice_end: u64,
    /// The next place.
    pub next: u64,
    /// The digest over all records so far.
    pub chain: Digest,
    /// The time of the last record.
    pub time: UnixMillis,
    /// Members that were convicted.
    pub banned: Vec<u8>,
    /// Forced requests, oldest first.
    pub waiting: Vec<ForcedRequest>,
    /// Whose answers of forced requests are kept, oldest first.
    pub answered: Vec<crate::record::RequestId>,
    /// None in version 1.
    #[borsh(skip)]
    pub upgraded: Option<UpgradeState>,
}

impl Default for LayerState {
    fn default() -> Self {
        Self {
            clock: 0,
            agreed_time: UnixMillis(0),
            term: 0,
            leader: None,
            pair: None,
            ended_pair: None,
            lease_end: 0,
            notice_end: 0,
            next: 0,
            chain: Digest::ZERO,
            time: UnixMillis(0),
            banned: Vec::new(),
            waiting: Vec::new(),
            answered: Vec::new(),
            upgraded: None,
        }
    }
}

/// What a member asks of the base layer.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub enum Step {
    /// To lead from now on.
    Lead,
    /// To go on without the standby.
    Drop,
    /// To have this member as standby, who signs too.
    Pair(u8),
    /// To move the clock; from the leader, to keep the lease.
    Tick,
    /// To execute everything from the next position on under this version.
    Upgrade(u32),
}

/// Why something changes nothing.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SkipReason {
    /// It is not in its form, or too long.
    Malformed,
    /// A signature that it needs is missing or wrong.
    Unsigned,
    /// It is of an epoch, a pair or a leader that is over, or of a member that was convicted.
    Ended,
    /// Its places are filled.
    Known,
    /// It comes too soon: places before it are missing, or a lease or a notice is not over.
    Early,
    /// It does not continue what stands there.
    Conflict,
    /// A record's end has passed.
    Late,
}

impl SkipReason {
    /// All of them.
    const ALL: [Self; 7] = [
        Self::Malformed,
        Self::Unsigned,
        Self::Ended,
        Self::Known,
        Self::Early,
        Self::Conflict,
        Self::Late,
    ];

    /// The word in answers.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Unsigned => "unsigned",
            Self::Ended => "ended",
            Self::Known => "known",
            Self::Early => "early",
            Self::Conflict => "conflict",
            Self::Late => "late",
        }
    }

    /// The one of a word.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|skip| skip.as_str() == name)
    }
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl LayerState {
    /// The version under which the next record is executed.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.upgraded.map_or(1, |state| state.upgrade.version)
    }

    /// Moves the clock to a slot's agreed time.
    pub fn advance(&mut self, now: UnixMillis) {
        let passed = now.0.saturating_sub(self.agreed_time.0);
        let moved = if self.agreed_time.0 == 0 { 0 } else { passed.min(SLOT_MS_MAX) };
        self.clock = self.clock.saturating_add(moved);
        self.agreed_time = self.agreed_time.max(now);
    }

    /// Takes a step that these members signed, of whom `member` asks for it. In a tick, `next` is
    /// the newest entry of the log that its signer has seen.
    ///
    /// # Errors
    /// [`SkipReason`]: nothing changed.
    pub fn step(
        &mut self,
        step: Step,
        sequencer: u8,
        term: u64,
        next: u64,
        chain: &Digest,
    ) -> Result<(), SkipReason> {
        if self.banned.contains(&sequencer) {
            return Err(SkipReason::Ended);
        }
        if step == Step::Tick {
            if self.leader == Some(sequencer) && term == self.term && self.is_new_tick(next) {
                self.renew_lease();
            }
            return Ok(());
        }
        if term != self.term {
            return Err(SkipReason::Ended);
        }
        match step {
            Step::Lead => {
                // Only who has the newest certified state may lead.
                if (next, chain) != (self.next, &self.chain) {
                    return Err(SkipReason::Conflict);
                }
                self.lead(sequencer)?;
            }
            Step::Drop if self.leader == Some(sequencer) => self.end_pair(),
            Step::Pair(standby) if self.leader == Some(sequencer) && standby != sequencer => {
                self.form_pair([sequencer, standby])?;
            }
            Step::Upgrade(version) if self.leader == Some(sequencer) => {
                self.upgrade(version, next, chain)?;
            }
            _ => return Err(SkipReason::Ended),
        }
        self.term = self.term.saturating_add(1);
        self.renew_lease();
        Ok(())
    }

    /// Every replica has the bytes of each tick, so ordering them again must not renew the lease.
    fn is_new_tick(&mut self, entry: u64) -> bool {
        let Some(upgraded) = &mut self.upgraded else { return true };
        let is_new = entry > upgraded.tick_entry;
        upgraded.tick_entry = upgraded.tick_entry.max(entry);
        is_new
    }

    fn upgrade(&mut self, version: u32, next: u64, chain: &Digest) -> Result<(), SkipReason> {
        if version <= self.version() {
            return Err(SkipReason::Known);
        }
        if self.pair.is_some() || self.clock < self.notice_end {
            return Err(SkipReason::Early);
        }
        if (next, chain) != (self.next, &self.chain) {
            return Err(SkipReason::Conflict);
        }
        let upgrade = Upgrade { version, since: next };
        self.upgraded = Some(UpgradeState { upgrade, tick_entry: 0, signed_from: next });
        Ok(())
    }

    fn lead(&mut self, sequencer: u8) -> Result<(), SkipReason> {
        if self.leader == Some(sequencer) {
            return Ok(());
        }
        let pair = self.pair.or(self.ended_pair);
        let has_records = pair.is_none_or(|pair| pair.sequencers.contains(&sequencer));
        let grace = if has_records { 0 } else { GRACE_MS };
        if self.leader.is_some() && self.clock < self.lease_end.saturating_add(grace) {
            return Err(SkipReason::Early);
        }
        self.end_pair();
        self.leader = Some(sequencer);
        Ok(())
    }

    /// What a pair sealed counts until the notice is over.
    fn end_pair(&mut self) {
        if let Some(pair) = self.pair.take() {
            self.ended_pair = Some(pair);
            self.notice_end = self.clock.saturating_add(NOTICE_MS);
        }
    }

    fn form_pair(&mut self, sequencers: [u8; 2]) -> Result<(), SkipReason> {
        if sequencers.iter().any(|sequencer| self.banned.contains(sequencer)) {
            return Err(SkipReason::Ended);
        }
        let is_same =
            |pair: &Pair| sequencers.iter().all(|sequencer| pair.sequencers.contains(sequencer));
        let before = self.pair.or(self.ended_pair.filter(|_| self.clock < self.notice_end));
        // Another pair's seals would lose their force before its notice is over.
        let since = match before {
            Some(pair) if is_same(&pair) => pair.since,
            Some(_) => return Err(SkipReason::Early),
            None => self.term.saturating_add(1),
        };
        self.pair = Some(Pair { sequencers, since });
        self.notice_end = self.clock;
        Ok(())
    }

    fn renew_lease(&mut self) {
        self.lease_end = self.clock.saturating_add(LEASE_MS);
    }

    /// Whether a seal that these members signed lets records count.
    ///
    /// # Errors
    /// [`SkipReason::Early`] where it will count once a notice is over.
    pub fn check_seal(&self, seal: &Seal, signers: &[u8]) -> Result<(), SkipReason> {
        let signers: Vec<_> =
            signers.iter().filter(|signer| !self.banned.contains(signer)).collect();
        let by_both = |pair: &Pair| {
            let all = pair.sequencers.iter().all(|sequencer| signers.contains(&sequencer));
            all && (pair.since..=self.term).contains(&seal.epoch)
        };
        if let Some(pair) = &self.pair {
            return if by_both(pair) { Ok(()) } else { Err(SkipReason::Ended) };
        }
        let in_notice = self.clock < self.notice_end;
        if in_notice && self.ended_pair.as_ref().is_some_and(by_both) {
            return Ok(());
        }
        let by_leader = self.leader.as_ref().is_some_and(|leader| signers.contains(&leader));
        match (by_leader && seal.epoch == self.term, in_notice) {
            (true, false) => Ok(()),
            (true, true) => Err(SkipReason::Early),
            (false, _) => Err(SkipReason::Ended),
        }
    }

    /// Whether records from a place on, behind a digest, are the next ones.
    ///
    /// # Errors
    /// [`SkipReason`].
    pub fn check_continues(&self, first: u64, before: &Digest) -> Result<(), SkipReason> {
        match first.cmp(&self.next) {
            std::cmp::Ordering::Less => Err(SkipReason::Known),
            std::cmp::Ordering::Greater => Err(SkipReason::Early),
            std::cmp::Ordering::Equal if *before != self.chain => Err(SkipReason::Conflict),
            std::cmp::Ordering::Equal => Ok(()),
        }
    }

    /// A batch was executed: its leader is alive.
    pub fn record_batch(&mut self, next: u64, chain: Digest) {
        (self.next, self.chain) = (next, chain);
        self.renew_lease();
    }

    /// A member signed what excludes each other: it never counts again.
    pub fn ban(&mut self, sequencer: u8) {
        if self.banned.contains(&sequencer) {
            return;
        }
        self.banned.push(sequencer);
        if self.leader == Some(sequencer) {
            self.leader = None;
        }
        if self.pair.is_some_and(|pair| pair.sequencers.contains(&sequencer)) {
            self.end_pair();
            // What needs the convicted member's signature can no longer come.
            self.notice_end = self.clock;
        }
    }
}
