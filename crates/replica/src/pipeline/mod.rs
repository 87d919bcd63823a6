//! The stages that a request passes, from admission to its certified response.

pub mod admit;
pub(crate) mod batch;
pub mod certify;
pub(crate) mod collect;
pub(crate) mod demand;
pub mod execute;
pub(crate) mod judge;
pub mod order;
pub mod record;
pub mod replay;
pub mod signatures;
