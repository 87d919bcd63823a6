//! The Landlock rules of a program. It may read its access list, write to its own folders, and
//! signal its own processes. On the machine's network, it may not connect to the closed ports or to
//! other instances.

use super::{
    SHARED, Sandbox, access::AccessList, kernel::ABI_SOCKETS, mounts::DEVICES, own_files::OwnFiles,
};
use landlock::{
    ABI, Access as _, AccessFs, AccessNet, BitFlags, NetPort, Ruleset, RulesetAttr as _,
    RulesetCreatedAttr as _, RulesetError, Scope, path_beneath_rules,
};
use quorate_version::layout;
use std::{fs, io, ops::RangeInclusive, path::PathBuf};

/// The newest Landlock ABI that this code supports.
const ABI_KNOWN: u8 = ABI_SOCKETS;

/// Pseudo-terminals.
const TERMINALS: [&str; 2] = ["/dev/ptmx", "/dev/pts"];

/// The folders in which a program's processes keep their shared locks and queues.
const SHARED_MEMORY: [&str; 2] = ["/dev/shm", "/dev/mqueue"];

/// The kernel's range of ephemeral ports, and its default. Instances listen on these ports.
const PORT_RANGE: &str = "/proc/sys/net/ipv4/ip_local_port_range";
const PORT_RANGE_DEFAULT: RangeInclusive<u16> = 32_768..=60_999;

/// Confines this thread, and every process that it starts.
pub(super) fn apply(
    sandbox: &Sandbox,
    access: &AccessList,
    own_files: Option<&OwnFiles>,
) -> io::Result<()> {
    let mut writable = writable(sandbox);
    let mut readable = Vec::new();
    match own_files {
        Some(own_files) => {
            writable.extend(own_files.writable.iter().cloned());
            readable = own_files.readable()?;
        }
        // Read-only mounts protect everything there that is not the program's own.
        None if sandbox.image.is_some() => writable.push("/".into()),
        None => {}
    }
    restrict(sandbox, access, &readable, &writable).map_err(io::Error::other)
}

/// `in_image` has the paths that its only user may read.
fn restrict(
    sandbox: &Sandbox,
    access: &AccessList,
    in_image: &[PathBuf],
    writable: &[PathBuf],
) -> Result<(), RulesetError> {
    let abi = ABI::from(i32::from(sandbox.kernel.landlock.min(ABI_KNOWN)));
    let all = AccessFs::from_all(abi);
    let mut read = AccessFs::from_read(abi);
    if !sandbox.is_sealed() {
        read |= all & AccessFs::ResolveUnix;
    }
    let mut network = AccessNet::from_all(abi);
    if sandbox.own_network().is_some() {
        network = BitFlags::empty();
    }
    let scopes = Scope::from_all(abi);
    let mut rules = Ruleset::default().handle_access(all)?;
    if !network.is_empty() {
        rules = rules.handle_access(network)?;
    }
    if !scopes.is_empty() {
        rules = rules.scope(scopes)?;
    }
    let mut rules = rules
        .create()?
        .add_rules(path_beneath_rules(&access.open, read))?
        .add_rules(path_beneath_rules([layout::agreed(sandbox.seen_home())], read))?
        .add_rules(path_beneath_rules(writable, all))?;
    if !in_image.is_empty() {
        // A right of a folder also holds below it, so these cannot spare the closed ones.
        let everywhere = all & (AccessFs::ReadDir | AccessFs::Refer | AccessFs::ResolveUnix);
        rules = rules
            .add_rules(path_beneath_rules(in_image, read))?
            .add_rules(path_beneath_rules(["/"], everywhere))?;
    }
    if !network.is_empty() {
        let connect = open_ports(sandbox).map(|port| NetPort::new(port, AccessNet::ConnectTcp));
        // Binding port 0 picks any free port.
        let bind =
            sandbox.ports.iter().chain(&[0]).map(|port| NetPort::new(*port, AccessNet::BindTcp));
        rules = rules.add_rules(connect.chain(bind).map(Ok::<_, RulesetError>))?;
    }
    rules.restrict_self().map(drop)
}

fn writable(sandbox: &Sandbox) -> Vec<PathBuf> {
    let mut paths: Vec<_> = DEVICES.iter().chain(&TERMINALS).map(PathBuf::from).collect();
    paths.extend(layout::writable(sandbox.seen_home()));
    if sandbox.image.is_some() {
        return paths;
    }
    if sandbox.kernel.has_mounts() {
        // In the mount namespace, these are private to the program.
        paths.extend(SHARED.map(PathBuf::from));
    } else {
        let closed = sandbox.closed.iter().chain([&sandbox.home]);
        let closed: Vec<_> = closed.filter_map(|path| path.canonicalize().ok()).collect();
        let has_no_closed_path =
            |folder: &PathBuf| !closed.iter().any(|path| path.starts_with(folder));
        paths.extend(SHARED_MEMORY.map(PathBuf::from).into_iter().filter(has_no_closed_path));
    }
    paths
}

fn open_ports(sandbox: &Sandbox) -> impl Iterator<Item = u16> {
    let instances = port_range();
    (1..=u16::MAX).filter(move |port| {
        let is_wanted = !sandbox.is_offline || sandbox.gate_port == Some(*port);
        let is_closed = instances.contains(port) || sandbox.closed_ports.contains(port);
        let is_own = sandbox.ports.contains(port) || sandbox.exposed_ports.contains(port);
        is_wanted && !is_closed || is_own
    })
}

/// Returns the ephemeral ports. Instances listen on them, so the sandbox closes them.
#[must_use]
pub fn port_range() -> RangeInclusive<u16> {
    let text = fs::read_to_string(PORT_RANGE).unwrap_or_default();
    let mut numbers = text.split_whitespace().map_while(|number| number.parse().ok());
    match (numbers.next(), numbers.next()) {
        (Some(first), Some(last)) => first..=last,
        _ => PORT_RANGE_DEFAULT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_and_operators_ports_are_closed() {
        let port = *port_range().start();
        let sandbox = Sandbox { closed_ports: vec![7500], ports: vec![port], ..Sandbox::default() };
        let open: Vec<_> = open_ports(&sandbox).collect();
        assert!(open.contains(&443) && open.contains(&port));
        assert!(!open.contains(&7500) && !open.contains(port_range().end()));
        let offline = Sandbox { is_offline: true, gate_port: Some(8401), ..sandbox };
        assert_eq!(open_ports(&offline).collect::<Vec<_>>(), [8401, port]);
    }
}
