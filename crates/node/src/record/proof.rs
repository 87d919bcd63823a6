//! Makes the file that proves one exchange.

use super::{masking::credentials_in, signers::Organisations};
use quorate_gateway::{codes, proof_page};
use quorate_ledger::{Disk, LogError, LogReader};
use quorate_proof::{
    Entry, PolicyChain, PolicyTree, Strict, checkpoint_text,
    proof_file::{ProofFile, ProvenExchange},
    proof_text,
};
use quorate_replica::entries::lacks_exchange;
use quorate_types::{Digest, Index, LogItem, Refusal, StableCertificate};

/// An entry, and what shows that a quorum has certified it.
pub struct Inclusion {
    /// The entry with its exchange.
    pub item: LogItem,
    /// Its path to the head.
    pub path: Vec<Digest>,
    /// The certificate of that head.
    pub certificate: StableCertificate,
}

/// A web page that proves one exchange.
pub struct ProofPage {
    /// Its text.
    pub html: String,
    /// What it proves.
    pub proven: ProvenExchange,
}

impl Inclusion {
    /// Reads it from a log, if that has a certified head for the entry.
    ///
    /// It takes the newest head, which rests on no ended epoch's keys. But after a split, that may
    /// be of a group that no longer owns the request's tenant.
    pub fn in_log(
        log: &LogReader<impl Disk>,
        policies: &PolicyChain,
        index: Index,
    ) -> Result<Option<Self>, LogError> {
        let certificate = match policies.split_index() > Some(index) {
            true => log.certificate_covering(index)?,
            false => log.newest_certificate()?,
        };
        let Some(certificate) = certificate else { return Ok(None) };
        let found = log.item(index)?.zip(log.path_to(index, &certificate.head)?);
        Ok(found.map(|(item, path)| Self { item, path, certificate }))
    }

    /// Makes the page, and verifies it. Unless it `reveals` them, it refuses credentials.
    pub fn page(
        self,
        policies: &PolicyChain,
        organisations: &Organisations,
        reveals: bool,
    ) -> Result<ProofPage, Refusal> {
        let Self { item, path, certificate } = self;
        let entry =
            Entry::parse(&item.entry).map_err(|it| Refusal::new(500, it.code(), it.to_string()))?;
        let Some(exchange) = &item.exchange else {
            return Err(match lacks_exchange(&item) {
                true => codes::EXCHANGE_PRUNED
                    .refusal("its request is no longer here; an archive may have it"),
                false => codes::NOT_FOUND.refusal("this entry holds no request"),
            });
        };
        let StableCertificate { head, record, cosignatures, .. } = &certificate;
        let policy = policies.certifying(head.size);
        let checkpoint = checkpoint_text(policy, head, record.time, None, cosignatures);
        let proof = proof_text(entry.index, &path, &checkpoint);
        let mut file = ProofFile::of(policies, &entry, exchange, proof);
        file.organisation =
            organisations.signer_of(&exchange.request).and_then(|it| it.organisation);
        let proven = file.verify(&PolicyTree::from(policies.clone()), &Strict);
        let proven = proven.map_err(|error| match error.code() {
            "origin-differs" => codes::NOT_FOUND
                .refusal("a group proves only its tenants' requests, and no member's own"),
            code => Refusal::new(500, code, error.to_string()),
        })?;
        let credentials = Vec::from_iter(credentials_in(&proven.exchange));
        if !reveals && !credentials.is_empty() {
            let names = credentials.join(", ");
            let detail = format!("a proof cannot be masked, and this one discloses: {names}");
            return Err(codes::PROOF_DISCLOSES.refusal(detail));
        }
        Ok(ProofPage { html: proof_page(&file), proven })
    }
}
