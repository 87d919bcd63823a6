//! Keeps real time and chance out of a program's sockets, under the mechanism `turns`.
//!
//! A wait for one of TCP's own timers would look like rest, and so move the clock. The kernel also
//! picks ports and listeners by a secret of its own. Logs replay through these rules:
//!
//! - **Sending.** TCP has buffers of 4 MiB and a first window of 1,000 packets. It uses Reno, and
//!   acknowledges at once (`sandbox/network/namespaces.rs`).
//! - **Options.** Switching `TCP_NODELAY` off succeeds without effect. So does setting `SO_SNDBUF`,
//!   `SO_RCVBUF`, `TCP_CORK`, `TCP_DEFER_ACCEPT` or `TCP_CONGESTION`.
//! - **A listener.** Its backlog is 4,096, because no server accepts during its client's turn. With
//!   `SO_REUSEPORT`, the first one of a port gets every connection.
//! - **A client's port.** At its first `connect`, a TCP or UDP socket uses up the port that port 0
//!   would get. Unless it is bound already, it gets that one.
//!
//! The kernel still chooses the port of an unbound socket that listens, or that sends a datagram.

use super::{Sockets, is_free, options::Preparation, own::OwnNetwork, protocol};
use crate::tracer::{Action, SystemCall, thread::Thread};

const BACKLOG: u64 = 4_096;

/// The sockets that have had each preparation.
#[derive(Default)]
pub(super) struct Steady {
    with_port: Sockets,
    listening: Sockets,
    in_group: Sockets,
}

impl Steady {
    /// Returns what the call's socket needs before the call runs.
    pub(super) fn missing(&self, call: &SystemCall, own: &mut OwnNetwork) -> Option<Preparation> {
        let thread = call.thread;
        let [socket, ..] = call.arguments;
        match call.number {
            libc::SYS_connect if !self.with_port.has(thread, socket) => {
                let name = protocol(thread, socket)?;
                let rest = name.strip_prefix(b"TCP").or(name.strip_prefix(b"UDP"))?;
                let is_ipv6 = rest.starts_with(b"v6");
                Some(Preparation::Port { port: own.choose_port(is_free)?, is_ipv6 })
            }
            libc::SYS_listen if !protocol(thread, socket)?.starts_with(b"TCP") => None,
            // A filter on a socket that does not listen yet would keep it from joining its group.
            libc::SYS_listen if !self.listening.has(thread, socket) => {
                Some(Preparation::Listen(BACKLOG))
            }
            libc::SYS_listen if !self.in_group.has(thread, socket) => {
                Some(Preparation::FirstOfGroup)
            }
            _ => None,
        }
    }

    /// Notes that a socket has had one of those, even if the kernel has refused it.
    pub(super) fn on_prepared(&mut self, thread: Thread, socket: u64, done: Preparation) {
        let sockets = match done {
            Preparation::Port { .. } => &mut self.with_port,
            Preparation::Listen(_) => &mut self.listening,
            _ => &mut self.in_group,
        };
        sockets.set(thread, socket, true);
    }
}

/// Changes a call whose socket is prepared.
pub(super) fn handle(call: &SystemCall) -> Option<Action> {
    let [socket, level, name, value_at, ..] = call.arguments;
    let option = (level as i32, name as i32);
    match call.number {
        libc::SYS_listen => Some(Action::Rewrite([socket, BACKLOG])),
        libc::SYS_setsockopt if option == (libc::IPPROTO_TCP, libc::TCP_NODELAY) => {
            let is_off = call.thread.read(value_at, 4).is_some_and(|value| value == [0; 4]);
            Some(if is_off { Action::Return(0) } else { Action::Changed })
        }
        _ => None,
    }
}
