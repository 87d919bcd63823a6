//! Determines strictly where an HTTP/1.1 request ends.
//!
//! hyper is lenient: it ignores `Content-Length` on a chunked body, merges two equal lengths,
//! strips a fragment from the target, and accepts a bare line feed. In each case, another server on
//! the path could parse a different request. So this module checks each head first, and refuses
//! anything ambiguous with a code.

use crate::{
    codes,
    limits::{HEADER_LINES_MAX, HOPS, Limits, ROUTER_BYTES, ROUTER_LINES},
};
use httparse::{Error as ParseError, Status};
use quorate_types::Refusal;
use std::mem::MaybeUninit;

/// How the end of a request's body is determined.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum BodyFraming {
    /// The body has this many bytes.
    Bytes(u64),
    /// The body is chunked, and ends after the last chunk and the trailers.
    Chunks,
}

/// Finds the end of a head incrementally.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HeadScanner {
    scanned: usize,
    line_start: usize,
    /// The offset of the end of the request line, once it is found.
    start_line_end: Option<usize>,
    is_forwarded: bool,
}

impl HeadScanner {
    /// Returns the head's length once it is complete. `bytes` must start with the bytes of earlier
    /// calls. Refuses a bare line feed, and a head above the size limit.
    pub(crate) fn advance(
        &mut self,
        bytes: &[u8],
        limits: &Limits,
    ) -> Result<Option<usize>, Refusal> {
        while let Some(offset) = bytes[self.scanned..].iter().position(|&byte| byte == b'\n') {
            let line_feed = self.scanned + offset;
            self.scanned = line_feed + 1;
            let Some(line) = bytes[self.line_start..line_feed].strip_suffix(b"\r") else {
                return Err(codes::HEAD_MALFORMED.refusal("a line ends with a bare line feed"));
            };
            if line.is_empty() && self.start_line_end.is_some() {
                return self.check_length(self.scanned, limits).map(|()| Some(self.scanned));
            }
            // A server skips empty lines before the request line (RFC 9112, section 2.2).
            if !line.is_empty() {
                self.start_line_end.get_or_insert(self.scanned);
            }
            let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
            self.is_forwarded |= name.eq_ignore_ascii_case(HOPS.as_bytes());
            self.line_start = self.scanned;
        }
        self.scanned = bytes.len();
        self.check_length(self.scanned, limits).map(|()| None)
    }

    fn check_length(&self, length: usize, limits: &Limits) -> Result<(), Refusal> {
        let start_line = self.start_line_end.unwrap_or(length);
        let room = if self.is_forwarded { ROUTER_BYTES } else { 0 };
        check_head_length(start_line, length, limits.head_bytes_max + room)
    }
}

/// Refuses a head above the limit. Blames the target if it uses more than half of the limit.
pub(crate) fn check_head_length(
    target_bytes: usize,
    head_bytes: usize,
    bytes_max: usize,
) -> Result<(), Refusal> {
    if head_bytes <= bytes_max {
        return Ok(());
    }
    let code =
        if target_bytes > bytes_max / 2 { codes::TARGET_TOO_LONG } else { codes::HEAD_TOO_LARGE };
    Err(code.refusal(format!("the request head exceeds {bytes_max} bytes")))
}

pub(crate) fn too_many_headers(lines_max: usize) -> Refusal {
    codes::TOO_MANY_HEADERS.refusal(format!("the request has more than {lines_max} header lines"))
}

/// Validates a complete head, including its empty line, and returns the body's framing.
pub(crate) fn check_head(head: &[u8], limits: &Limits) -> Result<BodyFraming, Refusal> {
    let mut lines = [const { MaybeUninit::uninit() }; HEADER_LINES_MAX + ROUTER_LINES];
    let mut request = httparse::Request::new(&mut []);
    match request.parse_with_uninit_headers(head, &mut lines) {
        Ok(Status::Complete(_)) => {}
        Ok(Status::Partial) => return Err(codes::HEAD_MALFORMED.refusal("the head is incomplete")),
        Err(error) => return Err(parse_refusal(head, error, limits)),
    }
    let is_forwarded = request.headers.iter().any(|it| it.name.eq_ignore_ascii_case(HOPS));
    let room = if is_forwarded { ROUTER_LINES } else { 0 };
    if request.headers.len() > limits.header_lines_max + room {
        return Err(too_many_headers(limits.header_lines_max));
    }
    check_target(request.method.unwrap_or_default(), request.path.unwrap_or_default())?;
    body_framing(request.headers, request.version == Some(1))
}

fn parse_refusal(head: &[u8], error: ParseError, limits: &Limits) -> Refusal {
    let folded = |pair: &[u8]| pair[0] == b'\n' && matches!(pair[1], b' ' | b'\t');
    codes::HEAD_MALFORMED.refusal(match error {
        ParseError::TooManyHeaders => return too_many_headers(limits.header_lines_max),
        ParseError::HeaderName if head.windows(2).any(folded) => {
            return codes::HEADER_FOLDED.refusal("a header line is continued on the next line");
        }
        ParseError::Version => "the HTTP version is not 1.0 or 1.1",
        ParseError::HeaderName => "a header name is not a token",
        ParseError::HeaderValue => "a header value contains a control character",
        ParseError::Token => "the request line does not parse",
        _ => "the request head does not parse",
    })
}

/// Checks that a target has a path, and contains only allowed bytes.
pub(crate) fn check_target(method: &str, target: &str) -> Result<(), Refusal> {
    if method == "CONNECT" {
        return Err(codes::METHOD_UNSUPPORTED.refusal("CONNECT cannot be ordered"));
    }
    let target = origin_form(target).ok_or_else(|| {
        codes::TARGET_FORM.refusal("the target is neither a path nor a URL with a path")
    })?;
    if !target.is_ascii() {
        return Err(codes::TARGET_MALFORMED.refusal("the target contains a byte outside ASCII"));
    }
    let mut in_query = false;
    for byte in target.bytes() {
        let is_allowed = match byte {
            b'?' => true,
            b'#' => return Err(codes::TARGET_MALFORMED.refusal("the target contains a fragment")),
            b'<' | b'>' => false,
            // The `http` crate allows one of these only in a query, and the other only in a path.
            b'`' => in_query,
            b'"' => !in_query,
            _ => byte.is_ascii_graphic(),
        };
        if !is_allowed {
            let detail =
                format!("the target contains the byte 0x{byte:02x}, which must be encoded");
            return Err(codes::TARGET_MALFORMED.refusal(detail));
        }
        in_query |= byte == b'?';
    }
    Ok(())
}

/// Returns the path and query of a target, which may be an absolute URL (RFC 9112, section 3.2.2).
fn origin_form(target: &str) -> Option<&str> {
    if target.starts_with('/') {
        return Some(target);
    }
    let rest = target.strip_prefix("http://").or_else(|| target.strip_prefix("https://"))?;
    match rest.find(['/', '?', '#']) {
        // An empty path is `/`.
        None => Some("/"),
        Some(at) => rest.get(at..).filter(|rest| at > 0 && rest.starts_with('/')),
    }
}

fn body_framing(headers: &[httparse::Header<'_>], http_11: bool) -> Result<BodyFraming, Refusal> {
    let mut length = None;
    let mut chunks = false;
    for header in headers {
        match header.name.len() {
            14 if header.name.eq_ignore_ascii_case("content-length") => {
                if length.is_some() {
                    return Err(codes::FRAMING_AMBIGUOUS.refusal("Content-Length is repeated"));
                }
                length = Some(parse_length(header.value)?);
            }
            17 if header.name.eq_ignore_ascii_case("transfer-encoding") => {
                if chunks {
                    return Err(codes::FRAMING_AMBIGUOUS.refusal("Transfer-Encoding is repeated"));
                }
                if !http_11 || !header.value.eq_ignore_ascii_case(b"chunked") {
                    let detail = "Transfer-Encoding must be chunked, and requires HTTP/1.1";
                    return Err(codes::FRAMING_MALFORMED.refusal(detail));
                }
                chunks = true;
            }
            _ => {}
        }
    }
    match (length, chunks) {
        (Some(_), true) => {
            let detail = "the request has both Content-Length and Transfer-Encoding";
            Err(codes::FRAMING_AMBIGUOUS.refusal(detail))
        }
        (_, true) => Ok(BodyFraming::Chunks),
        (length, false) => Ok(BodyFraming::Bytes(length.unwrap_or(0))),
    }
}

fn parse_length(value: &[u8]) -> Result<u64, Refusal> {
    let digits = !value.is_empty() && value.len() <= 18 && value.iter().all(u8::is_ascii_digit);
    let number = std::str::from_utf8(value).ok().filter(|_| digits);
    number.and_then(|text| text.parse().ok()).ok_or_else(|| {
        codes::FRAMING_MALFORMED.refusal("the Content-Length is not a plain decimal number")
    })
}

/// Finds the end of a chunked body (RFC 9112, section 7.1), without storing it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkScanner {
    state: ChunkState,
    /// The bytes of chunk extensions and trailers so far, which no other limit bounds.
    overhead: usize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ChunkState {
    /// In the chunk size. `value` is the value of the digits so far.
    Size { digits: u8, value: u64 },
    /// In an extension of a chunk whose size is `value`.
    Extension { value: u64 },
    /// Before the line feed that ends a size line.
    SizeEnd { value: u64 },
    /// In the chunk's data.
    Data { remaining: u64 },
    /// Before the CR that follows the data.
    DataCr,
    /// Before the line feed that follows the data.
    DataLf,
    /// In the trailers. `in_line` is false at the start of a line.
    Trailer { in_line: bool },
    /// Before the line feed that ends a line of the trailers.
    TrailerEnd { in_line: bool },
    /// After the last byte of the body.
    Done,
}

/// The error for a malformed chunk.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct BadChunk;

impl ChunkScanner {
    /// The maximum size of the extensions and trailers of one request.
    const OVERHEAD_BYTES_MAX: usize = 16 << 10;

    pub(crate) fn new() -> Self {
        Self { state: ChunkState::Size { digits: 0, value: 0 }, overhead: 0 }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.state == ChunkState::Done
    }

    /// Returns how many of `bytes` belong to this body. After an error, its end cannot be found.
    pub(crate) fn advance(&mut self, bytes: &[u8]) -> Result<usize, BadChunk> {
        let mut used = 0;
        while let Some(&byte) = bytes.get(used).filter(|_| !self.is_done()) {
            if let ChunkState::Data { remaining } = self.state {
                let count =
                    usize::try_from(remaining).unwrap_or(usize::MAX).min(bytes.len() - used);
                used += count;
                let remaining = remaining - count as u64;
                self.state = match remaining {
                    0 => ChunkState::DataCr,
                    _ => ChunkState::Data { remaining },
                };
                continue;
            }
            self.state = self.step(byte)?;
            used += 1;
        }
        Ok(used)
    }

    fn step(&mut self, byte: u8) -> Result<ChunkState, BadChunk> {
        Ok(match (self.state, byte) {
            (ChunkState::Size { digits, value }, _) if byte.is_ascii_hexdigit() && digits < 15 => {
                let digit = char::from(byte).to_digit(16).ok_or(BadChunk)?;
                ChunkState::Size { digits: digits + 1, value: value << 4 | u64::from(digit) }
            }
            (ChunkState::Size { digits: 1.., value }, b'\r') => ChunkState::SizeEnd { value },
            (ChunkState::Size { digits: 1.., value }, b';') => ChunkState::Extension { value },
            (ChunkState::Extension { value }, b'\r') => ChunkState::SizeEnd { value },
            (ChunkState::Extension { .. }, b' '..=b'~' | b'\t') => self.count_overhead()?,
            (ChunkState::SizeEnd { value: 0 }, b'\n') => ChunkState::Trailer { in_line: false },
            (ChunkState::SizeEnd { value }, b'\n') => ChunkState::Data { remaining: value },
            (ChunkState::DataCr, b'\r') => ChunkState::DataLf,
            (ChunkState::DataLf, b'\n') => ChunkState::Size { digits: 0, value: 0 },
            (ChunkState::Trailer { in_line }, b'\r') => ChunkState::TrailerEnd { in_line },
            (ChunkState::Trailer { .. }, b' '..=b'~' | b'\t' | 0x80..) => {
                self.count_overhead()?;
                ChunkState::Trailer { in_line: true }
            }
            (ChunkState::TrailerEnd { in_line: true }, b'\n') => {
                ChunkState::Trailer { in_line: false }
            }
            (ChunkState::TrailerEnd { in_line: false }, b'\n') => ChunkState::Done,
            _ => return Err(BadChunk),
        })
    }

    /// Counts a byte of an extension or trailer, and returns the unchanged state.
    fn count_overhead(&mut self) -> Result<ChunkState, BadChunk> {
        self.overhead += 1;
        if self.overhead > Self::OVERHEAD_BYTES_MAX { Err(BadChunk) } else { Ok(self.state) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(head: &str) -> Result<BodyFraming, &'static str> {
        let limits = Limits::default();
        let mut scanner = HeadScanner::default();
        match scanner.advance(head.as_bytes(), &limits) {
            Ok(Some(length)) => {
                assert_eq!(length, head.len(), "{head:?}");
                check_head(head.as_bytes(), &limits).map_err(|refusal| refusal.code)
            }
            Ok(None) => Err("unfinished"),
            Err(refusal) => Err(refusal.code),
        }
    }

    #[test]
    fn a_valid_head_determines_the_body_framing() {
        assert_eq!(checked("GET / HTTP/1.1\r\nHost: a\r\n\r\n"), Ok(BodyFraming::Bytes(0)));
        assert_eq!(checked("\r\n\r\nGET / HTTP/1.0\r\n\r\n"), Ok(BodyFraming::Bytes(0)));
        assert_eq!(
            checked("PUT /a HTTP/1.1\r\nhost: a\r\ncontent-LENGTH:  17 \r\n\r\n"),
            Ok(BodyFraming::Bytes(17))
        );
        assert_eq!(
            checked("PUT /a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: Chunked\r\n\r\n"),
            Ok(BodyFraming::Chunks)
        );
    }

    #[test]
    fn a_head_that_two_parsers_could_read_differently_is_refused() {
        for (lines, code) in [
            ("Content-Length: 5\r\nTransfer-Encoding: chunked\r\n", "framing-ambiguous"),
            ("Transfer-Encoding: chunked\r\nContent-Length: 5\r\n", "framing-ambiguous"),
            ("Content-Length: 5\r\nContent-Length: 5\r\n", "framing-ambiguous"),
            ("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n", "framing-ambiguous"),
            ("Content-Length: 5, 5\r\n", "framing-malformed"),
            ("Content-Length: +5\r\n", "framing-malformed"),
            ("Content-Length: 0x5\r\n", "framing-malformed"),
            ("Content-Length: \r\n", "framing-malformed"),
            ("Content-Length: 99999999999999999999\r\n", "framing-malformed"),
            ("Transfer-Encoding: gzip, chunked\r\n", "framing-malformed"),
            ("Transfer-Encoding: identity\r\n", "framing-malformed"),
            ("Transfer-Encoding:\x0bchunked\r\n", "head-malformed"),
            ("Content-Length : 5\r\n", "head-malformed"),
            (" Content-Length: 5\r\n", "header-folded"),
            ("A: b\r\n c\r\n", "header-folded"),
            ("A: b\r\n\tc\r\n", "header-folded"),
            ("A: b\n", "head-malformed"),
            ("A: b\rc\r\n", "head-malformed"),
            ("A: b\0c\r\n", "head-malformed"),
            ("A b\r\n", "head-malformed"),
        ] {
            let head = format!("PUT / HTTP/1.1\r\nHost: a\r\n{lines}\r\n");
            assert_eq!(checked(&head), Err(code), "{lines:?}");
        }
        let old = "PUT / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(checked(old), Err("framing-malformed"));
    }

    #[test]
    fn a_target_is_in_origin_form_or_refused() {
        for (line, code) in [
            ("GET http:///a HTTP/1.1", "target-form"),
            ("GET http://a?b HTTP/1.1", "target-form"),
            ("GET ftp://a/ HTTP/1.1", "target-form"),
            ("GET http://a/#b HTTP/1.1", "target-malformed"),
            ("OPTIONS * HTTP/1.1", "target-form"),
            ("GET a HTTP/1.1", "target-form"),
            ("GET ?a HTTP/1.1", "target-form"),
            ("CONNECT a:80 HTTP/1.1", "method-unsupported"),
            ("GET /a#b HTTP/1.1", "target-malformed"),
            ("GET /a?#b HTTP/1.1", "target-malformed"),
            ("GET /\u{e9} HTTP/1.1", "target-malformed"),
            ("GET /<a> HTTP/1.1", "target-malformed"),
            ("GET  / HTTP/1.1", "head-malformed"),
            ("GET /a b HTTP/1.1", "head-malformed"),
            ("GET / HTTP/2.0", "head-malformed"),
            ("GET / HTTP/1.2", "head-malformed"),
            ("GET /", "head-malformed"),
            ("G@T / HTTP/1.1", "head-malformed"),
        ] {
            assert_eq!(checked(&format!("{line}\r\nHost: a\r\n\r\n")), Err(code), "{line:?}");
        }
    }

    #[test]
    fn a_target_is_accepted_exactly_when_the_http_crate_leaves_it_unchanged() {
        for byte in 0x21..=0x7e_u8 {
            for target in [format!("/a{}b", char::from(byte)), format!("/a?{}b", char::from(byte))]
            {
                let kept = http::uri::PathAndQuery::try_from(target.as_str())
                    .is_ok_and(|parsed| parsed.as_str() == target);
                let passes = check_target("GET", &target).is_ok();
                assert!(!passes || kept, "{target}: {passes} {kept}");
                assert!(!kept || passes || byte == b'#', "{target}: {passes} {kept}");
            }
        }
    }

    #[test]
    fn a_head_above_the_limit_is_refused_before_it_ends() {
        let limits = Limits { head_bytes_max: 64, ..Limits::default() };
        let mut scanner = HeadScanner::default();
        let long = format!("GET /{}", "a".repeat(64));
        assert_eq!(scanner.advance(long.as_bytes(), &limits).unwrap_err().status, 414);
        let mut scanner = HeadScanner::default();
        let long = format!("GET / HTTP/1.1\r\nA: {}", "a".repeat(64));
        assert_eq!(scanner.advance(long.as_bytes(), &limits).unwrap_err().status, 431);
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(101));
        assert_eq!(checked(&many), Err("too-many-headers"));
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(300));
        assert_eq!(checked(&many), Err("too-many-headers"));
    }

    #[test]
    fn the_end_of_a_head_is_found_however_the_bytes_are_split() {
        let head = b"GET / HTTP/1.1\r\nHost: a\r\n\r\nrest";
        let mut scanner = HeadScanner::default();
        for end in 0..head.len() - 4 {
            assert_eq!(scanner.advance(&head[..end], &Limits::default()), Ok(None), "{end}");
        }
        let found = scanner.advance(head, &Limits::default());
        assert_eq!(found, Ok(Some(head.len() - 4)));
    }

    #[test]
    fn the_chunk_scanner_stops_at_the_end_of_the_body() {
        let text = b"5\r\nhello\r\n00A;x=\"y\"\r\n0123456789\r\n0\r\nT: 1\r\nU: 2\r\n\r\nGET /";
        for piece in 1..text.len() {
            let (mut scanner, mut used) = (ChunkScanner::new(), 0);
            for part in text.chunks(piece) {
                used += scanner.advance(part).unwrap();
            }
            assert!(scanner.is_done());
            assert_eq!(used, text.len() - 5, "pieces of {piece}");
        }
    }

    #[test]
    fn malformed_chunks_are_refused() {
        for text in [
            "\r\n",
            ";\r\n",
            "g\r\n",
            "5 \r\n",
            "5\n",
            "0x5\r\n",
            "-1\r\n",
            "5\r\nhello0\r\n",
            "5\r\nhello\n",
            "1000000000000000\r\n",
            "0\r\nA: b\n",
            "0\r\n\rx",
            "5;a\0\r\n",
        ] {
            assert_eq!(ChunkScanner::new().advance(text.as_bytes()), Err(BadChunk), "{text:?}");
        }
        let flood = format!("5;{}", "a".repeat(20_000));
        assert_eq!(ChunkScanner::new().advance(flood.as_bytes()), Err(BadChunk));
        let flood = format!("0\r\n{}", "a: b\r\n".repeat(20_000));
        assert_eq!(ChunkScanner::new().advance(flood.as_bytes()), Err(BadChunk));
    }
}
