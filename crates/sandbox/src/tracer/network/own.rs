//! Watches an image in a network of its own. No port is renumbered there, and the kernel refuses
//! each call that would leave. So this only chooses the ports for port 0, and notices those calls.

use crate::{messages::TracedProgram, notices::Notice};
use quorate_version::{
    rules::mechanism::AGREED_PORT,
    subnet::{EPHEMERAL_PORTS, Subnet},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

pub(super) struct OwnNetwork {
    subnet: Subnet,
    /// The ports of the other images, with their names.
    other_ports: BTreeMap<u16, String>,
    /// The ports that it has bound, or is expected to. Entrypoints call those until they are open.
    own_ports: BTreeSet<u16>,
    last_chosen: u16,
}

impl OwnNetwork {
    pub(super) fn of(program: &TracedProgram) -> Option<Self> {
        Some(Self {
            subnet: program.subnet.clone()?,
            other_ports: program.other_ports.clone(),
            own_ports: program.expected_ports.iter().copied().collect(),
            last_chosen: AGREED_PORT,
        })
    }

    /// Returns the port after the last one. It must not depend on which earlier ones have closed.
    pub(super) fn choose_port(&mut self, is_free: fn(u16) -> bool) -> Option<u16> {
        let later = self.last_chosen + 1..*EPHEMERAL_PORTS.start();
        let mut all = later.chain(AGREED_PORT + 1..=self.last_chosen);
        self.last_chosen = all.find(|port| is_free(*port))?;
        Some(self.last_chosen)
    }

    /// Notes a TCP port. Returns what withdraws the notice of an earlier call to it.
    pub(super) fn on_bind(&mut self, port: u16) -> Option<Notice> {
        self.own_ports.insert(port).then_some(Notice::LoopbackOpened(port))
    }

    /// Returns a notice if a call cannot succeed.
    pub(super) fn on_call(&self, target: SocketAddr, is_tcp: bool) -> Option<Notice> {
        let port = target.port();
        match target.ip() {
            _ if self.subnet.mail.as_ref().is_some_and(|server| server.is_at(target)) => None,
            host if host.is_loopback() || host.is_unspecified() => {
                let is_open = self.own_ports.contains(&port) || EPHEMERAL_PORTS.contains(&port);
                let owner = self.other_ports.get(&port).cloned();
                (is_tcp && !is_open).then_some(Notice::LoopbackCall(port, owner))
            }
            IpAddr::V4(host) if self.subnet.contains(host) => None,
            // The C library connects to port 0 only to sort addresses.
            _ => (port != 0).then_some(Notice::RefusedCall(target)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network() -> OwnNetwork {
        let program = TracedProgram {
            subnet: Some(Subnet { further: vec!["db".into()], ..Subnet::default() }),
            expected_ports: vec![80],
            other_ports: [(5432, "db".to_owned())].into(),
            ..TracedProgram::default()
        };
        OwnNetwork::of(&program).unwrap()
    }

    #[test]
    fn only_a_call_that_cannot_succeed_is_noticed() {
        let mut network = network();
        network.on_bind(9000);
        let call = |target: &str, is_tcp| network.on_call(target.parse().unwrap(), is_tcp);
        for target in ["127.0.0.1:80", "[::1]:9000", "172.18.0.2:1", "172.18.0.3:5432"] {
            assert_eq!(call(target, true), None, "{target}");
        }
        for target in ["172.18.0.1:25", "172.17.0.1:25", "198.51.100.7:53", "[2001:db8::1]:443"] {
            assert_eq!(call(target, false), Some(Notice::RefusedCall(target.parse().unwrap())));
        }
        assert_eq!(call("127.0.0.11:53", false), None);
        assert_eq!(call("0.0.0.0:25", true), Some(Notice::LoopbackCall(25, None)));
        assert_eq!(call("[::1]:5432", true), Some(Notice::LoopbackCall(5432, Some("db".into()))));
    }

    #[test]
    fn chosen_ports_follow_each_other_and_begin_again_below_the_kernels() {
        let mut network = network();
        let mut choose = || network.choose_port(|port| port != 40_002);
        assert_eq!([choose(), choose()], [Some(40_001), Some(40_003)]);
        network.last_chosen = 61_999;
        assert_eq!(network.choose_port(|_port| true), Some(40_001));
    }
}
