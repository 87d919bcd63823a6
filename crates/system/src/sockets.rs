//! Asks the kernel whose process is at the other end of a TCP connection.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    net::{IpAddr, SocketAddr},
};

const ESTABLISHED: &str = "01";

/// Whether the client of a connection is a process of this user, or of root. This blocks.
#[must_use]
pub fn is_own_client(client: SocketAddr, server: SocketAddr) -> bool {
    let [client, server] = [client, server].map(canonical);
    let is_local = client.ip().is_loopback() || client.ip() == server.ip();
    // Other systems serve only for development, and have no such table.
    is_local && (cfg!(not(target_os = "linux")) || is_own_socket([client, server]))
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn is_own_socket(ends: [SocketAddr; 2]) -> bool {
    // A table that changes while it is read may skip a line.
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].repeat(2);
    let user =
        tables.iter().find_map(|table| user_in(BufReader::new(File::open(table).ok()?), ends));
    user.is_some_and(|user| user == 0 || user == rustix::process::geteuid().as_raw())
}

/// A socket that its owner has closed shows the user 0, so only an established one counts.
fn user_in(table: impl BufRead, ends: [SocketAddr; 2]) -> Option<u32> {
    table.lines().map_while(Result::ok).find_map(|line| {
        let columns = Vec::from_iter(line.split_whitespace());
        let [_slot, local, remote, ESTABLISHED, _, _, _, user, _, inode, ..] = columns[..] else {
            return None;
        };
        let is_found = [parse_address(local)?, parse_address(remote)?] == ends && inode != "0";
        is_found.then(|| user.parse().ok())?
    })
}

/// The kernel prints each four bytes of an address as a number in the machine's own order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let long = || <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from);
    let ip = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from).or_else(|_| long()).ok()?;
    Some(canonical(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?)))
}

#[cfg(all(test, target_os = "linux", target_endian = "little"))]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn only_an_open_socket_with_both_addresses_has_a_user() {
        let ends = ["127.0.0.1:4660", "127.0.0.1:7500"].map(|text| text.parse().unwrap());
        let user = |line: &str, inode| {
            user_in(format!("7: {line} 0:0 00:0 0 1000 0 {inode} 1").as_bytes(), ends)
        };
        assert_eq!(user("0100007F:1234 0100007F:1D4C 01", 9), Some(1000));
        let mapped = "0000000000000000FFFF00000100007F";
        assert_eq!(user(&format!("{mapped}:1234 {mapped}:1D4C 01"), 9), Some(1000));
        assert_eq!(user("0100007F:1234 0100007F:1D4C 01", 0), None);
        assert_eq!(user("0100007F:1234 0100007F:1D4C 05", 9), None);
        assert_eq!(user("0100007F:1234 0200007F:1D4C 01", 9), None);
    }

    #[test]
    fn a_client_of_this_process_is_its_own_until_it_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let (_accepted, address) = listener.accept().unwrap();
        assert!(is_own_client(address, server));
        client.shutdown(std::net::Shutdown::Both).unwrap();
        assert!(!is_own_client(address, server));
    }
}
