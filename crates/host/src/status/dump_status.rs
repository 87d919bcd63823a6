//! Tells the task that votes for checkpoints about a dump that has failed.

use quorate_system::locked;
use quorate_types::Index;
use std::sync::Mutex;

/// The cause at a replica whose own dump has worked.
const OTHERS_FAILED: &str = "it has failed at other members, whose status says why";

/// A checkpoint's dump from which the program has not started.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct FailedDump {
    /// The first entry after that checkpoint.
    pub entry: Index,
    /// It may end with a script's output.
    pub cause: String,
}

/// What the instance publishes about such dumps.
#[derive(Debug, Default)]
pub struct DumpStatus {
    failure: Mutex<Option<FailedDump>>,
    given_up: Mutex<Option<FailedDump>>,
}

impl DumpStatus {
    /// Returns the dump that has failed at this replica, until the program starts.
    pub fn failure(&self) -> Option<FailedDump> {
        locked(&self.failure).clone()
    }

    pub(crate) fn publish_failure(&self, failure: Option<FailedDump>) {
        *locked(&self.failure) = failure;
    }

    /// Returns a dump that the log has given up, once.
    pub fn take_given_up(&self) -> Option<FailedDump> {
        locked(&self.given_up).take()
    }

    pub(crate) fn publish_given_up(&self, entry: Index) {
        let own = locked(&self.failure).take().filter(|failure| failure.entry == entry);
        let dump = own.unwrap_or_else(|| FailedDump { entry, cause: OTHERS_FAILED.to_owned() });
        *locked(&self.given_up) = Some(dump);
    }
}
