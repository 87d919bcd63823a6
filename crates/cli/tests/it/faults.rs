//! Faults of unknown peers, clients, operators and disks, injected into real processes.
//!
//! Each crate's own tests try every variant of a fault. These tests check the whole system: there
//! is one clear error with a code, no replica stops, and nothing panics. docs/internals/testing.md
//! lists all faults.

mod data;
mod requests;
mod unknown_peers;

use crate::{
    binary::User,
    running::{Dev, free_ports, gateway},
};
use serde_json::Value;
use std::{fs, net::SocketAddr};

/// A running cluster with short timeouts.
struct Fixture {
    user: User,
    dev: Dev,
    ready: Value,
    base: u16,
}

impl Fixture {
    fn start() -> Self {
        let (user, base) = (User::new(), free_ports());
        user.run(&["init", "--dir", "cluster", "--port", &base.to_string()]).exits(0);
        for i in 0..4 {
            let path = user.path(&format!("cluster/r{i}/quorate.toml"));
            let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
            let limits: toml::Table = "header_timeout_ms = 3000".parse().unwrap();
            config.insert("limits".into(), limits.into());
            fs::write(&path, config.to_string()).unwrap();
        }
        let dev = Dev::start(&user, &["--dir", "cluster"]);
        let ready = dev.event("ready");
        Self { user, dev, ready, base }
    }

    fn gateway(&self, i: usize) -> String {
        gateway(&self.ready, i)
    }

    /// Returns a listener's address. `kind` is 0 for gateways, 1 for operations and 2 for links.
    fn address(&self, kind: u16, i: u16) -> SocketAddr {
        ([127, 0, 0, 1], self.base + 100 * kind + i).into()
    }

    /// Checks that every replica serves proven responses.
    #[track_caller]
    fn assert_serves(&self) {
        for i in 0..4 {
            let url = format!("{}/kv/still", self.gateway(i));
            let run = self.user.run(&["curl", "-X", "PUT", "-d", "here", &url]).exits(0);
            assert!(run.stderr.starts_with("verified: 3 of 4 replicas"), "{run:?}");
        }
    }

    fn log(&self, i: usize) -> String {
        fs::read_to_string(self.user.path(&format!("cluster/r{i}/replica.log"))).unwrap()
    }

    /// Checks that the cluster still serves and that no replica died or panicked, and stops it.
    #[track_caller]
    fn assert_unharmed(mut self) {
        self.assert_serves();
        let died: Vec<_> = self.dev.events.try_iter().collect();
        assert!(died.is_empty(), "{died:?}");
        assert_eq!(self.dev.stop(), Some(0));
        for i in 0..4 {
            let log = self.log(i);
            assert!(!log.contains("panic"), "{log}");
        }
    }
}
