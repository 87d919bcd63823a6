//! What a test or the simulator needs from an engine to make its replica Byzantine.

use crate::Protocol;

/// An engine whose replica can sign conflicting messages.
pub trait Equivocates: Protocol {
    /// A validly signed message that contradicts this one, if there is any.
    fn contradiction(&self, message: &Self::Message) -> Option<Self::Message>;
}
