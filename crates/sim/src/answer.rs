//! Writes a certified answer as a gateway does, and checks it as a client does: with the production
//! verifier and the client's own policy.

use crate::{cluster::Cluster, process::Process};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_crypto::Verifier;
use quorate_ledger::LogError;
use quorate_proof::{
    Entry, ReceivedResponse, SentRequest, Verdict, VerifyError, checkpoint_text, content_digest,
    digest_value, head_text, proof_text, response_content, salt_value, verify,
};
use quorate_replica::Certified;
use quorate_types::{
    Digest, EntryFacts, Exchange, Index, ReplicaId, Request, Signature, StableCertificate,
};

/// Writes a new answer.
pub(crate) fn certified(
    cluster: &Cluster,
    replica: ReplicaId,
    certified: &Certified,
) -> ReceivedResponse {
    let proof = Proof {
        facts: *certified.facts(),
        path: certified.path(),
        certificate: certified.certificate(),
        log_signature: *certified.log_signature(),
    };
    proof.write(cluster, replica, certified.exchange())
}

/// Writes an earlier answer from the gateway's own log. An error names what the log lacks. That is
/// a defect, because the pipeline said that the entry is stored and certified.
pub(crate) fn earlier(
    cluster: &Cluster,
    replica: ReplicaId,
    process: &Process,
    index: Index,
) -> Result<ReceivedResponse, String> {
    let log = process.log();
    let text = |error: LogError| error.to_string();
    let item = log.item(index).map_err(text)?.ok_or("no such entry")?;
    let entry = Entry::parse(&item.entry).map_err(|error| error.to_string())?;
    let exchange = item.exchange.ok_or("the entry answers no request")?;
    let covering = log.certificate_covering(index).map_err(text)?;
    let certificate = covering.ok_or("no certificate covers the entry")?;
    let path = log
        .path_to(index, &certificate.head)
        .map_err(text)?
        .ok_or("the log has no inclusion path")?;
    let head = head_text(cluster.policy.origin_text(), &certificate.head);
    let log_signature = cluster.keys.cosigner(replica).log_sign(head.as_bytes());
    let Entry { epoch, time, state, .. } = entry;
    let facts = EntryFacts { index, epoch, time, state, salt: exchange.request.salt };
    let proof = Proof { facts, path: &path, certificate: &certificate, log_signature };
    Ok(proof.write(cluster, replica, &exchange))
}

/// Checks an answer as a client does that knows only its request and the policy.
pub(crate) fn check(
    cluster: &Cluster,
    verifier: &Verifier,
    request: &Request,
    received: &ReceivedResponse,
) -> Result<Verdict, VerifyError> {
    let sent = SentRequest {
        method: request.method.clone(),
        path: request.path.clone(),
        query: request.query.clone(),
        fields: request.fields.clone(),
        body: request.body.clone(),
    };
    verify(&cluster.policy, verifier, &sent, received)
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

/// The proof that links an entry to a certified head.
struct Proof<'a> {
    facts: EntryFacts,
    path: &'a [Digest],
    certificate: &'a StableCertificate,
    log_signature: Signature,
}

impl Proof<'_> {
    fn write(
        &self,
        cluster: &Cluster,
        replica: ReplicaId,
        exchange: &Exchange,
    ) -> ReceivedResponse {
        let Self { facts, path, certificate, log_signature } = self;
        let checkpoint = checkpoint_text(
            &cluster.policy,
            &certificate.head,
            certificate.record.time,
            Some((replica, *log_signature)),
            &certificate.cosignatures,
        );
        let proof = STANDARD.encode(proof_text(facts.index, path, &checkpoint));
        let (request, response) = (&exchange.request, &exchange.response);
        let body = response_content(&request.method, response);
        let mut headers = response.fields.clone();
        for (name, value) in [
            ("content-digest", content_digest(body)),
            ("quorate-index", facts.index.to_string()),
            ("quorate-epoch", facts.epoch.to_string()),
            ("quorate-time", facts.time.to_string()),
            ("quorate-state", digest_value(&facts.state)),
            ("quorate-salt", salt_value(&facts.salt)),
            ("quorate-proof", format!(":{proof}:")),
        ] {
            headers.push((name.to_owned(), value));
        }
        let body = Bytes::copy_from_slice(body);
        ReceivedResponse { status: response.status, fields: headers, body }
    }
}
