//! Compresses responses, after their proofs.
//!
//! Older verifiers refuse `Content-Encoding`, and many libraries offer gzip by themselves. So only
//! a browser gets gzip, and a client that asks with [`ACCEPT_GZIP`].

use crate::{
    admission::Admission,
    browser::is_from_browser,
    response::{CONTENT_DIGEST, Reply},
};
use bytes::Bytes;
use flate2::{Compression, GzBuilder};
use http::{
    HeaderMap, HeaderName, HeaderValue, StatusCode,
    header::{
        ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH,
        CONTENT_TYPE, LAST_MODIFIED, VARY,
    },
};
use quorate_proof::{
    delivery::{ACCEPT_GZIP, CACHING_OF_FILES, CACHING_OF_OTHERS, COMPRESSED_BYTES_MAX},
    idempotency,
    repeated::is_harmless,
};
use quorate_system::locked;
use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    num::NonZero,
    ops::RangeInclusive,
    sync::{LazyLock, Mutex},
    thread::available_parallelism,
    time::Duration,
};
use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

const BODY_BYTES: RangeInclusive<usize> = 1024..=COMPRESSED_BYTES_MAX;

/// The default level takes about 20 ms per megabyte, several times as long as the fastest.
const THOROUGH_BYTES_MAX: usize = 256 << 10;

/// A random length makes it slower to learn a secret from compressed lengths.
const PADDING_BYTES_MAX: u32 = 100;

/// After so long without a free core, the plain body is sent.
const WAIT_MAX: Duration = Duration::from_millis(250);

static CORES: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(available_parallelism().map_or(1, NonZero::get)));

const FILES_BYTES_MAX: usize = 16 << 20;

static FILES: Mutex<CompressedFiles> = Mutex::new(CompressedFiles::EMPTY);

/// Types that a site's files have, and its pages do not. WOFF is compressed already.
const FILE_TYPES: [&str; 12] = [
    "text/css",
    "text/javascript",
    "application/javascript",
    "application/x-javascript",
    "application/wasm",
    "application/vnd.ms-fontobject",
    "image/svg+xml",
    "image/x-icon",
    "image/vnd.microsoft.icon",
    "font/ttf",
    "font/otf",
    "font/collection",
];

/// Compresses a service's response, if the client can decode it, and its length reveals no secret.
pub(crate) async fn compress(admission: &Admission, request: &HeaderMap, reply: &mut Reply) {
    let (response, body) = reply;
    if !BODY_BYTES.contains(&body.len()) || response.status() != StatusCode::OK {
        return;
    }
    let headers = response.headers_mut();
    let is_browser = is_from_browser(request);
    let asking = if is_browser { ACCEPT_ENCODING } else { HeaderName::from_static(ACCEPT_GZIP) };
    if !items(request, &asking).any(|coding| allows_gzip(&coding))
        || !may_compress(headers, || is_anonymous(admission, request))
    {
        return;
    }
    let digest = headers.get(CONTENT_DIGEST).filter(|_digest| is_file(headers));
    let compressed = match digest {
        Some(digest) => gzip_file(digest.as_bytes(), body.clone()).await,
        None => gzip(body.clone(), level_for_page(body.len())).await,
    };
    let Some(compressed) = compressed.filter(|it| it.len() < body.len()) else { return };
    *body = compressed;
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    if headers.contains_key(CONTENT_LENGTH) {
        headers.insert(CONTENT_LENGTH, body.len().into());
    }
    // A cache must not serve it to others. A verifying client removes this line again.
    if !is_browser || !items(headers, &VARY).any(|name| name == asking.as_str()) {
        headers.append(VARY, asking.into());
    }
    if is_browser {
        // Both refer to the plain body.
        headers.insert(ACCEPT_RANGES, HeaderValue::from_static("none"));
        headers.remove(CONTENT_DIGEST);
    }
}

/// Returns the items of a list, in lower case.
fn items(headers: &HeaderMap, name: &HeaderName) -> impl Iterator<Item = String> {
    let lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(|item| item.trim().to_ascii_lowercase())
}

fn allows_gzip(coding: &str) -> bool {
    let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
    let weight = weight.trim().strip_prefix("q=").and_then(|it| it.parse::<f32>().ok());
    name.trim() == "gzip" && weight.is_none_or(|it| it > 0.0)
}

/// A compressed length can reveal a secret that stands beside an attacker's text (BREACH).
fn may_compress(response: &HeaderMap, is_anonymous: impl FnOnce() -> bool) -> bool {
    let media_type = media_type(response);
    let is_text = FILE_TYPES.contains(&media_type.as_str())
        || media_type.starts_with("text/")
        || ["/json", "+json", "/xml", "+xml"].iter().any(|end| media_type.ends_with(end));
    let caching = response.get(CACHE_CONTROL);
    let is_default = caching.is_some_and(|it| it == CACHING_OF_FILES || it == CACHING_OF_OTHERS);
    let is_forbidden =
        !is_default && items(response, &CACHE_CONTROL).any(|it| it == "no-transform");
    let would_compress = items(response, &VARY).any(|name| name == ACCEPT_ENCODING.as_str());
    is_text && !is_forbidden && (would_compress || is_file(response) || is_anonymous())
}

fn media_type(response: &HeaderMap) -> String {
    let content_type = items(response, &CONTENT_TYPE).next().unwrap_or_default();
    content_type.split(';').next().unwrap_or_default().trim().to_owned()
}

fn is_file(response: &HeaderMap) -> bool {
    response.contains_key(LAST_MODIFIED) && FILE_TYPES.contains(&media_type(response).as_str())
}

/// Whether a request has no credential, which any header can be, and no other site has caused it.
fn is_anonymous(admission: &Admission, request: &HeaderMap) -> bool {
    request.iter().all(|(name, value)| match name.as_str() {
        "sec-fetch-site" => value == "none" || value == "same-origin",
        "signature" => false,
        "accept" | "accept-language" | "upgrade-insecure-requests" | idempotency::HEADER => true,
        text => text.starts_with("if-") || is_harmless(text) || !admission.may_pass(name),
    })
}

/// Compresses a file once for all visitors. The service has just sent these very bytes, so no stale
/// or foreign file can come from here.
async fn gzip_file(digest: &[u8], plain: Bytes) -> Option<Bytes> {
    if let Some(compressed) = locked(&FILES).by_digest.get(digest) {
        return Some(compressed.clone());
    }
    let compressed = gzip(plain, Compression::default()).await?;
    locked(&FILES).add(digest, &compressed);
    Some(compressed)
}

struct CompressedFiles {
    by_digest: BTreeMap<Vec<u8>, Bytes>,
    bytes: usize,
}

impl CompressedFiles {
    const EMPTY: Self = Self { by_digest: BTreeMap::new(), bytes: 0 };

    fn add(&mut self, digest: &[u8], compressed: &[u8]) {
        let bytes = digest.len() + compressed.len();
        if self.bytes + bytes > FILES_BYTES_MAX {
            *self = Self::EMPTY;
        }
        self.bytes += bytes;
        self.by_digest.insert(digest.to_vec(), Bytes::copy_from_slice(compressed));
    }
}

/// A page is compressed for each client, who waits meanwhile.
fn level_for_page(bytes: usize) -> Compression {
    if bytes > THOROUGH_BYTES_MAX { Compression::fast() } else { Compression::default() }
}

async fn gzip(plain: Bytes, level: Compression) -> Option<Bytes> {
    let core = timeout(WAIT_MAX, CORES.acquire()).await.ok()?;
    let padding = getrandom::u32().ok()? % (PADDING_BYTES_MAX + 1);
    let work = move || {
        let _core = core;
        let builder = GzBuilder::new().filename(vec![b'a'; padding as usize]);
        let mut encoder = builder.write(Vec::new(), level);
        encoder.write_all(&plain)?;
        io::Result::Ok(encoder.finish()?.into())
    };
    spawn_blocking(work).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_large_page_is_compressed_with_less_effort_and_still_shrinks() {
        let rows = (0..30_000).map(|n| format!("<td>{}</td>", n * 7_919 % 100_003));
        let page = Bytes::from(String::from_iter(rows));
        let quick = gzip(page.clone(), level_for_page(page.len())).await.unwrap();
        let thorough = gzip(page.clone(), level_for_page(THOROUGH_BYTES_MAX)).await.unwrap();
        assert!((thorough.len() + 200..page.len() / 2).contains(&quick.len()));
        assert_eq!(crate::coding::gunzip(&quick, page.len()), Ok(page));
    }

    #[tokio::test]
    async fn a_file_is_compressed_once_and_the_kept_ones_are_bounded() {
        let first = gzip_file(b"one", "tea, ".repeat(1_000).into()).await.unwrap();
        assert_eq!(gzip_file(b"one", Bytes::new()).await.unwrap(), first);
        assert_ne!(gzip_file(b"two", Bytes::new()).await.unwrap(), first);
        let mut files = CompressedFiles::EMPTY;
        (0..3).for_each(|digest| files.add(&[digest], &vec![0; FILES_BYTES_MAX / 3]));
        assert_eq!(files.by_digest.len(), 1);
    }
}
