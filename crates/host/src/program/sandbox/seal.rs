//! Keeps a scratch instance from every other process.
//!
//! It runs code that only one operator has accepted, with the real data. Its start could even reset
//! a database under the live instance. So it gets a network with nothing but a loopback, which
//! ends TCP, UDP and abstract sockets. The machine's sockets with a path are closed like keys.
//!
//! ```text
//! replica --TCP--> relay ==the instance's network==> program
//! ```
//!
//! The relay binds the program's port on the machine, enters that network, and listens once the
//! program does. It only accepts, so nothing leads the other way. All images of a program share
//! the network of its first one.

use super::mounts::context;
use crate::listener::{AddressSearch, LOOPBACK_DEVICE};
use quorate_system::files::ignore_not_found;
use rustix::{
    net::{AddressFamily, RecvFlags, SendFlags, SocketType, netlink, recv, sendto, socket},
    thread::{
        CapabilitySet, CapabilitySets, LinkNameSpaceType, UnshareFlags, move_into_link_name_space,
        set_capabilities,
    },
};
use std::{
    collections::BTreeSet,
    convert::Infallible,
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write as _},
    net::{Ipv4Addr, SocketAddr},
    os::{
        fd::AsFd as _,
        unix::{ffi::OsStrExt as _, fs::FileTypeExt as _},
    },
    path::{Path, PathBuf},
    thread,
    time::Duration,
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpSocket, TcpStream},
    runtime::Builder,
    time::sleep,
};

const SOCKETS_FILE: &str = "sockets";

const POLL_PERIOD: Duration = Duration::from_millis(10);

/// How many connections may wait for the relay. The replica opens one at a time.
const BACKLOG: u32 = 16;

/// Gives this process and its children a network of their own. If memory runs out, the kernel kills
/// them first, because all members rehearse at about the same time.
pub(super) fn isolate() -> io::Result<()> {
    yield_memory()?;
    super::mounts::unshare(UnshareFlags::NEWNET).map_err(context("a network namespace"))?;
    raise_loopback().map_err(context("its loopback"))
}

/// Like [`isolate`], with the network that another guard has made.
pub(super) fn join(guard: u32) -> io::Result<()> {
    yield_memory()?;
    if is_shared(guard, "net")? {
        return Err(io::Error::other("the first image has no network of its own"));
    }
    enter_namespaces(guard).map_err(context("the network of the first image"))
}

fn yield_memory() -> io::Result<()> {
    fs::write("/proc/self/oom_score_adj", "1000").map_err(context("oom_score_adj"))
}

/// Sends `RTM_NEWLINK` with an `ifinfomsg`. See rtnetlink(7).
fn raise_loopback() -> io::Result<()> {
    let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
    let mut message = [0; 32];
    message[..4].copy_from_slice(&32_u32.to_ne_bytes());
    message[4..6].copy_from_slice(&libc::RTM_NEWLINK.to_ne_bytes());
    message[6..8].copy_from_slice(&flags.to_ne_bytes());
    message[20..24].copy_from_slice(&LOOPBACK_DEVICE.to_ne_bytes());
    message[24..28].copy_from_slice(&libc::IFF_UP.to_ne_bytes());
    message[28..].copy_from_slice(&libc::IFF_UP.to_ne_bytes());
    let kernel = socket(AddressFamily::NETLINK, SocketType::RAW, None)?;
    sendto(&kernel, &message, SendFlags::empty(), &netlink::SocketAddrNetlink::new(0, 0))?;
    let mut response = [0; 20];
    recv(&kernel, &mut response[..], RecvFlags::empty())?;
    match response.last_chunk().map_or(0, |code| i32::from_ne_bytes(*code)) {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
    }
}

/// Leaves the machine's table of sockets for the process that builds the sandbox, which no longer
/// sees it. Any user can make it too long for a command line.
pub(super) fn note_machine_sockets(home: &Path) -> io::Result<()> {
    let path = home.join(SOCKETS_FILE);
    ignore_not_found(fs::remove_file(&path))?;
    File::create_new(path)?.write_all(&fs::read("/proc/net/unix")?)
}

/// Returns the paths at which processes of this machine had bound a socket by then.
pub(super) fn take_machine_sockets(home: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let table = fs::read(home.join(SOCKETS_FILE))?;
    fs::remove_file(home.join(SOCKETS_FILE))?;
    let path_of = |line: &[u8]| {
        let start = line.iter().position(|byte| *byte == b'/')?;
        Some(PathBuf::from(OsStr::from_bytes(&line[start..])))
    };
    let paths = table.split(|byte| *byte == b'\n').filter_map(path_of);
    Ok(paths.filter(|path| is_socket(path)).collect())
}

pub(super) fn is_socket(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.file_type().is_socket())
}

/// Runs this process as the relay to the program below a guard, until its standard input closes.
pub(super) fn relay(guard: u32, port: u16) -> io::Result<Infallible> {
    let outside = TcpSocket::new_v4()?;
    outside.bind((Ipv4Addr::LOCALHOST, port).into())?;
    enter_network_of(guard)?;
    thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(0)
    });
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let inside = find_program(port).await;
        let listener = outside.listen(BACKLOG)?;
        // The replica looks for the port too, and the program must see only one such connection.
        listener.accept().await?;
        loop {
            let (client, _address) = listener.accept().await?;
            tokio::spawn(forward(client, inside));
        }
    })
}

fn namespace(guard: u32, kind: &str) -> String {
    format!("/proc/{guard}/ns/{kind}")
}

fn is_shared(guard: u32, kind: &str) -> io::Result<bool> {
    Ok(fs::read_link(namespace(guard, kind))? == fs::read_link(format!("/proc/self/ns/{kind}"))?)
}

fn enter_namespaces(guard: u32) -> io::Result<()> {
    for (name, kind) in [("user", LinkNameSpaceType::User), ("net", LinkNameSpaceType::Network)] {
        if !is_shared(guard, name)? {
            move_into_link_name_space(File::open(namespace(guard, name))?.as_fd(), Some(kind))?;
        }
    }
    Ok(())
}

fn enter_network_of(guard: u32) -> io::Result<()> {
    while is_shared(guard, "net")? {
        thread::sleep(POLL_PERIOD);
    }
    enter_namespaces(guard)?;
    let none = CapabilitySet::empty();
    let sets = CapabilitySets { effective: none, permitted: none, inheritable: none };
    Ok(set_capabilities(None, sets)?)
}

async fn find_program(port: u16) -> SocketAddr {
    let mut search = AddressSearch::default();
    loop {
        if let Some(address) = search.attempt(port).await {
            return address;
        }
        sleep(POLL_PERIOD).await;
    }
}

async fn forward(mut client: TcpStream, inside: SocketAddr) -> io::Result<()> {
    let mut program = TcpStream::connect(inside).await?;
    client.set_nodelay(true)?;
    program.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut program).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::{UnixDatagram, UnixListener};

    #[test]
    fn sockets_of_both_kinds_are_listed_whatever_their_names() {
        let folder = tempfile::tempdir().unwrap();
        let [stream, datagrams] =
            [b"a b", b"lo\xff"].map(|name| folder.path().join(OsStr::from_bytes(name)));
        let _bound = (UnixListener::bind(&stream).unwrap(), UnixDatagram::bind(&datagrams));
        note_machine_sockets(folder.path()).unwrap();
        assert!(
            take_machine_sockets(folder.path()).unwrap().is_superset(&[stream, datagrams].into())
        );
    }
}
