//! Finds the sockets on which an instance listens.

use quorate_client::Endpoint;
use quorate_sandbox::{Listener, TCP, listener::list};
use std::net::ToSocketAddrs as _;

/// Returns the sockets that listen on a loopback endpoint's port, sorted by inode. None is visible
/// for an instance on another host or in another network namespace.
pub(crate) fn listeners_at(endpoint: &Endpoint) -> Vec<Listener> {
    let mut addresses = endpoint.address().to_socket_addrs().into_iter().flatten();
    let Some(address) = addresses.find(|address| address.ip().is_loopback()) else {
        return Vec::new();
    };
    let mut found = list(TCP, Some(address.port()));
    found.sort_unstable_by_key(|listener| listener.inode);
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_restarted_program_listens_on_another_socket() {
        let first = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = first.local_addr().unwrap();
        let endpoint = Endpoint::parse(&address.to_string()).unwrap();
        let before = listeners_at(&endpoint);
        assert_eq!((before.len(), listeners_at(&endpoint)), (1, before.clone()));
        // Unlike a drop, this also closes the duplicate that another test's child may hold.
        rustix::net::shutdown(&first, rustix::net::Shutdown::Read).unwrap();
        assert_eq!(listeners_at(&endpoint), []);
        let _second = TcpListener::bind(address).unwrap();
        assert_ne!(listeners_at(&endpoint)[0], before[0]);
    }
}
