//! A client's RFC 9421 signature over its request.
//!
//! A gateway can alter an unsigned request before it is ordered, but not a signed one. The
//! signature covers at least `@method @authority @path @query content-digest idempotency-key`, in
//! any order, and may cover other headers of the exchange. The parameters `created` and `keyid`
//! (base64 of the raw public key) are required. `alg` (`ed25519`), `expires`, `nonce` and `tag` are
//! optional. Chains with version 1 rules require `alg` and refuse `expires`
//! ([`rules_of_signature`]).

use crate::{
    chain_rules::ChainRules,
    exchange::content_digest,
    request_check::quoted_string,
    request_rules::{COMPLETE, RequestRules},
    text::{base64_array, byte_sequence, is_lower_token, number, push_base64, push_number},
    verify::{SentRequest, header_values},
};
use quorate_types::{ClientSignature, PublicKey, Request, Signature};
use std::borrow::Cow;
use thiserror::Error;

/// The components that every signature must cover.
pub const COMPONENTS: [&str; 6] =
    ["@method", "@authority", "@path", "@query", "content-digest", "idempotency-key"];

/// The label of the signatures by Quorate's own clients.
pub const OWN_LABEL: &str = "quorate";

/// The start of the default parameters, which cover only [`COMPONENTS`].
const DEFAULT_BEFORE_CREATED: &str = concat!(
    "(\"@method\" \"@authority\" \"@path\" \"@query\" ",
    "\"content-digest\" \"idempotency-key\");created=",
);
const COMPLETE_TAG: &str = ";tag=\"quorate-complete\"";
const DEFAULT_BEFORE_KEY: &str = ";keyid=\"";
const DEFAULT_AFTER_KEY: &str = "\";alg=\"ed25519\"";

/// The maximum length of `@signature-params`, in bytes.
pub const PARAMS_BYTES_MOST: usize = 4096;

/// Why replicas cannot verify a client's signature.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum ClientSignatureError {
    /// `Signature-Input` and `Signature` do not hold one canonical signature with one label.
    #[error("Signature-Input and Signature must hold exactly one signature, with the same label")]
    Fields,
    /// The parameters are not canonical, or too long.
    #[error(
        "the signature's parameters are not in canonical form, as in \
         (\"@method\" ..);created=1760000000;keyid=\"..\""
    )]
    Parameters,
    /// One parameter is unknown, repeated or malformed.
    #[error(
        "the signature's parameter `{0}` is unknown, repeated or malformed; use only created, \
         expires, keyid, alg, nonce and tag"
    )]
    Parameter(String),
    /// A parameter is missing.
    #[error("the signature lacks the parameter `{0}`")]
    Missing(&'static str),
    /// `alg` is not `ed25519`.
    #[error("the signature's algorithm is not ed25519")]
    Algorithm,
    /// `keyid` is not the base64 of the 32-byte key.
    #[error("the signature's keyid is not a raw public key in base64")]
    KeyId,
    /// One of [`COMPONENTS`] is not covered.
    #[error("the signature does not cover `{0}`")]
    Uncovered(&'static str),
    /// The signature covers a component that has parameters, or that the ordered request lacks.
    #[error("the signature covers `{0}`, which the request does not have")]
    Component(String),
}

impl ClientSignatureError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Fields => "signature-fields",
            Self::Parameters | Self::Parameter(_) | Self::Missing(_) => "signature-parameters",
            Self::Algorithm => "signature-algorithm",
            Self::KeyId => "signature-keyid",
            Self::Uncovered(_) => "signature-uncovered",
            Self::Component(_) => "signature-component",
        }
    }
}

/// Parses the values of `Signature-Input` and `Signature`, which must hold exactly one signature.
/// It does not verify the signature.
///
/// # Errors
/// [`ClientSignatureError`] if a value is malformed or a parameter is not acceptable.
pub fn parse_signature(
    signature_input: &str,
    signature: &str,
) -> Result<ClientSignature, ClientSignatureError> {
    let (label, params) = signature_input.split_once('=').ok_or(ClientSignatureError::Fields)?;
    let (signature_label, value) = signature.split_once('=').ok_or(ClientSignatureError::Fields)?;
    if label != signature_label || !is_label(label) {
        return Err(ClientSignatureError::Fields);
    }
    let signature =
        byte_sequence(value).and_then(base64_array).ok_or(ClientSignatureError::Fields)?;
    let key = Params::read(params)?.key;
    Ok(ClientSignature { key, params: params.to_owned(), signature: Signature(signature) })
}

/// Whether the label is an RFC 8941 dictionary key.
fn is_label(label: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-.*".contains(&byte);
    label.starts_with(|c: char| c.is_ascii_lowercase() || c == '*') && label.bytes().all(is_allowed)
}

/// Builds the signature base that the client signed, from the parameters that it sent.
///
/// # Errors
/// [`ClientSignatureError`] if the parameters are not acceptable, name a different key from
/// `signature.key`, or cover a component that the request lacks.
pub fn signature_base(
    request: &Request,
    authority: &str,
    signature: &ClientSignature,
) -> Result<String, ClientSignatureError> {
    let params = Params::read(&signature.params)?;
    if params.key != signature.key {
        return Err(ClientSignatureError::KeyId);
    }
    let mut base = String::with_capacity(512 + signature.params.len() + request.path.len());
    for name in &*params.components {
        let digest;
        let value = match *name {
            "@method" => request.method.as_str(),
            "@authority" => authority,
            "@path" => &request.path,
            "@query" => &request.query,
            "content-digest" => {
                digest = content_digest(&request.body);
                &digest
            }
            header => request
                .field(header)
                .ok_or_else(|| ClientSignatureError::Component(header.to_owned()))?,
        };
        base.push('"');
        base.push_str(name);
        base.push_str("\": ");
        base.push_str(value);
        base.push('\n');
    }
    base.push_str("\"@signature-params\": ");
    base.push_str(&signature.params);
    Ok(base)
}

/// Returns the `created` parameter, in Unix seconds, or `None` if the parameters are invalid.
#[must_use]
pub fn created_s(signature: &ClientSignature) -> Option<u64> {
    Params::read(&signature.params).ok().map(|params| params.created_s)
}

/// Returns `expires`, in Unix seconds, or `None` if it is absent or the parameters are invalid.
#[must_use]
pub fn expires_s(signature: &ClientSignature) -> Option<u64> {
    Params::read(&signature.params).ok().and_then(|params| params.expires_s)
}

/// Returns the earliest version of the chain rules that accepts this signature's parameters.
#[must_use]
pub fn rules_of_signature(signature: &ClientSignature) -> ChainRules {
    match Params::read(&signature.params) {
        Ok(Params { expires_s: None, has_algorithm: true, .. }) => ChainRules::V1,
        _ => ChainRules::V2,
    }
}

/// Returns the default parameters of Quorate's clients, which follow the label in
/// `Signature-Input`.
#[must_use]
pub fn signature_params(created_s: u64, key: &PublicKey) -> String {
    let mut out = String::with_capacity(192);
    out.push_str(DEFAULT_BEFORE_CREATED);
    push_number(&mut out, created_s);
    out.push_str(DEFAULT_BEFORE_KEY);
    push_base64(&mut out, &key.0);
    out.push_str(DEFAULT_AFTER_KEY);
    out
}

/// Like [`signature_params`], but also covers these headers. Where the chain's rules allow it, the
/// signature then forbids all others.
#[must_use]
pub fn signature_params_covering<'a>(
    created_s: u64,
    key: &PublicKey,
    headers: impl Iterator<Item = &'a str>,
    rules: RequestRules,
) -> String {
    let further: String =
        headers.filter(|it| !COMPONENTS.contains(it)).flat_map(|it| [" \"", it, "\""]).collect();
    let params = signature_params(created_s, key).replacen(')', &(further + ")"), 1);
    if rules == RequestRules::None { params } else { params + COMPLETE_TAG }
}

/// Whether a signature covers a header.
#[must_use]
pub fn signs_header(signature: &ClientSignature, name: &str) -> bool {
    signed_components(signature).is_some_and(|components| components.contains(&name))
}

/// Returns what a signature covers, or `None` if its parameters are invalid.
#[must_use]
pub fn signed_components(signature: &ClientSignature) -> Option<Cow<'_, [&str]>> {
    Params::read(&signature.params).ok().map(|params| params.components)
}

/// Returns the components of a signature, if its tag forbids all other headers.
#[must_use]
pub fn complete_components(signature: &ClientSignature) -> Option<Cow<'_, [&str]>> {
    Params::read(&signature.params).ok().filter(|it| it.is_complete).map(|it| it.components)
}

/// Returns the key of the signature that a gateway selects: the one with our label, or else the
/// first that has our profile.
pub(crate) fn signer_of(sent: &SentRequest) -> Option<PublicKey> {
    let members: Vec<_> =
        header_values(&sent.fields, "signature-input").flat_map(split_members).collect();
    let inputs = members.iter().filter_map(|it| it.split_once('='));
    let is_labelled = inputs.clone().any(|(label, _)| label == OWN_LABEL);
    let mut ours = inputs.filter(|(label, _)| !is_labelled || *label == OWN_LABEL);
    ours.find_map(|(_, params)| Some(Params::read(params).ok()?.key))
}

/// Splits a line of a dictionary (RFC 8941) at the commas outside quoted strings.
#[must_use]
pub fn split_members(line: &str) -> Vec<String> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let is_separator = |character: char| {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' if is_quoted => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            _ => return character == ',' && !is_quoted,
        }
        false
    };
    line.split(is_separator).map(|member| member.trim_matches([' ', '\t']).to_owned()).collect()
}

/// The parsed value of `@signature-params`. Only the canonical form is accepted.
struct Params<'a> {
    components: Cow<'a, [&'a str]>,
    created_s: u64,
    expires_s: Option<u64>,
    has_algorithm: bool,
    is_complete: bool,
    key: PublicKey,
}

impl<'a> Params<'a> {
    fn read(text: &'a str) -> Result<Self, ClientSignatureError> {
        if text.len() > PARAMS_BYTES_MOST {
            return Err(ClientSignatureError::Parameters);
        }
        if let Some(default) = Self::read_default(text) {
            return Ok(default);
        }
        let (list, rest) = text
            .strip_prefix('(')
            .and_then(|text| text.split_once(')'))
            .ok_or(ClientSignatureError::Parameters)?;
        let components = Cow::Owned(parse_components(list)?);
        Ok(Self { components, ..parse_parameters(rest)? })
    }

    /// The fast path for the text that [`signature_params`] writes. Every replica reads the
    /// parameters of every signed request. Returns `None` for any other text, even a valid one.
    fn read_default(text: &str) -> Option<Self> {
        let untagged = text.strip_suffix(COMPLETE_TAG);
        let text = untagged
            .unwrap_or(text)
            .strip_prefix(DEFAULT_BEFORE_CREATED)?
            .strip_suffix(DEFAULT_AFTER_KEY)?;
        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let (created_s, rest) = text.split_at_checked(digits)?;
        let key = base64_array(rest.strip_prefix(DEFAULT_BEFORE_KEY)?)?;
        Some(Self {
            components: Cow::Borrowed(&COMPONENTS[..]),
            created_s: number(created_s)?,
            expires_s: None,
            has_algorithm: true,
            is_complete: untagged.is_some(),
            key: PublicKey(key),
        })
    }
}

/// Parses quoted names that are separated by one space. They must be unique, have no parameters,
/// and include [`COMPONENTS`].
fn parse_components(list: &str) -> Result<Vec<&str>, ClientSignatureError> {
    let mut names: Vec<&str> = Vec::with_capacity(COMPONENTS.len() + 2);
    for item in list.split(' ') {
        let name = item.strip_prefix('"').and_then(|item| item.strip_suffix('"'));
        let derived = |name: &str| name.starts_with('@') && COMPONENTS.contains(&name);
        let name = name.filter(|name| is_lower_token(name) || derived(name));
        let name = name.ok_or_else(|| ClientSignatureError::Component(item.to_owned()))?;
        if names.contains(&name) {
            return Err(ClientSignatureError::Parameters);
        }
        names.push(name);
    }
    match COMPONENTS.into_iter().find(|required| !names.contains(required)) {
        Some(required) => Err(ClientSignatureError::Uncovered(required)),
        None => Ok(names),
    }
}

/// Parses `;created=N;keyid="..";alg="ed25519"`, in any order and each at most once. `expires`,
/// `nonce` and `tag` are also allowed. The caller fills in the components.
fn parse_parameters<'a>(mut rest: &str) -> Result<Params<'a>, ClientSignatureError> {
    let malformed = || ClientSignatureError::Parameters;
    let mut created_s = None;
    let mut expires_s = None;
    let mut key = None;
    let mut algorithm = None;
    let mut is_complete = false;
    let mut seen: Vec<&str> = Vec::with_capacity(6);
    while !rest.is_empty() {
        let (name, after) =
            rest.strip_prefix(';').and_then(|r| r.split_once('=')).ok_or_else(malformed)?;
        let end = value_end(after).ok_or_else(malformed)?;
        let (value, after) = after.split_at_checked(end).ok_or_else(malformed)?;
        let invalid = || ClientSignatureError::Parameter(name.to_owned());
        if seen.contains(&name) {
            return Err(invalid());
        }
        seen.push(name);
        match name {
            "created" => created_s = Some(number(value).ok_or_else(invalid)?),
            "expires" => expires_s = Some(number(value).ok_or_else(invalid)?),
            "keyid" => {
                let text = quoted_string(value).ok_or_else(invalid)?;
                let bytes = base64_array(text).ok_or(ClientSignatureError::KeyId)?;
                key = Some(PublicKey(bytes));
            }
            "alg" => algorithm = Some(quoted_string(value).ok_or_else(invalid)?),
            "tag" if quoted_string(value) == Some(COMPLETE) => is_complete = true,
            "nonce" | "tag" if quoted_string(value).is_some() => {}
            _ => return Err(invalid()),
        }
        rest = after;
    }
    if algorithm.is_some_and(|algorithm| algorithm != "ed25519") {
        return Err(ClientSignatureError::Algorithm);
    }
    Ok(Params {
        components: Cow::Borrowed(&[]),
        created_s: created_s.ok_or(ClientSignatureError::Missing("created"))?,
        expires_s,
        has_algorithm: algorithm.is_some(),
        is_complete,
        key: key.ok_or(ClientSignatureError::Missing("keyid"))?,
    })
}

/// Returns the end of a parameter's value: after a quoted string, or before the next `;`.
fn value_end(text: &str) -> Option<usize> {
    let Some(inner) = text.strip_prefix('"') else {
        return Some(text.find(';').unwrap_or(text.len()));
    };
    let mut bytes = inner.bytes().enumerate();
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b'\\' => {
                bytes.next();
            }
            b'"' => return Some(index + 2),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses like [`Params::read`] without its fast path.
    fn parsed(text: &str) -> Option<(Vec<&str>, u64, PublicKey)> {
        let (list, rest) = text.strip_prefix('(')?.split_once(')')?;
        // The default parameters have `alg` and no `expires`.
        let read =
            parse_parameters(rest).ok().filter(|it| it.has_algorithm && it.expires_s.is_none())?;
        Some((parse_components(list).ok()?, read.created_s, read.key))
    }

    #[test]
    fn the_fast_path_reads_the_default_parameters_like_the_parser() {
        for (created_s, key) in [(0, [0; 32]), (1_700_000_000, [7; 32]), ((1 << 63) - 1, [255; 32])]
        {
            let text = signature_params(created_s, &PublicKey(key));
            let default = Params::read_default(&text).unwrap();
            let read = (default.components.to_vec(), default.created_s, default.key);
            assert_eq!(read, (COMPONENTS.to_vec(), created_s, PublicKey(key)));
            assert_eq!(parsed(&text), Some(read));
        }
    }

    #[test]
    fn the_fast_path_agrees_with_the_parser_after_a_one_byte_change() {
        let text = signature_params(1_700_000_000, &PublicKey([7; 32]));
        for index in 0..text.len() {
            for byte in [b'"', b';', b'=', b'0', b'A', b'/', b' '] {
                let mut other = text.clone().into_bytes();
                other[index] = byte;
                let other = String::from_utf8(other).unwrap();
                let default = Params::read_default(&other);
                let read = default
                    .map(|default| (default.components.to_vec(), default.created_s, default.key));
                assert!(read.is_none() || read == parsed(&other), "{other}");
            }
        }
    }
}
