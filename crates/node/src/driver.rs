//! Feeds inputs to the replica, and carries out its effects in order.
//!
//! | module | job |
//! |---|---|
//! | `thread` | runs the replica |
//! | `barrier` | holds an effect back until the records before it are durable |
//! | `outlet` | carries out the effects that the barrier releases |
//! | `replies` | returns each response to the request that waits for it |
//! | `fault_filter` | alters outgoing messages when an operator injects a fault |

pub(crate) mod barrier;
pub(crate) mod fault_filter;
pub(crate) mod outlet;
pub(crate) mod read_instance;
pub(crate) mod replies;
pub(crate) mod thread;
