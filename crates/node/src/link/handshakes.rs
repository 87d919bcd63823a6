//! Limits the handshakes in progress, in total and per address.
//!
//! Anybody who reaches the replica listener can begin a handshake, so these limits bound what an
//! unknown peer can occupy. Above them the oldest handshake is evicted, preferably one of the same
//! address. A member needs only milliseconds, so it gets through while others hold theirs open.

use quorate_system::locked;
use std::{
    collections::VecDeque,
    net::IpAddr,
    sync::{Arc, Mutex},
};
use tokio::sync::oneshot;

/// How many handshakes may be in progress at one time.
pub(super) const HANDSHAKES_MAX: usize = 64;

/// How many of them may be with one address.
pub(super) const HANDSHAKES_PER_ADDRESS_MAX: usize = 16;

/// The handshakes in progress.
#[derive(Default)]
pub(super) struct Handshakes(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    next: u64,
    /// Oldest first.
    handshakes: VecDeque<Handshake>,
}

struct Handshake {
    number: u64,
    address: IpAddr,
    /// Dropped when the handshake is evicted.
    _held: oneshot::Sender<()>,
}

/// Counts as one handshake until it is dropped.
pub(super) struct Permit {
    all: Arc<Handshakes>,
    number: u64,
    evicted: oneshot::Receiver<()>,
}

impl Handshakes {
    /// Begins a handshake. Evicts an older one if there are too many.
    pub(super) fn begin(self: &Arc<Self>, from: IpAddr) -> Permit {
        let address = network_of(from);
        let (held, evicted) = oneshot::channel();
        let mut pending = locked(&self.0);
        let number = pending.next;
        pending.next += 1;
        let all = &mut pending.handshakes;
        let same: Vec<_> = (0..all.len()).filter(|at| all[*at].address == address).collect();
        if same.len() >= HANDSHAKES_PER_ADDRESS_MAX {
            all.remove(same[0]);
        } else if all.len() >= HANDSHAKES_MAX {
            all.pop_front();
        }
        all.push_back(Handshake { number, address, _held: held });
        Permit { all: Arc::clone(self), number, evicted }
    }
}

impl Permit {
    /// Completes when a newer handshake evicts this one.
    pub(super) async fn evicted(&mut self) {
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        locked(&self.all.0).handshakes.retain(|handshake| handshake.number != self.number);
    }
}

/// Maps an IPv6 address to its /64 network, because one host usually controls all of that.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.into(),
        IpAddr::V6(v6) => std::net::Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn is_evicted(permit: &mut Permit) -> bool {
        permit.evicted.try_recv() == Err(oneshot::error::TryRecvError::Closed)
    }

    #[test]
    fn an_address_above_its_limit_loses_its_own_oldest_handshakes() {
        let all = Arc::new(Handshakes::default());
        let mut other = all.begin(address("10.0.0.1"));
        let mut many: Vec<_> = (0..100).map(|_| all.begin(address("10.0.0.2"))).collect();
        assert!(!is_evicted(&mut other));
        let lost: Vec<_> = many.iter_mut().map(is_evicted).collect();
        let kept = 100 - HANDSHAKES_PER_ADDRESS_MAX;
        assert!(lost[..kept].iter().all(|lost| *lost) && !lost[kept..].contains(&true));
    }

    #[test]
    fn above_the_total_limit_the_oldest_handshakes_are_evicted() {
        let all = Arc::new(Handshakes::default());
        let from = |n: usize| address(&format!("10.0.{}.{}", n / 256, n % 256));
        let mut many: Vec<_> = (0..HANDSHAKES_MAX + 3).map(|n| all.begin(from(n))).collect();
        let lost: Vec<_> = many.iter_mut().map(is_evicted).collect();
        assert!(lost[..3].iter().all(|lost| *lost) && !lost[3..].contains(&true));
        drop(many);
        assert!(locked(&all.0).handshakes.is_empty(), "finished handshakes are removed");
    }

    #[test]
    fn neighbours_in_one_ipv6_network_are_one_address() {
        let same = |a, b| network_of(address(a)) == network_of(address(b));
        assert!(same("2001:db8::1", "2001:db8::ffff:2"));
        assert!(!same("2001:db8::1", "2001:db8:0:1::1"));
        assert!(same("::ffff:10.0.0.1", "10.0.0.1"));
        assert!(!same("10.0.0.1", "10.0.0.2"));
    }
}
