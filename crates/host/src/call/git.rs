//! Normalizes the responses of Git servers.
//!
//! A server sends packs and messages in packets whose size depends on what a pipe held at that
//! moment, and it reports progress by the clock. So instances with the same repository answer
//! differently. This module fills the packets and drops the progress lines. See
//! `gitprotocol-common`, and "side-band" in `gitprotocol-pack`.

use bytes::Bytes;
use quorate_types::Request;

/// The maximum size of a packet, including its four digits of length.
const PACKET_MAX: usize = 65_520;

/// The side-band channels. The first byte of a packet's payload names one.
const DATA: u8 = 1;
const MESSAGES: u8 = 2;

/// Returns whether the response to this request may use packets of the maximum size.
pub(crate) fn can_repack(request: &Request, content_type: &str) -> bool {
    let is_git = content_type.starts_with("application/x-git-");
    let contains = |word: &[u8]| request.body.windows(word.len()).take(4096).any(|it| it == word);
    is_git
        && content_type.ends_with("-result")
        && (contains(b"side-band-64k") || contains(b"command="))
}

/// Returns the normalized body, or `None` if it does not consist of packets.
pub(crate) fn repack(body: &[u8]) -> Option<Bytes> {
    let mut out = Vec::with_capacity(body.len());
    let mut data = Vec::new();
    let mut messages = Vec::new();
    let mut rest = body;
    while !rest.is_empty() {
        let (digits, _) = rest.split_first_chunk::<4>()?;
        let length = usize::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()?;
        // Lengths below four denote special packets without a payload.
        let (packet, after) = rest.split_at_checked(length.max(4))?;
        rest = after;
        match packet.get(4) {
            Some(&DATA) => data.extend_from_slice(&packet[5..]),
            Some(&MESSAGES) => messages.extend_from_slice(&packet[5..]),
            _ => {
                flush(&mut out, &mut messages, &mut data);
                out.extend_from_slice(packet);
            }
        }
    }
    flush(&mut out, &mut messages, &mut data);
    Some(out.into())
}

fn flush(out: &mut Vec<u8>, messages: &mut Vec<u8>, data: &mut Vec<u8>) {
    let lines = messages.split_inclusive(|byte| matches!(byte, b'\r' | b'\n'));
    let kept: Vec<u8> = lines.filter(|line| !is_progress(line)).flatten().copied().collect();
    for (band, body) in [(MESSAGES, &kept), (DATA, &*data)] {
        for part in body.chunks(PACKET_MAX - 5) {
            out.extend_from_slice(format!("{:04x}", part.len() + 5).as_bytes());
            out.push(band);
            out.extend_from_slice(part);
        }
    }
    messages.clear();
    data.clear();
}

/// Matches lines such as `Counting objects: 50% (1/2)`, and the final line of such a series.
fn is_progress(line: &[u8]) -> bool {
    let text = String::from_utf8_lossy(line);
    let text = text.trim_end();
    text.contains("% (") || text.ends_with(", done.") || line.ends_with(b"\r")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Salt;

    fn packet(body: &[u8]) -> Vec<u8> {
        [format!("{:04x}", body.len() + 4).as_bytes(), body].concat()
    }

    #[test]
    fn packets_are_filled_and_progress_is_dropped() {
        let slow = [
            packet(b"NAK\n"),
            packet(b"\x02Counting objects:  50% (1/2)\r"),
            packet(b"\x01PA"),
            packet(b"\x02Counting objects: 100% (2/2), done.\nTot"),
            packet(b"\x02al 2\n"),
            packet(b"\x01CK"),
            b"0000".to_vec(),
        ];
        let fast =
            [packet(b"NAK\n"), packet(b"\x02Total 2\n"), packet(b"\x01PACK"), b"0000".to_vec()];
        assert_eq!(repack(&slow.concat()).unwrap(), fast.concat());
        assert_eq!(repack(&fast.concat()).unwrap(), fast.concat());
    }

    #[test]
    fn long_packs_are_split_and_other_bodies_are_unchanged() {
        let data = vec![7; 100_000];
        let parts = |length: usize| -> Vec<u8> {
            data.chunks(length).flat_map(|part| packet(&[&[DATA], part].concat())).collect()
        };
        assert_eq!(repack(&parts(1_000)), repack(&parts(65_515)));
        assert_eq!(repack(&parts(1_000)).unwrap(), parts(65_515));
        for other in [&b"PACK"[..], b"12", b"ffff", b"\xff\xff\xff\xff", b"-001"] {
            assert_eq!(repack(other), None, "{other:?}");
        }
        assert_eq!(repack(b"").unwrap(), "");
    }

    #[test]
    fn only_clients_that_accept_long_packets_get_them() {
        let request = |body: &'static str| Request {
            method: "POST".into(),
            path: "/a.git/git-upload-pack".into(),
            query: "?".into(),
            fields: Vec::new(),
            body: body.into(),
            salt: Salt([0; 16]),
            signature: None,
        };
        let result = "application/x-git-upload-pack-result";
        assert!(can_repack(&request("0032want 12 side-band-64k ofs-delta\n"), result));
        assert!(can_repack(&request("0011command=fetch"), result));
        assert!(!can_repack(&request("0032want 12 side-band\n"), result));
        assert!(!can_repack(&request("0011command=fetch"), "text/plain"));
    }
}
