//! How far this replica's epoch has come.

use quorate_proof::PolicyChain;
use quorate_replica::epochs::departure::PeersAhead;
use quorate_service::State;
use quorate_types::{ReplicaId, Slot};
use std::sync::{Arc, Mutex};
use tokio::sync::{SetOnce, watch};

#[derive(Default)]
pub(crate) struct EpochProgress {
    /// Set once this epoch has a certificate, under which earlier responses can be proven.
    pub(crate) begun: SetOnce<()>,
    /// Set once the ordering group has given this group to other members.
    pub(crate) replaced: SetOnce<()>,
    /// In the ordering group: the service's state, which has the other groups' current keys.
    pub(crate) rounds: Mutex<State>,
    /// The longest chain that proves its end, and the peers that are known to be past it.
    end: watch::Sender<(Option<Arc<PolicyChain>>, PeersAhead)>,
}

impl EpochProgress {
    pub(crate) fn end_with(&self, chain: Arc<PolicyChain>, peer: Option<(ReplicaId, Slot)>) {
        self.end.send_modify(|(known, ahead)| {
            ahead.extend(peer);
            if known.as_ref().is_none_or(|it| it.epoch() < chain.epoch()) {
                *known = Some(chain);
            }
        });
    }

    pub(crate) async fn ended(&self) -> Arc<PolicyChain> {
        self.ended_and(|_, _| true).await
    }

    /// Waits until the epoch has ended and a condition holds. Returns the chain.
    pub(crate) async fn ended_and(
        &self,
        holds: impl Fn(&PolicyChain, &PeersAhead) -> bool,
    ) -> Arc<PolicyChain> {
        let mut end = self.end.subscribe();
        loop {
            if let (Some(chain), ahead) = &*end.borrow_and_update()
                && holds(chain, ahead)
            {
                return chain.clone();
            }
            // This cannot fail, because `self` owns the sender.
            let _ = end.changed().await;
        }
    }
}
