//! Detects a restart of the instance by the sockets that listen on its port.
//!
//! An instance that loses its memory between two calls answers the next one as if nothing had
//! happened. A closed connection proves nothing, because servers close idle ones. But a restarted
//! program listens on a new socket, and for an instance on this host the kernel shows that. This
//! module asks sock_diag(7), and falls back to the tables in `/proc`, which are slower because they
//! list every recently closed connection.

use quorate_client::Endpoint;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, sendto,
    socket_with,
};
use std::{fs, io, net::ToSocketAddrs as _};

/// The socket tables of IPv4 and IPv6.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// The state of a listening socket in those tables.
const STATE_LISTEN: &str = "0A";

/// The maximum number of datagrams that are read of a netlink response.
const RESPONSE_PARTS_MAX: usize = 64;

/// Returns the sorted inodes of the sockets that listen on a loopback endpoint. Returns `None` if
/// none is visible, as for an instance on another host or in another network namespace.
pub(super) fn listeners(endpoint: &Endpoint) -> Option<Vec<u64>> {
    let mut addresses = endpoint.address().to_socket_addrs().ok()?;
    let address = addresses.find(|address| address.ip().is_loopback())?;
    let mut found = query_kernel(address.port()).unwrap_or_else(|_| {
        let tables = TABLES.iter().filter_map(|table| fs::read_to_string(table).ok());
        tables.flat_map(|table| parse_table(&table, address.port()).collect::<Vec<_>>()).collect()
    });
    found.sort_unstable();
    if found.is_empty() { None } else { Some(found) }
}

/// Asks the kernel for the sockets that listen on a port.
fn query_kernel(port: u16) -> io::Result<Vec<u64>> {
    let flags = SocketFlags::CLOEXEC;
    let (family, kind) = (AddressFamily::NETLINK, SocketType::DGRAM);
    let socket = socket_with(family, kind, flags, Some(netlink::SOCK_DIAG))?;
    let mut found = Vec::new();
    for family in [AddressFamily::INET, AddressFamily::INET6] {
        let family = u8::try_from(family.as_raw()).map_err(io::Error::other)?;
        let to = netlink::SocketAddrNetlink::new(0, 0);
        sendto(&socket, &diag_request(family, port), SendFlags::empty(), &to)?;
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
fn diag_request(family: u8, port: u16) -> [u8; 72] {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const REQUEST_AND_DUMP: u16 = 0x301;
    const TCP: u8 = 6;
    const LISTEN: u32 = 1 << 10;
    let mut message = [0; 72];
    message[..4].copy_from_slice(&72_u32.to_ne_bytes());
    message[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    message[6..8].copy_from_slice(&REQUEST_AND_DUMP.to_ne_bytes());
    (message[16], message[17]) = (family, TCP);
    message[20..24].copy_from_slice(&LISTEN.to_ne_bytes());
    message[24..26].copy_from_slice(&port.to_be_bytes());
    message
}

/// Adds the inodes in one datagram to `found`. Returns whether the response is complete.
fn parse_response(mut part: &[u8], found: &mut Vec<u64>) -> io::Result<bool> {
    const ERROR: u16 = 2;
    const DONE: u16 = 3;
    // `inet_diag_msg` follows the header, and has the inode in its last four bytes.
    const INODE: std::ops::Range<usize> = 84..88;
    let truncated = || io::Error::from(io::ErrorKind::InvalidData);
    while let Some((head, _)) = part.split_first_chunk::<16>() {
        let [a, b, c, d, kind @ .., _, _, _, _, _, _, _, _, _, _] = *head;
        let length = usize::try_from(u32::from_ne_bytes([a, b, c, d])).map_err(|_| truncated())?;
        match u16::from_ne_bytes(kind) {
            DONE => return Ok(true),
            ERROR => return Err(io::Error::other("the kernel does not list sockets")),
            _ => {}
        }
        let inode =
            part.get(INODE).and_then(|bytes| bytes.try_into().ok()).ok_or_else(truncated)?;
        found.push(u64::from(u32::from_ne_bytes(inode)));
        part = part.get(length.next_multiple_of(4).max(16)..).unwrap_or_default();
    }
    Ok(false)
}

/// Returns the inodes of a table's sockets that listen on a port.
fn parse_table(table: &str, port: u16) -> impl Iterator<Item = u64> {
    table.lines().skip(1).filter_map(move |line| {
        let mut columns = line.split_ascii_whitespace();
        let (_, local) = columns.nth(1)?.rsplit_once(':')?;
        let state = columns.nth(1)?;
        let inode = columns.nth(5)?.parse().ok()?;
        let matches = u16::from_str_radix(local, 16).ok()? == port && state == STATE_LISTEN;
        matches.then_some(inode)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_table_is_read_by_its_columns() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when\n   \
             0: 0100007F:2328 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        \
             0 41234 1 0000000000000000 100 0 0 10 0\n   \
             1: 0100007F:2328 0100007F:C350 01 00000000:00000000 00:00000000 00000000     0        \
             0 41299 1 0000000000000000 20 4 30 10 -1\nnonsense\n";
        assert_eq!(parse_table(table, 9000).collect::<Vec<_>>(), [41234]);
        assert_eq!(parse_table(table, 9001).count(), 0);
    }

    #[test]
    fn a_restarted_program_listens_on_another_socket() {
        let first = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = first.local_addr().unwrap();
        let endpoint = Endpoint::parse(&address.to_string()).unwrap();
        let before = listeners(&endpoint).unwrap();
        assert_eq!(listeners(&endpoint), Some(before.clone()));
        // Unlike a drop, this also closes the duplicate that another test's child may hold.
        rustix::net::shutdown(&first, rustix::net::Shutdown::Read).unwrap();
        assert_eq!(listeners(&endpoint), None);
        let _second = TcpListener::bind(address).unwrap();
        assert_ne!(listeners(&endpoint).unwrap(), before);
    }

    #[test]
    fn sock_diag_and_proc_list_the_same_sockets() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let table = fs::read_to_string(TABLES[0]).unwrap();
        let in_table: Vec<_> = parse_table(&table, port).collect();
        assert_eq!((in_table.len(), query_kernel(port).unwrap()), (1, in_table));
    }
}
