//! Counts and limits the connections, requests and body bytes in progress.
//!
//! Dropping a permit releases its quota, so no code path can forget to release it.

use crate::{
    codes,
    limits::Limits,
    waits::{WaitPermit, Waits},
};
use quorate_types::Refusal;
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// The counts for one listener.
#[derive(Debug, Default)]
pub(crate) struct Quota {
    connections: AtomicUsize,
    in_flight: AtomicUsize,
    body_bytes: AtomicUsize,
    /// Responses are counted apart, so that slow downloads block no upload.
    response_bytes: AtomicUsize,
    clients: Mutex<HashMap<IpAddr, Client>>,
    waits: Waits,
}

/// The counts for one client address.
#[derive(Debug, Default)]
struct Client {
    connections: usize,
    in_flight: Arc<AtomicUsize>,
}

impl Quota {
    /// Returns a permit for a new connection, or `None` at the limit.
    pub(crate) fn connect(
        self: &Arc<Self>,
        peer: IpAddr,
        limits: &Limits,
    ) -> Option<ConnectionPermit> {
        (self.connections() < limits.connections_max).then(|| self.connect_anyway(peer))
    }

    /// Returns a permit regardless of the limit, for a connection that replaces another.
    pub(crate) fn connect_anyway(self: &Arc<Self>, peer: IpAddr) -> ConnectionPermit {
        self.connections.fetch_add(1, Relaxed);
        let address = client_address(peer);
        let mut clients = self.clients();
        let client = clients.entry(address).or_default();
        client.connections += 1;
        ConnectionPermit { quota: self.clone(), address, in_flight: client.in_flight.clone() }
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Relaxed)
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Relaxed)
    }

    pub(crate) fn waits(&self) -> usize {
        self.waits.count()
    }

    fn clients(&self) -> MutexGuard<'_, HashMap<IpAddr, Client>> {
        // The map is consistent between any two statements, so a poisoned lock is harmless.
        quorate_system::locked(&self.clients)
    }
}

/// Counts a connection as open.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    quota: Arc<Quota>,
    address: IpAddr,
    in_flight: Arc<AtomicUsize>,
}

impl ConnectionPermit {
    /// Returns a permit for a request on this connection.
    pub(crate) fn start_request(&self, limits: &Limits) -> Result<RequestPermit, Refusal> {
        let client_max = limits.in_flight_per_client_max;
        if !try_add(&self.in_flight, 1, client_max) {
            let detail = format!("{client_max} requests from this client address are in progress");
            return Err(codes::CLIENT_BUSY.refusal(detail));
        }
        if !try_add(&self.quota.in_flight, 1, limits.in_flight_max) {
            self.in_flight.fetch_sub(1, Relaxed);
            return Err(codes::GATEWAY_BUSY.refusal("too many requests are in progress"));
        }
        Ok(RequestPermit {
            quota: self.quota.clone(),
            client: self.in_flight.clone(),
            response_bytes: 0,
            is_counted: true,
        })
    }

    /// Counts a request as waiting instead of in progress.
    pub(crate) fn start_wait(&self, request: &mut RequestPermit, limits: &Limits) -> WaitPermit {
        request.stop_counting();
        self.quota.waits.begin(self.address, limits.waits_max())
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.quota.connections.fetch_sub(1, Relaxed);
        let mut clients = self.quota.clients();
        if let Some(client) = clients.get_mut(&self.address) {
            client.connections -= 1;
            if client.connections == 0 {
                clients.remove(&self.address);
            }
        }
    }
}

/// Counts a request as in progress.
#[derive(Debug)]
pub(crate) struct RequestPermit {
    quota: Arc<Quota>,
    client: Arc<AtomicUsize>,
    response_bytes: usize,
    is_counted: bool,
}

impl RequestPermit {
    fn stop_counting(&mut self) {
        if std::mem::take(&mut self.is_counted) {
            self.quota.in_flight.fetch_sub(1, Relaxed);
            self.client.fetch_sub(1, Relaxed);
        }
    }

    /// Counts a response's bytes until they are sent. A small one fits into the socket's buffer.
    pub(crate) fn charge_response(&mut self, bytes: usize, limits: &Limits) -> Result<(), Refusal> {
        let max = limits.in_flight_body_bytes_max;
        if bytes > 64 << 10 {
            if !try_add(&self.quota.response_bytes, bytes.min(max), max) {
                let detail = "the response was ready, but too many bytes wait to be sent";
                return Err(codes::RESPONSE_DROPPED.refusal(detail));
            }
            self.response_bytes += bytes.min(max);
        }
        Ok(())
    }

    /// Refuses a request for another group if three quarters of any limit are in use. Otherwise a
    /// group that hangs would block the tenants of this one.
    pub(crate) fn check_may_forward(
        &self,
        body: &BodyPermit,
        limits: &Limits,
    ) -> Result<(), Refusal> {
        let is_past = |used: &AtomicUsize, own: usize, max: usize| {
            own > 0 && used.load(Relaxed) > own.max(Limits::forwarded_share(max))
        };
        if is_past(&self.quota.in_flight, 1, limits.in_flight_max)
            || is_past(&self.client, 1, limits.in_flight_per_client_max)
            || is_past(&self.quota.body_bytes, body.reserved, limits.in_flight_body_bytes_max)
        {
            return Err(codes::GATEWAY_BUSY.refusal("no room is left for requests to other groups"));
        }
        Ok(())
    }

    /// Returns an empty permit for this request's body.
    pub(crate) fn body_permit(&self) -> BodyPermit {
        BodyPermit { quota: self.quota.clone(), reserved: 0 }
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.stop_counting();
        self.quota.response_bytes.fetch_sub(self.response_bytes, Relaxed);
    }
}

/// Counts the body bytes that one request keeps in memory.
#[derive(Debug)]
pub(crate) struct BodyPermit {
    quota: Arc<Quota>,
    reserved: usize,
}

impl BodyPermit {
    /// Grows the reservation to a total of `bytes`.
    pub(crate) fn reserve(&mut self, bytes: usize, limits: &Limits) -> Result<(), Refusal> {
        let more = bytes.saturating_sub(self.reserved);
        if !try_add(&self.quota.body_bytes, more, limits.in_flight_body_bytes_max) {
            return Err(codes::GATEWAY_BUSY.refusal("too many body bytes are in progress"));
        }
        self.reserved += more;
        Ok(())
    }
}

impl Drop for BodyPermit {
    fn drop(&mut self) {
        self.quota.body_bytes.fetch_sub(self.reserved, Relaxed);
    }
}

/// Adds to a counter, unless the sum exceeds `max`. Returns whether it did.
fn try_add(counter: &AtomicUsize, amount: usize, max: usize) -> bool {
    let before = counter.fetch_add(amount, Relaxed);
    let fits = before.checked_add(amount).is_some_and(|after| after <= max);
    if !fits {
        counter.fetch_sub(amount, Relaxed);
    }
    fits
}

/// Returns the key for a client: its IPv4 address, or the /64 that an IPv6 subscriber usually has.
pub(crate) fn client_address(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::from([a, b, c, d, 0, 0, 0, 0])
        }
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        Limits {
            connections_max: 2,
            in_flight_max: 3,
            in_flight_per_client_max: 2,
            in_flight_body_bytes_max: 100,
            ..Limits::default()
        }
    }

    #[test]
    fn dropping_a_permit_releases_its_quota() {
        let (quota, limits) = (Arc::new(Quota::default()), limits());
        let first = quota.connect([10, 0, 0, 1].into(), &limits).unwrap();
        let second = quota.connect([10, 0, 0, 2].into(), &limits).unwrap();
        assert!(quota.connect([10, 0, 0, 3].into(), &limits).is_none());
        let held = [first.start_request(&limits).unwrap(), first.start_request(&limits).unwrap()];
        assert_eq!(first.start_request(&limits).unwrap_err().status, 429);
        let last = second.start_request(&limits).unwrap();
        assert_eq!(second.start_request(&limits).unwrap_err().status, 503);
        assert_eq!(quota.in_flight(), 3);
        let mut body_permit = last.body_permit();
        body_permit.reserve(60, &limits).unwrap();
        body_permit.reserve(100, &limits).unwrap();
        assert_eq!(held[0].body_permit().reserve(1, &limits).unwrap_err().code, "gateway-busy");
        drop((held, last, body_permit, first, second));
        assert_eq!((quota.in_flight(), quota.connections()), (0, 0));
        assert_eq!(quota.body_bytes.load(Relaxed), 0);
        assert!(quota.clients().is_empty());
    }

    #[test]
    fn connections_of_one_client_share_its_quota() {
        let (quota, limits) = (Arc::new(Quota::default()), limits());
        let one = quota.connect("2001:db8::1".parse().unwrap(), &limits).unwrap();
        let two = quota.connect("2001:db8::ffff".parse().unwrap(), &limits).unwrap();
        let _held = (one.start_request(&limits).unwrap(), two.start_request(&limits).unwrap());
        assert!(one.start_request(&limits).is_err());
        drop(two);
        assert!(one.start_request(&limits).is_err());
    }

    #[test]
    fn requests_for_other_groups_leave_a_quarter_of_each_limit() {
        let limits = Limits { in_flight_max: 4, in_flight_per_client_max: 9, ..limits() };
        for (bodies, expected) in [(&[0; 4][..], 3), (&[30; 3], 2), (&[100, 0], 2)] {
            let connection = Arc::new(Quota::default()).connect_anyway([10, 0, 0, 1].into());
            let forward = |bytes: &usize| {
                let request = connection.start_request(&limits).unwrap();
                let mut body = request.body_permit();
                body.reserve(*bytes, &limits).unwrap();
                request.check_may_forward(&body, &limits).ok().map(|()| (request, body))
            };
            let held: Vec<_> = bodies.iter().filter_map(forward).collect();
            assert_eq!(held.len(), expected);
        }
    }
}
