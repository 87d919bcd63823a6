//! Bounds the requests that only wait for an event. They do no work, so they have their own limit.
//!
//! At that limit, the address with the most waits loses its oldest one. Refusing the new wait
//! instead would let a few connections shut out all other clients.

use quorate_system::locked;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::{Arc, Mutex},
};
use tokio::sync::oneshot;

/// The waits of one listener.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waits(Arc<Mutex<WaitTable>>);

#[derive(Debug, Default)]
struct WaitTable {
    /// Each address's waits, oldest first. Dropping a sender ends its wait.
    by_address: HashMap<IpAddr, OwnWaits>,
    by_count: BTreeSet<Rank>,
    count: usize,
    begun: u64,
}

type OwnWaits = BTreeMap<u64, oneshot::Sender<()>>;

/// Orders the addresses. The last one loses a wait.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Rank {
    count: usize,
    oldest: Reverse<Option<u64>>,
    address: IpAddr,
}

impl Rank {
    fn of(address: IpAddr, own: &OwnWaits) -> Self {
        Self { count: own.len(), oldest: Reverse(own.keys().next().copied()), address }
    }
}

/// Counts a wait until it is dropped.
#[derive(Debug)]
pub(crate) struct WaitPermit {
    waits: Waits,
    address: IpAddr,
    number: u64,
    displaced: oneshot::Receiver<()>,
}

impl Waits {
    /// Begins a wait, and ends another one if there would be more than `max`.
    pub(crate) fn begin(&self, address: IpAddr, max: usize) -> WaitPermit {
        let (sender, displaced) = oneshot::channel();
        let mut table = locked(&self.0);
        table.begun += 1;
        let number = table.begun;
        table.change(address, |own| _ = own.insert(number, sender));
        if table.count > max
            && let Some(largest) = table.by_count.last().copied()
        {
            table.change(largest.address, |own| _ = own.pop_first());
        }
        WaitPermit { waits: self.clone(), address, number, displaced }
    }

    pub(crate) fn count(&self) -> usize {
        locked(&self.0).count
    }
}

impl WaitTable {
    fn change(&mut self, address: IpAddr, edit: impl FnOnce(&mut OwnWaits)) {
        let mut own = self.by_address.remove(&address).unwrap_or_default();
        self.by_count.remove(&Rank::of(address, &own));
        self.count -= own.len();
        edit(&mut own);
        self.count += own.len();
        if !own.is_empty() {
            self.by_count.insert(Rank::of(address, &own));
            self.by_address.insert(address, own);
        }
    }
}

impl WaitPermit {
    /// Returns once another wait has taken this one's room.
    pub(crate) async fn displaced(&mut self) {
        let _ = (&mut self.displaced).await;
    }
}

impl Drop for WaitPermit {
    fn drop(&mut self) {
        locked(&self.waits.0).change(self.address, |own| _ = own.remove(&self.number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot::error::TryRecvError;

    fn is_displaced(permit: &mut WaitPermit) -> bool {
        permit.displaced.try_recv() == Err(TryRecvError::Closed)
    }

    #[test]
    fn among_equal_addresses_the_oldest_wait_ends() {
        let waits = Waits::default();
        let mut permits = [2, 1, 3].map(|host| waits.begin([10, 0, 0, host].into(), 2));
        assert_eq!(permits.each_mut().map(is_displaced), [true, false, false]);
    }

    #[test]
    fn the_address_with_the_most_waits_loses_its_oldest() {
        let waits = Waits::default();
        let mut permits = [1, 2, 2, 2, 3].map(|host| waits.begin([10, 0, 0, host].into(), 3));
        assert_eq!(permits.each_mut().map(is_displaced), [false, true, true, false, false]);
        assert_eq!(waits.count(), 3);
        drop(permits);
        let table = locked(&waits.0);
        assert!(table.count == 0 && table.by_address.is_empty() && table.by_count.is_empty());
    }
}
