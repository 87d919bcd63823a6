//! `quorate counter`: runs a replica's trusted counter. The replica or a service manager starts it.

use crate::{Console, Exit, Failure};
use quorate_node::counter::{serve, serve_standalone};
use std::path::PathBuf;

#[derive(clap::Args)]
pub(crate) struct Counter {
    /// The chain's origin, if a replica starts the counter
    #[arg(long, required_unless_present = "socket", conflicts_with = "socket")]
    origin: Option<String>,
    /// Run standalone and listen on this socket (`counter_socket` in the replica's quorate.toml)
    #[arg(long, value_name = "PATH", requires = "replica_user")]
    socket: Option<PathBuf>,
    /// The user that the replica runs as, by name or id. No other user may connect
    #[arg(long, value_name = "USER", requires = "socket")]
    replica_user: Option<String>,
}

impl Counter {
    /// Serves until the counter is no longer needed.
    pub(crate) fn run(self, _: &Console) -> Result<Exit, Failure> {
        let served = match self.socket.zip(self.replica_user) {
            Some((socket, user)) => serve_standalone(&socket, &user),
            None => serve(&self.origin.unwrap_or_default()),
        };
        served.map(|()| Exit::Done).map_err(|error| Failure::failed(error.code, error.message))
    }
}
