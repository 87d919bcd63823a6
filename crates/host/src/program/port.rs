//! Claims the port on which a program will listen.
//!
//! The program binds the port itself, which may take seconds. Meanwhile the system could give the
//! port to another replica on this machine, and both would call the same instance. So a replica
//! also binds the abstract Unix socket `@quorate-port-NUMBER`, which only one process can hold.

use super::{Mechanism, Preamble};
use std::{
    io::{self, ErrorKind},
    net::TcpListener,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

/// How many ports are tried.
const ATTEMPTS_MAX: usize = 100;

/// How many further listeners a program may have. Workers get fewer, because one process may run
/// very many of them, and each claim takes a descriptor.
const SPARES: usize = 16;
const WORKER_SPARES: usize = 4;

/// A loopback port that no other program of Quorate gets while this value lives.
#[derive(Debug)]
pub struct Port {
    number: u16,
    /// `None` if a sandbox forbids Unix sockets.
    _claim: Option<UnixDatagram>,
}

impl Port {
    /// Claims a free port. It must be an ephemeral port: confined programs cannot connect to those,
    /// which keeps instances apart.
    pub fn claim() -> io::Result<Self> {
        for _ in 0..ATTEMPTS_MAX {
            let number = TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port();
            let name = SocketAddr::from_abstract_name(format!("quorate-port-{number}"))?;
            match UnixDatagram::bind_addr(&name) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                claim => return Ok(Self { number, _claim: claim.ok() }),
            }
        }
        Err(io::Error::other("other programs have claimed all free ports"))
    }

    /// Returns the port number.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.number
    }
}

/// The ports of one start of a program.
#[derive(Debug)]
pub(super) struct ProgramPorts {
    /// The port on which it gets requests.
    pub(super) main: Port,
    /// The ports that the tracer gives to its other listeners.
    spares: Vec<Port>,
}

impl ProgramPorts {
    pub(super) fn claim(rules: &Preamble, is_worker: bool) -> io::Result<Self> {
        let named = rules.own_ports.iter().flatten().count();
        let count = match (rules.has(Mechanism::Trace) && rules.edition > 0, is_worker) {
            (false, _) => 0,
            (true, false) => named + SPARES,
            (true, true) => named + WORKER_SPARES,
        };
        let spares = (0..count).map(|_| Port::claim()).collect::<io::Result<_>>()?;
        Ok(Self { main: Port::claim()?, spares })
    }

    pub(super) fn spares(&self) -> Vec<u16> {
        self.spares.iter().map(Port::number).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// The system chooses among about 7,000 ports, so about 11 of 400 would repeat by chance.
    #[test]
    fn no_port_is_claimed_twice_before_it_is_bound() {
        let ports: Vec<_> = (0..400).map(|_| Port::claim().unwrap()).collect();
        assert_eq!(ports.iter().map(Port::number).collect::<BTreeSet<_>>().len(), ports.len());
    }
}
