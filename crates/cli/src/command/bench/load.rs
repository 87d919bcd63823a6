//! Builds the requests of a benchmark.

use crate::Failure;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header};
use http_body_util::Full;
use quorate_client::{Authorities, Call, Client, Endpoint, Options, RequestSigner, quoted_key};
use quorate_proof::{
    Policy, ReadKind, ReceivedResponse, SentRequest, Strict,
    read::{READ, has_read_proof},
    verify, verify_read, verify_saved,
};
use std::{cell::Cell, time::Duration};

/// The form of the requests, as given on the command line.
pub(super) struct Template<'a> {
    pub(super) method: &'a str,
    pub(super) path: &'a str,
    pub(super) body: BodyTemplate<'a>,
    /// How many values `{n}` takes, if they repeat.
    pub(super) keys: Option<u64>,
}

/// The body of the requests.
#[derive(Clone, Copy)]
pub(super) enum BodyTemplate<'a> {
    /// This number of filler bytes.
    Bytes(usize),
    /// This text, with `{n}` replaced by the request's number.
    Text { text: &'a str, media_type: &'a str },
}

/// Builds requests, each with a new idempotency key and number, and verifies responses.
pub(super) struct Load {
    method: Method,
    /// The request target, split at each `{n}`.
    path: Vec<String>,
    body: Body,
    media_type: HeaderValue,
    pub(super) policy: Option<Policy>,
    /// Follows changes of members, at these gateways.
    follower: Option<(Client, Vec<Endpoint>)>,
    signing: Option<Client>,
    /// Whether responses must be verified.
    pub(super) verify: bool,
    read: Option<ReadKind>,
    key: Cell<u128>,
    number: Cell<u64>,
    keys: Option<u64>,
}

/// A request that is ready to send, and the copy that is needed to verify its response.
pub(super) struct Prepared {
    pub(super) message: http::Request<Full<Bytes>>,
    pub(super) sent: Option<SentRequest>,
}

/// The source of each request's body.
enum Body {
    /// The same bytes for every request.
    Fixed(Bytes),
    /// Bytes that begin with the request's key. Replicas would send equal large bodies only once.
    Keyed(Bytes),
    /// A text, split at each `{n}`.
    Parts(Vec<String>),
}

/// The media type of filler bytes.
pub(super) const MEDIA_TYPE: &str = "application/octet-stream";

/// Longer fillers differ in each request.
const EQUAL_BYTES_MAX: usize = 256 << 10;

/// The smallest value of `{n}`. All values have 16 digits, so that requests have equal lengths and
/// each number is also valid base64.
const NUMBER_MIN: u64 = 1_000_000_000_000_000;

impl Load {
    /// Creates a load. `seed` makes its keys and its values of `{n}` differ from other runs.
    pub(super) fn new(
        template: &Template<'_>,
        policy: Option<Policy>,
        signer: Option<RequestSigner>,
        verify: bool,
        seed: u128,
    ) -> Result<Self, Failure> {
        let method = Method::from_bytes(template.method.as_bytes())
            .map_err(|_| Failure::usage("request-method", "the method is not an HTTP token"))?;
        let path: Vec<String> = template.path.split("{n}").map(str::to_owned).collect();
        let sample = path.join("0");
        if quorate_proof::split_target(&sample).is_none() || sample.parse::<Uri>().is_err() {
            return Err(Failure::usage("request-path", format!("`{sample}` is not a valid path")));
        }
        let (body, media_type) = match template.body {
            // The filler should not compress, in case something on the path tries to compress it.
            BodyTemplate::Bytes(bytes) => {
                let body = (0..bytes).map(|i| b'!' + ((i * i * 31 + i * 7) % 90) as u8);
                let kind = if bytes > EQUAL_BYTES_MAX { Body::Keyed } else { Body::Fixed };
                (kind(body.collect()), MEDIA_TYPE)
            }
            BodyTemplate::Text { text, media_type } => (Body::new(text), media_type),
        };
        let media_type = HeaderValue::from_str(media_type).map_err(|_| {
            Failure::usage("request-unwritable", format!("`{media_type}` is not a media type"))
        })?;
        let signing = signer.zip(policy.clone()).map(|(signer, policy)| {
            Client::new(policy.into(), Vec::new(), Options::default()).signing_as(signer)
        });
        Ok(Self {
            method,
            path,
            body,
            media_type,
            policy,
            follower: None,
            signing,
            verify,
            read: None,
            key: Cell::new(seed),
            number: Cell::new(NUMBER_MIN + (seed >> 88) as u64),
            keys: template.keys,
        })
    }

    /// Returns the next request, with this `Host` header.
    pub(super) fn next(&self, host: &HeaderValue) -> Option<Prepared> {
        let (target, key, body) = self.next_parts();
        let mut headers = HeaderMap::with_capacity(4);
        headers.insert(header::HOST, host.clone());
        // Only requests that are signed or verified pay for a copy of the request.
        if self.signing.is_some() || self.verify {
            let sent = self.sent(&target, key, body.clone())?;
            for (name, value) in &sent.fields {
                let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
                headers.insert(name, HeaderValue::from_str(value).ok()?);
            }
            let message = self.message(&target, headers, body)?;
            return Some(Prepared { message, sent: Some(sent) });
        }
        if !body.is_empty() {
            headers.insert(header::CONTENT_TYPE, self.media_type.clone());
        }
        if let Some(kind) = self.read {
            headers.insert(READ, kind.to_string().try_into().ok()?);
        }
        headers.insert("idempotency-key", HeaderValue::try_from(key).ok()?);
        Some(Prepared { message: self.message(&target, headers, body)?, sent: None })
    }

    /// Returns the next request in the form that `--save-requests` writes.
    pub(super) fn next_to_save(&self) -> Option<SentRequest> {
        let (target, key, body) = self.next_parts();
        self.sent(&target, key, body)
    }

    /// Returns the target, idempotency key and body of the next request.
    fn next_parts(&self) -> (String, String, Bytes) {
        let number = self.number.get();
        self.number.set(number.wrapping_add(1));
        let key = self.key.get();
        self.key.set(key.wrapping_add(1));
        let number = self.keys.map_or(number, |keys| NUMBER_MIN + number % keys).to_string();
        (self.path.join(&number), quoted_key(key), self.body.with_number(&number, key))
    }

    /// Builds a request, and signs it if `--sign` is set.
    fn sent(&self, target: &str, key: String, body: Bytes) -> Option<SentRequest> {
        let (path, query) = quorate_proof::split_target(target)?;
        let mut headers = vec![("idempotency-key".to_owned(), key)];
        headers.extend(self.read.map(|kind| (READ.to_owned(), kind.to_string())));
        if !body.is_empty() {
            let media_type = self.media_type.to_str().ok()?;
            headers.push(("content-type".to_owned(), media_type.to_owned()));
        }
        let (method, path, query) =
            (self.method.as_str().to_owned(), path.to_owned(), query.to_owned());
        match &self.signing {
            Some(client) => {
                client.prepare(Call { method, path, query, fields: headers, body }).ok()
            }
            None => Some(SentRequest { method, path, query, fields: headers, body }),
        }
    }

    fn message(
        &self,
        target: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Option<http::Request<Full<Bytes>>> {
        let mut message = http::Request::new(Full::new(body));
        *message.method_mut() = self.method.clone();
        *message.uri_mut() = target.parse().ok()?;
        *message.headers_mut() = headers;
        Some(message)
    }

    /// Makes the requests ask for this kind of read.
    pub(super) fn reading(self, read: Option<ReadKind>) -> Result<Self, Failure> {
        let is_read = matches!(self.method, Method::GET | Method::HEAD)
            && matches!(&self.body, Body::Fixed(it) if it.is_empty());
        if read.is_some() && !is_read {
            return Err(Failure::usage("request-method", "--read needs --method GET --payload 0"));
        }
        Ok(Self { read, ..self })
    }

    pub(super) fn following(self, gateways: &[Endpoint], authorities: Authorities) -> Self {
        let options = Options { authorities, ..Options::default() };
        let client = self.policy.clone().map(|it| Client::new(it.into(), Vec::new(), options));
        Self { follower: client.map(|it| (it, gateways.to_vec())), ..self }
    }

    /// Verifies a response. The error is the code of the failed check.
    pub(super) async fn check_proof(
        &self,
        sent: &SentRequest,
        response: &ReceivedResponse,
    ) -> Result<(), &'static str> {
        let (Some(given), Some((client, gateways))) = (&self.policy, &self.follower) else {
            return Ok(());
        };
        let check = || {
            if let Some(tree) = client.policies().filter(|tree| tree.has_changes()) {
                return verify_saved(&tree, &Strict, sent, response)
                    .map(drop)
                    .map_err(|error| error.code());
            }
            let checked = if has_read_proof(response) {
                verify_read(given, &Strict, sent, response).map(drop)
            } else {
                verify(given, &Strict, sent, response).map(drop)
            };
            checked.map_err(|error| error.code())
        };
        let mut checked = check();
        for gateway in gateways {
            if checked.is_err()
                && client.update_policies_for(gateway, sent, Duration::from_secs(2)).await.is_ok()
            {
                checked = check();
            }
        }
        checked
    }
}

impl Body {
    fn new(text: &str) -> Self {
        let parts: Vec<String> = text.split("{n}").map(str::to_owned).collect();
        match parts.len() {
            1 => Self::Fixed(Bytes::copy_from_slice(text.as_bytes())),
            _ => Self::Parts(parts),
        }
    }

    fn with_number(&self, number: &str, key: u128) -> Bytes {
        match self {
            Self::Fixed(bytes) => bytes.clone(),
            Self::Keyed(filler) => {
                [format!("{key:032x}").as_bytes(), &filler[32..]].concat().into()
            }
            Self::Parts(parts) => parts.join(number).into(),
        }
    }
}

/// Returns the `Host` header for an endpoint.
pub(super) fn host(endpoint: &Endpoint) -> HeaderValue {
    HeaderValue::from_str(endpoint.authority()).unwrap_or(HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_has_its_own_key_and_number() {
        let body_template = BodyTemplate::Text { text: "<{n}>", media_type: "text/plain" };
        let template =
            Template { method: "PUT", path: "/kv/a-{n}-{n}?x", body: body_template, keys: None };
        let load = Load::new(&template, None, None, false, 7 << 88).unwrap();
        let host = HeaderValue::from_static("h");
        let (one, two) = (load.next(&host).unwrap(), load.next(&host).unwrap());
        assert_eq!(one.message.uri(), "/kv/a-1000000000000007-1000000000000007?x");
        assert_eq!(two.message.uri(), "/kv/a-1000000000000008-1000000000000008?x");
        let key = |prepared: &Prepared| prepared.message.headers()["idempotency-key"].clone();
        assert_ne!(key(&one), key(&two));
        assert_eq!(key(&one).len(), 34);
        assert_eq!(one.message.headers()["content-type"], "text/plain");
        assert_eq!(load.body.with_number("1000000000000009", 0), "<1000000000000009>");
    }

    #[test]
    fn with_few_keys_the_paths_repeat_but_the_idempotency_keys_do_not() {
        let body = BodyTemplate::Bytes(0);
        let template = Template { method: "PUT", path: "/{n}", body, keys: Some(2) };
        let load = Load::new(&template, None, None, false, 0).unwrap();
        let [one, two, three] = [(); 3].map(|()| load.next_parts());
        assert!(one.0 != two.0 && one.0 == three.0 && one.1 != three.1);
    }

    #[test]
    fn a_request_that_cannot_be_sent_is_refused_at_once() {
        let code = |method, path| {
            let template = Template { method, path, body: BodyTemplate::Bytes(0), keys: None };
            Load::new(&template, None, None, false, 0).err().map(|failure| failure.code)
        };
        assert_eq!(code("P UT", "/").as_deref(), Some("request-method"));
        assert_eq!(code("PUT", "kv/{n}").as_deref(), Some("request-path"));
        assert_eq!(code("PUT", "/a b").as_deref(), Some("request-path"));
    }

    #[test]
    fn large_fillers_differ() {
        let template = Template {
            method: "PUT",
            path: "/",
            body: BodyTemplate::Bytes(1 << 20),
            keys: Some(1),
        };
        let load = Load::new(&template, None, None, false, 0).unwrap();
        let [(.., one), (.., other)] = [(); 2].map(|()| load.next_parts());
        assert!(one != other && one.len() == 1 << 20);
    }
}
