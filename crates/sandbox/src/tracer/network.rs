//! Lets every instance see the same ports, and keeps other machines from them.
//!
//! Each listens on the agreed port. From edition 1 on, its other TCP listeners get spare ports on
//! the loopback, so instances on one machine stay apart. Its replica then has a fixed port too.
//! A TCP connection to any other address is reported.
//!
//! Each listener is tied to the loopback device. So is a UDP socket on one of the
//! program's ports. Other UDP sockets stay open, because resolvers bind them too.
//!
//! A network of its own needs neither: `own` has the rules that replace them.

mod address;
pub(crate) mod options;
mod own;
mod sealed;
mod steady;
mod table;

pub(super) use options::PostponedCall;

use super::{Action, AfterCall, SystemCall, thread::Thread};
use crate::{
    listener,
    messages::TracedProgram,
    notices::{Notice, Notices},
};
use address::Address;
use options::Preparation;
use own::OwnNetwork;
use quorate_version::Behaviour;
use rustix::{
    io::Errno,
    net::{AddressFamily, SocketType, bind, socket},
};
use std::{
    collections::{BTreeSet, VecDeque},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::fs::MetadataExt as _,
};
use steady::Steady;
use table::PortTable;

/// The port from which connections to the agreed port seem to come.
const PEER_PORT: u16 = 39_999;

const SOCKETS_MAX: usize = 1_024;

/// A call that returns a socket address at this pointer.
pub(super) enum PendingAddress {
    /// The address may have a real port.
    Own(u64),
    /// The address is that of a client of the agreed port.
    Peer(u64),
    /// Likewise, and the call returns that client's connection. The flag is for `on_loopback`.
    Accepted(u64, bool),
    /// The address is that of this socket's peer. The library may have accepted it unseen.
    PeerOf(u64, u64),
}

pub(super) struct Network {
    behaviour: Behaviour,
    /// The agreed port, or that of an image.
    port: u16,
    table: PortTable,
    /// With it, the table has only that port, which stays as it is.
    own: Option<OwnNetwork>,
    gate_port: Option<u16>,
    is_sealed: bool,
    notices: Notices,
    /// The listeners on the agreed port, and their connections.
    listeners: Sockets,
    connections: Sockets,
    /// Those of them whose address is known to be `127.0.0.1`.
    on_loopback: Sockets,
    ipv6_only: Sockets,
    /// The real ports of listeners that asked for both families, and got only `127.0.0.1`.
    dual_stack: BTreeSet<u16>,
    /// The sockets whose call is about to be repeated, and must then run.
    just_tied: Sockets,
    /// The sockets that have got `TCP_NODELAY`. `None` without the mechanism `settle`.
    undelayed: Option<Sockets>,
    /// `None` without the mechanism `turns`.
    steady: Option<Steady>,
}

/// The inode numbers of the newest sockets of one kind.
#[derive(Default)]
pub(super) struct Sockets(VecDeque<u64>);

impl Sockets {
    fn inode(thread: Thread, socket: u64) -> Option<u64> {
        thread.descriptor(socket).metadata().ok().map(|it| it.ino())
    }

    pub(super) fn set(&mut self, thread: Thread, socket: u64, is_member: bool) {
        let Some(inode) = Self::inode(thread, socket) else { return };
        match is_member {
            true => self.0.push_front(inode),
            false => self.0.retain(|it| *it != inode),
        }
        self.0.truncate(SOCKETS_MAX);
    }

    pub(super) fn has(&self, thread: Thread, socket: u64) -> bool {
        Self::inode(thread, socket).is_some_and(|it| self.0.contains(&it))
    }
}

impl Network {
    pub(super) fn new(program: &TracedProgram) -> Self {
        let notices = Default::default();
        let listeners = Default::default();
        let connections = Default::default();
        let ipv6_only = Default::default();
        Self {
            behaviour: program.behaviour,
            port: program.seen_port,
            table: PortTable::new(program),
            own: OwnNetwork::of(program),
            gate_port: program.gate_port,
            is_sealed: program.is_sealed,
            notices,
            listeners,
            connections,
            ipv6_only,
            on_loopback: Sockets::default(),
            dual_stack: BTreeSet::new(),
            just_tied: Sockets::default(),
            undelayed: program.settles.then(Sockets::default),
            steady: program.behaviour.takes_turns.then(Steady::default),
        }
    }

    pub(super) fn handle(&mut self, call: &SystemCall) -> Option<Action> {
        let thread = call.thread;
        let [socket, at, length_at, option_at, ..] = call.arguments;
        // Answering here saves the stop at the call's end.
        if call.number == libc::SYS_getsockname
            && self.on_loopback.has(thread, socket)
            && Address::write_loopback(thread, at, length_at, self.port).is_some()
        {
            return Some(Action::Return(0));
        }
        if self.is_sealed
            && call.number == libc::SYS_connect
            && sealed::is_sealed_out(thread, at, length_at, self.own.is_some())
        {
            self.notices.print(Notice::SealedOut);
        }
        if let Some(preparation) = self.missing_preparation(call)
            && let Some(postponed) = PostponedCall::after(thread, preparation)
        {
            return Some(Action::Finish(AfterCall::Repeat(Box::new(postponed))));
        }
        if let Some(action) = self.steady.as_ref().and_then(|_steady| steady::handle(call)) {
            return Some(action);
        }
        Some(Action::Finish(match call.number {
            libc::SYS_bind => self.bind(thread, socket, Address::read(thread, at)?)?,
            libc::SYS_connect => self.connect(thread, socket, Address::read(thread, at)?)?,
            // The filter stops only for an address, and only in a network of its own.
            libc::SYS_sendto => {
                let [.., target_at, _length] = call.arguments;
                let target = Address::read(thread, target_at)?.value;
                self.notices.print(self.own.as_mut()?.on_call(target, false)?);
                return None;
            }
            libc::SYS_accept | libc::SYS_accept4 if self.listeners.has(thread, socket) => {
                AfterCall::Address(PendingAddress::Accepted(
                    at,
                    self.on_loopback.has(thread, socket),
                ))
            }
            libc::SYS_getpeername if self.connections.has(thread, socket) => {
                AfterCall::Address(PendingAddress::Peer(at))
            }
            libc::SYS_getpeername if self.behaviour.has_library => {
                AfterCall::Address(PendingAddress::PeerOf(at, socket))
            }
            libc::SYS_getsockname | libc::SYS_getpeername if self.own.is_none() => {
                AfterCall::Address(PendingAddress::Own(at))
            }
            // The filter stops only for `IPV6_V6ONLY`.
            libc::SYS_setsockopt => {
                self.ipv6_only.set(thread, socket, thread.read(option_at, 4)? != [0; 4]);
                return None;
            }
            _ => return None,
        }))
    }

    /// Returns what the call's socket needs before the call runs.
    fn missing_preparation(&mut self, call: &SystemCall) -> Option<Preparation> {
        let thread = call.thread;
        let [socket, ..] = call.arguments;
        // A connection inherits the option from its listener.
        if matches!(call.number, libc::SYS_listen | libc::SYS_connect)
            && let Some(undelayed) = &self.undelayed
            && is_tcp(thread, socket)
            && !undelayed.has(thread, socket)
        {
            return Some(Preparation::NoDelay);
        }
        if let Some(own) = &mut self.own {
            return self.steady.as_ref()?.missing(call, own);
        }
        if !self.opens_port(call) {
            return None;
        }
        if self.just_tied.has(thread, socket) {
            self.just_tied.set(thread, socket, false);
            return None;
        }
        Some(Preparation::Loopback)
    }

    /// Whether other machines could send to the call's socket afterwards.
    fn opens_port(&self, call: &SystemCall) -> bool {
        let thread = call.thread;
        let [socket, at, ..] = call.arguments;
        let is_own = |address: Address| self.table.real(address.value.port()).is_some();
        match call.number {
            libc::SYS_listen => {
                protocol(thread, socket).is_some_and(|name| !name.starts_with(b"UNIX"))
            }
            libc::SYS_bind => {
                Address::read(thread, at).is_some_and(is_own)
                    && protocol(thread, socket).is_some_and(|name| name.starts_with(b"UDP"))
            }
            _ => false,
        }
    }

    /// Lets a postponed call run, even if the kernel has refused the option. The replica checks the
    /// sockets after each start.
    pub(super) fn repeat(&mut self, thread: Thread, call: &PostponedCall) -> Option<()> {
        let socket = call.socket();
        match call.preparation {
            Preparation::Loopback => self.just_tied.set(thread, socket, true),
            Preparation::NoDelay => self.undelayed.as_mut()?.set(thread, socket, true),
            other => self.steady.as_mut()?.on_prepared(thread, socket, other),
        }
        call.repeat(thread)
    }

    fn bind(&mut self, thread: Thread, socket: u64, address: Address) -> Option<AfterCall> {
        let is_usual =
            address.is_ipv4() && address.value == (Ipv4Addr::LOCALHOST, self.port).into();
        self.on_loopback.set(thread, socket, is_usual && self.behaviour.agrees_ports);
        if let Some(own) = &mut self.own {
            let asked = is_tcp(thread, socket).then_some(address.value.port())?;
            self.listeners.set(thread, socket, asked == self.port);
            let port = if asked == 0 { own.choose_port(is_free)? } else { asked };
            own.on_bind(port).into_iter().for_each(|notice| self.notices.print(notice));
            return if asked == 0 { address.set_port(port) } else { None };
        }
        let (host, port) =
            address.is_local().then(|| (address.value.ip(), address.value.port()))?;
        if port == self.port {
            self.listeners.set(thread, socket, self.behaviour.agrees_ports);
            return address.set_port(self.table.real(port)?);
        }
        // Clients bind port 0 without a host, and must still reach other machines.
        if port == 0 && !host.is_loopback() || !is_tcp(thread, socket) {
            return None;
        }
        let host = match host.is_loopback() {
            true => host,
            false if self.ipv6_only.has(thread, socket) => Ipv6Addr::LOCALHOST.into(),
            false => Ipv4Addr::LOCALHOST.into(),
        };
        let is_fixed = port != 0 && self.table.real(port).is_none();
        let real = self.table.bind(port, is_free)?;
        if address.value.is_ipv6() && host.is_ipv4() {
            self.dual_stack.insert(real);
        }
        if is_fixed {
            self.notices.print(Notice::OwnPort(port));
        }
        address.set(host, real)
    }

    fn connect(&mut self, thread: Thread, socket: u64, address: Address) -> Option<AfterCall> {
        if let Some(own) = &mut self.own {
            self.notices.print(own.on_call(address.value, is_tcp(thread, socket))?);
            return None;
        }
        let port = address.value.port();
        let real = if address.is_local() { self.table.real(port) } else { None };
        let is_gate = address.is_local() && self.gate_port == Some(port);
        if real.is_none() && !is_gate && is_tcp(thread, socket) {
            self.notices.print(Notice::OutsideCall(address.value));
        }
        let real = real?;
        if port != self.port && !is_tcp(thread, socket) {
            return None;
        }
        match self.dual_stack.contains(&real) {
            true => address.set(Ipv4Addr::LOCALHOST.into(), real),
            false => address.set_port(real),
        }
    }

    /// Reads an address, if it can have a port that instances must not see. In a network of its
    /// own, every peer is an image or the replica.
    fn read_local(&self, thread: Thread, at: u64) -> Option<Address> {
        Address::read(thread, at).filter(|address| self.own.is_some() || address.is_local())
    }

    /// Asks the kernel whether a socket is a connection on the agreed port. Its peer is at `at`.
    fn finds_connection(&mut self, thread: Thread, socket: u64, at: u64) -> Option<bool> {
        let peer = self.read_local(thread, at)?.value.port();
        // The kernel's search is slow, and the program's own calls are common.
        if [self.table.real(self.port), self.gate_port].contains(&Some(peer)) {
            return Some(false);
        }
        let inode = Sockets::inode(thread, socket)?;
        let port = self.table.real(self.port)?;
        let is_found = listener::has_connection(port, inode);
        self.connections.set(thread, socket, is_found);
        Some(is_found)
    }

    /// Hides the real port in the address that a call has returned with this result.
    pub(super) fn finish(
        &mut self,
        thread: Thread,
        pending: PendingAddress,
        result: u64,
    ) -> Option<()> {
        let (at, is_peer) = match pending {
            PendingAddress::Own(at) => (at, false),
            PendingAddress::Peer(at) => (at, true),
            PendingAddress::PeerOf(at, socket) => (at, self.finds_connection(thread, socket, at)?),
            PendingAddress::Accepted(at, is_on_loopback) => {
                self.on_loopback.set(thread, result, is_on_loopback);
                self.connections.set(thread, result, true);
                (at, true)
            }
        };
        let address = self.read_local(thread, at)?;
        let seen = if is_peer { PEER_PORT } else { self.table.seen(address.value.port())? };
        address.set_port(seen).map(drop)
    }
}

/// Whether no socket of either family has this port, not even a closing one.
fn is_free(port: u16) -> bool {
    let try_bind = |family, host: IpAddr| {
        bind(socket(family, SocketType::STREAM, None)?, &SocketAddr::new(host, port))
    };
    try_bind(AddressFamily::INET, Ipv4Addr::UNSPECIFIED.into()).is_ok()
        && try_bind(AddressFamily::INET6, Ipv6Addr::LOCALHOST.into()) != Err(Errno::ADDRINUSE)
}

/// Go listens with Multipath TCP where the kernel has it, so that counts too.
fn is_tcp(thread: Thread, socket: u64) -> bool {
    protocol(thread, socket)
        .is_some_and(|name| name.starts_with(b"TCP") || name.starts_with(b"MPTCP"))
}

/// Returns the kernel's name for a socket's protocol, such as `TCPv6`, padded with zeros.
fn protocol(thread: Thread, socket: u64) -> Option<[u8; 32]> {
    let mut name = [0; 32];
    rustix::fs::getxattr(thread.descriptor(socket), "system.sockprotoname", &mut name).ok()?;
    Some(name)
}
