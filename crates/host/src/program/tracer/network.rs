//! Lets every instance believe that it listens on the same port.

use super::{Action, AfterCall, SystemCall, Thread};
use crate::program::AGREED_PORT;
use std::net::IpAddr;

/// `real` is the port that the replica has claimed for the program.
pub(super) fn handle(call: &SystemCall, real: u16) -> Option<Action> {
    let [_, address, ..] = call.arguments;
    Some(Action::Finish(match call.number {
        libc::SYS_bind | libc::SYS_connect => {
            AfterCall::Restore(address, replace_port(call.thread, address, AGREED_PORT, real)?)
        }
        libc::SYS_getsockname | libc::SYS_getpeername => AfterCall::Address(address),
        _ => return None,
    }))
}

pub(super) fn hide_port(thread: Thread, address: u64, real: u16) -> Option<()> {
    replace_port(thread, address, real, AGREED_PORT).map(drop)
}

/// Replaces a port in a local socket address. Returns the first word of the old address.
fn replace_port(thread: Thread, address: u64, old: u16, new: u16) -> Option<Vec<u8>> {
    let word = thread.read(address, 8).filter(|it| it[2..4] == old.to_be_bytes())?;
    let host = match u16::from_ne_bytes(*word.first_chunk()?).into() {
        libc::AF_INET => IpAddr::from(*word.last_chunk::<4>()?),
        libc::AF_INET6 => {
            IpAddr::from(*thread.read(address, 24)?.last_chunk::<16>()?).to_canonical()
        }
        _ => return None,
    };
    if !host.is_loopback() && !host.is_unspecified() {
        return None;
    }
    thread.patch(address, &[&word[..2], &new.to_be_bytes(), &word[4..]].concat())?;
    Some(word)
}
