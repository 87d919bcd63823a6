//! Undoes a gateway's compression, because a proof covers the plain response.

use bytes::{Buf as _, Bytes};
use flate2::write::GzDecoder;
use http::{
    HeaderMap, HeaderValue,
    header::{CONTENT_ENCODING, CONTENT_LENGTH, VARY},
};
use quorate_proof::delivery::{ACCEPT_GZIP, COMPRESSED_BYTES_MAX};
use std::{
    io::{self, Write as _},
    mem::take,
};

/// Turns the received parts of a body into plain ones.
pub(crate) struct Decoder {
    gzip: Option<GzDecoder<Vec<u8>>>,
    pub(crate) received: Bytes,
    /// The compressed bytes so far. Empty blocks could go on forever.
    used: usize,
}

impl Decoder {
    pub(crate) fn plain() -> Self {
        Self { gzip: None, received: Bytes::new(), used: 0 }
    }

    /// Removes what the compression has added to these headers.
    pub(crate) fn of_gateway(headers: &mut HeaderMap) -> Self {
        let lines = Vec::from_iter(headers.get_all(VARY).iter().cloned());
        let names_it = |line: &HeaderValue| line.to_str().is_ok_and(|it| it.contains(ACCEPT_GZIP));
        if !lines.iter().any(names_it) {
            return Self::plain();
        }
        headers.remove(VARY);
        for line in lines {
            // A front end may have joined the lines.
            let names = line.as_bytes().split(|byte| *byte == b',');
            let rest = Vec::from_iter(names.filter(|it| it.trim_ascii() != ACCEPT_GZIP.as_bytes()));
            if let Ok(line) = HeaderValue::from_bytes(rest.join(&b',').trim_ascii())
                && !rest.is_empty()
            {
                headers.append(VARY, line);
            }
        }
        let gzip = headers.remove(CONTENT_ENCODING).map(|_coding| GzDecoder::new(Vec::new()));
        Self { gzip, ..Self::plain() }
    }

    pub(crate) fn is_plain(&self) -> bool {
        self.gzip.is_none()
    }

    /// Uses some of `received`. A step yields some ten kilobytes at most, however far they expand.
    pub(crate) fn step(&mut self) -> io::Result<Bytes> {
        let Some(gzip) = self.gzip.as_mut().filter(|_gzip| !self.received.is_empty()) else {
            return Ok(take(&mut self.received));
        };
        let used = gzip.write(&self.received)?;
        self.received.advance(used);
        self.used += used;
        if used == 0 || self.used > COMPRESSED_BYTES_MAX {
            return Err(io::Error::other("the compressed body is too long, or data follows it"));
        }
        gzip.flush()?;
        Ok(take(gzip.get_mut()).into())
    }

    /// Checks that the body is complete, and corrects its length.
    pub(crate) fn finish(self, headers: &mut HeaderMap, length: usize) -> io::Result<()> {
        let Some(gzip) = self.gzip else { return Ok(()) };
        if headers.contains_key(CONTENT_LENGTH) {
            headers.insert(CONTENT_LENGTH, length.into());
        }
        gzip.finish().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, write::GzEncoder};

    fn decode(vary: &[&str], body: &[u8], part: usize) -> io::Result<(HeaderMap, Vec<u8>)> {
        let mut headers = HeaderMap::new();
        vary.iter().for_each(|line| _ = headers.append(VARY, line.parse().unwrap()));
        headers.insert(CONTENT_ENCODING, "gzip".parse().unwrap());
        let (mut decoder, mut plain) = (Decoder::of_gateway(&mut headers), Vec::new());
        for part in body.chunks(part) {
            decoder.received = part.to_vec().into();
            while !decoder.received.is_empty() {
                let step = decoder.step()?;
                assert!(step.len() <= 128 << 10);
                plain.extend(step);
            }
        }
        decoder.finish(&mut headers, plain.len()).map(|()| (headers, plain))
    }

    #[test]
    fn a_body_is_restored_in_small_steps_with_the_services_own_headers() {
        let plain = b"tea, ".repeat(400_000);
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&plain).unwrap();
        let body = encoder.finish().unwrap();
        for (vary, own, part) in [
            (&[ACCEPT_GZIP][..], None, 1),
            (&[ACCEPT_GZIP, "Cookie"], Some("Cookie"), 100),
            (&["Cookie, quorate-accept-encoding"], Some("Cookie"), usize::MAX),
        ] {
            let (headers, decoded) = decode(vary, &body, part).unwrap();
            assert!(decoded == plain && headers.len() == usize::from(own.is_some()));
            assert_eq!(headers.get(VARY).map(|it| it.to_str().unwrap()), own);
        }
        for broken in [&body[..body.len() - 1], &body[1..], &[&body[..], b"x"].concat()] {
            assert!(decode(&[ACCEPT_GZIP], broken, 100).is_err());
        }
    }

    #[test]
    fn a_body_is_refused_once_its_compressed_bytes_exceed_the_limit() {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
        encoder.write_all(&vec![0; COMPRESSED_BYTES_MAX]).unwrap();
        assert!(decode(&[ACCEPT_GZIP], &encoder.finish().unwrap(), 1 << 16).is_err());
    }
}
