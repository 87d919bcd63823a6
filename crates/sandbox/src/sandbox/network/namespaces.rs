//! Makes the namespaces of a network, and fixes whatever a program could read of them.

use super::{
    NetworkPlan,
    links::{Device, Links},
};
use crate::{
    listener::LOOPBACK_DEVICE,
    sandbox::mounts::{self, context},
};
use netlink_packet_route::route::RouteMetric;
use quorate_system::{files::ignore_not_found, sockets::ListenerSource};
use quorate_version::subnet::{
    DEVICE, EPHEMERAL_PORTS, MTU, MailServer, NAME_SERVER, PREFIX_BITS, Peer, Position, Subnet,
};
use rustix::{
    net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt},
    thread::UnshareFlags,
};
use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    os::fd::AsFd as _,
};

const BRIDGE: Device<'_> = Device { index: 99, name: "bridge", mtu: MTU };

/// A port's index differs from its peer's, or older kernels take a second to raise the link.
const PORT_OFFSET: u32 = 100;

const DNS_PORT: u16 = 53;

/// What TCP has under the mechanism `turns`.
const STEADY_BUFFER_BYTES: u32 = 4 << 20;
const STEADY_WINDOW_PACKETS: u32 = 1_000;

/// A network. It exists as long as any process has these descriptors.
pub(in crate::sandbox) struct Namespaces {
    /// The one with the bridge.
    pub(super) hub: Option<File>,
    /// By position.
    pub(super) images: Vec<Namespace>,
}

/// The namespace of one image.
pub(super) struct Namespace {
    pub(super) file: File,
    pub(super) listeners: ListenerSource,
    pub(super) name_server: Option<UdpSocket>,
    pub(super) mail_listeners: Vec<TcpListener>,
    links: Links,
}

impl Namespaces {
    /// Makes a network, and leaves this process in the program's namespace.
    pub(in crate::sandbox) fn create(plan: &NetworkPlan) -> io::Result<Self> {
        match plan {
            NetworkPlan::Own(subnet) => {
                mounts::enter_user_namespace(true)?;
                Self::create_own(subnet)
            }
            NetworkPlan::Shared { maps_user } => {
                mounts::enter_user_namespace(*maps_user)?;
                let hub = Hub::create();
                let shared = Namespace::enter_new()?;
                // An address only makes the copy more like the live instance, so it is optional.
                let attach = |hub: &Hub| hub.attach(&shared, Position::PROGRAM).is_ok();
                let hub = hub.ok().filter(attach).map(|hub| hub.file);
                Ok(Self { hub, images: vec![shared] })
            }
        }
    }

    fn create_own(subnet: &Subnet) -> io::Result<Self> {
        let hub = Hub::create()?;
        let mut images = Vec::new();
        for position in subnet.positions().rev() {
            let subnet = subnet.seen_from(position);
            let mut image = Namespace::enter_new()?;
            fix_settings()?;
            hub.attach(&image, position)?;
            if subnet.behaviour.takes_turns {
                image.steady_tcp(position).map_err(context("the settings of TCP"))?;
            }
            if !subnet.hidden.is_empty() {
                // This drops what a socket sends without a route, by being bound to its device.
                set(&format!("ipv4/conf/{DEVICE}/rp_filter"), "1")?;
            }
            for other in subnet.reachable().filter(|other| *other != position) {
                let index = position.device_index();
                image.links.add_neighbour(index, other.address(), other.hardware_address())?;
            }
            if position == Position::PROGRAM {
                let peer = Peer::of(subnet.behaviour);
                image.links.add_local(LOOPBACK_DEVICE, peer.v4.into())?;
                // The kernel may lack IPv6.
                let _ = image.links.add_local(LOOPBACK_DEVICE, peer.v6.into());
            }
            image.name_server = Some(bind_name_server()?);
            if let Some(server) = &subnet.mail {
                image.listen_for_mail(server).map_err(context("the address of --mail"))?;
            }
            images.insert(0, image);
        }
        Ok(Self { hub: Some(hub.file), images })
    }
}

fn enter_new_namespace() -> io::Result<(File, Links)> {
    mounts::unshare(UnshareFlags::NEWNET).map_err(context("a network namespace"))?;
    Ok((File::open("/proc/self/ns/net")?, Links::open().map_err(context("a netlink socket"))?))
}

impl Namespace {
    fn enter_new() -> io::Result<Self> {
        let (file, links) = enter_new_namespace()?;
        links.raise(LOOPBACK_DEVICE).map_err(context("its loopback"))?;
        Ok(Self {
            file,
            listeners: ListenerSource::open()?,
            name_server: None,
            mail_listeners: Vec::new(),
            links,
        })
    }

    /// Makes TCP send and acknowledge at once, on all routes that it has or will get. This process
    /// must be in it.
    fn steady_tcp(&mut self, position: Position) -> io::Result<()> {
        set("ipv4/tcp_congestion_control", "reno")?;
        for name in ["moderate_rcvbuf", "slow_start_after_idle", "autocorking", "early_retrans"] {
            set(&format!("ipv4/tcp_{name}"), "0")?;
        }
        for name in ["rmem", "wmem"] {
            set(&format!("ipv4/tcp_{name}"), &format!("{STEADY_BUFFER_BYTES} ").repeat(3))?;
        }
        let links = &mut self.links;
        links.metrics = vec![
            RouteMetric::QuickAck(1),
            RouteMetric::InitCwnd(STEADY_WINDOW_PACKETS),
            RouteMetric::InitRwnd(STEADY_WINDOW_PACKETS),
        ];
        links.renew_local(LOOPBACK_DEVICE, Ipv4Addr::LOCALHOST.into(), 8)?;
        links.renew_local(LOOPBACK_DEVICE, Ipv4Addr::LOCALHOST.into(), 32)?;
        links.renew_local(position.device_index(), position.address().into(), 32)?;
        if fs::exists("/proc/sys/net/ipv6")? {
            links.renew_local(LOOPBACK_DEVICE, Ipv6Addr::LOCALHOST.into(), 128)?;
        }
        Ok(())
    }

    /// This process must be in it.
    fn listen_for_mail(&mut self, server: &MailServer) -> io::Result<()> {
        let address = server.address();
        if !address.is_loopback() {
            self.links.add_local(LOOPBACK_DEVICE, address.into())?;
        }
        self.mail_listeners.push(TcpListener::bind((address, server.port))?);
        if server.host == "localhost" {
            // The kernel may lack IPv6.
            self.mail_listeners.extend(TcpListener::bind((Ipv6Addr::LOCALHOST, server.port)));
        }
        self.mail_listeners.iter().try_for_each(|listener| listener.set_nonblocking(true))
    }
}

/// The namespace with the bridge. It has no address, and no process.
struct Hub {
    file: File,
    links: Links,
}

impl Hub {
    fn create() -> io::Result<Self> {
        let (file, links) = enter_new_namespace()?;
        keep_devices_off_ipv6()?;
        links.add_bridge(&BRIDGE).map_err(context("a bridge"))?;
        Ok(Self { file, links })
    }

    /// Gives the namespace in which this process is its device.
    fn attach(&self, image: &Namespace, position: Position) -> io::Result<()> {
        let index = position.device_index();
        let device = Device { index, name: DEVICE, mtu: MTU };
        let port = Device { index: index + PORT_OFFSET, name: &format!("to{index}"), mtu: MTU };
        keep_devices_off_ipv6()?;
        let inner = (image.file.as_fd(), &device);
        self.links
            .add_pair((BRIDGE.index, &port), inner, position.hardware_address())
            .map_err(context("a veth pair"))?;
        image.links.add_address(index, position.address(), PREFIX_BITS)?;
        image.links.raise(index)?;
        image.links.wait_until_running(index).and(self.links.wait_until_running(port.index))
    }
}

/// Writes a setting of the namespace in which this process is.
fn set(name: &str, value: &str) -> io::Result<()> {
    let path = format!("/proc/sys/net/{name}");
    fs::write(&path, value).map_err(context(&path))
}

/// An IPv6 address would appear after a random time.
fn keep_devices_off_ipv6() -> io::Result<()> {
    ignore_not_found(set("ipv6/conf/default/disable_ipv6", "1"))
}

fn fix_settings() -> io::Result<()> {
    set("ipv4/ip_unprivileged_port_start", "0")?;
    let (first, last) = EPHEMERAL_PORTS.into_inner();
    set("ipv4/ip_local_port_range", &format!("{first} {last}"))?;
    // Otherwise real time would decide whether a port can be bound again.
    set("ipv4/tcp_max_tw_buckets", "0")?;
    // A new namespace inherits these from the machine.
    ignore_not_found(set("ipv6/conf/lo/disable_ipv6", "0"))?;
    for device in ["all", "default", "lo"] {
        for name in ["rp_filter", "forwarding", "route_localnet", "accept_local"] {
            set(&format!("ipv4/conf/{device}/{name}"), "0")?;
        }
    }
    Ok(())
}

/// An image that is a name server itself can still bind that port on all addresses.
fn bind_name_server() -> io::Result<UdpSocket> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddr::from((NAME_SERVER, DNS_PORT)))?;
    Ok(socket.into())
}
