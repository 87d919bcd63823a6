//! `quorate ui`: prints the address at which the operations page may search the log.

use crate::{Console, Exit, Failure, files};
use quorate_node::record::token;
use quorate_system::clock::wall_clock;
use serde_json::json;
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::PathBuf,
};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate ui --config replica/quorate.toml\n\n\
    Whoever has the address, and reaches this machine's loopback, reads every request. It is\n\
    valid for an hour, or until the next `quorate ui`.")]
pub(crate) struct Ui {
    /// The quorate.toml of a replica on this machine
    #[arg(long, value_name = "FILE")]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
}

impl Ui {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let config = files::load_config(&self.config)?;
        let mut address = config.file().listen.operations;
        address.set_ip(match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip if ip.is_loopback() => ip,
            _ => {
                let message = format!("the page searches only over loopback, but is at {address}");
                return Err(Failure::usage("config-value", message).hint(
                    "use `quorate log`, or let `operations` listen on 127.0.0.1 or 0.0.0.0",
                ));
            }
        });
        let data = config.data();
        let token = token::issue(&data, wall_clock()).map_err(|it| Failure::file(&data, &it))?;
        let url = format!("http://{address}/ui#token={token}");
        console.result(&json!({ "url": url }), &url);
        console.note(format_args!(
            "valid for an hour; from another machine, first run: ssh -L {}:{address} THIS-MACHINE",
            address.port()
        ));
        Ok(Exit::Done)
    }
}
