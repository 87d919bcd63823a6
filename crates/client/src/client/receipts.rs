//! Verifies the receipts of layer 2 while members change (rule `receipts-follow-epochs`).
//!
//! # Rule `receipts-follow-epochs`
//!
//! A client accepts a new soft receipt only under the newest policy that it knows. It verifies a
//! final receipt under the policy of its batch's proof, unless it knew that policy to have ended
//! when it made the request. So if a retry gets a proof by former members, only the sequencers'
//! promise counts. `quorate receipt` fetches that proof, with a note.

use super::{
    Client,
    epochs::{Attempt, refused, unserved},
};
use crate::{
    Endpoint,
    receipt::{Assurance, LayeredError, RejectedReceipt, Rejection, waits_for_final},
};
use quorate_proof::{
    MembershipLine, Policy, PolicyChain, ReceivedResponse, SentRequest, VerifyError,
    as_sent::salt_of,
    receipt::{BatchProof, LayerSeats, ReceiptError, final_receipt},
};
use quorate_types::Epoch;

/// A verified receipt, and the request that it covers if that is not the one sent.
type Checked = (Assurance, Option<SentRequest>);

impl Client {
    /// Calls `work` with the newest policy that this client has verified.
    pub fn with_newest_policy<T>(&self, work: impl FnOnce(&Policy) -> T) -> T {
        work(
            self.policies()
                .as_deref()
                .and_then(|it| it.for_group(None))
                .map_or(&self.policy, PolicyChain::newest),
        )
    }

    /// Returns the policy under which a final receipt's batch must verify. If the members may have
    /// changed, it first asks the sequencer that sent the receipt. `since` is the newest epoch that
    /// was known when the request was made; the keys of earlier ones do not count.
    pub async fn policy_for_batch(
        &self,
        endpoint: &Endpoint,
        batch: &BatchProof,
        since: Epoch,
    ) -> Policy {
        let known = || {
            let tree = self.policies()?;
            let chain = tree.for_group(None)?;
            Some((policy_since(since, batch, chain).clone(), chain.epoch()))
        };
        if let Some((policy, epoch)) = known()
            && batch.facts.epoch <= epoch
            && batch.verify(&policy, &*self.signatures).is_ok()
        {
            return policy;
        }
        let _ = self.update_policies(endpoint, None, self.options.attempt).await;
        known().map_or_else(|| Policy::clone(&self.policy), |it| it.0)
    }

    pub(super) async fn check_receipt(
        &self,
        attempt: &Attempt<'_>,
        sent: &SentRequest,
        response: &mut ReceivedResponse,
    ) -> Result<Checked, LayeredError> {
        let rejected = |reason, response: &ReceivedResponse| {
            let (sent, response) = (sent.clone(), response.clone());
            LayeredError::Receipt(Box::new(RejectedReceipt { reason, sent, response }))
        };
        let updated;
        let Some(mut chain) = attempt.chain.as_ref().and_then(|it| it.for_group(None)) else {
            return self
                .check_under(&self.policy, sent, response)
                .map_err(|it| rejected(it, response));
        };
        let batch = final_receipt(response).ok().flatten().map(|it| it.batch);
        let named = batch.as_ref().map_or(Epoch(0), |it| it.facts.epoch);
        let since = chain.epoch();
        let check = |chain: &PolicyChain| {
            let policy = batch.as_ref().map_or(chain.newest(), |it| policy_since(since, it, chain));
            self.check_under(policy, sent, response)
        };
        let mut result = check(chain);
        if named > chain.epoch() || result.as_ref().is_err_and(is_about_signers) {
            let fetched =
                self.update_policies(attempt.endpoint, None, attempt.time_left(response)).await;
            updated = self.policies();
            chain = updated.as_ref().and_then(|it| it.for_group(None)).unwrap_or(chain);
            if named > chain.epoch() {
                fetched.map_err(crate::SendError::from)?;
            }
            result = check(chain);
        }
        self.check_fork(chain)?;
        if result.is_err() && batch.is_some() && named < since {
            // A retry may get a proof by former members. Only the promise beside it counts.
            response.fields.retain(|(name, _)| !name.eq_ignore_ascii_case("quorate-final"));
            result = self.check_under(chain.newest(), sent, response);
        }
        let is_removed = |name: &str| {
            LayerSeats::parse(chain.newest().text()).is_ok_and(|it| it.is_removed(name))
        };
        match result {
            Ok(_) if named > chain.epoch() => Err(unserved(named).into()),
            Err(Rejection::Invalid(ReceiptError::Stranger(name))) if is_removed(&name) => {
                Err(refused(503, "epoch-change", "a removed sequencer signed the receipt").into())
            }
            result => result.map_err(|it| rejected(it, response)),
        }
    }

    fn check_under(
        &self,
        policy: &Policy,
        sent: &SentRequest,
        response: &ReceivedResponse,
    ) -> Result<Checked, Rejection> {
        let verify = |sent: &_, response: &_| Assurance::of_receipt(policy, sent, response);
        let (assurance, first_form) = self.verify_any_form(sent, response, verify)?;
        let salt = salt_of(response).ok_or(VerifyError::Malformed("quorate-soft"));
        salt.and_then(|it| self.check_as_sent(sent, response, &it)).map_err(ReceiptError::from)?;
        if assurance.verdict().is_none() && waits_for_final(sent) {
            return Err(Rejection::OnlySoft);
        }
        Ok((assurance, first_form))
    }
}

fn policy_since<'a>(since: Epoch, batch: &BatchProof, chain: &'a PolicyChain) -> &'a Policy {
    let own = batch.policy_in(chain);
    let is_older = MembershipLine::epoch_of(own).is_ok_and(|it| it < since);
    let policy = if is_older { chain.at(since).unwrap_or(own) } else { own };
    if chain.check_end(policy, &batch.facts).is_ok() { policy } else { chain.newest() }
}

/// Whether another policy might accept the receipt. A retry in another form fails with
/// `Other` or `Signature`.
fn is_about_signers(rejection: &Rejection) -> bool {
    matches!(
        rejection,
        Rejection::Invalid(
            ReceiptError::Stranger(_)
                | ReceiptError::Other
                | ReceiptError::Signature(_)
                | ReceiptError::Verify(VerifyError::NoLog | VerifyError::Quorum { .. })
        )
    )
}
