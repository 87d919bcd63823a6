//! Decides which of the policies that a gateway serves are trusted.

use super::{fetch_proof, served};
use crate::Failure;
use quorate_client::{Authorities, Endpoint, Url};

use quorate_proof::{
    EpochProof, MembershipLine, PolicyChain, PolicyChainError, PolicyTree, Strict,
};
use quorate_types::{Epoch, Head};
use std::collections::BTreeMap;

/// Extends a trusted chain with what a gateway can prove.
pub(crate) async fn follow(
    tree: &mut PolicyTree,
    endpoint: &Endpoint,
    authorities: &Authorities,
) -> Result<(), Failure> {
    let served = served(endpoint, authorities).await?;
    let mut merged = tree.clone();
    merged.merge(&served)?;
    refuse_recoveries(&merged, &served, endpoint)?;
    let mut past = Past { gateway: endpoint, authorities, confirmed: Vec::new() };
    past.confirm_through_halves(tree, &merged).await?;
    *tree = past.merge_confirmed(tree, &merged).await?;
    Ok(())
}

/// A merge stops before a recovery, because anybody can make one.
fn refuse_recoveries(
    merged: &PolicyTree,
    served: &PolicyTree,
    endpoint: &Endpoint,
) -> Result<(), Failure> {
    for chain in merged.chains().iter().rev() {
        let (epoch, theirs) = (chain.epoch(), served.for_origin(chain.newest().origin_text()));
        if theirs.and_then(|theirs| theirs.end_of(epoch)).is_some_and(EpochProof::is_recovery) {
            let message = format!(
                "{endpoint} claims a recovery after epoch {epoch}, for which no old member vouches"
            );
            return Err(Failure::not_verified("policy-changed", message)
                .hint("get the new policy.txt from the operators, on a channel that you trust"));
        }
    }
    Ok(())
}

/// Has the current members confirm the end heads from before a trusted policy. Otherwise only the
/// keys of their own epochs would vouch for them.
struct Past<'a> {
    gateway: &'a Endpoint,
    authorities: &'a Authorities,
    confirmed: Vec<Head>,
}

impl Past<'_> {
    /// Any half confirms the past that it shares, so a sibling that is down is no obstacle.
    async fn confirm_through_halves(
        &mut self,
        trusted: &PolicyTree,
        merged: &PolicyTree,
    ) -> Result<(), Failure> {
        for half in merged.chains().iter().filter(|chain| chain.split_index().is_some()) {
            if let Some(known) = trusted.overlapping(half.group()).next() {
                let _ = self
                    .confirm(MembershipLine::epoch_of(known.first())?, half, self.gateway)
                    .await;
            }
        }
        Ok(())
    }

    /// Returns the trusted chains with all later epochs, and with the confirmed earlier ones.
    async fn merge_confirmed(
        &mut self,
        trusted: &PolicyTree,
        merged: &PolicyTree,
    ) -> Result<PolicyTree, Failure> {
        let (mut result, mut by_parent) = (trusted.clone(), BTreeMap::<_, PolicyTree>::new());
        // The ordering group goes first, because it vouches for replacements.
        for chain in merged.chains().iter().rev() {
            let Some(known) = trusted.overlapping(chain.group()).next() else { continue };
            let (first_trusted, branch) =
                (MembershipLine::epoch_of(known.first())?, PolicyTree::from(chain.clone()));
            if chain.first().group() != known.first().group() {
                self.confirm_anywhere(first_trusted, chain).await?;
                by_parent.entry(chain.first().group()).or_insert(branch.clone()).merge(&branch)?;
                continue;
            }
            match self.confirm(first_trusted, chain, self.gateway).await {
                Ok(()) => result.merge(&branch)?,
                // A gateway can prove only its own group's entries.
                Err(_) if merged.chains().len() > 1 => chain
                    .since(first_trusted)
                    .map_or(Ok(()), |later| result.merge(&later.into()))?,
                Err(failure) => return Err(failure),
            }
        }
        by_parent.values().try_for_each(|halves| result.merge(halves))?;
        Ok(result)
    }

    /// Asks the gateway, and then those of the chain's own members.
    async fn confirm_anywhere(
        &mut self,
        first_trusted: Epoch,
        chain: &PolicyChain,
    ) -> Result<(), Failure> {
        let mut result = self.confirm(first_trusted, chain, self.gateway).await;
        let config: Option<toml::Table> =
            chain.successors().next_back().and_then(|newest| newest.config.parse().ok());
        let members =
            config.iter().filter_map(|config| config.get("members")?.as_array()).flatten();
        for gateway in members.filter_map(|member| member.get("gateway")?.as_str()) {
            if result.is_err()
                && let Ok(url) = Url::parse(gateway)
            {
                result = self.confirm(first_trusted, chain, &url.endpoint).await;
            }
        }
        result
    }

    async fn confirm(
        &mut self,
        first_trusted: Epoch,
        chain: &PolicyChain,
        endpoint: &Endpoint,
    ) -> Result<(), Failure> {
        for proof in chain.proofs() {
            let (epoch, head) = (proof.certificate.record.epoch, proof.certificate.head);
            if epoch >= first_trusted || self.confirmed.contains(&head) {
                continue;
            }
            let text = fetch_proof(endpoint, self.authorities, head.size - 1).await?;
            if !proof.is_confirmed(&text, chain.newest(), &Strict) {
                let reason = "the current members do not confirm it";
                return Err(PolicyChainError::Link { epoch, reason }.into());
            }
            self.confirmed.push(head);
        }
        Ok(())
    }
}
