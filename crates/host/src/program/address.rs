//! Says how to reach an instance, and looks for the address on which a starting program listens.

use quorate_client::Endpoint;
use quorate_sandbox::Inside;
use quorate_version::subnet::{Peer, Position};
use std::{
    fmt,
    io::{self, ErrorKind},
    net::IpAddr,
    sync::{Arc, Weak},
};
use tokio::net::TcpStream;

/// Where an instance listens. An address in a private network is somebody else's on the machine,
/// so this type does not give it out.
#[derive(Clone, Debug)]
pub struct InstanceAddress(Way);

#[derive(Clone, Debug)]
enum Way {
    Machine(Endpoint),
    /// The network ends with its program, however long this value lives.
    Private {
        network: Weak<Inside>,
        /// Each connection goes to the first that is open. So the program's state decides, and not
        /// the moment at which the replica has first found it.
        hosts: Arc<[IpAddr]>,
        port: u16,
        /// Without one, a connection comes from the address that it goes to.
        peer: Option<Peer>,
    },
}

impl From<Endpoint> for InstanceAddress {
    fn from(endpoint: Endpoint) -> Self {
        Self(Way::Machine(endpoint))
    }
}

impl InstanceAddress {
    pub(super) fn private(
        network: &Arc<Inside>,
        hosts: &[IpAddr],
        port: u16,
        peer: Option<Peer>,
    ) -> Self {
        let network = Arc::downgrade(network);
        Self(Way::Private { network, hosts: hosts.into(), port, peer })
    }

    /// Opens a connection to the instance.
    pub async fn connect(&self) -> io::Result<TcpStream> {
        match &self.0 {
            Way::Machine(endpoint) => TcpStream::connect(endpoint.address()).await,
            Way::Private { network, hosts, port, peer } => {
                let network = network.upgrade().ok_or(ErrorKind::ConnectionRefused)?;
                for host in hosts.iter() {
                    let from = peer.map(|peer| peer.towards(*host));
                    match network.connect(from, (*host, *port).into()).await {
                        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
                        result => return result,
                    }
                }
                Err(ErrorKind::ConnectionRefused.into())
            }
        }
    }

    /// Returns `None` if only this process can reach the instance.
    #[must_use]
    pub fn on_machine(&self) -> Option<&Endpoint> {
        match &self.0 {
            Way::Machine(endpoint) => Some(endpoint),
            Way::Private { .. } => None,
        }
    }

    /// Returns the port on which the instance really listens.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        match &self.0 {
            Way::Machine(endpoint) => endpoint.address().rsplit(':').next()?.parse().ok(),
            Way::Private { port, .. } => Some(*port),
        }
    }
}

/// No HTTP client takes the scheme of a private address.
impl fmt::Display for InstanceAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Way::Machine(endpoint) => write!(f, "http://{}", endpoint.authority()),
            Way::Private { port, .. } => {
                write!(f, "private://{}:{port}", Position::PROGRAM.address())
            }
        }
    }
}

/// Looks for the address on which a starting program listens.
///
/// The program sees that address, so all instances must get the same one. The fallbacks are for
/// programs that listen only there. They are tried only if the previous attempt saw a listener, or
/// a program that opens two addresses between two connections would get one by chance.
pub(super) struct AddressSearch {
    /// The preferred one comes first.
    candidates: Vec<InstanceAddress>,
    has_seen_listener: bool,
}

impl AddressSearch {
    pub(super) fn new(candidates: Vec<InstanceAddress>) -> Self {
        Self { candidates, has_seen_listener: false }
    }

    pub(super) async fn attempt(&mut self, listens: impl Fn() -> bool) -> Option<InstanceAddress> {
        let tried = if self.has_seen_listener { usize::MAX } else { 1 };
        for candidate in self.candidates.iter().take(tried) {
            if candidate.connect().await.is_ok() {
                return Some(candidate.clone());
            }
        }
        self.has_seen_listener = listens();
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[tokio::test]
    async fn a_fallback_is_chosen_only_if_the_preferred_address_stays_closed() {
        let claim = quorate_sandbox::Port::claim().unwrap();
        let hosts = ["127.0.0.1", "127.0.0.2"].map(|host| format!("{host}:{}", claim.number()));
        let candidates = hosts.iter().map(|host| Endpoint::parse(host).unwrap().into());
        let mut search = AddressSearch::new(candidates.collect());
        let host = |found: Option<InstanceAddress>| Some(found?.on_machine()?.address().to_owned());
        assert_eq!(host(search.attempt(|| false).await), None);
        let _fallback = TcpListener::bind(&hosts[1]).unwrap();
        assert_eq!(host(search.attempt(|| true).await), None);
        assert_eq!(host(search.attempt(|| true).await).as_ref(), Some(&hosts[1]));
        let _preferred = TcpListener::bind(&hosts[0]).unwrap();
        assert_eq!(host(search.attempt(|| true).await).as_ref(), Some(&hosts[0]));
    }
}
