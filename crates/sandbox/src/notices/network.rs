//! Words the warnings about a program's calls and ports.

use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, net::SocketAddr};

/// The ports of a further image that other images cannot reach.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct MissingPorts {
    /// The image's name.
    pub image: String,
    /// Those ports.
    pub closed: BTreeSet<u16>,
    /// Those of them on which it listens, but only for itself.
    pub on_loopback: BTreeSet<u16>,
    /// The ports to wait for instead.
    pub open: BTreeSet<u16>,
}

fn list(ports: &BTreeSet<u16>) -> String {
    Vec::from_iter(ports.iter().map(u16::to_string)).join(",")
}

impl fmt::Display for MissingPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { image, closed, on_loopback, open } = self;
        write!(f, "other images cannot reach {image:?} on port {}", list(closed))?;
        if !on_loopback.is_empty() {
            let ports = list(on_loopback);
            write!(f, "; it has opened {ports} only on its loopback, so let it listen on 0.0.0.0")?;
        }
        let ports = if open.is_empty() { "PORT".to_owned() } else { list(open) };
        write!(f, "; to wait for other ports, pass --service-port {}={ports}", image.escape_debug())
    }
}

pub(super) const MAIL_TLS: &str = "the program tries TLS with its mail server, and sends no mail; \
    turn that off in its settings, because Quorate answers there and uses TLS with your relay";

/// Returns the advice for a call to `HOST:PORT`, if mail servers have that port.
pub(super) fn mail_advice(target: &str) -> Option<String> {
    let (host, port) = target.rsplit_once(':')?;
    let remedy = match port {
        "25" | "587" => format!("pass --mail {target}"),
        "465" => format!("turn its TLS off, give it port 25, and pass --mail {host}:25"),
        _ => return None,
    };
    Some(format!("the program tries to send mail to {target}; {remedy}"))
}

pub(super) fn refused_call(target: Option<String>) -> String {
    let target = target.as_deref().unwrap_or("another service, which the log names");
    format!(
        "the program tries to call {target}, but nothing leaves an instance's network; switch that \
         off, add the server with --with, name a mail server with --mail, or move the call to an \
         outbox"
    )
}

pub(super) fn loopback_call(port: u16, owner: Option<&str>) -> String {
    if let (None, Some(advice)) = (owner, mail_advice(&format!("localhost:{port}"))) {
        return advice;
    }
    let remedy = match owner {
        Some(name) => format!("use the host name {name:?} instead"),
        None => "add that server with --with, or use its Unix socket".to_owned(),
    };
    format!(
        "the program tries to call localhost:{port}, but localhost is the caller's own sandbox, \
         where nothing listens on that port; {remedy}"
    )
}

pub(super) fn outside_call(address: Option<SocketAddr>) -> String {
    let target =
        address.map_or("another service, which the log names".to_owned(), |it| it.to_string());
    let mut reason = format!(
        "the program tries to call {target}; every instance, replay and audit repeats that, and \
         stops if it gets another response, unless the mechanism `offline` refuses the call"
    );
    if let Some(local) = address.filter(|it| it.ip().is_loopback() || it.ip().is_unspecified()) {
        reason += &format!("; if the program starts that server, pass --own-port {}", local.port());
    }
    reason
}

pub(super) fn reachable(port: Option<u16>) -> String {
    let port = port.map_or("the port for requests".to_owned(), |number| format!("port {number}"));
    format!(
        "other machines can read and change this instance directly, because {port} is open \
         beyond the loopback; let it listen on 127.0.0.1, or allow only Quorate's ports in a \
         firewall"
    )
}
