//! The port at which a program is to listen.
//!
//! The program binds it itself, which may take seconds. Until then the system may give the port to
//! another replica on this machine, and both replicas would call one instance. So each also takes
//! the abstract Unix socket `@quorate-port-NUMBER`, a name that the kernel gives to one at a time.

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

/// A port of the loopback that no other program of Quorate's is given while this value lives.
#[derive(Debug)]
pub struct Port {
    number: u16,
    /// `None` where a sandbox allows no Unix sockets.
    _claim: Option<UnixDatagram>,
}

impl Port {
    /// Claims a port that nobody uses now. It must be an ephemeral port: confined programs cannot
    /// connect to those, which keeps instances apart.
    ///
    /// # Errors
    /// When there is none.
    pub fn claim() -> io::Result<Self> {
        for _ in 0..ATTEMPTS_MAX {
            let number = TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port();
            let name = SocketAddr::from_abstract_name(format!("quorate-port-{number}"))?;
            match UnixDatagram::bind_addr(&name) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                claim => return Ok(Self { number, _claim: claim.ok() }),
            }
        }
        Err(io::Error::other("other programs are about to listen at all free ports"))
    }

    /// Its number.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.number
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// The system chooses among some 7,000 ports: of 400, about 11 would come twice.
    #[test]
    fn no_port_is_claimed_twice_before_it_is_bound() {
        let ports: Vec<_> = (0..400).map(|_| Port::claim().unwrap()).collect();
        assert_eq!(ports.iter().map(Port::number).collect::<BTreeSet<_>>().len(), ports.len());
    }
}
