//! Finds the cookies and tokens with which a request proves who sends it.

use super::values::values;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::users::SIGNED_USER;
use quorate_types::{Exchange, PublicKey, Request, Response};
use std::collections::BTreeSet;

/// Parts of the names of headers and fields that carry a token.
const TOKEN_NAMES: [&str; 8] =
    ["auth", "token", "api-key", "api_key", "apikey", "session", "csrf", "xsrf"];

/// A shorter value would be found in a response by chance.
const TOKEN_BYTES_MIN: usize = 4;

/// Likewise, for what a value in base64 has between its colons. A user's name is mostly shorter.
const PART_BYTES_MIN: usize = 16;

/// Each one is searched for in many responses.
const CREDENTIALS_MAX: usize = 32;

#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(super) enum Credential {
    Cookie {
        name: String,
        value: String,
    },
    /// The value of a header or a field.
    Token(String),
    /// Likewise, but it only guards a form, and identifies nobody.
    FormToken(String),
    /// The key of an organisation, and the name for which it has signed.
    Person(PublicKey, String),
}

impl Credential {
    /// Whether a response hands this out to a client that has not sent it.
    pub(super) fn is_issued_by(&self, Exchange { request, response }: &Exchange) -> bool {
        let is_in_response = match self {
            Self::Cookie { name, value } => {
                set_cookies(response).any(|cookie| cookie == (name, value))
            }
            Self::Token(token) | Self::FormToken(token) => {
                texts_of(response).any(|text| text.contains(token))
            }
            Self::Person(..) => false,
        };
        is_in_response && !self.is_sent_by(request)
    }

    fn is_sent_by(&self, request: &Request) -> bool {
        match self {
            Self::Cookie { .. } | Self::Person(..) => credentials(request).contains(self),
            Self::Token(value) | Self::FormToken(value) => {
                request.fields.iter().any(|(_name, header)| header.contains(value))
                    || credentials(request).contains(self)
                    || values(request).iter().any(|field| field.text.contains(value))
            }
        }
    }
}

pub(super) fn credentials(request: &Request) -> BTreeSet<Credential> {
    let cookies = cookies(request)
        .map(|(name, value)| Credential::Cookie { name: name.into(), value: value.into() });
    // A token follows its scheme, as in `Bearer`.
    let headers = request.fields.iter();
    let in_headers = headers.filter_map(|(name, value)| token(name, value.rsplit(' ').next()?));
    let in_fields = values(request).into_iter().filter_map(|field| token(&field.name, &field.text));
    let tokens = in_headers.chain(in_fields).flat_map(with_parts);
    let signed = request.signature.as_ref().zip(request.field(SIGNED_USER));
    let person = signed.map(|(signature, name)| Credential::Person(signature.key, name.into()));
    person.into_iter().chain(cookies).chain(tokens).take(CREDENTIALS_MAX).collect()
}

/// Adds the tokens that one wraps, as the scheme `Basic` wraps `NAME:TOKEN`.
fn with_parts(credential: Credential) -> Vec<Credential> {
    let Credential::Token(token) = &credential else { return vec![credential] };
    let text = unwrap_token(token).unwrap_or_default();
    let parts = text.split(':').filter(|part| part.len() >= PART_BYTES_MIN);
    [credential].into_iter().chain(parts.map(|part| Credential::Token(part.to_owned()))).collect()
}

/// Returns the text that a token has in base64.
pub(super) fn unwrap_token(token: &str) -> Option<String> {
    String::from_utf8(STANDARD.decode(token).ok()?).ok()
}

pub(super) fn wrap_token(text: &str) -> String {
    STANDARD.encode(text)
}

/// Returns the credentials that say who sends a request.
pub(super) fn identity(request: &Request) -> BTreeSet<Credential> {
    let mut identity = credentials(request);
    identity.retain(|credential| !matches!(credential, Credential::FormToken(_)));
    identity
}

fn token(name: &str, value: &str) -> Option<Credential> {
    // An author is no authorisation.
    let name = name.to_ascii_lowercase().replace("authoriz", "auth").replace("author", "");
    let is_token = TOKEN_NAMES.iter().any(|part| name.contains(part));
    if !is_token || value.len() < TOKEN_BYTES_MIN || value.contains(' ') {
        None
    } else if name.contains("srf") || name.contains("authenticity") {
        Some(Credential::FormToken(value.to_owned()))
    } else {
        Some(Credential::Token(value.to_owned()))
    }
}

/// Returns the name and the value of each cookie that a request sends.
pub(super) fn cookies(request: &Request) -> impl Iterator<Item = (&str, &str)> {
    let headers = request.fields.iter().filter(|(name, _value)| name == "cookie");
    let pairs = headers.flat_map(|(_name, value)| value.split(';'));
    pairs.filter_map(|pair| pair.trim().split_once('='))
}

/// Returns the name and the value of each cookie that a response sets.
pub(super) fn set_cookies(response: &Response) -> impl Iterator<Item = (&str, &str)> {
    let headers = response.fields.iter().filter(|(name, _value)| name == "set-cookie");
    headers.filter_map(|(_name, value)| value.split(';').next()?.trim().split_once('='))
}

/// Returns the body of a response, if it is text, and the values of its headers.
pub(super) fn texts_of(response: &Response) -> impl Iterator<Item = &str> {
    let headers = response.fields.iter().map(|(_name, value)| value.as_str());
    str::from_utf8(&response.body).into_iter().chain(headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rehearsal::tests::{exchange, request};

    #[test]
    fn cookies_and_tokens_are_found_by_their_names() {
        let headers = [("cookie", "sid=1; theme=dark"), ("authorization", "Bearer abcd")];
        let body = r#"{"author":"alice","csrf_token":"efgh"}"#;
        let request = request("POST /?api_key=ijkl&sort=name", &headers, body);
        let cookie =
            |name: &str, value: &str| Credential::Cookie { name: name.into(), value: value.into() };
        let mut expected = BTreeSet::from([cookie("sid", "1"), cookie("theme", "dark")]);
        expected.extend(["abcd", "ijkl"].map(|token| Credential::Token(token.into())));
        assert_eq!(identity(&request), expected);
        expected.insert(Credential::FormToken("efgh".into()));
        assert_eq!(credentials(&request), expected);
    }

    #[test]
    fn a_response_that_repeats_a_token_does_not_issue_it() {
        let token = Credential::Token("abcd".into());
        assert!(token.is_issued_by(&exchange("POST /login", "", 200, r#"{"jwt":"abcd"}"#)));
        assert!(!token.is_issued_by(&exchange("GET /?token=abcd", "", 200, "abcd")));
    }
}
