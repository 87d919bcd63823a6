//! Finds the ports at which other machines can reach a program.
//!
//! The tracer closes them. Without it, only the operator can, who therefore gets a warning.

use crate::listeners;
use quorate_client::Endpoint;
use quorate_sandbox::{
    Listener, Notice, NoticeBoard, TCP, UDP, descendants::process_tree, listener, port_range,
};
use quorate_version::{Mechanism, Profile};
use std::{cell::LazyCell, collections::BTreeSet, fs, time::Duration};

const EXTERNAL_PERIOD: Duration = Duration::from_secs(5);

/// Returns a notice for each such port of the processes below a guard. `port` gets the requests.
pub(crate) fn open_ports(guard: i32, port: u16, rules: &Profile) -> BTreeSet<Notice> {
    let is_traced = rules.has(Mechanism::Trace);
    let own = LazyCell::new(|| sockets_below(guard));
    let mut found = BTreeSet::new();
    for stream in listener::list(TCP, None).into_iter().filter(Listener::is_reachable) {
        if is_traced && stream.device.is_none() {
            // The kernel does not show what the tracer has done.
        } else if stream.address.port() == port {
            found.insert(Notice::Reachable(None));
        } else if own.contains(&stream.inode) {
            found.insert(Notice::Reachable(Some(stream.address.port())));
        }
    }
    // A resolver waits for its responses on one of these.
    let ephemeral = port_range();
    for datagrams in listener::list(UDP, None).into_iter().filter(Listener::is_reachable) {
        let number = datagrams.address.port();
        let is_named = rules.own_ports.contains(&number);
        let is_tied = is_named && datagrams.device.is_none();
        if !is_tied && !ephemeral.contains(&number) && own.contains(&datagrams.inode) {
            found.insert(Notice::Reachable(Some(number)));
        }
    }
    found
}

/// Returns the inodes of the sockets that a process or its descendants hold.
fn sockets_below(guard: i32) -> BTreeSet<u64> {
    let inode = |descriptor: fs::DirEntry| {
        let target = fs::read_link(descriptor.path()).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    let folders = process_tree(guard).into_iter().map(|id| fs::read_dir(format!("/proc/{id}/fd")));
    folders.flatten().flatten().flatten().filter_map(inode).collect()
}

/// Warns once other machines can reach an instance that its operator runs on this one, and may
/// start later.
pub async fn watch_external(board: NoticeBoard, instance: Endpoint) {
    while !listeners::listeners_at(&instance).iter().any(Listener::is_reachable) {
        tokio::time::sleep(EXTERNAL_PERIOD).await;
    }
    board.post(Notice::Reachable(None));
}
