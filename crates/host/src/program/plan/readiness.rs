//! Decides when a listening program is ready for requests.
//!
//! A replay reveals an early start only if an answer differs. A program that acknowledges writes
//! while it still loads its data reveals nothing, so its operator must configure when it is ready.
//! The replica sends no probe, because the first request ends the agreed start-up clock.

use crate::listener;
use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};
use tokio::net::TcpStream;

/// What the replica waits for after a program has begun to listen.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Readiness {
    /// Text that the program prints once it is ready.
    pub output: Option<String>,
    /// How long to wait after that.
    pub wait: Duration,
}

/// Looks for the loopback address on which a starting program listens.
///
/// The program sees that address as its client's, so all instances must get the same one. IPv6 is
/// for programs that listen only there. It is tried only if the previous attempt saw a listener,
/// or a program that opens both families between two connections would get it by chance.
#[derive(Default)]
pub(crate) struct AddressSearch {
    has_seen_listener: bool,
}

impl AddressSearch {
    pub(crate) async fn attempt(&mut self, port: u16) -> Option<SocketAddr> {
        let ipv4 = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpStream::connect(ipv4).await.is_ok() {
            return Some(ipv4);
        }
        let ipv6 = SocketAddr::from((Ipv6Addr::LOCALHOST, port));
        if self.has_seen_listener && TcpStream::connect(ipv6).await.is_ok() {
            return Some(ipv6);
        }
        self.has_seen_listener = !listener::list(listener::TCP, Some(port)).is_empty();
        None
    }
}

/// Looks for a text in output that arrives in pieces.
#[derive(Debug, Default)]
pub(crate) struct TextSearch {
    /// The text to find. It is empty once it was found.
    wanted: Vec<u8>,
    /// The last bytes, which may hold the start of the text.
    tail: Vec<u8>,
}

impl TextSearch {
    pub(crate) fn new(wanted: &str) -> Self {
        Self { wanted: wanted.into(), tail: Vec::new() }
    }

    pub(crate) fn has_found(&self) -> bool {
        self.wanted.is_empty()
    }

    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        if self.has_found() {
            return;
        }
        self.tail.extend_from_slice(bytes);
        if self.tail.windows(self.wanted.len()).any(|it| it == self.wanted) {
            self.wanted.clear();
        }
        self.tail.drain(..self.tail.len().saturating_sub(self.wanted.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::Port;
    use std::net::TcpListener;

    #[tokio::test]
    async fn ipv6_is_chosen_only_if_ipv4_stays_closed() {
        let claim = Port::claim().unwrap();
        let port = claim.number();
        let mut search = AddressSearch::default();
        assert_eq!(search.attempt(port).await, None);
        // The machine may lack IPv6.
        let Ok(ipv6) = TcpListener::bind((Ipv6Addr::LOCALHOST, port)) else { return };
        assert_eq!(search.attempt(port).await, None);
        assert_eq!(search.attempt(port).await, ipv6.local_addr().ok());
        let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert_eq!(search.attempt(port).await, ipv4.local_addr().ok());
    }

    #[test]
    fn the_text_is_found_however_the_output_is_split() {
        let output = "loading\nis rea\nis ready: 7 rows\n".as_bytes();
        for size in 1..=output.len() {
            let mut ready = TextSearch::new("is ready");
            let mut other = TextSearch::new("is Ready");
            for piece in output.chunks(size) {
                ready.feed(piece);
                other.feed(piece);
            }
            assert!(ready.has_found() && !other.has_found(), "pieces of {size}");
        }
    }
}
