//! Reads and changes a socket address in a thread's memory.

use crate::tracer::{AfterCall, thread::Thread};
use std::net::{IpAddr, SocketAddr};

/// A `sockaddr_in` or a `sockaddr_in6`.
pub(super) struct Address {
    thread: Thread,
    at: u64,
    /// Its bytes up to the end of the host.
    bytes: Vec<u8>,
    pub(super) value: SocketAddr,
}

impl Address {
    pub(super) fn read(thread: Thread, at: u64) -> Option<Self> {
        let mut bytes = thread.read(at, 8)?;
        let host = match u16::from_ne_bytes(*bytes.first_chunk()?).into() {
            libc::AF_INET => IpAddr::from(*bytes.last_chunk::<4>()?),
            libc::AF_INET6 => {
                bytes = thread.read(at, 24)?;
                IpAddr::from(*bytes.last_chunk::<16>()?).to_canonical()
            }
            _ => return None,
        };
        let value = SocketAddr::new(host, u16::from_be_bytes([bytes[2], bytes[3]]));
        Some(Self { thread, at, bytes, value })
    }

    /// Answers with `127.0.0.1` and this port, if the length at `length_at` leaves room for that.
    pub(super) fn write_loopback(thread: Thread, at: u64, length_at: u64, port: u16) -> Option<()> {
        let room = i32::from_ne_bytes(*thread.read(length_at, 4)?.first_chunk()?);
        let family = (libc::AF_INET as u16).to_ne_bytes();
        let bytes = [&family[..], &port.to_be_bytes(), &[127, 0, 0, 1], &[0; 8]].concat();
        thread.write(at, (room >= 16).then_some(&bytes)?)?;
        thread.write(length_at, &16_i32.to_ne_bytes())
    }

    /// Whether its socket is of that family. One of IPv6 may have a mapped address.
    pub(super) fn is_ipv4(&self) -> bool {
        self.bytes.len() == 8
    }

    pub(super) fn is_local(&self) -> bool {
        self.value.ip().is_loopback() || self.value.ip().is_unspecified()
    }

    pub(super) fn set_port(self, port: u16) -> Option<AfterCall> {
        let host = self.value.ip();
        self.set(host, port)
    }

    /// Changes the address within its family. Returns how to undo that.
    pub(super) fn set(self, host: IpAddr, port: u16) -> Option<AfterCall> {
        let host = match host {
            IpAddr::V4(host) if self.is_ipv4() => host.octets().to_vec(),
            IpAddr::V4(host) => host.to_ipv6_mapped().octets().to_vec(),
            IpAddr::V6(host) => host.octets().to_vec(),
        };
        let between = self.bytes.get(4..self.bytes.len().checked_sub(host.len())?)?;
        self.thread
            .patch(self.at, &[&self.bytes[..2], &port.to_be_bytes(), between, &host].concat())?;
        Some(AfterCall::Restore(self.at, self.bytes))
    }
}
