//! The process that makes a network, and serves it until the replica closes its standard input.

use super::{
    NetworkPlan,
    channel::{self, Family, NamespaceReport, Report},
    keep_only,
    names::NameServer,
    namespaces::Namespaces,
    sink::MailSink,
};
use crate::mail_file::MailFile;
use landlock::{ABI, Access as _, AccessFs, Ruleset, RulesetAttr as _, Scope};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use quorate_version::subnet::Subnet;
use rustix::{
    net::{AddressFamily, SocketFlags, SocketType, socket_with},
    thread::CapabilitySet,
};
use std::{
    convert::Infallible,
    io::{self, ErrorKind, stdin},
    os::fd::{AsFd, AsRawFd as _},
    path::Path,
    process::exit,
};

/// How many sockets the replica gets at a time.
const BATCH: usize = 32;
const _: () = assert!(BATCH <= channel::DESCRIPTORS_MAX);

/// Runs this process as the holder.
pub(in crate::sandbox) fn run(
    plan: NetworkPlan,
    mail_file: Option<&Path>,
) -> io::Result<Infallible> {
    let mail_file = mail_file.map(MailFile::open).transpose()?;
    let network = match Namespaces::create(&plan).and_then(|made| confine().and(Ok(made))) {
        Ok(network) => network,
        Err(error) => {
            channel::send(stdin(), &Report::Err(error.to_string()), &[])?;
            exit(1)
        }
    };
    report(&network)?;
    let subnet = match plan {
        NetworkPlan::Own(subnet) => *subnet,
        NetworkPlan::Shared { .. } => Subnet::default(),
    };
    let sink = mail_file.map(|file| MailSink::new(file, subnet.behaviour));
    let mut names =
        Vec::from_iter(subnet.positions().map(|it| NameServer::new(subnet.seen_from(it))));
    let channel = stdin();
    let servers = Vec::from_iter(network.images.iter().flat_map(|image| &image.name_server));
    let listeners = Vec::from_iter(network.images.iter().flat_map(|image| &image.mail_listeners));
    let sources = servers.iter().map(AsFd::as_fd).chain([channel.as_fd()]);
    let sources = sources.chain(listeners.iter().map(AsFd::as_fd));
    let mut sources = Vec::from_iter(sources.map(|source| PollFd::new(source, PollFlags::POLLIN)));
    loop {
        while poll(&mut sources, PollTimeout::NONE) == Err(nix::Error::EINTR) {}
        servers.iter().zip(&mut names).for_each(|(socket, names)| names.serve_one(socket));
        if let Some(sink) = &sink {
            for (position, image) in network.images.iter().enumerate() {
                image.mail_listeners.iter().try_for_each(|it| sink.accept_one(it, position > 0))?;
            }
        }
        match channel::receive(&channel) {
            Ok((family, _none)) => send_sockets(family)?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_closed) => exit(0),
        }
    }
}

/// It parses what programs send, so it keeps no way to the replica's files and processes.
fn confine() -> io::Result<()> {
    let restrict = || {
        let rules = Ruleset::default().handle_access(AccessFs::from_all(ABI::V6))?;
        rules.scope(Scope::from_all(ABI::V6))?.create()?.restrict_self()
    };
    restrict().map_err(io::Error::other)?;
    keep_only(CapabilitySet::empty())
}

/// The replica keeps everything open. So if this process is killed, no program gets an error that
/// could enter a response before the replica notices.
fn report(network: &Namespaces) -> io::Result<()> {
    let mut descriptors = Vec::new();
    let mut namespaces = Vec::new();
    for image in &network.images {
        let source = image.listeners.descriptors();
        let descriptor = image.file.as_raw_fd();
        namespaces.push(NamespaceReport { descriptor, source_descriptors: source.len() });
        descriptors.extend(source);
    }
    descriptors.extend(network.hub.iter().map(AsFd::as_fd));
    let servers = network.images.iter().flat_map(|image| &image.name_server);
    descriptors.extend(servers.map(AsFd::as_fd));
    channel::send(stdin(), &Report::Ok(namespaces), &descriptors)
}

/// Sends none if the kernel lacks the family.
fn send_sockets(family: Family) -> io::Result<()> {
    let number = match family {
        Family::Ipv4 => AddressFamily::INET,
        Family::Ipv6 => AddressFamily::INET6,
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let create = |_count| socket_with(number, SocketType::STREAM, flags, None).ok();
    let sockets = Vec::from_iter((0..BATCH).map_while(create));
    channel::send(stdin(), &family, &Vec::from_iter(sockets.iter().map(AsFd::as_fd)))
}
