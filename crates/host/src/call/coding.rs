//! Decompresses responses that the instance compressed despite `Accept-Encoding: identity`. Proofs
//! cover uncompressed bodies.

use bytes::Bytes;
use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use http::{HeaderMap, StatusCode, header::CONTENT_ENCODING, response::Parts};
use quorate_gateway::decompress;
use quorate_proof::ChainRules;
use std::io;

/// The codings in IANA's registry besides `identity`, and the former name of `br`.
const REGISTERED: &str = "aes128gcm br bro compress dcb dcz deflate exi gzip pack200-gzip \
                          x-compress x-gzip zstd";

/// What decides which codings a response may have.
#[derive(Clone, Copy)]
pub(crate) struct CodingRules {
    pub(crate) chain: ChainRules,
    /// Browsers ignore a name that they do not know, so programs send some by mistake.
    pub(crate) ignores_unknown: bool,
}

/// The `Content-Encoding` of a response.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ContentCoding {
    Identity,
    Gzip,
    Deflate,
}

impl ContentCoding {
    /// Returns the coding of a response, or `None` if no proof can cover its body.
    pub(crate) fn of_response(head: &Parts, rules: CodingRules) -> Option<Self> {
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            return None;
        }
        Self::of(&head.headers, rules)
    }

    /// Says why a response has none.
    pub(crate) fn explain_refusal(head: &Parts) -> String {
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            return "it switches protocols".to_owned();
        }
        let values = Vec::from_iter(head.headers.get_all(CONTENT_ENCODING));
        format!("its Content-Encoding is {:.80}; let it send plain bodies", format!("{values:?}"))
    }

    /// Returns the coding that headers name, or `None` if it is not supported. Under rules V1, only
    /// `identity` is supported.
    fn of(headers: &HeaderMap, rules: CodingRules) -> Option<Self> {
        let mut coding = Self::Identity;
        let values = headers.get_all(CONTENT_ENCODING);
        for value in values.iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b',')) {
            coding = match value.trim_ascii().to_ascii_lowercase().as_slice() {
                b"" | b"identity" => continue,
                name if rules.ignores_unknown && !is_registered(name) => continue,
                _ if coding != Self::Identity || rules.chain < ChainRules::V2 => return None,
                b"gzip" | b"x-gzip" => Self::Gzip,
                b"deflate" => Self::Deflate,
                _ => return None,
            };
        }
        Some(coding)
    }

    /// Returns the decoded body, or `None` if decompressing it exceeds `bytes_max`.
    pub(crate) fn decode(self, body: Bytes, bytes_max: usize) -> io::Result<Option<Bytes>> {
        match self {
            _ if body.is_empty() => Ok(Some(body)),
            Self::Identity => Ok(Some(body)),
            Self::Gzip => decompress(MultiGzDecoder::new(&body[..]), bytes_max),
            // Some servers omit the zlib wrapper that `deflate` requires.
            Self::Deflate => decompress(ZlibDecoder::new(&body[..]), bytes_max)
                .or_else(|_| decompress(DeflateDecoder::new(&body[..]), bytes_max)),
        }
    }
}

fn is_registered(name: &[u8]) -> bool {
    REGISTERED.split(' ').any(|registered| registered.as_bytes() == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{
        Compression,
        write::{DeflateEncoder, GzEncoder, ZlibEncoder},
    };
    use std::io::Write as _;

    fn coding(values: &[&'static str], chain: ChainRules) -> Option<ContentCoding> {
        coding_under(values, CodingRules { chain, ignores_unknown: false })
    }

    fn coding_under(values: &[&'static str], rules: CodingRules) -> Option<ContentCoding> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(CONTENT_ENCODING, http::HeaderValue::from_static(value));
        }
        ContentCoding::of(&headers, rules)
    }

    #[test]
    fn a_name_that_nobody_has_registered_counts_as_none_only_if_the_version_says_so() {
        let rules = CodingRules { chain: ChainRules::V2, ignores_unknown: true };
        assert_eq!(coding_under(&["None"], rules), Some(ContentCoding::Identity));
        assert_eq!(coding_under(&["UTF-8, gzip"], rules), Some(ContentCoding::Gzip));
        assert_eq!([["BR"], ["zstd"]].map(|values| coding_under(&values, rules)), [None; 2]);
        assert_eq!(coding(&["None"], ChainRules::V2), None);
    }

    #[test]
    fn a_single_coding_is_supported_but_none_under_rules_v1() {
        let v2 = |values: &[&'static str]| coding(values, ChainRules::V2);
        assert_eq!(v2(&[]), Some(ContentCoding::Identity));
        assert_eq!(v2(&["identity", ""]), Some(ContentCoding::Identity));
        assert_eq!(v2(&["GZip"]), Some(ContentCoding::Gzip));
        assert_eq!(v2(&["identity, deflate"]), Some(ContentCoding::Deflate));
        assert_eq!(
            (v2(&["br"]), v2(&["gzip, gzip"]), v2(&["gzip", "deflate"])),
            (None, None, None)
        );
        assert_eq!(coding(&["gzip"], ChainRules::V1), None);
        assert_eq!(coding(&["identity"], ChainRules::V1), Some(ContentCoding::Identity));
    }

    #[test]
    fn decoding_returns_the_body_or_detects_that_it_is_too_long_or_truncated() {
        let plain = b"hello, hello, hello".repeat(50);
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        let mut zlib = ZlibEncoder::new(Vec::new(), Compression::default());
        let mut raw = DeflateEncoder::new(Vec::new(), Compression::default());
        gzip.write_all(&plain).unwrap();
        zlib.write_all(&plain).unwrap();
        raw.write_all(&plain).unwrap();
        let compressed = [
            (ContentCoding::Gzip, gzip.finish().unwrap()),
            (ContentCoding::Deflate, zlib.finish().unwrap()),
            (ContentCoding::Deflate, raw.finish().unwrap()),
        ];
        for (coding, compressed) in compressed {
            let decode = |length: usize, bytes_max| {
                coding.decode(Bytes::copy_from_slice(&compressed[..length]), bytes_max)
            };
            let whole = compressed.len();
            assert_eq!(decode(whole, plain.len()).unwrap().unwrap(), plain);
            assert_eq!(decode(whole, plain.len() - 1).unwrap(), None);
            assert!(decode(whole / 2, plain.len()).is_err());
            assert_eq!(decode(0, 0).unwrap().unwrap(), "");
        }
    }
}
