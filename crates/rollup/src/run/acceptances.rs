//! Reads the base layer's log for the differences that operators have accepted.
//!
//! An acceptance is signed by its operator, so a gateway can only hide one. Each reading asks
//! another gateway first, and goes on from where that gateway was left.

use super::base::Base;
use quorate_proof::Policy;
use quorate_replica::{acceptance::Acceptances, difference::Parts};
use quorate_types::{Index, Request};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// What was read so far. A clone is a handle to the same.
#[derive(Clone, Debug)]
pub(super) struct Accepted(Arc<Mutex<Read>>);

#[derive(Debug)]
struct Read {
    acceptances: Acceptances,
    /// The entries that were read at each gateway.
    entries: BTreeMap<String, Range<u64>>,
}

impl Accepted {
    pub(super) fn new(policy: Policy) -> Self {
        let read = Read { acceptances: Acceptances::new(policy), entries: BTreeMap::new() };
        Self(Arc::new(Mutex::new(read)))
    }

    /// Whether a quorum accepts that the answer to the batch in an entry differs.
    pub(super) async fn has(&self, base: &Base, entry: Index) -> bool {
        let read = |base: Base, endpoint: quorate_client::Endpoint| {
            let this = self.clone();
            async move {
                let name = endpoint.to_string();
                let known = this.lock().entries.get(&name).cloned();
                let mut read = known.filter(|it| it.start <= entry.0).unwrap_or(entry.0..entry.0);
                let size = base.size_of(&endpoint).await?;
                while read.end < size {
                    let exchange = base.exchange_if_any(&endpoint, read.end).await?;
                    let mut this = this.lock();
                    exchange.inspect(|it| _ = this.acceptances.read(Index(read.end), it));
                    read.end += 1;
                    this.entries.insert(name.clone(), read.clone());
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

    fn lock(&self) -> MutexGuard<'_, Read> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
