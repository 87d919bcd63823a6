//! Decides when a further image in a network of its own has started.
//!
//! That is when other images can reach all of its ports. But `EXPOSE` is only documentation, so
//! unless its version names them, the start also goes on after a quiet time. Real time never
//! decides, or a slow member's program would find fewer ports open.

use quorate_sandbox::{Listener, MissingPorts, descendants::is_tree_busy};
use std::{collections::BTreeSet, net::SocketAddr, time::Duration};
use tokio::time::Instant;

/// How long an image may go without a new listener.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(45);

/// Returns what an image lacks of the `expected` ports, or `None` if others can reach them all.
pub(super) fn find_missing(
    image: &str,
    expected: &[u16],
    listeners: &[Listener],
) -> Option<MissingPorts> {
    let ports = |is_reachable: bool| {
        let listeners = listeners.iter().filter(|it| it.is_reachable() == is_reachable);
        BTreeSet::from_iter(listeners.map(|listener| listener.address.port()))
    };
    let expected = BTreeSet::from_iter(expected.iter().copied());
    let open = ports(true);
    let closed = &expected - &open;
    let on_loopback = &closed & &ports(false);
    // Its other ports may be those of a cluster, or of a debugger.
    let open = if open.is_disjoint(&expected) { open } else { &open & &expected };
    (!closed.is_empty()).then(|| MissingPorts {
        image: image.to_owned(),
        closed,
        on_loopback,
        open,
    })
}

/// Follows one image's listeners, on a clock that stands still while the instance works.
pub(super) struct PortWatch<'a> {
    expected: &'a [u16],
    seen: BTreeSet<SocketAddr>,
    last_new: Option<Duration>,
}

impl<'a> PortWatch<'a> {
    pub(super) fn new(expected: &'a [u16]) -> Self {
        Self { expected, seen: BTreeSet::new(), last_new: None }
    }

    /// Returns the time at which the start goes on, unless the listeners change before.
    pub(super) fn end(&mut self, listeners: &[Listener], now: Duration) -> Duration {
        let Some(missing) = find_missing("", self.expected, listeners) else { return now };
        let known = self.seen.len();
        self.seen.extend(listeners.iter().map(|listener| listener.address));
        if self.seen.len() > known {
            self.last_new = None;
        }
        let last_new = *self.last_new.get_or_insert(now);
        // An entrypoint runs such a server while it creates the database.
        let is_temporary = !missing.on_loopback.is_empty()
            && self.expected.iter().all(|port| missing.closed.contains(port));
        if is_temporary { Duration::MAX } else { last_new + QUIET_TIME }
    }
}

/// Adds up the time in which no process below some guards works.
#[derive(Default)]
pub(super) struct RestClock {
    total: Duration,
    /// When it last found them all asleep, unless one has worked since.
    last_rest: Option<Instant>,
}

impl RestClock {
    /// Returns the time so far. Only the time between two looks that find rest counts.
    pub(super) fn look(&mut self, guards: &[u32]) -> Duration {
        let is_busy = guards.iter().any(|guard| is_tree_busy(guard.cast_signed()));
        let rest = (!is_busy).then(Instant::now);
        if let Some((earlier, later)) = self.last_rest.zip(rest) {
            self.total += later - earlier;
        }
        self.last_rest = rest;
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listeners(addresses: &str) -> Vec<Listener> {
        let of = |text: &str| Listener { inode: 0, address: text.parse().unwrap(), device: None };
        addresses.split_whitespace().map(of).collect()
    }

    #[test]
    fn a_start_waits_for_all_ports_or_for_a_quiet_time_after_the_last_new_one() {
        let mut watch = PortWatch::new(&[80, 443]);
        for (addresses, now, end) in [
            ("", 1, 46),
            ("", 9, 46),
            ("127.0.0.1:80", 10, u64::MAX),
            ("", 20, 55),
            ("0.0.0.0:80", 30, 75),
            ("0.0.0.0:80 127.0.0.1:443", 40, 85),
            ("0.0.0.0:80 127.0.0.1:443", 90, 85),
            ("[::]:80 172.18.0.3:443", 91, 91),
        ] {
            let found = watch.end(&listeners(addresses), Duration::from_secs(now));
            assert_eq!(found.as_secs(), end, "{addresses} at {now}");
        }
    }

    #[test]
    fn the_advice_names_the_exposed_ports_that_are_open_or_else_all_others() {
        let open = |addresses| find_missing("db", &[80, 443], &listeners(addresses)).unwrap().open;
        assert_eq!(open("0.0.0.0:80 0.0.0.0:9000"), [80].into());
        assert_eq!(open("0.0.0.0:81 127.0.0.1:80"), [81].into());
    }
}
