//! Reads the socket tables in `/proc/net`.

use super::Socket;
use std::{
    io::{BufRead as _, BufReader, Read},
    net::{IpAddr, SocketAddr},
};

/// Returns the sockets of a table. It is read only as far as they are asked for.
pub(super) fn read(table: impl Read) -> impl Iterator<Item = Socket> {
    BufReader::new(table).lines().map_while(Result::ok).filter_map(|row| parse_row(&row))
}

fn parse_row(row: &str) -> Option<Socket> {
    let columns = Vec::from_iter(row.split_ascii_whitespace());
    let [_slot, local, remote, state, _, _, _, user, _, inode, ..] = columns[..] else {
        return None;
    };
    Some(Socket {
        local: parse_address(local)?,
        remote: parse_address(remote)?,
        state: u8::from_str_radix(state, 16).ok()?,
        user: user.parse().ok()?,
        inode: inode.parse().ok()?,
        device: None,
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
    let host = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from).or_else(|_| long()).ok()?;
    Some(SocketAddr::new(host, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_read_by_its_columns() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when\n   \
             0: 0100007F:2328 0000000000000000FFFF00000200007F:C350 0A 00000000:00000000 \
             00:00000000 00000000  1000        0 41234 1 0000000000000000 100 0 0 10 0\nnonsense\n";
        let local = "127.0.0.1:9000".parse().unwrap();
        let remote = "[::ffff:127.0.0.2]:50000".parse().unwrap();
        let expected = Socket { local, remote, state: 10, user: 1000, inode: 41234, device: None };
        assert_eq!(Vec::from_iter(read(table.as_bytes())), [expected]);
    }
}
