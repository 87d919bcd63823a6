//! Answers that come compressed though the instance was told that nobody takes them so. Exchanges
//! cover plain contents.

use bytes::Bytes;
use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use http::{HeaderMap, header::CONTENT_ENCODING};
use quorate_gateway::unpack;
use quorate_proof::ChainRules;
use std::io;

/// How a content is packed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Coding {
    Plain,
    Gzip,
    Deflate,
}

impl Coding {
    /// The coding of an answer; `None` for one that is not unpacked here. By the first rules none
    /// is.
    pub(super) fn of(headers: &HeaderMap, chain: ChainRules) -> Option<Self> {
        let mut coding = Self::Plain;
        let values = headers.get_all(CONTENT_ENCODING);
        for value in values.iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b',')) {
            coding = match value.trim_ascii().to_ascii_lowercase().as_slice() {
                b"" | b"identity" => continue,
                _ if coding != Self::Plain || chain < ChainRules::V2 => return None,
                b"gzip" | b"x-gzip" => Self::Gzip,
                b"deflate" => Self::Deflate,
                _ => return None,
            };
        }
        Some(coding)
    }

    /// The plain content; `None` for one of more than `most` bytes.
    pub(super) fn unpack(self, content: Bytes, most: usize) -> io::Result<Option<Bytes>> {
        match self {
            _ if content.is_empty() => Ok(Some(content)),
            Self::Plain => Ok(Some(content)),
            Self::Gzip => unpack(MultiGzDecoder::new(&content[..]), most),
            // Some servers leave out the frame that the name stands for.
            Self::Deflate => unpack(ZlibDecoder::new(&content[..]), most)
                .or_else(|_| unpack(DeflateDecoder::new(&content[..]), most)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{
        Compression,
        write::{DeflateEncoder, GzEncoder, ZlibEncoder},
    };
    use std::io::Write as _;

    fn coding(values: &[&'static str], chain: ChainRules) -> Option<Coding> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(CONTENT_ENCODING, http::HeaderValue::from_static(value));
        }
        Coding::of(&headers, chain)
    }

    #[test]
    fn one_coding_is_known_and_none_by_the_first_rules() {
        let v2 = |values: &[&'static str]| coding(values, ChainRules::V2);
        assert_eq!(v2(&[]), Some(Coding::Plain));
        assert_eq!(v2(&["identity", ""]), Some(Coding::Plain));
        assert_eq!(v2(&["GZip"]), Some(Coding::Gzip));
        assert_eq!(v2(&["identity, deflate"]), Some(Coding::Deflate));
        assert_eq!(
            (v2(&["br"]), v2(&["gzip, gzip"]), v2(&["gzip", "deflate"])),
            (None, None, None)
        );
        assert_eq!(coding(&["gzip"], ChainRules::V1), None);
        assert_eq!(coding(&["identity"], ChainRules::V1), Some(Coding::Plain));
    }

    #[test]
    fn what_was_packed_comes_out_whole_too_long_or_broken() {
        let plain = b"hello, hello, hello".repeat(50);
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        let mut zlib = ZlibEncoder::new(Vec::new(), Compression::default());
        let mut bare = DeflateEncoder::new(Vec::new(), Compression::default());
        gzip.write_all(&plain).unwrap();
        zlib.write_all(&plain).unwrap();
        bare.write_all(&plain).unwrap();
        let packed = [
            (Coding::Gzip, gzip.finish().unwrap()),
            (Coding::Deflate, zlib.finish().unwrap()),
            (Coding::Deflate, bare.finish().unwrap()),
        ];
        for (coding, packed) in packed {
            let unpack = |length: usize, most| {
                coding.unpack(Bytes::copy_from_slice(&packed[..length]), most)
            };
            let whole = packed.len();
            assert_eq!(unpack(whole, plain.len()).unwrap().unwrap(), plain);
            assert_eq!(unpack(whole, plain.len() - 1).unwrap(), None);
            assert!(unpack(whole / 2, plain.len()).is_err());
            assert_eq!(unpack(0, 0).unwrap().unwrap(), "");
        }
    }
}
