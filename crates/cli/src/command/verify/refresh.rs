//! `verify --refresh`: gets a new proof for a saved exchange.

use crate::{Failure, arguments::parse_url, policies, runtime::block_on};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_client::Authorities;
use quorate_proof::{
    GroupOrigin, PolicyTree, ReceivedResponse, SentRequest, read::has_read_proof,
    receipt::final_receipt,
};

/// Extends the chain, and gives the response the gateway's proof, which is not verified yet.
pub(super) fn replace_proof(
    chain: &mut PolicyTree,
    request: &SentRequest,
    response: &mut ReceivedResponse,
    url: &str,
    authorities: &Authorities,
) -> Result<(), Failure> {
    let receipt = final_receipt(response).ok().flatten();
    let index = policies::header(response, "quorate-index").and_then(|it| it.parse().ok());
    let index = receipt.as_ref().map(|it| it.batch.facts.index.0).or(index);
    let index = index.filter(|_| !has_read_proof(response)).ok_or_else(|| {
        Failure::usage("arguments", "--refresh needs a response with its own entry in the log")
            .hint("a soft receipt first needs its final one, from `quorate receipt --save`")
    })?;
    let endpoint = parse_url(url)?.endpoint;
    let proof = block_on(async {
        policies::follow(chain, &endpoint, authorities).await?;
        policies::fetch_proof(&endpoint, authorities, index).await
    })??;
    // Both halves of a split have the old entries, but only the owner's head counts.
    let owner = chain.for_request(request).group();
    let signer = proof.lines().find_map(GroupOrigin::parse).map(|it| it.group);
    if let Some(other) = signer.filter(|it| !it.overlaps(owner)) {
        let message = format!("{url} serves {other}, but the request's tenant belongs to {owner}");
        return Err(Failure::usage("arguments", message)
            .hint(format!("give --refresh a gateway of {owner}")));
    }
    let (name, text) = match receipt {
        Some(mut receipt) => {
            receipt.batch.proof = proof;
            ("quorate-final", receipt.text())
        }
        None => ("quorate-proof", proof),
    };
    response.fields.retain(|it| !it.0.eq_ignore_ascii_case(name));
    response.fields.push((name.to_owned(), format!(":{}:", STANDARD.encode(text))));
    Ok(())
}
