//! Lists the sockets that listen on this machine.
//!
//! They show whether other machines can reach an instance, and that it has restarted. An instance
//! that loses its memory between two calls answers the next one as if nothing had happened. A
//! closed connection proves nothing, because servers close idle ones. But a restarted program
//! listens on a new socket.

use quorate_system::sockets::{self, Selection, Socket};
use std::net::SocketAddr;

/// The number of the loopback device in every network namespace.
pub(crate) const LOOPBACK_DEVICE: u32 = 1;

/// Selects the listeners of TCP.
pub const TCP: Selection = Selection::TCP_LISTENERS;
/// Selects those of UDP.
pub const UDP: Selection = Selection::UDP_LISTENERS;

/// A socket that any peer may send to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Listener {
    /// Tells it from a later socket at the same address.
    pub inode: u64,
    /// Where it listens.
    pub address: SocketAddr,
    /// The device that it is tied to, or 0. It is `None` if the kernel does not tell.
    pub device: Option<u32>,
}

impl From<Socket> for Listener {
    fn from(socket: Socket) -> Self {
        Self { inode: socket.inode, address: socket.local, device: socket.device }
    }
}

impl Listener {
    /// Whether neither its address nor its device keeps other machines away.
    pub fn is_reachable(&self) -> bool {
        !self.address.ip().to_canonical().is_loopback() && self.device != Some(LOOPBACK_DEVICE)
    }
}

/// Returns the listeners on one port, or on all.
pub fn list(selection: Selection, port: Option<u16>) -> Vec<Listener> {
    sockets::list(selection, port).into_iter().map(Listener::from).collect()
}

/// Whether the socket with this inode is the end of a TCP connection that has this port.
#[cfg(target_arch = "x86_64")]
pub(crate) fn has_connection(port: u16, inode: u64) -> bool {
    sockets::list(Selection::CONNECTIONS, Some(port)).iter().any(|socket| socket.inode == inode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, UdpSocket};

    #[test]
    fn only_a_listener_on_all_addresses_is_reachable() {
        for host in ["127.0.0.1", "0.0.0.0", "[::1]", "[::]", "[::ffff:127.0.0.1]"] {
            let address = format!("{host}:0");
            // The machine may lack IPv6.
            let Ok(stream) = TcpListener::bind(&address) else { continue };
            let datagrams = UdpSocket::bind(&address).unwrap();
            for (kind, address) in [(TCP, stream.local_addr()), (UDP, datagrams.local_addr())] {
                let address = address.unwrap();
                let all = list(kind, Some(address.port()));
                let found = all.iter().find(|listener| listener.address == address).unwrap();
                assert_eq!(found.is_reachable(), address.ip().is_unspecified());
            }
        }
    }
}
