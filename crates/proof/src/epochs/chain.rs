//! A verified sequence of policies.

use super::{EpochKind, EpochProof, MembershipLine, PolicyChainError, Successor};
use crate::{Entry, EntryKind, GroupId, Policy, SignatureCheck, verify_stable};
use quorate_types::{
    Epoch, Index, StableCertificate,
    bug::{Bug, seeded},
};
use std::sync::Arc;

/// The policies of consecutive epochs, with the proofs between them. A clone shares them. At a
/// split it follows one half.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PolicyChain {
    first: Arc<Policy>,
    first_epoch: Epoch,
    links: Vec<Arc<Link>>,
    /// The newest epoch that the user vouched for. Earlier keys cannot contradict it.
    pub(super) given: Epoch,
}

#[derive(Clone, Debug, Eq, PartialEq)]
struct Link {
    proof: Arc<EpochProof>,
    /// The policy that the proof leads to.
    policy: Arc<Policy>,
    /// At a split, the other half's.
    sibling: Option<Arc<Policy>>,
}

impl PolicyChain {
    /// Starts a chain at a trusted policy of any epoch.
    ///
    /// # Errors
    /// If the policy's membership line is invalid.
    pub fn of(policy: Policy) -> Result<Self, PolicyChainError> {
        let epoch = MembershipLine::epoch_of(&policy)?;
        Ok(Self { first: Arc::new(policy), first_epoch: epoch, links: Vec::new(), given: epoch })
    }

    /// The oldest known policy.
    #[must_use]
    pub fn first(&self) -> &Policy {
        &self.first
    }

    /// The newest known policy. Live answers count only under this one.
    #[must_use]
    pub fn newest(&self) -> &Policy {
        self.links.last().map_or(&self.first, |link| &link.policy)
    }

    /// The newest policy's epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        Epoch(self.first_epoch.0 + self.links.len() as u64)
    }

    /// The newest policy's group, which is `g` if there are no groups.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.newest().group_or_root()
    }

    /// All policies, oldest first.
    pub fn policies(&self) -> impl DoubleEndedIterator<Item = &Policy> {
        [self.first()].into_iter().chain(self.later().map(|it| it.1))
    }

    /// The texts of the epochs after the first.
    pub fn successors(&self) -> impl DoubleEndedIterator<Item = &Successor> {
        self.links.iter().filter_map(|link| {
            link.proof.next.successors.iter().find(|it| it.policy == link.policy.text())
        })
    }

    /// The first index after the newest split.
    #[must_use]
    pub fn split_index(&self) -> Option<Index> {
        self.links
            .iter()
            .rfind(|it| it.sibling.is_some())
            .map(|it| Index(it.proof.certificate.head.size))
    }

    /// The policy of an epoch.
    #[must_use]
    pub fn at(&self, epoch: Epoch) -> Option<&Policy> {
        self.shared_at(epoch).map(Arc::as_ref)
    }

    /// The policy whose members sign a head of this size.
    #[must_use]
    pub fn covering(&self, size: u64) -> &Policy {
        let begun = self.links.iter().rfind(|it| it.proof.certificate.head.size < size);
        begun.map_or(&self.first, |link| &link.policy)
    }

    /// The policy under which the certificate for a head of this size verifies. It differs from
    /// [`Self::covering`] only at a recovery.
    #[must_use]
    pub fn certifying(&self, size: u64) -> &Policy {
        let is_recovery =
            self.proofs().any(|it| it.is_recovery() && it.certificate.head.size == size);
        self.covering(size.saturating_add(is_recovery.into()))
    }

    /// The policy for a saved proof of an entry in this epoch: that of its head, if it has one. No
    /// policy counts for an epoch after its own.
    #[must_use]
    pub fn for_proof(&self, epoch: Epoch, head_size: Option<u64>) -> &Policy {
        let is_not_older = |it: &&Policy| MembershipLine::epoch_of(it).is_ok_and(|it| it >= epoch);
        let of_head = head_size.map(|size| self.certifying(size)).filter(is_not_older);
        of_head.or(self.at(epoch)).unwrap_or(self.newest())
    }

    /// The policies after the first, each with the index of its first entry.
    pub fn later(&self) -> impl DoubleEndedIterator<Item = (Index, &Policy)> {
        self.links.iter().map(|it| (Index(it.proof.certificate.head.size), &*it.policy))
    }

    /// The epochs that have begun in a log of this size.
    #[must_use]
    pub fn up_to(&self, size: u64) -> Self {
        let mut chain = self.clone();
        chain.links.retain(|it| it.proof.certificate.head.size <= size);
        Self { given: chain.epoch(), ..chain }
    }

    /// The part up to an epoch, which earlier keys then cannot contradict.
    pub(super) fn through(&self, epoch: Epoch) -> Self {
        let mut chain = self.clone();
        chain.links.truncate(self.position(epoch).unwrap_or(0));
        Self { given: chain.epoch(), ..chain }
    }

    /// A group's first known epoch, or that of its last recovery.
    pub(super) fn beginning_of(&self, group: GroupId) -> Option<Epoch> {
        let own = || {
            (self.first_epoch.0..=self.epoch().0)
                .map(Epoch)
                .filter(|it| self.at(*it).and_then(Policy::group) == Some(group))
        };
        own()
            .rfind(|it| self.end_of(*it).is_some_and(EpochProof::is_recovery))
            .map(Epoch::next)
            .or(own().next())
    }

    /// Goes the other chain's way past an epoch, from the last policy of its group that both have.
    pub(super) fn turned_to(&self, other: &Self, ended: Epoch) -> Option<Self> {
        let group = other.at(ended)?.group();
        let is_shared = |epoch: &Epoch| {
            self.at(*epoch).is_some_and(|it| it.group() == group && Some(it) == other.at(*epoch))
        };
        let mut chain = self
            .through((self.first_epoch.0..=ended.min(self.epoch()).0).map(Epoch).rfind(is_shared)?);
        chain.links.extend_from_slice(
            other.links.get(other.position(chain.epoch())?..=other.position(ended)?)?,
        );
        Some(chain)
    }

    /// The epoch proofs, oldest first.
    pub fn proofs(&self) -> impl DoubleEndedIterator<Item = &EpochProof> {
        self.links.iter().map(|link| &*link.proof)
    }

    /// The proof that an epoch has ended.
    #[must_use]
    pub fn end_of(&self, epoch: Epoch) -> Option<&EpochProof> {
        Some(&self.links.get(self.position(epoch)?)?.proof)
    }

    /// The certificate that ended the previous epoch.
    #[must_use]
    pub fn end(&self) -> Option<&StableCertificate> {
        self.links.last().map(|link| &link.proof.certificate)
    }

    /// The newest epoch's first index, as far as the chain tells. Live proofs have a head that
    /// covers it, also for older entries.
    #[must_use]
    pub fn first_index(&self) -> Index {
        Index(self.end().map_or(0, |end| end.head.size))
    }

    /// The part that somebody in an earlier epoch needs to reach the newest one.
    #[must_use]
    pub fn since(&self, epoch: Epoch) -> Option<Self> {
        if seeded(Bug::EarlierEpochIgnored) {
            return None;
        }
        let links = self.links.get(self.position(epoch)?..).filter(|it| !it.is_empty())?.to_vec();
        Some(Self {
            first: self.shared_at(epoch)?.clone(),
            first_epoch: epoch,
            links,
            given: epoch,
        })
    }

    /// Appends the proof that the newest epoch has ended.
    ///
    /// # Errors
    /// If the proof is invalid, or is a split. The chain then stays as it was.
    pub fn push(
        &mut self,
        proof: EpochProof,
        check: &impl SignatureCheck,
    ) -> Result<(), PolicyChainError> {
        if proof.next.kind == EpochKind::Split {
            return Err(PolicyChainError::Link {
                epoch: self.epoch(),
                reason: "it has two successors",
            });
        }
        self.push_first(proof, check)
    }

    /// The chains that a proof leads to: one, or two at a split.
    ///
    /// # Errors
    /// If the proof is invalid.
    pub fn branches(
        mut self,
        proof: EpochProof,
        check: &impl SignatureCheck,
    ) -> Result<Vec<Self>, PolicyChainError> {
        self.push_first(proof, check)?;
        let second = self.sibling_at(self.links.len() - 1);
        Ok([self].into_iter().chain(second).collect())
    }

    /// The chains of the other halves, each as far as its split.
    pub(super) fn siblings(&self) -> impl Iterator<Item = Self> {
        (0..self.links.len()).filter_map(|it| self.sibling_at(it))
    }

    fn sibling_at(&self, position: usize) -> Option<Self> {
        let Link { proof, policy, sibling } = &**self.links.get(position)?;
        let turn =
            Link { policy: sibling.clone()?, sibling: Some(policy.clone()), proof: proof.clone() };
        let mut chain = self.clone();
        chain.links.truncate(position);
        chain.links.push(turn.into());
        Some(Self { given: self.given.min(chain.epoch()), ..chain })
    }

    fn push_first(
        &mut self,
        proof: EpochProof,
        check: &impl SignatureCheck,
    ) -> Result<(), PolicyChainError> {
        let epoch = self.epoch();
        let certificate = &proof.certificate;
        let own_signers =
            proof.is_recovery().then(|| proof.next.check(self.newest())).transpose()?;
        verify_stable(
            own_signers.iter().flatten().next().unwrap_or(self.newest()),
            check,
            certificate,
        )
        .map_err(|source| PolicyChainError::Certificate { epoch, source })?;
        let is_end = Entry::parse(&certificate.last_entry).is_ok_and(|entry| {
            entry.kind == EntryKind::Policy(proof.next.digest())
                && entry.epoch == epoch
                && entry.index >= self.first_index()
        });
        if !is_end {
            let reason = "the certified entry does not name the next policy";
            return Err(PolicyChainError::Link { epoch, reason });
        }
        let mut policies = proof.next.check(self.newest())?.into_iter().map(Arc::new);
        let policy = policies.next().ok_or(PolicyChainError::Membership)?;
        let sibling = policies.next();
        self.links.push(Link { proof: Arc::new(proof), policy, sibling }.into());
        Ok(())
    }

    /// Like [`Self::merge`], but ignores an unrelated tree. `half` is the group to follow at later
    /// splits.
    ///
    /// # Errors
    /// [`PolicyChainError::Fork`].
    pub fn add_related(
        &mut self,
        other: Option<&super::PolicyTree>,
        half: Option<crate::GroupId>,
    ) -> Result<(), PolicyChainError> {
        let group = half.filter(|half| half.is_within(self.group())).unwrap_or(self.group());
        let Some(chain) = other.and_then(|tree| tree.overlapping(group).next()) else {
            return Ok(());
        };
        match self.merge(chain) {
            Err(PolicyChainError::Unrelated) => Ok(()),
            merged => merged,
        }
    }

    /// Adds the earlier and later epochs of a chain that shares a policy with this one. It stops
    /// before a later recovery, because anybody can make one.
    ///
    /// # Errors
    /// [`PolicyChainError::Unrelated`] or [`PolicyChainError::Fork`]. A rival from before the
    /// policy that the user gave is ignored instead, or old keys could stop every client.
    pub fn merge(&mut self, other: &Self) -> Result<(), PolicyChainError> {
        let from = self.first_epoch.max(other.first_epoch);
        let through = self.epoch().min(other.epoch());
        let is_shared =
            |epoch| self.at(epoch).map(Policy::text) == other.at(epoch).map(Policy::text);
        if from > through || !is_shared(from) {
            return Err(PolicyChainError::Unrelated);
        }
        for epoch in (from.max(self.given).0..through.0).map(Epoch) {
            let head = |chain: &Self| chain.end_of(epoch).map(|it| it.certificate.head);
            let is_rival = other.end_of(epoch).is_some_and(|it| !it.is_recovery());
            if is_rival && is_shared(epoch) && head(self) != head(other) {
                return Err(PolicyChainError::Fork(epoch));
            }
        }
        if !is_shared(through) {
            return Ok(());
        }
        let later = other.links.iter().skip(other.position(through).unwrap_or(0));
        self.links.extend(later.take_while(|it| !it.proof.is_recovery()).cloned());
        if let Some(earlier) = other.position(self.first_epoch) {
            self.links.splice(..0, other.links.iter().take(earlier).cloned());
            self.first = other.first.clone();
            self.first_epoch = other.first_epoch;
        }
        Ok(())
    }

    fn position(&self, epoch: Epoch) -> Option<usize> {
        epoch.0.checked_sub(self.first_epoch.0)?.try_into().ok()
    }

    fn shared_at(&self, epoch: Epoch) -> Option<&Arc<Policy>> {
        match self.position(epoch)?.checked_sub(1) {
            None => Some(&self.first),
            Some(link) => Some(&self.links.get(link)?.policy),
        }
    }
}
