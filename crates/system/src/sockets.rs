//! Asks the kernel about its sockets: which ones listen, and whose process has opened a connection.
//!
//! This module asks sock_diag(7), and falls back to the tables in `/proc`, because not every kernel
//! has the former. The tables take milliseconds even when they are empty, list every recently
//! closed connection, and do not show a socket's device.

#[cfg(target_os = "linux")]
mod diag;
#[cfg(target_os = "linux")]
mod listing;
#[cfg(target_os = "linux")]
mod tables;

#[cfg(target_os = "linux")]
pub use listing::{ListenerSource, Selection, Socket, list};

use std::net::SocketAddr;

/// Whether the client of a connection is a process of this user, or of root. This may block.
#[must_use]
pub fn is_own_client(client: SocketAddr, server: SocketAddr) -> bool {
    let [client, server] = [client, server].map(canonical);
    let is_local = client.ip().is_loopback() || client.ip() == server.ip();
    is_local && is_own_socket(client, server)
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(target_os = "linux")]
fn is_own_socket(local: SocketAddr, remote: SocketAddr) -> bool {
    let user = listing::user_of(local, remote);
    user.is_some_and(|user| user == 0 || user == rustix::process::geteuid().as_raw())
}

/// Other systems serve only for development.
#[cfg(not(target_os = "linux"))]
fn is_own_socket(_local: SocketAddr, _remote: SocketAddr) -> bool {
    true
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::net::{Shutdown, TcpListener, TcpStream};

    #[test]
    fn a_client_of_this_process_is_its_own_until_it_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let (_accepted, address) = listener.accept().unwrap();
        assert!(is_own_client(address, server));
        client.shutdown(Shutdown::Both).unwrap();
        assert!(!is_own_client(address, server));
    }

    #[test]
    fn a_listener_of_this_process_does_not_vouch_for_a_client_with_its_address() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [client, server] = listeners.each_ref().map(|bound| bound.local_addr().unwrap());
        assert!(!is_own_client(client, server));
    }
}
