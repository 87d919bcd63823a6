//! `kill -9` under load: of the sequencer, of a quorum of replicas, and of all processes.

use super::{free_ports, paired_leader, sequencer, settle};
use crate::{
    binary::User,
    running::{Dev, pid, wait_for},
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::{
    net::TcpListener,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

/// Clients, with the directory and receipt id of each response that a sequencer pair promised.
pub(super) struct Load<'a> {
    user: &'a User,
    sent: AtomicUsize,
    promised: Mutex<Vec<(String, String)>>,
}

impl<'a> Load<'a> {
    pub(super) fn new(user: &'a User) -> Self {
        Self { user, sent: AtomicUsize::new(0), promised: Mutex::default() }
    }

    /// Writes a new key. Returns whether a pair promised it, or `None` without a response.
    pub(super) fn put(&self, ready: &Value, body: &str, max_time: &str) -> Option<bool> {
        let folder = format!("n{}", self.sent.fetch_add(1, Relaxed));
        let (url, other) = (format!("{}/kv/{folder}", sequencer(ready, 0)), sequencer(ready, 1));
        let options = ["curl", "--max-time", max_time, "--also", &other, "--save", &folder];
        let run = self.user.run(&[&options[..], &["-X", "PUT", "-d", body, &url]].concat());
        let (signers, id) = run.stderr.strip_prefix("soft: ")?.split_once("receipt ")?;
        let is_paired = !signers.contains("alone");
        self.promised.lock().unwrap().extend(is_paired.then(|| (folder, id[..32].to_owned())));
        Some(is_paired)
    }

    /// Kills processes while clients write. Each write waits for at most `max_time` seconds.
    fn kill(&self, ready: &Value, victims: &[u64], max_time: &str) {
        wait_for("the promise of a pair", || self.put(ready, "x", "60") == Some(true));
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| (0..6).all(|_| self.put(ready, "x", max_time).is_some()));
            }
            self.put(ready, "x", "60");
            for victim in victims {
                // Some have already exited with their parent.
                let _ = kill_process(pid(*victim), Signal::KILL);
            }
        });
    }

    /// Checks that every promised response becomes final, unchanged.
    pub(super) fn check(&self, ready: &Value) {
        for (folder, id) in self.promised.lock().unwrap().drain(..) {
            settle(self.user, ready, &folder, &id);
        }
    }
}

pub(super) fn pids(ready: &Value, kind: &str) -> Vec<u64> {
    ready[kind].as_array().unwrap().iter().map(|it| it["pid"].as_u64().unwrap()).collect()
}

/// Waits until killed processes have released their ports.
pub(super) fn wait_for_free_ports(ports: impl Iterator<Item = u16> + Clone) {
    wait_for("free ports", || ports.clone().all(|it| TcpListener::bind(("127.0.0.1", it)).is_ok()));
}

#[test]
#[ignore = "long"]
fn promises_outlive_kill_9_of_everything_of_the_sequencer_and_of_a_quorum_long() {
    let (user, port) = (User::new(), free_ports().to_string());
    let (arguments, load) = (["--layer2", "--dir", "cluster", "--port", &port], Load::new(&user));
    let dev = Dev::start(&user, &arguments);
    let ready = dev.event("ready");
    let all = [pids(&ready, "replicas"), pids(&ready, "sequencers"), vec![dev.child.id().into()]];
    load.kill(&ready, &all.concat(), "1");
    drop(dev);
    let port: u16 = port.parse().unwrap();
    wait_for_free_ports((0..3).flat_map(|step| (0..6).map(move |i| port + 100 * step + i)));
    let mut dev = Dev::start(&user, &arguments);
    let ready = dev.event("ready");
    load.check(&ready);

    let leader = paired_leader(&ready);
    load.kill(&ready, &[pids(&ready, "sequencers")[leader]], "60");
    assert_eq!(dev.event("died")["sequencer"], format!("s{leader}"));
    assert_eq!(dev.event("restarted")["sequencer"], format!("s{leader}"));
    load.check(&ready);

    paired_leader(&ready);
    load.kill(&ready, &pids(&ready, "replicas")[..3], "60");
    load.check(&ready);
    assert_eq!(dev.stop(), Some(0));
}
