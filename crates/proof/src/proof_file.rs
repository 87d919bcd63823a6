//! One exchange from the log with all that proves it, as a block of text in a web page.
//!
//! ```text
//! <script type="text/plain" id="proof">
//! quorate-proof-file/1
//! policies BASE64       the policy chain
//! request BASE64        request.http
//! response BASE64       response.http, with its proof
//! organisation NAME     optional, and unproven
//! </script>
//! ```
//!
//! It verifies like a saved exchange, with three differences:
//!
//! - The head needs no log signature, because a stored certificate has none.
//! - The file's chain may extend the trusted one, as a served chain may.
//! - If the chain binds signers, `Signature-Input` names the key that the quorum attests. A faulty
//!   gateway could add `Signed-User`, so a person counts only if `Signature` covers that header.
//!   That signature must be valid if it is there.

use crate::{
    ChainRules, Coverage, Entry, Policy, PolicyChain, PolicyChainError, PolicyTree,
    ReceivedResponse, RequestRules, SavedError, SentRequest, SignatureCheck, Strict, Verdict,
    VerifyError,
    client_signature::{OWN_LABEL, signer_of, signs_header},
    epochs::SavedProofError,
    joined_fields, parse_request, parse_response, parse_signature, signature_base,
    text::{base64, base64_bytes},
    users::{SIGNED_USER, is_name},
    verify::{LogSignature, required_header, single_header, verify_exchange, verify_head},
    write_request, write_response,
};
use quorate_types::{ClientSignature, EntryFacts, Exchange, Proven, PublicKey, Request};
use thiserror::Error;

const START: &str = r#"<script type="text/plain" id="proof">"#;
const END: &str = "</script>";
const FIRST_LINE: &str = "quorate-proof-file/1";

/// What a proof file holds. None of it is verified.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ProofFile {
    /// The text of the policy chain.
    pub policies: String,
    /// The request, with its covered and its signed headers.
    pub request: SentRequest,
    /// The response, with its proof.
    pub response: ReceivedResponse,
    /// What the file's writer calls the signer. No proof covers this.
    pub organisation: Option<String>,
}

/// What a proof file proves.
#[derive(Clone, Debug)]
pub struct ProvenExchange {
    /// The entry and its cosigners.
    pub verdict: Verdict,
    /// The policy whose keys have signed.
    pub policy: Policy,
    /// Whether that policy's epoch has ended, so that its old keys could backdate a proof.
    pub ended: bool,
    /// The exchange, with only the headers that are proven.
    pub exchange: Exchange,
    /// The key that has signed the request, if the chain binds signers.
    pub signer: Option<PublicKey>,
    /// The person for whom that key has signed, without the organisation.
    pub person: Option<String>,
}

/// Why a proof file does not verify.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum ProofFileError {
    /// The text does not have exactly one block, or that is malformed.
    #[error("this is no file from `quorate log prove`, or it is damaged")]
    Block,
    /// One of its messages is malformed.
    #[error(transparent)]
    Message(#[from] SavedError),
    /// Its policies are invalid, or do not fit the trusted ones.
    #[error(transparent)]
    Policies(#[from] PolicyChainError),
    /// Its proof is invalid.
    #[error(transparent)]
    Proof(#[from] SavedProofError),
}

impl From<VerifyError> for ProofFileError {
    fn from(error: VerifyError) -> Self {
        Self::Proof(error.into())
    }
}

impl ProofFileError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Block => "proof-file-malformed",
            Self::Message(error) => error.code(),
            Self::Policies(error) => error.code(),
            Self::Proof(error) => error.code(),
        }
    }
}

impl ProofFile {
    /// Discloses a logged exchange, without the request headers that its proof does not need.
    #[must_use]
    pub fn of(policies: &PolicyChain, entry: &Entry, exchange: &Exchange, proof: String) -> Self {
        let Exchange { request, response } = exchange;
        let policy = policies.first();
        let coverage = response.field("quorate-covers").and_then(|it| Coverage::parse(it).ok());
        let coverage = coverage.unwrap_or_default();
        let signature = request.signature.as_ref().filter(|_signature| binds_signers(policy));
        let mut sent = SentRequest::from(&**request);
        sent.fields.retain(|(name, _value)| {
            coverage.request_fields().any(|covered| covered == name)
                || signature.is_some_and(|signature| signs_header(signature, name))
        });
        if let Some(signature) = signature {
            let input = format!("{OWN_LABEL}={}", signature.params);
            sent.fields.push(("signature-input".to_owned(), input));
            // Replicas accept some signatures that browsers refuse. A signer must not be able to
            // make its request unprovable with one of those.
            if is_signed(policy, &Strict, request, signature) {
                let value = format!("{OWN_LABEL}=:{}:", base64(signature.signature.0));
                sent.fields.push(("signature".to_owned(), value));
            }
        }
        let Entry { index, epoch, time, state, .. } = *entry;
        let facts = EntryFacts { index, epoch, time, state, salt: request.salt };
        let proven = Proven { response: response.clone(), facts, proof };
        let response = ReceivedResponse::of_proven(&request.method, proven);
        Self { policies: policies.text(), request: sent, response, organisation: None }
    }

    /// Returns the HTML element that holds it.
    #[must_use]
    pub fn block(&self) -> String {
        let policies = base64(&self.policies);
        let request = base64(write_request(&self.request, "quorate"));
        let response = base64(write_response(&self.response, &self.request.method));
        let organisation = self.organisation.iter().filter(|name| is_name(name));
        let organisation = String::from_iter(organisation.map(|it| format!("organisation {it}\n")));
        format!(
            "{START}\n{FIRST_LINE}\npolicies {policies}\nrequest {request}\n\
             response {response}\n{organisation}{END}"
        )
    }

    /// Reads the block in a page.
    ///
    /// # Errors
    /// If the page does not have exactly one block, or that is malformed.
    pub fn parse(page: &str) -> Result<Self, ProofFileError> {
        let rest =
            page.split_once(START).map(|(_before, rest)| rest).filter(|it| !it.contains(START));
        let (block, _after) =
            rest.and_then(|it| it.split_once(END)).ok_or(ProofFileError::Block)?;
        let words = Vec::from_iter(block.split_ascii_whitespace().take(10));
        let [
            FIRST_LINE,
            "policies",
            policies,
            "request",
            request,
            "response",
            response,
            ref rest @ ..,
        ] = words[..]
        else {
            return Err(ProofFileError::Block);
        };
        let organisation = match rest {
            [] => None,
            ["organisation", name] if is_name(name) => Some((*name).to_owned()),
            _ => return Err(ProofFileError::Block),
        };
        let decoded = |text| base64_bytes(text).ok_or(ProofFileError::Block);
        let policies = String::from_utf8(decoded(policies)?).or(Err(ProofFileError::Block))?;
        let request = parse_request(&decoded(request)?)?;
        let response = parse_response(&decoded(response)?, &request.method)?;
        Ok(Self { policies, request, response, organisation })
    }

    /// Checks it under the trusted policies, and the later ones that it proves.
    ///
    /// # Errors
    /// [`ProofFileError`] for the first problem found.
    pub fn verify(
        &self,
        trusted: &PolicyTree,
        check: &impl SignatureCheck,
    ) -> Result<ProvenExchange, ProofFileError> {
        let Self { request: sent, response: received, .. } = self;
        let mut policies = trusted.clone();
        policies.merge(&PolicyTree::parse(&self.policies, check)?)?;
        let chain = policies.for_request(sent);
        let signing = chain.for_response(received);
        let policy = signing.for_request(sent).ok_or(VerifyError::Origin)?;
        let check_head = |head: &_| verify_head(policy, check, head, LogSignature::Optional);
        let (verdict, covered) = verify_exchange(policy, sent, received, check_head)?;
        let ended = chain.check_end(signing, &verdict.facts)?.is_some();
        let exchange = covered.into_exchange(policy, sent);
        let signer = signer_of(sent).filter(|_key| binds_signers(policy));
        let signature = checked_signature(policy, check, sent, &exchange.request)?;
        let names_person =
            signature.is_some_and(|it| Some(it.key) == signer && signs_header(&it, SIGNED_USER));
        let person = exchange.request.field(SIGNED_USER).filter(|it| names_person && is_name(it));
        let person = person.map(str::to_owned);
        Ok(ProvenExchange { verdict, policy: policy.clone(), ended, exchange, signer, person })
    }
}

fn binds_signers(policy: &Policy) -> bool {
    ChainRules::of_policy(policy.text()).unwrap_or_default() != ChainRules::V1
        && RequestRules::of_policy(policy.text()) != RequestRules::None
}

fn is_signed(
    policy: &Policy,
    check: &impl SignatureCheck,
    request: &Request,
    signature: &ClientSignature,
) -> bool {
    let base = signature_base(request, &policy.origin().name, signature);
    base.is_ok_and(|base| check.check(&signature.key, base.as_bytes(), &signature.signature))
}

/// Returns the client's signature, if the request has one. It may cover more than is `proven`.
fn checked_signature(
    policy: &Policy,
    check: &impl SignatureCheck,
    sent: &SentRequest,
    proven: &Request,
) -> Result<Option<ClientSignature>, VerifyError> {
    let Some(value) = single_header(&sent.fields, "signature")? else { return Ok(None) };
    let signature = parse_signature(required_header(&sent.fields, "signature-input")?, value);
    let fields = joined_fields(sent.fields.iter().map(|(name, value)| (&**name, &**value)));
    let request = Request { fields: Vec::from_iter(fields), ..proven.clone() };
    match signature {
        Ok(signature) if is_signed(policy, check, &request, &signature) => Ok(Some(signature)),
        _ => Err(VerifyError::Signature("the request's signer".to_owned())),
    }
}
