//! Says how to reach an instance, and looks for the address on which a starting program listens.

use super::{
    sandbox::network::Inside,
    subnet::{BRIDGE_PEER, BRIDGE_PEER_V6},
};
use quorate_client::Endpoint;
use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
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
        source: Option<IpAddr>,
        target: SocketAddr,
    },
}

impl From<Endpoint> for InstanceAddress {
    fn from(endpoint: Endpoint) -> Self {
        Self(Way::Machine(endpoint))
    }
}

impl InstanceAddress {
    pub(super) fn private(network: &Arc<Inside>, target: SocketAddr, is_bridged: bool) -> Self {
        let peer = if target.is_ipv4() { BRIDGE_PEER.into() } else { BRIDGE_PEER_V6.into() };
        let source = is_bridged.then_some(peer);
        Self(Way::Private { network: Arc::downgrade(network), source, target })
    }

    /// Opens a connection to the instance.
    pub async fn connect(&self) -> io::Result<TcpStream> {
        match &self.0 {
            Way::Machine(endpoint) => TcpStream::connect(endpoint.address()).await,
            Way::Private { network, source, target } => {
                let network = network.upgrade().ok_or(io::ErrorKind::ConnectionRefused)?;
                network.connect(*source, *target).await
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
            Way::Private { target, .. } => Some(target.port()),
        }
    }
}

/// No HTTP client takes the scheme of a private address.
impl fmt::Display for InstanceAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Way::Machine(endpoint) => write!(f, "http://{}", endpoint.authority()),
            Way::Private { target, .. } => write!(f, "private://{target}"),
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
    has_fallen_back: bool,
}

impl AddressSearch {
    pub(super) fn new(candidates: Vec<InstanceAddress>) -> Self {
        Self { candidates, has_seen_listener: false, has_fallen_back: false }
    }

    pub(super) async fn attempt(&mut self, listens: impl Fn() -> bool) -> Option<InstanceAddress> {
        let tried = if self.has_seen_listener { usize::MAX } else { 1 };
        for (rank, candidate) in self.candidates.iter().enumerate().take(tried) {
            if candidate.connect().await.is_ok() {
                self.has_fallen_back = rank > 0;
                return Some(candidate.clone());
            }
        }
        self.has_seen_listener = listens();
        None
    }

    /// Returns the preferred address, if the program has opened it only after a fallback.
    pub(super) async fn improve(&self) -> Option<InstanceAddress> {
        let preferred = self.candidates.first().filter(|_first| self.has_fallen_back)?;
        preferred.connect().await.ok().and(Some(preferred.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[tokio::test]
    async fn a_fallback_is_chosen_only_if_the_preferred_address_stays_closed() {
        let claim = crate::program::Port::claim().unwrap();
        let hosts = ["127.0.0.1", "127.0.0.2"].map(|host| format!("{host}:{}", claim.number()));
        let candidates = hosts.iter().map(|host| Endpoint::parse(host).unwrap().into());
        let mut search = AddressSearch::new(candidates.collect());
        let host = |found: Option<InstanceAddress>| Some(found?.on_machine()?.address().to_owned());
        assert_eq!(host(search.attempt(|| false).await), None);
        let _fallback = TcpListener::bind(&hosts[1]).unwrap();
        assert_eq!(host(search.attempt(|| true).await), None);
        assert_eq!(host(search.attempt(|| true).await).as_ref(), Some(&hosts[1]));
        assert_eq!(host(search.improve().await), None);
        let _preferred = TcpListener::bind(&hosts[0]).unwrap();
        assert_eq!(host(search.improve().await).as_ref(), Some(&hosts[0]));
        assert_eq!(host(search.attempt(|| true).await).as_ref(), Some(&hosts[0]));
        assert_eq!(host(search.improve().await), None);
    }
}
