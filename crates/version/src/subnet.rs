//! The names and addresses in an instance's own network. They follow from its version alone, and
//! logs replay through them, so none may change within an edition.
//!
//! # What a program sees
//!
//! With `namespaces`, and outside the session tier, each start of the program or of a dump script
//! gets a new network. It replaces the spare ports and all other renumbering. Each image has a
//! network namespace and a position P: the program has 0, also without an image, and further images
//! follow in order.
//!
//! - **`lo`:** It has 127.0.0.1, and `::1` if the kernel has IPv6.
//! - **`eth0`:** It has the index 100 + P, the address 172.18.0.(2 + P)/24, an MTU of 65,535, and
//!   no IPv6 address. Its hardware address is `02:42` and the address's four bytes.
//! - **Routes.** There is one host route and one permanent neighbour for each other image, and no
//!   route to the subnet or beyond. So a call to any other address fails at once, with
//!   `ENETUNREACH`. The program also has local routes for 172.17.0.1 and `fd00:ac11::1`, which no
//!   device has.
//! - **`net.ipv4`:** `ip_unprivileged_port_start` and `tcp_max_tw_buckets` are 0, and
//!   `ip_local_port_range` is 62000 to 65535. For `all`, `default` and `lo`, `rp_filter`,
//!   `forwarding`, `route_localnet` and `accept_local` are 0.
//! - **`net.ipv6`:** `disable_ipv6` is 1 for `default`, and 0 for `lo`.
//! - **The host name.** It is the image's name, or else `localhost`.
//! - **`/etc/hosts`:** It has the lines `127.0.0.1 localhost` and `::1 ip6-localhost`, and then
//!   `ADDRESS NAME` for each image with a name, by position.
//! - **`/etc/resolv.conf`:** It has the lines `nameserver 127.0.0.11` and `options ndots:0`.
//! - **`/etc/nsswitch.conf`:** It has the lines `passwd: files`, `group: files` and
//!   `hosts: files dns`. An image keeps its own.
//! - **Those three files.** Generated ones have the time 0, and an image can change them.
//!   `copy.open` opens neither the machine's nor `/run/systemd/resolve`. Without a root, a file
//!   that the machine lacks stays missing.
//! - **`/sys/class/net`:** It has `eth0` and `lo`, each with only `address`, `ifindex`, `mtu`,
//!   `operstate` and `type`, and the time 0.
//! - **DNS:** 127.0.0.11 answers on UDP port 53. `localhost` and the images' names, in any letter
//!   case, have one A record with a TTL of 600 s, and an empty answer for other types. Other names
//!   get `NXDOMAIN`, also in reverse look-ups. A malformed query gets `FORMERR`, and any but one
//!   standard question `NOTIMP`.
//! - **The port for requests.** It is the image's, or else 40000. For a further image, the lowest
//!   of its ports counts as that.
//! - **Port 0.** With `trace`, a TCP socket that binds it gets the next free port after the last
//!   such one of its image: from 40001 to 61999, and then from the beginning.
//! - **The peer's port.** With `trace`, it is 39999 for each connection to the port for requests,
//!   also from another image.
//! - **Requests to an image.** They go from 172.17.0.1 to 172.18.0.2. If it does not listen there,
//!   they go to 127.0.0.1, or else from `fd00:ac11::1` to `::1`.
//! - **Requests to another program.** They go to 127.0.0.1, or else to 172.18.0.2, or else to
//!   `::1`, and come from the same address.
//! - **Those fallbacks.** Each new connection tries the addresses in that order.
//! - **`FORWARDED_ALLOW_IPS`:** Each image gets
//!   `127.0.0.1,172.17.0.1,::ffff:172.17.0.1,fd00:ac11::1`, unless the image or `--env-file` sets
//!   it.
//!
//! From edition 6 on, an image has 192.88.99.1 and `2620:4f:8000:ffff::1` in place of 172.17.0.1
//! and `fd00:ac11::1`.
//!
//! From then on, an image also has routes, neighbours and names only for the images with which it
//! shares one of its `networks`. If that leaves one out, `rp_filter` is 1 for its `eth0`. An image
//! whose networks are all internal lacks a mail server with a dot in its name, unless that is on
//! the loopback.
//!
//! These are not fixed, and can differ between machines:
//!
//! - the ports that the kernel chooses, for clients and for UDP, and all other settings under
//!   `/proc/sys/net`;
//! - tunnel devices such as `tunl0` and `sit0`, which a kernel with those modules puts into each
//!   namespace. They are down, but netlink and `/proc/net` list them;
//! - the holder's own sockets, which `/proc/net` lists and counts.

use super::{
    edition::Behaviour,
    protection::{Network, Networks},
};
use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::RangeInclusive,
};

/// The addresses from which an image gets its requests.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// Its IPv4 address.
    pub v4: Ipv4Addr,
    /// Its IPv6 address.
    pub v6: Ipv6Addr,
}

impl Peer {
    /// The first is that of Docker's bridge.
    const BRIDGE: Self = Self {
        v4: Ipv4Addr::new(172, 17, 0, 1),
        v6: Ipv6Addr::new(0xfd00, 0xac11, 0, 0, 0, 0, 0, 1),
    };

    /// They lie in blocks for anycast that no visitor has, and that no list of private networks
    /// does.
    const DISTANT: Self = Self {
        v4: Ipv4Addr::new(192, 88, 99, 1),
        v6: Ipv6Addr::new(0x2620, 0x4f, 0x8000, 0xffff, 0, 0, 0, 1),
    };

    /// Returns the peer that a program with this behaviour sees.
    pub fn of(behaviour: Behaviour) -> Self {
        if behaviour.has_distant_peer { Self::DISTANT } else { Self::BRIDGE }
    }

    /// Returns the one that can connect to this address.
    pub fn towards(self, host: IpAddr) -> IpAddr {
        if host.is_ipv4() { self.v4.into() } else { self.v6.into() }
    }
}

/// Where each image finds the name server, as under Docker.
pub const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Where each image finds a mail server that has a name of its own.
const MAIL_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 12);

/// The ports that the kernel chooses. They lie above those that the tracer does.
pub const EPHEMERAL_PORTS: RangeInclusive<u16> = 62_000..=u16::MAX;

/// The name of each image's network device.
pub const DEVICE: &str = "eth0";
/// The length of the network's prefix.
pub const PREFIX_BITS: u8 = 24;

/// A packet is as large as on the loopback, so a response crosses the bridge in as few.
pub const MTU: u32 = 65_535;

/// An image's place in the network. The program is first, and further images follow in order.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Position(pub u8);

impl Position {
    /// The position of the program's own image.
    pub const PROGRAM: Self = Self(0);

    /// Returns the IPv4 address of the image there.
    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(172, 18, 0, 2 + self.0)
    }

    /// Returns the address of its device.
    pub fn hardware_address(self) -> [u8; 6] {
        let [a, b, c, d] = self.address().octets();
        [0x02, 0x42, a, b, c, d]
    }

    /// Some kernels put their tunnel devices into each new namespace, which take the low indexes.
    pub fn device_index(self) -> u32 {
        100 + u32::from(self.0)
    }
}

/// The images of one network.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Subnet {
    /// The program need not have a name.
    pub program: Option<String>,
    /// The names of the further images, in order.
    pub further: Vec<String>,
    /// Further names, none of which is another image's.
    pub aliases: Vec<(String, Position)>,
    /// The mail server, if the version has one.
    pub mail: Option<MailServer>,
    /// How the version is treated.
    pub behaviour: Behaviour,
    /// The networks of each image that names any.
    pub networks: Vec<(Position, Networks)>,
    /// The images that the one which sees this network cannot reach.
    pub hidden: Vec<Position>,
}

/// The mail server for which a program is configured. The holder answers there, in each image.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MailServer {
    /// A name in lower case, or an IPv4 address.
    pub host: String,
    /// Its port.
    pub port: u16,
}

impl MailServer {
    /// Reads `HOST:PORT`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.split_once(':')?;
        let is_label = |label: &str| {
            let is_plain = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
            (1..=63).contains(&label.len()) && label.bytes().all(is_plain)
        };
        let is_valid = match host.parse::<Ipv4Addr>() {
            Ok(address) => (1..224).contains(&address.octets()[0]),
            // The C library would take a name of digits for an address.
            Err(_) => {
                host.len() <= 253
                    && host.split('.').all(is_label)
                    && host.contains(|letter: char| letter.is_ascii_lowercase())
            }
        };
        let port = port.parse().ok().filter(|port| *port != 0)?;
        is_valid.then(|| Self { host: host.to_owned(), port })
    }

    /// Returns the address at which the program finds it.
    pub fn address(&self) -> Ipv4Addr {
        let of_name = if self.host == "localhost" { Ipv4Addr::LOCALHOST } else { MAIL_SERVER };
        self.host.parse().unwrap_or(of_name)
    }

    fn is_local(&self) -> bool {
        self.host.parse().is_ok_and(|address: Ipv4Addr| address.is_loopback())
    }

    /// Whether a call to this target reaches it.
    #[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "only a tracer uses it"))]
    pub fn is_at(&self, target: SocketAddr) -> bool {
        let is_local = self.host == "localhost" && target.ip() == Ipv6Addr::LOCALHOST;
        target.port() == self.port && (target.ip() == self.address() || is_local)
    }
}

impl Subnet {
    /// Returns the position of each image.
    pub fn positions(&self) -> impl DoubleEndedIterator<Item = Position> + use<> {
        (0..=self.further.len() as u8).map(Position)
    }

    /// Returns each name, with the image that has it.
    pub(crate) fn named(&self) -> impl Iterator<Item = (&str, Position)> {
        let names = [self.program.as_ref()].into_iter().chain(self.further.iter().map(Some));
        let named = names.zip(self.positions());
        let named = named.filter(|(_name, position)| !self.hidden.contains(position));
        let named = named.filter_map(|(name, position)| Some((name?.as_str(), position)));
        named.chain(self.aliases.iter().map(|(alias, position)| (alias.as_str(), *position)))
    }

    /// Returns all names except `localhost`, with their addresses.
    pub fn hosts(&self) -> impl Iterator<Item = (&str, Ipv4Addr)> {
        let has_name = |server: &&MailServer| {
            server.host != "localhost" && server.host.parse::<Ipv4Addr>().is_err()
        };
        let mail =
            self.mail.iter().filter(has_name).map(|server| (&*server.host, server.address()));
        self.named().map(|(name, position)| (name, position.address())).chain(mail)
    }

    /// Finds an image by its name, in any letter case.
    pub fn find(&self, name: &str) -> Option<Position> {
        self.named().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, position)| position)
    }

    /// Gives an image those of these names that no other has.
    pub fn add_aliases(&mut self, name: &str, aliases: &[String]) {
        let Some(position) = self.find(name) else { return };
        for alias in aliases {
            if !self.hosts().any(|(name, _address)| name.eq_ignore_ascii_case(alias)) {
                self.aliases.push((alias.clone(), position));
            }
        }
    }

    /// Puts an image into these networks, instead of the default one.
    pub fn join(&mut self, name: &str, networks: &Networks) {
        let position = self.find(name).filter(|_position| !networks.is_empty());
        self.networks.extend(position.map(|position| (position, networks.clone())));
    }

    fn networks_of(&self, position: Position) -> Networks {
        let named = self.networks.iter().find(|(own, _networks)| *own == position);
        let default = || [(Network::DEFAULT.to_owned(), Network::default())].into();
        named.map_or_else(default, |(_position, networks)| networks.clone())
    }

    /// Returns it as one image sees it: without what none of its networks has.
    #[must_use]
    pub fn seen_from(&self, viewer: Position) -> Self {
        let own = self.networks_of(viewer);
        let shares = |position: Position, alias: Option<&String>| {
            let theirs = self.networks_of(position);
            let lists = |network: &Network| alias.is_some_and(|it| network.aliases.contains(it));
            let is_general = !theirs.values().any(lists);
            theirs.iter().any(|(name, it)| own.contains_key(name) && (is_general || lists(it)))
        };
        let mut seen = self.clone();
        seen.hidden = self.positions().filter(|position| !shares(*position, None)).collect();
        seen.aliases.retain(|(alias, position)| shares(*position, Some(alias)));
        // A name without a dot was that of a relay among the services.
        let is_cut_off = own.values().all(|network| network.internal);
        seen.mail.take_if(|server| is_cut_off && server.host.contains('.') && !server.is_local());
        seen
    }

    /// Returns the positions of the images that can be reached.
    pub fn reachable(&self) -> impl Iterator<Item = Position> {
        self.positions().filter(|position| !self.hidden.contains(position))
    }

    /// Whether one of those has this address.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        self.reachable().any(|position| position.address() == address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_does_not_depend_on_the_name_of_the_program() {
        for program in [None, Some("web".to_owned())] {
            let further = vec!["db".into(), "cache".into()];
            let aliases = vec![("store".into(), Position(1))];
            let subnet = Subnet { program, further, aliases, ..Subnet::default() };
            assert_eq!(subnet.find("Store"), subnet.find("db"));
            assert_eq!(subnet.find("Cache").unwrap().address().to_string(), "172.18.0.4");
            assert_eq!(subnet.find("web").is_some(), subnet.program.is_some());
            let has = |last| subnet.contains(Ipv4Addr::new(172, 18, 0, last));
            assert_eq!([1, 2, 4, 5].map(has), [false, true, true, false]);
        }
    }

    #[test]
    fn an_image_sees_only_what_its_networks_have() {
        let further = vec!["preview".to_owned(), "store".to_owned()];
        let mut subnet = Subnet { program: Some("web".into()), further, ..Subnet::default() };
        let [front, back] = [("front", false), ("back", true)]
            .map(|(name, internal)| (name.to_owned(), Network { internal, ..Network::default() }));
        subnet.join("web", &[front.clone(), back.clone()].into());
        subnet.join("preview", &[front].into());
        subnet.join("store", &[back].into());
        let mut names_at = |position: u8, mail: &str| {
            subnet.mail = MailServer::parse(mail);
            let seen = subnet.seen_from(Position(position));
            Vec::from_iter(seen.hosts().map(|(name, _address)| name)).join(" ")
        };
        assert_eq!(names_at(0, "smtp.example:25"), "web preview store smtp.example");
        assert_eq!(names_at(1, "smtp.example:25"), "web preview smtp.example");
        assert_eq!(names_at(2, "smtp.example:25"), "web store");
        assert_eq!(names_at(2, "relay:25"), "web store relay");
    }
}
