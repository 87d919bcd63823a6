//! `Executed -> Recorded`: appends a slot's entries to the Merkle log, and computes the new head.

use crate::pipeline::execute::{Executed, RequestResult};
use quorate_proof::{Entry, Frontier};
use quorate_types::{
    Asked, Digest, EntryFacts, Exchange, Head, Index, LogItem, Opening, Salt, Slot,
    StableCertificate, StateRecord,
};
use std::sync::Arc;

/// Appends entries to the right edge of the Merkle log.
#[derive(Clone, Debug)]
pub struct Recorder {
    frontier: Frontier,
}

/// A slot's entries and the head after them. Only [`Recorder`] creates one.
#[derive(Debug)]
pub struct Recorded {
    pub(crate) from: Index,
    pub(crate) items: Arc<Vec<LogItem>>,
    pub(crate) paths: Vec<Vec<Digest>>,
    pub(crate) head: Head,
    pub(crate) record: StateRecord,
    pub(crate) state: Digest,
    /// The engine's state, once it is known.
    pub(crate) engine: Option<Arc<str>>,
    pub(crate) results: Vec<RequestResult>,
    pub(crate) expired: Vec<Asked>,
}

impl Recorder {
    /// Continues a log that ends at a frontier.
    #[must_use]
    pub fn new(frontier: Frontier) -> Self {
        Self { frontier }
    }

    /// The right edge of the log.
    #[must_use]
    pub fn frontier(&self) -> &Frontier {
        &self.frontier
    }

    /// Appends an executed slot.
    pub fn record(&mut self, executed: Executed) -> Recorded {
        let Executed { results, expired, fresh, record, table, state, engine } = executed;
        let from = Index(self.frontier.size());
        let mut items = Vec::with_capacity(fresh.len());
        let mut leaves = Vec::with_capacity(fresh.len());
        for (index, new) in (from.0..).map(Index).zip(fresh) {
            let epoch = record.epoch;
            let time = record.time;
            let entry = Entry { index, epoch, time, state, kind: new.kind };
            let text = entry.text();
            leaves.push(quorate_proof::leaf_hash(text.as_bytes()));
            items.push(LogItem { entry: text, exchange: new.exchange, opening: None });
        }
        if let Some(last) = items.last_mut() {
            let StateRecord { slot, service, engine, .. } = record;
            last.opening = Some(Opening { slot, service, table, engine });
        }
        let paths = self.frontier.append(&leaves);
        let head = Head { size: self.frontier.size(), root: self.frontier.root() };
        let items = Arc::new(items);
        Recorded { from, items, paths, head, record, state, engine, results, expired }
    }
}

impl Recorded {
    /// The slot.
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.record.slot
    }

    /// The facts, the exchange and the inclusion path of one of this slot's entries.
    pub(crate) fn at(&self, index: Index) -> Option<(EntryFacts, &Exchange, &[Digest])> {
        let position = usize::try_from(index.0.checked_sub(self.from.0)?).ok()?;
        let exchange = self.items.get(position)?.exchange.as_ref()?;
        let salt: Salt = exchange.request.salt;
        let epoch = self.record.epoch;
        let time = self.record.time;
        let facts = EntryFacts { index, epoch, time, state: self.state, salt };
        Some((facts, exchange, self.paths.get(position)?))
    }

    /// Builds this head's certificate. Returns `None` while the engine's state is unknown.
    pub(crate) fn certificate(
        &self,
        cosignatures: Vec<quorate_types::Cosignature>,
    ) -> Option<StableCertificate> {
        let mut last_entry = self.items.last()?.entry.clone();
        let engine = self.engine.as_ref()?;
        if !engine.is_empty() {
            last_entry.push('\n');
            last_entry.push_str(engine);
        }
        Some(StableCertificate {
            head: self.head,
            cosignatures,
            last_entry,
            path: self.paths.last()?.clone(),
            record: self.record,
        })
    }
}
