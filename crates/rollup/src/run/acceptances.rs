//! Reads the base layer's log for the differences that operators have accepted.
//!
//! An acceptance is signed by its operator, so a gateway can only hide one. Each read starts at
//! another gateway, and continues where the last read of that gateway ended.

use super::base::BaseClient;
use quorate_proof::Policy;
use quorate_replica::{acceptance::Acceptances, difference::Parts};
use quorate_types::{Index, Request};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Collects the acceptances in the log. Clones share their progress.
#[derive(Clone, Debug)]
pub(super) struct AcceptanceReader(Arc<Mutex<Progress>>);

#[derive(Debug)]
struct Progress {
    acceptances: Acceptances,
    /// The entries that were read at each gateway.
    entries: BTreeMap<String, Range<u64>>,
}

impl AcceptanceReader {
    pub(super) fn new(policy: Policy) -> Self {
        let read = Progress { acceptances: Acceptances::new(policy), entries: BTreeMap::new() };
        Self(Arc::new(Mutex::new(read)))
    }

    /// Whether a quorum accepts that a replay answers the batch in `entry` differently.
    pub(super) async fn is_accepted(&self, base: &BaseClient, entry: Index) -> bool {
        let read = |base: BaseClient, endpoint: quorate_client::Endpoint| {
            let this = self.clone();
            async move {
                let name = endpoint.to_string();
                let known = this.lock().entries.get(&name).cloned();
                let mut range =
                    known.filter(|range| range.start <= entry.0).unwrap_or(entry.0..entry.0);
                let size = base.size_of(&endpoint).await?;
                while range.end < size {
                    let exchange = base.exchange_if_any(&endpoint, range.end).await?;
                    let mut this = this.lock();
                    if let Some(exchange) = exchange {
                        let _ = this.acceptances.read(Index(range.end), &exchange);
                    }
                    range.end += 1;
                    this.entries.insert(name.clone(), range.clone());
                }
                Ok(())
            }
        };
        base.read_anywhere(read).await;
        // A scope looks only at the method and the path of a request.
        let path = format!("{}batch", crate::message::PREFIX);
        let batch = Request { path, ..crate::ticker::tick(quorate_types::Salt([0; 16])) };
        self.lock().acceptances.is_accepted(entry, &batch, Parts::BODY)
    }

    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
