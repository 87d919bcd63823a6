//! What the engines that vote on slots have in common.

mod timeout;
mod view_changes;
mod window;

pub use timeout::{Patience, carriage};
pub use view_changes::Reports;
pub use window::{Window, padding};
