//! Finds sockets, with sock_diag(7) or else in the tables.

use super::{canonical, diag, tables};
use std::{
    fs::File,
    io::{self, Seek as _},
    net::SocketAddr,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
};

const ESTABLISHED: u8 = 1;

/// The sockets of one protocol that are in certain states.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    pub(super) protocol: u8,
    /// Each state as a bit.
    pub(super) states: u32,
    /// The socket tables of IPv4 and IPv6. A service unit may hide the link `/proc/net`.
    tables: [&'static str; 2],
}

impl Selection {
    /// TCP sockets that listen.
    pub const TCP_LISTENERS: Self = Self {
        protocol: 6,
        states: 1 << 10,
        tables: ["/proc/self/net/tcp", "/proc/self/net/tcp6"],
    };

    /// UDP sockets that any peer may send to.
    pub const UDP_LISTENERS: Self = Self {
        protocol: 17,
        states: 1 << 7,
        tables: ["/proc/self/net/udp", "/proc/self/net/udp6"],
    };

    /// TCP connections that are established or closing, and can still have a descriptor.
    pub const CONNECTIONS: Self = Self {
        states: 1 << ESTABLISHED | 1 << 4 | 1 << 5 | 1 << 8 | 1 << 9 | 1 << 11,
        ..Self::TCP_LISTENERS
    };

    fn has(self, socket: &Socket) -> bool {
        self.states.checked_shr(socket.state.into()).is_some_and(|states| states & 1 == 1)
    }

    fn read_tables(self) -> impl Iterator<Item = Socket> {
        let files = self.tables.into_iter().flat_map(File::open);
        files.flat_map(tables::read).filter(move |socket| self.has(socket))
    }
}

/// What the kernel tells of a socket.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Socket {
    /// Its own address.
    pub local: SocketAddr,
    /// Its inode, or 0 if no process has it.
    pub inode: u64,
    /// The device that it is tied to, or 0. It is `None` if the kernel does not tell.
    pub device: Option<u32>,
    pub(super) remote: SocketAddr,
    pub(super) state: u8,
    pub(super) user: u32,
}

impl Socket {
    /// A socket that its owner has closed shows the user 0, so only an established one counts.
    fn connects(&self, local: SocketAddr, remote: SocketAddr) -> bool {
        let has_ends = [self.local, self.remote].map(canonical) == [local, remote];
        has_ends && self.state == ESTABLISHED && self.inode != 0
    }
}

/// Returns the selected sockets of this process's network namespace, on one port or on all.
#[must_use]
pub fn list(selection: Selection, port: Option<u16>) -> Vec<Socket> {
    diag::open().and_then(|kernel| diag::list(&kernel, selection, port)).unwrap_or_else(|_| {
        let has_port = |socket: &Socket| port.is_none_or(|port| port == socket.local.port());
        selection.read_tables().filter(has_port).collect()
    })
}

/// Returns the user whose open TCP socket has these canonical addresses.
pub(super) fn user_of(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let is_wanted = |socket: &Socket| socket.connects(local, remote);
    // Without such a connection, the kernel returns a listener with the local address.
    let asked = diag::find(local, remote).ok().filter(is_wanted);
    // A table that changes while it is read may skip a line.
    let mut rows = [Selection::CONNECTIONS; 2].into_iter().flat_map(Selection::read_tables);
    asked.or_else(|| rows.find(is_wanted)).map(|socket| socket.user)
}

/// Lists the TCP listeners of one network namespace, whichever process has its descriptors.
#[derive(Debug)]
pub enum ListenerSource {
    /// A socket for sock_diag(7).
    Kernel(OwnedFd),
    /// The tables of IPv4, and of IPv6 if the kernel has that.
    Tables(Vec<File>),
}

impl ListenerSource {
    /// Opens that of this process's namespace.
    ///
    /// # Errors
    /// If the kernel offers neither.
    pub fn open() -> io::Result<Self> {
        let answers = |kernel: &OwnedFd| diag::list(kernel, Selection::TCP_LISTENERS, None).is_ok();
        diag::open().ok().filter(answers).map(Self::Kernel).map_or_else(Self::open_tables, Ok)
    }

    fn open_tables() -> io::Result<Self> {
        let [ipv4, ipv6] = Selection::TCP_LISTENERS.tables.map(File::open);
        Ok(Self::Tables([ipv4?].into_iter().chain(ipv6.ok()).collect()))
    }

    /// Returns the descriptors from which another process can make this source again.
    #[must_use]
    pub fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        match self {
            Self::Kernel(kernel) => vec![kernel.as_fd()],
            Self::Tables(files) => files.iter().map(File::as_fd).collect(),
        }
    }

    /// Makes a source from what [`Self::descriptors`] returned.
    #[must_use]
    pub fn from_descriptors(mut descriptors: Vec<OwnedFd>) -> Self {
        match descriptors.pop_if(|last| rustix::net::sockopt::socket_type(last).is_ok()) {
            Some(kernel) => Self::Kernel(kernel),
            None => Self::Tables(descriptors.into_iter().map(File::from).collect()),
        }
    }

    /// Returns the listeners.
    pub fn listeners(&mut self) -> Vec<Socket> {
        let selection = Selection::TCP_LISTENERS;
        match self {
            Self::Kernel(kernel) => diag::list(kernel, selection, None).unwrap_or_default(),
            Self::Tables(files) => {
                let rewound = files.iter().filter_map(|mut file| file.rewind().ok().map(|()| file));
                // A table begins with the listeners, so its connections are not read.
                let listeners = |file| tables::read(file).take_while(|row| selection.has(row));
                rewound.flat_map(listeners).collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream, UdpSocket};

    const HOSTS: [&str; 5] = ["127.0.0.1", "0.0.0.0", "[::1]", "[::]", "[::ffff:127.0.0.1]"];

    #[test]
    fn only_an_open_socket_with_both_addresses_has_a_user() {
        let [local, remote, mapped, other] =
            ["127.0.0.1:4660", "127.0.0.1:7500", "[::ffff:127.0.0.1]:4660", "127.0.0.2:7500"]
                .map(|text| text.parse().unwrap());
        let open = Socket { local, remote, state: ESTABLISHED, user: 7, inode: 9, device: None };
        assert!(open.connects(local, remote));
        assert!(Socket { local: mapped, ..open }.connects(local, remote));
        assert!(!Socket { inode: 0, ..open }.connects(local, remote));
        assert!(!Socket { state: 5, ..open }.connects(local, remote));
        assert!(!Socket { remote: other, ..open }.connects(local, remote));
    }

    #[test]
    fn a_source_that_was_passed_on_shows_each_later_listener_without_a_connection() {
        let sources = [ListenerSource::open().unwrap(), ListenerSource::open_tables().unwrap()];
        assert!(matches!(sources[0], ListenerSource::Kernel(_)));
        for first in sources {
            let copies = first.descriptors().into_iter().map(|own| own.try_clone_to_owned());
            let mut source = ListenerSource::from_descriptors(copies.flatten().collect());
            // More than one datagram's worth.
            for count in [1, 200, 1] {
                let bind = |_number| TcpListener::bind("127.0.0.1:0").unwrap();
                let listeners = Vec::from_iter((0..count).map(bind));
                // A list may skip a socket while other tests close theirs.
                let found = [source.listeners(), source.listeners(), source.listeners()].concat();
                for listener in listeners {
                    let address = listener.local_addr().unwrap();
                    assert!(found.iter().any(|socket| socket.local == address));
                    listener.set_nonblocking(true).unwrap();
                    assert!(listener.accept().is_err());
                }
            }
        }
    }

    /// Tries twice, because a list may skip a socket while other tests close theirs.
    fn in_table(selection: Selection, local: SocketAddr) -> Socket {
        let mut rows = [selection; 2].into_iter().flat_map(Selection::read_tables);
        Socket { device: Some(0), ..rows.find(|socket| socket.local == local).unwrap() }
    }

    #[test]
    fn sock_diag_and_proc_list_the_same_listeners() {
        for host in HOSTS {
            let address = format!("{host}:0");
            // The machine may lack IPv6.
            let Ok(stream) = TcpListener::bind(&address) else { continue };
            let datagrams = UdpSocket::bind(&address).unwrap();
            for (selection, address) in [
                (Selection::TCP_LISTENERS, stream.local_addr().unwrap()),
                (Selection::UDP_LISTENERS, datagrams.local_addr().unwrap()),
            ] {
                let expected = in_table(selection, address);
                match diag::list(&diag::open().unwrap(), selection, Some(address.port())) {
                    Ok(all) => assert!(all.contains(&expected), "{all:?} lacks {expected:?}"),
                    Err(_) => assert_eq!(selection.protocol, 17, "only its module is optional"),
                }
            }
        }
    }

    #[test]
    fn sock_diag_finds_the_client_that_proc_lists() {
        for host in HOSTS {
            let Ok(listener) = TcpListener::bind(format!("{host}:0")) else { continue };
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let [local, remote] = [client.local_addr(), client.peer_addr()].map(Result::unwrap);
            let found = diag::find(canonical(local), canonical(remote)).unwrap();
            assert_eq!(found, in_table(Selection::CONNECTIONS, local));
            assert!(found.connects(canonical(local), canonical(remote)));
            assert_eq!(found.user, rustix::process::geteuid().as_raw());
        }
    }
}
