//! Follows changes of members (rule `newest-policy-only`).
//!
//! # Rule `newest-policy-only`
//!
//! Live answers and certificates count only under the newest known policy.

use super::{Client, LINKED_TIMEOUT_MIN, fetch_from};
use crate::{
    answer::{NotVerified, Reason, Refused, SendError, header},
    transport::{ExchangeTimeout, TransportError},
    url::Endpoint,
};
use quorate_proof::{
    GroupId, Policy, PolicyChain, PolicyChainError, PolicyTree, ReceivedResponse, SentRequest,
    SignatureCheck, VerifyError, epochs::CHAIN_BYTES_MAX,
};
use quorate_types::Epoch;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// When the last successful fetch from a gateway began. Whoever fetches holds the lock.
type LastFetch = Arc<tokio::sync::Mutex<Option<Instant>>>;

/// What a client and its clones know about the epochs.
#[derive(Debug)]
pub(super) struct KnownPolicies {
    /// `None` if the given policy has a membership line of a later release.
    chain: RwLock<Option<Arc<PolicyTree>>>,
    /// A fork stops only its group, and the halves of that.
    forks: Mutex<BTreeMap<GroupId, PolicyChainError>>,
    fetches: Mutex<BTreeMap<(String, Option<GroupId>), LastFetch>>,
    settles: bool,
}

impl KnownPolicies {
    pub(super) fn new(policy: &Policy) -> Arc<Self> {
        Self::of(PolicyTree::of(policy.clone()).ok().map(Arc::new), false)
    }

    fn of(tree: Option<Arc<PolicyTree>>, settles: bool) -> Arc<Self> {
        Arc::new(Self {
            chain: RwLock::new(tree),
            forks: Mutex::default(),
            fetches: Mutex::default(),
            settles,
        })
    }

    /// The tree stays the same `Arc` unless it grows.
    fn merge(&self, verified: &PolicyTree) {
        let mut known = self.chain.write().unwrap_or_else(PoisonError::into_inner);
        let Some(tree) = known.as_mut() else { return };
        let mut merged = PolicyTree::clone(tree);
        // If another fetch has brought a rival meanwhile, the next one reports the fork.
        if merged.merge(verified).is_ok() && merged != **tree {
            *tree = if self.settles { merged.settled() } else { merged }.into();
        }
    }

    fn follow(
        &self,
        mut tree: PolicyTree,
        asked: &PolicyChain,
        text: &str,
        check: &impl SignatureCheck,
    ) {
        if let Err(fork @ PolicyChainError::Fork(epoch)) = tree.follow(asked.group(), text, check) {
            self.forks().insert(asked.at(epoch).unwrap_or(asked.newest()).group_or_root(), fork);
        }
        self.merge(&tree);
    }

    fn forks(&self) -> MutexGuard<'_, BTreeMap<GroupId, PolicyChainError>> {
        self.forks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One attempt at a gateway, from before its request is sent.
pub(super) struct Attempt<'a> {
    pub(super) endpoint: &'a Endpoint,
    /// An answer under this chain's newest policy counts, even if the epoch ends meanwhile.
    pub(super) chain: Option<Arc<PolicyTree>>,
    started: Instant,
    timeout: ExchangeTimeout,
}

impl Attempt<'_> {
    /// How long a further request of this attempt may take.
    pub(super) fn time_left(&self, response: &ReceivedResponse) -> Duration {
        self.timeout
            .after(self.started.elapsed())
            .for_bytes(response.body.len())
            .max(LINKED_TIMEOUT_MIN)
    }
}

/// A verified response, with the size of the log that its signers had.
pub(super) type Signed<T> = Result<(T, u64), Reason>;

impl Client {
    /// Trusts these chains instead of the policy that it was given. Earlier clones do not.
    #[must_use]
    pub fn with_policies(self, policies: Arc<PolicyTree>) -> Self {
        Self { known: KnownPolicies::of(Some(policies), false), ..self }
    }

    /// Like [`Self::with_policies`], but each policy that it learns counts as given. Removed keys
    /// then cannot stop it with a fork, and it notices none.
    #[must_use]
    pub fn with_settled_policies(self, policies: PolicyTree) -> Self {
        Self { known: KnownPolicies::of(Some(policies.settled().into()), true), ..self }
    }

    /// The policies that this client has verified so far, from the one that it was given. Save
    /// their text after a change of members: an old policy still trusts the removed keys.
    ///
    /// It is `None` if the given policy names its epoch in a form of a later release.
    #[must_use]
    pub fn policies(&self) -> Option<Arc<PolicyTree>> {
        self.known.chain.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Adds the epochs that the text of a chain proves for one group.
    pub fn follow_policies(&self, group: GroupId, text: &str) {
        if let Some(tree) = self.policies()
            && let Some(known) = tree.overlapping(group).next()
        {
            self.known.follow(PolicyTree::clone(&tree), known, text, &*self.signatures);
        }
    }

    /// Adds the epochs that a gateway can prove for one group, if there are groups, to
    /// [`Self::policies`]. Requests do this when they need to. Concurrent callers share a fetch.
    ///
    /// # Errors
    /// [`TransportError`] if the gateway does not respond within `limit`.
    pub async fn update_policies(
        &self,
        endpoint: &Endpoint,
        group: Option<GroupId>,
        limit: Duration,
    ) -> Result<(), TransportError> {
        let (wanted, fetches) = (Instant::now(), &self.known.fetches);
        let last = Arc::clone(
            fetches
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .entry((endpoint.to_string(), group))
                .or_default(),
        );
        let fetch = async {
            let mut last = last.lock().await;
            if last.is_some_and(|began| began >= wanted) {
                return Ok(());
            }
            let (began, mut transport) =
                (Instant::now(), self.transport.limited_to(CHAIN_BYTES_MAX));
            transport.budget = None;
            let query = group.map(|it| format!("?group={it}")).unwrap_or_default();
            let page = fetch_from(
                &transport,
                endpoint,
                &format!("/.well-known/quorate/policies{query}"),
                limit.into(),
            )
            .await?;
            if let Some(tree) = self.policies()
                && let Some(known) = tree.for_group(group)
            {
                self.known.follow(
                    PolicyTree::clone(&tree),
                    known,
                    &String::from_utf8_lossy(&page.body),
                    &*self.signatures,
                );
            }
            *last = Some(began);
            Ok(())
        };
        timeout(limit, fetch).await.unwrap_or(Err(TransportError::TimedOut(limit)))
    }

    /// Like [`Self::update_policies`], for the group that may answer a request.
    ///
    /// # Errors
    /// [`TransportError`] if the gateway does not respond within `limit`.
    pub async fn update_policies_for(
        &self,
        endpoint: &Endpoint,
        request: &SentRequest,
        limit: Duration,
    ) -> Result<(), TransportError> {
        let (started, owner) =
            (Instant::now(), || self.owner(&*self.policies()?, request).newest().group());
        // Another gateway may prove a split meanwhile, and know less about its halves.
        loop {
            let group = owner();
            self.update_policies(endpoint, group, limit.saturating_sub(started.elapsed())).await?;
            if owner() == group {
                return Ok(());
            }
        }
    }

    /// A client for the ordering group, which no request selects. It shares this one's policies.
    #[must_use]
    pub fn for_ordering_group(&self) -> Option<Self> {
        Some(Self { policy: self.policy.ordering_part()?.clone().into(), ..self.clone() })
    }

    fn owner<'a>(&self, tree: &'a PolicyTree, request: &SentRequest) -> &'a PolicyChain {
        let ordering = self.policy.group().filter(|it| *it == GroupId::ORDER);
        ordering
            .and_then(|it| tree.for_group(Some(it)))
            .unwrap_or_else(|| tree.for_request(request))
    }

    pub(super) fn begin<'a>(
        &self,
        endpoint: &'a Endpoint,
        timeout: ExchangeTimeout,
    ) -> Attempt<'a> {
        Attempt { endpoint, chain: self.policies(), started: Instant::now(), timeout }
    }

    pub(super) fn check_fork(&self, chain: &PolicyChain) -> Result<(), SendError> {
        let recovered =
            || chain.proofs().rfind(|it| it.is_recovery()).map(|it| it.certificate.record.epoch);
        let is_open = |fork: &_| match *fork {
            PolicyChainError::Fork(epoch) => Some(epoch) > recovered(),
            _ => true,
        };
        match self.known.forks().iter().find(|it| chain.group().is_within(*it.0) && is_open(it.1)) {
            Some((_, fork)) => Err(refused(502, fork.code(), fork)),
            None => Ok(()),
        }
    }

    /// Verifies a response under the attempt's policy, or else under the newest one that is proven.
    pub(super) async fn verify_live<T>(
        &self,
        attempt: &Attempt<'_>,
        (sent, response): (&SentRequest, &ReceivedResponse),
        verify: impl Fn(&Policy) -> Signed<T>,
    ) -> Result<T, SendError> {
        let unverified = |reason| not_verified(reason, sent, response);
        let updated;
        let Some(mut chain) = attempt.chain.as_ref().map(|it| self.owner(it, sent)) else {
            return verify(&self.policy).map(|it| it.0).map_err(unverified);
        };
        let named = header(response, "quorate-epoch")
            .and_then(|it| it.trim().parse().ok())
            .map_or(Epoch(0), Epoch);
        let mut result = verify(chain.newest());
        if named > chain.epoch() || result.as_ref().is_err_and(is_about_signers) {
            let fetched =
                self.update_policies_for(attempt.endpoint, sent, attempt.time_left(response)).await;
            updated = self.policies();
            chain = updated.as_ref().map_or(chain, |it| self.owner(it, sent));
            if named > chain.epoch() {
                fetched?;
            }
            result = verify(chain.newest());
        }
        self.check_fork(chain)?;
        let has_ended = |size| size <= chain.first_index().0;
        let is_old = || {
            chain
                .at(named)
                .filter(|_| named < chain.epoch())
                .is_some_and(|it| verify(it).is_ok_and(|it| has_ended(it.1)))
        };
        match result {
            Ok(_) if named > chain.epoch() => Err(unserved(named)),
            Ok((verified, size)) if !has_ended(size) => Ok(verified),
            Err(reason) if !is_old() => Err(unverified(reason)),
            _ => Err(refused(
                503,
                "epoch-change",
                "the members of an ended epoch signed the response",
            )),
        }
    }
}

/// Whether another policy might accept the response. A retry whose key was first sent in
/// another form fails with `NotInLog`.
fn is_about_signers(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::Verify(
            VerifyError::Origin
                | VerifyError::NoLog
                | VerifyError::NotInLog
                | VerifyError::Quorum { .. }
        )
    )
}

pub(super) fn not_verified(
    reason: Reason,
    sent: &SentRequest,
    response: &ReceivedResponse,
) -> SendError {
    SendError::NotVerified(Box::new(NotVerified {
        reason,
        sent: sent.clone(),
        response: response.clone(),
    }))
}

pub(super) fn unserved(epoch: Epoch) -> SendError {
    let detail = format!("the gateway does not prove who the members of epoch {epoch} are");
    refused(502, "policy-unserved", detail)
}

pub(super) fn refused(status: u16, code: &str, detail: impl ToString) -> SendError {
    let (code, detail) = (code.to_owned(), detail.to_string());
    // Callers may show a refusal's response, but nothing vouches for this one's content.
    let response = ReceivedResponse { status, ..ReceivedResponse::default() };
    SendError::Refused(Box::new(Refused { status, code, detail, retry_after_s: None, response }))
}
