//! Shares a full listener's connections among client addresses.
//!
//! One address may use all connections, as a load balancer does. When another address connects
//! then, the one with the most connections loses one. So nobody can lock the others out.

use crate::{connection::Connection, quota::client_address};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::{Arc, Weak},
};
use tokio::task::{AbortHandle, Id};

/// How many of an address's oldest connections are searched for one without a request.
const SEARCHED_MAX: usize = 256;

/// The open connections of one listener.
#[derive(Default)]
pub(crate) struct Occupancy {
    /// Each address's connections, oldest first.
    by_address: HashMap<IpAddr, BTreeMap<u64, (AbortHandle, Weak<Connection>)>>,
    by_count: BTreeSet<(usize, IpAddr)>,
    by_task: HashMap<Id, (IpAddr, u64)>,
    accepted: u64,
}

impl Occupancy {
    pub(crate) fn add(&mut self, peer: IpAddr, task: AbortHandle, connection: &Arc<Connection>) {
        let address = client_address(peer);
        self.accepted += 1;
        self.by_task.insert(task.id(), (address, self.accepted));
        let own = self.by_address.entry(address).or_default();
        self.by_count.remove(&(own.len(), address));
        own.insert(self.accepted, (task, Arc::downgrade(connection)));
        self.by_count.insert((own.len(), address));
    }

    pub(crate) fn remove(&mut self, task: Id) {
        let Some((address, number)) = self.by_task.remove(&task) else { return };
        let own = self.by_address.entry(address).or_default();
        self.by_count.remove(&(own.len(), address));
        own.remove(&number);
        match own.len() {
            0 => _ = self.by_address.remove(&address),
            count => _ = self.by_count.insert((count, address)),
        }
    }

    /// Closes a connection of the address that has the most, unless `peer` would then have more.
    pub(crate) fn make_room_for(&mut self, peer: IpAddr) -> Option<()> {
        let own = self.by_address.get(&client_address(peer)).map_or(0, BTreeMap::len);
        let (_, largest) = self.by_count.last().filter(|(most, _)| *most > own + 1)?;
        let oldest = self.by_address.get(largest)?.values().take(SEARCHED_MAX);
        let (task, _) =
            oldest.min_by_key(|it| it.1.upgrade().is_some_and(|it| it.has_requests()))?;
        task.abort();
        self.remove(task.id());
        Some(())
    }
}
