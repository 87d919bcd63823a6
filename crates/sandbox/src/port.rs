//! Claims the port on which a program will listen.
//!
//! The program binds the port itself, which may take seconds. Meanwhile the system could give the
//! port to another replica on this machine, and both would call the same instance. So a replica
//! also binds the abstract Unix socket `@quorate-port-NUMBER`, which only one process can hold.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    net::TcpListener,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    sync::Arc,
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

/// The real ports behind those that a program's further images expose.
#[derive(Clone, Debug, Default)]
pub struct ExposedPorts(BTreeMap<u16, Arc<Port>>);

impl ExposedPorts {
    /// Claims a port of the machine for each port that an image sees.
    pub fn claim(seen: impl Iterator<Item = u16>) -> io::Result<Self> {
        seen.map(|port| Ok((port, Arc::new(Port::claim()?)))).collect::<io::Result<_>>().map(Self)
    }

    /// Returns the machine's port for each of those.
    pub fn table(&self) -> BTreeMap<u16, u16> {
        self.0.iter().map(|(seen, real)| (*seen, real.number())).collect()
    }
}

/// The ports of one start of a program, or of one of its further images.
#[derive(Debug)]
pub struct ProgramPorts {
    /// The port on which it gets requests.
    pub main: Arc<Port>,
    /// The ports that the tracer gives to its other listeners.
    spares: Vec<Port>,
    /// Those that it may connect to.
    pub exposed: ExposedPorts,
    /// The real ones among them on which it may listen.
    pub own_exposed: Vec<u16>,
}

impl ProgramPorts {
    /// Claims them. If the tracer agrees on ports, the version has `named` so many of its own.
    pub fn claim(named: Option<usize>, is_worker: bool) -> io::Result<Self> {
        let count = named.map_or(0, |named| named + if is_worker { WORKER_SPARES } else { SPARES });
        let spares = (0..count).map(|_| Port::claim()).collect::<io::Result<_>>()?;
        let main = Arc::new(Port::claim()?);
        Ok(Self { main, spares, exposed: ExposedPorts::default(), own_exposed: Vec::new() })
    }

    /// Adds the ports of all further images. This one exposes `own`, and the first is its main one.
    pub fn sharing(self, exposed: &ExposedPorts, own: &[u16]) -> Self {
        let own = Vec::from_iter(own.iter().filter_map(|seen| exposed.0.get(seen)));
        Self {
            main: own.first().map_or(self.main, |first| Arc::clone(first)),
            exposed: exposed.clone(),
            own_exposed: own.iter().map(|port| port.number()).collect(),
            spares: self.spares,
        }
    }

    /// Returns all real ports on which it may listen.
    pub fn own(&self) -> Vec<u16> {
        [self.spares(), vec![self.main.number()], self.own_exposed.clone()].concat()
    }

    /// Returns the numbers of the spare ports.
    pub fn spares(&self) -> Vec<u16> {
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
