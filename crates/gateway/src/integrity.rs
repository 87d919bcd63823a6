//! Reads and checks a request's `Content-Digest` and signature.
//!
//! Both headers are dictionaries (RFC 8941) that may have several members, on one or more lines:
//! digests by other algorithms (RFC 9530, section 2), and signatures that proxies added (RFC 9421,
//! section 4.3). The gateway picks the member that is meant for it and ignores the others. It never
//! ignores an invalid member that is meant for it.

use crate::{codes, coding};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::HeaderMap;
use quorate_proof::{
    SignatureCheck as _, Strict,
    client_signature::{COMPONENTS, OWN_LABEL, split_members},
    content_digest, parse_signature, signature_base,
};
use quorate_types::{ClientSignature, Refusal, Request};

/// The prefix of the member whose digest a proof uses.
const SHA_256: &str = "sha-256=";

/// The members of a request's `Content-Digest`, or `None` if the header is absent.
#[derive(Debug)]
pub(crate) struct Digests(Option<Vec<String>>);

impl Digests {
    /// Parses the header. Refuses a signed request whose digest is of a compressed body.
    pub(crate) fn from_headers(headers: &HeaderMap, is_signed: bool) -> Result<Self, Refusal> {
        let digests = members(headers, "content-digest");
        if is_signed && digests.is_some() && coding::is_gzip(headers)? {
            let detail =
                "a signed request cannot have a Content-Encoding; do not compress the body";
            return Err(codes::SIGNATURE_CONTENT_ENCODING.refusal(detail));
        }
        Ok(Self(digests))
    }

    /// Checks the digests against the body as it was received.
    ///
    /// # Errors
    /// `digest-mismatch` or `digest-unsupported`. Also `signature-malformed` if the signature
    /// covers several digests, because replicas rebuild the signed header with only `sha-256`.
    pub(crate) fn check(&self, request: &Request, authority: &str) -> Result<(), Refusal> {
        let Some(all) = &self.0 else { return Ok(()) };
        let sha_256: Vec<_> = all.iter().filter(|member| member.starts_with(SHA_256)).collect();
        // The member consists of `sha-256=:`, 44 characters of base64, and `:`.
        let is_digest = |member: &&String| member.len() == 54 && member.ends_with(':');
        if sha_256.is_empty() || !sha_256.iter().all(is_digest) {
            let detail = "the Content-Digest has no digest of the form sha-256=:BASE64:";
            return Err(codes::DIGEST_UNSUPPORTED.refusal(detail));
        }
        let digest = content_digest(&request.body);
        if sha_256.iter().any(|member| **member != digest) {
            let detail = "the Content-Digest does not match the body";
            return Err(codes::DIGEST_MISMATCH.refusal(detail));
        }
        let verifies = |signature: &ClientSignature| {
            signature_base(request, authority, signature).is_ok_and(|base| {
                Strict.check(&signature.key, base.as_bytes(), &signature.signature)
            })
        };
        if all.len() > 1 && !request.signature.as_ref().is_none_or(verifies) {
            let detail = "the signature must cover a Content-Digest with only sha-256";
            return Err(codes::SIGNATURE_MALFORMED.refusal(detail));
        }
        Ok(())
    }
}

/// Returns the signature labelled `quorate`, or else the first one that matches our profile.
/// Refuses the request if signatures are meant for Quorate but none is well-formed.
pub(crate) fn client_signature(headers: &HeaderMap) -> Result<Option<ClientSignature>, Refusal> {
    let malformed = |detail: String| codes::SIGNATURE_MALFORMED.refusal(detail);
    let (inputs, values) = (members(headers, "signature-input"), members(headers, "signature"));
    let (inputs, values) = match (inputs, values) {
        (None, None) => return Ok(None),
        (Some(inputs), Some(values)) => (inputs, values),
        _ => return Err(malformed("Signature-Input and Signature must both be sent".to_owned())),
    };
    let is_labelled = inputs.iter().any(|input| label(input) == OWN_LABEL);
    let is_ours = |input: &&String| match is_labelled {
        true => label(input) == OWN_LABEL,
        false => !is_foreign(input),
    };
    let mut first_error = None;
    for input in inputs.iter().filter(is_ours) {
        let mut matching = values.iter().filter(|value| label(value) == label(input));
        let value = matching.next().filter(|_| matching.next().is_none());
        match parse_signature(input, value.map_or("", String::as_str)) {
            Ok(signature) => return Ok(Some(signature)),
            Err(error) => _ = first_error.get_or_insert(error),
        }
    }
    first_error.map_or(Ok(None), |error| Err(malformed(error.to_string())))
}

/// Returns whether a signature is meant for another verifier: its `keyid` is not a raw key, and it
/// lacks a component that our profile requires.
fn is_foreign(input: &str) -> bool {
    let Some((components, parameters)) = input.split_once(')') else { return false };
    let key = parameters.split_once(";keyid=\"").and_then(|(_, rest)| rest.split_once('"'));
    let is_raw_key = |key: &str| STANDARD.decode(key).is_ok_and(|key| key.len() == 32);
    let covers = |name: &&str| components.contains(&format!("\"{name}\""));
    key.is_some_and(|(key, _)| !is_raw_key(key)) && !COMPONENTS.iter().all(covers)
}

fn label(member: &str) -> &str {
    member.split_once('=').map_or(member, |(label, _)| label)
}

/// Returns the members from all lines of a header, or `None` if the header is absent.
fn members(headers: &HeaderMap, name: &str) -> Option<Vec<String>> {
    let lines = headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
    let members: Vec<_> = lines.flat_map(|line| split_members(&line)).collect();
    (!members.is_empty()).then_some(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splitting_restores_members_that_contain_any_short_quoted_string() {
        const PIECES: [&str; 5] = ["a", ",", "\\\"", "\\\\", " "];
        for number in 0..5_usize.pow(5) {
            let text: String = (0..5).map(|at| PIECES[number / 5_usize.pow(at) % 5]).collect();
            let members = [format!("a=();nonce=\"{text}\""), format!("b=(\"{text}\")")];
            assert_eq!(split_members(&members.join(" ,\t")), members);
        }
    }
}
