//! One response per `Idempotency-Key`.
//!
//! The client side and each sidecar cache the response to a request with a key, and return it for a
//! retry. If all of them have lost it, the program runs again and the gate refuses its changes.
//! The sidecar then replaces the program's error, so that the client learns what happened.

use crate::{auth::hex, client_side::sessions::COOKIE, exchange::target, hash_part};
use bytes::Bytes;
use http::{HeaderName, Response, header, request::Parts};
use quorate_proof::{
    Tolerance,
    idempotency::{self, SECRET_PREFIX},
    repeated::is_harmless,
};
use quorate_system::locked;
use sha2::{Digest as _, Sha256};
use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
};
use tokio::sync::Mutex as AsyncMutex;

/// The header that marks a cached response to an earlier attempt.
pub(crate) const REPEATED: &str = "quorate-repeated";

/// How many bytes of responses are cached, and the cost of an entry in addition to its body.
const BYTES_MAX: usize = 64 << 20;
const ENTRY_BYTES: usize = 1 << 10;

/// How many refused retries are remembered. A sidecar serves no more requests at once.
const REFUSED_MAX: usize = 1_000;

/// Two clients may choose the same key if it is shorter than this, so cookies tell them apart.
const UNIQUE_KEY_BYTES: usize = 22;

fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let mut hash = Sha256::new_with_prefix("quorate-retry/1");
    parts.into_iter().for_each(|part| hash_part(&mut hash, part));
    hex(&hash.finalize()[..16])
}

/// Returns the value of `Quorate-Retry`: hashes of the key, and of the request with its headers.
pub(crate) fn retry_id(head: &Parts, body: &[u8]) -> Option<String> {
    let key = head.headers.get("idempotency-key")?.as_bytes().trim_ascii();
    let key = key.strip_prefix(b"\"").and_then(|it| it.strip_suffix(b"\"")).unwrap_or(key);
    let all = |name| head.headers.get_all(name).iter().map(http::HeaderValue::as_bytes);
    let cookies = all(header::COOKIE).flat_map(|it| it.split(|&byte| byte == b';'));
    let cookies =
        hash(cookies.map(<[u8]>::trim_ascii).filter(|it| !it.starts_with(COOKIE.as_bytes())));
    let scope = if key.len() < UNIQUE_KEY_BYTES { cookies.as_bytes() } else { b"" };
    let (method, target) = (head.method.as_str(), target(head));
    let others = if key.starts_with(SECRET_PREFIX.as_bytes()) { Vec::new() } else { telling(head) };
    let request = [method.as_bytes(), target.as_bytes(), body, cookies.as_bytes()];
    let request = request.into_iter().chain(others.into_iter().flatten());
    let is_credential = |name: &str| name.ends_with("api-key") || name.ends_with("auth-token");
    let credentials = head.headers.iter().filter(|it| is_credential(it.0.as_str()));
    let credentials = credentials.map(|it| it.1.as_bytes()).chain(all(header::AUTHORIZATION));
    let id = hash([key, scope].into_iter().chain(credentials));
    (!key.is_empty()).then(|| format!("{id} {}", hash(request)))
}

/// Returns the names and values of the further headers that may tell two clients apart, sorted.
fn telling(head: &Parts) -> Vec<[&[u8]; 2]> {
    let is_telling = |(name, _value): &(&HeaderName, _)| {
        let name = name.as_str();
        !["cookie", idempotency::HEADER].contains(&name)
            && Tolerance::default().is_essential(name, "")
            && !is_harmless(name)
    };
    let headers = head.headers.iter().filter(is_telling);
    let mut headers =
        Vec::from_iter(headers.map(|(name, value)| [name.as_ref(), value.as_bytes()]));
    headers.sort_unstable();
    headers
}

/// The running requests that the gate has refused, because their key has already had an effect.
/// An instance's relays note them for its sidecar.
#[derive(Clone, Debug, Default)]
pub struct RefusedRetries(Arc<Mutex<VecDeque<String>>>);

impl RefusedRetries {
    pub(crate) fn note(&self, request: String) {
        let mut requests = locked(&self.0);
        if !requests.contains(&request) {
            requests.push_back(request);
        }
        if requests.len() > REFUSED_MAX {
            requests.pop_front();
        }
    }

    /// Forgets a request, and returns whether it was noted.
    pub(crate) fn take(&self, request: &str) -> bool {
        let mut requests = locked(&self.0);
        let position = requests.iter().position(|noted| noted == request);
        position.and_then(|position| requests.remove(position)).is_some()
    }
}

/// The key was used for another request.
pub(crate) struct KeyReused;

type Entry = Arc<AsyncMutex<Option<(String, Response<Bytes>)>>>;

/// The cached responses, by the hash of their key.
#[derive(Default)]
pub(crate) struct ResponseCache(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    entries: HashMap<String, (Entry, usize)>,
    order: VecDeque<String>,
    bytes: usize,
}

impl ResponseCache {
    /// Returns the key's entry, adds `bytes` to its size, and evicts the oldest if necessary.
    fn entry(&self, key: &str, bytes: usize) -> Entry {
        let Inner { entries, order, bytes: all } = &mut *locked(&self.0);
        let added = bytes + if entries.contains_key(key) { 0 } else { ENTRY_BYTES };
        let entry = entries.entry(key.to_owned()).or_insert_with(|| {
            order.push_back(key.to_owned());
            Default::default()
        });
        (entry.1, *all) = (entry.1 + added, *all + added);
        let entry = Arc::clone(&entry.0);
        while *all > BYTES_MAX
            && let Some(oldest) = order.pop_front()
        {
            *all -= entries.remove(&oldest).map_or(0, |it| it.1);
        }
        entry
    }

    /// Answers a request once. A retry waits for the first attempt. A 5xx response is not cached.
    pub(crate) async fn respond_once(
        &self,
        retry: Option<&str>,
        respond: impl Future<Output = Response<Bytes>>,
    ) -> Result<Response<Bytes>, KeyReused> {
        let Some((key, request)) = retry.and_then(|it| it.split_once(' ')) else {
            return Ok(respond.await);
        };
        let mut cached = self.entry(key, 0).lock_owned().await;
        if let Some((first, response)) = &*cached {
            return if first == request { Ok(response.clone()) } else { Err(KeyReused) };
        }
        let response = respond.await;
        if !response.status().is_server_error() {
            self.entry(key, response.body().len());
            *cached = Some((request.to_owned(), mark_repeated(&response)));
        }
        Ok(response)
    }
}

/// Returns the response for a retry, without the session cookie: another client may choose the same
/// key, and must not join the first one's session.
fn mark_repeated(response: &Response<Bytes>) -> Response<Bytes> {
    let mut cached = response.clone();
    cached.headers_mut().insert(REPEATED, http::HeaderValue::from_static("1"));
    cached.headers_mut().remove(header::SET_COOKIE);
    for cookie in response.headers().get_all(header::SET_COOKIE) {
        if !cookie.as_bytes().starts_with(COOKIE.as_bytes()) {
            cached.headers_mut().append(header::SET_COOKIE, cookie.clone());
        }
    }
    cached
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_header_makes_another_request_unless_it_is_harmless_or_the_key_is_secret() {
        let id = |key: &str, name: &str, value: &str| {
            let request = http::Request::post("/").header(idempotency::HEADER, key);
            retry_id(&request.header(name, value).body(()).unwrap().into_parts().0, b"").unwrap()
        };
        let differs = |key, name| id(key, name, "a") != id(key, name, "b");
        assert!(differs("export-1", "x-customer"));
        assert!(!differs("export-1", "x-request-id") && !differs("secret-1", "x-customer"));
        assert_eq!(
            id("export-1", "x-customer", "a")[..32],
            id("export-1", "x-customer", "b")[..32]
        );
    }
}
