//! `quorate counter`: the trusted counter beside a replica, which starts it. Nobody types it.

use crate::{
    console::Console,
    failure::{Exit, Failure},
};

/// Arguments.
#[derive(clap::Args)]
pub(crate) struct Counter {
    /// The chain's origin
    #[arg(long)]
    origin: String,
}

impl Counter {
    /// Serves until nobody needs it any more.
    pub(crate) fn run(self, _: &Console) -> Result<Exit, Failure> {
        let served = quorate_node::counter::serve(&self.origin);
        served.map(|()| Exit::Done).map_err(|error| Failure::failed(error.code, error.message))
    }
}
