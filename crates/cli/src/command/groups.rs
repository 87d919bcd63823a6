//! `quorate groups`: plans groups, and shows the order of their blocks.

mod assign;
mod order;
mod plan;
mod size;

use crate::{Console, Exit, Failure, runtime::block_on};

#[derive(clap::Subcommand)]
pub(crate) enum GroupsCommand {
    /// Assign new nodes to groups by a public draw
    Assign(assign::Assign),
    /// Show the last rounds of a chain with the engine ring, verified
    Order(order::Order),
    /// Show how a split would divide the recent requests, and which it would refuse
    Plan(plan::Plan),
    /// Compute how large randomly drawn groups must be, or the risk of a size
    Size(size::Size),
}

impl GroupsCommand {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::Assign(assign) => block_on(assign.run(console))?,
            Self::Order(order) => block_on(order.run(console))?,
            Self::Plan(plan) => plan.run(console),
            Self::Size(size) => size.run(console),
        }
    }
}
