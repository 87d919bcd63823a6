//! The messages of sock_diag(7). Their layouts are in `linux/netlink.h` and `linux/inet_diag.h`.

use super::{Selection, Socket};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, connect, netlink, recv, send,
    socket_with,
};
use std::{
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::OwnedFd,
};

const REQUEST: u16 = 1;
const REQUEST_AND_DUMP: u16 = 0x301;

/// Opens a socket in this process's network namespace. Only the kernel can send to it.
pub(super) fn open() -> io::Result<OwnedFd> {
    // The kernel makes each datagram while it is called, so nothing ever has to wait.
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let kernel =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))?;
    connect(&kernel, &netlink::SocketAddrNetlink::new(0, 0))?;
    Ok(kernel)
}

/// Returns the selected sockets on one port, or on all.
pub(super) fn list(
    kernel: &OwnedFd,
    selection: Selection,
    port: Option<u16>,
) -> io::Result<Vec<Socket>> {
    // An earlier call that failed may have left a part of its response.
    while recv(kernel, &mut [0], RecvFlags::empty()).is_ok() {}
    let mut found = Vec::new();
    for any in [IpAddr::from(Ipv4Addr::UNSPECIFIED), Ipv6Addr::UNSPECIFIED.into()] {
        let ends = [port.unwrap_or(0), 0].map(|port| SocketAddr::new(any, port));
        send(kernel, &request(REQUEST_AND_DUMP, selection, ends), SendFlags::empty())?;
        while !receive(kernel, &mut found)? {}
    }
    Ok(found)
}

/// Returns the TCP socket that would receive a packet from `remote` to `local`.
pub(super) fn find(local: SocketAddr, remote: SocketAddr) -> io::Result<Socket> {
    let kernel = open()?;
    send(&kernel, &request(REQUEST, Selection::CONNECTIONS, [local, remote]), SendFlags::empty())?;
    let mut found = Vec::new();
    receive(&kernel, &mut found)?;
    found.pop().ok_or_else(|| ErrorKind::NotFound.into())
}

/// Encodes `nlmsghdr` and `inet_diag_req_v2`, for a local and a remote address.
fn request(flags: u16, selection: Selection, ends: [SocketAddr; 2]) -> [u8; 72] {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NO_COOKIE: u8 = 0xff;
    let mut message = [0; 72];
    message[..4].copy_from_slice(&72_u32.to_ne_bytes());
    message[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    message[6..8].copy_from_slice(&flags.to_ne_bytes());
    message[16] = if ends[0].is_ipv4() { libc::AF_INET } else { libc::AF_INET6 } as u8;
    message[17] = selection.protocol;
    message[20..24].copy_from_slice(&selection.states.to_ne_bytes());
    for (end, [port, host]) in ends.into_iter().zip([[24, 28], [26, 44]]) {
        message[port..port + 2].copy_from_slice(&end.port().to_be_bytes());
        match end.ip() {
            IpAddr::V4(short) => message[host..host + 4].copy_from_slice(&short.octets()),
            IpAddr::V6(long) => message[host..host + 16].copy_from_slice(&long.octets()),
        }
    }
    message[64..].fill(NO_COOKIE);
    message
}

/// Adds the sockets in one datagram to `found`. Returns whether it ends a list.
fn receive(kernel: &OwnedFd, found: &mut Vec<Socket>) -> io::Result<bool> {
    const ERROR: u16 = 2;
    const DONE: u16 = 3;
    let mut datagram = [0; 8192];
    let (length, _) = recv(kernel, &mut datagram[..], RecvFlags::empty())?;
    let mut part = datagram.get(..length).unwrap_or_default();
    let truncated = || io::Error::from(ErrorKind::InvalidData);
    while let Some((head, body)) = part.split_first_chunk::<16>() {
        let [a, b, c, d, kind @ .., _, _, _, _, _, _, _, _, _, _] = *head;
        let length = usize::try_from(u32::from_ne_bytes([a, b, c, d])).map_err(|_| truncated())?;
        match u16::from_ne_bytes(kind) {
            // A dump that fails has its error code here.
            DONE if body.first_chunk().is_none_or(|code| *code == [0; 4]) => return Ok(true),
            DONE | ERROR => return Err(io::Error::other("the kernel names no socket")),
            _ => {}
        }
        found.push(parse_socket(body).ok_or_else(truncated)?);
        part = part.get(length.next_multiple_of(4).max(16)..).unwrap_or_default();
    }
    Ok(false)
}

/// Decodes `inet_diag_msg`.
fn parse_socket(message: &[u8]) -> Option<Socket> {
    fn field<const N: usize>(message: &[u8], offset: usize) -> Option<[u8; N]> {
        message.get(offset..)?.first_chunk().copied()
    }
    let [family, state] = field(message, 0)?;
    let address = |port, host| {
        let host = if i32::from(family) == libc::AF_INET {
            IpAddr::from(field::<4>(message, host)?)
        } else {
            IpAddr::from(field::<16>(message, host)?)
        };
        Some(SocketAddr::new(host, u16::from_be_bytes(field(message, port)?)))
    };
    let number = |offset| field(message, offset).map(u32::from_ne_bytes);
    Some(Socket {
        local: address(4, 8)?,
        remote: address(6, 24)?,
        state,
        device: Some(number(40)?),
        user: number(64)?,
        inode: number(68)?.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_response_that_was_left_unread_does_not_spoil_the_next() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let kernel = open().unwrap();
        let earlier = request(
            REQUEST_AND_DUMP,
            Selection::TCP_LISTENERS,
            [address, SocketAddr::new(address.ip(), 0)],
        );
        send(&kernel, &earlier, SendFlags::empty()).unwrap();
        let later = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = later.local_addr().unwrap();
        let found = list(&kernel, Selection::TCP_LISTENERS, Some(address.port())).unwrap();
        assert!(found.iter().all(|socket| socket.local.port() == address.port()));
        assert!(found.iter().any(|socket| socket.local == address));
    }
}
