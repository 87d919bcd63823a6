//! Chooses the congestion control of links.
//!
//! CUBIC takes every loss for congestion. So it leaves a long or lossy link idle, and shares a full
//! one unevenly between peers. BBR paces by the rate that gets through.

use socket2::SockRef;
use std::sync::Once;
use tokio::net::TcpStream;
use tracing::warn;

/// Asks for BBR. If the kernel lacks or reserves it, the link keeps the machine's default.
pub(super) fn ask_for_bbr(stream: &TcpStream) {
    static WARNING: Once = Once::new();
    if let Err(error) = SockRef::from(stream).set_tcp_congestion(b"bbr") {
        WARNING.call_once(|| {
            warn!(%error, code = "link-no-bbr", "links lack BBR, so distant ones may be slow");
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_link_uses_bbr_if_everybody_may() {
        let allowed = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_allowed_congestion_control");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        SockRef::from(&stream).set_tcp_congestion(b"reno").unwrap();
        ask_for_bbr(&stream);
        let chosen = SockRef::from(&stream).tcp_congestion().unwrap();
        let must_have_bbr = allowed.is_ok_and(|names| names.contains("bbr"));
        assert!(chosen.starts_with(b"bbr") || !must_have_bbr && chosen.starts_with(b"reno"));
    }
}
