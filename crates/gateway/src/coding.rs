//! Decompresses request bodies. An exchange covers the uncompressed body.

use crate::codes;
use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use http::{HeaderMap, header::CONTENT_ENCODING};
use quorate_types::Refusal;
use std::io::{self, Read};

/// Returns whether the body is compressed with gzip. Refuses any other encoding.
pub(crate) fn is_gzip(headers: &HeaderMap) -> Result<bool, Refusal> {
    let mut gzip = false;
    for value in headers.get_all(CONTENT_ENCODING) {
        match value.as_bytes().trim_ascii().to_ascii_lowercase().as_slice() {
            b"gzip" | b"x-gzip" if !gzip => gzip = true,
            b"" | b"identity" => {}
            _ => {
                let detail = "the only supported Content-Encoding is gzip, applied once";
                return Err(codes::CONTENT_ENCODING.refusal(detail));
            }
        }
    }
    Ok(gzip)
}

/// Reads a decoder's output. Stops and returns `None` after more than `bytes_max` bytes, because a
/// small input can expand to any size.
///
/// # Errors
/// The decoder's error, if the data is corrupt.
pub fn decompress(decoder: impl Read, bytes_max: usize) -> io::Result<Option<Bytes>> {
    let mut plain = Vec::new();
    let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX).saturating_add(1);
    let length = decoder.take(limit).read_to_end(&mut plain)?;
    Ok((length <= bytes_max).then(|| plain.into()))
}

/// Decompresses a request body. Refuses corrupt data, and output above `bytes_max`.
pub(crate) fn gunzip(body: &[u8], bytes_max: usize) -> Result<Bytes, Refusal> {
    if body.is_empty() {
        return Ok(Bytes::new());
    }
    let plain = decompress(MultiGzDecoder::new(body), bytes_max)
        .map_err(|_| codes::BODY_MALFORMED.refusal("the body is not valid gzip data"))?;
    plain.ok_or_else(|| {
        let detail = format!("the decompressed body exceeds {bytes_max} bytes");
        codes::BODY_TOO_LARGE.refusal(detail)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, write::GzEncoder};
    use std::io::Write as _;

    fn gzip(plain: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn a_compressed_body_is_restored_completely_or_refused() {
        let plain = b"hello, hello, hello".repeat(50);
        let compressed = gzip(&plain);
        assert_eq!(gunzip(&compressed, plain.len()).unwrap(), plain);
        assert_eq!(gunzip(&compressed, plain.len() - 1).unwrap_err().code, "body-too-large");
        assert_eq!(gunzip(&[&compressed[..], &compressed].concat(), 4_000).unwrap().len(), 1_900);
        for broken in [&compressed[..compressed.len() - 1], &compressed[1..], b"plain"] {
            assert_eq!(gunzip(broken, 4_000).unwrap_err().code, "body-malformed");
        }
        assert_eq!(gunzip(b"", 1).unwrap(), "");
    }

    #[test]
    fn a_gzip_bomb_is_refused_at_the_limit() {
        let bomb = gzip(&vec![0; 64 << 20]);
        assert!(bomb.len() < 100_000);
        assert_eq!(gunzip(&bomb, 1 << 20).unwrap_err().code, "body-too-large");
    }
}
