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
pub const WINDOW_MS: u64 = 10_000;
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
pub struct Upgraded {
    /// The last upgrade.
    pub upgrade: Upgrade,
    /// The entry that the last tick named which renewed the lease.
    pub ticked: u64,
    /// The position from which on keys of signed requests are stored.
    pub signed_from: u64,
}

/// A sequencer and its standby.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Pair {
    /// The two members.
    pub members: [u8; 2],
    /// The first epoch in which both sealed.
    pub since: u64,
}

/// A request that a client sent to the base layer, until it is executed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Waiting {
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
pub struct Layer {
    /// The layer's clock, in milliseconds.
    pub clock: u64,
    /// The agreed time up to which it went.
    pub seen: UnixMillis,
    /// The leader's run.
    pub epoch: u64,
    /// Who leads.
    pub leader: Option<u8>,
    /// The pair that stands.
    pub pair: Option<Pair>,
    /// The last pair that ended.
    pub ended: Option<Pair>,
    /// Until when the leader is left alone.
    pub lease: u64,
    /// Until when what the ended pair sealed counts, and nothing else.
    pub notice: u64,
    /// The next place.
    pub next: u64,
    /// The digest over all records so far.
    pub chain: Digest,
    /// The time of the last record.
    pub time: UnixMillis,
    /// Members that were convicted.
    pub struck: Vec<u8>,
    /// Forced requests, oldest first.
    pub waiting: Vec<Waiting>,
    /// Whose answers of forced requests are kept, oldest first.
    pub answered: Vec<crate::record::RequestId>,
    /// None in version 1.
    #[borsh(skip)]
    pub upgraded: Option<Upgraded>,
}

impl Default for Layer {
    fn default() -> Self {
        Self {
            clock: 0,
            seen: UnixMillis(0),
            epoch: 0,
            leader: None,
            pair: None,
            ended: None,
            lease: 0,
            notice: 0,
            next: 0,
            chain: Digest::ZERO,
            time: UnixMillis(0),
            struck: Vec::new(),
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
pub enum Skip {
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

impl Skip {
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
    pub fn word(self) -> &'static str {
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
    pub fn of_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|skip| skip.word() == word)
    }
}

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl Layer {
    /// The version under which the next record is executed.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.upgraded.map_or(1, |it| it.upgrade.version)
    }

    /// Moves the clock to a slot's agreed time.
    pub fn advance(&mut self, now: UnixMillis) {
        let passed = now.0.saturating_sub(self.seen.0);
        let moved = if self.seen.0 == 0 { 0 } else { passed.min(SLOT_MS_MAX) };
        self.clock = self.clock.saturating_add(moved);
        self.seen = self.seen.max(now);
    }

    /// Takes a step that these members signed, of whom `member` asks for it. In a tick, `next` is
    /// the newest entry of the log that its signer has seen.
    ///
    /// # Errors
    /// [`Skip`]: nothing changed.
    pub fn step(
        &mut self,
        step: Step,
        member: u8,
        (epoch, next, chain): (u64, u64, &Digest),
    ) -> Result<(), Skip> {
        if self.struck.contains(&member) {
            return Err(Skip::Ended);
        }
        if step == Step::Tick {
            if self.leader == Some(member) && epoch == self.epoch && self.is_new_tick(next) {
                self.renew_lease();
            }
            return Ok(());
        }
        if epoch != self.epoch {
            return Err(Skip::Ended);
        }
        match step {
            Step::Lead => {
                // Only who has the newest certified state may lead.
                if (next, chain) != (self.next, &self.chain) {
                    return Err(Skip::Conflict);
                }
                self.lead(member)?;
            }
            Step::Drop if self.leader == Some(member) => self.end_pair(),
            Step::Pair(with) if self.leader == Some(member) && with != member => {
                self.form_pair([member, with])?;
            }
            Step::Upgrade(version) if self.leader == Some(member) => {
                self.upgrade(version, next, chain)?;
            }
            _ => return Err(Skip::Ended),
        }
        self.epoch = self.epoch.saturating_add(1);
        self.renew_lease();
        Ok(())
    }

    /// Every replica has the bytes of each tick, so ordering them again must not renew the lease.
    fn is_new_tick(&mut self, seen: u64) -> bool {
        let Some(upgraded) = &mut self.upgraded else { return true };
        let is_new = seen > upgraded.ticked;
        upgraded.ticked = upgraded.ticked.max(seen);
        is_new
    }

    fn upgrade(&mut self, version: u32, next: u64, chain: &Digest) -> Result<(), Skip> {
        if version <= self.version() {
            return Err(Skip::Known);
        }
        if self.pair.is_some() || self.clock < self.notice {
            return Err(Skip::Early);
        }
        if (next, chain) != (self.next, &self.chain) {
            return Err(Skip::Conflict);
        }
        let upgrade = Upgrade { version, since: next };
        self.upgraded = Some(Upgraded { upgrade, ticked: 0, signed_from: next });
        Ok(())
    }

    fn lead(&mut self, member: u8) -> Result<(), Skip> {
        if self.leader == Some(member) {
            return Ok(());
        }
        let pair = self.pair.or(self.ended);
        let has_records = pair.is_none_or(|pair| pair.members.contains(&member));
        let grace = if has_records { 0 } else { GRACE_MS };
        if self.leader.is_some() && self.clock < self.lease.saturating_add(grace) {
            return Err(Skip::Early);
        }
        self.end_pair();
        self.leader = Some(member);
        Ok(())
    }

    /// What a pair sealed counts until the notice is over.
    fn end_pair(&mut self) {
        if let Some(pair) = self.pair.take() {
            self.ended = Some(pair);
            self.notice = self.clock.saturating_add(NOTICE_MS);
        }
    }

    fn form_pair(&mut self, members: [u8; 2]) -> Result<(), Skip> {
        if members.iter().any(|member| self.struck.contains(member)) {
            return Err(Skip::Ended);
        }
        let is_same = |pair: &Pair| members.iter().all(|member| pair.members.contains(member));
        let before = self.pair.or(self.ended.filter(|_| self.clock < self.notice));
        // Another pair's seals would lose their force before its notice is over.
        let since = match before {
            Some(pair) if is_same(&pair) => pair.since,
            Some(_) => return Err(Skip::Early),
            None => self.epoch.saturating_add(1),
        };
        self.pair = Some(Pair { members, since });
        self.notice = self.clock;
        Ok(())
    }

    fn renew_lease(&mut self) {
        self.lease = self.clock.saturating_add(LEASE_MS);
    }

    /// Whether a seal that these members signed lets records count.
    ///
    /// # Errors
    /// [`Skip::Early`] where it will count once a notice is over.
    pub fn admits(&self, seal: &Seal, signers: &[u8]) -> Result<(), Skip> {
        let signers: Vec<_> =
            signers.iter().filter(|signer| !self.struck.contains(signer)).collect();
        let by_both = |pair: &Pair| {
            let all = pair.members.iter().all(|member| signers.contains(&member));
            all && (pair.since..=self.epoch).contains(&seal.epoch)
        };
        if let Some(pair) = &self.pair {
            return if by_both(pair) { Ok(()) } else { Err(Skip::Ended) };
        }
        let in_notice = self.clock < self.notice;
        if in_notice && self.ended.as_ref().is_some_and(by_both) {
            return Ok(());
        }
        let by_leader = self.leader.as_ref().is_some_and(|leader| signers.contains(&leader));
        match (by_leader && seal.epoch == self.epoch, in_notice) {
            (true, false) => Ok(()),
            (true, true) => Err(Skip::Early),
            (false, _) => Err(Skip::Ended),
        }
    }

    /// Whether records from a place on, behind a digest, are the next ones.
    ///
    /// # Errors
    /// [`Skip`].
    pub fn follows(&self, first: u64, before: &Digest) -> Result<(), Skip> {
        match first.cmp(&self.next) {
            std::cmp::Ordering::Less => Err(Skip::Known),
            std::cmp::Ordering::Greater => Err(Skip::Early),
            std::cmp::Ordering::Equal if *before != self.chain => Err(Skip::Conflict),
            std::cmp::Ordering::Equal => Ok(()),
        }
    }

    /// A batch was executed: its leader is alive.
    pub fn executed(&mut self, next: u64, chain: Digest) {
        (self.next, self.chain) = (next, chain);
        self.renew_lease();
    }

    /// A member signed what excludes each other: it never counts again.
    pub fn strike(&mut self, member: u8) {
        if self.struck.contains(&member) {
            return;
        }
        self.struck.push(member);
        if self.leader == Some(member) {
            self.leader = None;
        }
        if self.pair.is_some_and(|pair| pair.members.contains(&member)) {
            self.end_pair();
            // What needs the convicted member's signature can no longer come.
            self.notice = self.clock;
        }
    }
}
