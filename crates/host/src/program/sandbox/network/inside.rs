//! The replica's way into a network: sockets from the program's namespace, and each one's tables.

use super::{
    NetworkPlace, NetworkPlan,
    channel::{self, Family, Report},
};
use crate::{
    listener::{Listener, SocketTables},
    program::subnet::Position,
};
use quorate_system::locked;
use rustix::net::sockopt;
use serde::de::DeserializeOwned;
use std::{
    collections::BTreeMap,
    fs::File,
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
pub(crate) struct Inside {
    plan: NetworkPlan,
    holder: u32,
    /// By position: the holder's descriptor for each namespace, and its tables.
    namespaces: Vec<(RawFd, Mutex<SocketTables>)>,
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
    pub(crate) fn channel() -> io::Result<(OwnedFd, OwnedFd)> {
        channel::pair()
    }

    /// Waits until a holder has made its network. The inner error says why the machine refuses.
    pub(crate) async fn wait_for(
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
            let tables = Vec::from_iter(descriptors.by_ref().take(report.tables).map(File::from));
            if tables.len() < report.tables {
                return Err(io::Error::other("this process may open no further files"));
            }
            namespaces.push((report.descriptor, Mutex::new(SocketTables(tables))));
        }
        let stock = Stock { channel, sockets: BTreeMap::new() }.into();
        Ok(Ok(Self { plan, holder, namespaces, stock, _kept_open: descriptors.collect() }))
    }

    fn namespace(&self, position: Position) -> Option<&(RawFd, Mutex<SocketTables>)> {
        match self.plan {
            NetworkPlan::Own(_) => self.namespaces.get(usize::from(position.0)),
            NetworkPlan::Shared { .. } => self.namespaces.first(),
        }
    }

    pub(crate) fn place(&self, position: Position) -> io::Result<NetworkPlace> {
        let (descriptor, _tables) = self.namespace(position).ok_or(io::ErrorKind::NotFound)?;
        let own = match &self.plan {
            NetworkPlan::Own(subnet) => Some((subnet.clone(), position)),
            NetworkPlan::Shared { .. } => None,
        };
        Ok(NetworkPlace { holder: self.holder, descriptor: *descriptor, own })
    }

    /// Returns the TCP listeners in an image's namespace.
    pub(crate) fn listeners(&self, position: Position) -> Vec<Listener> {
        let tables = self.namespace(position).map(|(_descriptor, tables)| locked(tables));
        tables.map(|tables| tables.listeners()).unwrap_or_default()
    }

    /// Connects from the program's namespace, with the address `source` if there is one.
    pub(crate) async fn connect(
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
