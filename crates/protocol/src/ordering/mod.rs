//! What the engines that vote on slots have in common.

mod timeout;
mod view_changes;
mod window;

pub use timeout::{ViewTimeout, transfer_time};
pub use view_changes::ViewChanges;
pub use window::{Window, padding};
