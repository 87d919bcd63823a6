//! The base layer's rules for who may lead and which batches it accepts.
//!
//! A *term* is one unbroken period of one leader; formats call it `epoch`. A *pair* is a leader and
//! its standby. While a pair exists, a batch needs both seals, so neither sequencer can break their
//! joint promise. After a pair ends, it can still post what it sealed during a *notice period*. All
//! times are on the *layer clock*, which advances by at most [`SLOT_MS_MAX`] per slot. So no
//! promise expires while the replicas are stalled.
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
//! | a record that names no waiting request | is skipped | makes its batch conflict |
//! | an `Idempotency-Key` without quotes | is refused | is accepted |
//! | the forced queue holds | 12 MiB | 96 MiB |
//! | a response has at most | 8 MiB | 32 MiB |
//! | [`Step::Yield`] | is malformed | swaps leader and standby |
//!
//! No record may be promised under one version and executed under another. So the leader posts its
//! tail first, and the step is accepted only when there is no pair and no notice period. The step
//! begins a new term, which invalidates all earlier seals.
//!
//! # Rule `newest-state-leads`
//!
//! A sequencer may lead only if it names the base layer's current term, position and digest.
//!
//! # Rule `equivocation-bans`
//!
//! Evidence that a sequencer signed two orders or outcomes for one position in one term bans it.
//!
//! # Rule `tick-renews-once`
//!
//! From layer version 2, a tick renews the lease only if it names a newer log entry.
//!
//! # Rule `removal-gives-notice`
//!
//! A sequencer that the policy removes can neither claim the lead nor pair again, and its pair
//! ends. It must still keep its promises. So it may post its tail during that pair's notice period,
//! if any, and one further such period. After that, the base layer takes nothing from it.
//! `crates/rollup/tests/it/epochs.rs` tests this.

use crate::units::LayerTime;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::receipt::Seal;
use quorate_types::{Digest, Index, UnixMillis};
use std::cmp::Ordering;

/// The most that one slot advances the layer clock.
pub const SLOT_MS_MAX: u64 = 250;
/// How long a leader's last step or batch protects it from a takeover.
pub const LEASE_MS: u64 = 1_000;
/// The notice period, during which a pair that has ended can still post what it sealed.
pub const NOTICE_MS: u64 = 4_000;
/// The finality window, within which a soft answer becomes final or void.
pub const FINALITY_MS: u64 = 10_000;
/// The time after which the replicas execute a forced request themselves.
pub const FORCED_MS: u64 = 12_000;
/// How long after the lease a sequencer outside the pair must wait, since it lacks the tail.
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

/// The state that version 2 adds. It is stored separately, so that version 1 keeps its bytes.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct UpgradeState {
    /// The last upgrade.
    pub upgrade: Upgrade,
    /// The log entry named by the last tick that renewed the lease.
    pub tick_entry: u64,
    /// The first position for which keys of signed requests are stored.
    pub signed_from: u64,
}

/// A leader and its standby.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Pair {
    /// The two sequencers.
    pub sequencers: [u8; 2],
    /// The first term of the pair.
    pub since: u64,
}

/// A request that a client sent to the base layer, and that waits to be executed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct ForcedRequest {
    /// The log entry that holds the request.
    pub entry: Index,
    /// The time at which the replicas execute it themselves.
    pub due: LayerTime,
    /// A hash of the client, for the quota.
    pub client: u64,
    /// The request's size, or 0 for the decision on a deployment.
    pub bytes: u64,
}

/// The certified state of layer 2, apart from idempotency keys and forced requests' contents.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct LayerState {
    /// The layer clock.
    pub clock: LayerTime,
    /// The agreed time at which the clock last advanced.
    pub agreed_time: UnixMillis,
    /// The current term.
    pub term: u64,
    /// The current leader.
    pub leader: Option<u8>,
    /// The current pair.
    pub pair: Option<Pair>,
    /// The last pair that ended.
    pub ended_pair: Option<Pair>,
    /// The end of the leader's lease.
    pub lease_end: LayerTime,
    /// The end of the notice period. Until then, only batches sealed by `ended_pair` are accepted.
    pub notice_end: LayerTime,
    /// The next position.
    pub next: u64,
    /// The digest over all records so far.
    pub chain: Digest,
    /// The time of the last record.
    pub time: UnixMillis,
    /// The sequencers that were convicted or removed.
    pub banned: Vec<u8>,
    /// The queue of forced requests, oldest first.
    pub waiting: Vec<ForcedRequest>,
    /// The forced requests whose answers are stored, oldest first.
    pub answered: Vec<crate::record::RequestId>,
    /// `None` in version 1.
    #[borsh(skip)]
    pub upgraded: Option<UpgradeState>,
    /// The removed sequencers that may still post their tails, each with the time of its ban.
    #[borsh(skip)]
    pub leaving: Vec<(u8, LayerTime)>,
}

impl Default for LayerState {
    fn default() -> Self {
        Self {
            clock: LayerTime(0),
            agreed_time: UnixMillis(0),
            term: 0,
            leader: None,
            pair: None,
            ended_pair: None,
            lease_end: LayerTime(0),
            notice_end: LayerTime(0),
            next: 0,
            chain: Digest::ZERO,
            time: UnixMillis(0),
            banned: Vec::new(),
            waiting: Vec::new(),
            answered: Vec::new(),
            upgraded: None,
            leaving: Vec::new(),
        }
    }
}

/// A change that a sequencer requests from the base layer.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub enum Step {
    /// Makes the sequencer the leader.
    Lead,
    /// Ends the pair; the leader continues alone.
    Drop,
    /// Makes this sequencer the standby. It must sign too.
    Pair(u8),
    /// Advances the clock. A tick from the leader also renews the lease.
    Tick,
    /// Switches to this version at the next position.
    Upgrade(u32),
    /// Makes this standby the leader, and keeps the pair. It must sign too.
    Yield(u8),
}

/// The reason why the base layer skipped a batch, a step or evidence. Its text is logged.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SkipReason {
    /// It cannot be decoded, or is too long.
    #[error("malformed")]
    Malformed,
    /// A required signature is missing or wrong.
    #[error("unsigned")]
    Unsigned,
    /// Its term, pair or leadership has ended, or its sequencer is banned.
    #[error("ended")]
    Ended,
    /// Its positions are already filled, or its version is already in effect.
    #[error("known")]
    Known,
    /// Earlier positions are missing, or a lease or notice period has not ended.
    #[error("early")]
    Early,
    /// It does not continue the base layer's chain, or names a request that does not wait.
    #[error("conflict")]
    Conflict,
    /// A record's deadline has passed.
    #[error("late")]
    Late,
}

impl SkipReason {
    /// Returns the reason with this name.
    pub fn parse(name: &str) -> Option<Self> {
        use SkipReason::{Conflict, Early, Ended, Known, Late, Malformed, Unsigned};
        let all = [Malformed, Unsigned, Ended, Known, Early, Conflict, Late];
        all.into_iter().find(|skip| skip.to_string() == name)
    }
}

impl LayerState {
    /// The version under which the next record is executed.
    pub fn version(&self) -> u32 {
        self.upgraded.map_or(1, |state| state.upgrade.version)
    }

    /// Advances the clock for a slot with the agreed time `now`.
    pub fn advance(&mut self, now: UnixMillis) {
        let passed = now.0.saturating_sub(self.agreed_time.0);
        let moved = if self.agreed_time.0 == 0 { 0 } else { passed.min(SLOT_MS_MAX) };
        self.clock = self.clock.saturating_add(moved);
        self.agreed_time = self.agreed_time.max(now);
    }

    /// Applies a step whose signatures are verified. In a tick, `next` is the newest log entry that
    /// the signer has seen. A step that is skipped changes nothing.
    pub fn step(
        &mut self,
        step: Step,
        sequencer: u8,
        term: u64,
        next: u64,
        chain: &Digest,
    ) -> Result<(), SkipReason> {
        if self.is_barred(sequencer) {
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
                // Rule `newest-state-leads`.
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
            Step::Yield(standby) if self.leader == Some(sequencer) && standby != sequencer => {
                self.yield_to(standby, next, chain)?;
            }
            _ => return Err(SkipReason::Ended),
        }
        self.term = self.term.saturating_add(1);
        self.renew_lease();
        Ok(())
    }

    /// Every replica has each tick's bytes, so a replayed tick must not renew the lease.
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

    /// The pair's seals stay valid, so no notice period is needed.
    fn yield_to(&mut self, standby: u8, next: u64, chain: &Digest) -> Result<(), SkipReason> {
        if !self.pair.is_some_and(|pair| pair.sequencers.contains(&standby)) {
            return Err(SkipReason::Ended);
        }
        if (next, chain) != (self.next, &self.chain) {
            return Err(SkipReason::Conflict);
        }
        self.leader = Some(standby);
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

    /// Ends the pair. Its seals stay valid during the notice period.
    fn end_pair(&mut self) {
        if let Some(pair) = self.pair.take() {
            self.ended_pair = Some(pair);
            self.notice_end = self.clock.saturating_add(NOTICE_MS);
        }
    }

    fn form_pair(&mut self, sequencers: [u8; 2]) -> Result<(), SkipReason> {
        if sequencers.iter().any(|sequencer| self.is_barred(*sequencer)) {
            return Err(SkipReason::Ended);
        }
        let is_same = |pair: &Pair| sequencers.iter().all(|id| pair.sequencers.contains(id));
        let before = self.pair.or(self.ended_pair.filter(|_| self.clock < self.notice_end));
        // A different pair would invalidate the old pair's seals before the notice period ends.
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
        self.lease_end = self.lease_end.max(self.clock.saturating_add(LEASE_MS));
    }

    /// Checks that a seal with these signers authorises a batch now.
    ///
    /// # Errors
    /// [`SkipReason::Early`] if it will after the notice period, else [`SkipReason::Ended`].
    pub fn check_seal(&self, seal: &Seal, signers: &[u8]) -> Result<(), SkipReason> {
        let has_signed = |id: &u8| signers.contains(id) && !self.banned.contains(id);
        let by_both = |pair: &Pair| {
            pair.sequencers.iter().all(has_signed) && (pair.since..=self.term).contains(&seal.epoch)
        };
        if let Some(pair) = &self.pair {
            return if by_both(pair) { Ok(()) } else { Err(SkipReason::Ended) };
        }
        let in_notice = self.clock < self.notice_end;
        if in_notice && self.ended_pair.as_ref().is_some_and(by_both) {
            return Ok(());
        }
        let by_leader = self.leader.as_ref().is_some_and(has_signed);
        match (by_leader && seal.epoch == self.term, in_notice) {
            (true, false) => Ok(()),
            (true, true) => Err(SkipReason::Early),
            (false, _) => Err(SkipReason::Ended),
        }
    }

    /// Checks that records which start at `first`, after the digest `before`, continue the chain.
    pub fn check_continues(&self, first: u64, before: &Digest) -> Result<(), SkipReason> {
        match first.cmp(&self.next) {
            Ordering::Less => Err(SkipReason::Known),
            Ordering::Greater => Err(SkipReason::Early),
            Ordering::Equal if *before != self.chain => Err(SkipReason::Conflict),
            Ordering::Equal => Ok(()),
        }
    }

    /// Advances the chain past an executed batch, and renews the lease.
    pub fn record_batch(&mut self, next: u64, chain: Digest) {
        (self.next, self.chain) = (next, chain);
        self.renew_lease();
    }

    /// Whether a sequencer can take no more steps.
    fn is_barred(&self, sequencer: u8) -> bool {
        self.banned.contains(&sequencer) || self.leaving.iter().any(|it| it.0 == sequencer)
    }

    /// Lets a sequencer that the policy has removed post what it has promised, and then bans it
    /// (rule `removal-gives-notice`).
    pub fn retire(&mut self, sequencer: u8) {
        if !self.is_barred(sequencer) {
            let is_paired = self.pair.is_some_and(|pair| pair.sequencers.contains(&sequencer));
            if is_paired {
                self.end_pair();
            }
            let until = self.clock.max(self.notice_end).saturating_add(NOTICE_MS);
            if self.leader == Some(sequencer) && !is_paired {
                // Nobody else has its tail.
                self.lease_end = until;
            }
            self.leaving.push((sequencer, until));
        }
        if self.leaving.iter().any(|&(id, until)| id == sequencer && until <= self.clock) {
            self.leaving.retain(|it| it.0 != sequencer);
            self.ban(sequencer);
        }
    }

    /// Bans a convicted sequencer forever.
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
            // The pair's seals need the banned sequencer's signature, so none is valid any more.
            self.notice_end = self.clock;
        }
    }
}
