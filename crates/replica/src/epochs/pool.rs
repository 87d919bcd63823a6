//! The approvals that each member has last sent. They are not part of the replicated state.

use super::{Approval, Approvals, EpochRules};
use quorate_types::{ReplicaId, UnixMillis};
use std::{collections::BTreeMap, sync::Arc};

/// Verified approvals, by their sender.
#[derive(Default)]
pub(super) struct Pool {
    sent: BTreeMap<ReplicaId, Vec<Approvals>>,
    /// The same by proposal, with each member's latest approval of each kind.
    open: Arc<[Approvals]>,
}

impl Pool {
    pub(super) fn open(&self) -> &Arc<[Approvals]> {
        &self.open
    }

    pub(super) fn senders(&self) -> usize {
        self.sent.len()
    }

    pub(super) fn sent_by(&self, member: ReplicaId) -> &[Approvals] {
        self.sent.get(&member).map_or(&[], Vec::as_slice)
    }

    pub(super) fn replace(&mut self, from: ReplicaId, message: Vec<Approvals>) {
        self.sent.insert(from, message);
        self.collect();
    }

    pub(super) fn drop_expired(&mut self, time: UnixMillis) {
        if self.open.is_empty() {
            return;
        }
        for message in self.sent.values_mut() {
            message.retain(|part| part.approvals.iter().all(|it| it.expires >= time));
        }
        self.collect();
    }

    fn collect(&mut self) {
        let mut open: Vec<Approvals> = Vec::new();
        for part in self.sent.values().flatten() {
            match open.iter_mut().find(|it| it.next == part.next) {
                Some(known) => known.approvals.extend(&part.approvals),
                None => open.push(part.clone()),
            }
        }
        for Approvals { approvals, .. } in &mut open {
            approvals.sort_by_key(|it| {
                (it.accepts(), it.successor(), it.member, std::cmp::Reverse(it.expires))
            });
            approvals.dedup_by_key(|it| (it.successor(), it.member));
        }
        self.open = open.into();
    }
}

/// Whether a message has at most one approval of each kind, and no proposal without one.
pub(super) fn is_well_formed(message: &[Approvals]) -> bool {
    let all = || message.iter().flat_map(|it| &it.approvals);
    message.iter().all(|it| !it.approvals.is_empty())
        && [true, false].iter().all(|kind| all().filter(|it| it.accepts() == *kind).count() <= 1)
}

/// Whether a proposal follows the current policy, and its approvals are signed.
pub(super) fn is_valid(part: &Approvals, from: ReplicaId, rules: &EpochRules) -> bool {
    let current = rules.policies.newest();
    let digest = part.next.digest();
    let Ok(next) = part.next.check(current) else { return false };
    let is_signed = |it: &Approval| match it.accepts() {
        true => it.member == from && it.is_valid(current, &digest, rules),
        false => it.proves_ready(&next, &digest, rules),
    };
    part.approvals.iter().all(is_signed)
}
