//! How far this replica's epoch has come.

use quorate_proof::PolicyChain;
use std::sync::Arc;
use tokio::sync::SetOnce;

#[derive(Default)]
pub(crate) struct EpochProgress {
    /// Set once this epoch has a certificate, under which earlier responses can be proven.
    pub(crate) begun: SetOnce<()>,
    /// The chain that proves its end.
    pub(crate) end: SetOnce<Arc<PolicyChain>>,
}
