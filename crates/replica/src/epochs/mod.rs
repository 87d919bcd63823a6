//! Changes of members. A replica lives for one epoch, and this part ends it.
//!
//! ```text
//! a quorum accepts -> all next members are ready -> one request decides -> its slot is certified
//! ```
//!
//! The driver then stores the policy chain, and starts another replica from the same disk.
//!
//! # Rule `vote-until-the-proof`
//!
//! The old engine runs until the replica holds the end slot's certificate.
//!
//! # Rule `named-disk`
//!
//! A replica votes from an epoch's beginning only with the vote log that its ready approval names,
//! since another disk could lack its votes. Otherwise it first follows `rejoin-before-voting`. An
//! exempt member has named none. It may use the intact vote log with which it was a member of an
//! earlier epoch, because a replaced disk cannot have such a log. That exception does not hold with
//! trusted counters or sites.

pub mod approval;
pub mod departure;
pub mod forced;
pub(crate) mod learners;
mod pool;
mod state;

pub use approval::{Approval, ApprovalKind, Approvals, MEMBERS_PATH};
pub(crate) use state::EpochState;
pub use state::{EpochRules, committee_of};

use crate::{
    Config, Effect, Message, Record,
    pipeline::{Facts, log::Log},
    port::Effects,
    quota::Quota,
};
use pool::Pool;
use quorate_crypto::Cosigner;
use quorate_proof::{EpochProof, NextEpoch, Policy, PolicyChain, sha256};
use quorate_protocol::{Protocol, To};
use quorate_types::{
    Digest, Epoch, FaultModel, Moment, PublicKey, ReplicaId, Request, Salt, Signature,
    StableCertificate, Time, UnixMillis,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long an approval counts. A withdrawal is certain after this time.
const LIFETIME_MS: u64 = 60_000;
/// A replica renews its approval once only this much time is left.
const RENEW_MS: u64 = 40_000;
/// It submits no approval with less time left, or one member could spoil every request.
const SUBMIT_MS: u64 = 20_000;
const RESEND_PERIOD: Duration = Duration::from_secs(2);
/// What a message costs its sender's quota, besides one request per KiB.
const MESSAGE_COST: u32 = 16;

/// What the driver says about open proposals.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Stance {
    /// The proposal that the operator accepts.
    pub accepts: Option<Arc<NextEpoch>>,
    /// The digest of a proposal whose epoch this node could begin now.
    pub is_fit_for: Option<Digest>,
    /// The key that this member has in that proposal, if it rotates its keys.
    pub next_cosigner: Option<Cosigner>,
    /// The key and the endorsement of its trusted counter for that epoch, if it needs one.
    pub next_counter: Option<(PublicKey, Option<Signature>)>,
}

/// Signs and collects approvals, and ends the epoch.
pub(crate) struct Epochs {
    config: Arc<Config>,
    cosigner: Cosigner,
    pool: Pool,
    nonce: Digest,
    /// The vote log's name, and the last epoch in which this replica began to vote with it.
    disk: Option<(Digest, Epoch)>,
    /// Whether the vote log was complete at the start.
    is_complete: bool,
    sent_at: Time,
    submitted: Option<(Time, Arc<Request>)>,
    has_ended: bool,
}

impl Epochs {
    pub(crate) fn new(config: Arc<Config>, cosigner: Cosigner) -> Self {
        let pool = Default::default();
        let disk = Default::default();
        let sent_at = Default::default();
        let submitted = Default::default();
        let has_ended = Default::default();
        Self {
            config,
            cosigner,
            pool,
            nonce: Digest::ZERO,
            disk,
            is_complete: false,
            sent_at,
            submitted,
            has_ended,
        }
    }

    pub(crate) fn start(&mut self, nonce: Digest, disk: Option<(Digest, Epoch)>, is_lost: bool) {
        self.nonce = nonce;
        self.disk = if is_lost { None } else { disk };
        self.is_complete = !is_lost;
    }

    pub(crate) fn check_invariants(&self, votes: bool) {
        assert!(
            self.pool.senders() <= self.config.committee.ids_with_learners(),
            "only peers send approvals"
        );
        assert!(!(self.has_ended && votes), "nobody votes in an epoch that has ended");
    }

    /// The open proposals.
    pub(crate) fn proposals(&self) -> Arc<[Approvals]> {
        self.pool.open().clone()
    }

    /// The last request that this replica has submitted.
    pub(crate) fn submitted(&self) -> Option<&Request> {
        self.submitted.as_ref().map(|(_, request)| &**request)
    }

    /// Repeats the vote log's name, if it has one, so that it outlasts older records.
    pub(crate) fn persist_disk<P: Protocol>(&self, out: &mut Effects<P>) {
        if let Some(keys) = self.config.domain.counters().and_then(|it| it.first()) {
            out.push(Effect::Persist {
                slot: None,
                record: Record::FirstKeys(self.config.epoch(), keys.to_vec()),
            });
        }
        if let Some((disk, begun_in)) = self.disk {
            out.push(Effect::Persist { slot: None, record: Record::Epoch { disk, begun_in } });
        }
    }

    pub(crate) fn nonce(&self) -> Digest {
        self.nonce
    }

    /// Whether the vote log belongs to a later epoch. The replica must then leave it alone.
    pub(crate) fn has_begun_later(&self) -> bool {
        self.disk.is_some_and(|(_, begun_in)| begun_in > self.config.epoch())
    }

    /// Whether the vote log holds all of this replica's votes in this epoch (rule `named-disk`).
    pub(crate) fn may_begin(&self, log: &Log) -> bool {
        let epoch = self.config.epoch();
        if self.disk.is_some_and(|(_, begun_in)| begun_in == epoch) {
            return true;
        }
        let last = log.execution().and_then(|execution| execution.epoch().last());
        let Some(decision) = last.filter(|decision| decision.line.epoch == epoch) else {
            return false;
        };
        let position = decision.own_position(self.config.epochs.as_deref());
        let is_own = |approval: &&Approval| {
            approval.member == self.config.me && approval.successor() == Some(position)
        };
        match decision.approvals.approvals.iter().find(is_own).map(|approval| approval.kind) {
            Some(ApprovalKind::Ready { disk, .. }) => {
                self.disk.is_some_and(|(name, _)| name == disk)
            }
            _ => self.is_intact_and_exempt(),
        }
    }

    /// Whether this exempt member still has the vote log with which it voted in an earlier epoch.
    /// No later disk can have such a log, because a rejoin's bound lies beyond the end slot. That
    /// argument does not cover counters, which vote early, or sites.
    fn is_intact_and_exempt(&self) -> bool {
        let Config { committee, me, epochs: Some(rules), .. } = &*self.config else { return false };
        // A learner names its empty log too, so that epoch must list this member.
        let earlier = rules.policies.at(self.disk.map_or(Epoch(0), |(_, begun_in)| begun_in));
        let was_member =
            earlier.and_then(|policy| id_in(policy, &self.cosigner.public())).is_some();
        committee.model() == FaultModel::Bft
            && !committee.has_sites()
            && !approval::required_members(rules.policies.newest()).contains(me)
            && (self.is_complete && was_member || seeded(Bug::ExemptBeginsOnNewDisk))
    }

    /// Gives the engine the counter keys that the ordered ready approvals name, and no others.
    pub(crate) fn name_counters(&self, log: &Log) {
        let Config { domain, committee, .. } = &*self.config;
        let decision = log
            .execution()
            .and_then(|it| it.epoch().last())
            .filter(|it| it.line.epoch == self.config.epoch());
        if self.config.bootstrap {
            return;
        }
        let Some((counters, decision)) = domain.counters().zip(decision) else { return };
        let key_of = |member| {
            let ready = decision
                .approvals
                .approvals
                .iter()
                .find(|it| it.member == member && !it.accepts())?;
            let ApprovalKind::Ready { counter: Some((key, endorsement)), .. } = ready.kind else {
                return None;
            };
            let claim = domain.endorsement_claim(member, &key, endorsement);
            log.certifier().verifier().check(claim.as_slice()).then_some(key)
        };
        counters.set_first(committee.replicas().map(key_of).collect());
    }

    /// Records that the replica votes in this epoch. The next end slot replaces its ready approval.
    pub(crate) fn mark_begun<P: Protocol>(&mut self, out: &mut Effects<P>) {
        if self.config.epoch() > Epoch(0) && !seeded(Bug::BeginningNotStored) {
            self.disk = Some((self.disk.map_or(self.nonce, |(name, _)| name), self.config.epoch()));
            self.persist_disk(out);
        }
    }

    pub(crate) fn tick(&mut self, at: Moment, log: &Log) {
        self.pool.drop_expired(agreed_time(at, log));
    }

    pub(crate) fn wants(&self, from: ReplicaId, message: &[Approvals]) -> bool {
        pool::is_well_formed(message) && self.pool.sent_by(from) != message
    }

    pub(crate) fn on_message(
        &mut self,
        from: ReplicaId,
        message: Vec<Approvals>,
        quota: &mut Quota,
    ) {
        let bytes = borsh::object_length(&message).unwrap_or(usize::MAX);
        let Some(rules) = &self.config.epochs else { return };
        if bytes > 2 * approval::REQUEST_BYTES_MAX || !quota.take(from) {
            return;
        }
        quota.charge(from, MESSAGE_COST + u32::try_from(bytes >> 10).unwrap_or(0));
        if message.iter().all(|part| pool::is_valid(part, from, rules)) {
            self.pool.replace(from, message);
        }
    }

    /// Signs, renews or withdraws this replica's approvals. It is ready only if `facts.votes`.
    pub(crate) fn approve<P: Protocol>(
        &mut self,
        at: Moment,
        stance: Stance,
        facts: Facts<'_>,
        out: &mut Effects<P>,
    ) {
        if self.has_ended {
            return;
        }
        let Some(rules) = self.config.epochs.clone() else { return };
        let me = self.config.me;
        let current = rules.policies.newest();
        let time = agreed_time(at, facts.log);
        let accepted =
            stance.accepts.filter(|it| !self.config.is_learner() && it.check(current).is_ok());
        let mut own = Vec::from_iter(accepted.map(|it| {
            self.approval(it, (current, me, &self.cosigner), ApprovalKind::Accept, time)
        }));
        let fit = self.pool.open().iter().find(|it| Some(it.next.digest()) == stance.is_fit_for);
        if let Some(Approvals { next, .. }) =
            fit.filter(|it| facts.votes && it.is_accepted(current)).cloned()
            && let cosigner = stance.next_cosigner.unwrap_or_else(|| self.cosigner.clone())
            && let Ok(policies) = next.check(current)
            && let Some((successor, policy, member)) = (0..)
                .zip(&policies)
                .find_map(|(at, it)| Some((at, it, id_in(it, &cosigner.public())?)))
        {
            let kind = ApprovalKind::Ready {
                successor,
                disk: self.name_disk(out),
                counter: stance.next_counter,
            };
            own.push(self.approval(next, (policy, member, &cosigner), kind, time));
        }
        let is_due = !own.is_empty() && at.now.since(self.sent_at) >= RESEND_PERIOD;
        if is_due || self.pool.sent_by(me) != own {
            self.sent_at = at.now;
            self.pool.replace(me, own.clone());
            out.push(Effect::Send { to: To::All, message: Message::Approvals(own) });
        }
    }

    /// Returns the deciding request once all approvals are there, at most once per timeout.
    pub(crate) fn take_request(&mut self, at: Moment, log: &Log) -> Option<Arc<Request>> {
        let timeout = self.config.limits.request_timeout;
        if log.has_ended() || self.submitted.as_ref().is_some_and(|it| at.now.since(it.0) < timeout)
        {
            return None;
        }
        let rules = self.config.epochs.as_deref()?;
        let until = UnixMillis(agreed_time(at, log).0.saturating_add(SUBMIT_MS));
        let mut lasting = self.pool.open().iter().cloned().map(|mut open| {
            open.approvals.retain(|it| it.expires >= until);
            open
        });
        let deciding = lasting.find(|it| it.decides(rules.policies.newest(), until, rules))?;
        // Peers know the nonce, and must not predict the salt.
        let statement = self.config.domain.statement("quorate-own-salt/1", &(self.nonce, at.now.0));
        let hash = sha256(&self.cosigner.cosign(&statement).0);
        let request = Arc::new(deciding.into_request(Salt(std::array::from_fn(|at| hash.0[at]))));
        self.submitted = Some((at.now, request.clone()));
        Some(request)
    }

    /// Hands the longer chain to the driver once the end slot is stable. Returns whether it did.
    pub(crate) fn end<P: Protocol>(&mut self, log: &Log, out: &mut Effects<P>) -> bool {
        let is_due = log.has_ended() && !self.has_ended && log.stable_slot() == log.executed();
        let Some(chain) = is_due.then(|| self.extended(log)).flatten() else { return false };
        self.has_ended = true;
        log.sync_end(out);
        out.push(Effect::EndEpoch(Arc::new(chain)));
        true
    }

    fn extended(&self, log: &Log) -> Option<PolicyChain> {
        let rules = self.config.epochs.as_deref()?;
        let next = NextEpoch::clone(&log.execution()?.epoch().ending()?.approvals.next);
        let certificate = StableCertificate::clone(log.certifier().stable()?);
        let chain = PolicyChain::clone(&rules.policies);
        let branches = chain.branches(EpochProof { certificate, next }, rules).ok()?;
        branches.into_iter().min_by_key(|it| id_in(it.newest(), &self.cosigner.public()).is_none())
    }

    fn name_disk<P: Protocol>(&mut self, out: &mut Effects<P>) -> Digest {
        if let Some((name, _)) = self.disk {
            return name;
        }
        if self.config.is_learner() {
            // It has never voted under this name, so its empty vote log is complete.
            out.push(Effect::Rejoined);
        }
        self.disk = Some((self.nonce, self.config.epoch()));
        self.persist_disk(out);
        self.nonce
    }

    /// Returns this replica's approval, and signs a new one only if necessary.
    fn approval(
        &self,
        next: Arc<NextEpoch>,
        (policy, member, cosigner): (&Policy, ReplicaId, &Cosigner),
        kind: ApprovalKind,
        time: UnixMillis,
    ) -> Approvals {
        let lasts =
            |it: &Approval| it.kind == kind && it.expires.0.saturating_sub(time.0) > RENEW_MS;
        let mut sent = self.pool.sent_by(self.config.me).iter();
        sent.find(|it| it.next == next && it.approvals.iter().all(lasts)).cloned().unwrap_or_else(
            || {
                let new =
                    Approval::new(member, kind, UnixMillis(time.0.saturating_add(LIFETIME_MS)));
                let signed = new.signed(policy.origin_text(), &next.digest(), cosigner);
                Approvals { next, approvals: vec![signed] }
            },
        )
    }
}

/// The time that the next slot would get. Agreed time may be ahead of the clocks.
fn agreed_time(at: Moment, log: &Log) -> UnixMillis {
    log.execution().map_or(at.clock, |it| it.record().time.max(at.clock))
}

/// Whether an entry's text names a policy. After entry 0, only an end slot's last entry does.
pub(crate) fn names_policy(entry: &str) -> bool {
    entry.starts_with("quorate-policy/")
}

/// The members of one policy whose keys another lists too, with their ids in both.
#[must_use]
pub fn staying(from: &Policy, to: &Policy) -> BTreeMap<ReplicaId, ReplicaId> {
    let members = (0..).map(ReplicaId).zip(from.witnesses());
    members.filter_map(|(id, it)| Some((id, id_in(to, &it.key)?))).collect()
}

fn id_in(policy: &Policy, key: &PublicKey) -> Option<ReplicaId> {
    policy.witnesses().iter().position(|it| it.key == *key)?.try_into().ok().map(ReplicaId)
}
