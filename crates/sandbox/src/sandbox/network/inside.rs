//! The replica's way into a network: sockets from the program's namespace, and who listens.

use super::{
    NetworkPlace, NetworkPlan,
    channel::{self, Family, Report},
};
use crate::listener::Listener;
use quorate_system::{locked, sockets::ListenerSource};
use quorate_version::subnet::Position;
use rustix::net::sockopt;
use serde::de::DeserializeOwned;
use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    os::fd::{OwnedFd, RawFd},
    sync::Mutex,
};
use tokio::{
    io::Interest,
    net::{TcpSocket, TcpStream, UnixStream},
};

/// The replica's descriptors for one network. Dropping them ends its holder.
#[derive(Debug)]
pub struct Inside {
    plan: NetworkPlan,
    holder: u32,
    /// By position: the holder's descriptor for each namespace, and the source of its listeners.
    namespaces: Vec<(RawFd, Mutex<ListenerSource>)>,
    stock: tokio::sync::Mutex<Stock>,
    _kept_open: Vec<OwnedFd>,
}

#[derive(Debug)]
struct Stock {
    channel: OwnedFd,
    sockets: BTreeMap<Family, Vec<OwnedFd>>,
}

async fn receive<T: DeserializeOwned>(channel: &OwnedFd) -> io::Result<(T, Vec<OwnedFd>)> {
    let watched = UnixStream::from_std(channel.try_clone()?.into())?;
    watched.async_io(Interest::READABLE, || channel::receive(channel)).await
}

impl Stock {
    /// It is safe to cancel this, because each response names its family.
    async fn take(&mut self, family: Family) -> io::Result<OwnedFd> {
        if self.sockets.get(&family).is_none_or(Vec::is_empty) {
            channel::send(&self.channel, &family, &[])?;
            loop {
                let (sent, sockets) = receive(&self.channel).await?;
                self.sockets.insert(sent, sockets);
                if sent == family {
                    break;
                }
            }
        }
        let socket = self.sockets.get_mut(&family).and_then(Vec::pop);
        socket.ok_or_else(|| io::Error::other("its network has no socket to spare"))
    }
}

impl Inside {
    /// Returns the replica's end of a channel, and the holder's standard input.
    pub fn channel() -> io::Result<(OwnedFd, OwnedFd)> {
        channel::pair()
    }

    /// Waits until a holder has made its network. The inner error says why the machine refuses.
    pub async fn wait_for(
        holder: u32,
        plan: NetworkPlan,
        channel: OwnedFd,
    ) -> io::Result<Result<Self, String>> {
        let (reports, descriptors) = match receive::<Report>(&channel).await? {
            (Ok(reports), descriptors) => (reports, descriptors),
            (Err(reason), _none) => return Ok(Err(reason)),
        };
        let mut descriptors = descriptors.into_iter();
        let mut namespaces = Vec::new();
        for report in reports {
            let source = Vec::from_iter(descriptors.by_ref().take(report.source_descriptors));
            if source.len() < report.source_descriptors {
                return Err(io::Error::other("this process may open no further files"));
            }
            let source = ListenerSource::from_descriptors(source);
            namespaces.push((report.descriptor, Mutex::new(source)));
        }
        let stock = Stock { channel, sockets: BTreeMap::new() }.into();
        Ok(Ok(Self { plan, holder, namespaces, stock, _kept_open: descriptors.collect() }))
    }

    fn namespace(&self, position: Position) -> Option<&(RawFd, Mutex<ListenerSource>)> {
        match self.plan {
            NetworkPlan::Own(_) => self.namespaces.get(usize::from(position.0)),
            NetworkPlan::Shared { .. } => self.namespaces.first(),
        }
    }

    /// Returns what a guard needs to join the namespace of one image.
    pub fn place(&self, position: Position) -> io::Result<NetworkPlace> {
        let (descriptor, _source) = self.namespace(position).ok_or(io::ErrorKind::NotFound)?;
        let own = match &self.plan {
            NetworkPlan::Own(subnet) => Some((subnet.seen_from(position), position)),
            NetworkPlan::Shared { .. } => None,
        };
        Ok(NetworkPlace { holder: self.holder, descriptor: *descriptor, own })
    }

    /// Returns the TCP listeners in an image's namespace.
    pub fn listeners(&self, position: Position) -> Vec<Listener> {
        let Some((_descriptor, source)) = self.namespace(position) else { return Vec::new() };
        let sockets = locked(source).listeners();
        // Not every member's kernel tells the device, and all must wait for the same listeners.
        sockets.into_iter().map(|socket| Listener { device: None, ..socket.into() }).collect()
    }

    /// Connects from the program's namespace, with the address `source` if there is one.
    pub async fn connect(
        &self,
        source: Option<IpAddr>,
        target: SocketAddr,
    ) -> io::Result<TcpStream> {
        let family = if target.is_ipv4() { Family::Ipv4 } else { Family::Ipv6 };
        let socket = self.stock.lock().await.take(family).await?;
        let socket = TcpSocket::from_std_stream(socket.into());
        if let Some(source) = source {
            // IPv6 binds only an address that a device has.
            if source.is_ipv6() {
                sockopt::set_ipv6_freebind(&socket, true)?;
            }
            socket.bind((source, 0).into())?;
        }
        socket.connect(target).await
    }
}
