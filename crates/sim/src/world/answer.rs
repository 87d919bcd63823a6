//! Writes a certified answer as a gateway does, and checks it as a client does: with the production
//! verifier and the client's own policy.

use crate::world::{cluster::Cluster, process::Process};

use bytes::Bytes;
use quorate_crypto::Verifier;
use quorate_ledger::LogError;
use quorate_proof::{
    Entry, ReceivedResponse, SentRequest, Verdict, VerifyError, checkpoint_text, content_digest,
    head_text, proof_text, verify,
};
use quorate_replica::Certified;
use quorate_types::{
    Digest, EntryFacts, Exchange, Index, Proven, ReplicaId, Request, Signature, StableCertificate,
};
use std::sync::Arc;

/// Writes a new answer.
pub(crate) fn certified(
    cluster: &Cluster,
    replica: ReplicaId,
    certified: &Certified,
) -> ReceivedResponse {
    write(&certified.exchange().request, prove_certified(cluster, replica, certified))
}

/// Writes an earlier answer from the gateway's own log. An error names what the log lacks. That is
/// a defect, because the pipeline said that the entry is stored and certified.
pub(crate) fn earlier(
    cluster: &Cluster,
    replica: ReplicaId,
    process: &Process,
    index: Index,
) -> Result<ReceivedResponse, String> {
    let (request, proven) = prove_earlier(cluster, replica, process, index)?;
    Ok(write(&request, proven))
}

/// Returns a new answer with its proof.
pub(crate) fn prove_certified(
    cluster: &Cluster,
    replica: ReplicaId,
    certified: &Certified,
) -> Proven {
    let (facts, signer) = (*certified.facts(), (replica, *certified.log_signature()));
    let proof = proof(cluster, facts.index, certified.path(), certified.certificate(), signer);
    Proven { response: certified.exchange().response.clone(), facts, proof }
}

/// Returns the request of an earlier entry, and its answer with its proof.
pub(crate) fn prove_earlier(
    cluster: &Cluster,
    replica: ReplicaId,
    process: &Process,
    index: Index,
) -> Result<(Arc<Request>, Proven), String> {
    let item = process.log().item(index).map_err(|error| error.to_string())?;
    let item = item.ok_or("no such entry")?;
    let entry = Entry::parse(&item.entry).map_err(|error| error.to_string())?;
    let Exchange { request, response } = item.exchange.ok_or("the entry answers no request")?;
    let Entry { epoch, time, state, .. } = entry;
    let facts = EntryFacts { index, epoch, time, state, salt: request.salt };
    let proof = prove_entry(cluster, replica, process, index)?;
    Ok((request, Proven { response, facts, proof }))
}

/// Returns the proof of an entry, from the first certificate in the log that covers it.
pub(crate) fn prove_entry(
    cluster: &Cluster,
    replica: ReplicaId,
    process: &Process,
    index: Index,
) -> Result<String, String> {
    let log = process.log();
    let text = |error: LogError| error.to_string();
    let covering =
        log.certificate_covering(index.max(cluster.policies.first_index())).map_err(text)?;
    let certificate = covering.ok_or("no certificate covers the entry")?;
    let path = log
        .path_to(index, &certificate.head)
        .map_err(text)?
        .ok_or("the log has no inclusion path")?;
    let head = head_text(cluster.policy.origin_text(), &certificate.head);
    let log_signature = cluster.keys.cosigner(replica).log_sign(head.as_bytes());
    Ok(proof(cluster, index, &path, &certificate, (replica, log_signature)))
}

/// Returns a request as its client sent it.
pub(crate) fn sent(request: &Request) -> SentRequest {
    request.into()
}

/// Checks an answer as a client does that knows only its request and the policy.
pub(crate) fn check(
    cluster: &Cluster,
    verifier: &Verifier,
    request: &Request,
    received: &ReceivedResponse,
) -> Result<Verdict, VerifyError> {
    verify(&cluster.policy, verifier, &sent(request), received)
}

/// Changes an answer's status, and with `forge_body` also its body and digest header.
pub(crate) fn forge(received: &mut ReceivedResponse, forge_body: bool) {
    if forge_body {
        received.body = Bytes::from_static(b"forged");
        received.fields.retain(|(name, _)| name != "content-digest");
        received.fields.push(("content-digest".to_owned(), content_digest(&received.body)));
    }
    received.status = if received.status == 200 { 404 } else { 200 };
}

/// Returns the text that links an entry to a certified head.
fn proof(
    cluster: &Cluster,
    index: Index,
    path: &[Digest],
    certificate: &StableCertificate,
    log_signer: (ReplicaId, Signature),
) -> String {
    let StableCertificate { head, record, cosignatures, .. } = certificate;
    let checkpoint =
        checkpoint_text(&cluster.policy, head, record.time, Some(log_signer), cosignatures);
    proof_text(index, path, &checkpoint)
}

pub(crate) fn write(request: &Request, proven: Proven) -> ReceivedResponse {
    ReceivedResponse::of_proven(&request.method, proven)
}
