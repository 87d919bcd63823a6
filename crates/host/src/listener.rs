//! Lists the sockets that listen on this machine.
//!
//! They show whether other machines can reach an instance, and that it has restarted. An instance
//! that loses its memory between two calls answers the next one as if nothing had happened. A
//! closed connection proves nothing, because servers close idle ones. But a restarted program
//! listens on a new socket.
//!
//! This module asks sock_diag(7), and falls back to the tables in `/proc`. Those are slower,
//! because they list every recently closed connection, and they do not show a socket's device.

use quorate_client::Endpoint;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, sendto,
    socket_with,
};
use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Seek as _},
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
};

/// The number of the loopback device in every network namespace.
pub(crate) const LOOPBACK_DEVICE: u32 = 1;

/// The maximum number of datagrams that are read of a netlink response.
const RESPONSE_PARTS_MAX: usize = 64;

/// A kind of socket.
#[derive(Clone, Copy)]
pub(crate) struct Protocol {
    number: u8,
    /// The states in which a socket is listed, each as a bit.
    states: u32,
    /// The socket tables of IPv4 and IPv6.
    tables: [&'static str; 2],
}

pub(crate) const TCP: Protocol =
    Protocol { number: 6, states: 1 << 10, tables: ["/proc/net/tcp", "/proc/net/tcp6"] };
pub(crate) const UDP: Protocol =
    Protocol { number: 17, states: 1 << 7, tables: ["/proc/net/udp", "/proc/net/udp6"] };

/// A connection that is established or closing, and can still have a descriptor.
#[cfg(target_arch = "x86_64")]
const CONNECTED: Protocol =
    Protocol { states: 1 << 1 | 1 << 4 | 1 << 5 | 1 << 8 | 1 << 9 | 1 << 11, ..TCP };

/// A socket that any peer may send to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Listener {
    pub(crate) inode: u64,
    pub(crate) address: SocketAddr,
    /// The device that it is tied to, or 0. It is `None` if the kernel does not tell.
    pub(crate) device: Option<u32>,
}

impl Listener {
    /// Whether neither its address nor its device keeps other machines away.
    pub(crate) fn is_reachable(&self) -> bool {
        !self.address.ip().to_canonical().is_loopback() && self.device != Some(LOOPBACK_DEVICE)
    }
}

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

/// Returns the listeners on one port, or on all.
pub(crate) fn list(protocol: Protocol, port: Option<u16>) -> Vec<Listener> {
    query_kernel(protocol, port).unwrap_or_else(|_| read_tables(protocol, port))
}

/// Whether the socket with this inode is the end of a TCP connection that has this port.
#[cfg(target_arch = "x86_64")]
pub(crate) fn has_connection(port: u16, inode: u64) -> bool {
    list(CONNECTED, Some(port)).iter().any(|socket| socket.inode == inode)
}

fn query_kernel(protocol: Protocol, port: Option<u16>) -> io::Result<Vec<Listener>> {
    let flags = SocketFlags::CLOEXEC;
    let family = AddressFamily::NETLINK;
    let kind = SocketType::DGRAM;
    let socket = socket_with(family, kind, flags, Some(netlink::SOCK_DIAG))?;
    let mut found = Vec::new();
    for family in [AddressFamily::INET, AddressFamily::INET6] {
        let family = u8::try_from(family.as_raw()).map_err(io::Error::other)?;
        let to = netlink::SocketAddrNetlink::new(0, 0);
        let request = diag_request(family, protocol, port.unwrap_or(0));
        sendto(&socket, &request, SendFlags::empty(), &to)?;
        let mut response = [0; 8192];
        // Each datagram holds one or more messages, and `NLMSG_DONE` is the last.
        for _ in 0..RESPONSE_PARTS_MAX {
            let (length, _) = recv(&socket, &mut response[..], RecvFlags::empty())?;
            if parse_response(response.get(..length).unwrap_or_default(), &mut found)? {
                break;
            }
        }
    }
    Ok(found)
}

/// Encodes `nlmsghdr` (`linux/netlink.h`) and `inet_diag_req_v2` (`linux/inet_diag.h`).
fn diag_request(family: u8, protocol: Protocol, port: u16) -> [u8; 72] {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const REQUEST_AND_DUMP: u16 = 0x301;
    let mut message = [0; 72];
    message[..4].copy_from_slice(&72_u32.to_ne_bytes());
    message[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    message[6..8].copy_from_slice(&REQUEST_AND_DUMP.to_ne_bytes());
    message[16] = family;
    message[17] = protocol.number;
    message[20..24].copy_from_slice(&protocol.states.to_ne_bytes());
    message[24..26].copy_from_slice(&port.to_be_bytes());
    message
}

/// Adds the sockets in one datagram to `found`. Returns whether the response is complete.
fn parse_response(mut part: &[u8], found: &mut Vec<Listener>) -> io::Result<bool> {
    const ERROR: u16 = 2;
    const DONE: u16 = 3;
    let truncated = || io::Error::from(io::ErrorKind::InvalidData);
    while let Some((head, body)) = part.split_first_chunk::<16>() {
        let [a, b, c, d, kind @ .., _, _, _, _, _, _, _, _, _, _] = *head;
        let length = usize::try_from(u32::from_ne_bytes([a, b, c, d])).map_err(|_| truncated())?;
        match u16::from_ne_bytes(kind) {
            // A dump that fails has its error code here.
            DONE if body.first_chunk().is_none_or(|code| *code == [0; 4]) => return Ok(true),
            DONE | ERROR => return Err(io::Error::other("the kernel does not list sockets")),
            _ => {}
        }
        found.push(parse_socket(body).ok_or_else(truncated)?);
        part = part.get(length.next_multiple_of(4).max(16)..).unwrap_or_default();
    }
    Ok(false)
}

/// Decodes `inet_diag_msg`.
fn parse_socket(message: &[u8]) -> Option<Listener> {
    fn field<const N: usize>(message: &[u8], offset: usize) -> Option<[u8; N]> {
        message.get(offset..)?.first_chunk().copied()
    }
    let host = if u16::from(*message.first()?) == AddressFamily::INET.as_raw() {
        IpAddr::from(field::<4>(message, 8)?)
    } else {
        IpAddr::from(field::<16>(message, 8)?)
    };
    Some(Listener {
        address: SocketAddr::new(host, u16::from_be_bytes(field(message, 4)?)),
        device: Some(u32::from_ne_bytes(field(message, 40)?)),
        inode: u32::from_ne_bytes(field(message, 68)?).into(),
    })
}

fn read_tables(protocol: Protocol, port: Option<u16>) -> Vec<Listener> {
    let tables = protocol.tables.map(|path| fs::read_to_string(path).unwrap_or_default());
    let all =
        tables.iter().flat_map(|table| table.lines()).filter_map(|row| parse_row(row, protocol));
    all.filter(|listener| port.is_none_or(|port| port == listener.address.port())).collect()
}

/// The TCP tables of one network namespace. They stay with it, whichever process reads them.
#[derive(Debug)]
pub(crate) struct SocketTables(pub(crate) Vec<File>);

impl SocketTables {
    /// Opens those of this process's namespace. The kernel may lack that of IPv6.
    pub(crate) fn open() -> io::Result<Self> {
        let [ipv4, ipv6] = TCP.tables.map(File::open);
        Ok(Self([ipv4?].into_iter().chain(ipv6.ok()).collect()))
    }

    /// A table begins with a heading and the listeners, so its connections are not read.
    pub(crate) fn listeners(&self) -> Vec<Listener> {
        let mut found = Vec::new();
        for mut table in &self.0 {
            if table.rewind().is_ok() {
                let rows = BufReader::new(table).lines().skip(1).map_while(Result::ok);
                found.extend(rows.map_while(|row| parse_row(&row, TCP)));
            }
        }
        found
    }
}

/// Returns the socket in a table's row, if it is a listener.
fn parse_row(row: &str, protocol: Protocol) -> Option<Listener> {
    let mut columns = row.split_ascii_whitespace();
    let (host, port) = columns.nth(1)?.rsplit_once(':')?;
    if protocol.states.checked_shr(u32::from_str_radix(columns.nth(1)?, 16).ok()?)? & 1 == 0 {
        return None;
    }
    // The kernel prints an address as words in the machine's byte order.
    let mut bytes = Vec::new();
    for word in host.as_bytes().chunks(8) {
        bytes.extend(u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok()?.to_ne_bytes());
    }
    let host = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(short) => IpAddr::from(short),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    let address = SocketAddr::new(host, u16::from_str_radix(port, 16).ok()?);
    Some(Listener { inode: columns.nth(5)?.parse().ok()?, address, device: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, UdpSocket};

    #[test]
    fn open_tables_show_each_later_listener_without_a_connection() {
        let tables = SocketTables::open().unwrap();
        for _round in 0..2 {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            assert!(tables.listeners().iter().any(|found| found.address == address));
            listener.set_nonblocking(true).unwrap();
            assert!(listener.accept().is_err());
        }
    }

    #[test]
    fn a_table_is_read_by_its_columns() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when\n   \
             0: 0100007F:2328 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        \
             0 41234 1 0000000000000000 100 0 0 10 0\n   \
             1: 0100007F:2328 0100007F:C350 01 00000000:00000000 00:00000000 00000000     0        \
             0 41299 1 0000000000000000 20 4 30 10 -1\nnonsense\n";
        let found = Vec::from_iter(table.lines().filter_map(|row| parse_row(row, TCP)));
        let address = "127.0.0.1:9000".parse().unwrap();
        assert_eq!(found, [Listener { inode: 41234, address, device: None }]);
    }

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

    #[test]
    fn sock_diag_and_proc_list_the_same_sockets() {
        for host in ["127.0.0.1", "0.0.0.0", "[::1]", "[::]", "[::ffff:127.0.0.1]"] {
            let address = format!("{host}:0");
            // The machine may lack IPv6.
            let Ok(stream) = TcpListener::bind(&address) else { continue };
            let datagrams = UdpSocket::bind(&address).unwrap();
            for (protocol, address) in [(TCP, stream.local_addr()), (UDP, datagrams.local_addr())] {
                let address = address.unwrap();
                let find = |all: Vec<Listener>| {
                    all.into_iter().find(|listener| listener.address == address).unwrap()
                };
                let in_table = find(read_tables(protocol, Some(address.port())));
                assert_eq!(in_table.is_reachable(), address.ip().is_unspecified());
                if let Ok(all) = query_kernel(protocol, None) {
                    assert_eq!(find(all), Listener { device: Some(0), ..in_table });
                } else {
                    assert_eq!(protocol.number, UDP.number, "only its module is optional");
                }
            }
        }
    }
}
