//! `quorate groups`: the order of all groups' blocks, and the size of randomly drawn groups.

mod order;
mod size;

use crate::{Console, Exit, Failure, runtime::block_on};

#[derive(clap::Subcommand)]
pub(crate) enum GroupsCommand {
    /// Show the last rounds of a chain with the engine ring, verified
    Order(order::Order),
    /// Compute how large randomly drawn groups must be, or the risk of a size
    Size(size::Size),
}

impl GroupsCommand {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::Order(order) => block_on(order.run(console))?,
            Self::Size(size) => size.run(console),
        }
    }
}
