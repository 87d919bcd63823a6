//! Follows changes of members, from a trusted policy.

use crate::{
    Console, Failure, http,
    trust::{pin_failure, trust_failure},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_client::{
    Authorities, Call, Endpoint, Ground, Pins, TrustError, Trusted, Url, plain_with,
};
use quorate_config::{Config, MembershipConfig};
use quorate_ledger::FileDisk;
use quorate_proof::{
    GroupId, MembershipLine, Policy, PolicyChain, PolicyChainError, PolicyTree, ReceivedResponse,
    Strict, TlogProof,
    read::has_read_proof,
    receipt::{LayerSeats, SoftReceipt, final_receipt},
};
use quorate_types::{Epoch, Head};
use std::{collections::BTreeMap, path::Path, time::Duration};

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

impl From<PolicyChainError> for Failure {
    fn from(error: PolicyChainError) -> Self {
        Self::not_verified(error.code(), error)
    }
}

pub(crate) fn read(path: &Path) -> Result<PolicyTree, Failure> {
    quorate_client::read_chain(path).map_err(pin_failure)
}

/// Returns all that the source of a trusted policy holds.
pub(crate) fn trusted(trusted: &Trusted) -> Result<PolicyTree, Failure> {
    match &trusted.ground {
        // A pipe cannot be read twice.
        Ground::Given(path) if path.is_file() => read(path),
        _ => Ok(PolicyTree::of(trusted.policy.clone())?),
    }
}

/// Fetches a gateway's chain, which nothing vouches for yet. An earlier release serves none.
pub(crate) async fn served(
    endpoint: &Endpoint,
    authorities: &Authorities,
) -> Result<Option<PolicyTree>, Failure> {
    let call = Call::get("/.well-known/quorate/policies", "?");
    let response = plain_with(authorities, endpoint, call, FETCH_TIMEOUT).await;
    let endpoint = endpoint.clone();
    let error = match response {
        Ok(it) if it.status == 200 => {
            return Ok(Some(PolicyTree::parse(&String::from_utf8_lossy(&it.body), &Strict)?));
        }
        Ok(it) if it.status == 404 => return Ok(None),
        Ok(it) => TrustError::Unserved { endpoint, reason: format!("status {}", it.status) },
        Err(source) => TrustError::Transport { endpoint, source },
    };
    Err(trust_failure(error))
}

/// Extends a trusted chain with what a gateway can prove.
pub(crate) async fn follow(
    tree: &mut PolicyTree,
    endpoint: &Endpoint,
    authorities: &Authorities,
) -> Result<(), Failure> {
    let served = served(endpoint, authorities).await?.ok_or_else(|| {
        Failure::failed("policy-unserved", format!("{endpoint} serves no policy chain"))
            .hint("name the gateway of a replica that runs this release")
    })?;
    let mut merged = tree.clone();
    merged.merge(&served)?;
    let (mut confirmed, mut shared) = (tree.clone(), BTreeMap::<_, PolicyTree>::new());
    // Any half confirms the past that it shares, so a sibling that is down is no obstacle.
    let mut heads = Vec::new();
    for chain in merged.chains().iter().filter(|it| it.split_index().is_some()) {
        if let Some(known) = tree.overlapping(chain.group()).next() {
            let _ = confirm_before(
                MembershipLine::epoch_of(known.first())?,
                chain,
                endpoint,
                authorities,
                &mut heads,
            )
            .await;
        }
    }
    // The ordering group goes first, because it vouches for replacements.
    for chain in merged.chains().iter().rev() {
        let next =
            served.for_origin(chain.newest().origin_text()).and_then(|it| it.end_of(chain.epoch()));
        if next.is_some_and(|it| it.is_recovery()) {
            return Err(Failure::not_verified(
                "policy-changed",
                format!(
                    "{endpoint} claims a recovery after epoch {}, for which no old member vouches",
                    chain.epoch()
                ),
            )
            .hint("get the new policy.txt from the operators, on a channel that you trust"));
        }
        let Some(known) = tree.overlapping(chain.group()).next() else { continue };
        let first_trusted = MembershipLine::epoch_of(known.first())?;
        let mut result =
            confirm_before(first_trusted, chain, endpoint, authorities, &mut heads).await;
        // A gateway can prove only its own group's entries, but halves share their past.
        let shares_past = chain.first().group() != known.first().group();
        let newest = chain.successors().next_back().filter(|_| shares_past);
        for member in
            newest.and_then(|it| MembershipConfig::of(it).ok()).iter().flat_map(|it| &it.members)
        {
            if result.is_err()
                && let Ok(url) = Url::parse(&member.gateway)
            {
                result =
                    confirm_before(first_trusted, chain, &url.endpoint, authorities, &mut heads)
                        .await;
            }
        }
        match result {
            Ok(()) if shares_past => {
                let branch = PolicyTree::from(chain.clone());
                shared.entry(chain.first().group()).or_insert(branch.clone()).merge(&branch)?;
            }
            Ok(()) => confirmed.merge(&chain.clone().into())?,
            Err(_) if merged.chains().len() > 1 && !shares_past => {
                chain.since(first_trusted).map_or(Ok(()), |it| confirmed.merge(&it.into()))?
            }
            Err(failure) => return Err(failure),
        }
    }
    for part in shared.values() {
        confirmed.merge(part)?;
    }
    *tree = confirmed;
    Ok(())
}

/// Only the keys of its own epoch vouch for an end head from before a trusted policy.
async fn confirm_before(
    first_trusted: Epoch,
    chain: &PolicyChain,
    endpoint: &Endpoint,
    authorities: &Authorities,
    confirmed: &mut Vec<Head>,
) -> Result<(), Failure> {
    for proof in chain.proofs().take_while(|it| it.certificate.record.epoch < first_trusted) {
        if confirmed.contains(&proof.certificate.head) {
            continue;
        }
        let text = fetch_proof(endpoint, authorities, proof.certificate.head.size - 1).await?;
        if !proof.is_confirmed(&text, chain.newest(), &Strict) {
            let (epoch, reason) =
                (proof.certificate.record.epoch, "the current members do not confirm it");
            return Err(PolicyChainError::Link { epoch, reason }.into());
        }
        confirmed.push(proof.certificate.head);
    }
    Ok(())
}

/// Fetches an entry's proof, which a gateway gives under a head of its current epoch.
pub(crate) async fn fetch_proof(
    endpoint: &Endpoint,
    authorities: &Authorities,
    index: u64,
) -> Result<String, Failure> {
    let response =
        http::get(authorities, endpoint, &format!("/.well-known/quorate/proof/{index}")).await?;
    match response.status {
        200 => Ok(String::from_utf8_lossy(&response.body).into_owned()),
        _ => Err(http::unexpected(endpoint, &response)),
    }
}

/// Adds what a log's folder or an archive can prove. Its files fail later if they are unrelated.
pub(crate) fn add_stored(chain: &mut PolicyChain, disk: &FileDisk) -> Result<(), Failure> {
    let text = quorate_ledger::policies::read(disk)
        .map_err(|error| Failure::failed(error.code(), error))?;
    let half = quorate_ledger::policies::group(disk)
        .map_err(|error| Failure::failed(error.code(), error))?;
    add_related(chain, text.map(|it| PolicyTree::parse(&it, &Strict)).transpose()?, half)
}

/// Moves a configuration past the splits that a backup can prove, into its member's half.
pub(crate) fn with_backup(config: Config, backup: &Path) -> Result<Config, Failure> {
    let mut chain = PolicyChain::clone(config.policies());
    add_stored(
        &mut chain,
        &FileDisk::open(backup.join("log")).map_err(|it| Failure::failed(it.code(), it))?,
    )?;
    if chain.group() == config.policies().group() {
        return Ok(config);
    }
    config.with_chain(chain).map_err(|it| Failure::usage(it.code(), it))
}

/// `half` is the group to follow at later splits.
pub(crate) fn add_related(
    chain: &mut PolicyChain,
    other: Option<PolicyTree>,
    half: Option<GroupId>,
) -> Result<(), Failure> {
    let group = half.filter(|it| it.is_within(chain.group())).unwrap_or(chain.group());
    match other.and_then(|it| Some(chain.merge(it.overlapping(group).next()?))) {
        None | Some(Ok(()) | Err(PolicyChainError::Unrelated)) => Ok(()),
        Some(Err(error)) => Err(error.into()),
    }
}

/// The epoch that a response names. Its proof covers this.
pub(crate) fn named_epoch(response: &ReceivedResponse) -> Epoch {
    Epoch(header(response, "quorate-epoch").and_then(|it| it.parse().ok()).unwrap_or(0))
}

/// The policy under which a saved response must verify: that of its head, or of its read's epoch.
pub(crate) fn for_response<'a>(chain: &'a PolicyChain, response: &ReceivedResponse) -> &'a Policy {
    if let Ok(Some(receipt)) = final_receipt(response) {
        return receipt.batch.policy_in(chain);
    }
    if let Some(Ok(soft)) = header(response, "quorate-soft").map(SoftReceipt::parse) {
        return for_promise(chain, &soft);
    }
    let size = || {
        let text = STANDARD.decode(header(response, "quorate-proof")?.trim_matches(':')).ok()?;
        Some(TlogProof::parse(str::from_utf8(&text).ok()?).ok()?.checkpoint.head.size)
    };
    chain.for_proof(named_epoch(response), size().filter(|_| !has_read_proof(response)))
}

/// The newest policy that has removed none of a soft receipt's signers.
fn for_promise<'a>(chain: &'a PolicyChain, soft: &SoftReceipt) -> &'a Policy {
    let lists_signers = |policy: &&Policy| {
        let seats = LayerSeats::parse(policy.text()).unwrap_or_default();
        !soft.second.iter().chain([&soft.promise]).any(|(name, _)| seats.is_removed(name))
    };
    chain.later().map(|it| it.1).rfind(lists_signers).unwrap_or(chain.first())
}

/// Explains why an entry of this epoch may not verify, if a recovery has ended the epoch.
pub(crate) fn recovery_hint(chain: &PolicyChain, epoch: Epoch) -> Option<String> {
    let first = chain.end_of(epoch).filter(|it| it.is_recovery())?.certificate.head.size - 1;
    Some(format!("a recovery has discarded the entries of epoch {epoch} from entry {first} on"))
}

pub(crate) fn header<'a>(response: &'a ReceivedResponse, name: &str) -> Option<&'a str> {
    response.fields.iter().find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1.trim())
}

/// Moves the gateways' pins to the newest policy, so that removed keys stop counting for them.
pub(crate) fn advance_pins(tree: &PolicyTree, endpoints: &[Endpoint], console: &Console) {
    let (true, Ok(pins), Ok(current)) = (tree.has_changes(), Pins::of_user(), tree.current())
    else {
        return;
    };
    let is_known = |part: &Policy| {
        let epoch = MembershipLine::epoch_of(part).ok();
        tree.for_origin(part.origin_text()).and_then(|it| it.at(epoch?)) == Some(part)
    };
    let is_earlier = |pinned: Policy| {
        pinned != current
            && tree.chains().iter().all(|chain| {
                pinned.parts().iter().any(|it| chain.group().is_within(it.group_or_root()))
            })
            && pinned.parts().iter().all(is_known)
    };
    for endpoint in endpoints {
        // A development cluster removes its own pin when it ends.
        let is_permanent = pins.path(endpoint).extension().is_some_and(|it| it == "policy");
        if is_permanent
            && pins.find(endpoint).is_ok_and(|it| it.is_some_and(is_earlier))
            && let Err(error) = pins.replace(endpoint, &current)
        {
            console.warning(error.code(), &error.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proof::{parse_request, parse_response, verify};

    /// The Python and JavaScript clients check the same exchanges.
    #[test]
    fn only_the_owner_at_its_heads_size_answers_for_a_tenant() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../proof/testdata/epochs");
        let read = |name: &str| std::fs::read_to_string(format!("{folder}/{name}")).unwrap();
        let cases: Vec<serde_json::Value> =
            serde_json::from_str(&read("split-exchanges.json")).unwrap();
        assert!(cases.len() > 10);
        for case in cases {
            let text = |member: &str| case[member].as_str().unwrap();
            let tree = PolicyTree::parse(&read(text("chain")), &Strict).unwrap();
            let sent = parse_request(text("request").as_bytes()).unwrap();
            let received = parse_response(text("response").as_bytes(), &sent.method).unwrap();
            let policy = for_response(tree.for_request(&sent), &received);
            let error = verify(policy, &Strict, &sent, &received).err();
            assert_eq!(error.map(|it| it.code()), case["error"].as_str(), "{}", text("name"));
        }
    }
}
