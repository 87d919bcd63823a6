//! Makes devices, addresses and routes in one network namespace. See rtnetlink(7).

use netlink_packet_core::{
    Emitable as _, NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST, NetlinkHeader,
    NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    address::{AddressAttribute, AddressFlags, AddressMessage},
    link::{
        InfoBridge, InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
    },
    neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState},
    route::{
        RouteAddress, RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteScope,
        RouteType,
    },
};
use rustix::net::{self, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};
use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsRawFd as _, BorrowedFd, OwnedFd},
    thread::sleep,
    time::{Duration, Instant},
};

/// The kernel raises a link in the background.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);
const RAISE_PERIOD: Duration = Duration::from_millis(1);

const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// A route's table, kind and scope.
type RouteClass = (u8, RouteType, RouteScope);
const NEIGHBOUR: RouteClass = (libc::RT_TABLE_MAIN, RouteType::Unicast, RouteScope::Link);
const LOCAL: RouteClass = (libc::RT_TABLE_LOCAL, RouteType::Local, RouteScope::Host);

/// One end of a `veth` pair, or a bridge.
pub(super) struct Device<'a> {
    pub(super) index: u32,
    pub(super) name: &'a str,
    pub(super) mtu: u32,
}

impl Device<'_> {
    fn message(&self, attributes: impl IntoIterator<Item = LinkAttribute>) -> LinkMessage {
        let mut link = LinkMessage::default();
        link.header.index = self.index;
        link.attributes =
            vec![LinkAttribute::IfName(self.name.into()), LinkAttribute::Mtu(self.mtu)];
        link.attributes.extend(attributes);
        link
    }
}

fn raised(mut link: LinkMessage) -> LinkMessage {
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    link
}

fn link_at(index: u32) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.header.index = index;
    link
}

fn kind(kind: InfoKind, data: InfoData) -> LinkAttribute {
    LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind), LinkInfo::Data(data)])
}

/// A connection to the kernel. It stays with the namespace in which it was opened.
pub(super) struct Links {
    socket: OwnedFd,
    /// What each new route gets.
    pub(super) metrics: Vec<RouteMetric>,
}

impl Links {
    pub(super) fn open() -> io::Result<Self> {
        let family = net::AddressFamily::NETLINK;
        let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
        Ok(Self { socket, metrics: Vec::new() })
    }

    fn ask(&self, request: RouteNetlinkMessage, flags: u16) -> io::Result<Option<LinkMessage>> {
        let mut header = NetlinkHeader::default();
        header.flags = NLM_F_REQUEST | flags;
        let mut bytes = Vec::new();
        let message = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(request));
        message.emit(&mut bytes).map_err(io::Error::other)?;
        send(&self.socket, &bytes, SendFlags::empty())?;
        let mut bytes = vec![0; RESPONSE_BYTES_MAX];
        let (length, _) = recv(&self.socket, &mut bytes[..], RecvFlags::empty())?;
        match NetlinkMessage::deserialize(&bytes[..length]).map_err(io::Error::other)?.payload {
            NetlinkPayload::Error(error) if !error.is_ack() => Err(error.to_io()),
            NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewLink(link)) => Ok(Some(link)),
            _ => Ok(None),
        }
    }

    fn create(&self, request: RouteNetlinkMessage) -> io::Result<()> {
        self.ask(request, NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL).map(drop)
    }

    pub(super) fn raise(&self, index: u32) -> io::Result<()> {
        self.ask(RouteNetlinkMessage::SetLink(raised(link_at(index))), NLM_F_ACK).map(drop)
    }

    /// Waits until a device passes packets. TCP would repeat a lost one after a real second.
    pub(super) fn wait_until_running(&self, index: u32) -> io::Result<()> {
        let deadline = Instant::now() + RAISE_TIMEOUT;
        while Instant::now() < deadline {
            let link = self.ask(RouteNetlinkMessage::GetLink(link_at(index)), 0)?;
            if link.is_some_and(|link| link.header.flags.contains(LinkFlags::Running)) {
                return Ok(());
            }
            sleep(RAISE_PERIOD);
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    /// Without snooping, the bridge sends no packet of its own.
    pub(super) fn add_bridge(&self, bridge: &Device<'_>) -> io::Result<()> {
        let data = InfoData::Bridge(vec![InfoBridge::MulticastSnooping(false)]);
        let link = bridge.message([kind(InfoKind::Bridge, data)]);
        self.create(RouteNetlinkMessage::NewLink(raised(link)))
    }

    /// Joins a port of the bridge with this index to a device in another namespace.
    pub(super) fn add_pair(
        &self,
        (bridge, port): (u32, &Device<'_>),
        (namespace, device): (BorrowedFd<'_>, &Device<'_>),
        hardware_address: [u8; 6],
    ) -> io::Result<()> {
        let peer = device.message([
            LinkAttribute::NetNsFd(namespace.as_raw_fd()),
            LinkAttribute::Address(hardware_address.into()),
        ]);
        let data = InfoData::Veth(vec![InfoVeth::Peer(peer)]);
        let link = port.message([LinkAttribute::Controller(bridge), kind(InfoKind::Veth, data)]);
        self.create(RouteNetlinkMessage::NewLink(raised(link)))
    }

    /// Adds no route to the subnet, because a call to an unused address in it would wait for 3 s.
    pub(super) fn add_address(&self, index: u32, host: Ipv4Addr, bits: u8) -> io::Result<()> {
        let mut address = AddressMessage::default();
        address.header.family = AddressFamily::Inet;
        address.header.index = index;
        address.header.prefix_len = bits;
        address.attributes = vec![
            AddressAttribute::Local(host.into()),
            AddressAttribute::Broadcast((host.to_bits() | u32::MAX >> bits).into()),
            AddressAttribute::Flags(AddressFlags::NoPrefixRoute),
        ];
        self.create(RouteNetlinkMessage::NewAddress(address))
    }

    /// Lets a device reach one host, without ever asking for its hardware address.
    pub(super) fn add_neighbour(
        &self,
        index: u32,
        host: Ipv4Addr,
        hardware_address: [u8; 6],
    ) -> io::Result<()> {
        let mut neighbour = NeighbourMessage::default();
        neighbour.header.family = AddressFamily::Inet;
        neighbour.header.ifindex = index;
        neighbour.header.state = NeighbourState::Permanent;
        neighbour.attributes = vec![
            NeighbourAttribute::Destination(NeighbourAddress::Inet(host)),
            NeighbourAttribute::LinkLayerAddress(hardware_address.into()),
        ];
        self.create(RouteNetlinkMessage::NewNeighbour(neighbour))?;
        self.add_route(route_to(index, host.into(), NEIGHBOUR))
    }

    /// Makes an address local. No device has it, so a program does not take it for its own.
    pub(super) fn add_local(&self, index: u32, host: IpAddr) -> io::Result<()> {
        self.add_route(route_to(index, host, LOCAL))
    }

    /// Replaces the kernel's local route to the first `bits` of one of a device's addresses.
    pub(super) fn renew_local(&self, index: u32, own: IpAddr, bits: u8) -> io::Result<()> {
        let target = match own {
            IpAddr::V4(own) => Ipv4Addr::from(own.to_bits() & u32::MAX << (32 - bits)).into(),
            IpAddr::V6(_) => own,
        };
        let mut route = route_to(index, target, LOCAL);
        route.header.destination_prefix_length = bits;
        route.header.protocol = RouteProtocol::Kernel;
        self.ask(RouteNetlinkMessage::DelRoute(route.clone()), NLM_F_ACK)?;
        route.attributes.extend(own.is_ipv4().then(|| RouteAttribute::PrefSource(own.into())));
        self.add_route(route)
    }

    fn add_route(&self, mut route: RouteMessage) -> io::Result<()> {
        if !self.metrics.is_empty() {
            route.attributes.push(RouteAttribute::Metrics(self.metrics.clone()));
        }
        self.create(RouteNetlinkMessage::NewRoute(route))
    }
}

fn route_to(index: u32, host: IpAddr, (table, kind, scope): RouteClass) -> RouteMessage {
    let mut route = RouteMessage::default();
    (route.header.address_family, route.header.destination_prefix_length) =
        if host.is_ipv4() { (AddressFamily::Inet, 32) } else { (AddressFamily::Inet6, 128) };
    route.header.table = table;
    route.header.kind = kind;
    route.header.scope = scope;
    route.header.protocol = RouteProtocol::Static;
    route.attributes =
        vec![RouteAttribute::Destination(RouteAddress::from(host)), RouteAttribute::Oif(index)];
    route
}
