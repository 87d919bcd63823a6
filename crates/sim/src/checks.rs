//! What must hold during a run, and at its end.
//!
//! | file | contents |
//! |---|---|
//! | [`reference_log`] | the log that every correct replica must match |
//! | [`bounds`] | the check of queue and table limits |
//! | [`witness`] | checks of the signatures and accusations of correct replicas |
//! | `verdict`, [`check`] | when a run is over, and the final checks |
//! | [`linearizability`] | a check of the clients' history by an independent checker |
//! | [`model`] | a model of the service and of at-most-once execution |
//! | [`violation`] | a check that failed |

pub mod bounds;
pub mod check;
pub mod linearizability;
pub mod model;
pub mod reference_log;
pub(crate) mod verdict;
pub mod violation;
pub mod witness;
