//! Connects the parts of one start to each other, and to the replica.
//!
//! | the start | network | ports |
//! |---|---|---|
//! | has its own network | one namespace for each image | those that each image binds |
//! | rehearses an older edition | one namespace for all | claimed on the machine, and renumbered |
//! | any other | the machine's | likewise |

use super::{output::ProgramOutput, part::Part};
use crate::program::{
    InstanceAddress, ProgramError, ProgramPlan, address::AddressSearch, confinement::machine,
};
use quorate_client::Endpoint;
use quorate_sandbox::{
    Author, ExposedPorts, Inside, Listener, MailFile, NetworkPlace, NetworkPlan, ProcessRole,
    ProgramPorts, listener,
};
use quorate_system::Child;
use quorate_version::{
    Mechanism,
    subnet::{Peer, Position, Subnet},
};
use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Weak},
};
use tokio::{process::Command, time::timeout};

/// The file with what the holder prints.
const LOG_FILE: &str = "network.log";

/// The network and the ports of one start. Dropping it ends the holder.
#[derive(Debug, Default)]
pub(super) struct Wiring {
    holder: Option<Holder>,
    /// `None` without a network of its own.
    subnet: Option<Subnet>,
    /// Otherwise, the real ports behind those of the further images.
    exposed: ExposedPorts,
    /// The image that expects clients on each port.
    images_by_port: Vec<(u16, String)>,
    /// Where the holder writes the program's mail, if it has any.
    pub(super) mail_file: Option<MailFile>,
}

#[derive(Debug)]
struct Holder {
    process: Child,
    inside: Arc<Inside>,
}

/// What one part gets of it.
#[derive(Debug)]
pub(super) struct PartWiring {
    /// `None` in a network of its own.
    pub(super) claimed: Option<ProgramPorts>,
    /// `None` on the machine's network.
    pub(super) place: Option<NetworkPlace>,
    /// The ports of the other images, with their names.
    pub(super) other_ports: BTreeMap<u16, String>,
}

/// Lists the TCP listeners in the network of one part.
#[derive(Clone, Debug)]
pub(super) struct ListenerView(Option<(Weak<Inside>, Position)>);

impl ListenerView {
    pub(super) fn list(&self) -> Vec<Listener> {
        let Some((network, position)) = &self.0 else { return listener::list(listener::TCP, None) };
        network.upgrade().map(|network| network.listeners(*position)).unwrap_or_default()
    }

    pub(super) fn has_any(&self, ports: &[u16]) -> bool {
        self.list().iter().any(|listener| ports.contains(&listener.address.port()))
    }
}

impl Holder {
    async fn start(
        plan: &ProgramPlan,
        network: NetworkPlan,
        mail: Option<&MailFile>,
    ) -> Result<Self, ProgramError> {
        let start = async {
            let (channel, input) = Inside::channel()?;
            let (reader, writer) = io::pipe()?;
            let role = ProcessRole::Holder(network.clone(), mail.map(MailFile::path));
            let mut command = Command::from(role.command()?);
            command.env_clear().stdout(writer.try_clone()?).stderr(writer);
            let process = Child::start_with_input(command, input.into())?;
            let log = plan.home.join(LOG_FILE);
            ProgramOutput::follow_and_search(reader, log, "", plan.notices.clone())?;
            let waiting = Inside::wait_for(process.pid().unwrap_or_default(), network, channel);
            let inside = timeout(plan.start_timeout, waiting).await??;
            io::Result::Ok(inside.map(|inside| Self { process, inside: Arc::new(inside) }))
        };
        let started = start.await.map_err(|error| plan.start_error(&error))?;
        started.map_err(ProgramError::NoNetwork)
    }
}

impl Wiring {
    /// Makes the network for a program. `parts` are those that will listen in it.
    pub(super) async fn start(plan: &ProgramPlan, parts: &[Part]) -> Result<Self, ProgramError> {
        let behaviour = plan.behaviour();
        let mut wiring = Self::default();
        if behaviour.has_own_network {
            let mut subnet = plan.rules().subnet();
            for service in parts.iter().filter_map(Part::service) {
                subnet.add_aliases(&service.name, &service.aliases);
                subnet.join(&service.name, &service.protection.networks);
            }
            let mail_file = subnet.mail.as_ref().map(|_server| MailFile::create(&plan.home));
            wiring.mail_file = mail_file.transpose().map_err(|error| plan.start_error(&error))?;
            let network = NetworkPlan::Own(subnet.clone().into());
            wiring.holder = Some(Holder::start(plan, network, wiring.mail_file.as_ref()).await?);
            machine::note_own_network();
            wiring.images_by_port = parts.iter().flat_map(Part::named_ports).collect();
            wiring.subnet = Some(subnet);
            return Ok(wiring);
        }
        if plan.author == Author::Rehearser {
            let shared = NetworkPlan::Shared { maps_user: behaviour.maps_user };
            wiring.holder = Some(Holder::start(plan, shared, None).await?);
        }
        let exposed = ExposedPorts::claim(parts.iter().flat_map(|part| part.exposed.clone()));
        wiring.exposed = exposed.map_err(|error| plan.start_error(&error))?;
        Ok(wiring)
    }

    pub(super) fn has_own_network(&self) -> bool {
        self.subnet.is_some()
    }

    /// Whether the machine's network leads to the program.
    pub(super) fn is_on_machine(&self) -> bool {
        self.holder.is_none()
    }

    fn position_of(&self, part: &Part) -> Position {
        let further = self.subnet.as_ref().filter(|_subnet| part.is_further());
        further.and_then(|subnet| subnet.find(&part.name)).unwrap_or(Position::PROGRAM)
    }

    pub(super) fn of_part(&self, part: &Part, is_worker: bool) -> Result<PartWiring, ProgramError> {
        let wire = || {
            let mut claimed = None;
            if !self.has_own_network() {
                let rules = part.plan.rules();
                let agrees_ports = rules.has(Mechanism::Trace) && rules.behaviour().agrees_ports;
                let ports =
                    ProgramPorts::claim(agrees_ports.then_some(rules.own_ports.len()), is_worker)?;
                claimed = Some(ports.sharing(&self.exposed, &part.exposed));
            }
            let place = |holder: &Holder| holder.inside.place(self.position_of(part));
            let place = self.holder.as_ref().map(place).transpose()?;
            let mut other_ports = BTreeMap::from_iter(self.images_by_port.iter().cloned());
            other_ports.retain(|port, _name| !part.expected_ports().contains(port));
            io::Result::Ok(PartWiring { claimed, place, other_ports })
        };
        wire().map_err(|error| part.plan.start_error(&error))
    }

    fn view_at(&self, position: Position) -> ListenerView {
        ListenerView(self.holder.as_ref().map(|holder| (Arc::downgrade(&holder.inside), position)))
    }

    pub(super) fn view_of(&self, part: &Part) -> ListenerView {
        self.view_at(self.position_of(part))
    }

    pub(super) fn view_of_program(&self) -> ListenerView {
        self.view_at(Position::PROGRAM)
    }

    /// Returns the search for a program that listens on this real port.
    pub(super) fn search(
        &self,
        plan: &ProgramPlan,
        port: u16,
    ) -> Result<AddressSearch, ProgramError> {
        let mut hosts = vec![IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
        if let Some(holder) = self.holder.as_ref().filter(|_holder| self.has_own_network()) {
            let is_bridged = plan.behaviour().has_bridge_peer;
            // An image may serve its administration on the loopback, and the same port.
            hosts.insert(usize::from(!is_bridged), Position::PROGRAM.address().into());
            let peer = is_bridged.then(|| Peer::of(plan.behaviour()));
            let address = InstanceAddress::private(&holder.inside, &hosts, port, peer);
            return Ok(AddressSearch::new(vec![address]));
        }
        let candidate = |host| match &self.holder {
            Some(holder) => Ok(InstanceAddress::private(&holder.inside, &[host], port, None)),
            None => Endpoint::parse(&SocketAddr::new(host, port).to_string()).map(Into::into),
        };
        let candidates = hosts.into_iter().map(candidate).collect::<Result<_, _>>();
        candidates.map(AddressSearch::new).map_err(|error| plan.start_error(&error))
    }

    /// Returns the holder, a wait for which must not look like rest.
    pub(super) fn process(&self) -> Option<&Child> {
        self.holder.as_ref().map(|holder| &holder.process)
    }

    pub(super) fn try_wait(&mut self) -> Option<ProgramError> {
        self.holder.as_mut()?.process.has_exited().then_some(ProgramError::NetworkLost)
    }

    /// Waits until the holder exits. Never returns if there is none.
    pub(super) async fn wait(&mut self) -> ProgramError {
        let Some(holder) = &mut self.holder else { return std::future::pending().await };
        holder.process.wait().await;
        ProgramError::NetworkLost
    }

    pub(super) async fn stop(&mut self) {
        if let Some(holder) = &mut self.holder
            && !holder.process.has_exited()
        {
            holder.process.kill_group();
            holder.process.wait().await;
        }
    }
}
