//! Manages the versions and checkpoints of a program that this replica runs.
//!
//! | module | job |
//! |---|---|
//! | `deploy` | stores a new version of the service's program, and submits its acceptance |
//! | `checkpoints` | rehearses checkpoints of that program, and votes for them |
//! | `mail` | sends its mail through this member's relay |
//! | `ticks` | lets its timers run while it is idle |
//! | `unused_versions` | has the versions deleted that nothing needs |

pub(crate) mod checkpoints;
pub(crate) mod deploy;
pub(crate) mod mail;
pub(crate) mod ticks;
pub(crate) mod unused_versions;
